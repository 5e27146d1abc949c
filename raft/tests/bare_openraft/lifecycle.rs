//! The start and the shutdown of an instance, its metrics and its use of the runtime.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ForwardReason;
use openraft::type_config::alias::{SnapshotMetaOf, WatchReceiverOf};
use openraft_rt::AsyncRuntime;

use crate::node::Node;
use crate::relied_on_by;
use crate::runtime::{Runtime, YEAR, advance, finish, settle, short_sleeps};
use crate::store::Store;
use crate::types::{
    Append, OWN, PEER, Types, Vote, append_after, command, empty_append, id, vote_request,
};

/// A new instance on the log of the leader of term 1, which ends at index 3.
fn restarted_leader() -> Node {
    let store = Store::of_three_voters(3);
    store.state().vote = Some(Vote::new_committed(1, OWN));
    Node::start(store)
}

fn resume_term(node: &Node) {
    assert!(node.grants(vote_request(Vote::new_committed(1, OWN))));
}

/// Applies the first entry, which has the membership.
fn apply_membership(store: &Store) {
    let first = store.state().entries[&0].clone();
    store.state().apply(&first);
}

#[test]
fn a_log_with_only_a_membership_in_term_0_elects_a_leader_without_initialization() {
    relied_on_by("node/lifecycle.rs", "membership_entry", || {
        let store = Store::of_three_voters(0);
        store.state().vote = None;
        let node = Node::elected(store);
        let (_stream, append) = node.stream_with_entries();
        assert_eq!(append.entries.last().unwrap().log_id, id(1, 1));
    });
}

#[test]
fn a_restarted_leader_is_a_follower_that_reports_its_stored_vote() {
    relied_on_by("openraft/instance.rs", "park", || {
        let node = restarted_leader();
        advance(YEAR);
        assert_eq!(node.metrics().state, ServerState::Follower);
        assert_eq!(node.metrics().vote, Vote::new_committed(1, OWN));
        assert_eq!(node.store.state().vote, Some(Vote::new_committed(1, OWN)));
    });
}

#[test]
fn an_instance_leads_as_soon_as_it_is_given_its_own_committed_vote() {
    relied_on_by("openraft/instance.rs", "resume_term", || {
        let node = restarted_leader();
        resume_term(&node);
        assert_eq!(node.metrics().state, ServerState::Leader);
        assert!(node.vote_call().is_none());
        let (mut stream, append) = node.stream_with_entries();
        assert_eq!(append.entries[0].log_id, id(1, 4));
        stream.acknowledge(Some(id(1, 4)));
        assert!(stream.next_request().is_none());
        assert_eq!(node.store.state().applied, Some(id(1, 4)));
    });
}

#[test]
fn a_leader_accepts_writes_after_an_acknowledgement_and_a_heartbeat_that_no_peer_sent() {
    relied_on_by("openraft/network/replay.rs", "Replay", || {
        let node = restarted_leader();
        resume_term(&node);
        let stream = node.stream();
        stream.acknowledge(Some(id(1, 3)));
        stream.end();
        assert_eq!(node.matched(PEER), Some(id(1, 3)));
        assert_eq!(node.write(), Err(ForwardReason::LeaseExpired));
        let mut heartbeat = node.heartbeat();
        heartbeat.acknowledge_all();
        heartbeat.end();
        assert!(node.metrics().heartbeat.unwrap()[&PEER].is_some());
        assert_eq!(node.write(), Ok(()));
    });
}

#[test]
fn a_new_instance_acknowledges_the_entries_that_it_finds_without_a_sync() {
    relied_on_by("openraft/instance.rs", "has_unsynced_appends", || {
        let store = Store::of_three_voters(3);
        store.hold_syncs();
        let node = Node::start(store);
        let last = Some(id(1, 3));
        assert_eq!(node.append(empty_append(1, last)), Ok(last));
    });
}

#[test]
fn a_follower_may_forget_that_its_vote_has_won() {
    relied_on_by("openraft/storage/mod.rs", "save_vote", || {
        let store = Store::of_three_voters(3);
        store.state().vote = Some(Vote::new(1, PEER));
        let node = Node::start(store);
        assert!(!node.grants(vote_request(Vote::new(1, OWN))));
        assert_eq!(node.append(append_after(1, id(1, 3))), Ok(Some(id(1, 4))));
        assert_eq!(node.metrics().current_leader, Some(PEER));
    });
}

#[test]
fn a_starting_instance_keeps_only_the_ids_and_memberships_of_its_entries() {
    relied_on_by("openraft/storage/head.rs", "outline", || {
        let store = Store::of_three_voters(3);
        store.state().hides_commands = true;
        let node = Node::start(store);
        node.store.state().hides_commands = false;
        assert_eq!(node.metrics().membership_config.voter_ids().count(), 3);
        let notice = Append {
            leader_commit: Some(id(1, 3)),
            ..empty_append(1, Some(id(1, 3)))
        };
        node.append(notice).unwrap();
        assert_eq!(node.store.state().applied_commands, 3);
    });
}

#[test]
fn a_starting_instance_keeps_only_the_id_of_its_snapshot() {
    relied_on_by("openraft/apply.rs", "get_current_snapshot", || {
        let store = Store::of_three_voters(3);
        apply_membership(&store);
        store.state().applied = Some(id(1, 2));
        store.state().purged = Some(id(1, 2));
        store.state().entries.retain(|index, _| *index > 2);
        store.state().snapshot = Some(SnapshotMetaOf::<Types> {
            last_log_id: Some(id(1, 2)),
            last_membership: Default::default(),
        });
        let node = Node::elected(store);
        let meta = node.store.state().applied_meta();
        node.store.state().snapshot = Some(meta.clone());
        node.store.state().snapshot_data = "complete";
        node.stream().conflict(id(1, 2));
        let sent = node.snapshot_call();
        assert_eq!(sent.request.meta, meta);
        assert_eq!(sent.request.snapshot, "complete");
    });
}

#[test]
fn a_starting_instance_misses_the_gap_before_a_snapshot_if_its_log_ends_in_a_later_term() {
    relied_on_by("node/lifecycle.rs", "Write::Purge", || {
        for (last_term, purged) in [(1, Some(id(2, 9))), (3, None)] {
            let store = Store::of_three_voters(3);
            apply_membership(&store);
            store.state().vote = Some(Vote::new_committed(4, PEER));
            store.state().entries.insert(4, command(last_term, 4));
            store.state().applied = Some(id(2, 9));
            let node = Node::build(store);
            assert_eq!(node.store.state().purged, purged);
        }
    });
}

#[test]
fn the_first_metrics_are_published_before_the_first_call_is_handled() {
    relied_on_by("openraft/instance.rs", "round_trip", || {
        let node = Node::build(Store::of_three_voters(3));
        let metrics = node.raft.metrics();
        node.raft.run();
        let call = node
            .raft
            .with_raft_state(move |_| metrics.borrow_watched().last_log_index);
        assert_eq!(finish(call).unwrap(), Some(3));
    });
}

/// Spawns a task that adds `name` to `order` at the next change of `channel`.
fn note_change<T: Send + Sync + 'static>(
    mut channel: WatchReceiverOf<Types, T>,
    name: &'static str,
    order: Arc<Mutex<Vec<&'static str>>>,
) {
    drop(channel.borrow_and_update());
    drop(Runtime::spawn(async move {
        channel.changed().await.unwrap();
        order.lock().unwrap().push(name);
    }));
    settle();
}

#[test]
fn the_server_metrics_are_published_before_the_full_metrics() {
    relied_on_by("openraft/instance.rs", "server_metrics", || {
        let node = Node::follower();
        let order = Arc::new(Mutex::new(Vec::new()));
        note_change(node.raft.metrics(), "full", order.clone());
        note_change(node.raft.server_metrics(), "server", order.clone());
        node.append(empty_append(2, None)).unwrap();
        assert_eq!(*order.lock().unwrap(), ["server", "full"]);
    });
}

#[test]
fn an_append_changes_only_the_last_contact_in_the_server_metrics() {
    relied_on_by("openraft/server_changes.rs", "watch", || {
        let node = Node::follower();
        let mut expected = node.raft.server_metrics().borrow_watched().clone();
        advance(Duration::from_secs(1));
        node.append(append_after(1, id(1, 3))).unwrap();
        let after = node.raft.server_metrics().borrow_watched().clone();
        assert_ne!(after, expected);
        expected.last_leader_contact = after.last_leader_contact;
        assert_eq!(after, expected);
    });
}

#[test]
fn the_completion_of_an_append_sleeps_for_less_than_a_millisecond() {
    relied_on_by("openraft/runtime/mod.rs", "sleep_until", || {
        let node = Node::follower();
        let before = short_sleeps();
        node.append(append_after(1, id(1, 3))).unwrap();
        assert_eq!(short_sleeps(), before + 1);
    });
}

#[test]
fn a_shutdown_drops_the_state_machine_while_a_handle_and_a_stream_remain() {
    relied_on_by("openraft/instance.rs", "shut_down", || {
        let (node, _stream) = Node::leader();
        assert_eq!(node.store.state().machines, 1);
        finish(node.raft.shutdown()).unwrap();
        assert_eq!(node.store.state().machines, 0);
    });
}
