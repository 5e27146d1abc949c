//! Detects stalled replicas: followers on live brokers that lack entries and have stored none for
//! 1 minute, or for twice `replica.lag.time.max.ms` if that is shorter.
//!
//! A stalled replica is not expected to recover unaided, so the leader's broker reports it in its
//! log, in `/health` and in `drave cluster status`. [`crate::broker::catch_up`] reports the
//! replicas that make progress, but too slowly.
//!
//! The task in [`crate::broker::follower_lag`] owns the [`StallDetector`]. It passes in
//! the followers of every group that this broker leads: partitions, coordinators and the metadata
//! group.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use drave_raft::{GroupId, ReplicaId};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::Metadata;
use crate::state::image::Image;

/// A follower is stalled after this time without progress, or after twice
/// `replica.lag.time.max.ms` if that is shorter.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of groups listed in one report.
pub(super) const NAMES_MAX: usize = 5;

/// A group and one of its followers.
pub(super) type Follower = (GroupId, ReplicaId);

/// The stalled replicas on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stalled {
    groups: Vec<GroupId>,
    /// The most recent progress of any of these replicas.
    since: Instant,
}

/// Stalled replicas by broker id.
type ByBroker = BTreeMap<u32, Stalled>;

/// The result of the last check.
#[derive(Default)]
pub(crate) struct Stalls {
    stalled: ArcSwap<ByBroker>,
}

/// Tracks when each lagging follower last stored an entry.
pub(super) struct StallDetector {
    stalled_after: Duration,
    /// Each follower's log end, and when it last advanced.
    positions: HashMap<Follower, (u64, Instant)>,
}

impl StallDetector {
    pub(super) fn new(lag_max: Duration) -> StallDetector {
        StallDetector {
            stalled_after: STALLED_AFTER.min(lag_max.saturating_mul(2)),
            positions: HashMap::new(),
        }
    }

    /// Records the log ends of the live followers that are behind, and forgets all other followers.
    fn step(&mut self, ends: Vec<(Follower, u64)>, now: Instant) -> ByBroker {
        let before = std::mem::take(&mut self.positions);
        let mut stalled = ByBroker::new();
        for (follower @ (group, replica), end) in ends {
            let unchanged = before.get(&follower).filter(|(known, _)| *known == end);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.positions.insert(follower, (end, since));
            if now.duration_since(since) >= self.stalled_after {
                let groups = Vec::new();
                let of_broker = stalled.entry(replica.broker);
                let of_broker = of_broker.or_insert(Stalled { groups, since });
                of_broker.groups.push(group);
                of_broker.since = of_broker.since.max(since);
            }
        }
        stalled.values_mut().for_each(|it| it.groups.sort());
        stalled
    }

    /// Runs [`StallDetector::step`], publishes the result and logs changes.
    pub(super) fn check(&mut self, metadata: &Metadata, ends: Vec<(Follower, u64)>) {
        let stalled = self.step(ends, Instant::now());
        let before = metadata.stalls.stalled.load_full();
        if *before == stalled {
            return;
        }
        for (broker, now) in &stalled {
            let known = before.get(broker).map_or(&[][..], |it| &it.groups);
            if (now.groups.iter()).any(|group| known.binary_search(group).is_err()) {
                warn!(
                    broker,
                    replicas = now.groups.len(),
                    groups = names(&metadata.image(), &now.groups, now.groups.len()),
                    seconds = now.since.elapsed().as_secs(),
                    "replicas are stalled: check the disk, the network and the log of that broker"
                );
            }
        }
        for broker in before.keys().filter(|it| !stalled.contains_key(it)) {
            info!(
                broker,
                "no more stalled replicas in the groups that this broker leads"
            );
        }
        metadata.stalls.stalled.store(Arc::new(stalled));
    }
}

/// Names the first few of `total` groups. `groups` may omit the others.
pub(super) fn names(image: &Image, groups: &[GroupId], total: usize) -> String {
    let named = groups.iter().take(NAMES_MAX);
    let mut names: Vec<String> = named.map(|group| image.describe(*group)).collect();
    if total > names.len() {
        names.push(format!("and {} more", total - names.len()));
    }
    names.join(", ")
}

impl Metadata {
    /// Returns messages, by broker, about followers that are stalled. Covers only the groups that
    /// this broker leads.
    pub fn stalled_replicas(&self) -> Vec<String> {
        let (image, stalls) = (self.image(), self.stalls.stalled.load());
        let sentence = |(broker, stalled): (&u32, &Stalled)| {
            format!(
                "replicas on broker {broker} have made no progress for {} s: {}",
                stalled.since.elapsed().as_secs(),
                names(&image, &stalled.groups, stalled.groups.len())
            )
        };
        stalls.iter().map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::replica;
    use crate::state::image::METADATA_GROUP;

    #[test]
    fn a_follower_is_stalled_after_a_minute_without_progress() {
        let start = Instant::now();
        let mut detector = StallDetector::new(Duration::from_secs(600));
        let (slow, stuck) = ((GroupId(7), replica(2, 1)), (METADATA_GROUP, replica(3, 1)));
        for second in 0..=120 {
            let ends = vec![(slow, second / 59), (stuck, 5)];
            let stalled = detector.step(ends, start + Duration::from_secs(second));
            let expected = (second >= 60).then(|| Stalled {
                groups: vec![METADATA_GROUP],
                since: start,
            });
            assert_eq!(stalled.get(&3), expected.as_ref(), "after {second} s");
            assert!(!stalled.contains_key(&2), "after {second} s");
        }
    }

    #[test]
    fn idle_time_and_downtime_do_not_count_towards_a_stall() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut detector = StallDetector::new(Duration::from_secs(30));
        let ends = || vec![((GroupId(7), replica(2, 1)), 5)];
        assert!(detector.step(ends(), start).is_empty());
        assert!(detector.step(Vec::new(), after(1)).is_empty());
        assert!(detector.step(ends(), after(100)).is_empty());
        assert_eq!(detector.step(ends(), after(160)).len(), 1);
    }
}
