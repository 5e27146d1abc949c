//! Replicas of groups that have a placement. Each node opens, closes and erases its replicas as
//! crates/partition/src/manager.rs does. A leader reconciles the members as
//! crates/metadata/src/broker/membership_run.rs and crates/metadata/src/broker/replacement.rs do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_raft::{
    DataAfterClose, Group, GroupId, GroupStatus, LeaderTerm, RaftNode, Replica, ReplicaId,
    StoredLog, Throttle,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

use super::cluster::{Cluster, Machine, open, use_replica};
use super::placements::Placement;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum placement entries that a restarted process lacks in its newest checkpoint.
const FORGOTTEN_ENTRIES_MAX: u64 = 3;
/// Maximum time for which a restarted process uses the stale placements from its disk.
const BEHIND_MS_MAX: u64 = 1_200;
/// Replication rate of returning replicas, in bytes per second. It is mostly low, so that faults
/// hit replicas with a partial log.
const THROTTLE: std::ops::Range<u64> = 50_000..400_000;

/// A node's view of the placements.
#[derive(Clone, Copy)]
pub(crate) struct Image {
    entries: usize,
    /// Whether the image has every entry from before the process started.
    caught_up: bool,
}

/// Runs the replicas that are placed on a node, until the returned tasks are dropped.
pub(crate) fn host(cluster: &Arc<Cluster>, raft: &Arc<RaftNode>, node: usize) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let first = cluster.image_at_start(node);
    let (published, images) = watch::channel(first);
    for group in cluster.groups.placed() {
        let resident = Resident {
            cluster: cluster.clone(),
            raft: raft.clone(),
            node,
            group,
            open: None,
            is_erased: false,
        };
        tasks.spawn(resident.follow(images.clone()));
    }
    tasks.spawn(learn(cluster.clone(), raft.clone(), node, published));
    tasks
}

impl Cluster {
    fn image_at_start(&self, node: usize) -> Image {
        let known = self.seen_placements[node].load(Ordering::Relaxed);
        let forgotten = self.random(0..FORGOTTEN_ENTRIES_MAX + 1) as usize;
        let entries = (known.saturating_sub(forgotten)).max(self.groups.placed().count());
        Image {
            entries,
            caught_up: entries == self.placements.end(),
        }
    }
}

/// Applies new placements with a delay, and often several at once.
async fn learn(
    cluster: Arc<Cluster>,
    raft: Arc<RaftNode>,
    node: usize,
    published: watch::Sender<Image>,
) {
    let before_start = cluster.placements.end();
    // The metadata may have no leader at first.
    sleep(cluster.random_ms(0, BEHIND_MS_MAX)).await;
    loop {
        raft.set_throttle(throttle(&cluster));
        sleep(cluster.random_ms(5, 200)).await;
        let (known, end) = (published.borrow().entries, cluster.placements.end());
        let entries = cluster.random(known as u64..end as u64 + 1) as usize;
        cluster.seen_placements[node].fetch_max(entries, Ordering::Relaxed);
        published.send_replace(Image {
            entries,
            caught_up: entries >= before_start,
        });
    }
}

fn throttle(cluster: &Cluster) -> Throttle {
    if !cluster.moving.load(Ordering::Relaxed) {
        return Throttle::default();
    }
    let replicas = cluster.groups.placed().flat_map(|group| {
        let homes = cluster
            .placements
            .at(group, cluster.placements.end())
            .homes();
        homes.map(move |broker| (GroupId(group), broker))
    });
    Throttle {
        in_total: Some(cluster.random(THROTTLE)),
        by_broker: BTreeMap::new(),
        replicas: replicas.collect(),
    }
}

/// The replica of a group on a node, if there is one.
struct Resident {
    cluster: Arc<Cluster>,
    raft: Arc<RaftNode>,
    node: usize,
    group: u64,
    /// The open replica, with its clients.
    open: Option<(Group<Machine>, JoinSet<()>)>,
    /// Whether the replica's data is erased from the disk.
    is_erased: bool,
}

impl Resident {
    async fn follow(mut self, mut images: watch::Receiver<Image>) {
        loop {
            let image = *images.borrow_and_update();
            let placement = self.cluster.placements.at(self.group, image.entries);
            match placement.replica_on(self.node) {
                Some(replica) => self.reside(replica, &placement, image, &images).await,
                // An earlier image may lack a replica that has come back since.
                None if image.caught_up && !self.is_erased => {
                    self.close(DataAfterClose::Left).await;
                    self.is_erased = true;
                }
                None => {}
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    async fn reside(
        &mut self,
        replica: ReplicaId,
        placement: &Placement,
        image: Image,
        images: &watch::Receiver<Image>,
    ) {
        let is_other = |(open, _): &(Group<Machine>, _)| open.replica() != replica;
        if self.open.as_ref().is_some_and(is_other) {
            self.close(DataAfterClose::Kept).await;
        }
        if self.open.is_none() {
            let stored = self.raft.stored_log(GroupId(self.group), replica).await;
            if !image.caught_up && stored != StoredLog::Own {
                return;
            }
            let voters = placement.first_voters(replica);
            let (cluster, raft) = (&self.cluster, &self.raft);
            let opened = open(cluster, raft, self.node, self.group, replica, voters).await;
            let opened = opened.unwrap();
            let mut clients = use_replica(cluster, &opened, self.node);
            clients.spawn(lead(
                cluster.clone(),
                raft.clone(),
                opened.clone(),
                images.clone(),
            ));
            self.open = Some((opened, clients));
            self.is_erased = false;
        }
        if let Some((open, _)) = &self.open {
            open.set_placement(placement.holders().collect());
        }
    }

    async fn close(&mut self, data: DataAfterClose) {
        info!(target: "simulation", node = self.node, group = self.group, ?data, "closed");
        self.cluster.forget_replica(self.node, self.group);
        self.open = None;
        self.raft.close_group(GroupId(self.group), data).await;
    }
}

/// Makes the members of a group follow its placement while this replica leads it.
async fn lead(
    cluster: Arc<Cluster>,
    raft: Arc<RaftNode>,
    group: Group<Machine>,
    mut images: watch::Receiver<Image>,
) {
    loop {
        sleep(cluster.random_ms(10, 100)).await;
        let Ok(leader_term) = group.leader_term() else {
            continue;
        };
        // Catch up first: earlier leaders may have acted on any existing placement.
        let before = cluster.placements.end();
        if images.wait_for(|it| it.entries >= before).await.is_err() {
            return;
        }
        while let Some(status) = leader_term.status() {
            let placement = cluster.placements.at(group.id().0, images.borrow().entries);
            if take_step(&raft, &group, &leader_term, &placement, &status).await
                && let Some(since) = placement.moving
                && let Ok(confirmed) = leader_term.confirmed_status(CHANGE_TIMEOUT).await
                && take_step(&raft, &group, &leader_term, &placement, &confirmed).await
            {
                sleep(cluster.random_ms(0, 100)).await;
                cluster.placements.end_move(group.id().0, since);
            }
            sleep(cluster.random_ms(10, 100)).await;
        }
    }
}

/// Changes the members by one step. Returns whether they are confirmed to match the placement.
async fn take_step(
    raft: &RaftNode,
    group: &Replica,
    leader_term: &LeaderTerm,
    placement: &Placement,
    status: &GroupStatus,
) -> bool {
    let peers = raft.peers();
    let is_alive = |replica: &ReplicaId| peers.iter().any(|peer| peer.has_live(*replica));
    let placed = &placement.replicas;
    let is_voter = |replica: &ReplicaId| status.voters.contains(replica);
    let is_member = |replica: &ReplicaId| is_voter(replica) || status.learners.contains(replica);
    let is_ready = |replica: &ReplicaId| {
        is_voter(replica) || is_alive(replica) && status.caught_up.contains(replica)
    };
    let new = placed
        .iter()
        .filter(|replica| !is_member(replica) && is_alive(replica));
    let new: Vec<_> = new.copied().collect();
    if !new.is_empty() {
        leader_term.add_learners(new, CHANGE_TIMEOUT).await.ok();
        return false;
    }
    // All voters change in one step.
    let mut next: BTreeSet<_> = if placed.iter().all(is_ready) {
        placed.iter().copied().collect()
    } else {
        let present = status.next_voters.as_ref().unwrap_or(&status.voters);
        present.iter().copied().collect()
    };
    let leaves = !next.contains(&group.replica());
    next.insert(group.replica());
    let present: BTreeSet<_> = status.voters.iter().copied().collect();
    if status.next_voters.is_some() || next != present {
        let next = next.into_iter().collect();
        leader_term.change_voters(next, CHANGE_TIMEOUT).await.ok();
        return false;
    }
    if leaves {
        let successor = placed.iter().find(|replica| is_alive(replica)).copied();
        raft.transfer_group_leadership(group.id(), successor, CHANGE_TIMEOUT)
            .await;
        return false;
    }
    let is_old = |learner: &&ReplicaId| !placed.contains(learner);
    let old: Vec<_> = status.learners.iter().filter(is_old).copied().collect();
    if !old.is_empty() {
        leader_term.remove_learners(old, CHANGE_TIMEOUT).await.ok();
        return false;
    }
    placed.iter().all(is_voter) && status.members_committed
}
