//! The task that parks idle replicas (`crate::openraft::instance`), and wakes the parked leaders
//! that a follower needs. It visits only running replicas.
//!
//! A restart, a failover or a returning broker affects every replica of a node. In these cases only
//! a few replicas are woken at a time, and they are parked again under memory pressure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_storage::GroupId;
use tokio::time::{Instant, sleep};

use crate::limits::{BACKGROUND_WAKES_MAX, INSTANCE_BYTES};
use crate::node::parking::ParkingPolicy;
use crate::node::state::NodeInner;
use crate::openraft::ServerState;
use crate::openraft::instance::Metrics;
use crate::replica::inner::ReplicaInner;

/// Time between two rounds, unless replicas are parked sooner than that.
const ROUND: Duration = Duration::from_millis(250);
/// With more running replicas than this, the parker scans them only in some rounds.
const VISITS_PER_ROUND: usize = 2_000;
/// Longest time between two scans while the running replicas are within their memory budget.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Idle time after which a replica with writes is parked under memory pressure. Parking it between
/// the writes of a slow producer would cost more CPU time than the writes.
const WRITTEN_IDLE_MIN: Duration = Duration::from_secs(5);
/// A leader that is woken for a follower runs for at least this long.
const RESPONSE_WAIT: Duration = Duration::from_millis(500);

/// A running replica, as of the last round.
#[derive(Clone, Copy, Debug)]
struct Running {
    /// The last round in which the replica was in use.
    used_at: Instant,
    has_commands: bool,
    /// The log end of the slowest lagging follower, and since when it has been unchanged.
    lag: Option<(u64, Instant)>,
}

impl Running {
    /// Whether a lagging follower makes no progress, for example because its disk is full.
    fn has_stuck_follower(&self, policy: ParkingPolicy, now: Instant) -> bool {
        (self.lag).is_some_and(|(_, since)| now - since >= policy.catch_up_turn)
    }
}

/// Chooses the replicas to park among those that pass `is_quiet`: all replicas past the idle
/// timeout, and then the least recently used ones while the memory budget is exceeded.
fn choose(
    running: &BTreeMap<GroupId, Running>,
    policy: ParkingPolicy,
    now: Instant,
    is_quiet: impl Fn(GroupId) -> bool,
) -> Vec<GroupId> {
    let mut bytes = running.len() * INSTANCE_BYTES;
    let mut unused = Vec::from_iter(running.iter().filter(|(_, it)| it.used_at < now));
    unused.sort_by_key(|(_, it)| it.used_at);
    let mut chosen = Vec::new();
    for (group, replica) in unused {
        let idle = now - replica.used_at;
        let may_yield = !replica.has_commands || idle >= WRITTEN_IDLE_MIN;
        let is_due = idle >= policy.idle || may_yield && bytes > policy.budget_bytes;
        if is_due && is_quiet(*group) {
            bytes -= INSTANCE_BYTES;
            chosen.push(*group);
        }
    }
    chosen
}

/// Whether the instance is idle until a client or a peer needs it. With `is_stuck`, a leader does
/// not wait for its followers.
fn is_quiet(node: &NodeInner, group: &ReplicaInner, metrics: &Metrics, is_stuck: bool) -> bool {
    let members = metrics.membership_config.membership();
    let is_complete = |last: Option<u64>| last == metrics.last_log_index;
    let has_finished = match metrics.state {
        ServerState::Leader => {
            // The parker wakes the leader when a follower that lacks entries is back.
            let mut replicas = metrics.replication.iter().flatten();
            members.voter_ids().any(|voter| voter == group.replica)
                && replicas.all(|(replica, last)| {
                    is_stuck || is_complete(last.map(|id| id.index())) || !group.can_store(*replica)
                })
        }
        ServerState::Follower | ServerState::Learner => !node.elections.is_campaigning(group.id),
        // A vote from a slow disk may still arrive.
        ServerState::Candidate | ServerState::Shutdown => false,
    };
    has_finished
        && is_complete(metrics.last_applied.map(|id| id.index()))
        && metrics.snapshot <= metrics.purged
        && members.get_joint_config().len() <= 1
        && !group.lifecycle.is_blocked()
}

fn is_quiet_now(node: &NodeInner, group: GroupId, is_stuck: bool) -> bool {
    let is_quiet = |group: Arc<ReplicaInner>| {
        (group.raft.instance).metrics(|metrics| is_quiet(node, &group, metrics, is_stuck))
    };
    node.group(group).is_some_and(is_quiet)
}

async fn park(node: Arc<NodeInner>, group: Arc<ReplicaInner>, is_stuck: bool) {
    let instance = &group.raft.instance;
    if instance
        .park(|it| is_quiet(&node, &group, it, is_stuck))
        .await
    {
        group.network.log.parked();
        // openraft does not report whether its last commit notice has arrived.
        let followers = group.raft.follower_ends().into_iter();
        (node.resyncs.unacknowledged()).extend(followers.map(|(it, _)| (group.id, it.broker)));
    }
}

#[derive(Default)]
struct Parker {
    running: BTreeMap<GroupId, Running>,
    /// The leaders that were woken for a follower and are not quiet yet, with their wake times.
    catching_up: BTreeMap<GroupId, Instant>,
}

impl Parker {
    fn update_usage(&mut self, node: &NodeInner, now: Instant) {
        let started = Running {
            used_at: now,
            has_commands: false,
            lag: None,
        };
        let groups = node.parking.take_started().into_iter();
        self.running.extend(groups.map(|group| (group, started)));
        self.running.retain(|id, running| {
            let used = (node.group(*id)).and_then(|it| Some((it.raft.instance.take_usage()?, it)));
            let Some((usage, group)) = used else {
                return false;
            };
            let end = group.raft.slowest_follower(|it| group.can_store(it));
            let unchanged = running.lag.filter(|(before, _)| Some(*before) == end);
            *running = Running {
                used_at: if usage.is_used { now } else { running.used_at },
                has_commands: usage.has_commands,
                lag: unchanged.or(end.map(|end| (end, now))),
            };
            true
        });
        (node.parking).set_bytes(self.running.len() * INSTANCE_BYTES);
    }

    fn wake_wanted(&mut self, node: &NodeInner, policy: ParkingPolicy, now: Instant) {
        self.catching_up.retain(|id, since| {
            now - *since < policy.catch_up_turn
                && node.group(*id).is_some()
                && !is_quiet_now(node, *id, false)
        });
        while self.catching_up.len() < BACKGROUND_WAKES_MAX
            && let Some(id) = node.parking.take_wanted()
        {
            if let Some(group) = node.group(id).filter(|it| it.raft.instance.is_parked()) {
                self.catching_up.insert(id, now);
                tokio::spawn(async move {
                    // Keep running until the heartbeat response, which may have a higher term.
                    let _instance = group.raft.instance.wake().await;
                    group.raft.resend_commit().await;
                    sleep(RESPONSE_WAIT).await;
                });
            }
        }
    }
}

/// The number of replicas that may be scanned, accumulated since the last scan.
#[derive(Default)]
struct Visits(usize);

impl Visits {
    /// Adds one round's budget, and returns whether it suffices to scan the `running` replicas.
    fn are_due(&mut self, running: usize) -> bool {
        self.0 += VISITS_PER_ROUND;
        let are_due = self.0 >= running;
        if are_due {
            self.0 = 0;
        }
        are_due
    }
}

/// Within the memory budget, only the idle timeout parks a replica. A scan in every round would then
/// be the largest CPU cost of an idle broker.
fn is_scan_needed(policy: ParkingPolicy, is_over_budget: bool, since_scan: Duration) -> bool {
    let shortest_timeout = policy.idle.min(policy.catch_up_turn);
    is_over_budget || since_scan >= SCAN_INTERVAL_MAX.min(shortest_timeout / 16)
}

pub(crate) async fn run_parker(node: Arc<NodeInner>) {
    let mut parker = Parker::default();
    let mut visits = Visits::default();
    let mut scanned_at = Instant::now();
    loop {
        sleep(ROUND.min(node.parking.policy().idle)).await;
        let (policy, now) = (node.parking.policy(), Instant::now());
        parker.wake_wanted(&node, policy, now);
        if !visits.are_due(parker.running.len())
            || !is_scan_needed(policy, node.parking.is_over_budget(), now - scanned_at)
        {
            continue;
        }
        scanned_at = now;
        parker.update_usage(&node, now);
        let is_stuck = |id| parker.running[&id].has_stuck_follower(policy, now);
        let is_quiet = |id| is_quiet_now(&node, id, is_stuck(id));
        let chosen = choose(&parker.running, policy, now, is_quiet);
        for group in chosen.into_iter().filter_map(|id| node.group(id)) {
            let is_stuck = is_stuck(group.id);
            tokio::spawn(park(node.clone(), group, is_stuck));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `choose` on replicas given as `(idle seconds, has commands)`. The budget is in percent of
    /// one instance.
    fn chosen(replicas: &[(u64, bool)], budget_percent: usize, busy: u64) -> Vec<u64> {
        let now = Instant::now() + Duration::from_secs(3_600);
        let running = (1..).zip(replicas).map(|(id, &(idle, has_commands))| {
            let running = Running {
                used_at: now - Duration::from_secs(idle),
                has_commands,
                lag: None,
            };
            (GroupId(id), running)
        });
        let policy = ParkingPolicy {
            idle: Duration::from_secs(30),
            budget_bytes: INSTANCE_BYTES * budget_percent / 100,
            ..ParkingPolicy::default()
        };
        let chosen = choose(&running.collect(), policy, now, |id| id.0 != busy);
        chosen.into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn within_the_memory_budget_only_replicas_past_the_idle_timeout_are_parked() {
        let replicas = [(29, false), (30, true), (31, false), (90, false)];
        assert_eq!(chosen(&replicas, 400, 4), [3, 2]);
    }

    #[test]
    fn above_the_memory_budget_the_least_recently_used_replicas_are_parked() {
        let replicas = [(1, false), (9, true), (3, false), (2, false)];
        assert_eq!(chosen(&replicas, 399, 0), [2]);
        assert_eq!(chosen(&replicas, 200, 3), [2, 4]);
    }

    #[test]
    fn running_replicas_are_visited_less_often_when_there_are_thousands() {
        let mut visits = Visits::default();
        let mut rounds = |running| Vec::from_iter((1..=6).filter(|_| visits.are_due(running)));
        assert_eq!(rounds(0), [1, 2, 3, 4, 5, 6]);
        assert_eq!(rounds(VISITS_PER_ROUND), [1, 2, 3, 4, 5, 6]);
        assert_eq!(rounds(VISITS_PER_ROUND + 1), [2, 4, 6]);
        assert_eq!(rounds(3 * VISITS_PER_ROUND), [3, 6]);
    }

    #[test]
    fn only_memory_pressure_or_a_short_timeout_causes_a_scan_in_every_round() {
        let mut policy = ParkingPolicy::default();
        assert!(!is_scan_needed(policy, false, ROUND));
        assert!(is_scan_needed(policy, false, SCAN_INTERVAL_MAX));
        assert!(is_scan_needed(policy, true, ROUND));
        policy.idle = Duration::from_secs(1);
        assert!(is_scan_needed(policy, false, ROUND));
    }

    #[test]
    fn active_and_recently_written_replicas_may_exceed_the_memory_budget() {
        assert_eq!(chosen(&[(0, false), (4, true), (5, true)], 0, 0), [3]);
    }
}
