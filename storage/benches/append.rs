//! Measures appends to three engines on one disk, like three brokers on one machine. Prints
//! throughput, syncs, bytes written to the device and the CPU time of each thread for each load.
//!
//! `cargo bench -p drave-storage --bench append [-- DIRECTORY]`. `DRAVE_LOAD=N` runs only the Nth
//! load, `DRAVE_SECONDS` sets its duration, and `DRAVE_ENGINES` the number of engines.

#![allow(clippy::unwrap_used, reason = "a panic stops the benchmark")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use drave_storage::{Engine, EngineOptions, Entry, GroupId, LogStore, Write};

const GROUPS: u64 = 6;

struct Load {
    entry_bytes: usize,
    /// Bytes appended to an engine and not yet completed.
    window_bytes: usize,
    /// Appends per second for each engine; `None` is unlimited.
    rate: Option<u32>,
    duration: Duration,
}

fn variable(name: &str) -> Option<usize> {
    Some(std::env::var(name).ok()?.parse().unwrap())
}

fn main() {
    let directory = match std::env::args().skip(1).find(|word| !word.starts_with('-')) {
        Some(path) => tempfile::tempdir_in(path).unwrap(),
        None => tempfile::tempdir().unwrap(),
    };
    let engines = variable("DRAVE_ENGINES").unwrap_or(3);
    let duration = Duration::from_secs(variable("DRAVE_SECONDS").unwrap_or(8) as u64);
    println!("{engines} engines, {GROUPS} groups each, {duration:?}, one thread of appends each");
    let loads = [
        (512 << 10, 64 << 20, None),
        (64 << 10, 4 << 20, None),
        (16 << 10, 1 << 20, None),
        (1 << 10, 256 << 10, None),
        (1 << 10, 16 << 10, None),
        (1 << 10, 1 << 10, None),
        (600, 4 << 20, Some(10_000)),
    ];
    for (number, (entry_bytes, window_bytes, rate)) in (1..).zip(loads) {
        let load = Load {
            entry_bytes,
            window_bytes,
            rate,
            duration,
        };
        if variable("DRAVE_LOAD").is_none_or(|only| only == number) {
            run(directory.path(), engines, &load);
        }
    }
}

fn run(directory: &Path, engines: usize, load: &Load) {
    let engines: Vec<_> = (0..engines)
        .map(|engine| {
            let path = directory.join(format!("{}-{engine}", load.entry_bytes));
            Engine::open(&path, EngineOptions::default()).unwrap()
        })
        .collect();
    let before = usage();
    let started = Instant::now();
    let (entries, mut waits) = std::thread::scope(|scope| {
        let threads: Vec<_> = engines
            .iter()
            .map(|engine| scope.spawn(|| append(engine, load)))
            .collect();
        let mut all = (0, Vec::new());
        for thread in threads {
            let (entries, waits) = thread.join().unwrap();
            all.0 += entries;
            all.1.extend(waits);
        }
        all
    });
    let seconds = started.elapsed().as_secs_f64();
    let after = usage();
    waits.sort_unstable();
    let at = |part: usize| waits[(waits.len() - 1) * part / 1_000].as_secs_f64() * 1e3;
    let bytes = (entries * load.entry_bytes) as f64;
    println!(
        "{:>6} B entries, {:>5} KiB in flight: {:>6.0} MB/s {:>8.0} entries/s, {:>5.2} CPU-s/GB, \
         {:.2} bytes written per byte, ack p50 {:.2} ms p99 {:.2} ms, {} MB resident",
        load.entry_bytes,
        load.window_bytes >> 10,
        bytes / seconds / 1e6,
        entries as f64 / seconds,
        (after.cpu_seconds - before.cpu_seconds) / (bytes / 1e9),
        (after.written - before.written) as f64 / bytes,
        at(500),
        at(990),
        after.resident >> 20,
    );
    let syncs: u64 = engines.iter().map(|it| it.activity().syncs.count()).sum();
    print!(
        "       {:.1} KiB per sync; µs of CPU per MB:",
        bytes / syncs as f64 / 1024.0
    );
    for (name, seconds) in &after.threads {
        let seconds = seconds - before.threads.get(name).unwrap_or(&0.0);
        if seconds > 0.002 {
            print!(" {name} {:.0}", seconds * 1e12 / bytes);
        }
    }
    println!();
    drop(engines);
    std::fs::remove_dir_all(directory).unwrap();
    std::fs::create_dir_all(directory).unwrap();
}

struct Window {
    bytes: Mutex<(usize, Vec<Duration>)>,
    less: Condvar,
}

/// Appends until the time is up. Returns the number of entries and the latencies.
fn append(engine: &Arc<Engine>, load: &Load) -> (usize, Vec<Duration>) {
    let payload = Bytes::from(noise(load.entry_bytes));
    let checksum = crc_fast::crc32_iscsi(&payload);
    let window = Arc::new(Window {
        bytes: Mutex::default(),
        less: Condvar::new(),
    });
    let logs: Vec<_> = (0..GROUPS)
        .map(|group| engine.log(GroupId(group)).unwrap())
        .collect();
    let started = Instant::now();
    let mut entries = 0;
    while started.elapsed() < load.duration {
        if let Some(rate) = load.rate {
            let due = Duration::from_secs(entries as u64) / rate;
            std::thread::sleep(due.saturating_sub(started.elapsed()));
        }
        {
            let mut held = window.bytes.lock().unwrap();
            while held.0 + load.entry_bytes > load.window_bytes {
                held = window.less.wait(held).unwrap();
            }
            held.0 += load.entry_bytes;
        }
        let entry = Entry {
            index: entries as u64 / GROUPS,
            term: 1,
            tag: 1,
            stamp: 0,
            checksum,
            payload: payload.clone(),
        };
        let (window, bytes, at) = (window.clone(), load.entry_bytes, Instant::now());
        let done = Box::new(move |result: std::io::Result<()>| {
            result.unwrap();
            let mut held = window.bytes.lock().unwrap();
            held.0 -= bytes;
            held.1.push(at.elapsed());
            window.less.notify_one();
        });
        logs[entries % logs.len()].submit(Write::Append(vec![entry]), Some(done));
        entries += 1;
    }
    engine.flush().unwrap();
    let waits = std::mem::take(&mut window.bytes.lock().unwrap().1);
    (entries, waits)
}

/// Incompressible bytes.
fn noise(len: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    std::iter::repeat_with(next).take(len).collect()
}

struct Usage {
    cpu_seconds: f64,
    written: u64,
    resident: u64,
    /// CPU seconds of the running threads, by name.
    threads: BTreeMap<String, f64>,
}

/// CPU time and bytes written of this process, as reported by Linux.
fn usage() -> Usage {
    let number = |file: &str, name: &str| -> u64 {
        let text = std::fs::read_to_string(file).unwrap();
        let line = text.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<_> = stat.rsplit(") ").next().unwrap().split(' ').collect();
    let ticks: f64 = fields[11].parse::<f64>().unwrap() + fields[12].parse::<f64>().unwrap();
    let mut threads = BTreeMap::new();
    for thread in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let read = |file| std::fs::read_to_string(thread.path().join(file));
        if let (Ok(name), Ok(figures)) = (read("comm"), read("schedstat")) {
            let nanoseconds: f64 = figures.split(' ').next().unwrap().parse().unwrap();
            *threads.entry(name.trim().to_owned()).or_default() += nanoseconds / 1e9;
        }
    }
    Usage {
        threads,
        cpu_seconds: ticks / 100.0,
        written: number("/proc/self/io", "write_bytes:"),
        resident: number("/proc/self/status", "VmRSS:") << 10,
    }
}
