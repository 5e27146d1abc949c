//! The streams of a leader, and the responses of a follower to appends.

use std::pin::pin;

use openraft::raft::AppendError;

use crate::node::Node;
use crate::relied_on_by;
use crate::runtime::{YEAR, advance, attempt, finish};
use crate::store::Store;
use crate::types::{Append, OWN, PEER, Vote, append_after, empty_append, id};

#[test]
fn a_conflict_may_name_an_entry_that_no_request_has_named() {
    relied_on_by("openraft/network/appends.rs", "search", || {
        let node = Node::elected(Store::of_three_voters(100));
        node.stream().conflict(id(1, 3));
        let (_stream, append) = node.stream_with_entries();
        assert!(append.prev_log_id < Some(id(1, 3)), "{append}");
    });
}

#[test]
fn the_response_to_a_probe_may_lie_beyond_the_probed_range() {
    relied_on_by("openraft/network/appends.rs", "search", || {
        let node = Node::elected(Store::of_three_voters(100));
        node.stream().conflict(id(1, 81));
        let (probe, append) = node.stream_with_entries();
        assert!(append.entries.iter().all(|it| it.log_id < id(1, 80)));
        probe.acknowledge(Some(id(1, 80)));
        probe.end();
        assert_eq!(node.matched(PEER), Some(id(1, 80)));
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.prev_log_id, Some(id(1, 80)));
        assert_eq!(append.entries.len(), 21, "the search is over");
    });
}

#[test]
fn a_stream_may_respond_and_end_while_its_read_waits() {
    relied_on_by("openraft/network/appends.rs", "pipeline", || {
        let node = Node::elected(Store::of_three_voters(3));
        node.store.state().blocks_reads = true;
        let mut probe = node.stream();
        assert!(probe.next_request().is_none());
        assert_eq!(node.store.state().reads.len(), 1);
        node.store.state().blocks_reads = false;
        probe.acknowledge(Some(id(1, 3)));
        probe.end();
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.prev_log_id, Some(id(1, 3)));
    });
}

#[test]
fn each_append_is_read_once_and_inside_the_poll_of_its_stream() {
    relied_on_by("flow/gate.rs", "enter", || {
        let (node, mut stream) = Node::leader();
        for index in [5, 6] {
            node.store.state().reads.clear();
            node.write().unwrap();
            assert!(node.store.state().reads.is_empty());
            let append = stream.poll_once().expect("no other task is needed");
            assert_eq!(append.entries.len(), 1);
            assert_eq!(node.store.state().reads, vec![(index, index + 1)]);
        }
    });
}

#[test]
fn one_client_opens_all_log_streams_of_a_term_and_no_others() {
    relied_on_by("openraft/network/mod.rs", "Follower", || {
        let node = Node::elected(Store::of_three_voters(3));
        let first = node.stream();
        let client = first.client;
        first.fail();
        let second = node.stream();
        assert_eq!(second.client, client);
        assert_ne!(node.heartbeat().client, client);
        node.append(empty_append(3, None)).unwrap();
        second.end();
        node.win_election();
        assert_ne!(node.stream().client, client);
    });
}

#[test]
fn a_failed_stream_is_reopened_without_a_heartbeat_or_a_write() {
    relied_on_by("openraft/network/streams.rs", "interrupt", || {
        let (node, mut stream) = Node::leader();
        node.write().unwrap();
        assert!(stream.next_request().is_some());
        stream.fail();
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.entries[0].log_id, id(2, 5));
    });
}

#[test]
fn a_blank_entry_restarts_a_stream_that_has_lost_an_append() {
    relied_on_by("openraft/lagging_followers.rs", "nudge", || {
        let (node, mut stream) = Node::leader();
        node.write().unwrap();
        assert!(stream.next_request().is_some());
        advance(YEAR);
        assert!(stream.next_request().is_none());
        assert!(attempt(node.raft.write_blank()).is_none());
        let blank = stream.next_request().unwrap();
        stream.conflict(blank.prev_log_id.unwrap());
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.entries[0].log_id, id(2, 5));
    });
}

#[test]
fn an_idle_leader_repeats_its_commit_index_only_in_a_triggered_heartbeat() {
    relied_on_by("openraft/commit_resends.rs", "resend_commits", || {
        let (node, mut stream) = Node::leader();
        advance(YEAR);
        assert!(stream.next_request().is_none());
        assert!(node.network.calls().heartbeats.is_empty());
        let heartbeat = node.heartbeat().next_request().unwrap();
        assert_eq!(heartbeat.prev_log_id, Some(id(2, 4)));
        assert_eq!(heartbeat.leader_commit, Some(id(2, 4)));
    });
}

#[test]
fn a_commit_notice_needs_no_response_if_the_next_append_gets_one() {
    relied_on_by("openraft/network/notices.rs", "coalesced", || {
        let (node, mut stream) = Node::leader();
        node.write().unwrap();
        assert!(stream.next_request().is_some());
        stream.acknowledge(Some(id(2, 5)));
        let notice = stream.next_request().unwrap();
        assert!(notice.entries.is_empty());
        advance(YEAR);
        node.write().unwrap();
        let append = stream.next_request().unwrap();
        assert_eq!(append.prev_log_id, notice.prev_log_id);
        assert_eq!(append.leader_commit, notice.leader_commit);
        stream.acknowledge(Some(id(2, 6)));
        assert_eq!(node.store.state().applied, Some(id(2, 6)));
    });
}

#[test]
fn a_leader_keeps_a_matched_index_after_a_conflict_below_it() {
    relied_on_by("openraft/network/appends.rs", "pipeline", || {
        let (node, mut stream) = Node::leader();
        node.write().unwrap();
        let append = stream.next_request().unwrap();
        stream.conflict(append.prev_log_id.unwrap());
        assert_eq!(node.matched(PEER), Some(id(2, 4)));
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.prev_log_id, Some(id(2, 4)));
    });
}

#[test]
fn a_leader_reports_its_own_synced_entries_beside_those_of_its_followers() {
    relied_on_by("replica/synced.rs", "Synced", || {
        let (node, _stream) = Node::leader();
        node.store.hold_syncs();
        node.write().unwrap();
        assert_eq!(node.matched(OWN), Some(id(2, 4)));
        node.store.sync();
        assert_eq!(node.matched(OWN), Some(id(2, 5)));
    });
}

#[test]
fn a_command_is_not_cloned_before_its_append() {
    relied_on_by("openraft/entry.rs", "take_credit", || {
        let (node, _stream) = Node::leader();
        node.write().unwrap();
        assert_eq!(node.store.state().command_references, 1);
    });
}

#[test]
fn an_empty_append_is_acknowledged_only_when_its_previous_entry_is_synced() {
    relied_on_by("openraft/network/appends.rs", "search", || {
        let node = Node::follower();
        node.store.hold_syncs();
        assert!(attempt(node.raft.append_entries(append_after(1, id(1, 3)))).is_none());
        let mut probe = pin!(node.raft.append_entries(empty_append(1, Some(id(1, 4)))));
        assert!(attempt(&mut probe).is_none());
        node.store.sync();
        assert_eq!(finish(probe).unwrap(), Ok(Some(id(1, 4))));
    });
}

#[test]
fn an_append_that_names_no_entry_checks_only_the_term() {
    relied_on_by("openraft/network/term_checks.rs", "term_check", || {
        let node = Node::follower();
        assert_eq!(node.append(empty_append(2, None)), Ok(None));
        assert_eq!(node.metrics().last_log_index, Some(3));
        let higher = AppendError::HigherVote(Vote::new_committed(2, PEER));
        assert_eq!(node.append(empty_append(1, None)), Err(higher));
    });
}

#[test]
fn a_commit_index_of_a_later_term_than_its_append_commits_nothing() {
    relied_on_by("replication/messages.rs", "drop_foreign_commit", || {
        let node = Node::follower();
        // The leader of term 2 has replaced the entry at index 3.
        for commit in [id(1, 2), id(2, 3)] {
            let append = Append {
                leader_commit: Some(commit),
                ..empty_append(1, Some(id(1, 3)))
            };
            node.append(append).unwrap();
            assert_eq!(node.store.state().applied, Some(id(1, 2)));
        }
    });
}
