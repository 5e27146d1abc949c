//! The broker's side of `drave cluster verify`: digests of the batches that a replica would serve.
//!
//! A scan uses the read path of Fetch, on leaders and followers alike, so it also finds offsets
//! whose records are stored but can't be located. Of the batches that compaction may have changed,
//! the digests cover only the [`KeptRecords`].

use std::hash::Hasher;
use std::ops::Range;
use std::sync::Arc;

use drave_api::verify::{Content, ReplicaState, Request, Response, Scan, ScanRequest, Span};
use drave_partition::compaction::kept_records::{Kept, KeptRecords, KeyMaps, Unmapped};
use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::{Partition, Partitions};
use drave_protocol::batch_layout::{CHECKED_FROM, HEADER_BYTES};
use drave_protocol::batches::{Batch, Batches};
use drave_raft::{GroupId, StoredLog};
use drave_storage::StorageError;
use siphasher::sip::SipHasher24;

use crate::broker::Broker;
use crate::limits::{VERIFY_READ_BYTES, VERIFY_SCAN_BYTES_MAX, VERIFY_SPANS_MAX};

/// Handles a request from an authorized client.
pub(crate) async fn handle(broker: &Broker, request: Request) -> Response {
    let partitions = Arc::clone(&broker.partitions);
    let Some(replica) = partitions.partition(&request.topic, request.partition) else {
        return without_replica(broker, &request).await;
    };
    // The client waits until the followers have applied what the leader has applied.
    replica.announce_commit().await;
    let key_maps = Arc::clone(&broker.key_maps);
    let work = move || respond(&partitions, &key_maps, &replica, request.scan.as_ref());
    let responded = broker.partitions.run_blocking(work).await;
    responded.unwrap_or(Response::NotReady)
}

/// Blocks.
fn respond(
    partitions: &Partitions,
    key_maps: &Arc<KeyMaps>,
    replica: &Arc<Partition>,
    request: Option<&ScanRequest>,
) -> Result<Response, ReadError> {
    let Some(mut kept) = KeptRecords::of(replica) else {
        return Ok(Response::NotReady);
    };
    let Some(request) = request else {
        let state = state_of(partitions, replica, &kept);
        return Ok(Response::Replica { state, scan: None });
    };
    if request.offsets.start < kept.end_offset()
        && let Err(unmapped) = kept.map_keys(partitions, key_maps)
    {
        return still_compacting(replica, &mut kept, unmapped);
    }
    let scan = scan(replica, &mut kept, request)?;
    // After a copy of another replica's prefix, the entries that the scan needed may be purged.
    if scan.digest.is_none() && replica.log.prefix().version != kept.prefix().version {
        return Ok(Response::NotReady);
    }
    Ok(Response::Replica {
        state: state_of(partitions, replica, &kept),
        scan: Some(scan),
    })
}

/// Unreadable offsets also stop the replica's cleaner, so the operator must learn about them.
/// Blocks.
fn still_compacting(
    replica: &Partition,
    kept: &mut KeptRecords,
    unmapped: Unmapped,
) -> Result<Response, ReadError> {
    let offsets_left = unmapped.offsets.end - unmapped.offsets.start;
    let mut unreadable = Vec::new();
    if unmapped.is_unreadable {
        let request = ScanRequest {
            offsets: unmapped.offsets,
            with_spans: false,
        };
        unreadable = scan(replica, kept, &request)?.spans;
    }
    Ok(Response::Compacting {
        offsets_left,
        unreadable,
    })
}

async fn without_replica(broker: &Broker, request: &Request) -> Response {
    if !broker.metadata.has_caught_up() {
        return Response::NotReady;
    }
    let (image, node) = (broker.metadata.image(), broker.raft.replica());
    let placement = image.topic(&request.topic).and_then(|topic| {
        let index = usize::try_from(request.partition).ok()?;
        topic.partitions.get(index)
    });
    let has_data = match placement {
        None => false,
        Some(placement) if placement.is_on(node.broker) => return Response::NotReady,
        Some(placement) => {
            let group = GroupId(placement.group);
            broker.raft.group(group).is_some()
                || broker.raft.stored_log(group, node).await != StoredLog::Empty
        }
    };
    Response::Unassigned { has_data }
}

fn state_of(partitions: &Partitions, replica: &Partition, kept: &KeptRecords) -> ReplicaState {
    let is_disk_full = partitions.disk.refusal().is_some();
    let shared = replica.view.read();
    ReplicaState {
        group: replica.group().0,
        applied: shared.log.applied_end().0,
        log_start: shared.log.start_offset(),
        log_end: shared.log.next_offset(),
        high_watermark: replica.view.high_watermark(),
        compaction_number: kept.number(),
        compaction_end: kept.end_offset(),
        is_disk_full,
    }
}

/// Scans the requested offsets up to the limits of one request. Blocks.
fn scan(
    replica: &Partition,
    kept: &mut KeptRecords,
    request: &ScanRequest,
) -> Result<Scan, ReadError> {
    let log_start = replica.view.read().log.start_offset();
    let mut scanner = Scanner {
        replica,
        prefix_end: kept.prefix().end.base_offset.0,
        kept,
        next: request.offsets.start.max(log_start),
        end: request.offsets.end.min(replica.view.high_watermark()),
        batches: 0,
        bytes: 0,
        failures: 0,
        spans: Vec::new(),
        gaps: Vec::new(),
    };
    while !scanner.is_done() {
        scanner.step()?;
    }
    scanner.add_lost_batches();
    let mut hasher = SipHasher24::new();
    for span in &scanner.spans {
        if let Content::Batch(digest) = span.content {
            hasher.write(&digest.to_be_bytes());
        }
    }
    let is_batch = |span: &Span| matches!(span.content, Content::Batch(_));
    let digest = scanner.spans.iter().all(is_batch).then(|| hasher.finish());
    let mut spans = scanner.spans;
    spans.retain(|span| request.with_spans || !is_batch(span));
    Ok(Scan {
        end: scanner.next.min(request.offsets.end),
        bytes: scanner.bytes as u64,
        digest,
        spans,
    })
}

struct Scanner<'a> {
    replica: &'a Partition,
    kept: &'a mut KeptRecords,
    /// Gaps between batches before this offset result from compaction.
    prefix_end: i64,
    next: i64,
    end: i64,
    batches: usize,
    bytes: usize,
    /// The number of failed reads. Each triggers a search for the next readable offset, and is
    /// charged to the scan's budget as one full read.
    failures: usize,
    spans: Vec<Span>,
    /// The offsets at which the prefix has no batch, ascending.
    gaps: Vec<Range<i64>>,
}

impl Scanner<'_> {
    fn is_done(&self) -> bool {
        self.next >= self.end
            || self.bytes + self.failures * VERIFY_READ_BYTES >= VERIFY_SCAN_BYTES_MAX
            || self.batches >= VERIFY_SPANS_MAX
    }

    /// Adds the offsets from `next` to `end`, unless that range is empty.
    fn add(&mut self, end: i64, content: Content) {
        let offsets = self.next..end.min(self.end);
        if !offsets.is_empty() {
            self.next = offsets.end;
            self.spans.push(Span { offsets, content });
        }
    }

    /// Advances to `end` over offsets that have no batch.
    fn skip_gap(&mut self, end: i64) {
        let gap = self.next..end.min(self.prefix_end).min(self.end);
        if !gap.is_empty() {
            self.gaps.push(gap);
        }
        self.next = self.next.max(end);
    }

    fn read(&self, offset: i64, bytes_max: usize) -> Result<Records, ReadError> {
        let range = ReadRange {
            offset,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
        };
        self.replica.log.read_with(self.kept.prefix(), range)
    }

    /// Performs one read, and always advances the scan.
    fn step(&mut self) -> Result<(), ReadError> {
        let failure = match self.read(self.next, VERIFY_READ_BYTES) {
            Ok(records) if records.bytes > 0 => {
                self.add_batches(&records.chunks.concat())?;
                // The repair can finish before the next read, which would then hide the corruption.
                if !records.ends_at_corruption || self.is_done() {
                    return Ok(());
                }
                let error = self.read(self.next, 1).err();
                Content::Unreadable {
                    is_being_repaired: true,
                    reason: error
                        .map_or_else(|| "an entry was corrupt".to_owned(), |it| it.to_string()),
                }
            }
            Ok(_) if self.next < self.prefix_end => {
                self.skip_gap(self.prefix_end);
                return Ok(());
            }
            Ok(_) => unreadable("a read returns no records"),
            // Retention has deleted the offset meanwhile.
            Err(_) if self.replica.view.local_start_offset() > self.next => {
                self.next = self.replica.view.local_start_offset();
                return Ok(());
            }
            // The broker is stopping, or a new leader has lowered its high watermark.
            Err(error @ (ReadError::Stopping | ReadError::OutOfRange { .. })) => return Err(error),
            Err(error) => Content::Unreadable {
                is_being_repaired: matches!(
                    error,
                    ReadError::Storage(StorageError::Corrupt { .. })
                ),
                reason: error.to_string(),
            },
        };
        self.failures += 1;
        let is_readable = |offset| self.read(offset, 1).is_ok_and(|batch| batch.bytes > 0);
        let end = first_readable(self.next..self.end, is_readable);
        self.add(end, failure);
        Ok(())
    }

    fn add_batches(&mut self, records: &[u8]) -> Result<(), ReadError> {
        let before = self.next;
        let import = self
            .replica
            .view
            .read()
            .import
            .as_ref()
            .map(|it| it.sparse_end);
        let gaps_end = self.prefix_end.max(import.unwrap_or(0));
        for batch in Batches::of(records) {
            let base_offset = batch.base_offset();
            self.skip_gap(base_offset.min(gaps_end));
            self.add(base_offset, unreadable("a read skips these offsets"));
            if self.is_done() {
                return Ok(());
            }
            self.batches += 1;
            self.bytes += batch.bytes.len();
            let end = base_offset + batch.offset_count();
            match self.kept.of_batch(&batch)? {
                Kept::Nothing => self.next = self.next.max(end),
                Kept::Bytes => self.add(end, Content::Batch(digest_of(&batch))),
                Kept::Records(digest) => self.add(end, Content::Batch(digest)),
            }
        }
        if self.next == before {
            self.failures += 1;
            self.add(before + 1, unreadable("a read returns other offsets"));
        }
        Ok(())
    }

    /// Adds the gaps in those sections of the prefix that have lost a batch. A comparison of
    /// replicas would miss the loss if all replicas have lost that batch.
    fn add_lost_batches(&mut self) {
        let (Some(first), Some(last)) = (self.gaps.first(), self.gaps.last()) else {
            return;
        };
        // If a section is unreadable, the scan of its offsets reports the error.
        let incomplete = self.kept.incomplete_sections(first.start..last.end);
        for section in incomplete.unwrap_or_default() {
            for gap in &self.gaps {
                let offsets = gap.start.max(section.start)..gap.end.min(section.end);
                if !offsets.is_empty() {
                    let content =
                        unreadable("the compacted log has lost batches near these offsets");
                    self.spans.push(Span { offsets, content });
                }
            }
        }
        self.spans.sort_by_key(|span| span.offsets.start);
    }
}

fn unreadable(reason: &str) -> Content {
    Content::Unreadable {
        reason: reason.to_owned(),
        is_being_repaired: false,
    }
}

/// Returns the first readable offset in `offsets`, whose start is unreadable, or else the end of
/// the range. The search takes a logarithmic number of reads, so it can miss a readable range
/// between two unreadable ones.
fn first_readable(offsets: Range<i64>, is_readable: impl Fn(i64) -> bool) -> i64 {
    let (mut unreadable, mut stride) = (offsets.start, 1_i64);
    let mut readable = loop {
        let probe = unreadable.saturating_add(stride).min(offsets.end - 1);
        if probe <= unreadable {
            return offsets.end;
        }
        if is_readable(probe) {
            break probe;
        }
        (unreadable, stride) = (probe, stride.saturating_mul(2));
    };
    while readable - unreadable > 1 {
        let middle = unreadable.midpoint(readable);
        if is_readable(middle) {
            readable = middle;
        } else {
            unreadable = middle;
        }
    }
    readable
}

/// The digest of a batch's offsets, leader epoch, header and records.
fn digest_of(batch: &Batch<'_>) -> u64 {
    let (header, records) = batch.bytes.split_at(HEADER_BYTES);
    let mut hasher = SipHasher24::new();
    hasher.write(&batch.base_offset().to_be_bytes());
    hasher.write(&batch.leader_epoch().to_be_bytes());
    hasher.write(&header[CHECKED_FROM..]);
    hasher.write(&crc_fast::crc32_iscsi(records).to_be_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_the_end_of_every_unreadable_range() {
        for end in 6..=40 {
            assert_eq!(first_readable(5..40, |offset| offset >= end), end);
        }
        assert_eq!(first_readable(5..6, |_| true), 6);
        assert_eq!(first_readable(0..i64::MAX, |_| false), i64::MAX);
    }
}
