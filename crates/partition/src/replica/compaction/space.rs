//! Disk space for new pieces.
//!
//! A piece is written beside the data that it replaces, so compaction needs space before it frees
//! any. It reserves that space before the write, as an [`Allowance`].

use std::collections::VecDeque;
use std::sync::Arc;

use crate::limits::{PIECE_BYTES_MAX, PIECE_BYTES_MIN, PIECE_RESERVE_SHARE};
use crate::replica::disk::Disk;
use crate::state::log::ReadError;

/// The store's overhead for keys and indexes is at most 1/N of the batch bytes.
const OVERHEAD_FRACTION: u64 = 4;
/// An allowance is reserved, and released, in at most this many parts.
const PARTS_MAX: u64 = 256;

/// Reserved space, which is released on drop.
pub(crate) type Reserved = Box<dyn Send>;

/// The cleaner's interface to the disk, which tests can replace.
pub(crate) trait Space: Send + Sync {
    /// Reserves `bytes`, which may include space that producers can't use.
    fn try_reserve(&self, bytes: u64) -> Option<Reserved>;

    /// Like [`Space::try_reserve`], but may also use the space that no other writer can.
    fn try_reserve_last_resort(&self, bytes: u64) -> Option<Reserved> {
        self.try_reserve(bytes)
    }

    /// Counts reserved `bytes` as used, before their reservation is released.
    fn charge(&self, bytes: u64);

    /// Whether reserved `bytes` are still free. Another program may have taken them.
    fn is_still_free(&self, bytes: u64) -> bool;

    /// Whether producers would still be served with `bytes` less free space.
    fn can_spare(&self, bytes: u64) -> bool;

    /// Whether freeing space is urgent.
    fn is_low(&self) -> bool;

    /// The size of a full piece on this disk.
    fn piece_bytes(&self) -> u64;
}

impl Space for Arc<Disk> {
    fn try_reserve(&self, bytes: u64) -> Option<Reserved> {
        Some(Box::new(self.reserve_for_cleaning(bytes)?))
    }

    fn try_reserve_last_resort(&self, bytes: u64) -> Option<Reserved> {
        Some(Box::new(self.reserve_last_resort(bytes)?))
    }

    fn charge(&self, bytes: u64) {
        self.charge_written(bytes);
    }

    fn is_still_free(&self, bytes: u64) -> bool {
        self.has_room_for(bytes)
    }

    fn can_spare(&self, bytes: u64) -> bool {
        self.space().free >= self.reserve().saturating_add(bytes)
    }

    fn is_low(&self) -> bool {
        self.is_under_pressure()
    }

    fn piece_bytes(&self) -> u64 {
        (self.reserve() / PIECE_RESERVE_SHARE).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}

/// Returns the disk space that `batch_bytes` of a prefix occupy.
pub(crate) fn on_disk(batch_bytes: u64) -> u64 {
    batch_bytes.saturating_add(batch_bytes / OVERHEAD_FRACTION)
}

/// Space reserved for the unwritten part of a piece or a copy.
pub(crate) struct Allowance<'a> {
    space: &'a dyn Space,
    /// Reservations and their sizes, in the order of use.
    parts: VecDeque<(u64, Reserved)>,
    /// The reserved bytes that have been written so far.
    used_bytes: u64,
}

impl<'a> Allowance<'a> {
    /// Reserves the space for `batch_bytes`, all or nothing.
    pub(crate) fn reserve(
        space: &'a dyn Space,
        batch_bytes: u64,
    ) -> Result<Allowance<'a>, ReadError> {
        let bytes = on_disk(batch_bytes);
        let part_bytes = bytes.div_ceil(PARTS_MAX).max(space.piece_bytes());
        let parts = (0..bytes.div_ceil(part_bytes)).map(|part| {
            let size = part_bytes.min(bytes - part * part_bytes);
            Some((size, space.try_reserve(size)?))
        });
        let parts = parts.collect::<Option<_>>();
        Ok(Allowance {
            space,
            parts: parts.ok_or(ReadError::NoSpace { bytes })?,
            used_bytes: 0,
        })
    }

    /// Reserves the space for one piece of `batch_bytes` that [`Allowance::reserve`] has refused.
    pub(crate) fn last_resort(
        space: &'a dyn Space,
        batch_bytes: u64,
    ) -> Result<Allowance<'a>, ReadError> {
        let bytes = on_disk(batch_bytes);
        let reserved = space
            .try_reserve_last_resort(bytes)
            .ok_or(ReadError::NoSpace { bytes })?;
        Ok(Allowance {
            space,
            parts: [(bytes, reserved)].into(),
            used_bytes: 0,
        })
    }

    /// Accounts for a write before it is submitted. Charges the earlier writes to the disk, and
    /// reserves more if the prefix is larger than expected. Fails if the reserved space is gone,
    /// because a write to a full disk would abort the process.
    pub(crate) fn spend(&mut self, batch_bytes: u64) -> Result<(), ReadError> {
        while let Some((size, _)) = self.parts.front()
            && *size <= self.used_bytes
        {
            self.space.charge(*size);
            self.used_bytes -= size;
            self.parts.pop_front();
        }
        let held: u64 = self.parts.iter().map(|(size, _)| size).sum();
        let bytes = held.saturating_sub(self.used_bytes);
        if !self.space.is_still_free(bytes) {
            return Err(ReadError::NoSpace { bytes });
        }
        let used_bytes = self.used_bytes + on_disk(batch_bytes);
        let bytes = used_bytes.saturating_sub(held);
        if bytes > 0 {
            let more = self.space.try_reserve(bytes);
            (self.parts).push_back((bytes, more.ok_or(ReadError::NoSpace { bytes })?));
        }
        self.used_bytes = used_bytes;
        Ok(())
    }
}

impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        self.space.charge(self.used_bytes);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use drave_storage::{DiskSpace, Ledger};

    use super::*;

    const PART: u64 = PIECE_BYTES_MIN;

    /// A disk on which only reservations take space.
    #[derive(Clone)]
    pub(crate) struct TestSpace {
        unreserved: Arc<AtomicU64>,
        refuses_producers: bool,
    }

    impl TestSpace {
        pub(crate) fn unlimited() -> TestSpace {
            TestSpace {
                refuses_producers: false,
                ..TestSpace::full(u64::MAX / 2)
            }
        }

        /// A disk that refuses producers and has `bytes` left for compaction.
        pub(crate) fn full(bytes: u64) -> TestSpace {
            TestSpace {
                unreserved: Arc::new(AtomicU64::new(bytes)),
                refuses_producers: true,
            }
        }

        pub(crate) fn unreserved(&self) -> u64 {
            self.unreserved.load(Ordering::Relaxed)
        }

        pub(crate) fn grow(&self, bytes: u64) {
            self.unreserved.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    struct Held(TestSpace, u64);

    impl Drop for Held {
        fn drop(&mut self) {
            self.0.grow(self.1);
        }
    }

    impl Space for TestSpace {
        fn try_reserve(&self, bytes: u64) -> Option<Reserved> {
            let left = self.unreserved().checked_sub(bytes)?;
            self.unreserved.store(left, Ordering::Relaxed);
            Some(Box::new(Held(self.clone(), bytes)))
        }

        fn charge(&self, _: u64) {}

        fn is_still_free(&self, _: u64) -> bool {
            true
        }

        fn can_spare(&self, bytes: u64) -> bool {
            !self.refuses_producers && bytes <= self.unreserved()
        }

        fn is_low(&self) -> bool {
            self.refuses_producers
        }

        fn piece_bytes(&self) -> u64 {
            PART
        }
    }

    #[test]
    fn an_allowance_reservation_is_all_or_nothing() {
        let space = TestSpace::full(5 * PART - 1);
        let refused = Allowance::reserve(&space, 4 * PART).map(drop);
        assert!(matches!(refused, Err(ReadError::NoSpace { bytes }) if bytes == 5 * PART));
        assert_eq!(space.unreserved(), 5 * PART - 1);
        space.grow(1);
        let allowance = Allowance::reserve(&space, 4 * PART).expect("enough space");
        assert_eq!(space.unreserved(), 0);
        drop(allowance);
        assert_eq!(space.unreserved(), 5 * PART);
    }

    #[test]
    fn reserved_space_is_released_only_after_it_is_written() {
        let space = TestSpace::full(5 * PART);
        let mut allowance = Allowance::reserve(&space, 4 * PART).expect("enough space");
        for released in 0..4 {
            allowance.spend(PART).expect("reserved");
            assert_eq!(space.unreserved(), released * PART);
        }
    }

    #[test]
    fn written_bytes_are_not_reserved_again_before_the_next_measurement() {
        let ledger = Ledger::new(Some(0));
        let total = 8 * PART;
        let measure = |free| ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
        measure(total);
        let disk = Disk::of(ledger.clone(), 1);
        let mut allowance = Allowance::reserve(&disk, 4 * PART).expect("enough space");
        for _ in 0..4 {
            allowance.spend(PART).expect("reserved");
            assert_eq!(disk.space().free, 3 * PART);
        }
        drop(allowance);
        assert_eq!(disk.space().free, 3 * PART);
        assert!(Allowance::reserve(&disk, 4 * PART).is_err());
        measure(4 * PART);
        assert_eq!(disk.space().free, 4 * PART);
    }

    #[test]
    fn a_prefix_that_outgrows_its_allowance_needs_another_reservation() {
        let space = TestSpace::full(150);
        let mut allowance = Allowance::reserve(&space, 40).expect("enough space");
        allowance.spend(80).expect("50 more bytes");
        assert_eq!(space.unreserved(), 50);
        assert!(matches!(
            allowance.spend(400),
            Err(ReadError::NoSpace { .. })
        ));
    }
}
