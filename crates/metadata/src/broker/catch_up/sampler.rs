//! The leader's task: measures the out-of-sync replicas on live brokers, and publishes an estimate
//! for each of these brokers.
//!
//! The measurement can wait for the disk, so it is not part of the task that maintains the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_raft::{Backlog, Bottleneck, FollowerPosition, GroupId, RaftNode, Replica, blocking};
use tokio::time::{Instant, sleep_until};

use super::LaggingFollower;
use super::estimator::{Estimator, Sample};
use crate::Metadata;
use crate::broker::stalls::Follower;
use crate::state::image::PARTITION_GROUP_MIN;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// With many out-of-sync replicas, the interval grows, so that the cost per second is bounded.
const INTERVAL_PER_REPLICA: Duration = Duration::from_micros(500);

/// The state of an out-of-sync replica at one measurement.
#[derive(Clone, Copy)]
struct Observed {
    position: FollowerPosition,
    /// When the replica last had caught up, or was first measured.
    behind_since: Instant,
}

/// A replica whose backlog is to be measured.
struct Target {
    follower: Follower,
    leader: Replica,
    position: FollowerPosition,
    earlier: Option<FollowerPosition>,
}

/// The sums over the replicas on one broker.
#[derive(Default)]
struct Totals {
    backlog: Backlog,
    /// The part of the backlog that waits for a replication throttle.
    throttled_bytes: u64,
    /// The groups whose replicas are still out of sync.
    groups: Vec<GroupId>,
    behind_for: Duration,
    is_overtaken: bool,
}

impl Totals {
    /// `unthrottled` is the bottleneck of the replicas that wait for no throttle.
    fn into_sample(self, elapsed: Duration, unthrottled: Bottleneck) -> Sample {
        let is_throttled = self.throttled_bytes > self.backlog.bytes / 2;
        Sample {
            elapsed,
            groups: self.groups,
            backlog: self.backlog,
            behind_for: self.behind_for,
            is_overtaken: self.is_overtaken,
            bottleneck: if is_throttled {
                Bottleneck::Throttle
            } else {
                unthrottled
            },
        }
    }
}

/// Measures and publishes estimates until the task is aborted.
pub async fn run(metadata: Arc<Metadata>) {
    let mut observed = BTreeMap::<Follower, Observed>::new();
    let mut estimators = BTreeMap::<u32, Estimator>::new();
    let mut measured_at = Instant::now();
    let mut interval = INTERVAL_MIN;
    loop {
        sleep_until(measured_at + interval).await;
        let now = Instant::now();
        let elapsed = now - measured_at;
        measured_at = now;

        let mut out_of_sync = metadata.in_sync.live_out_of_sync();
        out_of_sync.retain(|(group, _)| group.0 >= PARTITION_GROUP_MIN);
        interval = INTERVAL_MIN.max(INTERVAL_PER_REPLICA * out_of_sync.len() as u32);
        let mut totals = measure(&metadata.raft, &out_of_sync, &mut observed, now).await;
        totals.retain(|_, it| !it.groups.is_empty());
        estimators.retain(|broker, _| totals.contains_key(broker));

        let mut followers = Vec::new();
        for (broker, totals) in totals {
            let sample = totals.into_sample(elapsed, metadata.raft.bottleneck(broker));
            followers.push(LaggingFollower {
                broker,
                backlog_bytes: sample.backlog.bytes,
                estimate: estimators.entry(broker).or_default().update(&sample),
            });
        }
        metadata.lagging_followers.publish(followers);
    }
}

/// Returns the totals by broker, and replaces `observed` with the current state of `out_of_sync`.
async fn measure(
    raft: &RaftNode,
    out_of_sync: &BTreeSet<Follower>,
    observed: &mut BTreeMap<Follower, Observed>,
    now: Instant,
) -> BTreeMap<u32, Totals> {
    let before = std::mem::take(observed);
    let mut totals = BTreeMap::<u32, Totals>::new();
    let mut targets = Vec::new();
    // A replica that is in sync again is measured once more, to count its last copied bytes.
    let returned = before.keys().filter(|it| !out_of_sync.contains(it));
    for &follower @ (group, replica) in out_of_sync.iter().chain(returned) {
        let totals = totals.entry(replica.broker).or_default();
        let Some(leader) = raft.group(group) else {
            continue;
        };
        let Some(position) = leader.follower_position(replica) else {
            continue;
        };
        let earlier = before.get(&follower);
        if out_of_sync.contains(&follower) {
            let still_behind = earlier.filter(|_| !position.has_caught_up);
            let behind_since = still_behind.map_or(now, |it| it.behind_since);
            let state = Observed {
                position,
                behind_since,
            };
            observed.insert(follower, state);
            totals.groups.push(group);
            totals.behind_for = totals.behind_for.max(now - behind_since);
            totals.is_overtaken |= leader.overtaken_followers().contains(&replica);
        }
        targets.push(Target {
            follower,
            leader,
            position,
            earlier: earlier.map(|it| it.position),
        });
    }
    for (follower @ (group, replica), backlog) in read_backlogs(targets).await {
        let totals = totals.entry(replica.broker).or_default();
        totals.backlog.copied_bytes += backlog.copied_bytes;
        totals.backlog.written_bytes += backlog.written_bytes;
        if out_of_sync.contains(&follower) {
            totals.backlog.bytes += backlog.bytes;
            if raft.is_throttled(group, replica.broker) {
                totals.throttled_bytes += backlog.bytes;
            }
        }
    }
    totals
}

/// Omits a log that cannot be read. Its repair is reported elsewhere.
async fn read_backlogs(targets: Vec<Target>) -> Vec<(Follower, Backlog)> {
    let never_blocks = targets.iter().all(|it| it.leader.log().never_blocks());
    let read = blocking::run(never_blocks, move || {
        targets.iter().filter_map(read_backlog).collect()
    });
    read.await.unwrap_or_default()
}

fn read_backlog(target: &Target) -> Option<(Follower, Backlog)> {
    let leader = &target.leader;
    let backlog = leader.backlog_blocking(target.position, target.earlier);
    Some((target.follower, backlog.ok()?))
}
