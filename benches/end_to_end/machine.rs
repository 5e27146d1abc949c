//! Describes the machine on which the benchmark runs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use anyhow::Context;

/// Bytes of a small write.
const PAGE_BYTES: usize = 4096;
const SMALL_WRITES: usize = 1_000;
const LARGE_WRITE_BYTES: usize = 1 << 20;
const LARGE_WRITES: usize = 512;

/// How fast the disk is by itself.
pub(crate) struct Disk {
    /// Time for 4 KiB in a file that has its length, with fdatasync.
    pub(crate) sync_p50_ms: f64,
    pub(crate) sync_p99_ms: f64,
    /// 512 MiB written one after the other, and then synced.
    pub(crate) mb_a_second: f64,
}

impl Disk {
    /// Measures the disk that `folder` is on.
    pub(crate) fn measure(folder: &Path) -> anyhow::Result<Disk> {
        let path = folder.join("disk");
        let file = File::create(&path).context("measuring the disk")?;
        let large = vec![0x5a; LARGE_WRITE_BYTES];
        let began = Instant::now();
        for number in 0..LARGE_WRITES {
            file.write_all_at(&large, (number * LARGE_WRITE_BYTES) as u64)?;
        }
        file.sync_data()?;
        let seconds = began.elapsed().as_secs_f64();
        let mut times = Vec::with_capacity(SMALL_WRITES);
        for number in 0..SMALL_WRITES {
            let began = Instant::now();
            file.write_all_at(&large[..PAGE_BYTES], (number * PAGE_BYTES) as u64)?;
            file.sync_data()?;
            times.push(began.elapsed().as_secs_f64() * 1_000.0);
        }
        std::fs::remove_file(&path)?;
        times.sort_by(f64::total_cmp);
        Ok(Disk {
            sync_p50_ms: times[SMALL_WRITES / 2],
            sync_p99_ms: times[SMALL_WRITES * 99 / 100],
            mb_a_second: (LARGE_WRITES * LARGE_WRITE_BYTES) as f64 / 1e6 / seconds,
        })
    }
}

/// Processor, memory and system, in a few words.
pub(crate) fn description() -> String {
    let field = |file: &str, name: &str| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.split_once(':'))
            .map(|(_, value)| value.trim().to_owned())
    };
    let processor = field("/proc/cpuinfo", "model name");
    let processor = processor.unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = field("/proc/meminfo", "MemTotal");
    let kib = memory.and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
    let gib = kib.unwrap_or(0) as f64 / f64::from(1 << 20);
    let system = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!(
        "{cores} cores ({processor}), {gib:.0} GiB, Linux {}",
        system.trim()
    )
}
