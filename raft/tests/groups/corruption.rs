//! A replica with a corrupt entry that no peer has any more.

use std::fs;
use std::process::Command;

use tempfile::TempDir;
use tokio::time::{Duration, Instant, sleep};

use crate::cluster::{Cluster, LONG, Recorder};

const GROUP: u64 = 7;

/// Inverts a byte of `payload` in the journal of a stopped node.
fn corrupt(directory: &TempDir, payload: &[u8]) {
    for file in fs::read_dir(directory.path().join("journal")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(payload.len()).position(|it| it == payload) {
            bytes[at] ^= 0xff;
            return fs::write(&path, bytes).unwrap();
        }
    }
    panic!("the journal lacks the payload");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_apply_a_corrupt_entry_transfers_its_leadership() {
    let mut cluster = Cluster::start(3).await;
    let mut groups = Vec::new();
    for at in 0..3 {
        groups.push(cluster.open(at, GROUP, None).await);
    }
    let mut expected = vec!["corrupt on node 0. ".repeat(40)];
    cluster.write(GROUP, &expected[0]).await;
    for (at, group) in groups.iter().enumerate() {
        cluster.expect(at, &expected).await;
        let last = group.log().state().last.unwrap().0;
        let deadline = Instant::now() + LONG;
        while at > 0 && group.log().state().first_index() <= last {
            (group.rebuild_checkpoint(last, Recorder::default()).await).unwrap();
            group.purge_before(last + 1).await;
            assert!(Instant::now() < deadline, "node {at} does not purge");
            sleep(Duration::from_millis(20)).await;
        }
    }
    let state = groups[0].log().state();
    assert!(state.checkpoints.last() < state.last.map(|(index, _)| index).as_ref());
    drop(groups);

    // The copy simulates a crash: it has no checkpoint after the entry.
    let crashed = TempDir::new().unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(cluster.directories[0].path().join("."));
    assert!(copy.arg(crashed.path()).status().unwrap().success());
    for at in [2, 1, 0] {
        cluster.stop_node(at).await;
        cluster.open_store(at).await;
    }
    cluster.directories[0] = crashed;
    cluster.open_store(0).await;
    corrupt(&cluster.directories[0], expected[0].as_bytes());
    for at in 0..3 {
        cluster.restart_node(at).await;
    }
    // Node 0 is the first to stand for election.
    cluster.open_on(0..3, GROUP, None).await;

    assert_ne!(cluster.leader(GROUP).await.0, 0);
    cluster.write(GROUP, "later").await;
    expected.push("later".to_owned());
    for at in 1..3 {
        cluster.expect(at, &expected).await;
    }
}
