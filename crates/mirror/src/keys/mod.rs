//! Finds a key that a copy has and its source has deleted.
//!
//! A log cleaner removes a value only if the log has a later record with the same key, and it
//! removes a tombstone last. If the source lacks a value of the copy and neither log has a later
//! record with its key, the source has removed a tombstone that was never copied. The comparison
//! reads both logs from their start.

mod suspects;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drave_api::mirror::Problem;
use drave_client::{Cluster, Connection};
use drave_partition::Partition;
use drave_partition::import::state::Fingerprint;
use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::read::ReadRange;
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::filter;
use drave_protocol::marker::Marker;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep_until};

use self::suspects::{Event, Suspects};
use crate::limits::{MIRROR_COMPARED_BYTES, MIRROR_SUSPECTS_MAX};
use crate::records::throttle::RateLimit;
use crate::source::{self, Bound, Remote};
use crate::{Mirroring, problems};

/// The record counts of source batches with tombstones of the copy's keys, by base offset.
pub(crate) type TombstoneBatches = BTreeMap<i64, i32>;

/// The result of [`compare`].
pub(crate) enum Keys {
    /// The copy gets the source's keys if it still receives these batches.
    Equal { awaited: TombstoneBatches },
    /// The source has deleted the key of the copy's record at this offset.
    Deleted { offset: i64 },
}

/// Compares the keys of a copy with those of its source partition.
pub(crate) async fn compare(
    broker: &Mirroring,
    source: &Cluster,
    remote: &Remote,
    replica: &Arc<Partition>,
    rate: &RateLimit,
) -> Result<Keys, Problem> {
    let _turn = broker.key_comparisons.acquire().await;
    let reader = SourceReader {
        broker,
        // A fetcher's connection is blocked while the source waits for new records.
        source: source.with_own_connections(),
        remote,
        rate,
    };
    let mut awaited = TombstoneBatches::new();
    let mut next_pass = Some(0);
    while let Some(first_key) = next_pass {
        let mut pass = scan(&reader, Pass::new(replica, first_key)).await?;
        awaited.append(&mut pass.tombstones);
        next_pass = pass.suspects.next_pass();
        let source_start = reader.start_offset().await?;
        let found = broker
            .partitions
            .run_blocking(move || pass.first_retained_suspect(source_start));
        if let Some(offset) = found.await.map_err(problems::local)? {
            return Ok(Keys::Deleted { offset });
        }
    }
    Ok(Keys::Equal { awaited })
}

/// Reads to the end of the copy, and beyond it while any suspect remains.
async fn scan(reader: &SourceReader<'_>, mut pass: Pass) -> Result<Pass, Problem> {
    let mut offset = pass.replica.view.local_start_offset();
    while offset < copy_end(&pass.replica) || !pass.suspects.is_empty() {
        let Some((offsets, theirs)) = reader.read(offset).await? else {
            break;
        };
        offset = offsets.end;
        let partitions = &reader.broker.partitions;
        let compared = partitions.run_blocking(move || pass.add(&theirs, offsets).map(|()| pass));
        pass = compared.await.map_err(problems::local)?;
    }
    Ok(pass)
}

struct SourceReader<'a> {
    broker: &'a Mirroring,
    source: Cluster,
    remote: &'a Remote,
    rate: &'a RateLimit,
}

impl SourceReader<'_> {
    async fn leader(&self) -> Result<Connection, Problem> {
        let connected = self.source.broker(self.remote.leader).await;
        connected.map_err(problems::of)
    }

    async fn start_offset(&self) -> Result<i64, Problem> {
        source::offset(&self.leader().await?, self.remote, Bound::Start).await
    }

    /// Returns the next batches and the offsets that they cover, or `None` at the end of the log.
    async fn read(&self, mut offset: i64) -> Result<Option<(Range<i64>, Bytes)>, Problem> {
        loop {
            let leader = self.leader().await?;
            let bytes_max = MIRROR_COMPARED_BYTES.min(self.rate.fetch_bytes());
            let sent_at = Instant::now();
            let wanted = [(self.remote, offset)];
            let mut fetched =
                source::fetch(&leader, &wanted, bytes_max, source::FETCH_WAIT_MS).await?;
            let throttled_until = Instant::now() + fetched.throttle;
            sleep_until(throttled_until.max(self.rate.spend(fetched.bytes, sent_at))).await;
            let Some(mut data) = fetched.partitions.remove(0) else {
                if fetched.throttle.is_zero() {
                    return Err(problems::unavailable("the source has returned no records"));
                }
                continue;
            };
            if data.error_code == ResponseError::OffsetOutOfRange.code() {
                let start = self.start_offset().await?;
                if start > offset {
                    offset = start;
                    continue;
                }
            }
            self.remote.check(data.error_code)?;
            if offset >= data.high_watermark {
                return Ok(None);
            }
            self.broker.convert(&mut data).await?;
            let records = data.records.unwrap_or_default();
            match end_of(&records).filter(|end| *end > offset) {
                Some(end) => return Ok(Some((offset..end, records))),
                None if !fetched.throttle.is_zero() => {}
                None => return Err(problems::no_records(offset, data.high_watermark)),
            }
        }
    }
}

/// One pass over both logs. Its methods block.
struct Pass {
    replica: Arc<Partition>,
    suspects: Suspects,
    tombstones: TombstoneBatches,
}

impl Pass {
    fn new(replica: &Arc<Partition>, first_key: u64) -> Pass {
        Pass {
            replica: replica.clone(),
            suspects: Suspects::new(first_key, MIRROR_SUSPECTS_MAX),
            tombstones: TombstoneBatches::new(),
        }
    }

    /// Compares the source's batches with the copy's records at the same `offsets`.
    fn add(&mut self, theirs: &[u8], mut offsets: Range<i64>) -> Result<(), ReadError> {
        while !offsets.is_empty() {
            let copy_end = copy_end(&self.replica);
            let ours = self.read_copy(offsets.start..copy_end, MIRROR_COMPARED_BYTES)?;
            let ours_end = end_of(&ours).map(|end| end.min(copy_end));
            let ours_end = ours_end.filter(|end| *end > offsets.start);
            let part = offsets.start..ours_end.map_or(offsets.end, |end| end.min(offsets.end));
            let mut events = BTreeMap::new();
            for batch in overlapping(&ours, &part) {
                add_events(&batch, Side::Copy, &mut events);
            }
            // The source's event replaces the copy's, so a record that both have is no suspect.
            for batch in overlapping(theirs, &part) {
                let deleted_keys = add_events(&batch, Side::Source, &mut events);
                // The source has not cleaned any other tombstone yet, or the copy lacks its key.
                let is_needed = deleted_keys.iter().any(|key| self.suspects.has(*key));
                if is_needed && batch.base_offset() >= copy_end {
                    self.tombstones
                        .insert(batch.base_offset(), batch.record_count());
                }
            }
            for (offset, event) in events.range(part.clone()) {
                self.suspects.apply(*offset, *event);
            }
            offsets.start = part.end;
        }
        Ok(())
    }

    /// Skips the suspects that were trimmed during the pass, and those that the copy's own
    /// compaction has removed together with their tombstones.
    fn first_retained_suspect(&self, source_start: i64) -> Result<Option<i64>, ReadError> {
        let offsets = self.suspects.offsets();
        for offset in offsets.into_iter().filter(|it| *it >= source_start) {
            let mut events = BTreeMap::new();
            for batch in Batches::of(&self.read_copy(offset..offset + 1, 1)?) {
                add_events(&batch, Side::Copy, &mut events);
            }
            if events.contains_key(&offset) {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// Reads at least one batch, if the local log has any of the `offsets`.
    fn read_copy(&self, offsets: Range<i64>, bytes_max: usize) -> Result<Vec<u8>, ReadError> {
        let offset = offsets.start.max(self.replica.view.local_start_offset());
        if offset >= offsets.end {
            return Ok(Vec::new());
        }
        let range = ReadRange {
            offset,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
        };
        Ok(self.replica.log.read(range)?.chunks.concat())
    }
}

/// The offset after the records that were copied so far.
fn copy_end(replica: &Partition) -> i64 {
    let high_watermark = replica.view.high_watermark();
    let shared = replica.view.read();
    let ended = shared.import.as_ref().and_then(|it| it.ended.as_ref());
    ended.map_or(high_watermark, |it| it.offset)
}

/// The offset after the last whole batch.
pub(crate) fn end_of(records: &[u8]) -> Option<i64> {
    Some(Fingerprint::of(&Batches::of(records).last()?).end_offset)
}

fn overlapping<'a>(records: &'a [u8], offsets: &Range<i64>) -> impl Iterator<Item = Batch<'a>> {
    Batches::of(records).filter(|batch| {
        batch.base_offset() < offsets.end && Fingerprint::of(batch).end_offset > offsets.start
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Copy,
}

/// Adds the events of a batch by offset. Returns the key hashes of its tombstones.
fn add_events(batch: &Batch<'_>, side: Side, events: &mut BTreeMap<i64, Event>) -> Vec<u64> {
    if batch.is_control() {
        if let Some(marker) = Marker::decode(batch) {
            let event = Event::Marker {
                producer_id: marker.producer_id,
                committed: marker.committed,
            };
            events.insert(batch.base_offset(), event);
        }
        return Vec::new();
    }
    let producer_id = batch.is_transactional().then(|| batch.producer_id());
    let mut deleted_keys = Vec::new();
    let visited = filter::visit(batch.bytes, &DefaultHasher::new(), |record, key| {
        if record.has_key {
            let event = Event::Record {
                key: key.finish(),
                is_suspect: side == Side::Copy && record.has_value,
                producer_id,
            };
            let offset = batch.base_offset().saturating_add(record.offset_delta);
            events.insert(offset, event);
            if !record.has_value {
                deleted_keys.push(key.finish());
            }
        }
    });
    // No consumer can read the rest of a malformed batch, so it has no keys.
    drop(visited);
    deleted_keys
}
