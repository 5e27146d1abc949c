//! Tiered storage, backup and restore. The object store is never on the write path.
//!
//! Each partition's manifest ([`drave_partition::tiers`]) says which object holds which offsets.
//! These tasks maintain the manifests and the [`bucket`]:
//!
//! - [`upload`] copies the records of the partitions that the broker leads into shared objects.
//! - [`retention`] deletes uploaded records from the local disks, and expired ones from manifests.
//! - [`backup`] runs on the controller. It writes all manifests and the cluster's state into a
//!   [`catalog`], from which a [`restore`] fills a cluster or a topic.
//! - [`collector`] runs on the controller. It is the only code that deletes objects. It has the
//!   leaders repack objects with too much [`waste`], and [`repair`] missing ones.
//!
//! Consumers [`read`] through a cache, and never wait for the store while they hold a thread or a
//! budget of local reads.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod backup;
pub mod bucket;
pub mod catalog;
mod check;
mod collector;
pub mod error;
mod eviction_check;
pub mod format;
pub mod limits;
pub mod metrics;
pub mod problems;
mod rate;
pub mod read;
mod record_times;
mod repair;
mod restore;
mod retention;
mod status;
#[cfg(test)]
mod tree_tests;
mod upload;
mod waste;

use std::sync::Arc;
use std::time::Duration;

use drave_auth::audit::recorder::Recorder;
use drave_config::Config;
use drave_groups::Groups;
use drave_metadata::state::command::Command;
use drave_metadata::state::image::METADATA_GROUP;
use drave_metadata::state::remote::RemoteChange;
use drave_metadata::{Metadata, done_or_refusal};
pub use drave_object_store::{Connector, connect, descriptors_max};
use drave_partition::Partitions;
use drave_raft::RaftNode;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use self::bucket::Bucket;
use self::error::RemoteError;
use self::problems::Activity;
use self::read::Reader;

/// How often a task checks for work.
const TICK: Duration = Duration::from_millis(100);
/// How often a broker checks that it can use the bucket.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// A broker's remote storage service.
pub struct Remote {
    /// The cluster's bucket.
    pub bucket: Arc<Bucket>,
    /// Serves records that are no longer local.
    pub reader: Arc<Reader>,
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    partitions: Arc<Partitions>,
    audit: Arc<Recorder>,
    flush: upload::FlushRequest,
    collect_soon: collector::SearchRequest,
    repacks: upload::repack::Requests,
    repairs: repair::Requests,
    rebuilds: upload::Rebuilds,
    restore: restore::Local,
    guard: eviction_check::EvictionCheck,
    checks: check::Checks,
    time_reads: record_times::TimeReads,
    backup_wait: status::BackupWait,
}

impl Remote {
    /// Spawns the tasks, without waiting for the store. The caller must abort them at shutdown.
    pub fn start(
        config: Arc<Config>,
        raft: Arc<RaftNode>,
        metadata: Arc<Metadata>,
        groups: Arc<Groups>,
        partitions: Arc<Partitions>,
        audit: Arc<Recorder>,
        connector: Connector,
    ) -> (Arc<Remote>, JoinHandle<()>) {
        let bucket = Bucket::new(config, metadata.watch(), connector);
        let remote = Arc::new(Remote {
            reader: Reader::new(bucket.clone()),
            bucket,
            raft,
            metadata,
            groups,
            partitions,
            audit,
            flush: upload::FlushRequest::default(),
            collect_soon: collector::SearchRequest::default(),
            repacks: upload::repack::Requests::default(),
            repairs: repair::Requests::default(),
            rebuilds: upload::Rebuilds::default(),
            restore: restore::Local::default(),
            guard: eviction_check::EvictionCheck::default(),
            checks: check::Checks::default(),
            time_reads: record_times::TimeReads::default(),
            backup_wait: status::BackupWait::default(),
        });
        backup::cut::serve(&remote);
        backup::leaders::serve(&remote);
        backup::offsets::serve(&remote);
        restore::progress::serve(&remote);
        status::serve(&remote);
        repair::serve(&remote);
        upload::repack::serve(&remote);
        (remote.clone(), tokio::spawn(remote.supervise()))
    }

    async fn supervise(self: Arc<Self>) {
        if self.bucket.url().is_err() {
            // Remote records must still expire, or the later local records would never expire.
            let mut images = self.metadata.watch();
            if images
                .wait_for(|it| it.remote != Arc::default())
                .await
                .is_ok()
            {
                retention::run(self).await;
            }
            return;
        }
        while !self.metadata.has_caught_up() {
            sleep(TICK).await;
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().probe());
        tasks.spawn(upload::run(self.clone()));
        tasks.spawn(repair::run(self.clone()));
        tasks.spawn(retention::run(self.clone()));
        tasks.spawn(restore::run(self.clone()));
        tasks.spawn(self.control());
        tasks.join_all().await;
    }

    /// Claims an unused bucket as the controller, and reports a bucket that cannot be used.
    async fn probe(self: Arc<Self>) {
        loop {
            let is_claimed = self.metadata.image().remote.is_claimed;
            let outcome = if is_claimed {
                self.probe_ownership().await
            } else if self.controller_term().is_some() {
                self.claim().await
            } else {
                self.bucket.check_access().await
            };
            self.bucket.problems.report(Activity::Access, &outcome);
            sleep(if is_claimed && outcome.is_ok() {
                PROBE_INTERVAL
            } else {
                PROBE_INTERVAL / 10
            })
            .await;
        }
    }

    async fn claim(&self) -> Result<(), RemoteError> {
        self.bucket.claim().await?;
        self.change(restore::adoption::claim(self).await?).await
    }

    /// Runs the controller's tasks during each of its terms.
    async fn control(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let term = self.controller_term();
            if term.is_none() || !self.metadata.image().remote.is_claimed {
                continue;
            }
            let publisher = backup::Publisher::new(self.clone());
            let deposed = async {
                while self.controller_term() == term {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                biased;
                () = deposed => {}
                () = publisher.run() => {}
                () = collector::run(&self, &publisher) => {}
            }
            for activity in [Activity::Backup, Activity::Collection, Activity::Integrity] {
                self.bucket.problems.report(activity, &Ok(()));
            }
        }
    }

    /// The term in which this broker is the controller.
    fn controller_term(&self) -> Option<u64> {
        self.raft.group(METADATA_GROUP)?.ready_term()
    }

    /// `remote.backup.history.ms`, or 0 if backup is off.
    fn history_ms(&self) -> i64 {
        let config = self.bucket.settings();
        if !config.remote_backup_enable {
            return 0;
        }
        config
            .remote_backup_history_ms
            .try_into()
            .unwrap_or(i64::MAX)
    }

    async fn change(&self, change: RemoteChange) -> Result<(), RemoteError> {
        let outcome = self
            .metadata
            .submit(Command::Remote(Box::new(change)))
            .await;
        Ok(done_or_refusal(outcome)?)
    }

    /// Runs CPU-bound work off the async threads.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RemoteError> {
        Ok(self.partitions.run_blocking(move || Ok(work())).await?)
    }
}
