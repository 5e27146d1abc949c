//! Opens stores that earlier startups, other versions and other disks have left behind.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::*;
use drave_storage::{Engine, LogStore, StorageError};

fn of_kind(store: &Path, kind: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(store.join("rocksdb")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .filter(|path| path.extension() == Some(OsStr::new(kind)))
        .collect()
}

fn refusal(store: &Path) -> StorageError {
    Engine::open(store, small()).map(|_| ()).unwrap_err()
}

/// Software checksums would take most of RocksDB's CPU time. The build flags select the
/// implementation.
#[test]
fn rocksdb_computes_checksums_in_hardware() {
    let store = tempfile::tempdir().unwrap();
    drop(open(store.path()));
    let log = fs::read_to_string(store.path().join("rocksdb/LOG")).unwrap();
    assert!(log.contains("Fast CRC32 supported: Supported"), "{log}");
}

#[test]
fn a_store_whose_first_start_was_interrupted_is_created() {
    let store = tempfile::tempdir().unwrap();
    drop(open(store.path()));
    // The state after `kill -9` right after RocksDB has created a database.
    let undo = |kinds: &[&str]| {
        fs::remove_file(store.path().join("synced")).unwrap();
        for file in kinds.iter().flat_map(|kind| of_kind(store.path(), kind)) {
            fs::remove_file(file).unwrap();
        }
    };
    undo(&["log", "sst"]);
    let engine = open(store.path());
    append(&*engine, G, &entries(0..300, 1, 2_000));
    engine.flush_tables().unwrap();
    drop(engine);
    let engine = open(store.path());
    assert_eq!(
        engine.read(G, 0, 300, ALL).unwrap(),
        entries(0..300, 1, 2_000)
    );
    drop(engine);
    // A database with data is never recreated.
    undo(&["log"]);
    let refused = refusal(store.path());
    assert!(refused.unrecoverable_corruption().is_some(), "{refused}");
    assert!(!of_kind(store.path(), "sst").is_empty());
}

/// `recycled-logs.tar.gz` has two stores of a killed process, written by a version that recycled
/// write-ahead logs. One is plain. In the other, a log was cleaned again after an interrupted
/// round, and that version cannot open it.
#[test]
fn recycled_write_ahead_logs_are_recovered() {
    let folder = tempfile::tempdir().unwrap();
    let archive = "tests/recycled-logs.tar.gz";
    let mut tar = Command::new("tar");
    tar.args(["-xzf", archive, "-C"]).arg(folder.path());
    assert!(tar.status().unwrap().success());
    for (name, end) in [("plain", 2_000), ("cleaned", 2_010)] {
        let store = folder.path().join(name);
        for _ in 0..2 {
            let engine = open(&store);
            let found = engine.read(G, 0, end, ALL).unwrap();
            assert!(
                found == entries(0..end, 1, 2_000),
                "{name}: {}",
                found.len()
            );
            let runs = engine.log(G).unwrap().read_run(1, 0, ALL).unwrap();
            assert_eq!(runs.len(), if name == "plain" { 0 } else { 600 });
        }
        // This version recycles no logs.
        let engine = open(&store);
        append(&*engine, G, &entries(end..end + 500, 1, 2_000));
        engine.flush_tables().unwrap();
        drop(engine);
        let events = fs::read_to_string(store.join("rocksdb/LOG")).unwrap();
        assert!(events.contains("flush_finished") && !events.contains("recycle list"));
    }
}

#[test]
fn an_io_error_at_startup_is_not_treated_as_corruption() {
    let store = tempfile::tempdir().unwrap();
    let engine = open(store.path());
    append(&*engine, G, &entries(0..10, 1, 100));
    drop(engine);
    let log = of_kind(store.path(), "log").into_iter().max().unwrap();
    for file in [log, store.path().join("synced")] {
        let kept = file.with_extension("kept");
        fs::rename(&file, &kept).unwrap();
        // The first page of this file is never mapped, so reading it is an I/O error.
        symlink("/proc/self/mem", &file).unwrap();
        let refused = refusal(store.path());
        assert!(
            refused.to_string().contains("Input/output error"),
            "{refused}"
        );
        assert_eq!(refused.unrecoverable_corruption(), None, "{refused}");
        fs::remove_file(&file).unwrap();
        fs::rename(&kept, &file).unwrap();
    }
    let engine = open(store.path());
    assert_eq!(engine.read(G, 0, 10, ALL).unwrap(), entries(0..10, 1, 100));
}
