//! Keeps a catalog consistent for applications that delete their input once they have processed it,
//! as Kafka Streams does with repartition topics.
//!
//! A catalog must have either such an input record or its output. The output precedes the deletion,
//! so it is part of any flush that begins after a leader has reported the deletion.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_partition::tiers::manifest::ChainKind;
use tokio::time::Instant;

use super::leaders::{self, Report};
use crate::Remote;

const REPEATS_MAX: usize = 2;

/// Flushes again if a partition has deleted records at or after its offset in `unprocessed`. Both
/// maps are keyed by Raft group. The first flush began at `started`.
pub(super) async fn flush_output(
    remote: &Remote,
    reports: &mut BTreeMap<u64, Report>,
    unprocessed: &BTreeMap<u64, i64>,
    started: Instant,
    wait: Duration,
) {
    let is_purged = |group: &u64, report: &Report| {
        unprocessed
            .get(group)
            .is_some_and(|offset| report.manifest.start_offset > *offset)
    };
    let is_behind = |it: &Report| it.high_watermark > Some(it.manifest.end(ChainKind::Unstable));
    // Another wait for lagging uploads would delay the backup of all other partitions.
    if !reports.iter().any(|(group, it)| is_purged(group, it)) || reports.values().any(is_behind) {
        return;
    }
    for repeat in 1..=REPEATS_MAX {
        let groups = reports.keys().copied().collect();
        let later = leaders::collect(remote, groups, Some(wait)).await;
        for (_, stale) in reports.iter_mut().filter(|it| !later.contains_key(it.0)) {
            // Marks the partition's backup as incomplete.
            stale.high_watermark = None;
        }
        let (purged_again, settled): (Vec<_>, Vec<_>) =
            later.into_iter().partition(|(group, it)| {
                let start_before = reports.get(group).map(|it| it.manifest.start_offset);
                is_purged(group, it) && Some(it.manifest.start_offset) > start_before
            });
        reports.extend(settled);
        if purged_again.is_empty() || repeat == REPEATS_MAX || started.elapsed() > wait {
            // The earlier reports of these partitions still include the input.
            return;
        }
        reports.extend(purged_again);
    }
}
