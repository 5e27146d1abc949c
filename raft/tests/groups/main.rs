//! Three nodes in one process, over real sockets: groups elect, replicate,
//! survive the loss of a leader, and catch up after a restart.

#![allow(clippy::unwrap_used, reason = "a test program")]

mod cluster;
mod corruption;
mod divergence;
mod parking;
mod purges;
mod transfers;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use drave_raft::{Group, GroupId, GroupSpec};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, IN_PARTS, LONG, Recorder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_applies_committed_commands_in_order() {
    let cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    let expected = cluster.write_many(7, "payload", 50).await;
    cluster.expect_on(0..3, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_voter_becomes_leader_after_every_restart() {
    let mut cluster = Cluster::start(1).await;
    cluster.open(0, 7, None).await;
    cluster.write(7, "before").await;
    cluster.stop_node(0).await;
    cluster.restart_node(0).await;
    cluster.open(0, 7, None).await;
    cluster.write(7, "after").await;
    cluster.expect(0, &["before".into(), "after".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_replaced_and_catches_up_after_its_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    let (at, _) = cluster.leader(7).await;
    cluster.stop_node(at).await;
    cluster.write(7, "two").await;
    cluster.restart_node(at).await;
    cluster.open(at, 7, None).await;
    cluster.write(7, "three").await;
    let expected = ["one", "two", "three"].map(String::from);
    cluster.expect_on(0..3, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_opens_an_idle_group_late_learns_its_commit_index() {
    let mut cluster = Cluster::start(3).await;
    cluster.commit_notice_wait = Duration::from_secs(3_600);
    let mut logs = Vec::new();
    for at in 0..3 {
        logs.push(cluster.open(at, 7, None).await.log().clone());
    }
    cluster.write(7, "one").await;
    let (leader, _) = cluster.leader(7).await;
    let (follower, deadline) = ((leader + 1) % 3, Instant::now() + LONG);
    while logs[follower].state().last != logs[leader].state().last {
        assert!(Instant::now() < deadline, "the follower lacks the entry");
        sleep(Duration::from_millis(10)).await;
    }
    // The leader receives the acknowledgement, and so has nothing to replicate.
    sleep(Duration::from_millis(200)).await;
    drop(logs);
    cluster.stop_node(follower).await;
    cluster.restart_node(follower).await;
    // The leader resends the commit index within 2 s. The node drops it: the group is not open.
    sleep(Duration::from_secs(3)).await;
    cluster.open(follower, 7, None).await;
    cluster.expect(follower, &["one".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_announces_a_commit_on_request_without_waiting_for_its_notice() {
    let mut cluster = Cluster::start(3).await;
    cluster.commit_notice_wait = Duration::from_secs(3_600);
    cluster.open_on(0..3, 7, None).await;
    let expected = ["one", "two"].map(String::from);
    for payload in &expected {
        cluster.write(7, payload).await;
    }
    let (_, leader) = cluster.leader(7).await;
    let announce = async {
        loop {
            leader.announce_commit().await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    let applied = async {
        cluster.expect_on(0..3, &expected).await;
    };
    tokio::select! { () = announce => {}, () = applied => {} }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lacks_purged_entries_receives_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, Some(1)).await;
    let mut expected = vec!["first".to_string()];
    cluster.write(7, "first").await;
    cluster.stop_node(2).await;
    expected.extend(cluster.write_many(7, "payload", 100).await);
    cluster.restart_node(2).await;
    cluster.open(2, 7, Some(1)).await;
    cluster.write(7, "last").await;
    expected.push("last".into());
    cluster.expect_on(0..3, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_larger_than_a_frame_reaches_a_follower() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, IN_PARTS, Some(1)).await;
    let mut expected = vec!["first".to_owned()];
    cluster.write(IN_PARTS, "first").await;
    cluster.stop_node(2).await;
    // Write 66 MiB, which exceeds the frame limit of 64 MiB.
    for number in 0..66 {
        let payload = format!("{number:04}").repeat(1 << 18);
        cluster.write(IN_PARTS, &payload).await;
        expected.push(payload);
    }
    cluster.restart_node(2).await;
    let follower = cluster.open(2, IN_PARTS, Some(1)).await;
    let deadline = Instant::now() + 6 * LONG;
    while follower.status().applied < Some(expected.len() as u64) {
        assert!(Instant::now() < deadline, "{:?}", follower.status());
        sleep(Duration::from_millis(50)).await;
    }
    cluster.expect(2, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_stored_in_parts_survives_a_restart_and_a_snapshot_transfer() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, IN_PARTS, Some(1)).await;
    let mut expected = Vec::new();
    for round in 0..3 {
        let prefix = format!("payload {round}");
        expected.extend(cluster.write_many(IN_PARTS, &prefix, 70).await);
        match round {
            0 => cluster.stop_node(2).await,
            // The node lacks purged entries, and stores the snapshot that it receives instead.
            1 => {
                cluster.restart_node(2).await;
                cluster.open(2, IN_PARTS, Some(1)).await;
                cluster.expect(2, &expected).await;
            }
            _ => {}
        }
    }
    for at in 0..3 {
        cluster.expect(at, &expected).await;
        cluster.stop_node(at).await;
        cluster.restart_node(at).await;
        cluster.open(at, IN_PARTS, Some(1)).await;
        cluster.expect(at, &expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_replica_that_is_not_an_initial_voter_waits_to_be_added() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    for at in 0..2 {
        cluster.stop_node(at).await;
    }
    cluster.lose_disk(2).await;
    cluster.restart_node(2).await;
    let empty = cluster.open(2, 7, None).await;
    empty.set_placement(vec![
        cluster.replica(2),
        cluster.replica(0),
        cluster.replica(1),
    ]);
    // Wait longer than an initial voter would before it writes the first entry.
    sleep(Duration::from_secs(4)).await;
    let status = empty.status();
    assert_eq!((status.last_index, status.leadership), (None, None));
    assert_eq!(status.voters, []);

    // The empty replica also does not count towards a majority with a single voter out of three.
    cluster.restart_node(1).await;
    cluster.open(1, 7, None).await;
    sleep(Duration::from_secs(4)).await;
    for node in cluster.running() {
        assert_eq!(node.raft.leadership(GroupId(7)), None);
    }
    assert_eq!(empty.status().last_index, None);

    cluster.restart_node(0).await;
    cluster.open(0, 7, None).await;
    cluster.replace_voters(7).await;
    cluster.stop_node(0).await;
    cluster.write(7, "two").await;
    cluster.expect(2, &["one".into(), "two".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_lose_their_disks_in_turn_recover_every_entry() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, Some(1)).await;
    let mut expected = Vec::new();
    for at in 0..2 {
        // Lose the disk twice, so that the first new replica is lost before it votes.
        for _ in 0..2 {
            cluster.lose_disk(at).await;
            cluster.restart_node(at).await;
            cluster.open(at, 7, Some(1)).await;
        }
        let prefix = format!("payload {at}");
        expected.extend(cluster.write_many(7, &prefix, 60).await);
        cluster.replace_voters(7).await;
    }
    cluster.stop_node(2).await;
    cluster.write(7, "last").await;
    expected.push("last".into());
    cluster.expect_on(0..2, &expected).await;
}

/// The other nodes remember a leader whose broker has returned with a new disk. They must not
/// consider that leader alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lost_its_disk_is_replaced_after_a_full_cluster_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    cluster.expect_on(0..3, &["one".into()]).await;
    let (led, _) = cluster.leader(7).await;
    for at in (0..3).filter(|at| *at != led) {
        cluster.stop_node(at).await;
    }
    cluster.lose_disk(led).await;
    for at in 0..3 {
        cluster.restart_node(at).await;
    }
    // The nodes connect to each other before they open the group.
    let deadline = Instant::now() + LONG;
    for node in cluster.running() {
        while node.raft.peers().iter().filter(|peer| peer.alive).count() < 3 {
            assert!(Instant::now() < deadline, "the nodes do not connect");
            sleep(Duration::from_millis(10)).await;
        }
    }
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "two").await;
    cluster.replace_voters(7).await;
    cluster.expect(led, &["one".into(), "two".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_group_accepts_a_write_after_its_lease_expires() {
    let cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    sleep(Duration::from_secs(2)).await;
    cluster.write(7, "two").await;
    cluster.expect(2, &["one".into(), "two".into()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_concurrent_second_transfer_also_waits_for_the_new_leader() {
    let cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    let (leader, _) = cluster.leader(7).await;
    let raft = &cluster.nodes[leader].as_ref().unwrap().raft;
    let transfer_leaderships = || raft.transfer_group_leadership(GroupId(7), None, LONG);
    assert_eq!(
        tokio::join!(transfer_leaderships(), transfer_leaderships()),
        (true, true)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_does_not_return_to_a_preferred_leader_that_is_stopping() {
    let cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    let (at, stopping) = cluster.leader(7).await;
    cluster.nodes[at]
        .as_ref()
        .unwrap()
        .raft
        .transfer_leaderships()
        .await;
    cluster.write(7, "one").await;
    let (_, successor) = cluster.leader(7).await;
    successor.set_placement([0, 1, 2].map(|it| cluster.replica((at + it) % 3)).to_vec());
    // This covers two rounds of transfers to preferred leaders.
    for _ in 0..120 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(stopping.ready_term(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_know_the_leaders_of_groups_without_a_local_replica() {
    let cluster = Cluster::start(3).await;
    let node = cluster.nodes[0].as_ref().unwrap();
    let spec = GroupSpec {
        group: GroupId(9),
        replica: cluster.replica(0),
        voters: vec![cluster.replica(0)],
        first_term: 0,
        checkpoint_bytes: 1 << 20,
        purge_behind_checkpoints: None,
        commit_notice_wait: Duration::ZERO,
    };
    node.raft
        .open_group(spec, Recorder::default())
        .await
        .unwrap();
    let deadline = Instant::now() + LONG;
    let other_node = &cluster.nodes[2].as_ref().unwrap().raft;
    while other_node.leadership(GroupId(9)).map(|known| known.leader) != Some(cluster.replica(0)) {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(10)).await;
    }
}

/// A replica that has written nothing since its start does not know how much of its log is on disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_idle_follower_takes_over_from_a_stopping_leader() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    cluster.expect_on(0..3, &["one".into()]).await;
    let first = cluster.nodes[0].as_ref().unwrap();
    let known = first.raft.leadership(GroupId(7)).unwrap();
    let leader = known.leader.broker as usize - 1;
    let (successor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.stop_node(successor).await;
    cluster.restart_node(successor).await;
    let its_group = cluster.open(successor, 7, None).await;
    let deadline = Instant::now() + LONG;
    while its_group.status().leadership != Some(known) {
        assert!(
            Instant::now() < deadline,
            "the restarted node knows no leader"
        );
        sleep(Duration::from_millis(10)).await;
    }
    cluster.stop_node(other).await;
    cluster.nodes[leader]
        .as_ref()
        .unwrap()
        .raft
        .transfer_leaderships()
        .await;
    while its_group.ready_term().is_none() {
        assert!(
            Instant::now() < deadline,
            "the restarted node does not lead"
        );
        sleep(Duration::from_millis(10)).await;
    }
    cluster.write(7, "two").await;
    cluster
        .expect(successor, &["one".into(), "two".into()])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_does_not_report_itself_as_leader() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_on(0..3, 7, None).await;
    cluster.write(7, "one").await;
    let (leader, _) = cluster.leader(7).await;
    let other = (leader + 1) % 3;
    for at in 0..3 {
        cluster.stop_node(at).await;
    }
    // The node last voted for itself, but it can't be elected: no other node opens the group.
    cluster.restart_node(leader).await;
    cluster.restart_node(other).await;
    cluster.open(leader, 7, None).await;
    let until = Instant::now() + Duration::from_secs(1);
    while Instant::now() < until {
        for node in cluster.running() {
            assert_eq!(node.raft.leadership(GroupId(7)), None);
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// A leader serves as soon as its term counts as applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_term_counts_as_applied_only_after_the_machine_has_published_its_state() {
    let cluster = Cluster::start(3).await;
    let spec = GroupSpec {
        group: GroupId(7),
        replica: cluster.replica(0),
        voters: (0..3).map(|at| cluster.replica(at)).collect(),
        first_term: 0,
        checkpoint_bytes: 1 << 20,
        purge_behind_checkpoints: None,
        commit_notice_wait: Duration::ZERO,
    };
    let group = Arc::new(OnceLock::<Group<Recorder>>::new());
    let (observed, (sender, mut terms)) = (Arc::downgrade(&group), tokio::sync::mpsc::channel(1));
    let machine = Recorder::observed_by(move |term| {
        if let Some(group) = observed.upgrade().filter(|_| term > 0) {
            sender
                .try_send((group.get().unwrap().applied_term(), term))
                .ok();
        }
    });
    let raft = &cluster.nodes[0].as_ref().unwrap().raft;
    assert!(
        group
            .set(raft.open_group(spec, machine).await.unwrap())
            .is_ok()
    );
    cluster.open_on(1..3, 7, None).await;
    let first = tokio::time::timeout(LONG, terms.recv()).await;
    let (visible, term) = first.unwrap().unwrap();
    assert!(visible < term, "term {term} was visible too early");
}
