//! Corrupts each file of a store in turn, by truncation or a bit flip. The store then opens with
//! all data, can be repaired, or is rejected as corrupt. It never returns data that was not
//! written.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use common::*;
use drave_storage::{
    Checkpoint, Engine, Entry, GroupId, GroupState, LogStore, StorageError, Write,
};

const GROUPS: u64 = 3;
/// The number of positions at which each file is truncated, and at which a bit is flipped.
const PLACES: u64 = 6;
/// The number of positions at which each journal file is truncated.
const HOLES: u64 = 24;

#[derive(Debug, PartialEq)]
struct Held {
    state: GroupState,
    entries: Vec<Entry>,
    checkpoints: Vec<Checkpoint>,
    keys: Vec<(Bytes, Bytes)>,
}

fn held(
    store: &dyn LogStore,
    group: GroupId,
    whole: Option<&[Entry]>,
) -> Result<Held, StorageError> {
    let state = store.open_group(group)?;
    let (mut entries, mut next) = (Vec::new(), state.first_index());
    while next < state.next_index() {
        match (store.read(group, next, state.next_index(), ALL), whole) {
            (Ok(read), _) => {
                next = read.last().expect("an entry of the log").index + 1;
                entries.extend(read);
            }
            (Err(StorageError::Corrupt { index, .. }), Some(whole)) => {
                let (completion, receiver) = completion();
                let missing = whole.iter().filter(|entry| entry.index >= index);
                store.submit(group, Write::Repair(missing.cloned().collect()), completion);
                receiver.recv().unwrap().unwrap();
                store.read(group, index, index + 1, ALL)?;
            }
            (Err(error), _) => return Err(error),
        }
    }
    let checkpoints = (state.checkpoints.iter())
        .map(|index| {
            Ok(store
                .checkpoint(group, *index)?
                .expect("a checkpoint of the group"))
        })
        .collect::<Result<_, StorageError>>()?;
    let keys = store.scan(group, b"", b"~", usize::MAX)?;
    Ok(Held {
        state,
        entries,
        checkpoints,
        keys,
    })
}

fn write(store: &dyn LogStore, from: u64, to: u64, term: u64) {
    for group in (1..=GROUPS).map(GroupId) {
        for index in from..to {
            // Some payloads are stored only in the journal, others in the database.
            let bytes = if index % 3 == 0 { 200 } else { 2_000 };
            append(store, group, &[entry(index, term, bytes)]);
        }
        let vote = Bytes::from(format!("vote of {group} in {term}"));
        store.submit(group, Write::Vote(vote), None);
        store.submit(
            group,
            Write::Purge {
                index: from + 2,
                term,
            },
            None,
        );
        let write = Write::Checkpoint {
            checkpoint: checkpoint(to - 2, term),
            keep: vec![],
            keys: vec![],
        };
        store.submit(group, write, None);
        let pair = |index: u64| {
            (
                Bytes::from(format!("key {index}")),
                Some(Bytes::from(vec![7; 90])),
            )
        };
        store.submit(group, Write::Keys((from..to).map(pair).collect()), None);
    }
}

/// Creates a store with tables and two segments, and closes it.
fn make(path: &Path) -> Vec<Held> {
    let engine = open(path);
    write(&*engine, 0, 30, 1);
    drop(engine);
    let engine = open(path);
    write(&*engine, 30, 50, 2);
    let held = (1..=GROUPS).map(|group| held(&*engine, GroupId(group), None).unwrap());
    held.collect()
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found.sort();
    found
}

/// Opens a corrupt store and compares its content. Returns the outcome.
fn outcome(path: &Path, whole: &[Held], what: &str) -> &'static str {
    let check = || -> Result<(), StorageError> {
        let engine = Engine::open(path, small())?;
        for (group, whole) in (1..).map(GroupId).zip(whole) {
            let found = held(&*engine, group, Some(&whole.entries))?;
            assert!(found == *whole, "{what}: {group} holds {:?}", found.state);
        }
        Ok(())
    };
    match check() {
        Ok(()) => "whole",
        Err(error) if error.unrecoverable_corruption().is_some() => {
            let text = error.to_string();
            assert!(
                text.contains("rename the data directory") && !text.contains('\n'),
                "{what}: {text}"
            );
            "refused"
        }
        Err(error) => panic!("{what}: {error}"),
    }
}

/// Corrupts one position of a file in a copy of the store. Returns a line with the outcome.
fn corrupt_file(original: &Path, name: &Path, at: u64, cuts: bool, whole: &[Held]) -> String {
    let copied = tempfile::tempdir().unwrap();
    copy_directory(original, copied.path());
    let target = fs::File::options()
        .read(true)
        .write(true)
        .open(copied.path().join(name))
        .unwrap();
    let bytes = target.metadata().unwrap().len();
    if cuts {
        target.set_len(at).unwrap();
    } else {
        let mut byte = [0];
        target.read_exact_at(&mut byte, at).unwrap();
        target
            .write_all_at(&[byte[0] ^ (1 << (at % 8))], at)
            .unwrap();
    }
    let what = format!(
        "{} {} at {at} of {bytes}",
        name.display(),
        if cuts { "cut" } else { "flipped" }
    );
    let outcome = outcome(copied.path(), whole, &what);
    format!("{what}: {outcome}\n")
}

#[test]
fn a_store_with_a_corrupt_file_keeps_all_data_or_is_refused() {
    let original = tempfile::tempdir().unwrap();
    let whole = make(original.path());
    let mut report = String::new();
    let mut refused = 0;
    for (number, file) in (0_u64..).zip(files(original.path())) {
        let name = file.strip_prefix(original.path()).unwrap();
        let bytes = fs::metadata(&file).unwrap().len();
        if bytes == 0 {
            continue;
        }
        for place in 0..PLACES {
            // Both ends of the file, and positions that depend on its number.
            let at = match place {
                0 => 0,
                1 => bytes - 1,
                _ => {
                    (number * 7_919 + place * 104_729 + 13).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                        % bytes
                }
            };
            for cuts in [true, false] {
                let line = corrupt_file(original.path(), name, at, cuts, &whole);
                refused += usize::from(line.ends_with("refused\n"));
                report += &line;
            }
        }
    }
    println!("{report}");
    assert!(refused > 0, "no corruption was detected:\n{report}");
    let payloads = report
        .lines()
        .filter(|line| line.contains(".journal ") && line.ends_with("whole"));
    assert!(
        payloads.count() as u64 >= 2 * PLACES,
        "corrupt payloads were not repaired:\n{report}"
    );
}

#[test]
fn a_truncated_journal_is_detected() {
    let original = tempfile::tempdir().unwrap();
    let running = tempfile::tempdir().unwrap();
    let engine = open(running.path());
    write(&*engine, 0, 120, 1);
    engine.flush().unwrap();
    let whole: Vec<Held> = (1..=GROUPS)
        .map(|group| held(&*engine, GroupId(group), None).unwrap())
        .collect();
    // The state after a crash: most data is only in the journal.
    wait_watermark(running.path());
    copy_directory(running.path(), original.path());
    drop(engine);
    let mut report = String::new();
    let journal = files(&original.path().join("journal"));
    assert!(journal.len() > 1, "{journal:?}");
    for file in journal {
        let bytes = fs::metadata(&file).unwrap().len();
        let name = file.strip_prefix(original.path()).unwrap();
        for place in 0..HOLES {
            report += &corrupt_file(original.path(), name, bytes * place / HOLES, true, &whole);
        }
    }
    println!("{report}");
    assert!(report.contains("refused"), "{report}");
}
