//! The model of one partition, and the checker: which records were acknowledged, and what allows
//! a broker to delete each of them. It does no I/O; times are microseconds since the start.
//!
//! A partition has one idempotent writer with one batch in flight, so the offset and content of
//! every record are known. Two rules together cover all records:
//!
//! - [`Ledger::check_read`]: from the log start offset on, a `read_committed` consumer gets
//!   exactly the acknowledged records, except those that compaction may have removed.
//! - [`Ledger::check_log_starts`]: the log start offset passes a record only after DeleteRecords,
//!   or when a `retention.ms` or `retention.bytes` allowed it while that config was in effect.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use drave_client::Record;

use super::content::{Content, content};
use super::topics::{Cleanup, DELETE_RETENTION_MS, Policy};
use crate::checker::{FindingKind, Findings};

/// Tolerated difference between the brokers' clock and the writer's.
const CLOCK_SLACK_US: u64 = 1_000_000;
/// Upper bound of a record's size without its value.
const RECORD_OVERHEAD_BYTES: u64 = 16;
/// Upper bound of a batch's size without its records, including a transaction marker.
const BATCH_OVERHEAD_BYTES: u64 = 256;

/// Number and size of the records in a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) records: u32,
    pub(super) value_bytes: u32,
}

impl Shape {
    /// Upper bound of the batch's size in a log.
    pub(super) fn bytes(self) -> u64 {
        let record = u64::from(self.value_bytes) + RECORD_OVERHEAD_BYTES;
        u64::from(self.records) * record + BATCH_OVERHEAD_BYTES
    }
}

/// Whether `read_committed` consumers receive a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Consumers must receive the batch. This also applies to non-transactional batches.
    Committed,
    /// Consumers must not receive the batch.
    Aborted,
    /// Consumers may receive the batch: the commit was requested but not confirmed.
    Unknown,
}

/// A batch that was passed to the producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    shape: Shape,
    first_sequence: u64,
    at_us: u64,
    /// Total bytes sent before this batch.
    bytes_before: u64,
}

/// An acknowledged batch.
#[derive(Clone, Copy, Debug)]
struct Batch {
    sent: Sent,
    base_offset: i64,
    outcome: Outcome,
}

impl Batch {
    fn end(&self) -> i64 {
        self.base_offset + i64::from(self.sent.shape.records)
    }

    fn sequence(&self, offset: i64) -> u64 {
        self.sent.first_sequence + (offset - self.base_offset) as u64
    }
}

/// The period in which configs may have been in effect: from their request until the next config
/// change was acknowledged.
#[derive(Clone, Copy, Debug)]
struct Period {
    cleanup: Cleanup,
    from_us: u64,
    until_us: u64,
}

/// Consecutive reads of one replica.
#[derive(Debug)]
pub(super) struct Pass {
    began_us: u64,
    /// Keys whose last served record has a value.
    live_keys: HashSet<[u8; 2]>,
}

impl Pass {
    pub(super) fn new(began_us: u64) -> Pass {
        let live_keys = HashSet::new();
        Pass {
            began_us,
            live_keys,
        }
    }
}

/// The records that a broker served for a range of offsets.
pub(super) struct Read<'a> {
    pub(super) broker: i32,
    pub(super) at_us: u64,
    /// The range must not exceed [`Ledger::end`].
    pub(super) offsets: Range<i64>,
    /// Records outside of `offsets` are ignored.
    pub(super) records: &'a [Record],
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// `TOPIC-PARTITION`.
    name: String,
    stream: u64,
    next_sequence: u64,
    /// Sequence of the first record whose outcome is not final.
    settled_sequence: u64,
    /// When a batch was sent, and the bytes that were sent up to and including it.
    bytes_sent: Vec<(u64, u64)>,
    /// The batches in ascending order. The first `settled` have their final outcome.
    batches: Vec<Batch>,
    settled: usize,
    periods: Vec<Period>,
    /// Time and offset of each DeleteRecords request.
    deletions: Vec<(u64, i64)>,
    /// Time, broker and offset of each new highest log start offset.
    log_starts: Vec<(u64, i32, i64)>,
    /// For each key, the sequence of its newest record that may be committed.
    newest: HashMap<[u8; 2], u64>,
    /// Records from this sequence on were sent after compaction was turned off.
    compactable_below: u64,
    /// A partition is read many times, but each offset is reported once.
    reported: HashSet<(FindingKind, i64)>,
}

impl Ledger {
    /// The model of an empty partition. `stream` seeds the content of its records.
    pub(super) fn new(name: String, stream: u64, cleanup: Cleanup) -> Ledger {
        let mut ledger = Ledger {
            name,
            stream,
            ..Ledger::default()
        };
        ledger.request_config(cleanup, 0);
        ledger
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The offset after the last record whose outcome is final.
    pub(super) fn end(&self) -> i64 {
        self.batches[..self.settled].last().map_or(0, Batch::end)
    }

    /// Records a batch before it is sent, and returns its records.
    pub(super) fn send(&mut self, shape: Shape, now_us: u64) -> (Sent, Vec<Content>) {
        let sent = Sent {
            shape,
            first_sequence: self.next_sequence,
            at_us: now_us,
            bytes_before: self.bytes_sent_by(u64::MAX),
        };
        self.next_sequence += u64::from(shape.records);
        (self.bytes_sent).push((now_us, sent.bytes_before + shape.bytes()));
        let records = (sent.first_sequence..self.next_sequence)
            .map(|sequence| content(self.stream, sequence, shape.value_bytes));
        (sent, records.collect())
    }

    /// Records the acknowledgement of the last batch. Each of its `retries` may have put a
    /// duplicate into the log, which consumers don't get but which counts for `retention.bytes`.
    pub(super) fn acknowledge(
        &mut self,
        sent: Sent,
        base_offset: i64,
        retries: u64,
        findings: &mut Findings,
    ) {
        if let Some((_, bytes)) = self.bytes_sent.last_mut() {
            *bytes += retries * sent.shape.bytes();
        }
        let end = self.batches.last().map_or(0, Batch::end);
        if base_offset < end {
            return findings.violation(FindingKind::AcknowledgedAtAnotherOffset, || {
                let name = &self.name;
                format!(
                    "{name}: offset {base_offset} was acknowledged after offset {}",
                    end - 1
                )
            });
        }
        self.batches.push(Batch {
            sent,
            base_offset,
            outcome: Outcome::Unknown,
        });
    }

    /// Marks the pending records as possibly committed, so that they may replace older records with
    /// the same keys. Call this before a commit, or before a non-transactional send.
    pub(super) fn request_commit(&mut self) {
        for sequence in self.settled_sequence..self.next_sequence {
            let key = content(self.stream, sequence, 0).key;
            self.newest.insert(key, sequence);
        }
    }

    /// Gives all pending batches their final outcome.
    pub(super) fn settle(&mut self, outcome: Outcome) {
        for batch in &mut self.batches[self.settled..] {
            batch.outcome = outcome;
        }
        self.settled = self.batches.len();
        self.settled_sequence = self.next_sequence;
    }

    /// Records a change of configs before it is requested.
    pub(super) fn request_config(&mut self, cleanup: Cleanup, now_us: u64) {
        if cleanup.policy != Policy::Delete {
            self.compactable_below = u64::MAX;
        }
        self.periods.push(Period {
            cleanup,
            from_us: now_us,
            until_us: u64::MAX,
        });
    }

    /// Records that the last change of configs was acknowledged.
    pub(super) fn confirm_config(&mut self, now_us: u64) {
        let (current, earlier) = self
            .periods
            .split_last_mut()
            .expect("there is always an initial config");
        for period in earlier {
            period.until_us = period.until_us.min(now_us);
        }
        if current.cleanup.policy == Policy::Delete {
            self.compactable_below = self.compactable_below.min(self.next_sequence);
        }
    }

    /// Records a DeleteRecords request before it is sent.
    pub(super) fn request_deletion(&mut self, offset: i64, now_us: u64) {
        self.deletions.push((now_us, offset));
    }

    /// The highest log start offset that a broker has reported.
    pub(super) fn log_start(&self) -> i64 {
        self.log_starts.last().map_or(0, |(.., start)| *start)
    }

    /// Records the log start offset in a response that arrived at `now_us`.
    pub(super) fn observe_log_start(&mut self, broker: i32, start: i64, now_us: u64) {
        if start > self.log_start() {
            self.log_starts.push((now_us, broker, start));
        }
    }

    /// Compares a read with the acknowledged records. Returns how many records were served.
    pub(super) fn check_read(
        &mut self,
        read: &Read,
        pass: &mut Pass,
        findings: &mut Findings,
    ) -> u64 {
        let mut anomalies = Vec::new();
        let mut served: Vec<&Record> = Vec::new();
        for record in read
            .records
            .iter()
            .filter(|it| read.offsets.contains(&it.offset))
        {
            match served.last() {
                Some(last) if last.offset >= record.offset => {
                    anomalies.push((FindingKind::OffsetsBackwards, record.offset));
                }
                _ => served.push(record),
            }
        }
        let count = served.len() as u64;
        let mut served = served.into_iter().peekable();
        // A slower reader may get a value before one compaction, and miss its tombstone after a
        // later one.
        let is_quick = read.at_us.saturating_sub(pass.began_us) < DELETE_RETENTION_MS * 1_000 / 2;
        for (batch, offset) in self.records_in(read.offsets.clone()) {
            while let Some(stray) = served.next_if(|record| record.offset < offset) {
                anomalies.push((FindingKind::FromNowhere, stray.offset));
            }
            let Content { key, value } = self.content_at(batch, offset);
            let anomaly = match served.next_if(|record| record.offset == offset) {
                Some(_) if batch.outcome == Outcome::Aborted => Some(FindingKind::AbortedRead),
                Some(record) => {
                    if value.is_some() {
                        pass.live_keys.insert(key);
                    } else {
                        pass.live_keys.remove(&key);
                    }
                    let is_equal =
                        record.key.as_deref() == Some(&key[..]) && record.value.as_deref() == value;
                    (!is_equal).then_some(FindingKind::Corrupted)
                }
                None if self.is_required(batch, offset, read.at_us) => Some(FindingKind::NotServed),
                None => {
                    let is_newest = self.newest.get(&key) == Some(&batch.sequence(offset));
                    let is_deleted = is_newest && batch.outcome == Outcome::Committed;
                    (is_deleted && is_quick && pass.live_keys.contains(&key))
                        .then_some(FindingKind::DeletedKeyCameBack)
                }
            };
            anomalies.extend(anomaly.map(|kind| (kind, offset)));
        }
        anomalies.extend(served.map(|stray| (FindingKind::FromNowhere, stray.offset)));
        for (kind, offset) in anomalies {
            if self.reported.insert((kind, offset)) {
                findings.violation(kind, || {
                    let (name, broker, seconds) = (&self.name, read.broker, read.at_us / 1_000_000);
                    let Range { start, end } = read.offsets;
                    format!(
                        "{name}, offset {offset}: found by a read of broker {broker} from offset \
                         {start} to {end}, after {seconds} s"
                    )
                });
            }
        }
        count
    }

    /// Reports the records that the log start offset passed without cause. Call it once, after
    /// the writer has stopped, because the retries of a batch are known only afterwards.
    pub(super) fn check_log_starts(&self, findings: &mut Findings) {
        let mut previous = 0;
        for (at_us, broker, start) in self.log_starts.iter().copied() {
            let allowed = self.deletable_below(at_us);
            for (batch, offset) in self.records_in(allowed.max(previous)..start) {
                if self.is_required(batch, offset, at_us) {
                    findings.violation(FindingKind::DeletedWithoutCause, || {
                        let (name, seconds) = (&self.name, at_us / 1_000_000);
                        format!(
                            "{name}, offset {offset}: broker {broker} had log start offset \
                             {start} after {seconds} s, when at most {allowed} was allowed"
                        )
                    });
                }
            }
            previous = start;
        }
    }

    /// The highest log start offset that was justified at any time up to `now_us`.
    fn deletable_below(&self, now_us: u64) -> i64 {
        let requested = self.deletions.iter().filter(|(at_us, _)| *at_us <= now_us);
        let requested = requested.map(|(_, offset)| *offset).max();
        let periods = self
            .periods
            .iter()
            .filter(|period| period.from_us <= now_us);
        let periods = periods.filter(|period| period.cleanup.policy != Policy::Compact);
        let deletable = periods.map(|period| {
            let at_us = now_us.min(period.until_us) + CLOCK_SLACK_US;
            let total = self.bytes_sent_by(at_us);
            let Cleanup {
                retention_ms,
                retention_bytes,
                ..
            } = period.cleanup;
            self.batches.partition_point(|Batch { sent, .. }| {
                retention_ms.is_some_and(|ms| sent.at_us + ms * 1_000 <= at_us)
                    || retention_bytes.is_some_and(|bytes| sent.bytes_before + bytes < total)
            })
        });
        let expired = self.batches[..deletable.max().unwrap_or(0)].last();
        expired.map_or(0, Batch::end).max(requested.unwrap_or(0))
    }

    fn bytes_sent_by(&self, at_us: u64) -> u64 {
        let count = self
            .bytes_sent
            .partition_point(|(sent_us, _)| *sent_us <= at_us);
        self.bytes_sent[..count]
            .last()
            .map_or(0, |(_, bytes)| *bytes)
    }

    /// Whether a record is committed and compaction can't have removed it by `now_us`.
    fn is_required(&self, batch: &Batch, offset: i64, now_us: u64) -> bool {
        let sequence = batch.sequence(offset);
        let Content { key, value } = self.content_at(batch, offset);
        let is_replaced = self
            .newest
            .get(&key)
            .is_some_and(|newest| *newest > sequence);
        let has_expired = value.is_none()
            && batch.sent.at_us + DELETE_RETENTION_MS * 1_000 <= now_us + CLOCK_SLACK_US;
        let is_removable = sequence < self.compactable_below && (is_replaced || has_expired);
        batch.outcome == Outcome::Committed && !is_removable
    }

    fn content_at(&self, batch: &Batch, offset: i64) -> Content {
        content(
            self.stream,
            batch.sequence(offset),
            batch.sent.shape.value_bytes,
        )
    }

    /// The offsets of acknowledged records in a range, each with its batch.
    fn records_in(&self, offsets: Range<i64>) -> impl Iterator<Item = (&Batch, i64)> {
        let Range { start, end } = offsets;
        let first = self.batches.partition_point(|batch| batch.end() <= start);
        (self.batches[first..].iter())
            .take_while(move |batch| batch.base_offset < end)
            .flat_map(move |batch| {
                let offsets = batch.base_offset.max(start)..batch.end().min(end);
                offsets.map(move |offset| (batch, offset))
            })
    }
}
