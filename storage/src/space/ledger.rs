//! The space ledger: the single owner of the broker's free disk space accounting.
//!
//! Every bulk writer claims its bytes from the ledger before it writes. A writer with a lower
//! [`Priority`] must leave more of the reserve free. Votes, metadata, deletions and garbage
//! collection bypass the ledger, and may use the rest of the reserve.
//!
//! A measurement replaces the estimates with the free space that the file system reports. It
//! subtracts the bytes that are accepted but not yet written, and the space that the store needs to
//! keep operating.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;

use drave_primitives::Unpoisoned;

use crate::limits::{
    CONTROL_FLOOR_BYTES_MAX, ENTRY_DISK_OVERHEAD_BYTES, PLACED_BYTES_MIN, RESERVE_BYTES_MAX,
};
use crate::space::disk_space::DiskSpace;

/// The default reserve is this fraction of the disk, up to [`RESERVE_BYTES_MAX`].
const RESERVE_FRACTION: u64 = 20;
/// Refused producers are accepted again when the reserve plus 1/N of the reserve is free.
const MARGIN_FRACTION: u64 = 4;
/// A measurement is outdated when 1/N of the reserve has been granted.
const OUTDATED_FRACTION: u64 = 4;
const OUTDATED_BYTES_MIN: u64 = 1 << 20;

/// The writers that must claim space, other than producers, from the lowest priority to the
/// highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Records from another broker that are not committed yet. Leaves 1/2 of the reserve.
    Uncommitted,
    /// Committed records from another broker. Leaves 1/4 of the reserve.
    Replication,
    /// Writes that free space later, such as the log cleaner's writes. They leave 1/8 of the
    /// reserve.
    Cleaning,
    /// Small entries from another broker, which may be deletions. Leaves 1/16 of the reserve, at
    /// most 24 MiB.
    Control,
    /// One piece of a compacted log, when nothing else has freed space. May use the whole reserve,
    /// because all other writers together could otherwise keep the log cleaner from ever starting.
    LastResort,
}

/// How urgently the store frees space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    /// Space is freed only where freeing it is cheap.
    #[default]
    None,
    /// Less than 3 reserves are free. Space is freed without pauses.
    Tight,
    /// Less than 1.5 reserves are free. Space is freed even where that is expensive.
    Critical,
}

/// Accounts for the free space of one disk.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The configured reserve. If `None`, the reserve is derived from the disk size.
    configured_reserve: Option<u64>,
    total: AtomicU64,
    /// Available bytes at the last measurement.
    measured: AtomicU64,
    /// Extra bytes that only [`Priority::Control`] may use. They are part of a deleted ballast.
    for_control: AtomicU64,
    /// Free bytes that the measurement leaves out, because the store may need them later.
    set_aside: AtomicU64,
    /// Bytes granted since the last measurement.
    taken: AtomicU64,
    /// Bytes of all live [`Reservation`]s.
    reserved: AtomicU64,
    waiting: Arc<AtomicUsize>,
    /// Whether producers are refused until the margin is free.
    refusing: AtomicBool,
    measuring: Mutex<()>,
    watcher: OnceLock<Waker>,
}

/// Disk space that is reserved until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    ledger: Arc<Ledger>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.ledger.reserved.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

impl Ledger {
    /// Creates a ledger that grants nothing before its first measurement.
    pub fn new(reserve_bytes: Option<u64>) -> Arc<Ledger> {
        Arc::new(Ledger {
            configured_reserve: reserve_bytes,
            ..Ledger::default()
        })
    }

    /// Replaces the estimates with the result of `measure`: the size of the disk, and the bytes
    /// that are available to writers.
    pub fn measure(&self, measure: impl FnOnce() -> io::Result<DiskSpace>) -> io::Result<()> {
        let _one_at_a_time = self.measuring.lock().unpoisoned();
        // Bytes are first granted, then queued, then written. Reading the counts in that order
        // misses no bytes.
        let taken = self.taken.load(Ordering::Acquire);
        let waiting = self.waiting.load(Ordering::Acquire) as u64;
        let DiskSpace { total, free } = measure()?;
        self.total.store(total, Ordering::Release);
        (self.measured).store(free.saturating_sub(waiting), Ordering::Release);
        subtract(&self.taken, taken);
        let enough = if self.refusing.load(Ordering::Acquire) {
            self.served_from()
        } else {
            self.reserve()
        };
        (self.refusing).store(self.space().free < enough, Ordering::Release);
        Ok(())
    }

    /// The counter of accepted bytes that have not reached the store. The broker's append queues
    /// keep it up to date.
    pub fn waiting_bytes(&self) -> Arc<AtomicUsize> {
        self.waiting.clone()
    }

    /// The size of the disk, and the bytes that no writer has claimed.
    pub fn space(&self) -> DiskSpace {
        DiskSpace {
            total: self.total.load(Ordering::Acquire),
            free: (self.measured.load(Ordering::Acquire)).saturating_sub(self.claimed()),
        }
    }

    fn claimed(&self) -> u64 {
        self.taken.load(Ordering::Acquire) + self.reserved.load(Ordering::Acquire)
    }

    /// Sets the bytes that only [`Priority::Control`] may use, in addition to the measured bytes.
    pub(crate) fn set_for_control(&self, bytes: u64) {
        self.for_control.store(bytes, Ordering::Release);
    }

    /// Sets the free bytes that the next measurement leaves out for the store's later use.
    pub(crate) fn set_aside(&self, bytes: u64) {
        self.set_aside.store(bytes, Ordering::Release);
    }

    /// Whether the disk had room for `bytes` at the last measurement, regardless of all claims.
    /// Another program can take the space of a [`Reservation`].
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.measured.load(Ordering::Acquire) + self.set_aside.load(Ordering::Acquire) >= bytes
    }

    /// Whether bytes were granted since the last measurement.
    pub fn has_changed(&self) -> bool {
        self.taken.load(Ordering::Acquire) > 0
    }

    /// Wakes `watcher` whenever so many bytes were granted that it must measure the disk again.
    /// Another program may have taken the measured space. A ledger keeps its first watcher.
    pub fn set_watcher(&self, watcher: Waker) {
        self.watcher.get_or_init(|| watcher);
    }

    fn notify_if_outdated(&self) {
        let bytes_max = (self.reserve() / OUTDATED_FRACTION).max(OUTDATED_BYTES_MIN);
        if self.taken.load(Ordering::Acquire) >= bytes_max
            && let Some(watcher) = self.watcher.get()
        {
            watcher.wake_by_ref();
        }
    }

    pub(crate) fn default_reserve(&self) -> u64 {
        RESERVE_BYTES_MAX.min(self.total.load(Ordering::Acquire) / RESERVE_FRACTION)
    }

    /// Bytes that producers must leave free.
    pub fn reserve(&self) -> u64 {
        (self.configured_reserve).unwrap_or_else(|| self.default_reserve())
    }

    /// Returns the free bytes at which producers are accepted again.
    pub fn served_from(&self) -> u64 {
        let reserve = self.reserve();
        reserve.saturating_add(reserve / MARGIN_FRACTION)
    }

    /// Whether producers are refused.
    pub fn refuses_producers(&self) -> bool {
        self.space().free < self.reserve() || self.refusing.load(Ordering::Acquire)
    }

    /// Takes the space for a producer's batch, unless producers are refused.
    pub fn take_for_producer(&self, batch_bytes: usize) -> bool {
        // A small payload is written to the journal and to a table.
        let copies = 1 + u64::from(batch_bytes < PLACED_BYTES_MIN);
        let cost = copies * batch_bytes as u64 + 2 * ENTRY_DISK_OVERHEAD_BYTES;
        let is_served = !self.refuses_producers();
        if is_served {
            self.taken.fetch_add(cost, Ordering::AcqRel);
            self.notify_if_outdated();
        }
        is_served
    }

    /// Reserves the space for a write that follows immediately. Returns whether the write fits.
    pub fn take(&self, priority: Priority, bytes: u64) -> bool {
        let fits = self.claim(&self.taken, priority, bytes);
        self.notify_if_outdated();
        fits
    }

    /// Counts bytes that a job has written, before it releases their [`Reservation`]. They would
    /// otherwise seem free until the next measurement.
    pub fn charge_written(&self, bytes: u64) {
        self.taken.fetch_add(bytes, Ordering::AcqRel);
        self.notify_if_outdated();
    }

    /// Reserves space for a job that writes over a longer time.
    pub fn reserve_for_job(
        self: &Arc<Self>,
        priority: Priority,
        bytes: u64,
    ) -> Option<Reservation> {
        let reservation = || Reservation {
            ledger: self.clone(),
            bytes,
        };
        (self.claim(&self.reserved, priority, bytes)).then(reservation)
    }

    fn claim(&self, account: &AtomicU64, priority: Priority, bytes: u64) -> bool {
        let (floor, extra) = match priority {
            Priority::Uncommitted => (self.reserve() / 2, 0),
            Priority::Replication => (self.reserve() / 4, 0),
            Priority::Cleaning => (self.reserve() / 8, 0),
            Priority::Control => (
                (self.reserve() / 16).min(CONTROL_FLOOR_BYTES_MAX),
                self.for_control.load(Ordering::Acquire),
            ),
            Priority::LastResort => (0, 0),
        };
        let free =
            || (self.measured.load(Ordering::Acquire) + extra).saturating_sub(self.claimed());
        if free() < bytes.saturating_add(floor) {
            return false;
        }
        // Two writers can pass the check above with the same bytes.
        account.fetch_add(bytes, Ordering::AcqRel);
        let fits = free() >= floor;
        if !fits {
            subtract(account, bytes);
        }
        fits
    }

    pub(crate) fn pressure(&self) -> Pressure {
        self.pressure_after(0)
    }

    /// The pressure after `bytes` more are written.
    pub(crate) fn pressure_after(&self, bytes: u64) -> Pressure {
        let (free, reserve) = (
            self.space().free.saturating_sub(bytes),
            self.reserve().max(self.default_reserve()),
        );
        if free < reserve.saturating_add(reserve / 2) {
            Pressure::Critical
        } else if free < reserve.saturating_mul(3) {
            Pressure::Tight
        } else {
            Pressure::None
        }
    }
}

/// Saturates, because a measurement and a failed claim can both return the same bytes.
fn subtract(account: &AtomicU64, bytes: u64) {
    let less = |claimed: u64| Some(claimed.saturating_sub(bytes));
    (account.try_update(Ordering::AcqRel, Ordering::Acquire, less)).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(ledger: &Ledger, total: u64, free: u64) {
        ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
    }

    #[test]
    fn refused_producers_are_accepted_again_when_the_margin_is_free() {
        let ledger = Ledger::new(Some(1_000));
        for (free, is_served) in [(1_000, true), (999, false), (1_249, false), (1_250, true)] {
            measure(&ledger, 50_000, free);
            assert_eq!(!ledger.refuses_producers(), is_served, "{free} are free");
        }
    }

    #[test]
    fn each_priority_may_use_the_free_space_down_to_its_floor() {
        let ledger = Ledger::new(Some(1_600));
        measure(&ledger, 50_000, 10_000);
        assert!(ledger.take(Priority::Replication, 8_401));
        assert!(!ledger.take_for_producer(1));
        assert!(!ledger.take(Priority::Replication, 1_200));
        assert!(ledger.take(Priority::Replication, 1_199));
        assert!(ledger.reserve_for_job(Priority::Cleaning, 201).is_none());
        let reservation = ledger.reserve_for_job(Priority::Cleaning, 200);
        assert!(!ledger.take(Priority::Control, 101));
        assert!(ledger.take(Priority::Control, 100));
        assert!(!ledger.take(Priority::LastResort, 101));
        assert!(ledger.take(Priority::LastResort, 100));
        measure(&ledger, 50_000, 10_000);
        assert_eq!(ledger.space().free, 9_800);
        drop(reservation);
        assert_eq!(ledger.space().free, 10_000);
    }

    #[test]
    fn batches_that_wait_in_append_queues_count_as_written() {
        let ledger = Ledger::new(Some(1_000));
        ledger.waiting_bytes().store(9_001, Ordering::Release);
        measure(&ledger, 50_000, 10_000);
        assert!(ledger.refuses_producers());
    }

    #[test]
    fn the_default_reserve_follows_a_resized_volume() {
        let ledger = Ledger::new(None);
        for (total, reserve) in [
            (200 << 20, 10 << 20),
            (1_000 << 20, 50 << 20),
            (1 << 44, 1 << 30),
        ] {
            measure(&ledger, total, total);
            assert_eq!(ledger.reserve(), reserve);
        }
    }
}
