//! Reads the records after a backup's consistent point, for the account of each choice of point.
//!
//! There can be many such records. Each query continues the broker's scan for a short time, and the
//! client repeats the query until the scan has ended.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use drave_api::restore::{self, Choice, Count, Discarded, Preview};
use drave_metadata::audit_topic::AUDIT_TOPIC;
use drave_metadata::state::account::{Account, Cause, Row};
use drave_partition::tiers::manifest::ChainKind;
use drave_protocol::batches::Batches;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::source::{locate, source_url};
use super::tally::Tally;
use super::walk::Walk;
use super::{account, current_image, gaps, unavailable};
use crate::Remote;
use crate::backup::repeated_input::{manifests, positions};
use crate::bucket::Bucket;
use crate::catalog::{Catalog, PartitionBackup, round_of};
use crate::error::RemoteError;

/// The time after which a query begins no further read.
const QUERY_TIME: Duration = Duration::from_secs(1);
/// A scan that no query has continued for this long is outdated.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of partitions that are read concurrently, one block at a time.
const PARTITIONS_MAX: usize = 16;

/// A preview, which has ended if it has no tails.
pub(super) struct Scan {
    /// The URL, and whether the backup from before its adoption is read.
    source: (String, bool),
    continued: Instant,
    bucket: Arc<Bucket>,
    tails: Vec<Tail>,
    consistent: Account,
    latest: Account,
    discarded: Discarded,
}

/// The end of a partition, from its first transaction that a restore may abort.
struct Tail {
    topic: String,
    backup: PartitionBackup,
    /// The offsets that are left to read.
    offsets: Range<i64>,
    tally: Tally,
    /// The offsets after the point that no catalog has kept.
    deleted: Vec<Range<i64>>,
    /// Whether a missing or corrupt object was skipped.
    is_partial: bool,
}

pub(super) async fn describe(
    remote: &Remote,
    from: Option<String>,
    before_adoption: bool,
) -> Result<Preview, RemoteError> {
    let source = (source_url(remote, from.as_deref())?, before_adoption);
    let (image, mut slot) = (
        current_image(remote).await?,
        remote.restore.preview.lock().await,
    );
    if image.remote.active_restore().is_some() || image.topics.keys().any(|it| it != AUDIT_TOPIC) {
        return Ok(Preview::NoChoice);
    }
    slot.take_if(|it| {
        it.source != source || it.tails.is_empty() || it.continued.elapsed() > IDLE_MAX
    });
    let scan = match &mut *slot {
        Some(scan) => scan,
        empty => {
            let choice = Choice {
                before_adoption,
                ..Choice::default()
            };
            let (_, catalog) = locate(remote, &image, &source.0, choice).await?;
            empty.insert(Scan::new(remote, source, &catalog))
        }
    };
    Ok(if scan.advance().await? {
        Preview::Ready(scan.result().into())
    } else {
        Preview::Reading
    })
}

/// Returns the account of a restore of the whole cluster. Repeats the preview if another broker or
/// process has made it.
pub(super) async fn account_of(
    remote: &Remote,
    source: (String, bool),
    catalog: &Catalog,
    latest: bool,
) -> Result<Account, RemoteError> {
    let mut slot = remote.restore.preview.lock().await;
    slot.take_if(|it| it.source != source || it.discarded.catalog != Some(catalog.id));
    let scan = slot.get_or_insert_with(|| Scan::new(remote, source, catalog));
    if !scan.advance().await? {
        return Err(unavailable("the records are still being counted"));
    }
    Ok(if latest {
        scan.latest.clone()
    } else {
        scan.consistent.clone()
    })
}

impl Scan {
    fn new(remote: &Remote, source: (String, bool), catalog: &Catalog) -> Scan {
        let mut tails = Vec::new();
        for topic in catalog.restorable_topics() {
            tails.extend(topic.partitions.iter().map(|it| Tail::of(&topic.name, it)));
        }
        let has_point = tails.iter().any(|it| it.backup.point.is_some());
        let mut sources = catalog.sources.clone();
        sources.retain(|_, url| source_url(remote, Some(url)).is_ok());
        sources.extend(catalog.origins.iter().map(|it| (*it, source.0.clone())));
        Scan {
            source,
            continued: Instant::now(),
            bucket: remote.bucket.with_sources(sources),
            tails,
            consistent: account::of_cluster(catalog, true),
            latest: account::of_cluster(catalog, false),
            discarded: Discarded {
                catalog: Some(catalog.id),
                backup_at_ms: catalog.taken_at_ms,
                point_at_ms: has_point.then(|| catalog.point_at_ms()),
                ..Discarded::default()
            },
        }
    }

    fn result(&self) -> Discarded {
        let sum = |account: &Account, causes: &[Cause]| {
            let rows = account
                .rows()
                .iter()
                .filter(|it| causes.contains(&it.cause));
            rows.fold(0, |sum: u64, it| {
                sum.saturating_add(it.lost.max(it.repeated))
            })
        };
        let count = |records: u64| Count {
            records,
            transactions: records.min(1),
        };
        let has = |cause| self.consistent.rows().iter().any(|it| it.cause == cause);
        let deleted = [Cause::InputDeleted, Cause::DeletedAfterPoint];
        Discarded {
            consistent: self.consistent.clone(),
            latest: self.latest.clone(),
            committed: count(sum(&self.consistent, &[Cause::AfterPoint])),
            open: count(sum(&self.consistent, &[Cause::OpenTransaction])),
            deleted_input_at_point: sum(&self.consistent, &deleted),
            deleted_input_at_end: sum(&self.latest, &deleted),
            new_group_input: sum(&self.consistent, &[Cause::Rewound]),
            has_earlier_point: has(Cause::BeforeAdoption),
            is_partial: has(Cause::MissingRecords),
            ..self.discarded
        }
    }

    /// Returns whether the scan has ended.
    async fn advance(&mut self) -> Result<bool, RemoteError> {
        let deadline = Instant::now() + QUERY_TIME;
        while !self.tails.is_empty() && Instant::now() < deadline {
            let first = self.tails.len().saturating_sub(PARTITIONS_MAX);
            let mut reads = Vec::new();
            for tail in &mut self.tails[first..] {
                reads.push(tail.read(&self.bucket, deadline));
            }
            let outcomes = join_all(reads).await;
            self.continued = Instant::now();
            for tail in self.tails.extract_if(first.., |it| it.offsets.is_empty()) {
                self.consistent.extend(tail.rows(true));
                self.latest.extend(tail.rows(false));
            }
            outcomes.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(self.tails.is_empty())
    }
}

impl Tail {
    fn of(topic: &str, backup: &PartitionBackup) -> Tail {
        let (manifests, point) = (manifests(backup, true), backup.point.as_ref());
        let stable_end = backup.manifest.end(ChainKind::Stable);
        let start = point.map_or(stable_end, |it| it.stable_offset.min(stable_end));
        // After a compaction, the point is restored from its own manifest alone.
        let compacted = point.filter(|it| round_of(&backup.manifest) > it.round);
        let restored = compacted.and_then(|it| it.manifest.as_ref());
        Tail {
            offsets: start.max(manifests[0].start_offset)..backup.manifest.end(ChainKind::Unstable),
            topic: topic.to_owned(),
            backup: backup.clone(),
            tally: Tally::new(
                point.map_or(i64::MAX, |it| it.end_offset),
                restored.map_or(i64::MAX, |it| it.end(ChainKind::Unstable)),
            ),
            deleted: Vec::new(),
            is_partial: false,
        }
    }

    fn rows(&self, to_point: bool) -> Vec<Row> {
        let row = |cause| Row::new(Some(&self.topic), None, cause);
        let mut rows = vec![
            row(Cause::OpenTransaction).lost(self.tally.open.values().sum()),
            row(Cause::MissingRecords).unknown(self.is_partial),
        ];
        let start = manifests(&self.backup, to_point)[0].start_offset;
        let (mut end, mut deleted) = (self.offsets.end, &self.deleted[..0]);
        if to_point {
            rows.push(row(Cause::AfterPoint).lost(self.tally.committed));
            (end, deleted) = (end.min(self.tally.restored_end), &self.deleted[..]);
        }
        for it in positions(&self.backup, to_point) {
            rows.extend(account::of_group(&self.topic, &it, start..end, deleted));
        }
        rows
    }

    /// Reads at least one block.
    async fn read(&mut self, bucket: &Bucket, deadline: Instant) -> Result<(), RemoteError> {
        let manifests = Vec::from_iter(manifests(&self.backup, true).into_iter().map(|it| &**it));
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
                Err(gap) => {
                    *next = gap.offsets.end.max(*next);
                    self.is_partial |= gap.cause != restore::Cause::Deleted;
                    if !gaps::is_loss(&gap, self.tally.point_end) {
                        self.deleted.push(gap.offsets);
                    }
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
