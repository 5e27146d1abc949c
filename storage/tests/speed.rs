//! Reports the store's speed beside that of a plain file on the same disk. `make bench` measures
//! brokers; this figure only shows severe regressions.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use common::*;
use drave_storage::{Engine, EngineOptions, GroupId, Write};

const ENTRY_BYTES: usize = 64 << 10;
const ENTRIES: u64 = 1_024;
const GROUPS: u64 = 8;
/// Entries of all groups that are not durable yet.
const IN_FLIGHT: u64 = 64;
/// The target for the ratio of the store's time to the file's. The usual ratio is 0.8 to 1.4.
const RATIO_MAX: f64 = 2.0;
/// Extra allowance for the store's CPU work, which matters on a very fast disk and in unoptimized
/// builds.
const OWN_WORK_MAX: Duration = Duration::from_millis(200);

/// Times a plain file: repeatedly writes and syncs as many bytes as the store may have in flight.
fn of_a_file(folder: &Path) -> Duration {
    let mut file = File::create(folder.join("plain")).unwrap();
    let piece = vec![7; ENTRY_BYTES * IN_FLIGHT as usize / 2];
    let began = Instant::now();
    for _ in 0..ENTRIES * 2 / IN_FLIGHT {
        file.write_all(&piece).unwrap();
        file.sync_data().unwrap();
    }
    began.elapsed()
}

fn of_the_store(folder: &Path) -> Duration {
    let engine = Engine::open(&folder.join("store"), EngineOptions::default()).unwrap();
    let next = |group| engine.open_group(GroupId(group)).unwrap().next_index();
    let first: Vec<u64> = (0..GROUPS).map(next).collect();
    let (sender, durable) = std::sync::mpsc::channel();
    let mut waiting = 0;
    let began = Instant::now();
    for number in 0..ENTRIES {
        let group = number % GROUPS;
        let index = first[group as usize] + number / GROUPS;
        let sender = sender.clone();
        let done = Box::new(move |result: std::io::Result<()>| sender.send(result).unwrap());
        let append = Write::Append(vec![entry(index, 1, ENTRY_BYTES)]);
        engine.submit(GroupId(group), append, Some(done));
        waiting += 1;
        while waiting >= IN_FLIGHT {
            durable.recv().unwrap().unwrap();
            waiting -= 1;
        }
    }
    for _ in 0..waiting {
        durable.recv().unwrap().unwrap();
    }
    let took = began.elapsed();
    for (group, first) in (0..).zip(first) {
        assert_eq!(next(group), first + ENTRIES / GROUPS);
    }
    took
}

#[test]
fn a_large_load_becomes_durable_and_its_time_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let is_long = std::env::var_os("DRAVE_TEST_LONG").is_some();
    let mut best = [Duration::MAX; 2];
    // Shared disks have latency spikes, so the best round of each is compared.
    for _ in 0..if is_long { 4 } else { 1 } {
        best[0] = best[0].min(of_a_file(folder.path()));
        best[1] = best[1].min(of_the_store(folder.path()));
    }
    let [file, store] = best;
    let target = file.mul_f64(RATIO_MAX) + OWN_WORK_MAX;
    let missed = if store > target { ", missed" } else { "" };
    println!("\nmeasured: 64 MiB in the store: {store:.2?} (target {target:.2?}{missed})");
}
