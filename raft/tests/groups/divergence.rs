//! A replica returns to a group whose other replicas were started from older copies.

use drave_raft::GroupId;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::cluster::{Cluster, LONG};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_leader_in_the_same_term_does_not_stall_a_replica() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    let (first, term) = {
        let (first, leader) = cluster.leader(7).await;
        (first, leader.ready_term())
    };
    let others = || (0..3).filter(move |at| *at != first);
    for at in 0..3 {
        cluster.stop_node(at).await;
    }
    // The copies are from before the first election.
    for at in others() {
        cluster.open_store(at).await;
        cluster.directories[at] = TempDir::new().unwrap();
        cluster.restart_node(at).await;
    }
    let mut restored = Vec::new();
    for at in others() {
        restored.push(cluster.open(at, 7, None).await);
    }
    cluster.write(7, "one").await;
    let is_reused = restored.iter().any(|it| it.ready_term() == term);

    cluster.restart_node(first).await;
    let node = cluster.nodes[first].as_ref().unwrap();
    let mut divergences = node.raft.watch_divergences();
    cluster.open(first, 7, None).await;
    let reported = async {
        let found = timeout(LONG, divergences.wait_for(|it| !it.is_empty())).await;
        assert_eq!(found.expect("a divergence").unwrap()[0].group, GroupId(7));
    };
    if is_reused {
        reported.await;
    } else {
        // After a split vote, the replica may also follow the new leader.
        let expected = ["one".to_owned()];
        tokio::select! { () = reported => {}, () = cluster.expect(first, &expected) => {} }
    }
}
