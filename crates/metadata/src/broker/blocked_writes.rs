//! Detects groups that have a leader but commit nothing, because their majority needs a follower
//! that is far behind.
//!
//! The voters that stored the last commit lack no committed entry, so they are a majority that has
//! [caught up](drave_raft::GroupStatus::caught_up). That holds at any load. A group can therefore
//! count as blocked only while one of those voters is down.
//!
//! The task in [`crate::broker::follower_lag`] owns the [`BlockDetector`].

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use drave_raft::{GroupId, GroupStatus, ReplicaId};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::Metadata;
use crate::broker::outage::name_brokers;
use crate::broker::stalls::names;

/// A waiting group is blocked after this time without a commit.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);

/// A group whose uncommitted entries wait for a follower to catch up.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    group: GroupId,
    applied: Option<u64>,
    /// The brokers of the live voters that have not caught up.
    brokers: Vec<u32>,
}

impl Waiting {
    /// `status` must come from the group's leader. Returns `None` without a live majority too,
    /// because the group then loses its leader.
    pub(super) fn of(
        group: GroupId,
        status: &GroupStatus,
        is_live: impl Fn(&ReplicaId) -> bool,
    ) -> Option<Waiting> {
        if status.last_index <= status.applied {
            return None;
        }
        let majority = status.voters.len() / 2 + 1;
        let live = status.voters.iter().copied().filter(is_live);
        let (caught_up, behind): (Vec<ReplicaId>, Vec<ReplicaId>) =
            live.partition(|voter| status.caught_up.contains(voter));
        if caught_up.len() >= majority || caught_up.len() + behind.len() < majority {
            return None;
        }
        Some(Waiting {
            group,
            applied: status.applied,
            brokers: behind.iter().map(|voter| voter.broker).collect(),
        })
    }
}

/// The blocked groups, and the brokers that they wait for.
#[derive(Debug, Default, PartialEq, Eq)]
struct Blocked {
    groups: Vec<GroupId>,
    brokers: BTreeSet<u32>,
}

/// The result of the last check.
#[derive(Default)]
pub(crate) struct BlockedWrites(ArcSwap<Blocked>);

/// Tracks for how long each waiting group has committed nothing.
#[derive(Default)]
pub(super) struct BlockDetector {
    /// The applied index of each waiting group, and when it was first seen.
    positions: HashMap<GroupId, (Option<u64>, Instant)>,
}

impl BlockDetector {
    /// Records the waiting groups, and forgets all others.
    fn step(&mut self, waiting: Vec<Waiting>, now: Instant) -> Blocked {
        let before = std::mem::take(&mut self.positions);
        let mut blocked = Blocked::default();
        for it in waiting {
            let since = match before.get(&it.group) {
                Some(&(applied, since)) if applied == it.applied => since,
                _ => now,
            };
            self.positions.insert(it.group, (it.applied, since));
            if now.duration_since(since) >= BLOCKED_AFTER {
                blocked.groups.push(it.group);
                blocked.brokers.extend(it.brokers);
            }
        }
        blocked.groups.sort();
        blocked
    }

    /// Runs [`BlockDetector::step`], publishes the result and logs its beginning and its end.
    pub(super) fn check(&mut self, metadata: &Metadata, waiting: Vec<Waiting>) {
        let blocked = self.step(waiting, Instant::now());
        let before = metadata.blocked_writes.0.load_full();
        if *before == blocked {
            return;
        }
        if before.groups.is_empty() {
            warn!(
                followers = ?blocked.brokers,
                groups = names(&metadata.image(), &blocked.groups, blocked.groups.len()),
                "writes are blocked until a follower has caught up: start the brokers that are down"
            );
        } else if blocked.groups.is_empty() {
            info!("writes no longer wait for a follower to catch up");
        }
        metadata.blocked_writes.0.store(Arc::new(blocked));
    }
}

impl Metadata {
    /// Describes the groups that this broker leads and that commit nothing until a follower has
    /// caught up, if there are any.
    pub fn blocked_writes(&self) -> Option<String> {
        let blocked = self.blocked_writes.0.load();
        if blocked.groups.is_empty() {
            return None;
        }
        let brokers = name_brokers(&Vec::from_iter(blocked.brokers.iter().copied()));
        let groups = names(&self.image(), &blocked.groups, blocked.groups.len());
        Some(format!(
            "these partitions accept no writes until their replicas on {brokers} have caught up, \
             because another replica is down: {groups}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::replica;

    const GROUP: GroupId = GroupId(7);

    /// Broker 1 leads three voters, and its log ends at index 9.
    fn waiting(applied: u64, caught_up: &[u32], live: &[u32]) -> Option<Waiting> {
        let status = GroupStatus {
            last_index: Some(9),
            applied: Some(applied),
            voters: vec![replica(1, 1), replica(2, 1), replica(3, 1)],
            caught_up: caught_up.iter().map(|it| replica(*it, 1)).collect(),
            ..GroupStatus::default()
        };
        Waiting::of(GROUP, &status, |voter| live.contains(&voter.broker))
    }

    #[test]
    fn a_group_waits_only_if_it_has_uncommitted_entries_and_needs_a_lagging_voter() {
        let found = waiting(5, &[1, 2], &[1, 3]).expect("a waiting group");
        assert_eq!(found.brokers, [3]);
        assert_eq!(waiting(9, &[1, 2], &[1, 3]), None, "idle");
        assert_eq!(waiting(5, &[1, 2, 3], &[1, 2, 3]), None, "saturated");
        assert_eq!(waiting(5, &[1, 2], &[1, 2, 3]), None, "one voter lags");
        assert_eq!(waiting(5, &[1, 2, 3], &[1, 3]), None, "one voter is down");
        assert_eq!(waiting(5, &[1, 2], &[1]), None, "no live majority");
    }

    #[test]
    fn a_waiting_group_is_blocked_after_5_s_without_a_commit() {
        let start = Instant::now();
        let mut detector = BlockDetector::default();
        for second in 0..20 {
            // One entry is committed after 4 s, and the follower has caught up after 15 s.
            let applied = if second < 4 { 5 } else { 6 };
            let caught_up: &[u32] = if second < 15 { &[1, 2] } else { &[1, 2, 3] };
            let groups = Vec::from_iter(waiting(applied, caught_up, &[1, 3]));
            let blocked = detector.step(groups, start + Duration::from_secs(second));
            let is_blocked = blocked.groups == [GROUP];
            assert_eq!(is_blocked, (9..15).contains(&second), "after {second} s");
        }
    }
}
