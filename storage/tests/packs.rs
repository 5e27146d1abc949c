//! Packs and cold reads on a real file system, with the engine's threads.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::*;
use drave_storage::{Engine, EngineOptions, GroupId, LogStore, ScrubCursor, StorageError, Write};

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// The payload size of an entry. Most are small, some are stored inline, a few are never packed.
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

fn wait_packed(engine: &Engine, bytes: u64) {
    let deadline = Instant::now() + Duration::from_secs(300);
    while engine.activity().packed_bytes < bytes && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn evict_journal(store: &Path) {
    for file in fs::read_dir(store.join("journal")).unwrap() {
        // Garbage collection may have deleted the file.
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
fn cold_readers_get_every_entry_during_packing_and_after_a_restart() {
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
        wait_packed(&engine, 12_000_000);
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

#[test]
fn heavy_writes_are_packed_before_the_interval_ends() {
    let store = tempfile::tempdir().unwrap();
    let engine = Engine::open(store.path(), small()).unwrap();
    engine.start_packing(Duration::from_secs(3_600));
    append(&engine, 0..3_000);
    wait_packed(&engine, 12_000_000);
    assert!(engine.activity().packed_bytes >= 12_000_000);
}

/// The bytes that this thread has read from devices.
fn device_bytes() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap();
    let bytes = io.lines().find_map(|it| it.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}

/// On a fast device, the first reader uses direct I/O, and the second one fills the page cache.
#[test]
fn at_most_two_readers_of_large_blocks_read_the_device() {
    let store = tempfile::tempdir().unwrap();
    let engine = Engine::open(store.path(), small()).unwrap();
    engine.submit(G, Write::Append(entries(0..16, 1, 500_000)), None);
    drop(engine);
    let engine = Engine::open(store.path(), small()).unwrap();
    let log = engine.log(G).unwrap();
    evict_journal(store.path());
    let [_, _, third] = [(); 3].map(|()| {
        let before = device_bytes();
        for index in (0..16).step_by(2) {
            let mut block = log.read_block(index, 16, 1 << 20).unwrap();
            assert_eq!(block.parts().0.len(), 2);
        }
        device_bytes() - before
    });
    // The kernel may evict a few pages, and the test's own code may be paged in.
    assert!(third < 2_000_000, "{third}");
}

/// The corrupt entries that one pass of the scrubber finds.
fn scrub(engine: &Engine) -> Vec<u64> {
    let (mut cursor, mut found) = (Some(ScrubCursor::default()), Vec::new());
    while let Some(at) = cursor {
        let step = engine.scrub(&at).unwrap();
        found.extend(step.corrupt.into_iter().map(|error| match error {
            StorageError::Corrupt { index, .. } => index,
            other => panic!("{other}"),
        }));
        cursor = step.next;
    }
    found
}

#[test]
fn the_scrubber_reports_the_corrupt_entry_of_a_pack_until_it_is_repaired() {
    scrub_and_repair(|file, at| file.write_all_at(b"corrupt", at).unwrap());
}

#[test]
fn the_scrubber_reports_the_unreadable_entry_of_a_pack_until_it_is_repaired() {
    // A short file takes the same path as EIO.
    scrub_and_repair(|file, at| file.set_len(at + 1).unwrap());
}

/// Calls `corrupt` with a pack's file and the offset of entry 7 in it.
fn scrub_and_repair(corrupt: fn(&File, u64)) {
    let store = tempfile::tempdir().unwrap();
    let engine = open_packing(store.path());
    let entries = entries(0..20, 1, 3_000);
    engine.submit(G, Write::Append(entries.clone()), None);
    let (log, deadline) = (
        engine.log(G).unwrap(),
        Instant::now() + Duration::from_secs(300),
    );
    engine.flush().unwrap();
    let (path, bytes) = loop {
        // A flush waits for the sync, after which the index is updated.
        let path = log.file_of(7).unwrap_or_default();
        let bytes = fs::read(&path).unwrap_or_default();
        if bytes.starts_with(b"DRAVEPK1") {
            break (path, bytes);
        }
        assert!(Instant::now() < deadline, "no pack");
        std::thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(scrub(&engine), [0; 0]);
    let at = bytes.windows(3_000).position(|it| it == entries[7].payload);
    let file = File::options().write(true).open(path).unwrap();
    corrupt(&file, at.unwrap() as u64);
    file.sync_all().unwrap();
    assert_eq!(scrub(&engine), [7]);
    engine.submit(G, Write::Repair(entries.clone()), None);
    engine.flush().unwrap();
    engine.groups().unwrap();
    assert_eq!(scrub(&engine), [0; 0]);
    assert!(log.read(0, 20, ALL).unwrap() == entries);
}
