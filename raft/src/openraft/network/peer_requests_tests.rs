//! Tests a real follower against a scripted leader.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_storage::memory::{MemoryDisk, Sync};
use drave_storage::{Engine, EngineOptions, Entry, GroupId, SharedStore};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};

use crate::codec::{self, FormatError};
use crate::machine::checkpoint::{self, StoredMembership};
use crate::machine::state_machine::{Applied, COMMAND_TAG_MIN, Command, StateMachine};
use crate::node::lifecycle::GroupSpec;
use crate::node::raft_node::{NodeConfig, RaftNode};
use crate::openraft::entry::{LogEntry, encode_membership, entry_id};
use crate::replication::messages::{self, Append, AppendReply, RaftVote, kind};
use crate::transport::{Inbound, Message, PeerEvent, ReplySender, Transport, TransportConfig};
use crate::types::{Levels, ReplicaId};

pub(super) const GROUP: GroupId = GroupId(1024);
const TERM: u64 = 3;
pub(super) const SOON: Duration = Duration::from_secs(20);
/// A response that does not wait for the disk usually arrives within this time.
pub(super) const PROMPT: Duration = Duration::from_millis(200);

pub(super) struct Payload(pub(super) Bytes);

impl Command for Payload {
    fn encode(self) -> (u8, Bytes) {
        (COMMAND_TAG_MIN, self.0)
    }

    fn decode(_: u8, payload: &Bytes) -> Result<Payload, FormatError> {
        Ok(Payload(payload.clone()))
    }
}

/// A no-op state machine.
pub(super) struct Nothing;

impl StateMachine for Nothing {
    type Command = Payload;
    type Reply = ();

    fn apply(&mut self, _: Applied, _: Payload) {}

    fn pass(&mut self, _: Applied) {}

    fn checkpoint(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _: u64, _: &[u8]) -> Result<(), FormatError> {
        Ok(())
    }
}

/// Ignores all requests, because the follower's requests are irrelevant to these tests.
struct IgnoreRequests;

impl Inbound for IgnoreRequests {
    fn on_request(&self, _: ReplicaId, _: Message, _: ReplySender) {}
    fn on_peer(&self, _: PeerEvent) {}
    fn on_resync_needed(&self, _: u32) {}
}

pub(super) fn replica(broker: u32) -> ReplicaId {
    let directory = u128::from(broker);
    ReplicaId { broker, directory }
}

/// An append of the entries from `first` to `end`.
fn append(first: u64, end: u64) -> Message {
    let payload = Bytes::from(vec![7; 1 << 10]);
    let entry = |index| {
        LogEntry::from(Entry {
            index,
            term: TERM,
            tag: 16,
            stamp: 0,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload: payload.clone(),
        })
    };
    let append = Append {
        vote: RaftVote::new_committed(TERM, replica(1)),
        prev_log_id: first.checked_sub(1).map(|index| entry_id(TERM, index)),
        entries: (first..end).map(entry).collect(),
        leader_commit: None,
    };
    messages::encode_append(GROUP.0, replica(2), append)
}

/// Starts broker 1 with `script`, and broker 2 as a real node on `store`.
pub(super) async fn start_pair(
    store: SharedStore,
    voters: Vec<ReplicaId>,
    script: Arc<dyn Inbound>,
) -> (Arc<Transport>, Arc<RaftNode>) {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (at_scripted, at_real) = (bind().await.expect("binds"), bind().await.expect("binds"));
    let address =
        |listener: &TcpListener| crate::HostPort::from(listener.local_addr().expect("bound"));
    let peers = vec![(1, address(&at_scripted)), (2, address(&at_real))];
    let node = NodeConfig {
        replica: replica(2),
        directory: None,
        cluster_id: Some(1),
        peers: peers.clone(),
        listener: at_real,
        peer_dead_after: Duration::from_secs(5),
        peers_max: 16,
        levels: Levels::default(),
        security: None,
    };
    let real = RaftNode::start(node, store).await.expect("starts");
    let spec = GroupSpec {
        group: GROUP,
        replica: real.replica(),
        voters,
        first_term: 0,
        checkpoint_bytes: 1 << 30,
        purge_behind_checkpoints: None,
        commit_notice_wait: Duration::ZERO,
    };
    real.open_group(spec, Nothing).await.expect("opens");
    let config = TransportConfig {
        local: replica(1),
        incarnation: 1,
        directory: None,
        cluster_id: Some(1),
        peers,
        dead_after: Duration::from_secs(5),
        heartbeat_every: Duration::from_millis(100),
        peers_max: 16,
        levels: Levels::default(),
        security: None,
    };
    let scripted = Transport::new(config, Arc::new(|| 0), script);
    scripted.start(at_scripted).expect("starts");
    (scripted, real)
}

/// Starts a follower on `store`, and connects the leader to it.
async fn start(store: SharedStore) -> (Arc<Transport>, Arc<RaftNode>) {
    let (leader, follower) = start_pair(store, Vec::new(), Arc::new(IgnoreRequests)).await;
    let deadline = Instant::now() + SOON;
    while leader.request(2, append(0, 0), SOON).await.is_err() {
        assert!(Instant::now() < deadline, "the follower does not respond");
        sleep(Duration::from_millis(10)).await;
    }
    (leader, follower)
}

/// A commit notice that overtook its preceding entries would be a conflict. openraft's leader would
/// then drop its stream and back off.
#[test]
fn empty_appends_do_not_overtake_entries() {
    // The directory must outlive the runtime, whose tasks keep the store open.
    let directory = tempfile::tempdir().expect("a directory");
    let store = Engine::open(directory.path(), EngineOptions::default()).expect("opens");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(send_entries_and_empty_appends(store));
}

async fn send_entries_and_empty_appends(store: SharedStore) {
    let (leader, follower) = start(store).await;
    for round in 0..50u64 {
        let first = round * 20;
        let requests: Vec<_> = (first..first + 20)
            .flat_map(|index| [append(index, index + 1), append(index + 1, index + 1)])
            .map(|message| leader.request(2, message, SOON))
            .collect();
        for (nth, request) in requests.into_iter().enumerate() {
            let reply = request.await.expect("a reply");
            assert_eq!(reply.kind, kind::APPEND);
            let reply: AppendReply = codec::decode_message(&reply.header).expect("a reply");
            let due = messages::id_record(&entry_id(TERM, first + nth as u64 / 2));
            assert!(
                matches!(reply, AppendReply::Stored(Some(id)) if id == due),
                "append {nth} of round {round}: got {reply:?}, expected {due:?}"
            );
        }
    }
    leader.shutdown().await;
    follower.shutdown().await;
}

/// An append without entries, from the leader of `term`, after the entry at `index`.
fn probe(term: u64, index: u64, is_committed: bool) -> Message {
    let prev_log_id = Some(entry_id(TERM, index));
    let append = Append {
        vote: RaftVote::new_committed(term, replica(1)),
        prev_log_id,
        entries: Vec::new(),
        leader_commit: prev_log_id.filter(|_| is_committed),
    };
    messages::encode_append(GROUP.0, replica(2), append)
}

/// Each reported change runs the leadership state machine.
#[tokio::test]
async fn appends_of_the_same_leader_are_not_reported_as_leadership_changes() {
    let (leader, follower) = start(Arc::new(MemoryDisk::new(Sync::Always))).await;
    let group = follower.group(GROUP).expect("is open");
    let mut changes = group.inner.raft.instance.server_changes();
    let mut reported = 0;
    for index in 0..50 {
        let stored = leader.request(2, append(index, index + 1), SOON);
        stored.await.expect("a reply");
        reported += usize::from(changes.next().now_or_never().is_some());
    }
    assert_eq!(reported, 1, "only the first leader is a change");
    let next_term = leader.request(2, probe(TERM + 1, 49, false), SOON);
    next_term.await.expect("a reply");
    assert_eq!(timeout(SOON, changes.next()).await, Ok(true));
    leader.shutdown().await;
    follower.shutdown().await;
}

fn snapshot(term: u64, index: u64) -> Message {
    let voters = vec![[replica(1), replica(2)].into()];
    let membership = openraft::Membership::new_with_defaults(voters, []);
    let header = messages::SnapshotHeader {
        to: replica(2).directory,
        vote: (&RaftVote::new_committed(term, replica(1))).into(),
        last: Some(messages::id_record(&entry_id(TERM, index))),
        membership_at: None,
        membership: encode_membership(&membership).to_vec(),
    };
    Message {
        kind: kind::SNAPSHOT,
        group: GROUP.0,
        header: codec::encode_message(&header),
        payload: vec![checkpoint::encode(
            &StoredMembership::new(None, membership.into()),
            Some(&[]),
        )],
    }
}

/// Syncs the disk until `work` is done.
async fn syncing<T>(disk: &MemoryDisk, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        disk.sync();
        if let Ok(done) = timeout(Duration::from_millis(1), &mut work).await {
            return done;
        }
    }
}

#[tokio::test]
async fn a_redundant_snapshot_is_acknowledged_only_when_durable() {
    for earlier in [
        vec![snapshot(TERM, 9)],
        vec![append(0, 10), probe(TERM, 9, true)],
    ] {
        let disk = MemoryDisk::new(Sync::Manual);
        let (leader, follower) = syncing(&disk, start(Arc::new(disk.clone()))).await;
        let request = |message| leader.request(2, message, SOON);
        let earlier = join_all(earlier.into_iter().map(request));
        assert!(timeout(PROMPT, earlier).await.is_err());
        let mut redundant = Box::pin(request(snapshot(TERM, 9)));
        let early = timeout(PROMPT, &mut redundant).await;
        assert!(early.is_err(), "acknowledged before the sync");
        syncing(&disk, redundant).await.expect("acknowledged");
        leader.shutdown().await;
        syncing(&disk, follower.shutdown()).await;
    }
}

/// openraft queues the probes behind the first snapshot, and the second snapshot behind the probes.
#[tokio::test]
async fn an_apply_does_not_overtake_a_queued_snapshot() {
    let disk = MemoryDisk::new(Sync::Manual);
    let (leader, follower) = syncing(&disk, start(Arc::new(disk.clone()))).await;
    let request = |message| leader.request(2, message, SOON);
    syncing(&disk, request(append(0, 40)))
        .await
        .expect("stored");
    let voted = syncing(&disk, request(probe(TERM + 1, 0, false))).await;
    voted.expect("accepted");
    assert!(
        timeout(PROMPT, request(snapshot(TERM + 1, 9)))
            .await
            .is_err()
    );
    let probes = join_all((20..30).map(|index| request(probe(TERM + 1, index, false))));
    assert!(timeout(PROMPT, probes).await.is_err());
    let mut installed = Box::pin(request(snapshot(TERM + 1, 99)));
    assert!(timeout(PROMPT, &mut installed).await.is_err());
    syncing(&disk, installed).await.expect("installed");
    let status = follower.group(GROUP).expect("open").status();
    assert_eq!(status.applied, Some(99));
    leader.shutdown().await;
    syncing(&disk, follower.shutdown()).await;
}

#[tokio::test]
async fn a_commit_index_of_a_later_term_is_ignored() {
    let (leader, follower) = start(Arc::new(MemoryDisk::new(Sync::Always))).await;
    let (_, mut stale) = messages::decode_append(&append(0, 10)).expect("decodes");
    stale.leader_commit = Some(entry_id(TERM + 1, 9));
    let stale = messages::encode_append(GROUP.0, replica(2), stale);
    for message in [stale, probe(TERM, 4, true), probe(TERM, 9, false)] {
        leader.request(2, message, SOON).await.expect("stored");
    }
    let group = follower.group(GROUP).expect("open");
    assert_eq!(group.inner.network.log.committed().0, 5);
    leader.shutdown().await;
    follower.shutdown().await;
}

#[tokio::test]
async fn an_incomplete_snapshot_does_not_keep_the_store_of_a_stopped_node_open() {
    let disk = MemoryDisk::new(Sync::Manual);
    let store: SharedStore = Arc::new(disk.clone());
    let (leader, follower) = syncing(&disk, start(store.clone())).await;
    let header = codec::decode_message(&snapshot(TERM, 9).header).expect("a header");
    let state = Bytes::from(vec![0; crate::limits::SNAPSHOT_PIECE_BYTES + 1]);
    let first = crate::replication::snapshot_pieces::split(GROUP, &header, &state).swap_remove(0);
    leader.request(2, first, SOON).await.expect("acknowledged");
    leader.shutdown().await;
    syncing(&disk, follower.shutdown()).await;
    drop(follower);
    let deadline = Instant::now() + SOON;
    while Arc::strong_count(&store) > 1 {
        assert!(Instant::now() < deadline, "the store is still held");
        sleep(Duration::from_millis(10)).await;
    }
}

/// If a majority accepted the heartbeat, a deposed leader would pass its read barrier.
#[tokio::test]
async fn a_parked_follower_refuses_the_heartbeat_of_an_earlier_term() {
    let disk = MemoryDisk::new(Sync::Manual);
    let (leader, follower) = syncing(&disk, start(Arc::new(disk.clone()))).await;
    follower.set_parking(crate::ParkingPolicy {
        idle: Duration::from_millis(1),
        budget_bytes: usize::MAX,
        ..crate::ParkingPolicy::default()
    });
    let request = async |message| -> AppendReply {
        let response = syncing(&disk, leader.request(2, message, SOON)).await;
        codec::decode_message(&response.expect("a response").header).expect("a reply")
    };
    request(append(0, 1)).await;
    request(probe(TERM + 1, 0, true)).await;
    let (group, deadline) = (follower.group(GROUP).expect("open"), Instant::now() + SOON);
    while !group.is_parked() {
        assert!(Instant::now() < deadline, "the follower is not parked");
        syncing(&disk, sleep(Duration::from_millis(10))).await;
    }
    let current = request(probe(TERM + 1, 0, true)).await;
    assert!(matches!(current, AppendReply::Stored(_)) && group.is_parked());
    let deposed = request(probe(TERM, 0, true)).await;
    assert!(matches!(deposed, AppendReply::HigherVote(_)));
    leader.shutdown().await;
    syncing(&disk, follower.shutdown()).await;
}
