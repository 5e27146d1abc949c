//! Free space on the disk of the data directory, and refusal of records when it runs out.
//!
//! One task measures the free space. Below the reserve (`disk.reserve.bytes`), producers are
//! refused with a retriable error, until there is a quarter more; everything else goes on, above all
//! deletion. Below a quarter of the reserve, the broker also refuses entries with records from other
//! brokers, since a full disk ends the process. Bytes that the store has in memory and will still
//! write count as used, and so do batches accepted since the last measurement.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use drave_raft::RaftNode;
use drave_storage::{DiskSpace, SharedStore};
use tokio::task::JoinHandle;
use tracing::{info, warn};

/// The default reserve is this, or one [`RESERVE_SHARE`]th of the disk if that is less.
const RESERVE_BYTES: u64 = 1 << 30;
const RESERVE_SHARE: u64 = 20;
/// Entries with records are accepted from other brokers down to one fourth of the reserve.
const FLOOR_SHARE: u64 = 4;
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const MEASURE_INTERVAL_NEARLY_FULL: Duration = Duration::from_millis(100);
/// Producers that are refused are served again when this share of the reserve is free beside it.
const MARGIN_SHARE: u64 = 4;

/// Disk that the data directory is on.
#[derive(Debug)]
pub(crate) struct Disk {
    path: PathBuf,
    broker: u32,
    total: AtomicU64,
    free: AtomicU64,
    reserve: u64,
    /// Bytes of batches accepted since the last measurement.
    accepted: AtomicU64,
    /// Bytes of all live [`Reservation`]s.
    reserved: Arc<AtomicU64>,
    /// Whether producers are refused until there is more than the reserve.
    refusing: AtomicBool,
}

/// Disk space that is set aside until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation(Arc<AtomicU64>, u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::AcqRel);
    }
}

impl Disk {
    /// Measures the disk once. `reserve` is in bytes; `None` for the default.
    pub(crate) fn new(path: &Path, broker: u32, reserve: Option<u64>) -> io::Result<Arc<Disk>> {
        let DiskSpace { total, free } = DiskSpace::at(path)?;
        let usual = RESERVE_BYTES.min(total / RESERVE_SHARE);
        Ok(Arc::new(Disk {
            path: path.to_owned(),
            broker,
            total: AtomicU64::new(total),
            free: AtomicU64::new(free),
            reserve: reserve.unwrap_or(usual),
            accepted: AtomicU64::new(0),
            reserved: Arc::default(),
            refusing: AtomicBool::new(false),
        }))
    }

    /// Measures the disk at intervals, until the task is aborted.
    pub(crate) fn watch(
        self: &Arc<Self>,
        raft: Arc<RaftNode>,
        store: SharedStore,
    ) -> JoinHandle<()> {
        let disk = Arc::clone(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(if disk.is_under_pressure() {
                    MEASURE_INTERVAL_NEARLY_FULL
                } else {
                    MEASURE_INTERVAL
                })
                .await;
                disk.measure(&raft, &store).await;
            }
        })
    }

    pub(crate) async fn measure(self: &Arc<Self>, raft: &RaftNode, store: &SharedStore) {
        let (disk, store) = (Arc::clone(self), store.clone());
        // Batches accepted from here on count until the next measurement.
        let before = self.accepted.load(Ordering::Acquire);
        let measured = tokio::task::spawn_blocking(move || {
            let room = DiskSpace::at(&disk.path)?;
            let store = store.activity();
            let coming = store.unflushed_bytes + store.queued_bytes as u64;
            let free = room.free + store.reusable_bytes;
            io::Result::Ok((room.total, free.saturating_sub(coming)))
        });
        match measured.await {
            Ok(Ok((total, free))) => {
                self.total.store(total, Ordering::Release);
                self.free.store(free, Ordering::Release);
                let accepted = self.accepted.fetch_sub(before, Ordering::AcqRel);
                assert!(accepted >= before, "accepted bytes are counted down twice");
            }
            Ok(Err(error)) => {
                warn!(path = %self.path.display(), %error, "can't tell how full the disk is")
            }
            Err(_) => return,
        }
        let (free, reserve) = (self.room().free, self.reserve);
        raft.set_append_budget(free.saturating_sub(reserve / FLOOR_SHARE));
        self.decide();
    }

    /// Refuses producers from when the reserve is used until there is more room than that.
    fn decide(&self) {
        let (free, reserve) = (self.room().free, self.reserve);
        let was_refusing = self.refusing.load(Ordering::Acquire);
        let enough = if was_refusing {
            self.served_from()
        } else {
            reserve
        };
        let refusing = free < enough;
        self.refusing.store(refusing, Ordering::Release);
        if refusing && !was_refusing {
            warn!(
                free,
                reserve, "the disk is nearly full: producers are refused until there is room"
            );
        } else if was_refusing && !refusing {
            info!(
                free,
                reserve, "there is room on the disk again: producers are served"
            );
        }
    }

    /// Free bytes from which on producers that were refused are served again.
    fn served_from(&self) -> u64 {
        self.reserve.saturating_add(self.reserve / MARGIN_SHARE)
    }

    /// Whether the reserve may soon be used.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.room().free < self.reserve.saturating_mul(2)
    }

    /// Sets `bytes` aside for the log cleaner, which may use all but an eighth of the reserve.
    pub(crate) fn reserve_for_cleaning(&self, bytes: u64) -> Option<Reservation> {
        let fits = self.room().free >= bytes.saturating_add(self.reserve / 8);
        fits.then(|| {
            self.reserved.fetch_add(bytes, Ordering::AcqRel);
            Reservation(self.reserved.clone(), bytes)
        })
    }

    /// Bytes that are kept free.
    pub(crate) fn reserve(&self) -> u64 {
        self.reserve
    }

    /// Free and total bytes. Bytes that the store has still to write don't count as free.
    pub(crate) fn room(&self) -> DiskSpace {
        let accepted = self.accepted.load(Ordering::Acquire);
        let free = self.free.load(Ordering::Acquire);
        DiskSpace {
            total: self.total.load(Ordering::Acquire),
            free: free.saturating_sub(accepted + self.reserved.load(Ordering::Acquire)),
        }
    }

    /// Counts a batch of `bytes` as written, or returns why producers are refused.
    pub(crate) fn accept(&self, bytes: usize) -> Result<(), String> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        self.accepted.fetch_add(bytes as u64, Ordering::AcqRel);
        Ok(())
    }

    /// Why producers are refused; `None` if they are not.
    pub(crate) fn refusal(&self) -> Option<String> {
        let free = self.room().free;
        let refusing = free < self.reserve || self.refusing.load(Ordering::Acquire);
        refusing.then(|| {
            let (broker, free) = (self.broker, mib(free));
            let (reserve, served_from) = (mib(self.reserve), mib(self.served_from()));
            format!(
                "the disk of broker {broker} has {free} free, and its reserve of {reserve} was used: records are taken again \
                 from {served_from} on: delete topics or records, or give it more room"
            )
        })
    }
}

/// Whether a broker refuses records for its disk, by the sentence of [`Disk::refusal`].
pub(crate) fn is_about_disk(reason: &str) -> bool {
    reason.starts_with("the disk of broker ")
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_refused_once_the_reserve_would_be_used() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Disk::new(folder.path(), 3, Some(1_000)).expect("a disk");
        assert!(disk.room().total > 0);
        disk.free.store(1_500, Ordering::Release);
        assert_eq!(disk.accept(500), Ok(()));
        assert_eq!(disk.room().free, 1_000);
        assert_eq!(disk.accept(1), Ok(()));
        let refusal = disk.accept(1).expect_err("no room");
        assert!(
            refusal.starts_with("the disk of broker 3 has 0.0 MiB free, and its reserve"),
            "{refusal}"
        );
        disk.free.store(10_000, Ordering::Release);
        assert_eq!(disk.accept(1), Ok(()));
    }

    #[test]
    fn producers_are_served_again_when_there_is_a_quarter_more_than_the_reserve() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Disk::new(folder.path(), 1, Some(1_000)).expect("a disk");
        let measured = [
            (1_000, true),
            (999, false),
            (1_249, false),
            (1_250, true),
            (1_000, true),
        ];
        for (free, served) in measured {
            disk.free.store(free, Ordering::Release);
            disk.decide();
            assert_eq!(disk.refusal().is_none(), served, "{free} bytes are free");
        }
    }

    #[test]
    fn the_usual_reserve_is_a_twentieth_of_a_small_disk() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Disk::new(folder.path(), 1, None).expect("a disk");
        assert_eq!(disk.reserve(), (1 << 30).min(disk.room().total / 20));
    }
}
