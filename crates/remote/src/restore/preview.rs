//! Reads the records after a backup's consistent point, to show what each choice of point discards.
//!
//! There can be many such records. Each query continues the broker's scan for a short time, and the
//! client repeats the query until the scan has ended.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::audit_topic::AUDIT_TOPIC;
use drave_metadata::restore_api::{Cause, Choice, Discarded, Gap, Preview};
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use drave_protocol::batches::Batches;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::tally::{Tally, Transactions};
use super::walk::Walk;
use super::{current_image, plan, restored_ids, rewinds_predecessor};
use crate::Remote;
use crate::backup::repeated_input::{manifests, positions};
use crate::bucket::Bucket;
use crate::catalog::{self, Catalog, PartitionBackup, round_of};
use crate::error::RemoteError;

/// The time after which a query begins no further read.
const QUERY_TIME: Duration = Duration::from_secs(1);
/// A scan that no query has continued for this long is outdated.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of partitions that are read concurrently, one block at a time.
const PARTITIONS_MAX: usize = 16;

/// A preview in progress.
pub(super) struct Scan {
    /// The URL, and whether the backup from before its adoption is read.
    source: (String, bool),
    continued: Instant,
    bucket: Arc<Bucket>,
    tails: Vec<Tail>,
    committed: Transactions,
    open: Transactions,
    discarded: Discarded,
}

/// The end of a partition, from its first transaction that a restore may abort.
struct Tail {
    manifests: Vec<Arc<Manifest>>,
    /// The offsets that are left to read.
    offsets: Range<i64>,
    tally: Tally,
    /// The lowest offset at which a group resumes after a restore to the point.
    unread_offset: i64,
    /// The number of later offsets that no catalog has kept.
    deleted_input: u64,
    /// Whether a missing or corrupt object was skipped.
    is_partial: bool,
}

pub(super) async fn describe(
    remote: &Remote,
    from: Option<String>,
    before_adoption: bool,
) -> Result<Preview, RemoteError> {
    let source = (plan::source_url(remote, from.as_deref())?, before_adoption);
    let (image, mut slot) = (
        current_image(remote).await?,
        remote.restore.preview.lock().await,
    );
    if image.remote.active_restore().is_some() || image.topics.keys().any(|it| it != AUDIT_TOPIC) {
        return Ok(Preview::NoChoice);
    }
    slot.take_if(|it| it.source != source || it.continued.elapsed() > IDLE_MAX);
    let scan = match &mut *slot {
        Some(scan) => scan,
        empty => {
            let choice = Choice {
                before_adoption,
                ..Choice::default()
            };
            let (_, catalog) = plan::locate(remote, &image, &source.0, choice).await?;
            match Scan::new(remote, source, &catalog) {
                Some(scan) => empty.insert(scan),
                None => return Ok(Preview::NoChoice),
            }
        }
    };
    let outcome = scan.advance().await;
    scan.continued = Instant::now();
    outcome?;
    Ok(match slot.take_if(|it| it.tails.is_empty()) {
        Some(scan) => Preview::Ready(Discarded {
            committed: scan.committed.count(),
            open: scan.open.count(),
            ..scan.discarded
        }),
        None => Preview::Reading,
    })
}

/// The number of offsets between the slowest group and the start of the restored log. Abandoned
/// groups lose nothing. If the point has no start offset, a warning only names the new groups.
fn deleted_input(backup: &PartitionBackup, to_point: bool) -> u64 {
    let start = manifests(backup, to_point)[0].start_offset;
    let mut groups = positions(backup, to_point);
    let has_start = (backup.point.as_ref()).is_some_and(|it| it.start_offset.is_some());
    groups.retain(|it| (has_start || !it.is_new) && !it.is_abandoned(start));
    let missing = groups.iter().map(|it| (start - it.offset).max(0) as u64);
    missing.max().unwrap_or(0)
}

/// The number of offsets that a group without an offset at the point reads again. The group may have
/// skipped them before, or their output may have been imported.
fn new_group_input(backup: &PartitionBackup) -> u64 {
    let start = manifests(backup, true)[0].start_offset;
    let new = positions(backup, true).into_iter().filter(|it| it.is_new);
    let repeated = new.map(|it| (it.newest_offset - start).max(0) as u64);
    repeated.max().unwrap_or(0)
}

impl Scan {
    /// Returns `None` if the backup has no transactions.
    fn new(remote: &Remote, source: (String, bool), catalog: &Catalog) -> Option<Scan> {
        let ids = restored_ids(catalog);
        let partitions = ids.iter().flat_map(|id| &catalog.topics[id].partitions);
        let has_point = partitions.clone().any(|it| it.point.is_some());
        if !has_point && catalog.transactions == catalog::Transactions::Unused {
            return None;
        }
        let deleted = |to_point| {
            let each = partitions.clone().map(|it| deleted_input(it, to_point));
            each.fold(0, u64::saturating_add)
        };
        let mut sources = catalog.sources.clone();
        sources.retain(|_, url| plan::source_url(remote, Some(url)).is_ok());
        sources.extend(catalog.origins.iter().map(|it| (*it, source.0.clone())));
        Some(Scan {
            source,
            continued: Instant::now(),
            bucket: remote.bucket.with_sources(sources),
            tails: partitions.clone().map(Tail::of).collect(),
            committed: Transactions::default(),
            open: Transactions::default(),
            discarded: Discarded {
                catalog: Some(catalog.id),
                backup_at_ms: catalog.taken_at_ms,
                point_at_ms: has_point.then(|| catalog.point_at_ms()),
                deleted_input_at_point: deleted(true),
                deleted_input_at_end: deleted(false),
                new_group_input: partitions.map(new_group_input).fold(0, u64::saturating_add),
                has_earlier_point: rewinds_predecessor(catalog),
                ..Discarded::default()
            },
        })
    }

    async fn advance(&mut self) -> Result<(), RemoteError> {
        let deadline = Instant::now() + QUERY_TIME;
        while !self.tails.is_empty() && Instant::now() < deadline {
            let first = self.tails.len().saturating_sub(PARTITIONS_MAX);
            let mut reads = Vec::new();
            for tail in &mut self.tails[first..] {
                reads.push(tail.read(&self.bucket, deadline));
            }
            let outcomes = join_all(reads).await;
            for tail in self.tails.extract_if(first.., |it| it.offsets.is_empty()) {
                let deleted = &mut self.discarded.deleted_input_at_point;
                *deleted = deleted.saturating_add(tail.deleted_input);
                self.discarded.is_partial |= tail.is_partial;
                tail.tally.finish(&mut self.committed, &mut self.open);
            }
            outcomes.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }
}

impl Tail {
    fn of(backup: &PartitionBackup) -> Tail {
        let (manifests, point) = (manifests(backup, true), backup.point.as_ref());
        let stable_end = backup.manifest.end(ChainKind::Stable);
        let start = point.map_or(stable_end, |it| it.stable_offset.min(stable_end));
        // After a compaction, the point is restored from its own manifest alone.
        let compacted = point.filter(|it| round_of(&backup.manifest) > it.round);
        let restored = compacted.and_then(|it| it.manifest.as_ref());
        let groups = positions(backup, true);
        Tail {
            offsets: start.max(manifests[0].start_offset)..backup.manifest.end(ChainKind::Unstable),
            manifests: manifests.into_iter().cloned().collect(),
            tally: Tally::new(
                point.map_or(i64::MAX, |it| it.end_offset),
                restored.map_or(i64::MAX, |it| it.end(ChainKind::Unstable)),
            ),
            unread_offset: groups.iter().map(|it| it.offset).min().unwrap_or(i64::MAX),
            deleted_input: 0,
            is_partial: false,
        }
    }

    /// Reads at least one block.
    async fn read(&mut self, bucket: &Bucket, deadline: Instant) -> Result<(), RemoteError> {
        let manifests = Vec::from_iter(self.manifests.iter().map(|it| &**it));
        let mut walk = Walk::new(bucket, &manifests, self.offsets.clone());
        while let Some(part) = walk.next().await? {
            let next = &mut self.offsets.start;
            match part {
                Ok(node) => {
                    let batches = match bucket.block(&node).await {
                        Err(error) if error.is_corruption() => None,
                        block => Some(block?.batches.clone()),
                    };
                    self.is_partial |= batches.is_none();
                    for batch in Batches::of(&batches.unwrap_or_default()) {
                        let end = batch.base_offset().saturating_add(batch.offset_count());
                        if end > *next && batch.base_offset() < node.offsets.end {
                            self.tally.observe(&batch);
                            *next = end;
                        }
                    }
                    *next = node.offsets.end.max(*next);
                }
                Err(Gap {
                    cause: Cause::Object(_),
                    offsets,
                }) => (self.is_partial, *next) = (true, offsets.end.max(*next)),
                Err(gap) => {
                    let unread = gap.offsets.end - gap.offsets.start.max(self.unread_offset);
                    self.deleted_input += unread.max(0) as u64;
                    *next = gap.offsets.end.max(*next);
                }
            }
            if Instant::now() >= deadline {
                return Ok(());
            }
        }
        self.offsets.start = self.offsets.end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Point;
    use crate::catalog::samples::manifest;

    #[test]
    fn only_groups_that_were_reading_skip_deleted_records() {
        let group = |offset: i64| ("group".to_owned(), offset);
        for (start_offset, at_point, newest, expected) in [
            (Some(0), Some(5), 5, [0, 0]),
            (None, None, 110, [0, 0]),
            (Some(100), None, 110, [0, 0]),
            (Some(97), None, 110, [3, 0]),
            (None, Some(99), 110, [1, 0]),
            (Some(0), Some(90), 95, [10, 5]),
        ] {
            let backup = PartitionBackup {
                manifest: manifest(100..120),
                share_offsets: vec![group(newest)],
                point: Some(Point {
                    share_offsets: Vec::from_iter(at_point.map(group)),
                    start_offset,
                    ..Point::default()
                }),
                ..PartitionBackup::default()
            };
            assert_eq!([true, false].map(|it| deleted_input(&backup, it)), expected);
            let repeated = if at_point.is_none() { 10 } else { 0 };
            assert_eq!(new_group_input(&backup), repeated);
        }
    }
}
