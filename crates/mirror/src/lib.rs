//! Mirrors: copies topics from another Kafka cluster, the *source*, with the same offsets.
//!
//! The metadata lists the mirrors and the phase of each mirrored topic. Every broker runs these
//! tasks:
//!
//! - [`records`] fetches the partitions that the broker leads, and imports their batches.
//! - [`control`] acts while the broker is the controller. It copies topics, configs, group offsets
//!   and ACLs, and decides promotions.
//! - [`schemas`] copies the source's schema registry, also on the controller.
//! - [`stops`] records in the metadata that a partition has caught up or stopped.
//! - [`completion`] carries out decided promotions. It does not need the source.
//!
//! A new leader continues at the end of the partition's log, unless the partition has stopped.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod access;
mod account;
mod actions;
mod audit;
mod completion;
mod configs;
mod control;
mod group_offsets;
mod keys;
mod limits;
mod preview;
mod problems;
mod progress;
mod records;
mod schemas;
mod share_offsets;
mod source;
pub mod status;
mod stops;
mod stored_offsets;
mod verify;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_auth::audit::recorder::Recorder;
use drave_auth::authorizer::Authorizer;
use drave_client::Restrictions;
use drave_config::Config;
use drave_groups::Groups;
use drave_metadata::state::command::{Command, Refusal};
use drave_metadata::state::image::{Image, METADATA_GROUP};
use drave_metadata::state::mirror_changes::{MirrorChange, MirrorError};
use drave_metadata::state::mirrors::Mirror;
use drave_metadata::{Metadata, done_or_refusal};
use drave_partition::{Partition, Partitions};
use drave_raft::RaftNode;
use drave_registry::Registry;
use drave_remote::Remote;
use drave_storage::Unpoisoned;
use tokio::task::{JoinHandle, JoinSet};
use uuid::Uuid;

use self::progress::Progress;

/// How often a task checks for new leaderships.
const TICK: Duration = Duration::from_millis(200);
/// How often a named secret is read again.
const SECRET_INTERVAL: Duration = Duration::from_secs(5);

/// A topic name and a partition index.
type TopicPartition = (String, i32);

/// A broker's mirroring service.
pub struct Mirroring {
    config: Arc<Config>,
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    authorizer: Arc<Authorizer>,
    audit: Arc<Recorder>,
    /// This cluster's schema registry.
    registry: Arc<Registry>,
    restrictions: Arc<Restrictions>,
    /// The progress of each mirror, by mirror id.
    progress: Mutex<BTreeMap<Uuid, Arc<Progress>>>,
    budget: records::throttle::Budget,
    /// Limits the memory of decompressed messages in old formats.
    converting: tokio::sync::Mutex<()>,
    /// Limits the memory of the comparisons of [`keys`].
    key_comparisons: tokio::sync::Semaphore,
}

/// One mirror with fixed settings and credentials. A change to either restarts its tasks.
struct Link {
    broker: Arc<Mirroring>,
    name: String,
    mirror: Arc<Mirror>,
    progress: Arc<Progress>,
}

impl Link {
    /// Restarts the mirror's tasks whenever the file of its secret changes.
    async fn run(self: Arc<Self>) {
        let credentials = &self.mirror.credentials;
        loop {
            tracing::info!(mirror = self.name, "starting a mirror");
            self.progress.set_sync(None);
            self.progress.schemas.reset();
            let (used, mut tasks) = (self.broker.properties(credentials).await, JoinSet::new());
            tasks.spawn(records::run(self.clone()));
            tasks.spawn(control::run(self.clone()));
            if self.mirror.schemas.is_some() {
                tasks.spawn(schemas::run(self.clone()));
            }
            while self.broker.properties(credentials).await == used {
                tokio::time::sleep(SECRET_INTERVAL).await;
            }
        }
    }

    /// Whether the partition waits for a resync or a restart.
    fn is_stopped(&self, image: &Image, replica: &Partition) -> bool {
        let topic = image.mirrors.topics.get(&replica.topic);
        topic.is_some_and(|it| it.state.stop(replica.index).is_some())
            || self.progress.is_held(replica)
    }

    fn is_current(&self, now: &Mirror) -> bool {
        let was = &self.mirror;
        (now.is_paused, &now.source_id) == (was.is_paused, &was.source_id)
            && now.registry_url() == was.registry_url()
            && (now.id, &now.settings, &now.credentials)
                == (was.id, &was.settings, &was.credentials)
    }

    async fn change(&self, change: MirrorChange) -> Result<(), Refusal> {
        self.broker.change(&self.name, self.mirror.id, change).await
    }
}

impl Mirroring {
    /// Spawns the task that runs the mirrors. The caller must abort it at shutdown.
    #[expect(clippy::too_many_arguments, reason = "one for each component")]
    pub fn start(
        config: Arc<Config>,
        raft: Arc<RaftNode>,
        metadata: Arc<Metadata>,
        groups: Arc<Groups>,
        partitions: Arc<Partitions>,
        remote: Arc<Remote>,
        authorizer: Arc<Authorizer>,
        audit: Arc<Recorder>,
        registry: Arc<Registry>,
    ) -> (Arc<Mirroring>, JoinHandle<()>) {
        let budget = records::throttle::Budget::of(&config);
        let broker = Arc::new(Mirroring {
            restrictions: access::restrictions(&config),
            authorizer,
            audit,
            registry,
            config,
            raft,
            metadata,
            groups,
            partitions,
            remote,
            progress: Mutex::default(),
            budget,
            converting: tokio::sync::Mutex::default(),
            key_comparisons: tokio::sync::Semaphore::new(limits::MIRROR_KEY_COMPARISONS_MAX),
        });
        status::serve(&broker);
        preview::serve(&broker);
        completion::serve(&broker);
        stored_offsets::serve(&broker);
        group_offsets::serve(&broker);
        share_offsets::serve(&broker);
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
            for (name, mirror) in &mirrors {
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
        let mut tasks = JoinSet::new();
        tasks.spawn(stops::run(self.clone(), name.to_owned(), mirror.clone()));
        if !mirror.is_paused {
            tasks.spawn(link.clone().run());
        }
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
        match change {
            MirrorChange::SetAcls(_) | MirrorChange::Delete | MirrorChange::DeleteWithTopics(_) => {
                self.change_audited(name, id, change).await
            }
            _ => submit(&self.metadata, name, id, change).await,
        }
    }
}

async fn submit(
    metadata: &Metadata,
    name: &str,
    id: Uuid,
    change: MirrorChange,
) -> Result<(), Refusal> {
    use MirrorChange::{Compare, Decide, PromoteArmed, SetAcls};
    // A deposed controller's view of the source can be arbitrarily stale.
    let is_decision = matches!(
        change,
        Compare(_) | Decide(..) | PromoteArmed(_) | SetAcls(_)
    );
    let command = Command::Mirror {
        name: name.to_owned(),
        id,
        change: Box::new(change),
    };
    done_or_refusal(if is_decision {
        metadata.submit_as_controller(command).await
    } else {
        metadata.submit(command).await
    })
}
