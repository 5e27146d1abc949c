//! Steady writes under retention: garbage collection keeps up on a small disk, and a large index is
//! not rewritten repeatedly.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::cluster::filler::{Filler, Shape};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::print_line;

/// Longest gap between acknowledgements that still counts as throttling.
const GAP_MAX: Duration = Duration::from_secs(5);
/// Bytes written to files per byte of values.
const AMPLIFICATION_MAX: f64 = 1.5;

/// Keeps all cores busy while `work` runs.
fn on_a_busy_machine<T>(work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        work()
    })
}

#[test]
fn producers_stall_only_briefly_with_100_mib_of_live_data_on_a_600_mib_disk() {
    let _alone = crate::lock_machine();
    let Some((cluster, _disk)) = small_disk::start(FileSystem::Tmpfs(600 * MIB), &[]) else {
        return;
    };
    let retention = (50 * MIB).to_string();
    let mut busy = Filler::create(
        &cluster,
        "busy",
        Shape::LARGE,
        &[("retention.bytes", &retention)],
    );
    // This topic's records keep a part of every journal file live, and total 50 MiB.
    let shape = Shape {
        records: 1,
        value_bytes: 15_000,
        ..Shape::LARGE
    };
    let mut kept = Filler::create(&cluster, "kept", shape, &[]);
    let (began, mut longest_gap) = (Instant::now(), Duration::ZERO);
    on_a_busy_machine(|| {
        while busy.bytes() < 3_000 * MIB {
            for filler in [&mut busy, &mut kept] {
                let sent = Instant::now();
                filler.write(1);
                longest_gap = longest_gap.max(sent.elapsed());
            }
        }
    });
    let seconds = began.elapsed().as_secs();
    print_line(&format!(
        "3,000 MiB in {seconds} s on 600 MiB, longest gap {longest_gap:.1?}"
    ));
    assert!(longest_gap <= GAP_MAX, "no write for {longest_gap:?}");
    kept.check();
}

/// Bytes that the broker has passed to write calls. Its responses are too small to matter.
fn bytes_written(cluster: &Cluster) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{}/io", cluster.node(1).pid()));
    let io = io.expect("the broker's I/O counters");
    let written = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    written.expect("wchar").parse().expect("a number")
}

#[test]
fn write_amplification_is_at_most_1_5_with_retention_and_a_250_mb_index() {
    const BYTES_PER_SECOND: f64 = 10e6;
    let _alone = crate::lock_machine();
    let cluster = Cluster::start_with(1, &[]);
    // In the index, the keys of the busy topic sort between the keys of the other two topics.
    let mut before = Filler::create(&cluster, "before", Shape::SMALL, &[]);
    let retention = (50 * MIB).to_string();
    let shape = Shape {
        records: 1,
        ..Shape::LARGE
    };
    let mut busy = Filler::create(&cluster, "busy", shape, &[("retention.bytes", &retention)]);
    let mut after = Filler::create(&cluster, "after", Shape::SMALL, &[]);
    // With batch headers and keys, 380 bytes of value take about 500 in the index.
    while before.bytes() + after.bytes() < 190_000_000 {
        before.write(MIB);
        after.write(MIB);
    }
    // The closure returns the number of value bytes that it wrote.
    let mut write_steadily = |seconds: u64| {
        let values = |fillers: [&Filler; 3]| fillers.map(Filler::bytes).iter().sum::<u64>();
        let (began, values_before) = (Instant::now(), values([&before, &busy, &after]));
        for second in 0..seconds {
            before.write(1);
            after.write(1);
            for tenth in 1..=10 {
                busy.write((BYTES_PER_SECOND / 10.0) as u64);
                let due = began + Duration::from_millis(second * 1_000 + tenth * 100);
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        }
        values([&before, &busy, &after]) - values_before
    };
    // Wait until retention begins, and the flushes and compactions of the small batches finish.
    write_steadily(30);
    let written_before = bytes_written(&cluster);
    let values = write_steadily(60);
    let amplification = (bytes_written(&cluster) - written_before) as f64 / values as f64;
    print_line(&format!("{amplification:.2} bytes written per byte"));
    let start = cluster.kafka().offset("busy", 0, -2).offset;
    assert!(start > 0, "retention deleted nothing");
    assert!(amplification <= AMPLIFICATION_MAX, "{amplification:.2}");
}
