//! Measures free disk space for the ledger.

use std::io;

use crate::engine::shared::Shared;
use crate::planted_bugs::{IGNORE_PRESSURE, SPARE_FILES_COUNT_AS_FREE};
use crate::space::disk_space::DiskSpace;
use crate::space::ledger::Pressure;

impl Shared {
    /// Updates the ledger, and wakes the background jobs if the pressure has changed.
    ///
    /// Writers may not use the space for the queue, the next flush, the largest compaction and a
    /// missing ballast. Spare journal files do not count as free, because RocksDB cannot use them.
    pub(crate) fn measure_space(&self) -> io::Result<Pressure> {
        self.ledger.measure(|| {
            let queued = self.writer.activity().queued_bytes as u64;
            let unflushed = self.index.unflushed_changes();
            let compaction = (self.sizes).compaction_bytes(self.index.table_bytes() + unflushed);
            let missing = self.ballast.missing_bytes() + self.startup_reserve.missing_bytes();
            let needed = queued + unflushed + compaction + missing;
            let DiskSpace { total, free } = self.device.space()?;
            let unwritten = free.saturating_sub(queued + unflushed);
            self.ledger.set_aside(unwritten.min(compaction + missing));
            // Deletions arrive as small entries, which may use the space of a deleted ballast.
            let of_ballast = (free.saturating_sub(queued)).min(self.ballast.missing_bytes());
            let beyond = self.startup_reserve.emergency_bytes() / 2 + free.saturating_sub(needed);
            self.ledger
                .set_for_control(of_ballast.saturating_sub(beyond));
            let free = if SPARE_FILES_COUNT_AS_FREE.is_planted() {
                (free + self.index.segments.spare_bytes()).saturating_sub(queued + unflushed)
            } else {
                free.saturating_sub(needed)
            };
            Ok(DiskSpace { total, free })
        })?;
        if IGNORE_PRESSURE.is_planted() {
            return Ok(Pressure::None);
        }
        let pressure = self.ledger.pressure();
        self.housekeeper.set_pressure(pressure);
        Ok(pressure)
    }

    /// The bytes that the journal can still write. Garbage collection adds to the spare files
    /// before it adds to the free space.
    pub(crate) fn journal_space(&self) -> u64 {
        self.ledger.space().free + self.index.segments.spare_bytes()
    }

    /// Returns the bytes that a space-freeing job may write now. Deletes the ballast if fewer than
    /// `needed` bytes would otherwise be available.
    pub(crate) fn working_space(&self, needed: u64) -> io::Result<u64> {
        // 25% of the emergency space stays free for votes, metadata and deletions.
        let kept =
            self.startup_reserve.emergency_bytes() / 4 + self.writer.activity().queued_bytes as u64;
        Ok(self.ballast.free_up(kept + needed)?.saturating_sub(kept))
    }

    /// Creates the startup reserve and the ballast if they are missing and the disk has space.
    pub(crate) fn restore_ballast(&self) {
        let restored = self.startup_reserve.restore().and(self.ballast.restore());
        self.failures.check("reserving disk space", restored);
    }
}
