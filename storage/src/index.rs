//! [`Index`]: the RocksDB database that stores the location of every payload in the journal.
//!
//! The index has no write-ahead log of its own. A journal record is applied to the index once the
//! record is durable, and startup replays the records that the index lacks ([`crate::journal`]).
//! [`Index::flush`] bounds the length of that replay. Startup never replays segments before the
//! flushed position, so only those segments may be freed.

mod blocks;
pub(crate) mod change;
pub(crate) mod checkpoint_list;
pub(crate) mod entries;
pub(crate) mod keys;
pub(crate) mod log_ends;
pub(crate) mod manifest;
pub(crate) mod opening;
pub(crate) mod options;
pub(crate) mod piece;
pub(crate) mod reader;
pub(crate) mod repair;
pub(crate) mod run_reader;
pub(crate) mod run_table;
pub(crate) mod unreadable;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_primitives::Unpoisoned;
use rocksdb::{
    ColumnFamilyRef, DB, DEFAULT_COLUMN_FAMILY_NAME, Error, FlushOptions, ReadOptions, WriteBatch,
    WriteOptions,
};

use crate::erasure::Erasures;
use crate::group_id::GroupId;
use crate::index::keys::Kind;
use crate::journal::{Content, Held, Occupancy, Position, Segments};
use crate::planted_bugs::last_step;
use crate::space::sizes::Sizes;

/// The database and the segments that it refers to.
pub(crate) struct Index {
    pub(crate) db: DB,
    pub(crate) segments: Arc<Segments>,
    pub(crate) unreadable: unreadable::UnreadableTables,
    pub(crate) erasures: Erasures,
    occupancy: Mutex<Occupancy>,
    /// Held during a flush.
    flushing: Mutex<()>,
    /// The SST files contain the changes of all segments before this segment.
    flushed_segment: AtomicU32,
    /// Bytes written to the journal since the last flush.
    unflushed_bytes: AtomicU64,
    /// Bytes of index changes since the last flush.
    unflushed_changes: AtomicU64,
}

/// Returns a column family that exists in every database.
pub(crate) fn family<'a>(db: &'a DB, name: &str) -> ColumnFamilyRef<'a> {
    db.cf_handle(name)
        .expect("the database was opened with this column family")
}

impl Index {
    pub(crate) fn new(
        db: DB,
        segments: Arc<Segments>,
        occupancy: Occupancy,
        flushed: Position,
    ) -> Index {
        Index {
            db,
            segments,
            unreadable: Default::default(),
            erasures: Erasures::default(),
            occupancy: Mutex::new(occupancy),
            flushing: Mutex::default(),
            flushed_segment: AtomicU32::new(flushed.segment),
            unflushed_changes: AtomicU64::new(0),
            unflushed_bytes: AtomicU64::new(0),
        }
    }

    /// Applies the changes of a record that ends at `end` and is on the disk.
    pub(crate) fn apply(
        &self,
        changes: WriteBatch,
        contents: &[Content],
        end: Position,
    ) -> Result<(), Error> {
        if !changes.is_empty() {
            let bytes = changes.size_in_bytes() as u64;
            write(&self.db, changes)?;
            self.unflushed_changes.fetch_add(bytes, Ordering::Relaxed);
        }
        let mut occupancy = self.occupancy();
        let start = occupancy.position();
        occupancy.apply(contents, end);
        let before = if start.segment == end.segment {
            start.offset
        } else {
            0
        };
        let bytes = u64::from(end.offset - before);
        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// The end of the last record that was applied.
    pub(crate) fn end(&self) -> Position {
        self.occupancy().position()
    }

    pub(crate) fn occupancy(&self) -> MutexGuard<'_, Occupancy> {
        self.occupancy.lock().unpoisoned()
    }

    /// The first segment that a startup would read.
    pub(crate) fn flushed_segment(&self) -> u32 {
        self.flushed_segment.load(Ordering::Acquire)
    }

    /// Upper bound on the bytes that the next flush writes.
    pub(crate) fn unflushed_changes(&self) -> u64 {
        self.unflushed_changes.load(Ordering::Relaxed)
    }

    /// Whether a startup would have too much to replay.
    pub(crate) fn has_much_unflushed(&self, sizes: &Sizes) -> bool {
        self.unflushed_bytes.load(Ordering::Relaxed) >= sizes.unflushed_bytes_max
            || self.unflushed_changes() >= sizes.unflushed_changes_max()
    }

    /// Bytes of the live tables of all column families.
    pub(crate) fn table_bytes(&self) -> u64 {
        let families = families(&self.db).into_iter();
        families
            .map(|family| property(&self.db, &family, TABLE_BYTES))
            .sum()
    }

    /// Bytes that a segment's file occupies.
    pub(crate) fn bytes_of(&self, segment: u32) -> u64 {
        (self.segments.get(segment)).map_or(0, |segment| self.segments.bytes_of(&segment))
    }

    /// The groups with payloads in a complete segment, and their index ranges.
    pub(crate) fn held_in(&self, segment: u32) -> Result<Vec<(GroupId, Held)>, Error> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let unstored = self.occupancy().unstored(segment);
        let stored = match unstored {
            Some(_) => None,
            None => self.db.get_pinned_opt(keys::segment(segment), &options)?,
        };
        // A missing value means that the segment had no payloads when it was stored.
        let stored = (unstored.as_deref().or(stored.as_deref())).unwrap_or_default();
        let (unknown, deletions) = {
            let occupancy = self.occupancy();
            (occupancy.unknown(stored), occupancy.deletions())
        };
        let state = family(&self.db, keys::STATE);
        for group in unknown {
            let purged = self
                .db
                .get_pinned_cf(&state, keys::kind_start(group, Kind::Purged))?;
            let purged = purged.and_then(|value| keys::decode_purged(&value));
            let before = purged.map_or(0, |(index, _)| index.saturating_add(1));
            self.occupancy().set_purge_point(group, before);
        }
        Ok(self.occupancy().estimate(segment, stored, deletions))
    }

    /// Updates one outdated estimate of a segment's live bytes. Returns `false` if all are current.
    pub(crate) fn estimate_next(&self) -> Result<bool, Error> {
        let Some(segment) = self.occupancy().next_outdated() else {
            return Ok(false);
        };
        self.held_in(segment).map(|_| true)
    }

    /// Forgets segments without live payloads. Their files become spare.
    pub(crate) fn free(&self, numbers: &[u32]) -> Result<(), Error> {
        let mut batch = WriteBatch::default();
        for number in numbers {
            assert!(
                *number < self.flushed_segment(),
                "the segment is still needed for replay at startup"
            );
            batch.delete(keys::segment(*number));
        }
        write(&self.db, batch)?;
        for number in numbers {
            self.occupancy().forget(*number);
            self.segments.free(*number);
            last_step::FREED.crash_here();
        }
        Ok(())
    }

    /// Raises the format version, so that no release without packs opens the store any more.
    pub(crate) fn require_format_with_packs(&self) -> Result<(), Error> {
        let version = keys::FORMAT_WITH_PACKS.to_be_bytes();
        if self.db.get(keys::FORMAT_KEY)?.as_deref() != Some(&version) {
            let mut batch = WriteBatch::default();
            batch.put(keys::FORMAT_KEY, version);
            write(&self.db, batch)?;
        }
        self.flush()
    }

    /// Writes all changes to tables.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        let _one_at_a_time = self.flushing.lock().unpoisoned();
        let changes = self.unflushed_changes();
        let mut batch = WriteBatch::default();
        let position = {
            let mut occupancy = self.occupancy();
            self.unflushed_bytes.store(0, Ordering::Relaxed);
            let unstored = occupancy.take_written();
            for (number, stored) in unstored.segments {
                batch.put(keys::segment(number), stored);
            }
            for (group, segment) in unstored.dropped {
                batch.put(keys::dropped(group), segment.to_be_bytes());
            }
            if let Some(displaced) = unstored.displaced {
                batch.put(keys::DISPLACED_KEY, displaced);
            }
            for group in occupancy.take_obsolete() {
                batch.delete(keys::dropped(group));
            }
            occupancy.position()
        };
        self.erasures.store(&mut batch, position.to_u64());
        batch.put(keys::JOURNAL_KEY, position.to_u64().to_be_bytes());
        write(&self.db, batch)?;
        flush_files(&self.db)?;
        last_step::FLUSHED.crash_here();
        self.unflushed_changes.fetch_sub(changes, Ordering::Relaxed);
        self.occupancy().stored(position);
        (self.flushed_segment).store(position.segment, Ordering::Release);
        Ok(())
    }
}

/// Writes a batch to the database. A crash loses the batch, unless it is in the journal or a flush
/// follows.
pub(crate) fn write(db: &DB, changes: WriteBatch) -> Result<(), Error> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    db.write_opt(changes, &options)
}

/// All column families that exist.
pub(crate) fn families(db: &DB) -> Vec<ColumnFamilyRef<'_>> {
    let names = [
        keys::LOG,
        keys::STATE,
        keys::RUNS,
        DEFAULT_COLUMN_FAMILY_NAME,
    ];
    names.iter().filter_map(|name| db.cf_handle(name)).collect()
}

/// The property with the bytes of a column family's live tables.
pub(crate) const TABLE_BYTES: &str = "rocksdb.live-sst-files-size";

/// Returns an integer property of a column family. RocksDB fails only for an unknown property name.
pub(crate) fn property(db: &DB, family: &ColumnFamilyRef<'_>, name: &str) -> u64 {
    let value = db.property_int_value_cf(family, name).ok().flatten();
    value.expect("RocksDB has the property")
}

/// Flushes all memtables atomically.
pub(crate) fn flush_files(db: &DB) -> Result<(), Error> {
    let families = families(db);
    let families: Vec<_> = families.iter().collect();
    db.flush_cfs_opt(&families, &FlushOptions::default())
}
