//! Purges that are interrupted by a leader change or a crash.

use drave_raft::{Group, GroupId};
use tokio::time::{Duration, Instant, sleep};

use crate::cluster::{Cluster, LONG, Recorder};

const GROUP: u64 = 7;

/// Writes a command, and stores a checkpoint after it on the leader. Returns its index.
async fn write_and_checkpoint(cluster: &Cluster, leader: &Group<Recorder>, payload: &str) -> u64 {
    cluster.write(GROUP, payload).await;
    let index = leader.status().applied.unwrap();
    let rebuilt = leader.rebuild_checkpoint(index, Recorder::default());
    rebuilt.await.unwrap();
    index
}

/// Requests the purge of all entries up to `last` until they are gone, as retention does.
async fn purge(group: &Group<Recorder>, last: u64) {
    let deadline = Instant::now() + LONG;
    while group.log().state().first_index() <= last {
        group.purge_before(last + 1).await;
        assert!(Instant::now() < deadline, "entry {last} is not purged");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_postponed_purge_is_completed_after_a_leadership_transfer() {
    let mut cluster = Cluster::start(3).await;
    for at in 0..3 {
        cluster.open(at, GROUP, None).await;
    }
    let (leader, group) = cluster.leader(GROUP).await;
    let (successor, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.stop_node(stopped).await;
    let raft = &cluster.nodes[leader].as_ref().unwrap().raft;
    let mut peers = raft.watch_peers();
    let down = cluster.replica(stopped);
    let is_down =
        peers.wait_for(|peers| !peers.iter().any(|it| it.broker == down.broker && it.alive));
    drop(is_down.await.unwrap());

    // The leader postpones the purge until its next attempt to reach the stopped follower.
    let boundary = write_and_checkpoint(&cluster, &group, "one").await;
    assert!(group.purge_before(boundary + 1).await);
    // The successor becomes the preferred leader, so that it keeps the leadership.
    let placement = [successor, leader, stopped].map(|at| cluster.replica(at));
    for node in cluster.running() {
        let replica = node.raft.group(GroupId(GROUP)).unwrap();
        replica.set_placement(placement.to_vec());
    }
    assert!(raft.hand_over_group(GroupId(GROUP), None, LONG).await);
    purge(&group, boundary).await;
}
