//! Tests of rounds that a leader of version 0.7 restarts, after the deletion of corrupt entries.
//!
//! The seeded simulation adds crashes and a nearly full disk. A list of records is its model.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{confirm, ordered, propose, run_round, run_within};
use crate::background::compaction::tests::batches::{PLAIN, Pair, value};
use crate::background::compaction::tests::store::{check_store, stored_offsets};
use crate::background::compaction::tests::{append, append_keys, read_records};
use crate::replica::compaction::space::tests::TestSpace;
use crate::state::command::Command;
use crate::state::compaction::round::Order;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::tests::replica::Replica;

const SEEDS: u64 = 40;

#[test]
fn a_restarted_round_omits_exactly_the_deleted_records() {
    const END: i64 = 8;
    for start in 0..=END + 1 {
        let mut replica = Replica::new();
        append_keys(&mut replica, 10, (0..END as u16).map(|it| it % 5));
        let order = ordered(&mut replica);
        // Only the newest entries have an exact position in memory.
        append_keys(&mut replica, 10, 0..100);
        if start > 0 {
            let deleted = entry_at(&replica, start - 1);
            replica.corrupt(deleted);
        }
        replica.trim(start);
        propose(&mut replica, Command::RestartRound(order));
        run_round(&replica, 1).expect("a round");
        // The records 5 to 7 replace the records 0 to 2.
        assert_eq!(stored_offsets(&replica), Vec::from_iter(start.max(3)..END));
    }
}

fn entry_at(replica: &Replica, offset: i64) -> u64 {
    replica
        .log
        .entry_at(Offset(offset))
        .expect("readable")
        .index
        .0
}

struct Simulation {
    random: StdRng,
    replica: Replica,
    /// The records that a consumer has to read.
    expected: Vec<(i64, Pair)>,
    postponed_rounds: usize,
}

impl Simulation {
    fn pair(&mut self) -> Pair {
        value(self.random.random_range(0..60), self.random.random())
    }

    fn append(&mut self, batches_max: usize) {
        for _ in 0..self.random.random_range(1..=batches_max) {
            let count = self.random.random_range(1..4);
            let pairs = Vec::from_iter((0..count).map(|_| self.pair()));
            let offsets = self.replica.view.high_watermark()..;
            append(&mut self.replica, PLAIN, &pairs);
            self.expected.extend(offsets.zip(pairs));
        }
    }

    /// Corrupts an entry of the round. Then deletes records and restarts the round, in random
    /// steps, until the entry is deleted.
    fn corrupt_and_restart(&mut self, order: Order) {
        let mut start = self.replica.view.log_start_offset();
        let first = start.max(self.replica.log.prefix().end.base_offset.0);
        let offset = self.random.random_range(first..order.end.base_offset.0);
        let corrupt = entry_at(&self.replica, offset);
        let next = (offset..).find(|it| entry_at(&self.replica, *it) > corrupt);
        let next = next.expect("a later entry");
        self.replica.corrupt(corrupt);
        let checkpoint = self.replica.checkpoint();
        while start < next {
            let blocked = run_round(&self.replica, order.round);
            assert!(matches!(blocked, Err(ReadError::Storage(_))), "{blocked:?}");
            start = self.random.random_range(start + 1..=next + 1);
            self.replica.trim(start);
            self.expected.retain(|(offset, _)| *offset >= start);
            propose(&mut self.replica, Command::RestartRound(order));
            if self.random.random() {
                self.replica = self.replica.reopened(&checkpoint);
                self.replica.catch_up();
            }
        }
    }

    fn round(&mut self) {
        self.append(40);
        let order = ordered(&mut self.replica);
        self.append(120);
        if self.random.random_bool(0.7) {
            self.corrupt_and_restart(order);
        }
        let space = TestSpace::full(self.random.random_range(0..20_000));
        let result = match run_within(&self.replica, order.round, &space) {
            Err(ReadError::NoSpace { .. }) => {
                self.postponed_rounds += 1;
                run_round(&self.replica, order.round)
            }
            result => result,
        };
        confirm(&mut self.replica, &result.expect("a round"));
        check_store(&self.replica);

        let all = self.expected.clone();
        self.expected.retain(|(offset, (key, _))| {
            let later = offset + 1..order.end.base_offset.0;
            !all.iter()
                .any(|(other, pair)| later.contains(other) && pair.0 == *key)
        });
        let start = self.replica.view.log_start_offset();
        let mut found = read_records(&self.replica, start);
        // The first batch can begin before the log start offset.
        found.retain(|(offset, _)| *offset >= start);
        assert_eq!(found, self.expected);
    }
}

/// Returns the number of rounds that did not fit on the disk.
fn simulate(seed: u64) -> usize {
    println!("seed {seed}");
    let mut simulation = Simulation {
        random: StdRng::seed_from_u64(seed),
        replica: Replica::new(),
        expected: Vec::new(),
        postponed_rounds: 0,
    };
    for _ in 0..4 {
        simulation.round();
    }
    simulation.postponed_rounds
}

#[test]
fn restarted_rounds_keep_the_latest_record_of_each_key() {
    assert!((0..SEEDS).map(simulate).sum::<usize>() > 0);
}
