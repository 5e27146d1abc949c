//! The checker reports nothing for the share group of a correct broker, despite member crashes and
//! leader changes.

use drave_bench::checker::check_history;
use drave_bench::history::{
    Acknowledged, Acknowledgement, Delivery, DeliveryAction, FinalRead, History, LostFetch,
    Outcome, ProducerKind, Seen, SharedRecord, Shares, Write,
};
use drave_bench::record::RecordId;
use proptest::prelude::*;

const RECORDS: usize = 12;
const MEMBERS: usize = 3;
const DELIVERIES_MAX: u16 = 4;
const LOCK_US: u64 = 1_000_000;
/// One-way latency of a request or response.
const LATENCY_US: u64 = 50;

/// An event of the simulation.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The member fetches, or acknowledges its records. The number selects the record count and the
    /// acknowledgement type.
    Turn(usize, u32),
    /// The member's connection is closed.
    Crash(usize),
    /// The response to the member's acknowledgement is lost. The flag is whether the request took
    /// effect.
    LoseResponse(usize, bool),
    /// The broker processes a fetch this long after it was sent, when the client no longer waits
    /// for the response.
    LoseFetch(u64),
    ChangeLeader,
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let step = prop_oneof![
        12 => (0..MEMBERS, any::<u32>()).prop_map(|(member, choice)| Step::Turn(member, choice)),
        1 => (0..MEMBERS).prop_map(Step::Crash),
        1 => (0..MEMBERS, any::<bool>()).prop_map(|(member, done)| Step::LoseResponse(member, done)),
        1 => (LATENCY_US..5_000_000).prop_map(Step::LoseFetch),
        1 => Just(Step::ChangeLeader),
    ];
    prop::collection::vec((1_000..400_000_u64, step), 0..120)
}

/// The broker's view of a record.
#[derive(Clone, Copy, Default)]
struct Record {
    settled: bool,
    /// Stored number of deliveries.
    deliveries: u16,
    /// The member that holds the record, and the expiry of its lock.
    holder: Option<(usize, u64)>,
}

impl Record {
    fn release(&mut self) {
        self.holder = None;
        self.deliveries += 1;
        self.settled = self.deliveries >= DELIVERIES_MAX;
    }
}

#[derive(Default)]
struct Broker {
    now_us: u64,
    epoch: i32,
    records: [Record; RECORDS],
    /// Index of each member's open delivery in the history.
    open: [Option<usize>; MEMBERS],
    shares: Shares,
}

impl Broker {
    fn run_step(&mut self, after_us: u64, step: Step) {
        self.now_us += after_us;
        let now_us = self.now_us;
        self.release_if(|(_, until_us)| until_us <= now_us);
        match step {
            Step::Turn(member, choice) => match self.open[member].take() {
                Some(place) => self.acknowledge(member, place, choice),
                None => self.fetch(member, choice),
            },
            Step::Crash(member) => {
                self.open[member] = None;
                self.release_if(|(holder, _)| holder == member);
            }
            Step::LoseResponse(member, is_done) => {
                if let Some(place) = self.open[member].take() {
                    if is_done {
                        self.acknowledge(member, place, 0);
                    }
                    let error = "timed out".to_owned();
                    self.answer(place, Acknowledged::Unknown { error });
                    self.release_if(|(holder, _)| holder == member);
                }
            }
            Step::LoseFetch(late_us) => {
                let free = self.records.iter_mut();
                free.filter(|it| !it.settled && it.holder.is_none())
                    .for_each(Record::release);
                self.shares.lost_fetches.push(LostFetch {
                    partitions: vec![0],
                    sent_us: now_us.saturating_sub(late_us),
                });
            }
            Step::ChangeLeader => {
                self.epoch += 1;
                self.records.iter_mut().for_each(|it| it.holder = None);
                // The members' sessions are closed.
                self.open = [None; MEMBERS];
            }
        }
    }

    fn release_if(&mut self, is_due: impl Fn((usize, u64)) -> bool) {
        let held = self.records.iter_mut();
        held.filter(|it| it.holder.is_some_and(&is_due))
            .for_each(Record::release);
    }

    fn fetch(&mut self, member: usize, choice: u32) {
        let until_us = self.now_us + LOCK_US;
        let free = (0..).zip(&mut self.records);
        let free = free.filter(|(_, it)| !it.settled && it.holder.is_none());
        let records = free.take(1 + choice as usize % 4).map(|(offset, it)| {
            it.holder = Some((member, until_us));
            SharedRecord {
                seen: record(offset),
                delivery_count: it.deliveries + 1,
                treatment: match (choice >> (8 + offset)) % 4 {
                    0 => DeliveryAction::Released,
                    1 => DeliveryAction::Rejected,
                    _ => DeliveryAction::Accepted,
                },
            }
        });
        let records: Vec<SharedRecord> = records.collect();
        if records.is_empty() {
            return;
        }
        self.open[member] = Some(self.shares.deliveries.len());
        self.shares.deliveries.push(Delivery {
            member: member as u32,
            partition: 0,
            leader_epoch: Some(self.epoch),
            sent_us: self.now_us - LATENCY_US,
            arrived_us: self.now_us + LATENCY_US,
            lock_us: LOCK_US,
            records,
            acknowledgement: None,
        });
    }

    /// Applies the acknowledgement if the member still holds all records. An odd `choice` releases
    /// them.
    fn acknowledge(&mut self, member: usize, place: usize, choice: u32) {
        let delivery = &mut self.shares.deliveries[place];
        let until_us = delivery.sent_us + LATENCY_US + LOCK_US;
        let is_held = delivery.records.iter().all(|it| {
            let held = self.records[it.seen.offset as usize].holder;
            held == Some((member, until_us))
        });
        if !is_held {
            return self.answer(place, Acknowledged::Refused);
        }
        for it in &mut delivery.records {
            if choice % 2 == 1 {
                it.treatment = DeliveryAction::Released;
            }
            let record = &mut self.records[it.seen.offset as usize];
            match it.treatment {
                DeliveryAction::Released => record.release(),
                _ => (record.holder, record.settled) = (None, true),
            }
        }
        self.answer(place, Acknowledged::Done);
    }

    fn answer(&mut self, place: usize, outcome: Acknowledged) {
        self.shares.deliveries[place].acknowledgement = Some(Acknowledgement {
            sent_us: self.now_us - LATENCY_US,
            answered_us: self.now_us + LATENCY_US,
            outcome,
        });
    }

    /// Continues until every record is finished.
    fn drain(&mut self) {
        while self.records.iter().any(|it| !it.settled) {
            for member in 0..MEMBERS {
                self.run_step(LOCK_US / 2, Step::Turn(member, u32::MAX - 1));
            }
        }
    }
}

fn record(offset: i64) -> Seen {
    let id = RecordId {
        producer: 0,
        sequence: offset as u64,
    };
    let record = Ok(id);
    Seen { offset, record }
}

fn history(mut shares: Shares) -> History {
    (shares.deliveries_max, shares.had_time) = (DELIVERIES_MAX, true);
    shares.sort();
    let log: Vec<Seen> = (0..RECORDS as i64).map(record).collect();
    let writes = log.iter().map(|seen| Write {
        id: seen.record.clone().expect("an id"),
        partition: 0,
        transaction: None,
        sent_us: 0,
        answered_us: 1,
        outcome: Outcome::Acknowledged {
            offset: Some(seen.offset),
        },
    });
    History {
        partitions: 1,
        producers: vec![ProducerKind {
            producer: 0,
            acks: -1,
            idempotent: true,
        }],
        writes: writes.collect(),
        finals: vec![FinalRead {
            from: "broker 1".to_owned(),
            partition: 0,
            seen: Ok(log),
        }],
        shares,
        ..History::default()
    }
}

proptest! {
    #[test]
    fn member_crashes_and_leader_changes_cause_no_false_violations(steps in steps()) {
        let mut broker = Broker::default();
        for (after_us, step) in steps {
            broker.run_step(after_us, step);
        }
        broker.drain();
        let verdict = check_history(&history(broker.shares));
        prop_assert!(verdict.is_clean(), "{:?}", verdict.violations);
    }
}
