//! The same random histories leave the same records in drave and in a reference cluster, such as
//! Apache Kafka.
//!
//! `DRAVE_TEST_ORACLE=HOST:PORT` names that cluster; it should have `log.cleaner.backoff.ms=100`.
//! `DRAVE_TEST_SEED` selects the first history.

use super::*;
use crate::cluster::skipped;
use crate::cluster::transactions::{Producer, Protocol};
use crate::steps::ProduceOk;

const HISTORIES: u64 = 16;
/// Number of concurrent histories.
const LANES: u64 = 4;
const STEPS: usize = 30;
const KEYS: usize = 9;
const PRODUCERS: usize = 2;
/// Key of the records that end a history. Kafka compacts records only when newer ones exist.
const END: &str = "end";

/// A seeded random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = (self.0)
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }
}

/// A cluster with the transactional producers of a history.
struct Side<'a> {
    kafka: &'a Kafka,
    topic: &'a str,
    producers: Vec<Producer<'a>>,
}

impl<'a> Side<'a> {
    fn new(kafka: &'a Kafka, topic: &'a str, configs: &[(&str, &str)]) -> Side<'a> {
        kafka.create(topic, 1, configs);
        let start = |number| {
            let id = format!("{topic}-{number}");
            Producer::start(kafka, Protocol::One, &id, 600_000)
        };
        Side {
            kafka,
            topic,
            producers: (0..PRODUCERS).map(start).collect(),
        }
    }

    /// Ends a transaction and waits for its marker, which Kafka writes after the response.
    fn end(&mut self, producer: usize, committed: bool) {
        let before = self.kafka.end(self.topic, 0);
        assert_eq!(self.producers[producer].end(committed), code::NONE);
        eventually("a marker", || {
            (self.kafka.end(self.topic, 0) > before).then_some(())
        });
    }

    /// The remaining records, without the `END` records.
    fn left(&self) -> Vec<Pair> {
        let left = read(self.kafka, self.topic, 0).into_iter();
        let left = left.map(|left| left.pair);
        left.filter(|(key, _)| key.as_deref() != Some(END))
            .collect()
    }
}

/// The records that were written to both clusters.
#[derive(Default)]
struct History {
    /// Number of records.
    written: usize,
    /// Newest committed record of each key, with its number.
    newest: BTreeMap<Option<String>, (usize, Pair)>,
    /// Numbered records of the open transactions.
    open: [Vec<(usize, Pair)>; PRODUCERS],
}

impl History {
    fn batch(&mut self, chance: &mut Random) -> (KeyedBatch, Vec<(usize, Pair)>) {
        let numbers = self.written..self.written + 1 + chance.below(5);
        self.written = numbers.end;
        let pair = |number| {
            let padding = "v".repeat(chance.below(60));
            let value = (chance.below(4) > 0).then(|| format!("{number} {padding}"));
            (Some(format!("k{}", chance.below(KEYS))), value)
        };
        let pairs: Vec<Pair> = numbers.clone().map(pair).collect();
        let (_, compression) = CODECS[chance.below(CODECS.len())];
        let batch = KeyedBatch {
            compression,
            ..KeyedBatch::of(&pairs)
        };
        (batch, numbers.zip(pairs).collect())
    }

    fn commit(&mut self, records: Vec<(usize, Pair)>) {
        for (number, pair) in records {
            let newest = self.newest.get(&pair.0).map(|(newest, _)| *newest);
            if newest < Some(number) {
                self.newest.insert(pair.0.clone(), (number, pair));
            }
        }
    }

    fn end(&mut self, sides: &mut [Side<'_>; 2], producer: usize, committed: bool) {
        let records = std::mem::take(&mut self.open[producer]);
        if records.is_empty() {
            return;
        }
        sides
            .iter_mut()
            .for_each(|side| side.end(producer, committed));
        if committed {
            self.commit(records);
        }
    }

    fn step(&mut self, sides: &mut [Side<'_>; 2], chance: &mut Random) {
        let producer = chance.below(PRODUCERS);
        match chance.below(10) {
            0..4 => {
                let (batch, records) = self.batch(chance);
                for side in sides {
                    side.kafka.produce_ok(side.topic, 0, batch.encode());
                }
                self.commit(records);
            }
            4..8 => {
                let (batch, records) = self.batch(chance);
                for side in sides {
                    let producer = &mut side.producers[producer];
                    let error = producer.produce_pairs(side.topic, batch.compression, &batch.pairs);
                    assert_eq!(error, code::NONE);
                }
                self.open[producer].extend(records);
            }
            _ => self.end(sides, producer, chance.below(2) == 0),
        }
    }

    /// The records that must remain, in log order.
    fn expected(&self, keeps_deletions: bool) -> Vec<Pair> {
        let mut left: Vec<_> = self.newest.values().cloned().collect();
        left.retain(|(_, (_, value))| keeps_deletions || value.is_some());
        left.sort_unstable();
        left.into_iter().map(|(_, pair)| pair).collect()
    }
}

/// Writes a history to both clusters, and waits until exactly the expected records remain in both.
fn compare(seed: u64, ours: &Kafka, theirs: &Kafka) {
    let topic = unique(&format!("oracle-{seed}"));
    // Half of the histories keep tombstones; in the others, they expire at once.
    let keeps_deletions = seed.is_multiple_of(2);
    let retention = if keeps_deletions { "86400000" } else { "0" };
    let configs = [
        &COMPACTED[..],
        &[
            ("delete.retention.ms", retention),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.ms", "1"),
        ],
    ];
    let configs = configs.concat();
    let mut sides = [ours, theirs].map(|kafka| Side::new(kafka, &topic, &configs));
    let (mut history, mut chance) = (History::default(), Random(seed));
    for _ in 0..STEPS {
        history.step(&mut sides, &mut chance);
    }
    for producer in 0..PRODUCERS {
        history.end(&mut sides, producer, chance.below(2) == 0);
    }
    let expected = history.expected(keeps_deletions);
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    loop {
        for side in &sides {
            write(side.kafka, &topic, &[pair(END, "")]);
        }
        std::thread::sleep(Duration::from_millis(300));
        let [ours, theirs] = sides.each_ref().map(Side::left);
        if ours == expected && theirs == expected {
            return;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "seed {seed}\nexpected: {expected:#?}\nours: {ours:#?}\ntheirs: {theirs:#?}"
        );
    }
}

#[test]
fn compaction_keeps_the_same_records_as_the_reference_cluster() {
    let Ok(address) = std::env::var("DRAVE_TEST_ORACLE") else {
        return skipped("compaction::oracle", "DRAVE_TEST_ORACLE names no cluster");
    };
    let first = std::env::var("DRAVE_TEST_SEED").map_or(1, |seed| seed.parse().expect("a seed"));
    let (ours, theirs) = (shared().kafka(), Kafka::new(&address));
    std::thread::scope(|scope| {
        for lane in 0..LANES {
            let (ours, theirs) = (&ours, &theirs);
            let seeds = (first..first + HISTORIES).filter(move |seed| seed % LANES == lane);
            scope.spawn(move || seeds.for_each(|seed| compare(seed, ours, theirs)));
        }
    });
}
