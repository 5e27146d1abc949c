//! Packs and cold reads on a real file system, with the engine's threads.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod common;

use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::*;
use drave_storage::{Engine, EngineOptions, GroupId, LogStore, Write};

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// Most entries are small. Some are in the index, and a few are never packed.
fn bytes_of(index: u64) -> usize {
    match index % 500 {
        499 => 150_000,
        rest if rest % 3 == 0 => 100,
        _ => 3_000,
    }
}

fn open_packing(path: &Path) -> std::sync::Arc<Engine> {
    let options = EngineOptions {
        segment_bytes: Some(2 << 20),
        read_buffer_bytes: 2 << 20,
        ..small()
    };
    let engine = Engine::open(path, options).unwrap();
    engine.start_packing(Duration::from_millis(1));
    engine
}

fn append(engine: &Engine, indexes: std::ops::Range<u64>) {
    for index in indexes {
        for group in GROUPS {
            let entries = vec![entry(index, 1, bytes_of(index))];
            engine.submit(group, Write::Append(entries), None);
        }
    }
    engine.flush().unwrap();
}

fn evict_journal(store: &Path) {
    for file in fs::read_dir(store.join("journal")).unwrap() {
        // Garbage collection may have deleted it.
        if let Ok(file) = File::open(file.unwrap().path()) {
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
    }
}

/// Reads a log from its start to its present end, and compares every entry.
fn check(engine: &Engine, group: GroupId, bytes_max: usize) {
    let log = engine.log(group).unwrap();
    let (mut next, end) = (0, log.state().next_index());
    while next < end {
        let entries = log.read(next, end, bytes_max).unwrap();
        assert!(!entries.is_empty(), "{group} ends at {next}");
        for found in entries {
            assert!(found == entry(next, 1, bytes_of(next)), "{group}: {next}");
            next += 1;
        }
    }
}

#[test]
fn cold_readers_get_every_entry_beside_the_packer_and_after_a_restart() {
    let store = tempfile::tempdir().unwrap();
    let engine = open_packing(store.path());
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (group, bytes_max) in GROUPS.into_iter().zip([20_000, 300_000, 4 << 20]) {
            let (engine, is_done, store) = (&engine, &is_done, store.path());
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    evict_journal(store);
                    check(engine, group, bytes_max);
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
        }
        append(&engine, 0..2_000);
        let deadline = Instant::now() + Duration::from_secs(120);
        while engine.activity().packed_bytes < 12_000_000 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(engine.activity().packed_bytes >= 12_000_000);
    drop(engine);
    let engine = open_packing(store.path());
    for (group, bytes_max) in GROUPS.into_iter().zip([4 << 20, 20_000, 300_000]) {
        evict_journal(store.path());
        check(&engine, group, bytes_max);
    }
}
