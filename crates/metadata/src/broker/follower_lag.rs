//! Finds the out-of-sync followers of the groups that this broker leads.
//!
//! A follower is out of sync if it has not [caught up](drave_raft::GroupStatus::caught_up), so any
//! broker can be stopped while the ISR is full. Two delays keep the ISR from flapping.
//!
//! A follower also *lags* if it was down, or has not reached the position where the leader's log
//! ended `replica.lag.time.max.ms` ago. It then lags until it has caught up. Only a lagging follower
//! makes `min.insync.replicas` refuse records.
//!
//! A new leader knows nothing about its followers, so each is also out of sync until it has reached
//! the log end at the election. Produce requests are not rejected for that reason alone, because
//! every failover would then cause errors. `min.insync.replicas` still delays each acknowledgement
//! until enough replicas have the records.
//!
//! One task checks the groups, and [`crate::broker::in_sync`] publishes the result. Caught-up
//! followers of an idle log stay in sync, so most checks skip them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_raft::{GroupId, PeerStatus, ReplicaId, Selection};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};

use crate::Metadata;
use crate::broker::blocked_writes::{BlockDetector, Waiting};
use crate::broker::in_sync::{Findings, IsrPublisher};
use crate::broker::stalls::{Follower, StallDetector};
use crate::state::image::{Image, METADATA_GROUP};

/// Checks per `replica.lag.time.max.ms`, so that lag is detected at most 10% late.
const CHECKS: u32 = 10;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Maximum check interval while live replicas catch up, so that they are reported in sync promptly.
const CATCH_UP_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Delay between winning an election and checking the group, because elections come in bursts.
const ELECTION_DELAY: Duration = Duration::from_millis(50);
/// Minimum check interval per out-of-sync replica. Each check visits and reports every out-of-sync
/// replica. Without this minimum, checks would run continuously while a broker with 100,000
/// replicas restarts.
const INTERVAL_PER_REPLICA: Duration = Duration::from_micros(25);

/// A follower leaves the ISR if it has not caught up for this long.
const LEAVES_AFTER: Duration = Duration::from_secs(1);
/// It returns when it has kept up for this long.
const RETURNS_AFTER: Duration = Duration::from_secs(5);

/// A follower that lacks entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Behind {
    /// The log end at `since`, which the follower must reach.
    end: u64,
    since: Instant,
    lags: bool,
}

/// The first and the last check at which a follower had not caught up.
#[derive(Clone, Copy)]
struct Slow {
    first: Instant,
    last: Instant,
}

impl Slow {
    fn check(known: Option<Slow>, has_caught_up: bool, now: Instant) -> Option<Slow> {
        if has_caught_up {
            return known.filter(|it| it.is_out_of_sync() && now < it.last + RETURNS_AFTER);
        }
        let first = known.map_or(now, |it| it.first);
        Some(Slow { first, last: now })
    }

    fn is_out_of_sync(self) -> bool {
        self.last >= self.first + LEAVES_AFTER
    }
}

/// State of a follower's broker between two checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    /// The broker is down, or has restarted between the checks.
    Down,
    /// The broker was down at the last check.
    Returned,
    Up,
}

impl Presence {
    /// Derives the state from the broker's incarnations at the last and the current check.
    fn of(before: Option<u64>, now: Option<u64>) -> Presence {
        match (before, now) {
            (None, Some(_)) => Presence::Returned,
            (Some(before), Some(now)) if before == now => Presence::Up,
            _ => Presence::Down,
        }
    }
}

/// Returns a follower's new lag; `None` if it has all entries.
fn check(
    known: Option<Behind>,
    (stored_end, log_end): (u64, u64),
    has_caught_up: bool,
    presence: Presence,
    now: Instant,
    lag_max: Duration,
) -> Option<Behind> {
    let alive = presence != Presence::Down;
    if alive && stored_end >= log_end {
        return None;
    }
    let lags = match known {
        Some(known) if presence == Presence::Up && stored_end < known.end => {
            let lags = known.lags || now.duration_since(known.since) >= lag_max;
            return Some(Behind { lags, ..known });
        }
        Some(known) if presence == Presence::Up => known.lags && !has_caught_up,
        // A returning follower may have reached `known.end` before it went down.
        _ => !alive || known.is_some_and(|it| it.lags),
    };
    Some(Behind {
        end: log_end,
        since: now,
        lags,
    })
}

/// Checks the followers periodically, after elections, and whenever a broker connects or
/// disconnects, until the task is aborted.
pub async fn run(metadata: Arc<Metadata>, lag_max: Duration) {
    let pause = (lag_max / CHECKS).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
    let (mut peer_changes, mut images) = (metadata.raft.watch_peers(), metadata.watch());
    let mut groups_won = metadata.raft.groups_won();
    let mut followers = Followers::default();
    let mut stalls = StallDetector::new(lag_max);
    let mut blocks = BlockDetector::default();
    let mut publisher = IsrPublisher::default();
    let (mut next, mut earliest) = (Instant::now(), Instant::now());
    let mut checked_all: Option<(Instant, Arc<Image>)> = None;
    loop {
        let mut won = Vec::new();
        let (image, peers, nodes) = loop {
            let is_due = tokio::select! {
                biased;
                () = sleep_until(next) => true,
                Ok(()) = peer_changes.changed() => false,
                Ok(()) = images.changed() => false,
                group = groups_won.recv() => {
                    match group {
                        Ok(group) => won.push(group),
                        Err(RecvError::Lagged(_)) => checked_all = None,
                        Err(RecvError::Closed) => return,
                    }
                    next = next.min(earliest.max(Instant::now() + ELECTION_DELAY));
                    continue;
                }
            };
            let (image, peers) = (metadata.image(), metadata.raft.peers());
            let nodes = live_nodes(&peers, &image);
            if nodes != followers.nodes {
                checked_all = None;
            } else if !is_due {
                continue;
            }
            break (image, peers, nodes);
        };
        let is_recent = |(at, image_then): &(Instant, Arc<Image>)| {
            at.elapsed() < metadata.raft.sweep_interval() && Arc::ptr_eq(image_then, &image)
        };
        let mut groups = if checked_all.as_ref().is_some_and(is_recent) {
            metadata.raft.active_groups()
        } else {
            checked_all = Some((Instant::now(), image.clone()));
            Selection::All
        };
        groups.add(won);
        let checked = followers.check(&metadata, &image, nodes, groups, lag_max);
        stalls.check(&metadata, checked.incomplete);
        blocks.check(&metadata, checked.waiting);
        let nodes = &followers.nodes;
        let is_catching_up = |(_, replica): &(u64, ReplicaId)| process_of(nodes, replica).is_some();
        next = Instant::now()
            + if checked.out_of_sync.iter().any(is_catching_up) || !followers.slow.is_empty() {
                pause.min(CATCH_UP_INTERVAL_MAX)
            } else {
                pause
            };
        let interval_min = INTERVAL_PER_REPLICA * checked.out_of_sync.len() as u32;
        earliest = Instant::now() + interval_min.min(pause);
        next = next.max(earliest);
        metadata.in_sync.set_lagging(checked.lagging);
        let findings = Findings {
            nodes: nodes.values().map(|(node, _)| *node).collect_tree(),
            out_of_sync: checked.out_of_sync,
            caught_up: followers.caught_up.clone(),
        };
        publisher.publish(&metadata, findings, &peers).await;
    }
}

/// The directory and the incarnation of each live, registered broker, by broker id.
type Nodes = BTreeMap<u32, (ReplicaId, u64)>;

fn live_nodes(peers: &[PeerStatus], image: &Image) -> Nodes {
    let live = peers.iter().filter(|peer| peer.alive);
    live.filter_map(|peer| {
        let node = image.brokers.get(&peer.broker)?.replica;
        (peer.replica == Some(node)).then_some((peer.broker, (node, peer.incarnation)))
    })
    .collect_tree()
}

/// Returns the incarnation of the live broker process that hosts the replica.
fn process_of(nodes: &Nodes, replica: &ReplicaId) -> Option<u64> {
    let (node, incarnation) = nodes.get(&replica.broker)?;
    replica.is_on(*node).then_some(*incarnation)
}

/// Result of a check. Groups are identified by their numeric id, as in [`Findings`].
#[derive(Default)]
struct Checked {
    /// Replicas that lag, or are not voters yet.
    lagging: BTreeSet<(u64, ReplicaId)>,
    /// The lagging and slow replicas, and those that have not reached their new leader's log end.
    out_of_sync: BTreeSet<(u64, ReplicaId)>,
    /// Live followers that lack entries, with the ends of their logs.
    incomplete: Vec<(Follower, u64)>,
    /// Groups that cannot commit until a follower has caught up.
    waiting: Vec<Waiting>,
}

/// Followers of the groups that this broker leads, as of the last check.
#[derive(Default)]
struct Followers {
    nodes: Nodes,
    led: HashSet<GroupId>,
    behind: HashMap<Follower, Behind>,
    slow: HashMap<Follower, Slow>,
    /// Groups with a replica that is out of sync.
    unsettled: HashSet<GroupId>,
    /// The adding replicas that have caught up.
    caught_up: BTreeSet<(u64, ReplicaId)>,
}

impl Followers {
    /// Checks `groups`, and the groups in which a replica was behind.
    fn check(
        &mut self,
        metadata: &Metadata,
        image: &Image,
        nodes: Nodes,
        mut groups: Selection,
        lag_max: Duration,
    ) -> Checked {
        let now = Instant::now();
        groups.add(self.behind.keys().map(|(group, _)| *group));
        groups.add(self.unsettled.iter().copied());
        groups.add(self.caught_up.iter().map(|(group, _)| GroupId(*group)));
        let mut led = self.led.clone();
        led.retain(|group| !groups.contains(*group));
        let (mut behind, mut slow) = (HashMap::new(), HashMap::new());
        let mut caught_up = BTreeSet::new();
        let mut checked = Checked::default();
        let placed = image.placements().map(|it| (GroupId(it.group), Some(it)));
        let all = placed.chain([(METADATA_GROUP, None)]);
        for (id, placement) in all.filter(|(id, _)| groups.contains(*id)) {
            let group = metadata.raft.group(id);
            let Some(group) = group.filter(|group| group.ready_term().is_some()) else {
                continue;
            };
            led.insert(id);
            let status = group.status();
            let waiting = Waiting::of(id, &status, |voter| process_of(&nodes, voter).is_some());
            checked.waiting.extend(waiting);
            let holders = placement.into_iter().flat_map(|it| it.holders());
            let new_voters = holders.filter(|it| !status.voters.contains(it));
            checked.lagging.extend(new_voters.map(|it| (id.0, *it)));
            let unproven = group.followers_behind_election().into_iter();
            checked.out_of_sync.extend(unproven.map(|it| (id.0, it)));
            let end = |last: Option<u64>| last.map_or(0, |index| index + 1);
            let followers = (status.matched.iter()).filter(|(it, _)| *it != group.replica());
            for (replica, stored) in followers {
                let follower = (id, *replica);
                let ends @ (stored_end, log_end) = (end(*stored), end(status.last_index));
                let (has_caught_up, key) = (status.caught_up.contains(replica), (id.0, *replica));
                let known = self.behind.get(&follower).copied().or_else(|| {
                    // The former leader's findings still apply.
                    let is_inherited =
                        !self.led.contains(&id) && metadata.in_sync.was_behind(id, *replica);
                    (is_inherited && !has_caught_up).then_some(Behind {
                        end: log_end,
                        since: now,
                        lags: true,
                    })
                });
                let presence = Presence::of(
                    process_of(&self.nodes, replica),
                    process_of(&nodes, replica),
                );
                if presence != Presence::Down && stored_end < log_end {
                    checked.incomplete.push((follower, stored_end));
                }
                let lag = check(known, ends, has_caught_up, presence, now, lag_max);
                behind.extend(lag.map(|it| (follower, it)));
                if lag.is_some_and(|it| it.lags) {
                    checked.lagging.insert(key);
                    continue;
                }
                // Only a member of the ISR gets time to catch up.
                let was_listed = self.caught_up.contains(&key)
                    || !checked.lagging.contains(&key)
                        && !checked.out_of_sync.contains(&key)
                        && !metadata.in_sync.is_behind(id, *replica);
                let known = self.slow.get(&follower).copied();
                let state = Slow::check(known, has_caught_up, now);
                let state = state.filter(|_| was_listed || known.is_some());
                slow.extend(state.map(|it| (follower, it)));
                if state.map_or(!has_caught_up, Slow::is_out_of_sync) {
                    checked.out_of_sync.insert(key);
                } else if placement.is_some_and(|it| it.adding().any(|it| it == replica)) {
                    caught_up.insert(key);
                }
            }
        }
        checked.out_of_sync.extend(&checked.lagging);
        let unsettled = checked.out_of_sync.iter().map(|(group, _)| GroupId(*group));
        *self = Followers {
            nodes,
            led,
            behind,
            slow,
            unsettled: unsettled.collect(),
            caught_up,
        };
        checked
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Down, Returned, Up};
    use super::*;

    const MAX: Duration = Duration::from_secs(30);

    #[test]
    fn a_steadily_trailing_follower_is_in_sync_and_a_stalled_one_is_not() {
        let start = Instant::now();
        let (mut keeps, mut stands) = (None, None);
        for second in 0..40 {
            let now = start + Duration::from_secs(second);
            let end = 1_000 * (second + 2);
            keeps = check(keeps, (end - 1_000, end), true, Up, now, MAX);
            stands = check(stands, (500, end), true, Up, now, MAX);
            assert!(keeps.is_some_and(|behind| !behind.lags));
            let out = stands.is_some_and(|behind| behind.lags);
            assert_eq!(out, second >= 30, "after {second} s");
        }
        // The follower resumes, and is in sync once it has caught up.
        let now = start + Duration::from_secs(41);
        stands = check(stands, (30_000, 42_000), false, Up, now, MAX);
        assert!(stands.is_some_and(|behind| behind.lags));
        stands = check(stands, (42_000, 43_000), true, Up, now, MAX);
        assert!(stands.is_some_and(|behind| !behind.lags));
        assert_eq!(check(stands, (43_000, 43_000), true, Up, now, MAX), None);
    }

    #[test]
    fn a_short_delay_keeps_a_follower_in_sync_and_repeated_bursts_remove_it_once() {
        let (start, mut known) = (Instant::now(), None);
        // One letter for each second: `x` if the follower has not caught up, or is out of sync.
        let out = (0..).zip(".x.x.xx...x......".chars()).map(|(second, it)| {
            known = Slow::check(known, it == '.', start + Duration::from_secs(second));
            if known.is_some_and(Slow::is_out_of_sync) {
                'x'
            } else {
                '.'
            }
        });
        assert_eq!(String::from_iter(out), "......xxxxxxxxx..");
    }

    #[test]
    fn a_dead_follower_is_out_of_sync_until_it_has_caught_up() {
        let now = Instant::now();
        let dead = check(None, (10, 10), true, Down, now, MAX);
        assert!(dead.is_some_and(|behind| behind.lags));
        let back = check(dead, (5, 20), true, Up, now, MAX);
        assert!(back.is_some_and(|behind| behind.lags));
        assert_eq!(check(back, (20, 20), true, Up, now, MAX), None);
    }

    #[test]
    fn a_reconnected_follower_is_out_of_sync_until_it_catches_up() {
        let now = Instant::now();
        let dead = check(None, (10, 10), true, Down, now, MAX);
        let back = check(dead, (10, 20), true, Returned, now, MAX);
        assert!(back.is_some_and(|behind| behind.lags));
        let later = check(back, (10, 20), true, Up, now, MAX);
        assert!(later.is_some_and(|behind| behind.lags));
        assert_eq!(check(dead, (20, 20), true, Returned, now, MAX), None);
    }
}
