//! Leadership transfers whose target cannot take over.

use std::collections::BTreeMap;

use drave_raft::{DataAfterClose, DiskState, GroupId};

use crate::cluster::{Cluster, LONG};

const GROUP: u64 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_full_disk_takes_over_if_the_target_does_not_catch_up() {
    let cluster = Cluster::start(3).await;
    cluster.open_on(0..3, GROUP, None).await;
    let (leader, _) = cluster.leader(GROUP).await;
    let (stalled, full) = ((leader + 1) % 3, (leader + 2) % 3);
    let raft = |at: usize| &cluster.nodes[at].as_ref().unwrap().raft;
    // The broker stays alive and refuses entries, as it does if its replica is blocked.
    let closed = raft(stalled).close_group(GroupId(GROUP), DataAfterClose::Kept);
    closed.await;
    cluster.write(GROUP, "one").await;
    let states = BTreeMap::from([(cluster.replica(full).broker, DiskState::Full)]);
    raft(leader).set_disk_states(states);

    let target = Some(cluster.replica(stalled));
    let transferred = raft(leader).transfer_group_leadership(GroupId(GROUP), target, LONG);
    assert!(transferred.await);
    cluster.write(GROUP, "two").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_accepts_writes_after_a_transfer_to_a_removed_voter() {
    let cluster = Cluster::start(2).await;
    for at in 0..2 {
        cluster.open(at, GROUP, None).await;
    }
    let (leader, group) = cluster.leader(GROUP).await;
    // The target is chosen before the change of voters, and the transfer begins after it.
    let target = Some(cluster.replica(1 - leader));
    let (leader_term, voters) = (group.leader_term().unwrap(), vec![cluster.replica(leader)]);
    leader_term.change_voters(voters, LONG).await.unwrap();
    let raft = &cluster.nodes[leader].as_ref().unwrap().raft;
    raft.transfer_group_leadership(GroupId(GROUP), target, LONG)
        .await;

    cluster.write(GROUP, "one").await;
    cluster.expect(leader, &["one".into()]).await;
}
