//! Mirrors: copies topics from another Kafka cluster, the *source*, with the same offsets.
//!
//! The metadata lists the mirrors and the phase of each mirrored topic. Every broker runs these
//! tasks:
//!
//! - [`records`] fetches the partitions that the broker leads, and imports their batches.
//! - [`control`] acts while the broker is the controller. It copies topics, configs, group offsets
//!   and ACLs, and decides planned promotions.
//! - [`completion`] carries out decided promotions. It never contacts the source.
//!
//! The tasks persist nothing of their own. A new leader continues at the end of the partition's
//! log, and detects a fault of the source by the same checks as its predecessor.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod actions;
mod completion;
mod control;
mod group_offsets;
mod problems;
mod progress;
mod records;
mod source;
pub mod status;
mod verify;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_config::Config;
use drave_groups::Groups;
use drave_metadata::state::command::{Command, Refusal};
use drave_metadata::state::image::METADATA_GROUP;
use drave_metadata::state::mirror_changes::{MirrorChange, MirrorError};
use drave_metadata::state::mirrors::Mirror;
use drave_metadata::{Metadata, done_or_refusal};
use drave_partition::Partitions;
use drave_raft::RaftNode;
use drave_storage::Unpoisoned;
use tokio::task::{JoinHandle, JoinSet};
use uuid::Uuid;

use self::progress::Progress;

/// How often a task checks for new leaderships.
const TICK: Duration = Duration::from_millis(200);

/// The mirrors, as one broker runs them.
pub struct Mirroring {
    config: Arc<Config>,
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    partitions: Arc<Partitions>,
    /// By mirror id.
    progress: Mutex<BTreeMap<Uuid, Arc<Progress>>>,
    budget: records::pace::Budget,
}

/// One mirror with fixed settings and credentials. A change to either restarts its tasks.
struct Link {
    broker: Arc<Mirroring>,
    name: String,
    mirror: Arc<Mirror>,
    progress: Arc<Progress>,
}

impl Link {
    fn is_current(&self, now: &Mirror) -> bool {
        let was = &self.mirror;
        !now.is_paused
            && (now.id, &now.settings, &now.credentials)
                == (was.id, &was.settings, &was.credentials)
    }

    async fn change(&self, change: MirrorChange) -> Result<(), Refusal> {
        self.broker.change(&self.name, self.mirror.id, change).await
    }
}

impl Mirroring {
    /// Spawns the task that runs the mirrors. The caller must abort it at shutdown.
    pub fn start(
        config: Arc<Config>,
        raft: Arc<RaftNode>,
        metadata: Arc<Metadata>,
        groups: Arc<Groups>,
        partitions: Arc<Partitions>,
    ) -> (Arc<Mirroring>, JoinHandle<()>) {
        let budget = records::pace::Budget::of(&config);
        let broker = Arc::new(Mirroring {
            config,
            raft,
            metadata,
            groups,
            partitions,
            progress: Mutex::default(),
            budget,
        });
        status::serve(&broker);
        group_offsets::serve(&broker);
        (broker.clone(), tokio::spawn(broker.supervise()))
    }

    async fn supervise(self: Arc<Self>) {
        // An old image can contain mirrors that are paused or deleted.
        while !self.metadata.has_caught_up() {
            tokio::time::sleep(TICK).await;
        }
        let mut completion = JoinSet::new();
        completion.spawn(completion::run(self.clone()));
        let mut images = self.metadata.watch();
        let mut running: BTreeMap<String, (Arc<Link>, JoinSet<()>)> = BTreeMap::new();
        loop {
            let mirrors = images.borrow_and_update().mirrors.by_name.clone();
            running
                .retain(|name, (link, _)| mirrors.get(name).is_some_and(|it| link.is_current(it)));
            (self.progress.lock().unpoisoned())
                .retain(|id, _| mirrors.values().any(|it| it.id == *id));
            for (name, mirror) in mirrors.iter().filter(|(_, it)| !it.is_paused) {
                running
                    .entry(name.clone())
                    .or_insert_with(|| self.start_link(name, mirror));
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    fn start_link(self: &Arc<Self>, name: &str, mirror: &Arc<Mirror>) -> (Arc<Link>, JoinSet<()>) {
        let link = Arc::new(Link {
            broker: self.clone(),
            name: name.to_owned(),
            mirror: mirror.clone(),
            progress: self.progress_of(mirror),
        });
        tracing::info!(mirror = name, "starting a mirror");
        link.progress.set_sync(None);
        let mut tasks = JoinSet::new();
        tasks.spawn(records::run(link.clone()));
        tasks.spawn(control::run(link.clone()));
        (link, tasks)
    }

    fn progress_of(&self, mirror: &Mirror) -> Arc<Progress> {
        self.progress
            .lock()
            .unpoisoned()
            .entry(mirror.id)
            .or_default()
            .clone()
    }

    fn mirror(&self, name: &str) -> Result<Arc<Mirror>, MirrorError> {
        let image = self.metadata.image();
        image
            .mirrors
            .by_name
            .get(name)
            .cloned()
            .ok_or(MirrorError::Unknown)
    }

    /// The term in which this broker is the controller.
    fn controller_term(&self) -> Option<u64> {
        self.raft.group(METADATA_GROUP)?.ready_term()
    }

    async fn change(&self, name: &str, id: Uuid, change: MirrorChange) -> Result<(), Refusal> {
        let (name, change) = (name.to_owned(), Box::new(change));
        done_or_refusal(
            self.metadata
                .submit(Command::Mirror { name, id, change })
                .await,
        )
    }
}
