//! Parked replicas: they keep their leadership, and wake for writes, elections and catch-ups.

use std::time::Duration;

use drave_raft::{Group, GroupId, ParkingPolicy};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, LONG, Payload, Recorder};

const GROUP: u64 = 7;
const EAGER: ParkingPolicy = ParkingPolicy {
    idle: Duration::from_millis(20),
    budget_bytes: usize::MAX,
    catch_up_turn: Duration::from_secs(30),
};

async fn open(cluster: &Cluster, at: usize, policy: ParkingPolicy) -> Group<Recorder> {
    cluster.nodes[at].as_ref().unwrap().raft.set_parking(policy);
    cluster.open(at, GROUP, None).await
}

async fn start(count: u32) -> Cluster {
    let cluster = Cluster::start(count).await;
    for at in 0..count as usize {
        open(&cluster, at, EAGER).await;
    }
    cluster.write(GROUP, "first").await;
    cluster
}

async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + LONG;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn all_parked(cluster: &Cluster) {
    let replicas = || (cluster.running()).map(|node| node.raft.group(GroupId(GROUP)).unwrap());
    eventually("a replica still runs", || {
        replicas().all(|it| it.is_parked())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_woken_leader_accepts_the_first_write_in_its_term_after_one_blank_entry() {
    for count in [1, 3] {
        let cluster = start(count).await;
        let (_, leader) = cluster.leader(GROUP).await;
        let mut leadership = leader.watch_leadership();
        leadership.mark_unchanged();
        let mut expected = vec!["first".to_owned()];
        for round in 0..5 {
            all_parked(&cluster).await;
            let before = leader.status();
            let payload = format!("write {round}");
            let proposed = leader.propose(Payload(payload.clone().into()), LONG).await;
            assert_eq!(Some(proposed.unwrap().index - 2), before.last_index);
            expected.push(payload);
        }
        assert!(!leadership.has_changed().unwrap());
        for at in 0..count as usize {
            cluster.expect(at, &expected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_leader_passes_a_read_barrier_without_waking_and_only_with_a_quorum() {
    let mut cluster = start(3).await;
    let (at, leader) = cluster.leader(GROUP).await;
    all_parked(&cluster).await;
    cluster.stop_node((at + 1) % 3).await;
    leader.read_barrier(LONG).await.unwrap();
    assert!(leader.is_parked());
    cluster.stop_node((at + 2) % 3).await;
    let barrier = leader.read_barrier(Duration::from_millis(500));
    assert!(barrier.await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_replicas_fail_over_and_catch_up_a_returning_broker_without_a_write() {
    let mut cluster = start(3).await;
    let (former, leader) = cluster.leader(GROUP).await;
    let term = leader.ready_term();
    drop(leader);
    all_parked(&cluster).await;
    cluster.stop_node(former).await;
    let terms =
        || (cluster.running()).map(|it| it.raft.group(GroupId(GROUP)).unwrap().ready_term());
    eventually("no leader was elected", || terms().max() > Some(term)).await;
    cluster.write(GROUP, "second").await;
    all_parked(&cluster).await;

    cluster.restart_node(former).await;
    let no_memory = ParkingPolicy {
        budget_bytes: 0,
        ..ParkingPolicy::default()
    };
    open(&cluster, former, no_memory).await;
    (cluster.expect(former, &["first".into(), "second".into()])).await;
    all_parked(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_the_groups_that_peers_request_before_they_are_open() {
    let cluster = Cluster::start(3).await;
    for at in 0..2 {
        open(&cluster, at, EAGER).await;
    }
    cluster.write(GROUP, "first").await;
    let raft = &cluster.nodes[2].as_ref().unwrap().raft;
    let is_requested = || raft.take_requested_groups() == [GroupId(GROUP)];
    eventually("the group is not reported", is_requested).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_leader_transfers_its_leadership_to_a_parked_follower() {
    let cluster = start(3).await;
    let (at, leader) = cluster.leader(GROUP).await;
    all_parked(&cluster).await;
    cluster.nodes[at]
        .as_ref()
        .unwrap()
        .raft
        .transfer_leaderships()
        .await;
    eventually("the leader still serves", || leader.ready_term().is_none()).await;
    cluster.write(GROUP, "second").await;
    cluster.expect(at, &["first".into(), "second".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_whole_log_is_purged_wakes_with_its_followers_in_sync() {
    let cluster = start(3).await;
    let (_, leader) = cluster.leader(GROUP).await;
    // The payload is large enough to trigger a checkpoint at this entry.
    let large = "x".repeat(30 << 10);
    cluster.write(GROUP, &large).await;
    let last = leader.status().last_index.unwrap();
    let deadline = Instant::now() + LONG;
    while leader.log().state().first_index() <= last {
        assert!(Instant::now() < deadline, "the log is not purged");
        leader.purge_before(last + 1).await;
        sleep(Duration::from_millis(20)).await;
    }
    all_parked(&cluster).await;
    leader.propose(Payload("next".into()), LONG).await.unwrap();
    for at in 0..3 {
        (cluster.expect(at, &["first".into(), large.clone(), "next".into()])).await;
    }
}

/// The follower's broker is alive, but has not opened its replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_parked_although_a_live_follower_makes_no_progress() {
    let mut cluster = start(3).await;
    let (at, leader) = cluster.leader(GROUP).await;
    let follower = (at + 1) % 3;
    cluster.stop_node(follower).await;
    cluster.write(GROUP, "second").await;
    all_parked(&cluster).await;
    let catch_up_turn = Duration::from_secs(1);
    let policy = ParkingPolicy {
        catch_up_turn,
        ..EAGER
    };
    cluster.nodes[at].as_ref().unwrap().raft.set_parking(policy);
    let restarted = Instant::now();
    cluster.restart_node(follower).await;
    eventually("the leader is not woken", || !leader.is_parked()).await;
    eventually("the leader still runs", || leader.is_parked()).await;
    assert!(restarted.elapsed() >= catch_up_turn, "parked too early");
    open(&cluster, follower, EAGER).await;
    (cluster.expect(follower, &["first".into(), "second".into()])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_without_records_are_never_parked() {
    let cluster = start(1).await;
    let coordinator = cluster.open(0, GROUP + 2, Some(1)).await;
    cluster.write(GROUP + 2, "state").await;
    cluster.write(GROUP, "second").await;
    all_parked(&cluster).await;
    assert!(!coordinator.is_parked());
}
