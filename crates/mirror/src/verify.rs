//! Compares a mirrored partition with its source, one range of offsets at a time.
//!
//! Identical batches are not decompressed. All others are compared by the digests of their records,
//! because each cluster compacts on its own schedule. If a record is missing on one side, the
//! client also has the partition's [`keys`] compared.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use drave_api::mirror::{Difference, Problem, ProblemKind, Verified, VerifiedKeys};
use drave_client::Connection;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::mirror_changes::MirrorError;
use drave_metadata::state::mirrors::{Mirror, MirroredTopic};
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::registry::TopicHandle;
use drave_protocol::batch_layout::PATCHED_BYTES;
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::record_digests;
use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::keys::{self, Keys, end_of};
use crate::limits::MIRROR_COMPARED_BYTES;
use crate::records::throttle::RateLimit;
use crate::source::{self, Bound, Layout, Remote};
use crate::status::partition_status;
use crate::{Mirroring, problems};

/// A query returns after this long, and the client continues with another query.
const QUERY_TIME: Duration = Duration::from_secs(2);

/// Reads this cluster's remote tier. The result is `None` if the offset is not there.
type ReadTier<'a> =
    dyn Fn(Arc<Partition>, ReadRange) -> BoxFuture<'a, Option<io::Result<Records>>> + Sync + 'a;

/// The records that compaction may have removed, in the source and in this cluster.
#[derive(Clone, Copy)]
struct Compacted {
    in_source: bool,
    here_before: i64,
}

impl Mirroring {
    /// Compares a partition that this broker leads with its source, from offset `from` on.
    pub fn verify<'a>(
        &'a self,
        name: &'a str,
        topic: &'a str,
        index: i32,
        from: i64,
        read_tier: &'a ReadTier<'a>,
    ) -> BoxFuture<'a, Result<Verified, Refusal>> {
        Box::pin(async move {
            let mirror = self.mirror(name)?;
            let (mirrored, known, replica) = self.led_copy(name, topic, index)?;
            let ended = replica
                .view
                .read()
                .import
                .as_ref()
                .and_then(|it| Some(it.ended.as_ref()?.offset));
            let end = ended.unwrap_or(i64::MAX).min(replica.view.high_watermark());
            let start = from.max(replica.view.log_start_offset());
            let mut verified = Verified {
                start,
                next: start,
                end,
                ..Verified::default()
            };
            let status = partition_status(
                &replica,
                &mirrored.state,
                self.progress_of(&mirror).of(&replica),
                0,
            );
            let compared = async {
                if let Some(problem) = status.problem.filter(|it| it.kind.stops()) {
                    verified.next = end;
                    return Err(problem);
                }
                let source = self.client(name, &mirror).await?;
                let layout = Layout::read(&source, Some(&[topic])).await?;
                let remote = layout.find(topic, mirrored.source_id, index, end)?;
                if layout.topics[topic].partitions.len() > known.partitions.len() {
                    return Err(problems::more_partitions(topic));
                }
                let leader = source.broker(remote.leader).await.map_err(problems::of)?;
                let is_compacted = known.settings.compaction.is_some();
                let bound = ended.map_or(Bound::End, |_| Bound::LogEnd);
                let source_end = source::offset(&leader, &remote, bound).await?;
                let source_start = source::offset(&leader, &remote, Bound::Start).await?;
                if ended.is_none() {
                    let first = from.max(source_start);
                    verified.end = end.max(source_end);
                    if first < start && source_end >= end {
                        verified.next = first;
                        return Err(problems::diverged(format!(
                            "the copy starts at offset {start}"
                        )));
                    }
                    if source_start > replica.view.log_end()
                        && end > 0
                        && !mirrored.state.is_first(index)
                    {
                        verified.next = end;
                        return Err(problems::records_deleted(end, source_start));
                    }
                }
                verified.start = start.max(source_start);
                verified.next = verified.start;
                self.compare_ranges(
                    (&leader, &remote),
                    (&replica, read_tier),
                    is_compacted,
                    (source_end, end),
                    &mut verified,
                )
                .await?;
                // The client waits for a running mirror to copy the rest.
                if verified.difference.is_none() && verified.next >= end && source_end > end {
                    if ended.is_some() {
                        return Err(problems::late_writes(topic, index, end, source_end - end));
                    } else if mirror.is_paused {
                        return Err(problems::conflict(
                            format!("the copy ends at offset {end} of {source_end}"),
                            "resume the mirror",
                        ));
                    }
                }
                Ok(())
            };
            match compared.await {
                Ok(()) => {}
                Err(problem) if problem.kind.stops() => {
                    verified.difference = Some(Difference {
                        offset: verified.next,
                        reason: problem.to_string(),
                    });
                }
                Err(problem) => {
                    let error = match problem.kind {
                        ProblemKind::SourceUnavailable => ResponseError::NetworkException,
                        _ => ResponseError::UnknownServerError,
                    };
                    return Err(Refusal::new(error, problem.to_string()));
                }
            }
            Ok(verified)
        })
    }

    /// Reports on the comparison of a partition's keys, which outlasts a query. Starts a new
    /// comparison unless `is_continued` is set and one exists.
    pub fn verify_keys(
        self: &Arc<Self>,
        name: &str,
        topic: &str,
        index: i32,
        is_continued: bool,
    ) -> Result<VerifiedKeys, Refusal> {
        let mirror = self.mirror(name)?;
        let (mirrored, _, replica) = self.led_copy(name, topic, index)?;
        let group = replica.group();
        let progress = self.progress_of(&mirror);
        let mut comparisons = progress.verified_keys.lock().unpoisoned();
        if !is_continued {
            comparisons.remove(&group);
        }
        let comparison = comparisons.entry(group).or_default();
        if comparison.is_empty() {
            let broker = self.clone();
            comparison.spawn(broker.deleted_key(
                name.to_owned(),
                mirror,
                mirrored.source_id,
                replica,
            ));
        }
        let Some(joined) = comparison.try_join_next() else {
            return Ok(VerifiedKeys::Running);
        };
        comparisons.remove(&group);
        match joined.map_err(problems::local).flatten() {
            Ok(None) => Ok(VerifiedKeys::Equal),
            Ok(Some(offset)) => Ok(VerifiedKeys::Different(Difference {
                offset,
                reason: problems::tombstone_removed(offset).to_string(),
            })),
            // After a retriable error, the client would start new comparisons without end.
            Err(problem) => Err(Refusal::new(
                ResponseError::UnknownServerError,
                problem.to_string(),
            )),
        }
    }

    /// Returns the offset of a copied record whose key the source has deleted.
    async fn deleted_key(
        self: Arc<Self>,
        name: String,
        mirror: Arc<Mirror>,
        source_id: Uuid,
        replica: Arc<Partition>,
    ) -> Result<Option<i64>, Problem> {
        let source = self.client(&name, &mirror).await?;
        let topic = replica.topic.as_str();
        let layout = Layout::read(&source, Some(&[topic])).await?;
        let remote = layout.find(topic, source_id, replica.index, replica.view.log_end())?;
        let unlimited = RateLimit::new(None);
        match keys::compare(&self, &source, &remote, &replica, &unlimited).await? {
            Keys::Equal { .. } => Ok(None),
            Keys::Deleted { offset } => Ok(Some(offset)),
        }
    }

    /// Looks up a partition of the mirror `name` that this broker leads, with its topic.
    fn led_copy(
        &self,
        name: &str,
        topic: &str,
        index: i32,
    ) -> Result<(MirroredTopic, Arc<TopicHandle>, Arc<Partition>), Refusal> {
        let registry = self.partitions.registry();
        let unknown = || MirrorError::UnknownTopic(topic.to_owned());
        let mirrored = registry.image().mirrors.topics.get(topic);
        let mirrored = mirrored
            .filter(|it| it.mirror == name)
            .ok_or_else(unknown)?;
        let known = registry.by_id(&mirrored.id).ok_or_else(unknown)?;
        let led = known.partition(index).ok_or_else(unknown)?.leader();
        let (replica, _) =
            led.map_err(|error| Refusal::new(error, "this broker is not the leader"))?;
        Ok((mirrored.clone(), Arc::clone(known), replica))
    }

    /// Identifies a source topic without an id by comparing its oldest records in `offsets`.
    pub(crate) async fn has_common_records(
        &self,
        (leader, remote): (&Connection, &Remote),
        replica: &Arc<Partition>,
        offsets: Range<i64>,
    ) -> Result<bool, Problem> {
        let mut fetched =
            source::fetch(leader, &[(remote, offsets.start)], MIRROR_COMPARED_BYTES, 0).await?;
        let mut data = fetched.partitions.remove(0).unwrap_or_default();
        remote.check(data.error_code)?;
        self.convert(&mut data).await?;
        let theirs = data.records.filter(|it| !it.is_empty());
        let theirs =
            theirs.ok_or_else(|| problems::unavailable("the source has returned no records"))?;
        let first = Batches::of(&theirs).find(|it| it.record_count() > 0 && !it.is_control());
        let Some(offset) = first
            .map(|it| it.base_offset().max(offsets.start))
            .filter(|it| *it < offsets.end)
        else {
            return Ok(false);
        };
        let replica = replica.clone();
        let compared = self.partitions.run_blocking(move || {
            let range = ReadRange {
                offset,
                bytes_max: MIRROR_COMPARED_BYTES,
                at_least_one: true,
                isolation: Isolation::ReadUncommitted,
            };
            let (ours, mut counts) = (
                replica.log.read(range)?.chunks.concat(),
                Verified::default(),
            );
            let compacted = Compacted {
                in_source: true,
                here_before: i64::MAX,
            };
            Ok(compare(
                [&theirs, &ours],
                offset..offsets.end,
                compacted,
                &mut counts,
            )
            .is_ok()
                && counts.equal_records > 0)
        });
        compared.await.map_err(problems::local)
    }

    async fn compare_ranges(
        &self,
        (leader, remote): (&Connection, &Remote),
        (replica, read_tier): (&Arc<Partition>, &ReadTier<'_>),
        in_source: bool,
        (source_end, copied_end): (i64, i64),
        verified: &mut Verified,
    ) -> Result<(), Problem> {
        let started = Instant::now();
        while verified.next < copied_end
            && verified.difference.is_none()
            && started.elapsed() < QUERY_TIME
        {
            let offset = verified.next;
            if offset >= source_end {
                return Err(problems::truncated(source_end, verified.end));
            }
            let mut fetched = source::fetch(
                leader,
                &[(remote, offset)],
                MIRROR_COMPARED_BYTES,
                source::FETCH_WAIT_MS,
            )
            .await?;
            sleep(fetched.throttle.min(5 * QUERY_TIME)).await;
            // After a deletion on either side, the next query starts at the new log start offset.
            let is_retained = |code| code != ResponseError::OffsetOutOfRange.code();
            let Some(mut data) = fetched
                .partitions
                .remove(0)
                .filter(|it| is_retained(it.error_code))
            else {
                break;
            };
            remote.check(data.error_code)?;
            self.convert(&mut data).await?;
            let theirs = data.records.unwrap_or_default();
            let Some(end) = end_of(&theirs).filter(|end| *end > offset) else {
                // The source may be loading tiered records. An error would discard the progress.
                if fetched.throttle.is_zero() && offset == verified.start {
                    return Err(problems::no_records(offset, source_end));
                }
                break;
            };
            let range = ReadRange {
                offset,
                bytes_max: 2 * MIRROR_COMPARED_BYTES,
                at_least_one: true,
                isolation: Isolation::ReadUncommitted,
            };
            // A slow download continues, and the next query finds it in the cache.
            let Ok(tiered) = timeout(QUERY_TIME, read_tier(replica.clone(), range)).await else {
                break;
            };
            let tiered = tiered.transpose().map_err(problems::remote_tier)?;
            let (replica, mut result) = (replica.clone(), verified.clone());
            let compared = self.partitions.run_blocking(move || {
                let ours = tiered.map_or_else(|| replica.log.read(range), Ok)?;
                let ours = ours.chunks.concat();
                let sparse_end = replica.view.read().import.as_ref().map(|it| it.sparse_end);
                // The source's replicas also compact independently of each other.
                let prefix_end = replica.log.prefix().end.base_offset.0;
                let here_before = prefix_end.max(sparse_end.filter(|_| in_source).unwrap_or(0));
                result.next = end.min(end_of(&ours).unwrap_or(offset)).min(copied_end);
                let compacted = Compacted {
                    in_source,
                    here_before,
                };
                result.difference = compare(
                    [&theirs, &ours],
                    offset..result.next,
                    compacted,
                    &mut result,
                )
                .err();
                Ok(result)
            });
            match compared.await {
                Ok(result) => *verified = result,
                Err(ReadError::OutOfRange { .. }) => break,
                Err(error) => return Err(problems::local(error)),
            }
        }
        Ok(())
    }
}

/// Compares the source's batches with the local ones within `range`, and counts their records.
fn compare(
    sides: [&[u8]; 2],
    range: Range<i64>,
    compacted: Compacted,
    counts: &mut Verified,
) -> Result<(), Difference> {
    let mut pairs: BTreeMap<i64, [Option<Batch<'_>>; 2]> = BTreeMap::new();
    for (side, records) in sides.into_iter().enumerate() {
        for batch in Batches::of(records).take_while(|it| it.base_offset() < range.end) {
            pairs.entry(batch.base_offset()).or_default()[side] = Some(batch);
        }
    }
    let differs = |offset, reason: &str| Difference {
        offset,
        reason: reason.to_owned(),
    };
    let mut digests: BTreeMap<i64, [Option<u64>; 2]> = BTreeMap::new();
    while let Some((base_offset, pair)) = pairs.pop_first() {
        let weight = u64::from(!pair.iter().flatten().any(Batch::is_control));
        if let [Some(theirs), Some(ours)] = pair {
            if base_offset >= range.start
                && theirs.bytes[PATCHED_BYTES..] == ours.bytes[PATCHED_BYTES..]
            {
                counts.equal_records += weight * ours.record_count() as u64;
                continue;
            }
            if ours.record_count() > 0
                && theirs.record_count() > 0
                && (theirs.producer_id() != ours.producer_id()
                    || (theirs.leader_epoch() >= 0 && theirs.offset_count() != ours.offset_count()))
            {
                return Err(differs(base_offset.max(range.start), "the batches differ"));
            }
        }
        for (side, batch) in pair.iter().enumerate() {
            let Some(batch) = batch else { continue };
            let records = record_digests::of(batch.bytes)
                .ok()
                .filter(|_| batch.has_valid_checksum());
            let corrupt = [
                "the source's batch is corrupt",
                "the copied batch is corrupt",
            ][side];
            for (offset, digest) in records.ok_or_else(|| differs(base_offset, corrupt))? {
                digests.entry(offset).or_default()[side] = Some(digest);
            }
        }
        // Compaction changes the bounds of messages in the old formats, so batches can overlap.
        let later = digests.split_off(pairs.keys().next().unwrap_or(&i64::MAX));
        for (offset, digests) in std::mem::replace(&mut digests, later)
            .into_iter()
            .filter(|it| range.contains(&it.0))
        {
            match digests {
                [theirs, ours] if theirs == ours => counts.equal_records += weight,
                [None, _] if compacted.in_source => counts.compacted_records += weight,
                [_, None] if offset < compacted.here_before => counts.compacted_records += weight,
                [None, _] => return Err(differs(offset, "the source lacks the record")),
                [_, None] => return Err(differs(offset, "the mirror lacks the record")),
                _ => return Err(differs(offset, "the records differ")),
            }
        }
    }
    Ok(())
}
