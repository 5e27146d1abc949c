//! Leases, votes and leadership transfers, with openraft's timers disabled.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use openraft::errors::ForwardReason;
use openraft::impls::EmptyNode;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{ChangeMembers, ServerState};

use crate::node::{HEARTBEAT_INTERVAL, Node, refusal};
use crate::relied_on_by;
use crate::runtime::{YEAR, advance, attempt, finish};
use crate::store::Store;
use crate::types::{OWN, PEER, SILENT, Vote, append_after, id, vote_request};

/// The id of no member.
const NOBODY: u64 = 0;
const MILLISECOND: Duration = Duration::from_millis(1);

fn release_lease(node: &Node) {
    let request = TransferLeaderRequest::new(node.metrics().vote, NOBODY, None);
    finish(node.raft.handle_transfer_leader(request))
        .unwrap()
        .unwrap();
}

fn start_pre_vote(node: &Node) {
    finish(node.raft.trigger().elect(true)).unwrap();
}

/// A follower that has sent a pre-vote request to the peer.
fn pre_candidate() -> Node {
    let node = Node::follower();
    advance(MILLISECOND);
    release_lease(&node);
    start_pre_vote(&node);
    node
}

/// Like [`Node::grants`], but the request claims a transfer from the node's current leader.
fn grants_as_transfer(node: &Node, vote: Vote) -> bool {
    node.grants(VoteRequest {
        leadership_transfer_from: Some(node.metrics().vote),
        ..vote_request(vote)
    })
}

#[test]
fn an_idle_leader_accepts_writes_for_the_whole_election_timeout() {
    relied_on_by("openraft/config.rs", "OPENRAFT_LEASE", || {
        let (node, _stream) = Node::leader();
        advance(19 * YEAR);
        assert_eq!(node.write(), Ok(()));
        advance(YEAR);
        assert_eq!(node.write(), Err(ForwardReason::LeaseExpired));
    });
}

#[test]
fn a_transfer_to_a_nonexistent_member_releases_the_lease() {
    relied_on_by("openraft/group.rs", "campaign", || {
        let node = Node::follower();
        advance(YEAR);
        start_pre_vote(&node);
        assert!(node.pre_vote_call().is_none());
        release_lease(&node);
        start_pre_vote(&node);
        assert!(node.pre_vote_call().is_some());
        assert_eq!(node.metrics().vote, Vote::new_committed(1, PEER));
    });
}

#[test]
fn a_new_instance_sends_no_pre_vote_until_the_clock_has_advanced() {
    relied_on_by("openraft/group.rs", "campaign", || {
        let node = Node::follower();
        release_lease(&node);
        start_pre_vote(&node);
        assert!(node.pre_vote_call().is_none());
        advance(MILLISECOND);
        start_pre_vote(&node);
        assert!(node.pre_vote_call().is_some());
    });
}

#[test]
fn any_vote_request_that_claims_a_transfer_overrides_the_lease() {
    relied_on_by("openraft/group.rs", "vote_for", || {
        let (leader, _stream) = Node::leader();
        for node in [leader, Node::follower()] {
            let vote = Vote::new(3, SILENT);
            assert!(!node.grants(vote_request(vote)));
            assert!(grants_as_transfer(&node, vote));
            assert_eq!(node.store.state().vote, Some(vote));
        }
    });
}

#[test]
fn a_pre_vote_that_the_lease_refuses_still_reports_the_vote_and_the_last_entry() {
    relied_on_by("openraft/group.rs", "pre_vote", || {
        let node = Node::follower();
        let response = finish(node.raft.pre_vote(vote_request(Vote::new(2, SILENT)))).unwrap();
        let own = Vote::new_committed(1, PEER);
        assert_eq!(response, VoteResponse::new(own, Some(id(1, 3)), false));
    });
}

#[test]
fn only_the_flag_of_a_response_decides_a_pre_vote_however_late_it_arrives() {
    relied_on_by("openraft/network/mod.rs", "vote_request", || {
        for is_granted in [false, true] {
            let node = pre_candidate();
            let call = node.pre_vote_call().unwrap();
            advance(YEAR);
            let vote = Vote::new_committed(1, PEER);
            call.respond(VoteResponse::new(vote, Some(id(1, 3)), is_granted));
            assert_eq!(node.vote_call().is_some(), is_granted);
            assert_eq!(node.metrics().current_term, 1 + u64::from(is_granted));
        }
    });
}

#[test]
fn a_refusal_that_repeats_the_vote_of_a_pre_vote_raises_the_term() {
    relied_on_by("openraft/network/peer_requests.rs", "on_vote", || {
        let node = pre_candidate();
        let call = node.pre_vote_call().unwrap();
        let proposed = call.request.vote;
        call.respond(VoteResponse::new(proposed, None, false));
        assert_eq!(node.metrics().current_term, 2);
        assert!(node.vote_call().is_none());
    });
}

#[test]
fn a_leader_refuses_writes_after_a_failed_transfer_and_can_repeat_the_transfer() {
    relied_on_by("node/leadership_transfer.rs", "transfer_leadership", || {
        let (node, _stream) = Node::leader();
        finish(node.raft.trigger().transfer_leader(SILENT)).unwrap();
        advance(YEAR);
        assert_eq!(node.metrics().state, ServerState::Leader);
        assert_eq!(node.write(), Err(ForwardReason::LeadershipTransfer));
        finish(node.raft.trigger().transfer_leader(PEER)).unwrap();
        let calls = node.network.calls();
        let targets = Vec::from_iter(calls.transfers.iter().map(|it| *it.to_node_id()));
        assert_eq!(targets, [SILENT, PEER]);
    });
}

#[test]
fn the_only_voter_can_end_its_transfer_by_voting_for_the_target() {
    relied_on_by("openraft/group.rs", "abort_transfer", || {
        let node = Node::elected(Store::of_only_voter(3));
        finish(node.raft.trigger().transfer_leader(PEER)).unwrap();
        finish(node.raft.trigger().elect(false)).unwrap();
        assert_eq!(node.write(), Err(ForwardReason::LeadershipTransfer));
        assert!(grants_as_transfer(&node, Vote::new(3, PEER)));
        node.win_election();
        assert_eq!(node.metrics().current_term, 4);
        assert_eq!(node.write(), Ok(()));
    });
}

#[test]
fn a_restarted_follower_takes_over_only_after_it_has_written() {
    relied_on_by("openraft/group.rs", "has_not_written_since_start", || {
        let node = Node::follower();
        let progress = node.raft.watch_log_progress();
        assert_eq!(progress.get().and_then(|it| it.last_log_id), None);
        let request = TransferLeaderRequest::new(node.metrics().vote, OWN, Some(id(1, 3)));
        let mut transfer = pin!(node.raft.handle_transfer_leader(request));
        assert!(attempt(&mut transfer).is_none());
        node.append(append_after(1, id(1, 3))).unwrap();
        assert_eq!(progress.get().and_then(|it| it.last_log_id), Some(id(1, 4)));
        finish(transfer).unwrap().unwrap();
        assert!(node.vote_call().is_some());
    });
}

#[test]
fn a_transfer_that_names_no_entry_starts_an_election_at_once() {
    relied_on_by("openraft/network/mod.rs", "transfer_leader", || {
        let node = Node::follower();
        let request = TransferLeaderRequest::new(node.metrics().vote, OWN, None);
        finish(node.raft.handle_transfer_leader(request))
            .unwrap()
            .unwrap();
        assert_eq!(node.vote_call().unwrap().request.vote, Vote::new(2, OWN));
    });
}

#[test]
fn a_membership_change_is_refused_as_an_expired_lease_until_a_quorum_has_responded() {
    relied_on_by("openraft/member_changes.rs", "try_to_change", || {
        let node = Node::elected(Store::of_three_voters(3));
        let change = ChangeMembers::AddNodes([(4, EmptyNode::new())].into());
        let refused = finish(node.raft.change_membership(change.clone(), false));
        assert_eq!(refusal(&refused.unwrap_err()), ForwardReason::LeaseExpired);
        node.stream().acknowledge_all();
        assert!(attempt(node.raft.change_membership(change, false)).is_none());
        assert_eq!(node.metrics().membership_config.log_id(), &Some(id(2, 5)));
    });
}

#[test]
fn a_removed_leader_steps_down_one_heartbeat_interval_after_its_transfer() {
    relied_on_by("openraft/config.rs", "STEP_DOWN_WAIT_MS", || {
        let node = Node::elected(Store::of_only_voter(3));
        let change = ChangeMembers::ReplaceAllVoters(BTreeSet::from([PEER]));
        let mut probe = node.stream();
        probe.acknowledge_all();
        probe.end();
        let mut stream = node.stream();
        let mut changed = pin!(node.raft.change_membership(change, false));
        // The joint membership comes first, and then the final membership.
        for _ in 0..2 {
            assert!(attempt(&mut changed).is_none());
            stream.acknowledge_all();
        }
        finish(changed).unwrap();
        advance(Duration::from_secs(1));
        assert_eq!(node.network.calls().transfers.len(), 1);
        advance(HEARTBEAT_INTERVAL - MILLISECOND);
        assert_eq!(node.metrics().state, ServerState::Leader);
        advance(MILLISECOND);
        assert_eq!(node.metrics().state, ServerState::Learner);
    });
}
