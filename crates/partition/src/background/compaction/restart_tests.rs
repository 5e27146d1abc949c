//! A seeded simulation of restarted rounds on one replica, with corrupt entries, trims, crashes and
//! a nearly full disk. A list of records is the model.

use std::cell::Cell;
use std::panic::catch_unwind;
use std::sync::Arc;

use drave_raft::Command as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::run_tests::{PLAIN, append, confirm, ordered, read, run_round};
use super::tests::Pair;
use crate::replica::compaction::space::tests::TestSpace;
use crate::state::command::Command;
use crate::state::compaction::round::Round;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Prefix;
use crate::state::log::tests::replica::Replica;
use crate::state::machine::Reply;

const SEEDS: u64 = 40;

thread_local! {
    /// A planted bug: a round omits the first record that follows the deleted ones.
    pub(super) static SKIPS_FIRST_RECORD: Cell<bool> = const { Cell::new(false) };
}

struct Simulation {
    random: StdRng,
    replica: Replica,
    /// The records that a consumer has to read.
    expected: Vec<(i64, Pair)>,
    postponed_rounds: usize,
}

impl Simulation {
    fn append(&mut self, batches_max: usize) {
        for _ in 0..self.random.random_range(1..=batches_max) {
            let (count, random) = (self.random.random_range(1..4), &mut self.random);
            let pair = |_| (Some(random.random_range(0..60)), Some(random.random()));
            let pairs = Vec::from_iter((0..count).map(pair));
            let offsets = self.replica.view.high_watermark()..;
            append(&mut self.replica, PLAIN, &pairs);
            self.expected.extend(offsets.zip(pairs));
        }
    }

    /// Runs the open round from its stored input.
    fn run(&self, number: u64, space: TestSpace) -> Result<Prefix, ReadError> {
        let stored = self.replica.log.ordered_round(number).expect("readable");
        let round = Round::decode(&stored.expect("stored")).expect("our own");
        run_round(&self.replica, &round, &space, &mut None)
    }

    /// Corrupts an entry of the round. Then deletes records and restarts the round, in random
    /// steps, until the entry is deleted.
    fn corrupt_and_restart(&mut self, round: &Round) {
        let (order, log) = (round.order, &self.replica.log);
        let first = round.start_offset.max(log.prefix().end.base_offset.0);
        let offset = self.random.random_range(first..order.end.base_offset.0);
        let entry_at = |offset| log.entry_at(Offset(offset)).expect("readable");
        let corrupt = entry_at(offset).index;
        let next = (offset..).find(|it| entry_at(*it).index > corrupt).unwrap();
        self.replica.corrupt(corrupt.0);
        let (mut start, checkpoint) = (round.start_offset, self.replica.checkpoint());
        while start < next {
            let blocked = self.run(order.round, TestSpace::unlimited());
            assert!(matches!(blocked, Err(ReadError::Storage(_))), "{blocked:?}");
            start = self.random.random_range(start + 1..=next + 1);
            self.replica.trim(start);
            self.expected.retain(|(offset, _)| *offset >= start);
            let restarted = self.replica.push(Command::RestartRound(order).encode());
            assert_eq!(restarted, Some(Reply::Cleaning(true)));
            if self.random.random() {
                self.replica = self.replica.reopened(&checkpoint);
                self.replica.catch_up();
            }
        }
    }

    fn round(&mut self) {
        self.append(40);
        let round = ordered(&mut self.replica);
        let (number, end) = (round.order.round, round.order.end);
        self.append(120);
        if self.random.random_bool(0.7) {
            self.corrupt_and_restart(&round);
        }
        let space = TestSpace::full(self.random.random_range(0..20_000));
        let next = match self.run(number, space) {
            Err(ReadError::NoSpace { .. }) => {
                self.postponed_rounds += 1;
                self.run(number, TestSpace::unlimited())
            }
            result => result,
        };
        let next = next.expect("a round");
        self.replica.log.store_next_prefix(&next).expect("stored");
        confirm(&mut self.replica, number, next.digest);
        let replaced = self.replica.log.replace_prefix(Arc::new(next));
        replaced.expect("stored");
        self.replica.purge(end);

        let all = self.expected.clone();
        self.expected.retain(|(offset, (key, _))| {
            let later = offset + 1..end.base_offset.0;
            !(all.iter()).any(|(other, pair)| later.contains(other) && pair.0 == *key)
        });
        let start = self.replica.view.log_start_offset();
        let (_, mut found) = read(&self.replica, start);
        // The first batch can begin before the log start offset.
        found.retain(|(offset, _)| *offset >= start);
        assert_eq!(found, self.expected, "the records differ");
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
    (0..4).for_each(|_| simulation.round());
    simulation.postponed_rounds
}

#[test]
fn restarted_rounds_keep_the_latest_record_of_each_key() {
    assert!((0..SEEDS).map(simulate).sum::<usize>() > 0);
}

#[test]
fn the_simulation_finds_a_record_that_a_restarted_round_omits() {
    SKIPS_FIRST_RECORD.set(true);
    let panics = (0..SEEDS).filter_map(|seed| catch_unwind(|| simulate(seed)).err());
    let mut messages = panics.filter_map(|it| it.downcast::<String>().ok());
    assert!(messages.any(|it| it.contains("the records differ")));
}
