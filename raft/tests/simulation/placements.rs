//! Group placements: a stand-in for the cluster metadata. A director occasionally reassigns groups,
//! and reassigns them back.
//!
//! The rules are those of crates/metadata/src/state/reassignments.rs. Brokers see only an image,
//! which may be stale.

use std::sync::{Arc, Mutex, MutexGuard};

use drave_raft::ReplicaId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;

use super::cluster::{Cluster, replica};
use super::disk::InjectedBug;

/// Delay before the first reassignment, so that the groups have logs.
const FIRST_MOVE_MS: u64 = 600;
/// Time between two reassignments. Most nodes have erased the former replica by then.
const MOVE_PAUSE_MS: std::ops::RangeInclusive<u64> = 200..=800;
/// On average, 1 in N reassignments is replaced by another reassignment before it completes.
const REPLACED: u32 = 12;
/// Delay between reassigning a replica back to a former node and killing a node of its group.
const KILLED_AFTER_MS: std::ops::RangeInclusive<u64> = 100..=800;
/// Downtime of the killed node. Leases may or may not expire meanwhile.
const KILLED_MS: std::ops::RangeInclusive<u64> = 100..=2_500;

/// The nodes that host the replicas of a group.
#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) replicas: Vec<ReplicaId>,
    /// Replicas that keep their data until the reassignment is complete.
    leaving: Vec<ReplicaId>,
    /// The entry that started the reassignment in progress.
    pub(crate) moving: Option<usize>,
    /// The initial voters, which may write the first entry.
    initial_voters: Vec<ReplicaId>,
}

impl Placement {
    /// Every replica that may have data.
    pub(crate) fn holders(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().chain(&self.leaving).copied()
    }

    pub(crate) fn replica_on(&self, node: usize) -> Option<ReplicaId> {
        self.holders().find(|held| held.is_on(replica(node)))
    }

    /// Returns the broker ids of the group's initial replicas.
    pub(crate) fn homes(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.replicas.len() as u32
    }

    /// Returns the initial voters with which `replica` opens the group if it has no log.
    pub(crate) fn first_voters(&self, replica: ReplicaId) -> Vec<ReplicaId> {
        if self.initial_voters.contains(&replica) {
            self.initial_voters.clone()
        } else {
            Vec::new()
        }
    }
}

/// The placements of all groups, as a log. Each entry holds a group and its new placement.
pub(crate) struct Placements {
    entries: Mutex<Vec<(u64, Placement)>>,
    injected_bug: InjectedBug,
}

impl Placements {
    /// Creates the log with each group placed on its initial voters.
    pub(crate) fn new(
        initial_voters: Vec<(u64, Vec<usize>)>,
        injected_bug: InjectedBug,
    ) -> Placements {
        let placed = |(group, nodes): (u64, Vec<usize>)| {
            let replicas: Vec<_> = nodes.into_iter().map(replica).collect();
            let placement = Placement {
                initial_voters: replicas.clone(),
                replicas,
                leaving: Vec::new(),
                moving: None,
            };
            (group, placement)
        };
        Placements {
            entries: Mutex::new(initial_voters.into_iter().map(placed).collect()),
            injected_bug,
        }
    }

    fn entries(&self) -> MutexGuard<'_, Vec<(u64, Placement)>> {
        self.entries.lock().unwrap()
    }

    pub(crate) fn end(&self) -> usize {
        self.entries().len()
    }

    /// The placement of a group after the first `end` entries.
    pub(crate) fn at(&self, group: u64, end: usize) -> Placement {
        let entries = self.entries();
        let mut entries = entries[..end].iter().rev();
        let found = entries.find(|(placed, _)| *placed == group);
        found.expect("an initial placement").1.clone()
    }

    /// Whether all reassignments of these groups are complete.
    pub(crate) fn are_settled(&self, mut groups: impl Iterator<Item = u64>) -> bool {
        let end = self.end();
        groups.all(|group| self.at(group, end).moving.is_none())
    }

    /// Reassigns a group to these nodes. Existing replicas on these nodes are kept, and the other
    /// nodes get new replicas.
    fn start_reassignment(&self, group: u64, nodes: &[usize]) {
        let since = self.end();
        let mut placement = self.at(group, since);
        let arrival = |node: &usize| match self.injected_bug {
            InjectedBug::ReusesReplicaIds => replica(*node),
            _ => replica(*node).arrived_at(since as u64),
        };
        let place = |node: &usize| (placement.replica_on(*node)).unwrap_or_else(|| arrival(node));
        let replicas: Vec<_> = nodes.iter().map(place).collect();
        let leaving = placement.holders().filter(|it| !replicas.contains(it));
        placement.leaving = leaving.collect();
        placement.replicas = replicas;
        placement.moving = Some(since);
        info!(target: "simulation", group, since, ?placement.replicas, ?placement.leaving, "moves");
        self.entries().push((group, placement));
    }

    /// Completes a reassignment, unless another one has started since.
    pub(crate) fn end_move(&self, group: u64, since: usize) {
        let mut placement = self.at(group, self.end());
        if placement.moving != Some(since) {
            return;
        }
        placement.moving = None;
        placement.leaving.clear();
        // The group has a log, so no replica may write a first entry again.
        placement.initial_voters.clear();
        info!(target: "simulation", group, since, "has moved");
        self.entries().push((group, placement));
    }
}

/// Reassigns groups at random.
pub(crate) struct Director {
    cluster: Arc<Cluster>,
    rng: StdRng,
    next_ms: u64,
    /// A node that is to be killed, and when.
    victim: Option<(usize, u64)>,
}

impl Director {
    pub(crate) fn new(cluster: Arc<Cluster>, seed: u64) -> Director {
        Director {
            cluster,
            rng: StdRng::seed_from_u64(seed),
            next_ms: FIRST_MOVE_MS,
            victim: None,
        }
    }

    /// Reassigns a group if one is due. A group uses only one node more than it has replicas, so
    /// replicas soon return to former nodes. Returns a node to kill now, and the time of its
    /// restart.
    pub(crate) fn step(&mut self, now_ms: u64) -> Option<(usize, u64)> {
        self.move_one(now_ms);
        let victim = self.victim.take_if(|(_, at)| *at <= now_ms);
        victim.map(|(node, _)| (node, now_ms + self.rng.random_range(KILLED_MS)))
    }

    fn move_one(&mut self, now_ms: u64) {
        let placed: Vec<u64> = self.cluster.groups.placed().collect();
        if placed.is_empty() || now_ms < self.next_ms {
            return;
        }
        self.next_ms = now_ms + self.rng.random_range(MOVE_PAUSE_MS);
        let group = placed[self.rng.random_range(0..placed.len())];
        let placements = &self.cluster.placements;
        let present = placements.at(group, placements.end());
        if present.moving.is_some() && self.rng.random_range(0..REPLACED) > 0 {
            return;
        }
        let homes = present.replicas.len();
        let leaves = present.replicas[self.rng.random_range(0..homes)];
        let returns = (0..homes).any(|home| present.replica_on(home).is_none());
        let all = 0..=homes;
        let victim = self.rng.random_range(all.clone());
        let nodes: Vec<usize> = all.filter(|node| !leaves.is_on(replica(*node))).collect();
        placements.start_reassignment(group, &nodes);
        if returns && self.rng.random_range(0..3) > 0 {
            let at = now_ms + self.rng.random_range(KILLED_AFTER_MS);
            self.victim = Some((victim, at));
        }
    }
}
