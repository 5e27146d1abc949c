//! Measures housekeeping steps with the segment and checkpoint counts of 1 TB and 10 TB stores.
//!
//! Segments have 32 KiB, and one log has all checkpoints. Times are CPU times of the thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::cases::entry;
use super::housekeeping_cases::table_bytes_read;
use super::oracle::GROUPS;
use crate::background::collector::Collector;
use crate::engine::{self, EngineOptions, Parts};
use crate::group_id::GroupId;
use crate::index::keys::{self, Kind};
use crate::index::{self, family};
use crate::journal::FileSystem;
use crate::log::{Checkpoint, GroupState, Write};
use crate::space::ledger::Pressure;
use crate::space::sizes::Sizes;

const TB: u64 = 1_000_000_000_000;
/// A partition retains one checkpoint for this many bytes.
const CHECKPOINT_INTERVAL_BYTES: u64 = 128 << 20;
const CHECKPOINT_BYTES: usize = 2_000;
const ENTRIES_PER_SEGMENT: u64 = 50;
/// 1% of the index keys of a 1 TB partition.
const INDEX_KEYS_PER_TB: u64 = 305_000;
const KEPT: GroupId = GROUPS[0];
const DROPPED: GroupId = GROUPS[1];

fn cpu_time() -> Duration {
    // Yielding makes the scheduler update the thread's CPU time.
    std::thread::yield_now();
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(figures.split(' ').next().unwrap().parse().unwrap())
}

/// The longest step of each kind.
#[derive(Default)]
struct Longest(BTreeMap<&'static str, Duration>);

impl Longest {
    fn time<T>(&mut self, name: &'static str, step: impl FnOnce() -> T) -> T {
        let (began, result) = (cpu_time(), step());
        let longest = self.0.entry(name).or_default();
        *longest = (cpu_time() - began).max(*longest);
        result
    }
}

fn commit(parts: &mut Parts, group: GroupId, write: Write) {
    let group = parts.shared.group(group).unwrap();
    parts.shared.submit(&group, write, None).unwrap();
    drain(parts);
}

fn drain(parts: &mut Parts) {
    let shared = &parts.shared;
    while parts.committer.step(shared).unwrap() | parts.indexer.step(shared).unwrap() {}
}

fn next_checkpoint(state: &GroupState) -> Write {
    let (index, term, bytes) = (state.checkpoints.len() as u64, 2, Bytes::new());
    Write::Checkpoint {
        checkpoint: Checkpoint { index, term, bytes },
        keep: state.checkpoints.to_vec(),
        keys: Vec::new(),
    }
}

fn fill(parts: &mut Parts, segments: u64, checkpoints: u64, index_keys: u64) {
    for number in 0..segments {
        let first = number * ENTRIES_PER_SEGMENT;
        let entries = (first..first + ENTRIES_PER_SEGMENT)
            .map(|index| entry(index, 2, if index == first { 600 } else { 1 }));
        parts.shared.writer.roll();
        commit(
            parts,
            DROPPED,
            Write::Append(vec![entry(number, 2, 12_000)]),
        );
        commit(parts, KEPT, Write::Append(entries.collect()));
    }
    let db = &parts.shared.index.db;
    let (state, mut batch) = (family(db, keys::STATE), WriteBatch::default());
    let value = keys::checkpoint_value(2, &[0; CHECKPOINT_BYTES]);
    for index in 0..checkpoints {
        batch.put_cf(
            &state,
            keys::numbered(KEPT, Kind::Checkpoint, index),
            &value,
        );
    }
    for number in 0..index_keys {
        batch.put_cf(&state, keys::own(KEPT, &number.to_be_bytes()), []);
    }
    index::write(db, batch).unwrap();
    engine::finish(&parts.shared);
}

fn measure(terabytes: u64) -> Longest {
    let directory = tempfile::tempdir().unwrap();
    let options = EngineOptions {
        open_files_max: Some(500),
        tail_cache_bytes: 0,
        ..EngineOptions::default()
    };
    let mut sizes = Sizes::of(terabytes * TB, options.write_buffer_bytes);
    let segments =
        terabytes * TB / u64::from(std::mem::replace(&mut sizes.segment_bytes, 32 << 10));
    let checkpoints = terabytes * TB / CHECKPOINT_INTERVAL_BYTES;
    println!("{terabytes} TB: {segments} segments, {checkpoints} checkpoints");
    let device = Arc::new(FileSystem(directory.path().to_owned()));
    let open = || Parts::open(directory.path(), device.clone(), sizes, &options).unwrap();
    fill(
        &mut open(),
        segments,
        checkpoints,
        terabytes * INDEX_KEYS_PER_TB,
    );

    let mut longest = Longest::default();
    let mut load = |name| {
        let mut parts = open();
        let bytes = longest.time(name, || table_bytes_read(|| drop(parts.shared.group(KEPT))));
        println!("  {name}: {bytes} bytes");
        longest.time("write the markers", || {
            commit(&mut parts, KEPT, Write::Vote("vote".into()))
        });
        engine::finish(&parts.shared);
        parts
    };
    load("open the log without markers");
    let mut parts = load("open the log");
    let (shared, mut collector) = (parts.shared.clone(), Collector::default());
    let write = next_checkpoint(&shared.group(KEPT).unwrap().lock().state);
    longest.time("add a checkpoint", || commit(&mut parts, KEPT, write));
    commit(&mut parts, DROPPED, Write::Drop);
    while longest.time("estimate", || shared.index.estimate_next().unwrap()) {}
    shared.pack_schedule.start(Duration::ZERO);
    for pressure in [[Pressure::None; 300], [Pressure::Critical; 300]].concat() {
        longest.time("collect", || collector.step(&shared, pressure).unwrap());
        drain(&mut parts);
    }
    let (from, to) = (Bytes::new(), Bytes::from_static(&[1]));
    longest.time("delete the index keys", || {
        commit(&mut parts, KEPT, Write::DeleteKeys { from, to })
    });
    let (index, term) = (segments * ENTRIES_PER_SEGMENT - 2, 2);
    longest.time("purge the log", || {
        commit(&mut parts, KEPT, Write::Purge { index, term })
    });
    while longest.time("estimate", || shared.index.estimate_next().unwrap()) {}
    while longest.time("free segments", || shared.free_empty_segments().unwrap()) {}
    longest
}

/// Writes 1 GB, so it is part of `make test-long`.
#[test]
fn housekeeping_steps_take_less_than_100_ms_at_1_tb_and_10_tb() {
    if std::env::var_os("DRAVE_TEST_LONG").is_none() {
        let skipped = b"\nskipped test: housekeeping steps: DRAVE_TEST_LONG is not set\n";
        return std::io::Write::write_all(&mut std::io::stderr(), skipped).unwrap();
    }
    for terabytes in [1, 10] {
        for (name, longest) in measure(terabytes).0 {
            println!("  {name}: {longest:.1?}");
            // A log is opened without markers once, after an upgrade.
            assert!(
                longest < Duration::from_millis(100) || name.contains("without markers"),
                "{name}"
            );
        }
    }
}

#[test]
fn adding_a_checkpoint_takes_less_than_100_ms_at_10_tb() {
    let mut state = GroupState {
        checkpoints: Arc::new((0..10 * TB / CHECKPOINT_INTERVAL_BYTES).collect()),
        ..GroupState::default()
    };
    let (write, began) = (next_checkpoint(&state), cpu_time());
    assert!(state.apply(KEPT, &write).checkpoints_removed.is_empty());
    assert!(cpu_time() - began < Duration::from_millis(100));
}
