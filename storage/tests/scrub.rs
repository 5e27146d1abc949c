//! A scrub pass reads everything from the device, and finds corruption that caches hide.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use common::*;
use drave_storage::{
    Checkpoint, Entry, GroupId, LogStore, RunRecord, ScrubCursor, StorageError, Write,
};

const ENTRY_BYTES: usize = 3_000;
const STEPS_MAX: usize = 1_000;

/// Entries whose payloads occur only once in the store's files.
fn unique(indexes: Range<u64>, bytes: usize) -> Vec<Entry> {
    let payload = |index| format!("<{index:08}>").repeat(bytes / 10).into_bytes();
    (indexes.map(|index| entry_of(index, 3, payload(index)))).collect()
}

/// Runs a whole pass and calls `between` after each step. Returns its bytes and corrupt entries.
fn pass(
    store: &dyn LogStore,
    mut between: impl FnMut(),
) -> Result<(u64, Vec<(GroupId, u64)>), StorageError> {
    let (mut cursor, mut bytes, mut corrupt) = (ScrubCursor::default(), 0, Vec::new());
    let mut failed_table = None;
    for _ in 0..STEPS_MAX {
        let step = store.scrub(&cursor).unwrap();
        bytes += step.bytes;
        failed_table = failed_table.or(step.failed_table);
        corrupt.extend(step.corrupt.into_iter().map(|error| match error {
            StorageError::Corrupt { group, index, .. } => (group, index),
            other => panic!("not a corrupt entry: {other}"),
        }));
        let Some(next) = step.next else {
            return failed_table.map_or(Ok((bytes, corrupt)), Err);
        };
        cursor = next;
        between();
    }
    panic!("the pass does not end");
}

/// Flips a bit in the middle of the first occurrence of `content` in the files of a folder.
fn flip(folder: &Path, content: &[u8]) {
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(content.len()).position(|it| it == content) {
            let at = at + content.len() / 2;
            let file = File::options().write(true).open(path).unwrap();
            return file.write_all_at(&[bytes[at] ^ 4], at as u64).unwrap();
        }
    }
    panic!("no file has the content");
}

#[test]
fn a_scrub_finds_corrupt_entries_at_log_and_step_boundaries() {
    let directory = tempfile::tempdir().unwrap();
    let (whole, other) = (unique(0..600, ENTRY_BYTES), GroupId(G.0 + 7));
    let engine = open(directory.path());
    append(&*engine, G, &whole);
    append(&*engine, other, &unique(0..600, ENTRY_BYTES / 2));
    drop(engine);
    let engine = open(directory.path());
    let (bytes, corrupt) = pass(&*engine, || ()).unwrap();
    assert_eq!(corrupt, []);
    let payload_bytes = 600 * (ENTRY_BYTES + ENTRY_BYTES / 2) as u64;
    assert!((payload_bytes..payload_bytes * 21 / 20).contains(&bytes));
    let flipped = [0, 255, 256, 599];
    for index in flipped {
        flip(&directory.path().join("journal"), &whole[index].payload);
    }
    let (_, corrupt) = pass(&*engine, || ()).unwrap();
    assert_eq!(corrupt, flipped.map(|index| (G, index as u64)));
}

#[test]
fn disk_corruption_hidden_by_the_tail_cache_is_repaired_from_memory() {
    let directory = tempfile::tempdir().unwrap();
    let whole = unique(0..8, ENTRY_BYTES);
    let engine = open(directory.path());
    append(&*engine, G, &whole);
    engine.flush().unwrap();
    engine.flush_tables().unwrap();
    flip(&directory.path().join("journal"), &whole[7].payload);
    assert_eq!(engine.read(G, 0, 8, ALL).unwrap(), whole);
    assert_eq!(pass(&*engine, || ()).unwrap().1, [(G, 7)]);
    drop(engine);
    let engine = open(directory.path());
    assert_eq!(pass(&*engine, || ()).unwrap().1, []);
    assert_eq!(engine.read(G, 0, 8, ALL).unwrap(), whole);
}

#[test]
fn a_scrub_completes_without_errors_while_a_log_grows_and_is_purged() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let mut end = 600;
    append(&*engine, G, &entries(0..end, 3, 600));
    let outrun = || {
        append(&*engine, G, &entries(end..end + 300, 3, 600));
        end += 300;
        let (index, term) = (end - 600, 3);
        engine.submit(G, Write::Purge { index, term }, None);
    };
    assert_eq!(pass(&*engine, outrun).unwrap().1, []);
}

#[test]
fn a_scrub_reports_a_corrupt_run_or_checkpoint_and_continues() {
    let content = |seed: u64| unique(seed..seed + 1, 40_000).remove(0).payload;
    for corrupt in [content(101), content(201)] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        append(&*engine, G, &entries(0..3, 3, ENTRY_BYTES));
        let records = (100..103).map(|position| RunRecord {
            position,
            bytes: content(position),
        });
        let (run, records) = (1, records.collect());
        engine.submit(G, Write::Run { run, records }, None);
        let checkpoint = Write::Checkpoint {
            checkpoint: Checkpoint {
                index: 2,
                term: 3,
                bytes: content(201),
            },
            keep: Vec::new(),
            keys: vec![(Bytes::from_static(b"key"), Some(content(202)))],
        };
        engine.submit(G, checkpoint, None);
        engine.flush().unwrap();
        engine.flush_tables().unwrap();
        assert!(pass(&*engine, || ()).unwrap().0 > 5 * 40_000);
        flip(&directory.path().join("rocksdb"), &corrupt);
        let found = pass(&*engine, || ());
        assert!(
            matches!(found, Err(StorageError::DatabaseCorrupt { .. })),
            "{found:?}"
        );
    }
}
