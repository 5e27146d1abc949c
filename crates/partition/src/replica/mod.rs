//! Layer 2: [`Partition`], one open replica, and the in-memory state that belongs to it.
//!
//! This state is not replicated. It includes the append queue, the leader's share group state, and
//! the progress that the upper layers record for each replica. The [`disk`] and the compaction
//! throttle are shared by all replicas.

pub mod append;
pub(crate) mod appenders;
pub mod backup_pin;
pub(crate) mod compaction;
pub mod disk;
pub(crate) mod follower_fetch;
pub mod lag;
pub(crate) mod min_insync;
pub(crate) mod obsolete;
mod producer_order;
pub(crate) mod queue_memory;
pub(crate) mod readers;
pub(crate) mod resends;
pub(crate) mod retention;
pub(crate) mod share;
pub mod traffic;
pub mod verifications;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use drave_base::failed_batches::Turn;
use drave_base::planted_bugs;
use drave_protocol::marker::Marker;
use drave_raft::{Clock, Group, GroupId, Replica, blocking};
use tokio::sync::oneshot;

use self::append::{AppendError, Appender, Responder};
use self::min_insync::MinInsync;
use self::queue_memory::BatchMemory;
use self::readers::Readers;
use self::share::Shares;
use self::traffic::Traffic;
use self::verifications::Confirmations;
use crate::state::log::position::Offset;
use crate::state::log::{PartitionLog, ReadError};
use crate::state::machine::PartitionMachine;
use crate::state::transactions;
use crate::state::view::PartitionView;

/// A replica of a partition on this broker.
pub struct Partition {
    /// Name of the partition's topic.
    pub topic: String,
    /// Partition index within the topic.
    pub index: i32,
    /// State published by the partition's state machine.
    pub view: Arc<PartitionView>,
    /// Read access to the partition's records.
    pub log: Arc<PartitionLog>,
    pub(crate) group: Group<PartitionMachine>,
    pub(crate) appender: Arc<Appender>,
    pub(crate) confirmations: Confirmations,
    pub(crate) resends: resends::Resends,
    /// The share group state that this replica keeps as the leader.
    pub shares: Shares,
    pub(crate) clock: Arc<Clock>,
    pub(crate) retention: retention::Progress,
    pub(crate) obsolete: obsolete::Obsolete,
    pub(crate) compaction: compaction::progress::Progress,
    /// Client traffic counters, for metrics.
    pub traffic: Traffic,
    /// The clients that fetch from this replica.
    pub readers: Readers,
    /// Set while a backup uploads the records up to a consistent restore point.
    pub backup_pin: backup_pin::BackupPin,
    pub(crate) read_grants: follower_fetch::Grants,
    pub(crate) read_lease: follower_fetch::HeldLease,
    pub(crate) lag_searches: lag::Searches,
    pub(crate) closed: AtomicBool,
}

impl Partition {
    pub(crate) fn new(
        topic: String,
        index: i32,
        group: Group<PartitionMachine>,
        view: Arc<PartitionView>,
        appenders: Arc<appenders::Appenders>,
        clock: Arc<Clock>,
    ) -> Arc<Partition> {
        let log = PartitionLog::new(Arc::clone(&view), Replica::clone(&group));
        let log = Arc::new(log);
        let min_insync = MinInsync::new(group.clone(), Arc::clone(&log), Arc::clone(&view));
        let appender = Appender::new(group.clone(), Arc::clone(&view), min_insync, appenders);
        let shares = Shares::new(group.clone(), Arc::clone(&view));
        let retention = retention::Progress {
            opened_end: group.log().state().next_index(),
            ..retention::Progress::default()
        };
        Arc::new(Partition {
            traffic: Traffic::of(&topic),
            topic,
            index,
            view,
            log,
            group,
            appender,
            confirmations: Confirmations::default(),
            resends: resends::Resends::default(),
            shares,
            clock,
            retention,
            obsolete: obsolete::Obsolete::default(),
            compaction: compaction::progress::Progress::default(),
            readers: Readers::default(),
            backup_pin: backup_pin::BackupPin::default(),
            read_grants: follower_fetch::Grants::default(),
            read_lease: follower_fetch::HeldLease::default(),
            lag_searches: lag::Searches::default(),
            closed: AtomicBool::new(false),
        })
    }

    /// Id of the partition's Raft group.
    pub fn group(&self) -> GroupId {
        self.group.id()
    }

    /// Returns the leader epoch while this replica is the leader and may serve clients.
    pub fn serving_epoch(&self) -> Option<i32> {
        // New records would get offsets that such a prefix already has.
        if self.closed.load(Ordering::Acquire) || self.log.is_prefix_ahead() {
            return None;
        }
        let served = (self.group.ready_term()).filter(|term| self.appender.serves(*term));
        served.map(|term| i32::try_from(term).unwrap_or(i32::MAX))
    }

    /// Whether the replica has released its Raft instance until it is needed again.
    pub fn is_parked(&self) -> bool {
        self.group.is_parked()
    }

    /// Makes a leader send its commit index to the followers now, instead of after a delay.
    pub async fn announce_commit(&self) {
        self.group.announce_commit().await;
    }

    /// Raft entries in the log that are not applied yet.
    pub fn pending_entries(&self) -> u64 {
        self.group.pending_entries()
    }

    /// Waits until a quorum has confirmed this replica's leadership. The replica then has every
    /// offset that any client has seen.
    pub async fn confirm_leadership(
        &self,
        timeout: Duration,
    ) -> Result<(), drave_raft::ProposeError> {
        self.group.read_barrier(timeout).await
    }

    /// Returns whether this replica still leads; see [`Replica::is_still_leader`].
    pub async fn is_still_leader(&self, timeout: Duration) -> bool {
        self.group.is_still_leader(timeout).await
    }

    /// Queues a validated batch; see [`Appender::push`].
    pub(crate) fn append(
        &self,
        (batch, memory): (Bytes, BatchMemory),
        expected_offset: Option<i64>,
        turn: Option<Turn>,
        responder: Responder,
    ) -> Result<(), AppendError> {
        self.traffic.received(&batch);
        self.appender
            .push((batch, memory), expected_offset, turn, responder)
    }

    /// How many replicas acks=all waits for; 0 where a majority is enough.
    pub(crate) fn min_insync(&self) -> usize {
        self.appender.min_insync()
    }

    /// Whether records are visible to readers as soon as they are committed.
    pub(crate) fn exposes_all_commits(&self) -> bool {
        self.min_insync() == 0 && self.view.read().withheld.is_none()
    }

    /// The offset before which this replica knows its local records to be deleted.
    pub(crate) fn deleted_end(&self) -> Offset {
        Offset(
            self.view
                .local_start_offset()
                .max(self.obsolete.deleted_end()),
        )
    }

    /// Index after the last applied entry.
    pub(crate) fn applied_end(&self) -> u64 {
        self.view.read().log.applied_end().0
    }

    pub(crate) fn set_min_insync(&self, needed: usize) {
        self.appender.set_min_insync(needed);
    }

    /// Whether a quorum confirms that this replica leads. Its view then has all committed entries.
    pub async fn is_confirmed_leader(&self, timeout: std::time::Duration) -> bool {
        self.group.read_barrier(timeout).await.is_ok()
    }

    /// Ends a producer's transaction in this partition. Waits until the marker is committed.
    /// Without a `revision`, the marker ends any transaction up to its producer epoch.
    pub async fn end_transaction(
        &self,
        marker: Marker,
        revision: Option<u64>,
    ) -> Result<(), AppendError> {
        self.confirmations.remove(marker.producer_id);
        let mut batch = marker.encode(self.clock.now_ms());
        if let Some(revision) = revision {
            batch = transactions::named(&batch, revision);
        }
        // The coordinators limit the number of markers.
        let batch = (batch, BatchMemory::default());
        if planted_bugs::ACKNOWLEDGE_MARKER_EARLY.is_planted() {
            let appender = Arc::clone(&self.appender);
            tokio::spawn(async move {
                // The delay is long enough for any leader change to lose some markers.
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
                appender.push(batch, None, None, Responder::Never)
            });
            return Ok(());
        }
        let (reply, outcome) = oneshot::channel();
        self.appender
            .push(batch, None, None, Responder::Committed(reply))?;
        let appended = outcome.await.unwrap_or(Err(AppendError::NotLeader));
        appended.map(|_| ())
    }

    /// Opens the compacted prefix that was stored before the restart.
    pub(crate) async fn open_prefix(&self) -> Result<(), ReadError> {
        let log = Arc::clone(&self.log);
        let never_blocks = log.store().never_blocks();
        let opened = blocking::run(never_blocks, move || log.open_prefix());
        opened.await.map_err(|_| ReadError::Stopping)?
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.appender.fail_queued(AppendError::NotLeader);
        self.view.waiters.wake_all();
    }
}
