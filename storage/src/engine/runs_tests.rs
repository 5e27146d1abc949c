//! Tests of the engine's runs: their column family, their ordering with other writes, and their
//! disk usage.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rocksdb::{DB, Options};

use super::Engine;
use crate::{EngineOptions, GroupId, LogStore, RunRecord, SharedLog, Write};

const G: GroupId = GroupId(7);
const RECORD_BYTES: usize = 4_000;

/// Opens an engine with options that split a few MB into many files.
fn open(path: &Path) -> std::sync::Arc<Engine> {
    let options = EngineOptions {
        write_buffer_bytes: 1 << 20,
        ..EngineOptions::default()
    };
    Engine::open(path, options).unwrap()
}

fn records(positions: std::ops::Range<u64>, fill: u8) -> Vec<RunRecord> {
    let record = |position| RunRecord {
        position,
        bytes: Bytes::from(vec![fill; RECORD_BYTES]),
    };
    positions.map(record).collect()
}

fn write(log: &SharedLog, run: u64, positions: std::ops::Range<u64>, fill: u8) {
    for records in records(positions, fill).chunks(64) {
        let records = records.to_vec();
        log.submit(Write::Run { run, records }, None);
    }
}

fn delete(log: &SharedLog, run: u64) {
    let before = u64::MAX;
    log.submit(Write::TrimRun { run, before }, None);
}

fn table_bytes(path: &Path) -> u64 {
    let files = fs::read_dir(path.join("rocksdb")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    tables
        .filter_map(|path| Some(fs::metadata(path).ok()?.len()))
        .sum()
}

#[test]
fn versions_without_runs_can_open_the_database_until_the_first_run_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let families = || {
        let database = directory.path().join("rocksdb");
        DB::list_cf(&Options::default(), database).unwrap().len()
    };
    let engine = open(directory.path());
    engine
        .log(G)
        .unwrap()
        .submit(Write::Vote(Bytes::new()), None);
    drop(engine);
    assert_eq!(families(), 3);
    for _ in 0..2 {
        let engine = open(directory.path());
        let log = engine.log(G).unwrap();
        write(&log, 1, 0..9, 1);
        assert_eq!(log.read_run(1, 0, usize::MAX).unwrap(), records(0..9, 1));
        drop((log, engine));
        assert_eq!(families(), 4);
    }
}

#[test]
fn a_run_that_is_rewritten_immediately_has_only_its_new_records() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let log = engine.log(G).unwrap();
    write(&log, 2, 0..20, 9);
    for fill in 1..6 {
        delete(&log, 1);
        let positions = u64::from(fill)..1_000;
        write(&log, 1, positions.clone(), fill);
        engine.flush().unwrap();
        engine.flush_tables().unwrap();
        // Waits longer than the deletion of files takes.
        std::thread::sleep(Duration::from_millis(50));
        let found = log.read_run(1, 0, usize::MAX).unwrap();
        assert!(found == records(positions, fill), "{} records", found.len());
    }
    assert_eq!(log.runs().unwrap(), [1, 2]);
    assert_eq!(log.read_run(2, 0, usize::MAX).unwrap(), records(0..20, 9));
}

#[test]
fn the_space_of_a_deleted_run_is_reclaimed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let log = engine.log(G).unwrap();
    write(&log, 1, 0..12_000, 1);
    write(&log, 2, 0..10, 2);
    engine.flush().unwrap();
    engine.flush_tables().unwrap();
    let full = table_bytes(directory.path());
    assert!(full > 48_000_000, "{full}");
    delete(&log, 1);
    let until = Instant::now() + Duration::from_secs(20);
    // Up to 16 MiB of garbage may remain until more accumulates.
    while table_bytes(directory.path()) > 17_000_000 {
        let left = table_bytes(directory.path());
        assert!(Instant::now() < until, "{left} of {full} bytes are left");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(log.read_run(2, 0, usize::MAX).unwrap(), records(0..10, 2));
}

/// Submits the records as one write, which becomes one table.
fn write_table(log: &SharedLog, run: u64, positions: std::ops::Range<u64>, fill: u8) {
    let records = records(positions, fill);
    log.submit(Write::Run { run, records }, None);
}

#[test]
fn a_large_batch_of_run_records_is_written_only_once() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let log = engine.log(G).unwrap();
    write_table(&log, 1, 0..2_000, 1);
    write_table(&log, 1, 2_000..2_010, 1);
    write_table(&log, 1, 2_010..4_000, 1);
    engine.flush().unwrap();
    let bytes = table_bytes(directory.path());
    assert!((15_000_000..17_000_000).contains(&bytes), "{bytes}");
    assert!(engine.activity().unflushed_bytes < 1_000_000);
    assert!(log.read_run(1, 0, usize::MAX).unwrap() == records(0..4_000, 1));
    delete(&log, 1);
    engine.flush().unwrap();
    assert!(
        table_bytes(directory.path()) < 1_000_000,
        "nothing waits for a compaction"
    );
}

#[test]
fn ingested_tables_are_ordered_with_other_writes() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let log = engine.log(G).unwrap();
    for fill in 1..4 {
        write(&log, 1, 0..500, fill);
        delete(&log, 1);
        write_table(&log, 1, 1..1_000, fill);
        assert!(log.read_run(1, 0, usize::MAX).unwrap() == records(1..1_000, fill));
    }
    log.submit(Write::Drop, None);
    write_table(&log, 2, 0..1_000, 9);
    drop(log);
    let log = engine.log(G).unwrap();
    assert_eq!(log.runs().unwrap(), [0_u64; 0], "no run reappears");
}

#[test]
fn ingested_tables_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let log = engine.log(G).unwrap();
    write(&log, 1, 0..10, 1);
    delete(&log, 1);
    // The table overlaps the deletion, so that it takes a sequence number.
    write_table(&log, 1, 0..1_000, 2);
    engine.flush().unwrap();
    let files = |folder: &str| fs::read_dir(directory.path().join(folder)).unwrap();
    fs::create_dir_all(copy.path().join("rocksdb")).unwrap();
    fs::create_dir_all(copy.path().join("journal")).unwrap();
    fs::create_dir_all(copy.path().join("new-tables")).unwrap();
    fs::write(copy.path().join("new-tables/7-1-0.sst"), b"half a table").unwrap();
    for file in ["", "journal", "rocksdb"]
        .into_iter()
        .flat_map(files)
        .map(Result::unwrap)
    {
        let name = file
            .path()
            .strip_prefix(directory.path())
            .unwrap()
            .to_owned();
        if file.file_type().unwrap().is_file() {
            fs::copy(file.path(), copy.path().join(name)).unwrap();
        }
    }
    let engine = open(copy.path());
    let log = engine.log(G).unwrap();
    assert!(log.read_run(1, 0, usize::MAX).unwrap() == records(0..1_000, 2));
    write_table(&log, 1, 1_000..2_000, 2);
    assert!(log.read_run(1, 0, usize::MAX).unwrap() == records(0..2_000, 2));
}

#[test]
fn a_trim_keeps_the_table_that_ends_with_the_first_record_to_keep() {
    for before in [0, 1, 998, 999, 1_000, 1_001] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        let log = engine.log(G).unwrap();
        write_table(&log, 1, 0..1_000, 1);
        log.submit(Write::TrimRun { run: 1, before }, None);
        let found = log.read_run(1, 0, usize::MAX).unwrap();
        assert!(
            found == records(before..1_000, 1),
            "trimmed before {before}"
        );
    }
}
