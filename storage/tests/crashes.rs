//! Kills a process at each step of the store, repeatedly on the same directory. Every write that
//! was reported as durable survives, and the store returns nothing that was never written.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use common::*;
use drave_storage::planted_bugs::{PlantedBug, last_step};
use drave_storage::{GroupId, LogStore, StorageError, Write};

/// The variable with the store's path. Set only in the child process.
const STORE: &str = "DRAVE_CRASHES_STORE";
/// Groups that are purged continuously.
const BUSY: [GroupId; 2] = [GroupId(1), GroupId(2)];
/// A group that is never purged, so it pins segments that the other groups have left.
const KEPT: GroupId = GroupId(3);
const KEPT_ENTRIES: u64 = 40;
const ROUNDS: u64 = 4;

/// The durable writes and the purges that the child processes have reported.
#[derive(Default)]
struct Reported {
    /// For each group, the last durable index and the index up to which the group may be purged.
    groups: HashMap<u64, (u64, u64)>,
}

/// The child process: writes until it is killed, and prints its completed writes and its purges.
#[test]
fn child() {
    let Ok(store) = std::env::var(STORE) else {
        return;
    };
    let engine = open(Path::new(&store));
    engine.start_packing(Duration::from_millis(500));
    let report = |what: &str, group: GroupId, index: u64| {
        // A single write, because another thread may kill the process at any time.
        let line = format!("told {what} {} {index}\n", group.0);
        std::io::stderr().write_all(line.as_bytes()).unwrap();
    };
    let began = Instant::now();
    for round in 0..=u64::MAX {
        let groups = BUSY.into_iter().chain((round % 4 == 0).then_some(KEPT));
        for group in groups {
            let next = engine.open_group(group).unwrap().next_index();
            if group == KEPT && next >= KEPT_ENTRIES {
                continue;
            }
            let done = Box::new(move |result: std::io::Result<()>| {
                result.unwrap();
                report("written", group, next);
            });
            let bytes = if next % 5 == 0 { 100 } else { 9_000 };
            engine.submit(
                group,
                Write::Append(vec![entry(next, 1, bytes)]),
                Some(done),
            );
            // Purges pause periodically, so that the check detects data that was freed too early.
            let may_purge = began.elapsed().as_secs() % 4 < 2;
            if group != KEPT && may_purge && next > 100 && next % 30 == 0 {
                report("purged", group, next - 60);
                let index = next - 60;
                engine.submit(group, Write::Purge { index, term: 1 }, None);
            }
        }
        if round % 8 == 0 {
            engine.flush().unwrap();
        }
    }
}

/// Runs a child until it exits or `time` has passed. Adds its reports to `seen`.
fn run(store: &Path, bug: PlantedBug, count: u64, time: Duration, seen: &mut Reported) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "child", "--nocapture"]);
    command
        .env(STORE, store)
        .env("DRAVE_PLANTED_BUG", bug.name());
    command.env("DRAVE_LAST_STEP_COUNT", count.to_string());
    let command = command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let reader = std::thread::spawn(move || lines.map_while(Result::ok).collect::<Vec<_>>());
    let until = Instant::now() + time;
    while child.try_wait().unwrap().is_none() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    for line in reader.join().unwrap() {
        let words: Vec<_> = line.split(' ').collect();
        let ["told", what, group, index] = words[..] else {
            assert!(!line.contains("panicked"), "{line}");
            continue;
        };
        let index: u64 = index.parse().unwrap();
        let group = seen.groups.entry(group.parse().unwrap()).or_default();
        match what {
            "written" => group.0 = group.0.max(index),
            _ => group.1 = group.1.max(index),
        }
    }
}

/// Compares a store with the children's reports. The error describes a mismatch.
fn check(store: &Path, seen: &Reported) -> Result<(), String> {
    let text = |error: StorageError| error.to_string();
    let engine = drave_storage::Engine::open(store, small()).map_err(text)?;
    for (group, (written, purged)) in &seen.groups {
        let group = GroupId(*group);
        let state = engine.open_group(group).map_err(text)?;
        let (first, next) = (state.first_index(), state.next_index());
        if next <= *written || (first > 0 && first > purged + 1) {
            return Err(format!(
                "{group} has {first}..{next}, {written} was written, {purged} purged"
            ));
        }
        let mut at = first;
        while at < next {
            for found in engine.read(group, at, next, ALL).map_err(text)? {
                let bytes = if at % 5 == 0 { 100 } else { 9_000 };
                if found != entry(at, 1, bytes) {
                    return Err(format!("{group} has another entry {at}"));
                }
                at += 1;
            }
        }
    }
    Ok(())
}

#[test]
fn a_crash_at_any_step_loses_no_durable_write() {
    for step in last_step::ALL {
        let store = tempfile::tempdir().unwrap();
        let mut seen = Reported::default();
        for round in 0..ROUNDS {
            // Some steps occur once a second, others hundreds of times.
            let is_rare = [
                last_step::FLUSHED,
                last_step::FREED,
                last_step::MOVED,
                last_step::PACKED,
            ]
            .iter()
            .any(|rare| rare.name() == step.name());
            let count = if is_rare { round % 3 } else { 1 + round * 97 };
            run(store.path(), step, count, Duration::from_secs(8), &mut seen);
            check(store.path(), &seen).unwrap_or_else(|wrong| panic!("{}: {wrong}", step.name()));
        }
        let written = seen.groups.get(&BUSY[0].0).map_or(0, |seen| seen.0);
        println!("{}: {written} entries written", step.name());
        assert!(written > 0);
    }
}
