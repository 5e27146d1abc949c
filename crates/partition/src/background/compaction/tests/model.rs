//! A seeded simulation of the replicas of one log, whose cleaners are far apart.
//!
//! Each pass has its own permit, piece size and key limit. Between any two steps of a pass, the
//! replica may abandon it, restart, or delete records. [`History`] checks every resulting state.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_raft::Command as _;
use kafka_protocol::records::Compression;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::batches::{First, Pair, marker};
use super::history::History;
use super::store::{check_batches_of, check_pieces, check_store};
use super::{
    DELETE_RETENTION_MS, FETCH_BYTES, KEYS_MAX, LAYOUT, NOW_MS, advance, append, begin, finish,
    log_start, pieces_of, read_records, restarted,
};
use crate::background::compaction::pass::{Next, Pass, Target};
use crate::background::compaction::rounds::tests::compact_in_round;
use crate::state::command::Command;
use crate::state::compaction::permit::{Expired, Permit};
use crate::state::compaction::permits::{Deadline, Settlement};
use crate::state::log::piece::Piece;
use crate::state::log::position::Position;
use crate::state::log::prefix::{Prefix, Status};
use crate::state::log::tests::replica::{Replica, appended};
use crate::state::machine::Reply;

const SEEDS: u64 = 6;
const STEPS: usize = 500;
const KEYS: u16 = 24;
/// Producer -1 is not idempotent. Those with this id or a higher one are transactional.
const TRANSACTIONAL_MIN: i64 = 1;

struct Member {
    replica: Replica,
    pass: Option<Pass>,
    /// The prefix that a slow reader holds.
    reader: Option<Arc<Prefix>>,
}

/// How often the simulations have reached the situations that they are meant to test.
#[derive(Debug, Default)]
struct Coverage {
    interrupted_passes: usize,
    trims_during_passes: usize,
    passes_with_expiry: usize,
    states_with_many_pieces: usize,
}

struct Simulation<'a> {
    random: StdRng,
    members: [Member; 3],
    history: History,
    /// The next sequence number of each producer.
    sequences: BTreeMap<i64, i32>,
    permits: Vec<Permit>,
    now_ms: i64,
    coverage: &'a mut Coverage,
}

impl Simulation<'_> {
    fn leader(&self) -> &Replica {
        &self.members[0].replica
    }

    fn replicas(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.members.iter_mut().map(|it| &mut it.replica)
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        *values.choose(&mut self.random).expect("a value")
    }

    fn pair(&mut self) -> Pair {
        let key = self.random.random_range(0..KEYS);
        let value = self.random.random();
        let has_key = self.random.random_bool(0.97);
        let has_value = self.random.random_bool(0.75);
        (has_key.then_some(key), has_value.then_some(value))
    }

    fn produce(&mut self, producer: i64) {
        let count = self.random.random_range(1..4);
        let pairs = Vec::from_iter((0..count).map(|_| self.pair()));
        let sequence = self.sequences.get(&producer).copied().unwrap_or(0);
        self.sequences.insert(producer, sequence + count);
        // Large values fill sections and chunks.
        let (value_bytes, compression) = self.pick(&[
            (10, Compression::None),
            (10, Compression::Snappy),
            (5_000, Compression::None),
            (50_000, Compression::None),
        ]);
        let first = First {
            producer,
            transactional: producer >= TRANSACTIONAL_MIN,
            sequence,
            timestamp: self.now_ms + self.random.random_range(-2_000..2_000),
            value_bytes,
            compression,
        };
        let offset = self.leader().view.high_watermark();
        self.history.append(offset, first, &pairs);
        for replica in self.replicas() {
            append(replica, first, &pairs);
        }
    }

    fn end_transaction(&mut self, producer: i64) {
        if !self.history.is_open(producer) {
            return;
        }
        let committed = self.random.random();
        let offset = self.leader().view.high_watermark();
        self.history.end(producer, offset, committed);
        for replica in self.replicas() {
            assert_eq!(replica.end(marker(producer, committed)), appended(offset));
        }
    }

    fn write(&mut self, batches_max: usize) {
        for _ in 0..self.random.random_range(1..=batches_max) {
            let producer = self.pick(&[-1, -1, 0, 1, 2]);
            self.produce(producer);
            if self.random.random_bool(0.5) {
                let producer = self.pick(&[1, 2]);
                self.end_transaction(producer);
            }
        }
    }

    fn end_transactions(&mut self) {
        self.end_transaction(1);
        self.end_transaction(2);
    }

    fn propose(&mut self, command: Command) {
        for replica in self.replicas() {
            let reply = replica.push(command.clone().encode());
            assert_eq!(reply, Some(Reply::Cleaning(true)), "{command:?}");
        }
    }

    /// Appends a permit for the stable records, if there are new ones.
    fn permit(&mut self) {
        let leader = self.leader();
        let stable_offset = leader.view.last_stable_offset();
        let end = leader.log.end_before(stable_offset).expect("readable");
        let shared = leader.view.read();
        if end.base_offset <= shared.compaction_end().base_offset {
            return;
        }
        let permit = Permit {
            number: shared.compaction_number() + 1,
            end,
            now_ms: self.now_ms,
            delete_horizon: self.now_ms + DELETE_RETENTION_MS,
            expired: shared.permits.expired_at(self.now_ms),
        };
        drop(shared);
        self.permits.push(permit);
        self.propose(Command::Permit(permit));
    }

    /// Settles the last permit that all members have completed, if it is new.
    fn settle(&mut self) {
        let prefixes = self.members.iter().map(|it| it.replica.log.prefix());
        let completed = prefixes.map(|it| it.status.completed);
        let permit = completed.reduce(Permit::earlier).expect("a member");
        let settled = self.leader().view.read().permits.settled();
        if permit.number <= settled || !self.permits.contains(&permit) {
            return;
        }
        let deadline = Deadline {
            at_ms: self.now_ms + DELETE_RETENTION_MS,
            expires: Expired {
                end_offset: permit.end_offset(),
                delete_horizon: permit.delete_horizon,
            },
        };
        self.propose(Command::Settle(Settlement {
            term: self.leader().term,
            number: permit.number,
            deadline,
        }));
    }

    fn delete_records(&mut self) {
        let view = &self.leader().view;
        let start = view.log_start_offset();
        let stable_offset = view.last_stable_offset();
        let offset = stable_offset.min(start + self.random.random_range(1..40));
        for place in 0..self.members.len() {
            self.coverage.trims_during_passes += usize::from(self.members[place].pass.is_some());
            self.members[place].replica.trim(offset);
            if self.random.random() {
                self.members[place].purge();
            }
            self.check(place);
        }
    }

    /// Begins a pass for any permit that the member has not completed.
    fn begin_pass(&mut self, place: usize) {
        let status = self.members[place].replica.log.prefix().status;
        let pending = self.permits.iter().copied();
        let pending = Vec::from_iter(pending.filter(|it| it.number > status.completed.number));
        let Some(&last) = pending.last() else {
            return;
        };
        let earlier = self.pick(&pending);
        // A replica with a full disk lacks the entries up to the end of the last permit.
        let (permit, end) = self.pick(&[
            (last, last.end),
            (last, earlier.end),
            (earlier, earlier.end),
        ]);
        let keys_max = self.pick(&[3, 12, KEYS_MAX, KEYS_MAX]);
        let layout = pieces_of(self.pick(&[300, 20_000, 100_000, 1 << 20]));
        let member = &mut self.members[place];
        let start = log_start(&member.replica);
        let pass = Pass::begin(
            &member.replica.log,
            Target { permit, end },
            start,
            keys_max,
            layout,
        );
        member.pass = Some(pass.expect("a pass"));
    }

    fn advance_pass(&mut self, place: usize) {
        let member = &mut self.members[place];
        let Some(pass) = &mut member.pass else {
            return self.begin_pass(place);
        };
        match advance(&member.replica, pass).expect("a step") {
            Next::Advance => {}
            Next::Install(piece) => {
                pass.install(&member.replica.log, piece).expect("stored");
                // Few steps install a piece, and the most can go wrong after them.
                match self.random.random_range(0..20) {
                    0..3 => self.interrupt(place),
                    3 => self.delete_records(),
                    _ => {}
                }
            }
            Next::Finished { .. } => {
                member.pass = None;
                let status = member.replica.log.prefix().status;
                self.coverage.passes_with_expiry += usize::from(status.expired_offset > 0);
                self.settle();
            }
        }
    }

    fn interrupt(&mut self, place: usize) {
        let member = &mut self.members[place];
        let (end, status, pieces) = member.state();
        member.pass = None;
        let has_dirty_pieces = status.clean_offset < end.base_offset.0;
        self.coverage.interrupted_passes += usize::from(has_dirty_pieces);
        if self.random.random() {
            member.reader = None;
            member.replica = restarted(&member.replica);
            assert_eq!(member.state(), (end, status, pieces));
        }
    }

    fn check(&mut self, place: usize) {
        let fetch_bytes = self.pick(&[1, 60_000, FETCH_BYTES]);
        let Member {
            replica, reader, ..
        } = &self.members[place];
        self.history.check(replica, fetch_bytes);
        replica.log.release_formers();
        match reader {
            Some(_) => check_pieces(replica),
            None => check_store(replica),
        }
        self.coverage.states_with_many_pieces += usize::from(replica.log.prefix().pieces.len() > 3);
    }

    fn step(&mut self) {
        self.now_ms += self.random.random_range(0..40);
        let place = self.random.random_range(0..self.members.len());
        match self.random.random_range(0..100) {
            0..6 => self.write(12),
            6..11 => self.permit(),
            11 => self.delete_records(),
            12..15 => {
                self.interrupt(place);
                self.check(place);
            }
            15..20 => self.members[place].purge(),
            20..22 => self.members[place].toggle_reader(),
            _ => self.run_cleaner(place),
        }
    }

    /// Takes a few steps of a pass, and checks each that changes the prefix.
    fn run_cleaner(&mut self, place: usize) {
        for _ in 0..self.random.random_range(1..5) {
            let before = self.members[place].state();
            self.advance_pass(place);
            if self.members[place].state() != before {
                self.check(place);
            }
        }
    }

    /// Begins with the prefix of a round, as after an upgrade.
    fn run_round(&mut self) {
        self.write(40);
        self.end_transactions();
        for replica in self.replicas() {
            compact_in_round(replica);
        }
    }

    /// Lets all members complete a last permit, after which they have the same values.
    fn converge(&mut self) {
        self.write(1);
        self.end_transactions();
        self.permit();
        let permit = *self.permits.last().expect("a permit");
        let mut values = Vec::new();
        for place in 0..self.members.len() {
            let replica = &self.members[place].replica;
            finish(replica, begin(replica, permit, KEYS_MAX, LAYOUT)).expect("a pass");
            assert_eq!(replica.log.prefix().status.completed, permit);
            let start = replica.view.log_start_offset();
            let mut records = read_records(replica, start);
            records.retain(|(offset, (_, value))| *offset >= start && value.is_some());
            values.push(records);
            self.check(place);
        }
        assert!(values.iter().all(|it| *it == values[0]));
    }
}

impl Member {
    fn new() -> Member {
        Member {
            replica: Replica::new(),
            pass: None,
            reader: None,
        }
    }

    fn state(&self) -> (Position, Status, Vec<Arc<Piece>>) {
        let prefix = self.replica.log.prefix();
        (prefix.end, prefix.status, prefix.pieces.clone())
    }

    /// Frees the deleted and the compacted records, as a broker does.
    fn purge(&mut self) {
        let log = &self.replica.log;
        let start = log_start(&self.replica);
        log.trim_prefix(start.0).expect("trimmed");
        if let Some(first) = log.first_entry(start.0).expect("readable") {
            let position = log.entry_at(start).expect("readable");
            log.delete_index_before(first).expect("readable");
            self.replica.purge(position);
        }
    }

    fn toggle_reader(&mut self) {
        self.reader = match self.reader.take() {
            Some(prefix) => {
                check_batches_of(&self.replica, &prefix);
                None
            }
            None => Some(self.replica.log.prefix()),
        };
    }
}

fn simulate(seed: u64, coverage: &mut Coverage) {
    println!("seed {seed}");
    let mut simulation = Simulation {
        random: StdRng::seed_from_u64(seed),
        members: std::array::from_fn(|_| Member::new()),
        history: History::default(),
        sequences: BTreeMap::new(),
        permits: Vec::new(),
        now_ms: NOW_MS,
        coverage,
    };
    if seed % 2 == 1 {
        simulation.run_round();
    }
    for _ in 0..STEPS {
        simulation.step();
    }
    simulation.converge();
}

#[test]
fn every_replica_serves_the_latest_committed_records_after_every_step() {
    let mut coverage = Coverage::default();
    for seed in 0..SEEDS {
        simulate(seed, &mut coverage);
    }
    let counts = [
        coverage.interrupted_passes,
        coverage.trims_during_passes,
        coverage.passes_with_expiry,
        coverage.states_with_many_pieces,
    ];
    assert!(counts.iter().all(|it| *it > 0), "{coverage:?}");
}
