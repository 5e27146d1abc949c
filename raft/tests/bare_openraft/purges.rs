//! Snapshots and purges.

use std::pin::pin;

use crate::network::AppendStream;
use crate::node::Node;
use crate::relied_on_by;
use crate::runtime::{YEAR, advance, attempt, finish};
use crate::store::Store;
use crate::types::{Append, PEER, Snapshot, Vote, append_after, empty_append, id};

/// A leader whose purge up to index 4 waits for the returned stream.
fn leader_with_postponed_purge() -> (Node, AppendStream) {
    let node = Node::elected(Store::of_only_voter(3));
    let stream = node.stream();
    finish(node.raft.trigger().snapshot()).unwrap();
    assert_eq!(node.metrics().snapshot, Some(id(2, 4)));
    assert_eq!(node.store.state().purged, None);
    (node, stream)
}

/// A leader that has purged up to index 4, and sends its snapshot to the peer.
fn leader_that_sends_a_snapshot() -> Node {
    let (node, stream) = leader_with_postponed_purge();
    stream.fail();
    node.fail_streams();
    node
}

#[test]
fn a_waiting_stream_postpones_a_purge_until_it_reports_an_error() {
    relied_on_by("openraft/lagging_followers.rs", "unblock_purge", || {
        let (node, stream) = leader_with_postponed_purge();
        advance(YEAR);
        assert_eq!(node.store.state().purged, None);
        stream.fail();
        node.fail_streams();
        assert_eq!(node.store.state().purged, Some(id(2, 4)));
        let sent = node.snapshot_call();
        assert_eq!(sent.request.meta.last_log_id, Some(id(2, 4)));
    });
}

#[test]
fn a_closed_stream_that_still_reads_holds_back_a_purge_and_later_appends() {
    relied_on_by("openraft/network/streams.rs", "interrupt_unless", || {
        let (node, mut stream) = leader_with_postponed_purge();
        node.store.state().blocks_reads = true;
        assert!(stream.next_request().is_none());
        node.append(empty_append(3, None)).unwrap();
        finish(node.raft.trigger().purge_log(5)).unwrap();
        let mut append = pin!(node.raft.append_entries(append_after(3, id(2, 4))));
        assert!(attempt(&mut append).is_none());
        assert_eq!(node.store.state().purged, None);
        stream.end();
        assert_eq!(node.store.state().purged, Some(id(2, 4)));
        assert_eq!(finish(append).unwrap(), Ok(Some(id(3, 5))));
    });
}

#[test]
fn a_former_leader_resumes_a_postponed_purge_only_for_an_index_beyond_its_snapshot() {
    relied_on_by("openraft/group.rs", "resume_purge", || {
        let (node, stream) = leader_with_postponed_purge();
        node.append(append_after(3, id(2, 4))).unwrap();
        stream.end();
        finish(node.raft.trigger().snapshot()).unwrap();
        finish(node.raft.trigger().purge_log(4)).unwrap();
        assert_eq!(node.store.state().purged, None);
        finish(node.raft.trigger().purge_log(5)).unwrap();
        assert_eq!(node.store.state().purged, Some(id(2, 4)));
    });
}

#[test]
fn each_attempt_sends_the_current_snapshot_and_never_the_data_of_the_builder() {
    relied_on_by("openraft/apply.rs", "SnapshotBuilder", || {
        let node = leader_that_sends_a_snapshot();
        let first = node.snapshot_call();
        assert_eq!(first.request.snapshot, node.store.state().snapshot_data);
        node.store.state().snapshot_data = "newer";
        first.fail();
        assert_eq!(node.snapshot_call().request.snapshot, "newer");
    });
}

#[test]
fn replication_continues_after_a_snapshot_without_a_heartbeat_or_a_write() {
    relied_on_by("openraft/network/mod.rs", "full_snapshot", || {
        let node = leader_that_sends_a_snapshot();
        let snapshot = node.snapshot_call();
        node.write().unwrap();
        snapshot.respond(());
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.entries[0].log_id, id(2, 5));
    });
}

#[test]
fn a_conflicting_snapshot_truncates_the_log_exactly_to_the_saved_commit_index() {
    relied_on_by("openraft/storage/head.rs", "loses_committed", || {
        let node = Node::start(Store::of_three_voters(5));
        let notice = Append {
            leader_commit: Some(id(1, 2)),
            ..empty_append(1, Some(id(1, 5)))
        };
        node.append(notice).unwrap();
        assert_eq!(node.store.state().saved_commit, Some(id(1, 2)));
        let mut meta = node.store.state().applied_meta();
        meta.last_log_id = Some(id(2, 4));
        let snapshot = Snapshot { meta, snapshot: "" };
        let vote = Vote::new_committed(2, PEER);
        finish(node.raft.install_full_snapshot(vote, snapshot)).unwrap();
        assert_eq!(node.store.state().truncations, [Some(id(1, 2))]);
    });
}

#[test]
fn a_snapshot_whose_last_entry_is_in_the_log_truncates_nothing() {
    relied_on_by("openraft/network/acknowledgements.rs", "is_lost", || {
        let node = Node::start(Store::of_three_voters(5));
        let mut meta = node.store.state().applied_meta();
        meta.last_log_id = Some(id(1, 4));
        let snapshot = Snapshot { meta, snapshot: "" };
        let vote = Vote::new_committed(2, PEER);
        finish(node.raft.install_full_snapshot(vote, snapshot)).unwrap();
        assert_eq!(node.metrics().snapshot, Some(id(1, 4)));
        assert_eq!(node.store.state().truncations, []);
        let last = Some(id(1, 5));
        assert_eq!(node.append(empty_append(2, last)), Ok(last));
    });
}
