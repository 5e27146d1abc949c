//! The acquisition locks of a share-partition: which member holds each record, and until when.
//!
//! A pure state machine that exists only on the partition's leader. It delivers the records that
//! are available according to the [stored state](crate::state::share::stored), and turns
//! acknowledgements into changes to that state. A record can't be acquired between its
//! acknowledgement and the commit of that change.
//!
//! Invariants: at most one member holds a record. A settled (acknowledged or archived) record is
//! never delivered.

use std::sync::Arc;

use super::undeliverable::DeliveryRules;
use crate::state::share::ranges::{Ranges, Span};
use crate::state::share::stored::{RecordState, SharePartition};

/// Milliseconds on a monotonic clock.
pub(crate) type Millis = u64;

/// Why a record is not available.
#[derive(Clone, Debug, PartialEq)]
enum Hold {
    /// A member has acquired the record.
    Acquired {
        member: Arc<str>,
        /// The delivery count, including this delivery.
        deliveries: u16,
        until: Millis,
    },
    /// The record's new state is being committed.
    Committing,
}

/// Whether a record can be acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// The record can be acquired, after this number of failed deliveries.
    Available { failures: u16 },
    /// The record is acquired, or its new state is being committed.
    Held,
    /// The record is settled or deleted, or waits for the dead-letter queue.
    Finished,
}

/// Acquired records of one revision of a share-partition.
#[derive(Debug, Default)]
pub(crate) struct Acquisitions {
    pub revision: u64,
    holds: Ranges<Hold>,
}

/// A member's acknowledgement type for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The record was processed, or does not exist.
    Settle,
    /// The record can't be processed.
    Reject,
    /// The record may be delivered again.
    Release,
    /// The member is still processing the record, so its lock is renewed.
    Renew,
}

/// An acknowledgement of consecutive records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Offsets of the acknowledged records.
    pub span: Span,
    /// One verdict for all records, or one per record.
    pub verdicts: Vec<Verdict>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcknowledgeError {
    /// The record has not been delivered to any member yet.
    NotDelivered,
    /// The member does not hold the record's lock.
    NotAcquired,
}

/// The properties of a batch that an acquisition needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedBatch {
    /// Offsets that the batch covers.
    pub span: Span,
    /// False for markers and for records of aborted transactions.
    pub is_readable: bool,
}

/// The limits of an acquisition.
#[derive(Clone, Copy, Debug)]
pub struct AcquisitionLimits {
    /// Maximum number of records to acquire; see `is_strict`.
    pub records_max: i64,
    /// Whether `records_max` may split a batch. Otherwise the rest of the last batch may exceed it.
    pub is_strict: bool,
    /// Number of records per acquired range in the response.
    pub range_records: i64,
    /// Hard limit on the records that all members together may hold.
    pub acquired_max: i64,
    /// The delivery count limit.
    pub deliveries_max: u16,
    /// Whether the response has no records of other partitions.
    pub is_response_empty: bool,
}

/// Consecutive acquired records with the same delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// Offsets of the acquired records.
    pub span: Span,
    /// Delivery count, including this delivery.
    pub deliveries: u16,
}

impl AcquiredRange {
    /// Whether delivery of the records has failed so often that they must be sent in a separate
    /// response.
    pub fn is_isolated(&self, deliveries_max: u16) -> bool {
        isolated_count(1, self.deliveries - 1, deliveries_max).is_some()
    }

    /// Appends the records to the ranges of a response, each of about `range_records` records.
    pub(super) fn append_to(self, ranges: &mut Vec<AcquiredRange>, range_records: i64) {
        match ranges.last_mut().filter(|last| {
            last.span.end == self.span.start
                && last.deliveries == self.deliveries
                && last.span.len() < range_records
        }) {
            Some(last) => last.span.end = self.span.end,
            None => ranges.push(self),
        }
    }
}

impl Acquisitions {
    pub(crate) fn new(revision: u64) -> Acquisitions {
        Acquisitions {
            revision,
            holds: Ranges::default(),
        }
    }

    /// Number of records that are acquired or whose new state is being committed.
    pub(crate) fn count(&self) -> i64 {
        self.holds.iter().map(|(span, _)| span.len()).sum()
    }

    /// Number of records that are acquired, being committed, or waiting for the dead-letter queue.
    pub(crate) fn unfinished_count(&self, stored: &SharePartition) -> i64 {
        self.count() + stored.archiving_count()
    }

    /// The first offset that is available for delivery.
    pub(crate) fn next_offset(&self, stored: &SharePartition) -> i64 {
        let mut offset = stored.start_offset;
        loop {
            let held = self.holds.at_or_after(offset).map(|(span, _)| span);
            let known = stored.records.at_or_after(offset);
            let over = known.filter(|(_, state)| !matches!(state, RecordState::Available { .. }));
            let spans = held.into_iter().chain(over.map(|(span, _)| span));
            let ends = spans.filter(|span| span.start <= offset).map(|it| it.end);
            match ends.max() {
                Some(end) => offset = end,
                None => return offset,
            }
        }
    }

    pub(super) fn status(&self, stored: &SharePartition, offset: i64) -> Status {
        let hold = self.holds.get(offset);
        match stored.records.get(offset) {
            // A member can still be processing a deleted record.
            _ if matches!(hold, Some(Hold::Acquired { .. })) => Status::Held,
            _ if offset < stored.start_offset => Status::Finished,
            Some(RecordState::Settled | RecordState::Discarded | RecordState::Archiving { .. }) => {
                Status::Finished
            }
            _ if hold.is_some() => Status::Held,
            Some(RecordState::Available { deliveries }) => Status::Available {
                failures: *deliveries,
            },
            None => Status::Available { failures: 0 },
        }
    }

    /// Locks records for a member.
    pub(super) fn lock(&mut self, range: AcquiredRange, member: &Arc<str>, until: Millis) {
        let hold = Hold::Acquired {
            member: Arc::clone(member),
            deliveries: range.deliveries,
            until,
        };
        self.holds.set(range.span, hold);
    }

    /// Adds the changes that settle the available offsets of `span`, which no consumer reads.
    pub(super) fn skip(
        &mut self,
        stored: &SharePartition,
        span: Span,
        changes: &mut Ranges<RecordState>,
    ) {
        for (span, _) in self.available(stored, span) {
            self.holds.set(span, Hold::Committing);
            changes.set(span, RecordState::Settled);
        }
    }

    /// The available parts of `span`, each with its number of earlier deliveries.
    fn available(&self, stored: &SharePartition, span: Span) -> Vec<(Span, u16)> {
        let mut available = Vec::new();
        let mut start = span.start.max(stored.start_offset);
        while start < span.end {
            let mut end = span.end;
            if let Some((held, _)) = self.holds.at_or_after(start) {
                if held.start <= start {
                    start = held.end;
                    continue;
                }
                end = end.min(held.start);
            }
            let mut deliveries = 0;
            match stored.records.at_or_after(start) {
                Some((known, state)) if known.start <= start => match state {
                    RecordState::Settled
                    | RecordState::Discarded
                    | RecordState::Archiving { .. } => {
                        start = known.end;
                        continue;
                    }
                    RecordState::Available { deliveries: before } => {
                        deliveries = *before;
                        end = end.min(known.end);
                    }
                },
                Some((known, _)) => end = end.min(known.start),
                None => {}
            }
            available.push((Span { start, end }, deliveries));
            start = end;
        }
        available
    }

    /// Whether `batches` have as many available records as a member may acquire.
    pub(crate) fn has_enough(
        &self,
        stored: &SharePartition,
        batches: &[FetchedBatch],
        wanted: AcquisitionLimits,
    ) -> bool {
        let readable = batches.iter().filter(|batch| batch.is_readable);
        let available = readable.flat_map(|batch| self.available(stored, batch.span));
        let capacity = wanted.acquired_max - self.unfinished_count(stored);
        available.map(|(span, _)| span.len()).sum::<i64>() >= wanted.records_max.min(capacity)
    }

    /// Acquires records of `batches`, which were read from offset `from` on. Also returns the
    /// changes that settle the offsets that consumers can't read.
    pub(crate) fn acquire(
        &mut self,
        stored: &SharePartition,
        member: &Arc<str>,
        from: i64,
        batches: &[FetchedBatch],
        until: Millis,
        wanted: AcquisitionLimits,
    ) -> (Vec<AcquiredRange>, Ranges<RecordState>) {
        let mut capacity = wanted.acquired_max - self.unfinished_count(stored);
        let (mut acquired, mut count) = (Vec::<AcquiredRange>::new(), 0);
        let mut unreadable = Ranges::default();
        let mut next = from;
        // Set once the response consists of isolated records.
        let mut isolated_end: Option<i64> = None;
        'batches: for batch in batches {
            if count >= wanted.records_max || capacity <= 0 {
                break;
            }
            // A compacted log has offset gaps.
            let hole = (next, batch.span.start);
            next = batch.span.end;
            let (start, end) = if batch.is_readable {
                hole
            } else {
                (hole.0, batch.span.end)
            };
            self.skip(stored, Span { start, end }, &mut unreadable);
            if !batch.is_readable {
                continue;
            }
            for (mut span, deliveries) in self.available(stored, batch.span) {
                if isolated_end.is_none()
                    && let Some(end) = end_of_isolated(stored, span.start, wanted.deliveries_max)
                {
                    if count > 0 || !wanted.is_response_empty {
                        break 'batches;
                    }
                    isolated_end = Some(end);
                }
                span.end = span.end.min(isolated_end.unwrap_or(i64::MAX));
                let wanted_here = if wanted.is_strict {
                    wanted.records_max - count
                } else {
                    i64::MAX
                };
                span.end = span.start + span.len().min(capacity).min(wanted_here);
                if span.len() <= 0 {
                    break 'batches;
                }
                capacity -= span.len();
                count += span.len();
                let deliveries = deliveries.saturating_add(1);
                let range = AcquiredRange { span, deliveries };
                self.lock(range, member, until);
                range.append_to(&mut acquired, wanted.range_records);
            }
        }
        (acquired, unreadable)
    }

    /// Acknowledges records atomically. Returns the changes to commit. Renewed locks expire
    /// `lock_ms` after `now`.
    pub(crate) fn acknowledge(
        &mut self,
        stored: &SharePartition,
        member: &str,
        acknowledgements: &[Acknowledgement],
        rules: DeliveryRules,
        (now, lock_ms): (Millis, Millis),
    ) -> Result<Ranges<RecordState>, AcknowledgeError> {
        let ends = [self.holds.end(), stored.records.end()];
        let delivered = ends.into_iter().flatten().max();
        let delivered = delivered.unwrap_or(stored.start_offset);
        if acknowledgements.iter().any(|it| it.span.end > delivered) {
            return Err(AcknowledgeError::NotDelivered);
        }
        let mut changes = Ranges::default();
        let mut renewed = Vec::new();
        for acknowledgement in acknowledgements {
            let Span { start, end } = acknowledgement.span;
            // Records before the start offset were deleted in the meantime.
            let mut next = start.max(stored.start_offset);
            let wanted = Span { start: next, end };
            for (span, hold) in self.holds.within(wanted) {
                let Hold::Acquired {
                    member: holder,
                    deliveries,
                    until,
                } = hold
                else {
                    return Err(AcknowledgeError::NotAcquired);
                };
                if span.start != next || **holder != *member || *until <= now {
                    return Err(AcknowledgeError::NotAcquired);
                }
                next = span.end;
                let mut apply_verdict = |span, verdict: &Verdict| match verdict {
                    Verdict::Settle => changes.set(span, RecordState::Settled),
                    Verdict::Reject => changes.set(span, rules.rejected(*deliveries)),
                    Verdict::Release => changes.set(span, rules.released(*deliveries)),
                    Verdict::Renew => renewed.push((span, *deliveries)),
                };
                match acknowledgement.verdicts.as_slice() {
                    [verdict] => apply_verdict(span, verdict),
                    verdicts => {
                        let first = usize::try_from(span.start - start).unwrap_or(usize::MAX);
                        let verdicts = verdicts.iter().skip(first);
                        for (start, verdict) in (span.start..span.end).zip(verdicts) {
                            let end = start + 1;
                            apply_verdict(Span { start, end }, verdict);
                        }
                    }
                }
            }
            if next < end {
                return Err(AcknowledgeError::NotAcquired);
            }
        }
        self.begin_commit(&changes);
        for Acknowledgement { span, verdicts } in acknowledgements {
            if span.start < stored.start_offset && !verdicts.contains(&Verdict::Renew) {
                // A deleted record has no state to commit.
                let end = span.end.min(stored.start_offset);
                self.unlock(Span { end, ..*span }, |holder, _| holder == member);
            }
        }
        let member: Arc<str> = member.into();
        for (span, deliveries) in renewed {
            let range = AcquiredRange { span, deliveries };
            self.lock(range, &member, now.saturating_add(lock_ms));
        }
        Ok(changes)
    }

    /// Releases the expired locks. Returns the changes to commit.
    pub(crate) fn expire(&mut self, rules: DeliveryRules, now: Millis) -> Ranges<RecordState> {
        self.release(rules, |_, until| until <= now)
    }

    /// Releases the unacknowledged records of a member that left. Returns the changes to commit.
    pub(crate) fn abandon(&mut self, member: &str, rules: DeliveryRules) -> Ranges<RecordState> {
        self.release(rules, |holder, _| holder == member)
    }

    /// Releases records that were never sent to the member, without counting a delivery.
    pub(crate) fn take_back(&mut self, member: &str, acquired: &[AcquiredRange]) {
        for range in acquired {
            self.unlock(range.span, |holder, deliveries| {
                holder == member && deliveries == range.deliveries
            });
        }
    }

    /// Ends the locks within `span` that `is_selected`, given the holder and the delivery count.
    fn unlock(&mut self, span: Span, is_selected: impl Fn(&str, u16) -> bool) {
        let held = self.holds.within(span).filter(|(_, hold)| {
            matches!(hold, Hold::Acquired { member, deliveries, .. }
                if is_selected(member, *deliveries))
        });
        let held: Vec<Span> = held.map(|(span, _)| span).collect();
        held.into_iter().for_each(|span| self.holds.clear(span));
    }

    /// Releases the records for which `due`, given the holder and the lock expiry, returns true.
    fn release(
        &mut self,
        rules: DeliveryRules,
        due: impl Fn(&str, Millis) -> bool,
    ) -> Ranges<RecordState> {
        let mut changes = Ranges::default();
        for (span, hold) in self.holds.iter() {
            if let Hold::Acquired {
                member,
                deliveries,
                until,
            } = hold
                && due(member, *until)
            {
                changes.set(span, rules.released(*deliveries));
            }
        }
        self.begin_commit(&changes);
        changes
    }

    fn begin_commit(&mut self, changes: &Ranges<RecordState>) {
        for (span, _) in changes.iter() {
            self.holds.set(span, Hold::Committing);
        }
    }

    /// Called once these changes, made at `revision`, are in the stored state.
    pub(crate) fn committed(&mut self, revision: u64, changes: &Ranges<RecordState>) {
        if revision != self.revision {
            return;
        }
        for (span, _) in changes.iter() {
            let are_due = (self.holds.within(span)).all(|(_, hold)| *hold == Hold::Committing);
            assert!(
                are_due,
                "a record was acquired before its state was committed"
            );
            self.holds.clear(span);
        }
    }

    /// The records that a member has acquired, and when their locks expire.
    pub(super) fn locks_of(&self, holder: &str) -> impl Iterator<Item = (Span, Millis)> {
        self.holds
            .iter()
            .filter_map(move |(span, hold)| match hold {
                Hold::Acquired { member, until, .. } if **member == *holder => Some((span, *until)),
                _ => None,
            })
    }

    /// When the next lock expires.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        let holds = self.holds.iter();
        let ends = holds.filter_map(|(_, hold)| match hold {
            Hold::Acquired { until, .. } => Some(*until),
            Hold::Committing => None,
        });
        ends.min()
    }
}

/// If the record at `start` must be isolated, returns the end of the range to deliver with it.
fn end_of_isolated(stored: &SharePartition, start: i64, deliveries_max: u16) -> Option<i64> {
    match stored.records.at_or_after(start)? {
        (run, RecordState::Available { deliveries }) if run.start <= start => {
            Some(start + isolated_count(run.end - start, *deliveries, deliveries_max)?)
        }
        _ => None,
    }
}

/// Returns how many of `records` consecutive records with `failures` failed deliveries one response
/// may contain, or `None` for no limit. The count shrinks from half the delivery limit on, and is 1
/// for the last attempt, so a poison record never causes another record to be archived.
pub(super) fn isolated_count(records: i64, failures: u16, deliveries_max: u16) -> Option<i64> {
    if failures > 0 && failures.saturating_add(1) >= deliveries_max {
        return Some(1);
    }
    let steps = failures.checked_sub(deliveries_max.div_ceil(2).max(2))?;
    Some((records >> (steps + 1).min(62)).max(1))
}
