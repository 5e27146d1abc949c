//! Ensures that a catalog contains the schema of each of its records.
//!
//! A schema is registered before any record uses it. An upload of `__schemas` that begins after the
//! other leaders have reported their manifests therefore has all schemas of those records. If that
//! upload does not complete, the round discards the other reports, as if their leaders were
//! offline. After 2 intervals the records are backed up anyway, so that one offline partition does
//! not stop the backup. The catalog is then flagged as possibly lacking schemas, and a restore
//! rejects it without `--skip-missing`. A mirror copies records before their schemas, so it sets
//! the same flag.
//!
//! A consistent point, the history and a point-in-time restore only select among records that some
//! catalog had, and ids are never reused, so they need no earlier state of `__schemas`.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_metadata::schemas_topic::{self, is_registry};
use drave_metadata::state::image::{Image, Topic};
use drave_metadata::state::topic_configs::tiering::is_tiered;
use tokio::time::Instant;

use super::cut::Round;
use super::leaders::{self, Report};
use super::offsets::CALL_TIMEOUT;
use crate::catalog::{Catalog, GRACE_INTERVALS};

/// Whether a topic is uploaded even without backup, because tiered records need its schemas.
pub(crate) fn accompanies_tiered_topics(image: &Image, topic: &Topic) -> bool {
    is_registry(&topic.name, &topic.configs) && has_tiered_topic(image)
}

fn has_tiered_topic(image: &Image) -> bool {
    image.topics.values().any(|it| is_tiered(&it.configs))
}

/// The Raft group of `__schemas`, unless a round leaves the topic out.
pub(super) fn group_in(image: &Image) -> Option<u64> {
    let topic = schemas_topic::find(image)?;
    let placement = topic.partitions.first()?;
    (!image.remote.is_restoring(&topic.name, topic.id)).then_some(placement.group)
}

/// Uploads the schemas of the reported records, and replaces the report of `__schemas`. Returns
/// whether the reports now include those schemas.
pub(super) async fn upload(
    round: &Round<'_>,
    reports: &mut BTreeMap<u64, Report>,
    has_backup: bool,
    wait: Duration,
) -> bool {
    let (remote, image) = (round.remote, round.image);
    if !has_backup && !has_tiered_topic(image) {
        return true;
    }
    let Some(group) = group_in(image) else {
        // The first registration, or the end of a restore, can have occurred during the round.
        let is_current = remote.metadata.catch_up(CALL_TIMEOUT).await.is_ok();
        return is_current && group_in(&remote.metadata.image()).is_none();
    };
    // Only the later high watermark may mark the entry as complete.
    if let Some(earlier) = reports.get_mut(&group) {
        earlier.high_watermark = None;
    }
    let Some(mut report) = leaders::collect_one(remote, group, wait).await else {
        return false;
    };
    let is_complete = report.is_flushed();
    report.high_watermark.take_if(|_| !has_backup);
    reports.insert(group, report);
    is_complete
}

/// Whether a round's catalog may lack schemas. If the round's records are held back, the catalog
/// keeps the records of the previous catalog.
pub(super) fn may_lack(previous: Option<&Catalog>, is_held_back: bool, has_schemas: bool) -> bool {
    if is_held_back {
        previous.is_some_and(|it| it.may_lack_schemas)
    } else {
        !has_schemas
    }
}

/// The rounds in a row whose schemas were not uploaded.
#[derive(Default)]
pub(super) struct Lag {
    since: Option<Instant>,
}

impl Lag {
    /// Records the outcome of a round's upload. Returns whether the other records must wait.
    pub(super) fn holds_back(&mut self, is_complete: bool, now: Instant, interval_ms: u64) -> bool {
        self.since = (!is_complete).then(|| self.since.unwrap_or(now));
        let grace = Duration::from_millis(interval_ms.saturating_mul(GRACE_INTERVALS));
        self.since.is_some_and(|since| now - since < grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::catalog;

    #[test]
    fn may_lack_schemas_is_set_after_the_grace_period_and_cleared_by_a_schema_upload() {
        let mut previous = catalog(1, 0..10);
        for (is_held_back, has_schemas, expected) in [
            (true, false, false),
            (false, false, true),
            // A new controller begins another grace period.
            (true, false, true),
            (false, true, false),
        ] {
            previous.may_lack_schemas = may_lack(Some(&previous), is_held_back, has_schemas);
            assert_eq!(previous.may_lack_schemas, expected);
        }
    }

    #[test]
    fn records_wait_for_their_schemas_for_2_intervals() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        for (ms, is_complete, expected) in [
            (0, true, false),
            (5_000, false, true),
            (6_999, false, true),
            (7_000, false, false),
            (9_000, false, false),
            (9_500, true, false),
            (10_000, false, true),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(lag.holds_back(is_complete, now, 1_000), expected, "{ms}");
        }
    }
}
