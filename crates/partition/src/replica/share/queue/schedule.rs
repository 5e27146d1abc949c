//! Decides which offset a fetch reads next, and which records it acquires.
//!
//! A pure state machine. The locks and the stored state remain the only source of a record's
//! status. The schedule adds keys and times, so it can be discarded and rebuilt at any moment.
//!
//! Invariant: the backlog has every unsettled record of the offsets that were read. An ordered
//! group reads its offsets in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_api::share::WaitingRecords;
use drave_protocol::record_page::RecordSummary;

use super::backlog::{Backlog, Now};
use super::rules::QueueRules;
use crate::limits::{SHARE_MEMBERS_TRACKED_MAX, SHARE_WAITING_MAX};
use crate::replica::share::acquisitions::{
    AcquiredRange, AcquisitionLimits, Acquisitions, Millis, Status, isolated_count,
};
use crate::state::share::ranges::{Ranges, Span};
use crate::state::share::stored::{RecordState, SharePartition};

/// A delivery above this size is at most twice as large as the member's previous delivery.
/// Otherwise one member could take a whole burst, or the keys of all later members.
const SMALL_DELIVERY_RECORDS: usize = 16;
/// A fetch reads and delivers this many ready records even beyond [`Schedule::window_end`].
/// Otherwise a few old records could delay all later records.
const READY_RECORDS_MIN: usize = 16;
/// How often a fetch checks waiting records. Retention, compaction, a clock step, a config change
/// and freed memory can all end a wait without waking the fetch.
const RECHECK_MS: Millis = 1_000;
/// The least result of [`Schedule::prefetch_wait`].
const PREFETCH_WAIT_MS_MIN: Millis = 5;

/// The state of the share-partition that a schedule belongs to.
pub(super) struct Ledger<'a> {
    pub locks: &'a mut Acquisitions,
    pub stored: &'a SharePartition,
    /// The number of further records that the broker has memory for.
    pub spare_records: usize,
    /// The bytes that can be read ahead and stay in the cache until their delivery.
    pub window_bytes: usize,
}

impl Ledger<'_> {
    fn status(&self, offset: i64) -> Status {
        self.locks.status(self.stored, offset)
    }
}

/// A member's fetch from one partition.
#[derive(Clone, Debug)]
pub struct Demand {
    /// The member id.
    pub member: Arc<str>,
    /// The limits of the acquisition. `records_max` is always strict.
    pub limits: AcquisitionLimits,
    /// The acquisition lock duration.
    pub lock_ms: u64,
    /// The offset after the last record that the group may read.
    pub end_offset: i64,
    /// The fetch can't read ahead before this offset, for example because the records are remote.
    pub read_from: i64,
    /// The fetch can't deliver records before this offset.
    pub deliver_from: i64,
}

/// The next step of a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read ahead from this offset.
    Read(i64),
    /// Acquire the records at these offsets. There is at least one.
    Deliver(Vec<i64>),
    /// Wait for new records or a commit, but no longer than this time.
    Wait(Option<Duration>),
}

#[derive(Debug, Default)]
struct Member {
    /// When the member is forgotten, unless it fetches again.
    until: Millis,
    /// The number of records in the member's previous delivery.
    delivered: usize,
    /// The number of records that were delivered in the last half of a lock duration, by time.
    recent: BTreeMap<Millis, usize>,
}

#[derive(Debug)]
pub(super) struct Schedule {
    pub backlog: Backlog,
    /// The average size of the records that were read last.
    pub record_bytes: usize,
    /// The offsets that were read, or need no read.
    read: Ranges<()>,
    /// The next offset of the pass that searches the backlog for records that compaction removed.
    verify_from: Option<i64>,
    /// Whether the log was compacted since the last such pass began.
    is_compacted: bool,
    /// The offsets whose locks have ended since the last [`Schedule::advance`], and when.
    unlocked: Vec<(Span, Millis)>,
    /// The pending dead letters. They count as locks, and the stored state has no index for them.
    letters: Vec<Span>,
    /// The members that have recently fetched.
    members: BTreeMap<Arc<str>, Member>,
    /// Whether a limit kept the last fetch from reading ahead.
    is_limited: bool,
}

impl Schedule {
    pub(super) fn new(rules: QueueRules, stored: &SharePartition) -> Schedule {
        let all = Span {
            start: 0,
            end: i64::MAX,
        };
        Schedule {
            backlog: Backlog::new(rules),
            record_bytes: 0,
            read: Ranges::default(),
            verify_from: None,
            is_compacted: false,
            unlocked: Vec::new(),
            letters: letters_within(stored, all).collect(),
            members: BTreeMap::new(),
            is_limited: false,
        }
    }

    /// Called when the new state of these records is committed, or their delivery is cancelled.
    pub(super) fn unlocked(&mut self, span: Span, now: Millis) {
        self.unlocked.push((span, now));
    }

    /// Called when a member's session ends.
    pub(super) fn member_left(&mut self, member: &str) {
        self.members.remove(member);
    }

    /// Called after a compaction. Idle fetches then verify that the waiting records still exist.
    pub(super) fn compacted(&mut self) {
        self.is_compacted = true;
    }

    /// Applies the changes of the ledger and of the time. Precedes each of the following methods.
    pub(super) fn advance(&mut self, ledger: &Ledger<'_>, now: Now) {
        self.backlog.advance(now);
        let mut letters = Ranges::default();
        let unlocked = self.unlocked.iter().map(|(span, _)| span);
        for span in self.letters.iter().chain(unlocked) {
            letters_within(ledger.stored, *span).for_each(|span| letters.set(span, ()));
        }
        self.letters = letters.iter().map(|(span, ())| span).collect();
        for (span, since) in std::mem::take(&mut self.unlocked) {
            // A record is missing if it was acquired and compacted before this schedule read it.
            if self.refresh(ledger, span, since) < span.len() {
                self.read.clear(span);
            }
        }
        let deleted = Span {
            start: 0,
            end: ledger.stored.start_offset,
        };
        self.refresh(ledger, deleted, now.monotonic);
    }

    /// Updates the backlog's records within `span`, and returns their number.
    fn refresh(&mut self, ledger: &Ledger<'_>, span: Span, since: Millis) -> i64 {
        let offsets = self.backlog.offsets_within(span);
        for offset in &offsets {
            self.backlog.update(*offset, ledger.status(*offset), since);
        }
        offsets.len() as i64
    }

    /// The first offset from `from` on that may have an unsettled record and was not read.
    fn next_unread(&mut self, stored: &SharePartition, from: i64) -> i64 {
        let mut end = from.max(stored.start_offset);
        loop {
            let read = self.read.at_or_after(end).map(|(span, ())| span);
            let finished = (stored.records.at_or_after(end))
                .filter(|(_, state)| !matches!(state, RecordState::Available { .. }));
            let mut spans = read.into_iter().chain(finished.map(|(span, _)| span));
            match spans.find(|span| span.start <= end) {
                Some(span) => end = span.end,
                None => break,
            }
        }
        self.read.set(Span { start: from, end }, ());
        end
    }

    /// The number of records that the next read may add.
    fn spare_records(&self, ledger: &Ledger<'_>) -> usize {
        let count = (self.backlog.waiting_count()).max(self.backlog.ready_count(0));
        if count > SHARE_WAITING_MAX {
            0
        } else {
            ledger.spare_records
        }
    }

    /// The end of the offsets that fit into the cache together with the first ready record. Keys
    /// that drift further apart make each fetch decompress many pages for a few records of each.
    fn window_end(&self, ledger: &Ledger<'_>, demand: &Demand) -> i64 {
        let records = (ledger.window_bytes / self.record_bytes.max(1)) as i64;
        let first = self.backlog.ready(demand.deliver_from).next();
        first.map_or(i64::MAX, |(offset, _)| offset.saturating_add(records))
    }

    /// Reads ahead until each member could get as many records as this member, cache permitting.
    pub(super) fn plan(&mut self, ledger: &Ledger<'_>, demand: &Demand) -> Step {
        let letters: i64 = self.letters.iter().map(|span| span.len()).sum();
        let capacity = demand.limits.acquired_max - ledger.locks.count() - letters;
        let capacity = usize::try_from(capacity).unwrap_or(0);
        let member = self.register(demand);
        let wanted = usize::try_from(demand.limits.records_max).unwrap_or(0);
        let wanted = wanted.min(SMALL_DELIVERY_RECORDS.max(2 * member.delivered));
        // A third more than the work of half a lock duration still ends before the locks expire.
        // Records that a client has prefetched count as part of that work.
        let locks = ledger.locks.locks_of(&demand.member);
        let held: usize = locks.map(|(span, _)| span.len() as usize).sum();
        let finished = member.recent.values().sum::<usize>().saturating_sub(held);
        // One more record is added per response, because a member can have many partitions.
        let added = usize::from(demand.limits.is_response_empty);
        let paced = (finished + finished / 3).saturating_sub(held) + added;
        let members = self.members.len();
        let ready = self.backlog.ready_count(demand.deliver_from);
        let window_end = self.window_end(ledger, demand);
        self.is_limited = false;
        if ready < capacity.min(wanted * members)
            && let Some(offset) = self.next_read(ledger.stored, demand)
            && (ready < READY_RECORDS_MIN || offset < window_end)
        {
            if self.spare_records(ledger) > 0 || self.backlog.contains(offset) {
                return Step::Read(offset);
            }
            self.is_limited = true;
        }
        let fair_share = ready.min(capacity).div_ceil(members);
        let mut selected = self.select(demand, wanted.min(paced).min(fair_share));
        let within_window = selected.partition_point(|offset| *offset < window_end);
        selected.truncate(within_window.max(READY_RECORDS_MIN));
        if !selected.is_empty() {
            return Step::Deliver(selected);
        }
        if let Some(offset) = self.next_unverified().filter(|it| *it >= demand.read_from) {
            return Step::Read(offset);
        }
        let wait_ms = self.backlog.next_due_in().unwrap_or(RECHECK_MS);
        let wait = Duration::from_millis(wait_ms.min(RECHECK_MS));
        Step::Wait((self.backlog.count() > 0).then_some(wait))
    }

    /// Limits the wait of a member that fetches while its own records may block their keys. A
    /// client such as franz-go prefetches, and can't send acknowledgements until that fetch ends.
    pub(super) fn prefetch_wait(&self, ledger: &Ledger<'_>, demand: &Demand) -> Option<Duration> {
        let until = ledger.locks.locks_of(&demand.member).map(|it| it.1).min()?;
        let held_ms = (self.backlog.now() + demand.lock_ms).saturating_sub(until);
        let wait = Duration::from_millis(PREFETCH_WAIT_MS_MIN.max(held_ms / 4));
        self.backlog.has_blocked().then_some(wait)
    }

    fn next_unverified(&mut self) -> Option<i64> {
        self.verify_from = self.verify_from.and_then(|it| self.backlog.at_or_after(it));
        if self.verify_from.is_none() && std::mem::take(&mut self.is_compacted) {
            self.verify_from = self.backlog.at_or_after(0);
        }
        self.verify_from
    }

    /// Counts a member as active.
    fn register(&mut self, demand: &Demand) -> &Member {
        let now = self.backlog.now();
        self.members.retain(|_, member| member.until > now);
        if self.members.len() >= SHARE_MEMBERS_TRACKED_MAX {
            self.members.pop_first();
        }
        let member = self.members.entry(Arc::clone(&demand.member)).or_default();
        member.until = now + demand.lock_ms;
        member.recent.retain(|at, _| at + demand.lock_ms / 2 > now);
        member
    }

    fn next_read(&mut self, stored: &SharePartition, demand: &Demand) -> Option<i64> {
        let mut offset = self.next_unread(stored, 0);
        if offset < demand.read_from {
            // A waiting record must not block later records while a new leader downloads it. An
            // ordered group needs its key first.
            let was_passed = stored.records.end().is_some_and(|end| offset < end);
            if self.backlog.rules.is_ordered || !was_passed {
                return None;
            }
            offset = self.next_unread(stored, demand.read_from);
        }
        (offset < demand.end_offset).then_some(offset)
    }

    /// Selects the first ready records. Records that have often failed get their own response.
    fn select(&self, demand: &Demand, count_max: usize) -> Vec<i64> {
        let mut ready = Vec::from_iter(self.backlog.ready(demand.deliver_from).take(count_max));
        let isolated = |count: usize, failures: u16| {
            isolated_count(count as i64, failures, demand.limits.deliveries_max)
        };
        let failures = ready.first().map_or(0, |(_, failures)| *failures);
        let alike = ready.iter().take_while(|it| it.1 == failures).count();
        let count = match isolated(alike, failures) {
            Some(count) if demand.limits.is_response_empty => count as usize,
            _ => (ready.iter().take_while(|it| isolated(1, it.1).is_none())).count(),
        };
        ready.truncate(count);
        ready.into_iter().map(|(offset, _)| offset).collect()
    }

    /// Adds `records`, which are all readable records of `span`. Returns the changes that settle
    /// the other offsets.
    pub(super) fn add(
        &mut self,
        ledger: &mut Ledger<'_>,
        mut span: Span,
        records: &[RecordSummary],
    ) -> Ranges<RecordState> {
        let mut spare_records = self.spare_records(ledger);
        let (mut unreadable, mut start) = (Ranges::default(), span.start);
        for record in records {
            let (end, status) = (record.offset, ledger.status(record.offset));
            if status != Status::Finished && !self.backlog.contains(record.offset) {
                if spare_records == 0 {
                    span.end = end;
                    break;
                }
                spare_records -= 1;
                self.backlog.insert(*record, status);
            }
            (ledger.locks).skip(ledger.stored, Span { start, end }, &mut unreadable);
            start = end + 1;
        }
        (ledger.locks).skip(ledger.stored, Span { start, ..span }, &mut unreadable);
        for (span, _) in unreadable.iter() {
            self.refresh(ledger, span, self.backlog.now());
        }
        self.read.set(span, ());
        if self.verify_from == Some(span.start) {
            self.verify_from = Some(span.end);
        }
        unreadable
    }

    /// Acquires those of the planned records that are still ready.
    pub(super) fn acquire(
        &mut self,
        ledger: &mut Ledger<'_>,
        demand: &Demand,
        offsets: &[i64],
    ) -> Vec<AcquiredRange> {
        let (now, mut acquired) = (self.backlog.now(), Vec::<AcquiredRange>::new());
        for &start in offsets {
            let status = ledger.status(start);
            self.backlog.update(start, status, now);
            if let Status::Available { failures } = status
                && self.backlog.is_ready(start)
            {
                self.backlog.update(start, Status::Held, now);
                let end = start + 1;
                let range = AcquiredRange {
                    span: Span { start, end },
                    deliveries: failures.saturating_add(1),
                };
                range.append_to(&mut acquired, demand.limits.range_records);
            }
        }
        for range in &acquired {
            (ledger.locks).lock(*range, &demand.member, now + demand.lock_ms);
        }
        if let Some(member) = self.members.get_mut(&demand.member) {
            member.delivered = offsets.len();
            // Rounding limits a member to about 32 entries.
            let at = now - now % (demand.lock_ms / 64).max(1);
            *member.recent.entry(at).or_default() += offsets.len();
        }
        acquired
    }

    pub(super) fn is_limit_reached(&self) -> bool {
        self.is_limited && self.backlog.ready_count(0) == 0
    }

    pub(super) fn waiting(&mut self, stored: &SharePartition) -> WaitingRecords {
        let lag_offset = if self.backlog.rules.is_timed {
            let overdue = self.backlog.most_overdue();
            overdue.unwrap_or_else(|| self.next_unread(stored, 0))
        } else {
            stored.start_offset
        };
        WaitingRecords {
            lag_offset,
            is_limit_reached: self.is_limit_reached(),
            ..self.backlog.waiting()
        }
    }
}

fn letters_within(stored: &SharePartition, span: Span) -> impl Iterator<Item = Span> {
    let records = stored.records.within(span);
    let letters = records.filter(|(_, state)| matches!(state, RecordState::Archiving { .. }));
    letters.map(|(span, _)| span)
}
