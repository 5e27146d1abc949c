//! Tests of a schedule against a model that searches the whole log for each decision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use drave_api::share::WaitingRecords;
use drave_protocol::record_page::RecordSummary;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::backlog::Now;
use super::rules::QueueRules;
use super::schedule::{Demand, Ledger, Schedule, Step};
use crate::limits::{SHARE_PAGE_RECORDS_MAX, SHARE_WAITING_MAX};
use crate::replica::share::acquisitions::{
    Acknowledgement, AcquisitionLimits, Acquisitions, Millis, Status, Verdict,
};
use crate::replica::share::undeliverable::{self, DeliveryRules};
use crate::state::isolation::Isolation;
use crate::state::share::ranges::{Ranges, Span};
use crate::state::share::stored::{
    RecordState, ShareChange, SharePartition, SharePartitions, ShareUpdate,
};

const GROUP: &str = "group";
const LOCK_MS: Millis = 50;
const WINDOW_BYTES: usize = 1_000;
const DELIVERY: DeliveryRules = DeliveryRules {
    deliveries_max: 5,
    has_dead_letters: true,
};
const ALL_RULES: QueueRules = QueueRules {
    backoff_ms: 10,
    backoff_ms_max: 30,
    is_ordered: true,
    is_timed: true,
    isolation: Isolation::ReadCommitted,
};
/// The backoffs of [`ALL_RULES`], by the number of failures.
const BACKOFFS: [Millis; 5] = [0, 10, 20, 30, 30];
const NONE: [i64; 0] = [];

/// A share-partition with its leader.
struct Model {
    log: Vec<RecordSummary>,
    /// The offsets that are compacted or aborted.
    removed: BTreeSet<i64>,
    log_start_offset: i64,
    /// Earlier offsets are in a bucket that does not respond.
    local_start_offset: i64,
    stored: SharePartitions,
    locks: Acquisitions,
    schedule: Schedule,
    pending: VecDeque<Ranges<RecordState>>,
    now: Millis,
    page_records: usize,
    memory_records: usize,
    acquired_max: i64,
    /// The member that has last acquired each unacknowledged record.
    holders: BTreeMap<i64, String>,
    delivered: BTreeSet<i64>,
    /// When the last failure of each record was committed.
    failed_at: BTreeMap<i64, Millis>,
    /// When the current schedule had first read the whole log.
    read_at: Option<Millis>,
}

impl Model {
    /// Each record is a key and a timestamp.
    fn new(rules: QueueRules, records: impl IntoIterator<Item = (Option<u64>, i64)>) -> Model {
        let log = (0_i64..).zip(records);
        let log = log.map(|(offset, (key, timestamp))| RecordSummary {
            offset,
            timestamp,
            key,
        });
        let mut model = Model {
            log: log.collect(),
            removed: BTreeSet::new(),
            log_start_offset: 0,
            local_start_offset: 0,
            stored: SharePartitions::default(),
            locks: Acquisitions::new(1),
            schedule: Schedule::new(rules, &SharePartition::default()),
            pending: VecDeque::new(),
            now: 0,
            page_records: SHARE_PAGE_RECORDS_MAX,
            memory_records: usize::MAX,
            acquired_max: 2_000,
            holders: BTreeMap::new(),
            delivered: BTreeSet::new(),
            failed_at: BTreeMap::new(),
            read_at: None,
        };
        model.apply(ShareChange::Begin { start_offset: 0 });
        model
    }

    fn apply(&mut self, change: ShareChange) {
        let group = GROUP.to_owned();
        let update = ShareUpdate { group, change };
        assert!(self.stored.apply(update, self.log_start_offset));
    }

    fn group(&self) -> &SharePartition {
        self.stored.get(GROUP).unwrap()
    }

    fn status(&self, offset: i64) -> Status {
        self.locks.status(self.group(), offset)
    }

    fn with<T>(&mut self, call: impl FnOnce(&mut Schedule, &mut Ledger<'_>) -> T) -> T {
        let mut ledger = Ledger {
            locks: &mut self.locks,
            stored: self.stored.get(GROUP).unwrap(),
            spare_records: 0,
            window_bytes: WINDOW_BYTES,
        };
        let now = Now {
            monotonic: self.now,
            timestamp: self.now as i64,
        };
        self.schedule.advance(&ledger, now);
        ledger.spare_records = self.memory_records - self.schedule.backlog.count();
        call(&mut self.schedule, &mut ledger)
    }

    fn waiting(&mut self) -> WaitingRecords {
        self.with(|it, ledger| it.waiting(ledger.stored))
    }

    fn submit(&mut self, changes: Ranges<RecordState>) {
        if !changes.is_empty() {
            self.pending.push_back(changes);
        }
    }

    fn commit(&mut self, count_max: usize) {
        for _ in 0..count_max.min(self.pending.len()) {
            let records = self.pending.pop_front().unwrap();
            self.locks.committed(1, &records);
            for (span, _) in records.iter() {
                self.schedule.unlocked(span, self.now);
                for offset in span.start..span.end {
                    self.failed_at.insert(offset, self.now);
                }
            }
            self.apply(ShareChange::Store {
                revision: 1,
                records,
            });
        }
    }

    fn demand(&self, member: &str, records_max: i64) -> Demand {
        Demand {
            member: member.into(),
            limits: AcquisitionLimits {
                records_max,
                is_strict: true,
                range_records: 3,
                acquired_max: self.acquired_max,
                deliveries_max: DELIVERY.deliveries_max,
                is_response_empty: true,
            },
            lock_ms: LOCK_MS,
            end_offset: self.log.len() as i64,
            read_from: self.local_start_offset,
            deliver_from: self.local_start_offset,
        }
    }

    fn read(&mut self, start: i64) {
        let end = self.log.len().min(start as usize + self.page_records) as i64;
        let mut records = self.log[start as usize..end as usize].to_vec();
        records.retain(|it| !self.removed.contains(&it.offset));
        let unreadable = self.with(|it, ledger| it.add(ledger, Span { start, end }, &records));
        self.submit(unreadable);
    }

    /// The unsettled earlier records of a record's key.
    fn blockers(&self, offset: i64) -> Vec<i64> {
        let is_ordered = self.schedule.backlog.rules.is_ordered;
        let key = self.log[offset as usize].key.filter(|_| is_ordered);
        let same = (0..offset).filter(|it| key.is_some() && self.log[*it as usize].key == key);
        same.filter(|it| self.status(*it) != Status::Finished)
            .collect()
    }

    /// Whether a record is available and due, if its backoff starts `delay` ms after the later of
    /// its failure and `restart`.
    fn is_due(&self, offset: i64, restart: Millis, delay: Millis) -> bool {
        let Status::Available { failures } = self.status(offset) else {
            return false;
        };
        let rules = self.schedule.backlog.rules;
        let retry_at = || self.failed_at[&offset].max(restart) + BACKOFFS[failures as usize];
        (failures == 0 || rules.backoff_ms == 0 || retry_at() + delay <= self.now)
            && (!rules.is_timed || self.log[offset as usize].timestamp <= self.now as i64)
    }

    /// Checks that no record should have been delivered.
    fn check_idle(&mut self) {
        let is_full = self.locks.unfinished_count(self.group()) >= self.acquired_max;
        if is_full || self.schedule.is_limit_reached() || self.local_start_offset > 0 {
            return;
        }
        let restart = *self.read_at.get_or_insert(self.now);
        for offset in 0..self.log.len() as i64 {
            let waits = !self.is_due(offset, restart, 1) || !self.blockers(offset).is_empty();
            assert!(waits, "{offset} is withheld: {:?}", self.schedule);
        }
    }

    /// Returns the acquired offsets.
    fn fetch(&mut self, member: &str, records_max: i64) -> Vec<i64> {
        let expired = self.locks.expire(DELIVERY, self.now);
        self.submit(expired);
        let demand = self.demand(member, records_max);
        for _ in 0..=5 * self.log.len() {
            match self.with(|it, ledger| it.plan(ledger, &demand)) {
                Step::Read(offset) => self.read(offset),
                Step::Wait(_) => {
                    self.check_idle();
                    return Vec::new();
                }
                Step::Deliver(offsets) => {
                    let removed = offsets.iter().find(|it| self.removed.contains(*it));
                    match removed.copied() {
                        Some(offset) => self.read(offset),
                        None => return self.acquire(&demand, offsets),
                    }
                }
            }
        }
        panic!("the fetch makes no progress: {:?}", self.schedule);
    }

    fn acquire(&mut self, demand: &Demand, offsets: Vec<i64>) -> Vec<i64> {
        for &offset in &offsets {
            assert!(self.is_due(offset, 0, 0), "{offset} is early");
            let blockers =
                BTreeSet::from_iter(self.blockers(offset)).split_off(&self.log_start_offset);
            assert!(
                blockers.is_subset(&self.removed),
                "{offset} overtakes {blockers:?}"
            );
            self.holders.insert(offset, demand.member.to_string());
            self.delivered.insert(offset);
        }
        let ranges = self.with(|it, ledger| it.acquire(ledger, demand, &offsets));
        let acquired = ranges.iter().flat_map(|it| it.span.start..it.span.end);
        assert_eq!(Vec::from_iter(acquired), offsets);
        assert!(offsets.len() as i64 <= demand.limits.records_max);
        assert!(self.locks.unfinished_count(self.group()) <= self.acquired_max);
        let is_last = ranges
            .iter()
            .any(|it| it.deliveries == DELIVERY.deliveries_max);
        assert!(
            !is_last || offsets.len() == 1,
            "a last attempt is not alone"
        );
        offsets
    }

    /// Has no effect if the lock has ended.
    fn acknowledge(&mut self, start: i64, verdict: Verdict) {
        let member = self.holders.remove(&start).unwrap();
        let end = start + 1;
        let acknowledgements = [Acknowledgement {
            span: Span { start, end },
            verdicts: vec![verdict],
        }];
        let (group, lock) = (self.stored.get(GROUP).unwrap(), (self.now, LOCK_MS));
        let changes = (self.locks).acknowledge(group, &member, &acknowledgements, DELIVERY, lock);
        self.submit(changes.unwrap_or_default());
    }

    fn finish(&mut self, offset: i64, verdict: Verdict) {
        self.acknowledge(offset, verdict);
        self.commit(usize::MAX);
    }

    /// Fetches records, works for `job_ms` on each, and accepts them. Returns their number.
    fn work(&mut self, member: &str, job_ms: Millis) -> usize {
        let offsets = self.fetch(member, 500);
        self.now += job_ms * offsets.len() as Millis;
        for offset in &offsets {
            self.finish(*offset, Verdict::Settle);
        }
        offsets.len()
    }

    fn archive(&mut self) {
        let letters = Vec::from_iter(self.group().dead_letters());
        self.submit(undeliverable::archived(&letters));
    }

    fn compact(&mut self, offset: i64) {
        self.removed.insert(offset);
        self.schedule.compacted();
    }

    fn delete_before(&mut self, offset: i64) {
        self.log_start_offset = self.log_start_offset.max(offset);
        let (revision, records) = (1, Ranges::default());
        self.apply(ShareChange::Store { revision, records });
    }

    fn configure(&mut self, rules: QueueRules) {
        self.schedule = Schedule::new(rules, self.group());
        self.read_at = None;
    }

    fn fail_over(&mut self) {
        self.pending.clear();
        self.locks = Acquisitions::new(1);
        self.configure(self.schedule.backlog.rules);
    }
}

#[test]
fn the_backoff_doubles_up_to_its_maximum_and_restarts_after_a_failover() {
    let mut model = Model::new(ALL_RULES, [(None, 0)]);
    assert_eq!(model.fetch("a", 9), [0]);
    for (backoff, fails_over) in [(10, false), (20, true), (30, false), (30, true)] {
        model.finish(0, Verdict::Release);
        if fails_over {
            model.now += 5;
            model.fail_over();
            assert_eq!(model.fetch("a", 9), NONE);
        }
        model.now += backoff;
        let demand = model.demand("a", 9);
        let step = model.with(|it, ledger| it.plan(ledger, &demand));
        assert_eq!(step, Step::Wait(Some(Duration::from_millis(1))));
        model.now += 1;
        assert_eq!(model.fetch("a", 9), [0]);
    }
    assert_eq!(ALL_RULES.retry_at(u16::MAX, 0), 31);
}

#[test]
fn waiting_records_are_counted_by_reason_and_hold_no_locks() {
    let keys = [1, 2, 2, 2, 1, 3].map(Some);
    let mut model = Model::new(ALL_RULES, keys.into_iter().zip([i64::MAX, 0, 0, 0, 0, 0]));
    model.acquired_max = 1;
    assert_eq!(model.fetch("a", 9), [1]);
    model.finish(1, Verdict::Release);
    assert_eq!(model.fetch("a", 9), [5]);
    let expected = WaitingRecords {
        backoff: 1,
        key: 3,
        timestamp: 1,
        blocked_max: 2,
        blocking_offset: 1,
        lag_offset: 1,
        is_limit_reached: false,
    };
    assert_eq!(model.waiting(), expected);
}

#[test]
fn a_dead_letter_retention_and_compaction_each_free_a_key() {
    let mut model = Model::new(ALL_RULES, [99, 0, 0, 99, 0].map(|it| (Some(7), it)));
    assert_eq!(model.fetch("a", 9), NONE);
    model.delete_before(1);
    assert_eq!(model.fetch("a", 9), [1]);
    model.acknowledge(1, Verdict::Reject);
    assert_eq!(model.fetch("a", 9), NONE, "the rejection is not committed");
    model.commit(1);
    assert_eq!(model.fetch("a", 9), [2]);
    model.finish(2, Verdict::Settle);
    model.compact(3);
    assert_eq!(model.fetch("a", 9), NONE);
    model.commit(1);
    assert_eq!(model.fetch("a", 9), [4]);
}

#[test]
fn a_deleted_record_keeps_its_key_until_its_lock_ends() {
    let mut model = Model::new(ALL_RULES, [(Some(7), 0); 2]);
    assert_eq!(model.fetch("a", 9), [0]);
    model.delete_before(1);
    assert_eq!(model.fetch("b", 9), NONE);
    model.finish(0, Verdict::Settle);
    assert_eq!(model.fetch("b", 9), [1]);
}

#[test]
fn only_a_member_that_may_block_a_key_has_its_fetch_ended_early() {
    let mut model = Model::new(ALL_RULES, [(Some(7), 0); 2]);
    for (offset, expected) in [(0, Some(Duration::from_millis(10))), (1, None)] {
        assert_eq!(model.fetch("a", 9), [offset]);
        model.now += 40;
        let demands = ["a", "b"].map(|member| model.demand(member, 9));
        let waits =
            model.with(|it, ledger| demands.map(|demand| it.prefetch_wait(ledger, &demand)));
        assert_eq!(waits, [expected, None]);
        model.finish(offset, Verdict::Settle);
    }
}

#[test]
fn a_group_stops_reading_ahead_only_above_the_limit() {
    for (count, is_limited) in [(SHARE_WAITING_MAX, false), (SHARE_WAITING_MAX + 1, true)] {
        let timers = (1..=count as i64).map(|due| (None, due));
        let mut model = Model::new(ALL_RULES, timers.chain([(None, 0)]));
        model.page_records = 1;
        assert_eq!(model.fetch("a", 9).is_empty(), is_limited);
        assert_eq!(model.waiting().is_limit_reached, is_limited);
        model.now += 1;
        model.fetch("a", 9);
        model.fetch("a", 9);
        assert_eq!(model.delivered, BTreeSet::from([0, count as i64]));
    }
}

#[test]
fn a_remote_record_blocks_local_records_only_until_its_key_is_known() {
    for is_ordered in [false, true] {
        let rules = QueueRules {
            is_ordered,
            ..ALL_RULES
        };
        let mut model = Model::new(rules, [(Some(1), 5), (Some(2), 0), (Some(3), 5)]);
        assert_eq!(model.fetch("a", 9), [1]);
        model.finish(1, Verdict::Settle);
        (model.now, model.local_start_offset) = (5, 2);
        assert_eq!(model.fetch("a", 9), [2]);
        model.fail_over();
        assert_eq!(model.fetch("a", 9).is_empty(), is_ordered);
        model.local_start_offset = 0;
        assert_eq!(model.fetch("a", 1), [0]);
    }
}

#[test]
fn members_with_large_polls_leave_keys_for_each_other() {
    let mut model = Model::new(ALL_RULES, (0..2_000).map(|it| (Some(it % 100), 0)));
    let mut held = vec![Vec::new(); 16];
    for _ in 0..10 {
        for (member, held) in held.iter_mut().enumerate() {
            for offset in held.drain(..) {
                model.finish(offset, Verdict::Settle);
            }
            *held = model.fetch(&member.to_string(), 500);
            assert!((1..=16).contains(&held.len()), "{member}: {held:?}");
        }
    }
}

#[test]
fn a_fetch_reads_beyond_the_cache_only_if_few_records_are_ready() {
    for (keys, read) in [(16, 24), (15, 40)] {
        let records = (0..39_u64).map(|it| (Some(it % keys), 0));
        let mut model = Model::new(ALL_RULES, records.chain([(None, 0)]));
        (model.page_records, model.schedule.record_bytes) = (1, WINDOW_BYTES / 24);
        // A second member doubles the number of ready records that a fetch wants.
        let other = model.demand("b", 500);
        assert_eq!(
            model.with(|it, ledger| it.plan(ledger, &other)),
            Step::Read(0)
        );
        assert_eq!(model.fetch("a", 500), [0]);
        assert_eq!(model.schedule.backlog.count(), read, "{keys} keys");
    }
}

#[test]
fn a_delivery_exceeds_the_cache_only_for_its_first_records() {
    for (window, count) in [(20, 20), (2, 16)] {
        let mut model = Model::new(ALL_RULES, [(None, 0); 100]);
        (model.page_records, model.schedule.record_bytes) = (100, WINDOW_BYTES / window);
        let sizes = [0; 6].map(|job_ms| model.work("a", job_ms));
        assert_eq!(sizes, [1, 2, 5, 11, count, count]);
    }
}

#[test]
fn deliveries_grow_while_jobs_are_fast_and_shrink_when_they_are_slow() {
    for is_ordered in [false, true] {
        let rules = QueueRules {
            is_ordered,
            ..ALL_RULES
        };
        let mut model = Model::new(rules, (0..400).map(|key| (Some(key), 0)));
        let sizes = [0, 0, 0, 0, 0, 0].map(|job_ms| model.work("fast", job_ms));
        assert_eq!(sizes, [1, 2, 5, 11, 22, 44]);
        let sizes = [1, 1, 1, 1, 1, 1, 20, 20, 20].map(|job_ms| model.work("slow", job_ms));
        assert_eq!(sizes, [1, 2, 5, 11, 22, 30, 1, 2, 1]);
    }
}

#[test]
fn deliveries_grow_if_each_takes_less_than_half_the_lock_duration() {
    let mut model = Model::new(ALL_RULES, [(None, 0); 100]);
    for size in [1, 2, 3, 5, 7, 10, 14, 19] {
        let offsets = model.fetch("bulk", 500);
        assert_eq!(offsets.len(), size);
        model.now += LOCK_MS / 2 - 1;
        for offset in offsets {
            model.finish(offset, Verdict::Settle);
        }
    }
}

#[test]
fn a_member_that_prefetches_finishes_its_records_before_their_locks_expire() {
    for job_ms in 1..LOCK_MS / 2 {
        let mut model = Model::new(ALL_RULES, [(None, 0); 100]);
        let mut running = model.fetch("a", 500);
        while !running.is_empty() {
            let prefetched = model.fetch("a", 500);
            model.now += job_ms * running.len() as Millis;
            for offset in std::mem::replace(&mut running, prefetched) {
                model.finish(offset, Verdict::Settle);
                assert_eq!(model.status(offset), Status::Finished, "{job_ms} ms");
            }
        }
        assert_eq!(model.group().start_offset, 100);
    }
}

#[test]
fn a_partition_adds_to_a_response_only_after_the_member_has_finished_records() {
    let mut model = Model::new(ALL_RULES, [(None, 0); 9]);
    let mut demand = model.demand("a", 500);
    demand.limits.is_response_empty = false;
    model.read(0);
    let step = model.with(|it, ledger| it.plan(ledger, &demand));
    assert!(matches!(step, Step::Wait(_)), "{step:?}");
    model.work("a", 0);
    let step = model.with(|it, ledger| it.plan(ledger, &demand));
    assert_eq!(step, Step::Deliver(vec![1]));
}

fn random_rules(random: &mut StdRng) -> QueueRules {
    QueueRules {
        backoff_ms: ALL_RULES.backoff_ms * u64::from(random.random_bool(0.7)),
        is_ordered: random.random_bool(0.7),
        is_timed: random.random_bool(0.5),
        ..ALL_RULES
    }
}

fn random_step(model: &mut Model, random: &mut StdRng) {
    let member = random.random_range(0..3_u8).to_string();
    let offset = random.random_range(0..model.log.len() as i64);
    let held = model.holders.range(..=offset).next_back().map(|it| *it.0);
    match (random.random_range(0..100_u8), held) {
        (0..14, Some(held)) => model.acknowledge(held, Verdict::Release),
        (14..24, Some(held)) => model.acknowledge(held, Verdict::Settle),
        (24..26, Some(held)) => model.acknowledge(held, Verdict::Reject),
        (26..28, Some(held)) => model.acknowledge(held, Verdict::Renew),
        (28..45, _) => model.commit(2),
        (45..60, _) => model.now += random.random_range(1..12_u64),
        (60..62, _) => model.fail_over(),
        (62..64, _) => model.configure(random_rules(random)),
        (64..68, _) => model.compact(offset),
        (68, _) => model.delete_before(offset / 4),
        (69..71, _) => model.archive(),
        (71..73, _) => {
            let abandoned = model.locks.abandon(&member, DELIVERY);
            model.submit(abandoned);
        }
        (73, _) => model.local_start_offset = offset,
        (74..77, _) => model.local_start_offset = 0,
        _ => drop(model.fetch(&member, random.random_range(1..6_i64))),
    }
}

#[test]
fn no_record_is_early_out_of_order_withheld_or_lost() {
    const END: i64 = 40;
    for seed in 0..300 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let rules = random_rules(&mut random);
        let records = (0..END).map(|_| {
            let key = random.random_range(0..6_u64).checked_sub(1);
            (key, random.random_range(-300..200_i64))
        });
        let mut model = Model::new(rules, records);
        model.page_records = random.random_range(1..12_usize);
        model.memory_records = random.random_range(1..80_usize);
        model.acquired_max = random.random_range(2..30_i64);
        for _ in 0..300 {
            random_step(&mut model, &mut random);
        }
        model.local_start_offset = 0;
        for _ in 0..4 * END {
            for offset in model.fetch("last", 5) {
                model.acknowledge(offset, Verdict::Settle);
            }
            model.archive();
            model.commit(usize::MAX);
            model.now += LOCK_MS;
        }
        assert_eq!(model.group().start_offset, END, "{:?}", model.schedule);
        assert_eq!(model.schedule.backlog.count(), 0);
        for offset in model.log_start_offset..END {
            assert!(model.delivered.contains(&offset) || model.removed.contains(&offset));
        }
    }
}
