//! The broker's view of its store's space ledger ([`drave_storage::Ledger`]).
//!
//! When free space falls below the reserve (`disk.reserve.bytes`), producers get a retriable error
//! until free space exceeds the reserve by 25%. All other operations continue, in particular
//! deletion. One task keeps the ledger up to date.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Wake;
use std::time::Duration;

use drave_raft::RaftNode;
pub(crate) use drave_storage::Reservation;
use drave_storage::{DiskSpace, Ledger, Priority, SharedStore};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The measurement interval while records arrive or the disk is nearly full.
const MEASURE_INTERVAL_SHORT: Duration = Duration::from_millis(100);

/// Notified when a ledger needs a measurement before the interval has passed.
struct Outdated(Notify);

impl Outdated {
    fn of(ledger: &Ledger) -> Arc<Outdated> {
        let outdated = Arc::new(Outdated(Notify::new()));
        ledger.set_watcher(outdated.clone().into());
        outdated
    }

    /// Waits until the next measurement is due. After a `failed` one, every batch notifies.
    async fn wait(&self, interval: Duration, failed: bool) {
        if failed {
            sleep(interval).await;
        } else {
            timeout(interval, self.0.notified()).await.ok();
        }
    }
}

impl Wake for Outdated {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Disk that the data directory is on.
#[derive(Debug)]
pub struct Disk {
    ledger: Arc<Ledger>,
    broker: u32,
}

impl Disk {
    /// Wraps the space ledger of the broker with id `broker`.
    pub fn of(ledger: Arc<Ledger>, broker: u32) -> Arc<Disk> {
        Arc::new(Disk { ledger, broker })
    }

    /// A disk for a store in memory: the file system of `path`, measured once.
    pub fn new(
        path: &std::path::Path,
        broker: u32,
        reserve: Option<u64>,
    ) -> std::io::Result<Arc<Disk>> {
        let ledger = Ledger::new(reserve);
        ledger.measure(|| DiskSpace::at(path))?;
        Ok(Disk::of(ledger, broker))
    }

    /// Measures the disk at intervals until the task is aborted. Also starts the repair of corrupt
    /// entries that keep garbage collection from freeing a segment.
    pub fn watch(self: &Arc<Self>, raft: Arc<RaftNode>, store: SharedStore) -> JoinHandle<()> {
        let (disk, outdated) = (Arc::clone(self), Outdated::of(&self.ledger));
        tokio::spawn(async move {
            let mut was_refusing = false;
            loop {
                let is_busy = disk.ledger.has_changed();
                let measured = store.clone();
                let Ok(measurement) = spawn_blocking(move || measured.measure_space()).await else {
                    return;
                };
                (raft.retries()).report("the measurement of disk space", None, &measurement);
                if let Err(error) = &measurement {
                    warn!(%error, "cannot measure free disk space");
                }
                let outcome = store.housekeeping_failure().map_or(Ok(()), Err);
                (raft.retries()).report("storage housekeeping", None, &outcome);
                was_refusing = disk.log_change(was_refusing);
                (store.take_corrupt_entries().iter()).for_each(|corrupt| raft.repair(corrupt));
                let interval = if is_busy || disk.is_under_pressure() {
                    MEASURE_INTERVAL_SHORT
                } else {
                    MEASURE_INTERVAL
                };
                outdated.wait(interval, measurement.is_err()).await;
            }
        })
    }

    /// Logs when producers are refused or served again. Returns whether they are refused.
    fn log_change(&self, was_refusing: bool) -> bool {
        let (free, reserve) = (self.space().free, self.reserve());
        let refusing = self.ledger.refuses_producers();
        if refusing && !was_refusing {
            warn!(
                free,
                reserve, "the disk is nearly full: producers are refused until space is freed"
            );
        } else if was_refusing && !refusing {
            info!(
                free,
                reserve, "disk space has recovered: producers are accepted again"
            );
        }
        refusing
    }

    /// Whether less than twice the reserve is free.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.space().free < self.reserve().saturating_mul(2)
    }

    /// Reserves `bytes` for the log cleaner, which may use up to 7/8 of the disk reserve.
    pub(crate) fn reserve_for_cleaning(&self, bytes: u64) -> Option<Reservation> {
        self.ledger.reserve_for_job(Priority::Cleaning, bytes)
    }

    /// Reserves `bytes` for the log cleaner from the last part of the disk reserve.
    pub(crate) fn reserve_last_resort(&self, bytes: u64) -> Option<Reservation> {
        self.ledger.reserve_for_job(Priority::LastResort, bytes)
    }

    /// See [`Ledger::charge_written`].
    pub(crate) fn charge_written(&self, bytes: u64) {
        self.ledger.charge_written(bytes);
    }

    /// See [`Ledger::has_room_for`].
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        self.ledger.has_room_for(bytes)
    }

    /// Bytes that are kept free.
    pub fn reserve(&self) -> u64 {
        self.ledger.reserve()
    }

    /// Free and total bytes. Bytes that the store has still to write don't count as free.
    pub fn space(&self) -> DiskSpace {
        self.ledger.space()
    }

    /// The counter of accepted bytes in the append queues.
    pub(crate) fn waiting_bytes(&self) -> Arc<AtomicUsize> {
        self.ledger.waiting_bytes()
    }

    /// Counts a batch of `bytes` as written, or returns why producers are refused.
    pub(crate) fn accept(&self, bytes: usize) -> Result<(), String> {
        if self.ledger.take_for_producer(bytes) {
            return Ok(());
        }
        Err(self.describe_refusal())
    }

    /// Why produce requests are rejected; `None` if they are accepted.
    pub fn refusal(&self) -> Option<String> {
        (self.ledger.refuses_producers()).then(|| self.describe_refusal())
    }

    fn describe_refusal(&self) -> String {
        let (broker, free) = (self.broker, mib(self.space().free));
        let (reserve, served_from) = (mib(self.reserve()), mib(self.ledger.served_from()));
        format!(
            "the disk of broker {broker} has {free} free, and its reserve of {reserve} was \
             reached: writes resume when {served_from} is free; delete topics or records, or add \
             disk space"
        )
    }
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_outdated_after_a_quarter_of_the_reserve() {
        let ledger = Ledger::new(Some(40 << 20));
        let outdated = Outdated::of(&ledger);
        let is_outdated = || std::pin::pin!(outdated.0.notified()).enable();
        let (total, free) = (1 << 30, 1 << 30);
        ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
        assert!(ledger.take(Priority::Replication, (10 << 20) - 1) && !is_outdated());
        assert!(ledger.take(Priority::Replication, 1) && is_outdated());
        ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
        assert!(ledger.take_for_producer(9 << 20) && !is_outdated());
        assert!(ledger.take_for_producer(1 << 20) && is_outdated());
    }

    #[tokio::test]
    async fn batches_do_not_shorten_the_pause_after_a_failed_measurement() {
        let (outdated, start) = (Outdated(Notify::new()), tokio::time::Instant::now());
        outdated.0.notify_one();
        outdated.wait(MEASURE_INTERVAL_SHORT, true).await;
        assert!(start.elapsed() >= MEASURE_INTERVAL_SHORT);
    }

    #[test]
    fn batches_are_refused_once_the_reserve_is_used() {
        let ledger = Ledger::new(Some(1_000));
        let (total, free) = (50_000, 2_000);
        ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
        let disk = Disk::of(ledger, 3);
        assert_eq!(disk.accept(600), Ok(()));
        assert_eq!(disk.accept(600), Ok(()));
        let refusal = disk.accept(1).expect_err("no free space");
        assert!(refusal.starts_with("the disk of broker 3 "), "{refusal}");
        assert_eq!(disk.refusal(), Some(refusal));
    }
}
