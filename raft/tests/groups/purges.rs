//! Purges that are interrupted by a leader change or a crash.

use bytes::Bytes;
use drave_raft::{Group, GroupId};
use drave_storage::{Entry, Write};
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

/// Repeats the request to purge all entries up to `last` until they are purged, as retention does.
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
    cluster.open_on(0..3, GROUP, None).await;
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
    assert!(
        raft.transfer_group_leadership(GroupId(GROUP), None, LONG)
            .await
    );
    purge(&group, boundary).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_replaces_a_shorter_log_of_a_later_term_after_a_crash() {
    let mut cluster = Cluster::start(1).await;
    let group = cluster.open(0, GROUP, None).await;
    let applied = write_and_checkpoint(&cluster, &group, "one").await;
    drop(group);
    cluster.stop_node(0).await;

    // The replica had an uncommitted entry of a later term than the snapshot. It crashed after the
    // snapshot was stored, and before the log was purged.
    let snapshot_index = applied + 10;
    {
        let store = cluster.open_store(0).await;
        let log = store.log(GroupId(GROUP)).unwrap();
        let mut checkpoint = log.checkpoint(applied).unwrap().unwrap();
        checkpoint.index = snapshot_index;
        let uncommitted = Entry {
            index: log.state().next_index(),
            term: checkpoint.term + 1,
            tag: 0,
            stamp: 0,
            checksum: 0,
            payload: Bytes::new(),
        };
        log.submit(Write::Append(vec![uncommitted]), None);
        let write = Write::Checkpoint {
            checkpoint,
            keep: Vec::new(),
            keys: Vec::new(),
        };
        log.submit(write, None);
        store.flush().unwrap();
    }

    cluster.restart_node(0).await;
    let group = cluster.open(0, GROUP, None).await;
    assert_eq!(group.log().state().first_index(), snapshot_index + 1);
    cluster.write(GROUP, "two").await;
    cluster.expect(0, &["one".into(), "two".into()]).await;
}
