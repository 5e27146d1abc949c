//! Type parameters and settings of openraft.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use openraft::impls::EmptyNode;
use openraft::{EntryPayload, SnapshotPolicy};
use openraft_rt::OptionalSend;
use tokio::sync::oneshot;

use crate::limits::{APPEND_ENTRIES_MAX, RAFT_APPLIES_QUEUED_MAX, RAFT_CALLS_QUEUED_MAX};
use crate::machine::state_machine::AnyReply;
use crate::openraft::entry::{GroupMembership, LeaderId, LogEntry};
use crate::openraft::runtime::Runtime;
use crate::types::{RawCommand, ReplicaId};

/// openraft's leader lease never expires. With a finite lease, a leader rejects writes after a
/// pause or a slow sync. No read relies on a lease, and `crate::replica::leadership` has its own
/// lease.
const OPENRAFT_LEASE: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);
/// How long a leader that was removed from its group waits for its successor before it steps down.
const STEP_DOWN_WAIT_MS: u64 = 400;

/// openraft's types for every group: it is compiled once for all kinds of state machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types {}

impl openraft::RaftTypeConfig for Types {
    type D = RawCommand;
    type R = AnyReply;
    type NodeId = ReplicaId;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = GroupMembership;
    type MembershipEdit = openraft::ChangeMembers<ReplicaId, EmptyNode>;
    type Payload = EntryPayload<RawCommand, GroupMembership>;
    type Entry = LogEntry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// openraft's settings, which all instances share.
pub(crate) fn raft_config() -> Arc<openraft::Config> {
    static CONFIG: LazyLock<Arc<openraft::Config>> = LazyLock::new(new_config);
    CONFIG.clone()
}

/// openraft's own timers are off, since liveness is per node (`crate::node::election_schedule`).
fn new_config() -> Arc<openraft::Config> {
    let lease_ms = OPENRAFT_LEASE.as_millis() as u64;
    Arc::new(openraft::Config {
        cluster_name: "drave".into(),
        heartbeat_interval: STEP_DOWN_WAIT_MS,
        election_timeout_min: lease_ms - 1,
        election_timeout_max: lease_ms,
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        // A follower catches up from the log as long as the log has the entries.
        replication_lag_threshold: u64::MAX,
        install_snapshot_timeout: 10_000,
        api_channel_size: Some(RAFT_CALLS_QUEUED_MAX),
        notification_channel_size: Some(RAFT_CALLS_QUEUED_MAX),
        state_machine_channel_size: Some(RAFT_APPLIES_QUEUED_MAX),
        ..openraft::Config::default()
    })
}

/// Passes openraft's response to the waiting caller.
pub(crate) struct Responder<T>(oneshot::Sender<T>);

impl<T> Responder<T> {
    /// Returns a responder and the receiver of its response.
    pub(crate) fn new() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Responder(sender), receiver)
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<Types, T> for Responder<T> {
    fn on_complete(self, result: T) {
        // An error means that the caller has stopped waiting. The entry is still committed.
        drop(self.0.send(result));
    }
}
