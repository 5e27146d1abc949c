//! [`Node`]: the instance under test, with its store and its network.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::{AppendResult, VoteRequest, VoteResponse};
use openraft::{Config, Raft, ServerState, SnapshotPolicy};

use crate::network::{AppendStream, Network, SnapshotCall, VoteCall};
use crate::runtime::{YEAR, attempt, finish, settle};
use crate::store::{Machine, Store};
use crate::types::{Append, EntryId, OWN, Types};

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// openraft opens at most this many streams for commit notices before it sends entries.
const NOTICE_STREAMS_MAX: usize = 4;

/// The settings of `raft/src/openraft/config.rs`, apart from its limits on sizes.
fn config() -> Arc<Config> {
    let lease_ms = 20 * YEAR.as_millis() as u64;
    Arc::new(Config {
        heartbeat_interval: HEARTBEAT_INTERVAL.as_millis() as u64,
        election_timeout_min: lease_ms - 1,
        election_timeout_max: lease_ms,
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        replication_lag_threshold: u64::MAX,
        ..Config::default()
    })
}

/// The reason for which a write or a membership change was refused.
pub(crate) fn refusal(error: &RaftError<Types, ClientWriteError<Types>>) -> ForwardReason {
    match error.api_error() {
        Some(ClientWriteError::ForwardToLeader(forward)) => forward.reason,
        _ => panic!("not a refusal: {error}"),
    }
}

pub(crate) struct Node {
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) store: Store,
    pub(crate) network: Network,
}

impl Node {
    /// Builds an instance that does not run yet.
    pub(crate) fn build(store: Store) -> Node {
        let network = Network::default();
        let built = Raft::build(
            OWN,
            config(),
            network.clone(),
            store.clone(),
            store.machine(),
        );
        Node {
            raft: finish(built).unwrap(),
            store,
            network,
        }
    }

    pub(crate) fn start(store: Store) -> Node {
        let node = Node::build(store);
        node.raft.run();
        settle();
        node
    }

    /// A follower of the peer in term 1, whose log ends at index 3.
    pub(crate) fn follower() -> Node {
        Node::start(Store::of_three_voters(3))
    }

    /// The leader of term 2. It has appended a blank entry, and has no acknowledgement yet.
    pub(crate) fn elected(store: Store) -> Node {
        let node = Node::start(store);
        node.win_election();
        node
    }

    /// The leader of term 2, whose log ends with its committed blank entry at index 4. Also returns
    /// its idle stream to the peer.
    pub(crate) fn leader() -> (Node, AppendStream) {
        let node = Node::elected(Store::of_three_voters(3));
        let mut probe = node.stream();
        probe.acknowledge_all();
        probe.end();
        let mut stream = node.stream();
        stream.acknowledge_all();
        (node, stream)
    }

    pub(crate) fn win_election(&self) {
        finish(self.raft.trigger().elect(false)).unwrap();
        if let Some(call) = self.vote_call() {
            let vote = call.request.vote;
            call.respond(VoteResponse::new(vote, None, true));
        }
        assert_eq!(self.metrics().state, ServerState::Leader);
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The last entry that the leader knows `member` to have.
    pub(crate) fn matched(&self, member: u64) -> Option<EntryId> {
        self.metrics().replication.expect("a leader")[&member]
    }

    /// Proposes a command, without waiting for its commit.
    pub(crate) fn write(&self) -> Result<(), ForwardReason> {
        match attempt(self.raft.client_write("command".into())) {
            Some(Err(error)) => Err(refusal(&error)),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    #[track_caller]
    pub(crate) fn append(&self, append: Append) -> AppendResult<Types> {
        finish(self.raft.append_entries(append)).unwrap()
    }

    #[track_caller]
    pub(crate) fn grants(&self, request: VoteRequest<Types>) -> bool {
        finish(self.raft.vote(request)).unwrap().vote_granted
    }

    pub(crate) fn pre_vote_call(&self) -> Option<VoteCall> {
        self.network.calls().pre_votes.pop_front()
    }

    pub(crate) fn vote_call(&self) -> Option<VoteCall> {
        self.network.calls().votes.pop_front()
    }

    #[track_caller]
    pub(crate) fn snapshot_call(&self) -> SnapshotCall {
        let call = self.network.calls().snapshots.pop_front();
        call.expect("the leader sends a snapshot")
    }

    #[track_caller]
    pub(crate) fn stream(&self) -> AppendStream {
        let stream = self.network.calls().streams.pop_front();
        stream.expect("the leader opens a stream")
    }

    /// Triggers a heartbeat, and returns its stream.
    #[track_caller]
    pub(crate) fn heartbeat(&self) -> AppendStream {
        finish(self.raft.trigger().heartbeat()).unwrap();
        let stream = self.network.calls().heartbeats.pop_front();
        stream.expect("the leader sends a heartbeat")
    }

    /// Returns the next new stream that begins with entries, and that append. Acknowledges and ends
    /// the streams before it.
    #[track_caller]
    pub(crate) fn stream_with_entries(&self) -> (AppendStream, Append) {
        for _ in 0..=NOTICE_STREAMS_MAX {
            let mut stream = self.stream();
            if let Some(append) = stream.next_request() {
                if !append.entries.is_empty() {
                    return (stream, append);
                }
                stream.acknowledge(append.prev_log_id);
            }
            stream.end();
        }
        panic!("the leader sends no entries");
    }

    /// Fails each new stream, until the leader opens no more.
    #[track_caller]
    pub(crate) fn fail_streams(&self) {
        for _ in 0..=NOTICE_STREAMS_MAX {
            let Some(stream) = self.network.calls().streams.pop_front() else {
                return;
            };
            stream.fail();
        }
        panic!("the leader keeps opening streams");
    }
}
