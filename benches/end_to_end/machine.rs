//! Describes the machine on which the benchmark runs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use crate::page_cache;

/// Bytes of a small write.
const PAGE_BYTES: usize = 4096;
const SMALL_WRITES: usize = 1_000;
const BLOCK_BYTES: usize = 1 << 20;
const BLOCKS: usize = 512;
/// A disk is idle after this time without a sync that took [`STALL_MIN`].
const IDLE_TIME: Duration = Duration::from_secs(3);
const STALL_MIN: Duration = Duration::from_millis(100);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(30);
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Speed of the disk without a broker.
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    /// Time to overwrite 4 KiB of a file and to call fdatasync.
    pub(crate) sync_p50_ms: f64,
    pub(crate) sync_p99_ms: f64,
    /// 512 MiB written sequentially, and then synced.
    pub(crate) write_mb_a_second: f64,
    /// The same file read sequentially, after it was evicted from the page cache.
    pub(crate) read_mb_a_second: f64,
}

impl Disk {
    /// Measures the disk that `folder` is on.
    pub(crate) fn measure(folder: &Path) -> anyhow::Result<Disk> {
        let file = tempfile::tempfile_in(folder).context("cannot measure the disk")?;
        let mut block = vec![0x5a_u8; BLOCK_BYTES];
        let began = Instant::now();
        for number in 0..BLOCKS {
            file.write_all_at(&block, (number * BLOCK_BYTES) as u64)?;
        }
        file.sync_data()?;
        let write_mb_a_second = mb_a_second(began);
        page_cache::evict_file(&file)?;
        let began = Instant::now();
        for number in 0..BLOCKS {
            file.read_exact_at(&mut block, (number * BLOCK_BYTES) as u64)?;
        }
        let read_mb_a_second = mb_a_second(began);
        let times = sorted_sync_times_ms(&file, &block[..PAGE_BYTES])?;
        Ok(Disk {
            sync_p50_ms: times[SMALL_WRITES / 2],
            sync_p99_ms: times[SMALL_WRITES * 99 / 100],
            write_mb_a_second,
            read_mb_a_second,
        })
    }
}

/// Waits until the disk of `folder` has absorbed earlier writes and deletions.
pub(crate) fn wait_for_idle_disk(folder: &Path) -> anyhow::Result<()> {
    let file = tempfile::tempfile_in(folder).context("cannot measure the disk")?;
    let began = Instant::now();
    let mut stalled_at = began;
    while stalled_at.elapsed() < IDLE_TIME && began.elapsed() < IDLE_WAIT_MAX {
        let before = Instant::now();
        file.write_all_at(&[0x5a; PAGE_BYTES], 0)?;
        rustix::fs::syncfs(&file)?;
        if before.elapsed() > STALL_MIN {
            stalled_at = Instant::now();
        }
        std::thread::sleep(STALL_MIN);
    }
    Ok(())
}

fn mb_a_second(began: Instant) -> f64 {
    (BLOCKS * BLOCK_BYTES) as f64 / 1e6 / began.elapsed().as_secs_f64()
}

fn sorted_sync_times_ms(file: &File, page: &[u8]) -> anyhow::Result<Vec<f64>> {
    // Read-ahead has cached the file in large folios, which a small write would dirty as a whole.
    page_cache::evict_file(file)?;
    let mut times = Vec::with_capacity(SMALL_WRITES);
    for number in 0..SMALL_WRITES {
        let began = Instant::now();
        file.write_all_at(page, (number * PAGE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(began.elapsed().as_secs_f64() * 1_000.0);
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// Number of cores that the benchmark and the brokers can use.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Completes when the available memory has dropped by 75%.
pub(crate) async fn memory_shortage() -> anyhow::Error {
    let before = memory_kib("MemAvailable");
    while memory_kib("MemAvailable") >= before / 4 {
        tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
    }
    anyhow!("stopped the brokers because the available memory dropped by 75%")
}

/// CPU, memory and kernel version, in one line.
pub(crate) fn description() -> String {
    let processor = field("/proc/cpuinfo", "model name");
    let processor = processor.unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let gib = memory_kib("MemTotal") as f64 / f64::from(1 << 20);
    let system = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!(
        "{} cores ({processor}), {gib:.0} GiB, Linux {}",
        cores(),
        system.trim()
    )
}

fn memory_kib(name: &str) -> u64 {
    let memory = field("/proc/meminfo", name);
    let kib = memory.and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
    kib.unwrap_or(0)
}

fn field(file: &str, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_once(':')
        .map(|(_, value)| value.trim().to_owned())
}
