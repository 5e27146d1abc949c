//! Tests a real parked replica against a scripted peer.
//!
//! The node's tasks share the test's thread, so they run only while the test awaits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use drave_storage::memory::{MemoryDisk, Sync};
use drave_storage::{GroupId, Unpoisoned};
use futures_util::FutureExt;
use openraft::{ChangeMembers, EmptyNode};
use tokio::time::{Instant, timeout};

use super::appends_tests::{Follower, start, until};
use super::peer_requests_tests::{GROUP, PROMPT, replica, start_pair};
use crate::flow::report::Report;
use crate::limits::CAMPAIGNS_MAX;
use crate::node::announcements::run_resyncs;
use crate::node::election_schedule::{Distance, Urgency};
use crate::replica::leadership::Event;
use crate::replication::messages::Leaderships;
use crate::{ParkingPolicy, RaftNode};

fn park_after(node: &RaftNode, idle: Duration) {
    node.set_parking(ParkingPolicy {
        idle,
        catch_up_turn: Duration::MAX,
        ..ParkingPolicy::default()
    });
}

/// Parks the replica. Once woken, it keeps running.
async fn park(node: &RaftNode) {
    park_after(node, Duration::from_millis(10));
    until(|| node.group(GROUP).unwrap().is_parked()).await;
    park_after(node, Duration::MAX);
}

#[tokio::test]
async fn a_deposed_parked_leader_stops_serving_and_wakes_as_a_follower() {
    let (_transport, node, group) = start(Arc::default()).await;
    let term = group.ready_term().unwrap();
    park(&node).await;
    let successor = Leaderships {
        leader: replica(1),
        incarnation: 1,
        groups: vec![(GROUP.0, term + 1)],
    };
    node.inner.learn_leaderships(replica(1), &successor);
    assert!(group.is_parked());
    assert_eq!(group.ready_term(), None);

    let _instance = group.inner.raft.instance.wake().await.unwrap();
    group.inner.step(Event::Changed);
    assert_eq!(group.ready_term(), None);
    assert_eq!(group.inner.raft.leading_term(), None);
    node.shutdown().await;
}

#[tokio::test]
async fn an_election_with_a_waiting_client_precedes_elections_of_parked_replicas() {
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    let (_transport, node) = start_pair(store, Vec::new(), Arc::new(Follower::default())).await;
    let (group, elections) = (node.group(GROUP).unwrap(), &node.inner.elections);
    park(&node).await;
    // A replica that is woken for an election has already scheduled the next one.
    for is_woken in [false, true] {
        if is_woken {
            group.inner.raft.instance.wake().await.unwrap();
        }
        // Consume any check that is already scheduled.
        elections.check_at(GROUP, Instant::now(), Urgency::Active);
        assert_eq!(elections.next().now_or_never(), Some(GROUP));
        let local = Distance::of(Duration::ZERO);
        (0..CAMPAIGNS_MAX as u64 / 2)
            .for_each(|id| elections.campaign_started(GroupId(id), 1, local));
        if is_woken {
            elections.check_at(GROUP, Instant::now(), Urgency::Parked);
        } else {
            group.inner.step(Event::LeaderStalled);
        }
        assert_eq!(elections.next().now_or_never(), None);
        group.prioritize();
        let next = elections.next().now_or_never();
        assert_eq!(next, Some(GROUP), "woken: {is_woken}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_leader_is_parked_while_the_disk_of_its_lagging_follower_is_stalled() {
    let follower = Arc::new(Follower::default());
    *follower.held.lock().unpoisoned() = Some(VecDeque::new());
    let report = |has_only_low_rate, waiting_ms| {
        let mut report = Report {
            is_stalled: true,
            has_only_low_rate,
            ..Report::default()
        };
        report.disk.waiting = Duration::from_millis(waiting_ms);
        *follower.report.lock().unpoisoned() = report.encode();
    };
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    let (_transport, node) = start_pair(store, vec![replica(2)], follower.clone()).await;
    let group = node.group(GROUP).unwrap();
    until(|| group.ready_term().is_some() && group.inner.can_store(replica(1))).await;
    let instance = group.inner.raft.instance.wake().await.unwrap();
    let learner = ChangeMembers::AddNodes([(replica(1), EmptyNode {})].into());
    let added = instance.change_membership(learner, true).await;
    added.unwrap();
    drop(instance);
    park_after(&node, Duration::from_millis(10));
    assert!(
        timeout(3 * PROMPT, until(|| group.is_parked()))
            .await
            .is_err()
    );

    report(false, 1_000);
    park(&node).await;
    // Longer than the interval between two checks for lagging followers.
    let woken = timeout(Duration::from_millis(2_500), until(|| !group.is_parked()));
    assert!(woken.await.is_err(), "woken for a stalled follower");
    // A disk with a low rate still catches up.
    report(true, 1_000);
    until(|| !group.is_parked()).await;

    // So does a disk that is still marked as stalled after its last slow sync.
    report(false, 1_000);
    park(&node).await;
    report(false, 0);
    // A disk that stays slow has short gaps between its slow syncs.
    let is_recovered = until(|| group.inner.can_store(replica(1)));
    let recovered = timeout(Duration::from_millis(500), is_recovered);
    assert!(recovered.await.is_err(), "recovered after one short sync");
    until(|| !group.is_parked()).await;
    node.shutdown().await;
}

#[tokio::test]
async fn a_pending_quorum_confirmation_does_not_delay_the_resync_of_the_next_broker() {
    let (_transport, node, group) = start(Arc::default()).await;
    let term = group.ready_term();
    park(&node).await;
    group.inner.step(Event::NodeDown {
        broker: 1,
        restarted: false,
        orphans: 0,
    });
    node.inner.resyncs.peer_up(replica(1));
    node.inner.resyncs.request(3);
    let mut resyncs = Box::pin(run_resyncs(node.inner.clone()));
    assert!(resyncs.as_mut().now_or_never().is_none());
    assert!(node.inner.resyncs.resynced().contains(&3));
    assert_eq!(group.ready_term(), None);
    until(|| group.ready_term() == term).await;
    node.shutdown().await;
}
