//! Tests a real leader against a scripted follower.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use drave_storage::Unpoisoned;
use drave_storage::memory::{MemoryDisk, Sync};
use openraft::RaftLogReader;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use tokio::time::{Duration, sleep, timeout};

use super::peer_requests_tests::{GROUP, Nothing, PROMPT, Payload, SOON, replica, start_pair};
use crate::openraft::entry::entry_id;
use crate::replication::messages::{self, AppendReply, VoteHeader, VoteReply, kind};
use crate::transport::{Inbound, Message, PeerEvent, ReplySender, Transport};
use crate::{Group, RaftNode, ReplicaId, codec};

/// Grants every vote and acknowledges every append.
#[derive(Default)]
pub(super) struct Follower {
    /// If set, the responses to appends wait here, each with a flag for whether its append had
    /// entries.
    pub(super) held: Mutex<Option<VecDeque<(bool, Message, ReplySender)>>>,
    /// If set, each append that names a previous entry gets a conflict instead.
    has_lost_entries: AtomicBool,
    /// The payload of the heartbeats.
    pub(super) report: Mutex<Bytes>,
}

impl Inbound for Follower {
    fn on_request(&self, _: ReplicaId, mut message: Message, reply: ReplySender) {
        if let kind::PRE_VOTE | kind::VOTE = message.kind {
            let VoteHeader { vote, last, .. } = codec::decode_message(&message.header).unwrap();
            let granted = true;
            message.header = codec::encode_message(&VoteReply {
                vote,
                granted,
                last,
            });
            reply.send(message);
        } else if message.kind == kind::APPEND {
            let (_, append) = messages::decode_append(&message).unwrap();
            let last = append.entries.last().map(RaftEntry::log_id);
            let stored = last
                .or(append.prev_log_id)
                .map(|id| messages::id_record(&id));
            let response = match append.prev_log_id {
                Some(id) if self.has_lost_entries.load(Ordering::Relaxed) => {
                    AppendReply::Conflict(messages::id_record(&id))
                }
                _ => AppendReply::Stored(stored),
            };
            message.header = codec::encode_message(&response);
            message.payload.clear();
            match &mut *self.held.lock().unpoisoned() {
                Some(held) => held.push_back((last.is_some(), message, reply)),
                None => reply.send(message),
            }
        }
    }

    fn on_peer(&self, _: PeerEvent) {}
    fn on_resync_needed(&self, _: u32) {}

    fn report_to(&self, _: u32) -> Bytes {
        self.report.lock().unpoisoned().clone()
    }
}

impl Follower {
    fn held_entries(&self) -> usize {
        let held = self.held.lock().unpoisoned();
        held.iter().flatten().filter(|it| it.0).count()
    }

    /// Sends the held responses, up to the first response that acknowledges entries.
    fn release_entry(&self) {
        let mut held = self.held.lock().unpoisoned();
        while let Some((has_entries, message, reply)) = held.as_mut().unwrap().pop_front() {
            reply.send(message);
            if has_entries {
                return;
            }
        }
    }
}

pub(super) async fn until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(SOON, polling).await.unwrap();
}

pub(super) async fn start(
    follower: Arc<Follower>,
) -> (Arc<Transport>, Arc<RaftNode>, Group<Nothing>) {
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    let (transport, node) = start_pair(store, vec![replica(2), replica(1)], follower).await;
    let group = node.group_of::<Nothing>(GROUP).unwrap();
    until(|| group.ready_term().is_some()).await;
    (transport, node, group)
}

/// The follower may have restarted and voted for another leader since it sent those responses.
#[tokio::test]
async fn responses_to_earlier_requests_do_not_confirm_a_read_barrier() {
    let follower = Arc::new(Follower::default());
    let (_transport, node, group) = start(follower.clone()).await;
    group.read_barrier(SOON).await.unwrap();
    *follower.held.lock().unpoisoned() = Some(VecDeque::new());
    let mut proposals = Vec::new();
    for count in 1..=2 {
        proposals.push(group.submit(Payload(Bytes::new())).await.unwrap());
        until(|| follower.held_entries() == count).await;
    }
    let mut barrier = Box::pin(group.read_barrier(SOON));
    for proposal in proposals {
        assert!(timeout(PROMPT / 4, &mut barrier).await.is_err());
        follower.release_entry();
        proposal.await.unwrap();
    }
    assert!(timeout(PROMPT, &mut barrier).await.is_err());
    drop(follower.held.lock().unpoisoned().take());
    barrier.await.unwrap();
    node.shutdown().await;
}

#[tokio::test]
async fn a_read_of_concurrently_purged_entries_returns_nothing() {
    let (_transport, node, group) = start(Arc::default()).await;
    let last = group.propose(Payload(Bytes::new()), SOON).await.unwrap();
    let mut log = group.inner.network.log.clone();
    log.purge(entry_id(last.term, last.index - 1))
        .await
        .unwrap();
    for (from, count) in [(0, 0), (last.index - 1, 0), (last.index, 1)] {
        let entries = log.limited_get_log_entries(from, last.index + 1).await;
        assert_eq!(entries.unwrap().len(), count, "from {from}");
    }
    node.shutdown().await;
}

/// A broker with a stale disk gets consent to discard it only if a majority of the other voters
/// confirms the leader's last entry. A second stale disk must not be part of that majority.
#[tokio::test]
async fn a_second_stale_disk_does_not_confirm_an_entry_that_it_has_acknowledged() {
    let follower = Arc::new(Follower::default());
    let (_transport, node, group) = start(follower.clone()).await;
    let last = group.propose(Payload(Bytes::new()), SOON).await.unwrap();
    let acknowledged = (replica(1), Some(last.index));
    until(|| group.status().matched.contains(&acknowledged)).await;
    assert!(group.is_stored_on(replica(1), last.index, SOON).await);

    follower.has_lost_entries.store(true, Ordering::Relaxed);
    assert!(!group.is_stored_on(replica(1), last.index, SOON).await);
    assert!(group.status().matched.contains(&acknowledged));
    node.shutdown().await;
}
