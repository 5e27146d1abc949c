//! The broker's side of `drave cluster verify`: digests of the batches that a replica would serve.
//!
//! A scan uses the read path of Fetch, on leaders and followers alike, so it also finds offsets
//! whose records are stored but can't be located.

use std::hash::Hasher;
use std::io::{self, BufRead};
use std::ops::Range;

use drave_api::verify::{Content, ReplicaState, Request, Response, Scan, ScanRequest, Span};
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_primitives::crc32c_append;
use drave_protocol::batch_layout::{ATTRIBUTES, CHECKED_FROM, HEADER_BYTES};
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::decompress;
use drave_raft::{GroupId, StoredLog};
use drave_storage::StorageError;
use siphasher::sip::SipHasher24;

use crate::broker::Broker;
use crate::limits::{VERIFY_READ_BYTES, VERIFY_SCAN_BYTES_MAX, VERIFY_SPANS_MAX};

/// The bits of a batch's attributes that hold its compression type.
const COMPRESSION_MASK: i16 = 0b111;

/// Handles a request from an authorized client.
pub(crate) async fn handle(broker: &Broker, request: Request) -> Response {
    let partitions = &broker.partitions;
    let Some(replica) = partitions.partition(&request.topic, request.partition) else {
        return without_replica(broker, &request).await;
    };
    if request.scan.is_none() {
        // The client waits until the followers have applied what the leader has applied.
        replica.announce_commit().await;
    }
    let is_disk_full = partitions.disk.refusal().is_some();
    let responded = partitions.run_blocking(move || {
        let before = state_of(&replica, is_disk_full);
        let scan = (request.scan.as_ref()).map(|request| scan(&replica, &before, request));
        let (scan, state) = (scan.transpose()?, state_of(&replica, is_disk_full));
        Ok(if state.compaction_round == before.compaction_round {
            Response::Replica { state, scan }
        } else {
            Response::NotReady
        })
    });
    responded.await.unwrap_or(Response::NotReady)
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

fn state_of(replica: &Partition, is_disk_full: bool) -> ReplicaState {
    let prefix = replica.log.prefix();
    let shared = replica.view.read();
    ReplicaState {
        group: replica.group().0,
        applied: shared.log.applied_end().0,
        log_start: shared.log.start_offset(),
        log_end: shared.log.next_offset(),
        high_watermark: replica.view.high_watermark(),
        compaction_round: prefix.round,
        compacted_end: prefix.end.base_offset.0,
        is_disk_full,
    }
}

/// Scans the requested offsets up to the limits of one request. Blocks.
fn scan(
    replica: &Partition,
    state: &ReplicaState,
    request: &ScanRequest,
) -> Result<Scan, ReadError> {
    let mut scanner = Scanner {
        replica,
        compacted_end: state.compacted_end,
        next: request.offsets.start.max(state.log_start),
        end: request.offsets.end.min(state.high_watermark),
        bytes: 0,
        failures: 0,
        spans: Vec::new(),
    };
    scanner.check_compacted_start()?;
    while !scanner.is_done() {
        scanner.step()?;
    }
    let mut hasher = SipHasher24::new();
    for span in &scanner.spans {
        if let Content::Batch(digest) = span.content {
            hasher.write(&digest.to_be_bytes());
        }
    }
    let is_batch = |span: &Span| matches!(span.content, Content::Batch(_));
    let digest = scanner.spans.iter().all(is_batch).then(|| hasher.finish());
    (scanner.spans).retain(|span| request.with_spans || !is_batch(span));
    Ok(Scan {
        end: scanner.next.min(request.offsets.end),
        bytes: scanner.bytes as u64,
        digest,
        spans: scanner.spans,
    })
}

struct Scanner<'a> {
    replica: &'a Partition,
    /// Gaps between batches before this offset result from compaction.
    compacted_end: i64,
    next: i64,
    end: i64,
    bytes: usize,
    /// The number of failed reads. Each triggers a search for the next readable offset, and is
    /// charged to the scan's budget as one full read.
    failures: usize,
    spans: Vec<Span>,
}

impl Scanner<'_> {
    fn is_done(&self) -> bool {
        self.next >= self.end
            || self.bytes + self.failures * VERIFY_READ_BYTES >= VERIFY_SCAN_BYTES_MAX
            || self.spans.len() >= VERIFY_SPANS_MAX
    }

    /// Adds the offsets from `next` to `end`, unless that range is empty.
    fn add(&mut self, end: i64, content: Content) {
        let offsets = self.next..end.min(self.end);
        if !offsets.is_empty() {
            self.next = offsets.end;
            self.spans.push(Span { offsets, content });
        }
    }

    fn read(&self, offset: i64, bytes_max: usize) -> Result<Records, ReadError> {
        self.replica.log.read(ReadRange {
            offset,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
        })
    }

    /// Performs one read, and always advances the scan.
    fn step(&mut self) -> Result<(), ReadError> {
        let failure = match self.read(self.next, VERIFY_READ_BYTES) {
            Ok(records) if records.bytes > 0 => {
                self.add_batches(&records.chunks.concat());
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
            Ok(_) if self.next < self.compacted_end => {
                self.next = self.compacted_end;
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

    fn add_batches(&mut self, records: &[u8]) {
        let before = self.next;
        let import = self
            .replica
            .view
            .read()
            .import
            .as_ref()
            .map(|it| it.sparse_end);
        let gaps_end = self.compacted_end.max(import.unwrap_or(0));
        for batch in Batches::of(records) {
            let base_offset = batch.base_offset();
            self.next = self.next.max(base_offset.min(gaps_end));
            self.add(base_offset, unreadable("a read skips these offsets"));
            if self.is_done() {
                return;
            }
            self.bytes += batch.bytes.len();
            let digest = digest_of(&batch, base_offset < self.compacted_end);
            self.add(base_offset + batch.offset_count(), Content::Batch(digest));
        }
        if self.next == before {
            self.failures += 1;
            self.add(before + 1, unreadable("a read returns other offsets"));
        }
    }

    /// Detects the loss of the last compacted batch that starts at or before the log start offset.
    /// Retention keeps that batch, so its absence means data loss, although its offsets look like a
    /// compaction gap. A comparison of replicas would miss the loss if all replicas have lost the
    /// batch.
    fn check_compacted_start(&mut self) -> Result<(), ReadError> {
        let (log, view) = (&self.replica.log, &self.replica.view);
        let (prefix, log_start) = (log.prefix(), view.local_start_offset());
        let had_batch = (prefix.points.first()).is_some_and(|it| it.base_offset.0 <= log_start);
        if !had_batch || self.next >= self.compacted_end {
            return Ok(());
        }
        let (store, position) = (log.store(), log_start.cast_unsigned());
        if store.run_position(prefix.round, position)?.is_some() {
            return Ok(());
        }
        let following = store.read_run(prefix.round, position, 1)?;
        let following = following.first().map(|batch| batch.position.cast_signed());
        // If the log start offset has changed, a concurrent trim may have removed the batch.
        if view.local_start_offset() == log_start {
            self.add(
                following.unwrap_or(self.compacted_end),
                unreadable("the compacted batch at the log start offset is lost"),
            );
        }
        Ok(())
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

/// The digest of a batch's offsets, leader epoch, header and records. Each replica compresses
/// compacted batches itself, possibly with another version, so their records are decompressed.
fn digest_of(batch: &Batch<'_>, is_compacted: bool) -> u64 {
    let (header, records) = batch.bytes.split_at(HEADER_BYTES);
    let attributes = ATTRIBUTES.of(header);
    let compression = attributes & COMPRESSION_MASK;
    let decompressed = (is_compacted && compression != 0)
        .then(|| decompressed_checksum(compression, records).ok())
        .flatten();
    let checksum = decompressed.unwrap_or_else(|| crc_fast::crc32_iscsi(records));
    let mut hasher = SipHasher24::new();
    hasher.write(&batch.base_offset().to_be_bytes());
    hasher.write(&batch.leader_epoch().to_be_bytes());
    hasher.write(&(attributes & !COMPRESSION_MASK).to_be_bytes());
    hasher.write(&header[CHECKED_FROM + size_of_val(&attributes)..]);
    hasher.write(&checksum.to_be_bytes());
    hasher.finish()
}

fn decompressed_checksum(compression: i16, records: &[u8]) -> io::Result<u32> {
    let mut records =
        decompress::records(compression, records, decompress::bytes_max(records.len()))?;
    let mut checksum = 0;
    loop {
        let piece = records.fill_buf()?;
        if piece.is_empty() {
            return Ok(checksum);
        }
        checksum = crc32c_append(checksum, piece);
        let length = piece.len();
        records.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn the_search_finds_the_end_of_every_unreadable_range() {
        for end in 6..=40 {
            assert_eq!(first_readable(5..40, |offset| offset >= end), end);
        }
        assert_eq!(first_readable(5..6, |_| true), 6);
        assert_eq!(first_readable(0..i64::MAX, |_| false), i64::MAX);
    }

    #[test]
    fn a_compacted_batch_digest_covers_records_but_not_compression() {
        let digest = |records: &[u8], level| {
            let mut header = vec![0; HEADER_BYTES];
            ATTRIBUTES.put(&mut header, 1);
            let mut encoder = GzEncoder::new(header, level);
            encoder.write_all(records).unwrap();
            let bytes = &encoder.finish().unwrap();
            digest_of(&Batch { start: 0, bytes }, true)
        };
        let best = digest(&[1; 100], Compression::best());
        assert_eq!(digest(&[1; 100], Compression::none()), best);
        assert_ne!(digest(&[2; 100], Compression::best()), best);
    }
}
