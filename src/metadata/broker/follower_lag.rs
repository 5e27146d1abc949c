//! Which followers of the groups led by this broker are out of sync, as `replica.lag.time.max.ms` defines it:
//! a follower that has not reached, within that time, the end that the log had at its start. A dead follower
//! is out of sync until it has caught up.
//!
//! One task checks the groups, and [`crate::metadata::broker::in_sync`] publishes the result. Followers that have all of a log
//! that does not grow stay in sync, so most checks leave those groups out.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drave_raft::{GroupId, ReplicaId, Selection};
use tokio::time::{Instant, sleep_until};

use crate::metadata::Metadata;
use crate::metadata::broker::in_sync::{Findings, Teller};
use crate::metadata::state::image::Image;

/// Checks per `replica.lag.time.max.ms`, so that a lag is noticed at most a tenth of it too late.
const CHECKS: u32 = 10;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// While live replicas catch up, so that whoever waits for them does not wait for the check.
const CATCH_UP_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Groups at rest are checked at this interval, and when brokers, placements or leaders have changed.
const AT_REST_INTERVAL: Duration = Duration::from_secs(10);

/// A follower that lacks entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Behind {
    /// End of the log at `since`, which the follower has to reach.
    end: u64,
    since: Instant,
    out_of_sync: bool,
}

/// Returns a follower's new lag; `None` if it has all entries.
fn check(
    known: Option<Behind>,
    (stored_end, log_end): (u64, u64),
    alive: bool,
    now: Instant,
    lag_max: Duration,
) -> Option<Behind> {
    if alive && stored_end >= log_end {
        return None;
    }
    let reached = |behind: &Behind| alive && stored_end >= behind.end;
    Some(match known.filter(|behind| !reached(behind)) {
        Some(behind) => {
            let late = now.duration_since(behind.since) >= lag_max;
            let out_of_sync = behind.out_of_sync || !alive || late;
            // To be in sync again it has to reach the present end.
            let end = if out_of_sync { log_end } else { behind.end };
            Behind {
                end,
                out_of_sync,
                ..behind
            }
        }
        None => Behind {
            end: log_end,
            since: now,
            out_of_sync: !alive,
        },
    })
}

/// Checks all followers at intervals, and whenever a broker comes or goes, until the task is aborted.
pub(crate) async fn run(metadata: Arc<Metadata>, lag_max: Duration) {
    let pause = (lag_max / CHECKS).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
    let (mut peers, mut images) = (metadata.raft.watch_peers(), metadata.watch());
    let mut followers = Followers::default();
    let mut teller = Teller::default();
    let mut nodes = BTreeSet::new();
    let mut next = Instant::now();
    let mut checked_all: Option<(Instant, Arc<Image>, u64)> = None;
    loop {
        let image = loop {
            let is_due = tokio::select! {
                () = sleep_until(next) => true,
                Ok(()) = peers.changed() => false,
                Ok(()) = images.changed() => false,
            };
            let image = metadata.image();
            let now = live_nodes(&metadata, &image);
            if now != nodes {
                (nodes, checked_all) = (now, None);
                break image;
            }
            if is_due {
                break image;
            }
        };
        let won = metadata.raft.leaderships_won();
        let is_recent = |(at, image_then, won_then): &(Instant, Arc<Image>, u64)| {
            at.elapsed() < AT_REST_INTERVAL && Arc::ptr_eq(image_then, &image) && *won_then == won
        };
        let groups = if checked_all.as_ref().is_some_and(is_recent) {
            metadata.raft.active_groups()
        } else {
            checked_all = Some((Instant::now(), image.clone(), won));
            Selection::All
        };
        let out_of_sync = followers.check(&metadata, &image, &nodes, groups, lag_max);
        let is_not_coming = |(_, replica): &(u64, ReplicaId)| !is_on_any(&nodes, replica);
        next = Instant::now()
            + if out_of_sync.iter().all(is_not_coming) {
                pause
            } else {
                pause.min(CATCH_UP_INTERVAL_MAX)
            };
        let findings = Findings {
            nodes: nodes.clone(),
            out_of_sync,
        };
        teller.publish(&metadata, findings).await;
    }
}

/// Registered brokers on the directories that they run on.
fn live_nodes(metadata: &Metadata, image: &Image) -> BTreeSet<ReplicaId> {
    let peers = metadata.raft.peers().into_iter();
    peers
        .filter(|peer| peer.alive)
        .filter_map(|peer| peer.replica)
        .filter(|node| {
            (image.brokers.get(&node.broker)).is_some_and(|known| known.replica == *node)
        })
        .collect()
}

fn is_on_any(nodes: &BTreeSet<ReplicaId>, replica: &ReplicaId) -> bool {
    nodes.iter().any(|node| replica.is_on(*node))
}

/// Followers of the groups that this broker leads.
#[derive(Default)]
struct Followers {
    led: HashSet<GroupId>,
    behind: HashMap<(GroupId, ReplicaId), Behind>,
    /// Replicas that are placed, and no voters yet.
    placed: BTreeSet<(u64, ReplicaId)>,
}

impl Followers {
    /// Checks `groups`, and those in which anybody was behind. Returns the replicas that are out of sync.
    fn check(
        &mut self,
        metadata: &Metadata,
        image: &Image,
        nodes: &BTreeSet<ReplicaId>,
        mut groups: Selection,
        lag_max: Duration,
    ) -> BTreeSet<(u64, ReplicaId)> {
        let now = Instant::now();
        groups.add(self.behind.keys().map(|(group, _)| *group));
        groups.add(self.placed.iter().map(|(group, _)| GroupId(*group)));
        let mut led = self.led.clone();
        led.retain(|group| !groups.contains(*group));
        let mut behind = HashMap::new();
        let mut placed = BTreeSet::new();
        for placement in image.placements() {
            let id = GroupId(placement.group);
            if !groups.contains(id) {
                continue;
            }
            let group = metadata.raft.group(id);
            let Some(group) = group.filter(|group| group.ready_term().is_some()) else {
                continue;
            };
            led.insert(id);
            let status = group.status();
            let new_voters = placement.holders().filter(|it| !status.voters.contains(it));
            placed.extend(new_voters.map(|replica| (id.0, *replica)));
            let end = |last: Option<u64>| last.map_or(0, |index| index + 1);
            let followers = (status.matched.iter()).filter(|(it, _)| *it != group.replica());
            for (replica, stored) in followers {
                let follower = (id, *replica);
                let known = self.behind.get(&follower).copied().or_else(|| {
                    // What the former leader knew still holds.
                    let is_inherited =
                        !self.led.contains(&id) && metadata.in_sync.was_behind(id, *replica);
                    is_inherited.then_some(Behind {
                        end: end(status.last_index),
                        since: now,
                        out_of_sync: true,
                    })
                });
                let ends = (end(*stored), end(status.last_index));
                if let Some(now) = check(known, ends, is_on_any(nodes, replica), now, lag_max) {
                    behind.insert(follower, now);
                }
            }
        }
        self.led = led;
        self.behind = behind;
        self.placed = placed;
        let behind = self.behind.iter().filter(|(_, behind)| behind.out_of_sync);
        behind
            .map(|((group, replica), _)| (group.0, *replica))
            .chain(self.placed.iter().copied())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Duration = Duration::from_secs(30);

    #[test]
    fn a_follower_that_keeps_some_way_behind_is_in_sync_and_one_that_stands_is_not() {
        let start = Instant::now();
        let (mut keeps, mut stands) = (None, None);
        for second in 0..40 {
            let now = start + Duration::from_secs(second);
            let end = 1_000 * (second + 2);
            keeps = check(keeps, (end - 1_000, end), true, now, MAX);
            stands = check(stands, (500, end), true, now, MAX);
            assert!(keeps.is_some_and(|behind| !behind.out_of_sync));
            let out = stands.is_some_and(|behind| behind.out_of_sync);
            assert_eq!(out, second >= 30, "after {second} s");
        }
        // It comes back: in sync once it has reached the end that the log had at the last check.
        let now = start + Duration::from_secs(41);
        stands = check(stands, (30_000, 42_000), true, now, MAX);
        assert!(stands.is_some_and(|behind| behind.out_of_sync));
        stands = check(stands, (42_000, 43_000), true, now, MAX);
        assert!(stands.is_some_and(|behind| !behind.out_of_sync));
        assert_eq!(check(stands, (43_000, 43_000), true, now, MAX), None);
    }

    #[test]
    fn a_dead_follower_is_out_of_sync_until_it_has_caught_up() {
        let now = Instant::now();
        let dead = check(None, (10, 10), false, now, MAX);
        assert!(dead.is_some_and(|behind| behind.out_of_sync));
        let back = check(dead, (5, 20), true, now, MAX);
        assert!(back.is_some_and(|behind| behind.out_of_sync));
        assert_eq!(check(back, (20, 20), true, now, MAX), None);
    }
}
