//! The sizes of the store's files and buffers, which are derived from the disk size at startup.
//!
//! They bound the temporary space of every background job to a small fraction of any disk.

use crate::limits::{
    BALLAST_BYTES_MAX, DIRECT_WRITE_BYTES_MAX, PACK_BYTES_MAX, PACK_BYTES_MIN, RUN_TABLE_BYTES_MIN,
    SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SEGMENTS_OF_A_DISK, SMALL_PIECE_BYTES_MAX,
    TABLE_BYTES_MAX, UNFLUSHED_BYTES_MAX,
};

/// A disk holds at least this many segments.
const SEGMENTS_MIN: u64 = 64;
/// A disk holds at least this many tables.
const TABLES_MIN: u64 = 256;
/// On a small disk, a full pack is 1/N of the disk, because a purge frees only whole packs.
const PACK_FRACTION: u64 = 2_048;
const BALLAST_FRACTION: u64 = 50;
const STEP_KEYS: usize = 2_048;
const DIRECT_THREADS: usize = 4;
/// A compaction of RocksDB reads and writes at most about this many tables.
const TABLES_OF_A_COMPACTION: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Bytes of a segment, unless a single record is larger.
    pub(crate) segment_bytes: u32,
    /// Bytes of a table that a compaction writes.
    pub(crate) table_bytes: u64,
    /// Bytes of a memtable of entries.
    pub(crate) memtable_bytes: u64,
    /// Run records of at least this many bytes are written as a table of their own.
    pub(crate) run_table_bytes_min: usize,
    /// Bytes of the journal after which the index is flushed.
    pub(crate) unflushed_bytes_max: u64,
    /// The weight at which a pack is full.
    pub(crate) pack_bytes: usize,
    /// Bytes of the ballast, and of the startup reserve.
    pub(crate) ballast_bytes: u64,
    /// Keys that a step of garbage collection reads or moves.
    pub(crate) step_keys: usize,
    /// RocksDB flushes and compacts only on request, and not at shutdown. Used by the simulation.
    pub(crate) is_stepped: bool,
}

impl Sizes {
    pub(crate) fn of(disk_bytes: u64, memtable_bytes_max: usize) -> Sizes {
        let segment_min = u64::from(SEGMENT_BYTES_MIN).min(disk_bytes / SEGMENTS_MIN);
        let segment =
            (disk_bytes / SEGMENTS_OF_A_DISK).clamp(segment_min, SEGMENT_BYTES_MAX.into());
        let table_bytes = (disk_bytes / TABLES_MIN).min(TABLE_BYTES_MAX);
        Sizes {
            segment_bytes: segment as u32,
            table_bytes,
            memtable_bytes: table_bytes.min(memtable_bytes_max as u64),
            run_table_bytes_min: RUN_TABLE_BYTES_MIN.min(table_bytes as usize),
            unflushed_bytes_max: UNFLUSHED_BYTES_MAX.min(disk_bytes / 8),
            pack_bytes: (disk_bytes / PACK_FRACTION).clamp(PACK_BYTES_MIN, PACK_BYTES_MAX) as usize,
            ballast_bytes: (disk_bytes / BALLAST_FRACTION).min(BALLAST_BYTES_MAX),
            step_keys: STEP_KEYS,
            is_stepped: false,
        }
    }

    /// The packer rewrites entries and packs below this weight.
    pub(crate) fn small_piece_bytes(&self) -> usize {
        (self.pack_bytes / 2).min(SMALL_PIECE_BYTES_MAX)
    }

    /// A record needs this many bytes of payloads to be written with direct I/O.
    pub(crate) fn direct_record_bytes(&self) -> usize {
        4 * self.small_piece_bytes()
    }

    /// Bytes of one direct write.
    pub(crate) fn direct_chunk_bytes(&self) -> usize {
        if self.is_stepped {
            PACK_BYTES_MIN as usize
        } else {
            DIRECT_WRITE_BYTES_MAX
        }
    }

    /// Threads for direct writes, and thus requests in flight.
    pub(crate) fn direct_threads(&self) -> usize {
        if self.is_stepped { 0 } else { DIRECT_THREADS }
    }

    /// The space that a compaction needs beside `table_bytes` of existing tables.
    pub(crate) fn compaction_bytes(&self, table_bytes: u64) -> u64 {
        table_bytes.min(TABLES_OF_A_COMPACTION * self.table_bytes)
    }

    /// Bytes of index changes that trigger a flush. A replay writes them again, so the ballast must
    /// cover them and the changes that arrive during the flush. On a small disk, one write batch is
    /// a large fraction of the ballast.
    pub(crate) fn unflushed_changes_max(&self) -> u64 {
        let quarters = if self.ballast_bytes < BALLAST_BYTES_MAX {
            1
        } else {
            3
        };
        (3 * self.memtable_bytes).min(self.ballast_bytes / 4 * quarters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::WRITE_BUFFER_BYTES_DEFAULT;

    #[test]
    fn no_file_or_job_takes_more_than_a_small_fraction_of_any_disk() {
        for disk in (28..=44).map(|power| 1_u64 << power) {
            let sizes = Sizes::of(disk, WRITE_BUFFER_BYTES_DEFAULT);
            assert!(u64::from(sizes.segment_bytes) <= disk / 64, "{sizes:?}");
            assert!(sizes.compaction_bytes(u64::MAX) <= disk / 10, "{sizes:?}");
            assert!(sizes.unflushed_changes_max() < sizes.ballast_bytes);
        }
    }
}
