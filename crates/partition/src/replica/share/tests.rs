//! Tests of a share-partition under arbitrary orders of fetches, acknowledgements, timeouts,
//! commits and leader changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proptest::prelude::*;

use super::acquisitions::{
    Acknowledgement, AcquiredRange, AcquisitionLimits, Acquisitions, FetchedBatch, Millis, Verdict,
};
use super::undeliverable::{self, DeliveryRules};
use crate::state::share::ranges::{Ranges, Span};
use crate::state::share::stored::{
    RecordState, ShareChange, SharePartition, SharePartitions, ShareUpdate,
};

const GROUP: &str = "group";
const DELIVERIES_MAX: u16 = 3;
const ACQUIRED_MAX: i64 = 12;
const LOCK_MS: Millis = 10;
const END: i64 = 40;

/// A member's action on an acquired record.
#[derive(Clone, Copy, Debug, PartialEq)]
enum TestAction {
    Accept,
    Reject,
    Release,
    Renew,
}

#[derive(Clone, Debug)]
enum Step {
    Fetch {
        member: u8,
        records_max: i64,
        is_strict: bool,
    },
    Acknowledge {
        member: u8,
        count: i64,
        deed: TestAction,
    },
    /// Commits the oldest pending change, possibly with a duplicate of its log entry.
    Commit {
        is_repeated: bool,
    },
    Wait {
        ms: Millis,
    },
    Leave {
        member: u8,
    },
    /// Fails over to another replica, after committing the first `committed` pending changes.
    ChangeLeader {
        committed: usize,
    },
    DeleteRecords {
        offset: i64,
    },
    /// Writes the first pending dead letters to the dead-letter queue.
    Archive {
        count: usize,
    },
}

/// A share-partition with its leader, and the deliveries that its members have seen.
struct Simulation {
    /// The batches in the log, including those that no consumer reads.
    batches: Vec<FetchedBatch>,
    stored: SharePartitions,
    rules: DeliveryRules,
    log_start_offset: i64,
    leader: Acquisitions,
    now: Millis,
    waiting: VecDeque<(u64, Ranges<RecordState>)>,
    /// Holder and expiry time of each lock on the current leader.
    locks: BTreeMap<i64, (String, Millis)>,
    /// Offsets whose acceptance or rejection is committed.
    settled: BTreeSet<i64>,
    /// The settled offsets that were accepted.
    accepted: BTreeSet<i64>,
    /// Offsets that the pending changes accept or reject.
    settling: VecDeque<(TestAction, Vec<i64>)>,
    /// Offsets in the dead-letter queue.
    dead_letters: BTreeSet<i64>,
    deliveries: BTreeMap<i64, u16>,
}

impl Simulation {
    fn new(sizes: &[(i64, u8)], has_dead_letters: bool) -> Simulation {
        let (mut batches, mut start) = (Vec::new(), 0);
        for (count, kind) in sizes.iter().cycle() {
            let end = (start + count).min(END);
            if *kind > 1 {
                let is_readable = *kind > 2;
                let span = Span { start, end };
                batches.push(FetchedBatch { span, is_readable });
            }
            start = end;
            if start == END {
                break;
            }
        }
        let mut stored = SharePartitions::default();
        let begin = ShareUpdate {
            group: GROUP.to_owned(),
            change: ShareChange::Begin { start_offset: 0 },
        };
        assert!(stored.apply(begin, 0));
        Simulation {
            batches,
            leader: Acquisitions::new(stored.get(GROUP).unwrap().revision),
            stored,
            rules: DeliveryRules {
                deliveries_max: DELIVERIES_MAX,
                has_dead_letters,
            },
            log_start_offset: 0,
            now: 0,
            waiting: VecDeque::new(),
            locks: BTreeMap::new(),
            settled: BTreeSet::new(),
            accepted: BTreeSet::new(),
            dead_letters: BTreeSet::new(),
            settling: VecDeque::new(),
            deliveries: BTreeMap::new(),
        }
    }

    fn group(&self) -> &SharePartition {
        self.stored.get(GROUP).unwrap()
    }

    fn submit(&mut self, changes: Ranges<RecordState>, deed: TestAction, settling: Vec<i64>) {
        if !changes.is_empty() {
            self.waiting.push_back((self.leader.revision, changes));
            self.settling.push_back((deed, settling));
        }
    }

    fn fetch(
        &mut self,
        member: &str,
        records_max: i64,
        is_strict: bool,
    ) -> Result<(), TestCaseError> {
        let expired = self.leader.expire(self.rules, self.now);
        self.submit(expired, TestAction::Release, Vec::new());
        let group = self.stored.get(GROUP).unwrap();
        let from = self.leader.next_offset(group);
        let batches = self.batches.iter().filter(|batch| batch.span.end > from);
        let batches: Vec<FetchedBatch> = batches.copied().collect();
        let wanted = AcquisitionLimits {
            is_strict,
            deliveries_max: self.rules.deliveries_max,
            ..wanted(records_max)
        };
        let until = self.now + LOCK_MS;
        let member = Arc::from(member);
        let (acquired, unreadable) =
            (self.leader).acquire(group, &member, from, &batches, until, wanted);
        self.submit(unreadable, TestAction::Release, Vec::new());
        for AcquiredRange { span, deliveries } in &acquired {
            prop_assert!((1..=self.rules.deliveries_max).contains(deliveries));
            for offset in span.start..span.end {
                prop_assert!(
                    !self.settled.contains(&offset),
                    "{} came after its end",
                    offset
                );
                let holds = |batch: &FetchedBatch| {
                    batch
                        .span
                        .shared_with(Span {
                            start: offset,
                            end: offset + 1,
                        })
                        .is_some()
                };
                let batch = self.batches.iter().find(|batch| holds(batch));
                prop_assert!(batch.is_some_and(|batch| batch.is_readable));
                let lock = self.locks.insert(offset, (member.to_string(), until));
                prop_assert!(
                    lock.is_none_or(|lock| lock.1 <= self.now),
                    "{} has two holders",
                    offset
                );
                *self.deliveries.entry(offset).or_default() += 1;
            }
        }
        prop_assert!(self.leader.count() <= ACQUIRED_MAX + END);
        let count: i64 = acquired.iter().map(|range| range.span.len()).sum();
        prop_assert!(count <= records_max || !is_strict);
        let is_last_attempt = |range: &AcquiredRange| range.deliveries == self.rules.deliveries_max;
        prop_assert!(count == 1 || !acquired.iter().any(is_last_attempt));
        Ok(())
    }

    /// Acknowledges the first records that a member holds.
    fn acknowledge(
        &mut self,
        member: &str,
        count: i64,
        deed: TestAction,
    ) -> Result<(), TestCaseError> {
        let held = self.locks.iter().filter(|(_, lock)| lock.0 == member);
        let held: Vec<i64> = held
            .map(|(offset, _)| *offset)
            .take(count as usize)
            .collect();
        let verdict = match deed {
            TestAction::Release => Verdict::Release,
            TestAction::Renew => Verdict::Renew,
            TestAction::Reject => Verdict::Reject,
            TestAction::Accept => Verdict::Settle,
        };
        let each = held.iter().map(|offset| Acknowledgement {
            span: Span {
                start: *offset,
                end: offset + 1,
            },
            verdicts: vec![verdict],
        });
        let acknowledgements: Vec<Acknowledgement> = each.collect();
        let is_valid = held.iter().all(|offset| self.locks[offset].1 > self.now);
        let group = self.stored.get(GROUP).unwrap();
        let lock = (self.now, LOCK_MS);
        let outcome = (self.leader).acknowledge(group, member, &acknowledgements, self.rules, lock);
        // Records that are deleted or have reached the delivery limit don't change.
        let is_past = held.iter().any(|offset| *offset < group.start_offset);
        prop_assert!(outcome.is_ok() == is_valid || is_past, "{:?}", outcome);
        if let Ok(changes) = outcome {
            let start_offset = group.start_offset;
            for offset in &held {
                match self.locks.get_mut(offset) {
                    Some((_, until)) if deed == TestAction::Renew && *offset >= start_offset => {
                        *until = self.now + LOCK_MS;
                    }
                    _ => drop(self.locks.remove(offset)),
                }
            }
            let settles = matches!(deed, TestAction::Accept | TestAction::Reject);
            self.submit(changes, deed, if settles { held } else { Vec::new() });
        }
        Ok(())
    }

    fn commit(&mut self, is_repeated: bool) {
        let Some((revision, records)) = self.waiting.pop_front() else {
            return;
        };
        for _ in 0..1 + usize::from(is_repeated) {
            let change = ShareChange::Store {
                revision,
                records: records.clone(),
            };
            let update = ShareUpdate {
                group: GROUP.to_owned(),
                change,
            };
            assert!(self.stored.apply(update, self.log_start_offset));
        }
        self.leader.committed(revision, &records);
        let (deed, settled) = self.settling.pop_front().unwrap();
        if deed == TestAction::Accept {
            self.accepted.extend(&settled);
        }
        self.settled.extend(settled);
    }

    fn archive(&mut self, count: usize) {
        let letters: Vec<_> = self.group().dead_letters().take(count).collect();
        self.dead_letters
            .extend(letters.iter().map(|letter| letter.offset));
        let archived = undeliverable::archived(&letters);
        self.submit(archived, TestAction::Release, Vec::new());
    }

    fn change_leader(&mut self, committed: usize) {
        for _ in 0..committed {
            self.commit(false);
        }
        self.waiting.clear();
        self.settling.clear();
        self.locks.clear();
        self.leader = Acquisitions::new(self.group().revision);
    }

    fn step(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Fetch {
                member,
                records_max,
                is_strict,
            } => self.fetch(&member.to_string(), records_max, is_strict)?,
            Step::Acknowledge {
                member,
                count,
                deed,
            } => {
                self.acknowledge(&member.to_string(), count, deed)?;
            }
            Step::Commit { is_repeated } => self.commit(is_repeated),
            Step::Wait { ms } => self.now += ms,
            Step::Leave { member } => {
                let member = member.to_string();
                let abandoned = self.leader.abandon(&member, self.rules);
                self.submit(abandoned, TestAction::Release, Vec::new());
                self.locks.retain(|_, lock| lock.0 != member);
            }
            Step::ChangeLeader { committed } => self.change_leader(committed),
            Step::DeleteRecords { offset } => {
                self.log_start_offset = self.log_start_offset.max(offset);
                self.stored
                    .trim(self.log_start_offset, &mut Default::default());
            }
            Step::Archive { count } => self.archive(count),
        }
        let records = self.group().records.count() as i64;
        prop_assert!(records <= 2 * (ACQUIRED_MAX + END), "the state is bounded");
        Ok(())
    }
}

fn wanted(records_max: i64) -> AcquisitionLimits {
    AcquisitionLimits {
        records_max,
        is_strict: false,
        range_records: 3,
        acquired_max: ACQUIRED_MAX,
        deliveries_max: DELIVERIES_MAX,
        is_response_empty: true,
    }
}

#[test]
fn partition_0_tracks_added_partitions_until_the_group_is_deleted() {
    let mut stored = SharePartitions::default();
    let mut added_after = |change| {
        let group = GROUP.to_owned();
        assert!(stored.apply(ShareUpdate { group, change }, 0));
        [1, 2].map(|index| stored.is_added(GROUP, index))
    };
    let start_offset = 5;
    let begin = |partitions| ShareChange::BeginTopic {
        start_offset,
        partitions,
    };
    assert_eq!(added_after(begin(2)), [false, true]);
    assert_eq!(added_after(begin(3)), [false, true], "a late duplicate");
    assert_eq!(
        added_after(ShareChange::Reset { start_offset }),
        [false, true]
    );
    assert_eq!(added_after(ShareChange::Delete), [false, false]);
    let before_level_11 = ShareChange::Begin { start_offset };
    assert_eq!(added_after(before_level_11), [true, true]);
}

#[test]
fn releasing_unsent_records_does_not_count_as_a_delivery() {
    let mut simulation = Simulation::new(&[(5, 9)], false);
    let (group, batches) = (simulation.stored.get(GROUP).unwrap(), &simulation.batches);
    let acquire = |leader: &mut Acquisitions, member: &str| {
        let (acquired, _) =
            leader.acquire(group, &Arc::from(member), 0, batches, LOCK_MS, wanted(5));
        acquired
    };
    let leader = &mut simulation.leader;
    let acquired = acquire(leader, "first");
    assert_eq!(acquired.len(), 1);
    // Another member can't release these records.
    leader.take_back("second", &acquired);
    assert_ne!(acquire(leader, "second"), acquired);
    leader.take_back("first", &acquired);
    assert_eq!(acquire(leader, "third"), acquired);
}

fn steps() -> impl Strategy<Value = Step> {
    let deeds = prop_oneof![
        Just(TestAction::Accept),
        Just(TestAction::Reject),
        Just(TestAction::Release),
        Just(TestAction::Renew)
    ];
    prop_oneof![
        4 => (0..3_u8, 1..9_i64, any::<bool>())
            .prop_map(|(member, records_max, is_strict)| Step::Fetch { member, records_max, is_strict }),
        4 => (0..3_u8, 1..9_i64, deeds).prop_map(|(member, count, deed)| Step::Acknowledge { member, count, deed }),
        4 => any::<bool>().prop_map(|is_repeated| Step::Commit { is_repeated }),
        2 => (1..12_u64).prop_map(|ms| Step::Wait { ms }),
        1 => (0..3_u8).prop_map(|member| Step::Leave { member }),
        1 => (0..4_usize).prop_map(|committed| Step::ChangeLeader { committed }),
        1 => (0..10_i64).prop_map(|offset| Step::DeleteRecords { offset }),
        2 => (0..4_usize).prop_map(|count| Step::Archive { count }),
    ]
}

proptest! {
    #[test]
    fn a_poison_record_causes_no_other_record_to_be_archived(
        sizes in prop::collection::vec((1..7_i64, Just(9)), 1..4),
        poison in prop::collection::btree_set(0..END, 1..4),
        deliveries_max in 2..=10_u16,
        records_max in 1..END,
        is_strict: bool,
    ) {
        let mut simulation = Simulation::new(&sizes, false);
        simulation.rules.deliveries_max = deliveries_max;
        while simulation.group().start_offset < END {
            simulation.fetch("0", records_max, is_strict)?;
            prop_assert!(!simulation.locks.is_empty(), "the group is stalled");
            if simulation.locks.keys().any(|offset| poison.contains(offset)) {
                simulation.step(Step::Leave { member: 0 })?;
            } else {
                simulation.acknowledge("0", END, TestAction::Accept)?;
            }
            simulation.commit(false);
        }
        let lost = (0..END).filter(|offset| !simulation.accepted.contains(offset));
        prop_assert_eq!(lost.collect::<BTreeSet<_>>(), poison);
    }

    #[test]
    fn each_record_is_redelivered_until_accepted_or_at_the_delivery_limit(
        sizes in prop::collection::vec((1..7_i64, 0..9_u8), 1..9),
        steps in prop::collection::vec(steps(), 0..120),
        has_dead_letters: bool,
    ) {
        let mut simulation = Simulation::new(&sizes, has_dead_letters);
        for step in steps {
            simulation.step(step)?;
        }
        // A member accepts all remaining records.
        for _ in 0..10 * END {
            simulation.now += LOCK_MS;
            while !simulation.waiting.is_empty() {
                simulation.commit(false);
            }
            simulation.fetch("last", 5, false)?;
            simulation.acknowledge("last", END, TestAction::Accept)?;
            simulation.archive(3);
        }
        while !simulation.waiting.is_empty() {
            simulation.commit(false);
        }
        let readable = simulation.batches.iter().filter(|batch| batch.is_readable);
        for offset in readable.flat_map(|batch| batch.span.start..batch.span.end) {
            let deliveries = simulation.deliveries.get(&offset).copied().unwrap_or(0);
            let is_over = if has_dead_letters {
                    let written = &simulation.dead_letters;
                    simulation.accepted.contains(&offset) || written.contains(&offset)
                } else { simulation.settled.contains(&offset) || deliveries >= DELIVERIES_MAX };
            prop_assert!(is_over || offset < simulation.log_start_offset, "{} is lost", offset);
        }
        let end = simulation.batches.last().map_or(0, |batch| batch.span.end);
        prop_assert!(simulation.group().start_offset >= end);
        prop_assert!(simulation.group().records.is_empty());
    }
}
