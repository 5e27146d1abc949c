//! Deliberate bugs of this crate, for tests; see [`drave_planted_bugs`].

#[cfg(not(test))]
pub use drave_planted_bugs::PlantedBug;

/// Completes writes up to a second before they are synced.
pub const ACKNOWLEDGE_BEFORE_SYNC: PlantedBug = PlantedBug::named("acknowledge-before-sync");

/// A journal segment is reused as soon as some of a group's payloads in it are deleted.
pub(crate) const REUSE_SEGMENTS_EARLY: PlantedBug = PlantedBug::named("reuse-segments-early");

/// The database is assumed to have one more journal record than it has.
pub(crate) const SKIP_RECORDS: PlantedBug = PlantedBug::named("skip-records");

/// A startup skips the last record of the journal.
pub(crate) const STOP_REPLAY_EARLY: PlantedBug = PlantedBug::named("stop-replay-early");

/// A trim of a run deletes tables up to and including the first record to keep.
pub(crate) const TRIM_INCLUDES_END: PlantedBug = PlantedBug::named("trim-includes-end");

/// Garbage collection reads the index while a truncation is queued.
pub(crate) const MOVE_TRUNCATED: PlantedBug = PlantedBug::named("move-truncated");

/// A file without a valid header is spare, and a startup accepts missing segments.
pub(crate) const REUSE_UNRECOGNIZED_FILES: PlantedBug = PlantedBug::named("reuse-unrecognized");

/// A corrupt record ends the journal although a valid one follows.
pub(crate) const CORRUPTION_AS_TORN: PlantedBug = PlantedBug::named("corruption-as-torn");

/// A startup assumes that the data it reads is durable once a sync has succeeded.
pub(crate) const TRUST_PAGE_CACHE: PlantedBug = PlantedBug::named("trust-page-cache");

/// The header of a segment is synced only with the first record.
pub(crate) const SKIP_HEADER_SYNC: PlantedBug = PlantedBug::named("skip-header-sync");

/// A reader reports corruption if garbage collection has moved the payload meanwhile.
pub(crate) const READ_STALE_PLACE: PlantedBug = PlantedBug::named("read-stale-place");

/// The ledger counts spare files as free, and reserves no space for RocksDB.
pub(crate) const SPARE_FILES_COUNT_AS_FREE: PlantedBug = PlantedBug::named("spare-counts-as-free");

/// The ballast is never deleted.
pub(crate) const KEEP_BALLAST: PlantedBug = PlantedBug::named("keep-ballast");

/// Garbage collection behaves on a full disk as it does on an empty one.
pub(crate) const IGNORE_PRESSURE: PlantedBug = PlantedBug::named("ignore-pressure");

/// Holes count as free space on every file system.
pub(crate) const TRUST_HOLES: PlantedBug = PlantedBug::named("trust-holes");

/// A truncation deletes the whole pack in which it cuts the log.
pub(crate) const TRUNCATION_DROPS_PACK: PlantedBug = PlantedBug::named("truncation-drops-pack");

/// A repair deletes the entries of a pack that precede the repaired entry.
pub(crate) const REPAIR_DROPS_PACK: PlantedBug = PlantedBug::named("repair-drops-pack");

/// Journal records are not synced.
pub(crate) const SKIP_RECORD_SYNC: PlantedBug = PlantedBug::named("skip-record-sync");

/// The index refers to a pack before the pack is synced.
pub(crate) const SKIP_PACK_SYNC: PlantedBug = PlantedBug::named("skip-pack-sync");

/// A background job writes entries although their log was rewritten since it read them.
pub(crate) const IGNORE_REWRITES: PlantedBug = PlantedBug::named("ignore-rewrites");

/// A truncation reads the index while a new pack is queued.
pub(crate) const TRUNCATE_BEFORE_PACK: PlantedBug = PlantedBug::named("truncate-before-pack");

/// A segment is recorded as holding only the last entry of each pack.
pub(crate) const HOLD_ONLY_LAST_ENTRY: PlantedBug = PlantedBug::named("hold-only-last-entry");

/// A recreated group gets packs in a segment that is older than its deletion.
pub(crate) const PACK_INTO_OLD_SEGMENT: PlantedBug = PlantedBug::named("pack-into-old-segment");

/// A flush forgets the groups of the pack segment that is still being written.
pub(crate) const FORGET_OPEN_PACKS: PlantedBug = PlantedBug::named("forget-open-packs");

/// A pack segment is sealed while changes that refer to it are queued.
pub(crate) const SEAL_BEFORE_INDEX: PlantedBug = PlantedBug::named("seal-before-index");

/// The packer reports an entry as corrupt although it was deleted and freed during the read.
pub(crate) const REPORT_DELETED_ENTRIES: PlantedBug = PlantedBug::named("report-deleted-entries");

/// The packer does not verify the payloads that it takes from the tail cache.
pub(crate) const PACK_UNVERIFIED_CACHE: PlantedBug = PlantedBug::named("pack-unverified-cache");

/// A block includes a pack whose checksum is wrong.
pub(crate) const SKIP_BLOCK_CHECKSUM: PlantedBug = PlantedBug::named("skip-block-checksum");

/// A gap between a group's ranges in a segment includes the first entry after it.
pub(crate) const GAP_INCLUDES_END: PlantedBug = PlantedBug::named("gap-includes-end");

/// Hole punching overlooks a payload that starts in an earlier window.
pub(crate) const PUNCH_ACROSS_WINDOWS: PlantedBug = PlantedBug::named("punch-across-windows");

/// The listing of a segment continues at the next key, although a slice can get a lower key.
pub(crate) const RESUME_AT_NEXT_KEY: PlantedBug = PlantedBug::named("resume-at-next-key");

/// A pack segment is not recorded as holding the single payloads that were moved to it.
pub(crate) const FORGET_SURVIVORS: PlantedBug = PlantedBug::named("forget-survivors");

/// A deletion of a key range includes the first key to keep.
pub(crate) const DELETE_KEYS_INCLUDES_END: PlantedBug =
    PlantedBug::named("delete-keys-includes-end");

/// A purge of many checkpoints includes the one at the purge point.
pub(crate) const PURGE_BOUNDARY_CHECKPOINT: PlantedBug =
    PlantedBug::named("purge-boundary-checkpoint");

/// An append completes before an earlier write of its group, which waits for the indexer.
pub(crate) const COMPLETE_OUT_OF_ORDER: PlantedBug = PlantedBug::named("complete-out-of-order");

/// The journal continues before the database has the table of an earlier write.
pub(crate) const WRITE_BEFORE_TABLE: PlantedBug = PlantedBug::named("write-before-table");

/// A recovery does not fence the directories that it has declared lost.
pub(crate) const ADMIT_LOST_DIRECTORIES: PlantedBug = PlantedBug::named("admit-lost");

/// A recovery does not fence the directories that its survivors have never seen.
pub(crate) const ADMIT_UNKNOWN_DIRECTORIES: PlantedBug = PlantedBug::named("admit-unknown");

/// A participant adopts a recovery without applying its plan.
pub(crate) const ADOPT_UNAPPLIED_PLAN: PlantedBug = PlantedBug::named("adopt-unapplied-plan");

/// New directories that have adopted conflicting recoveries merge them.
pub(crate) const MERGE_ADOPTED_PLANS: PlantedBug = PlantedBug::named("merge-adopted-plans");

/// A record is synced while one of its direct writes is unfinished.
pub(crate) const SYNC_BEFORE_CHUNKS: PlantedBug = PlantedBug::named("sync-before-chunks");

/// An erasure leaves the dead bytes that share a page with a live payload.
pub(crate) const WIPE_ONLY_PAGES: PlantedBug = PlantedBug::named("wipe-only-pages");

/// An erasure overwrites the first byte of a live payload.
pub(crate) const WIPE_INCLUDES_END: PlantedBug = PlantedBug::named("wipe-includes-end");

/// An erasure leaves the deleted entries of a live pack.
pub(crate) const ERASE_KEEPS_PACKS: PlantedBug = PlantedBug::named("erase-keeps-packs");

/// An erasure skips the segments that an earlier erasure has wiped.
pub(crate) const ERASE_ONLY_NEW_SEGMENTS: PlantedBug = PlantedBug::named("erase-only-new-segments");

/// An erasure keeps the spare files.
pub(crate) const ERASE_REUSES_FILES: PlantedBug = PlantedBug::named("erase-reuses-files");

/// An erasure does not compact RocksDB's tables.
pub(crate) const ERASE_SKIPS_TABLES: PlantedBug = PlantedBug::named("erase-skips-tables");

/// Crash points: steps of the store after which a test can kill the process.
pub mod last_step {
    use super::PlantedBug;

    /// A record is written to the journal, and not synced.
    pub const WRITTEN: PlantedBug = PlantedBug::named("end-after-write");
    /// The record is synced, but not yet applied or acknowledged.
    pub const SYNCED: PlantedBug = PlantedBug::named("end-after-sync");
    /// The record's changes are in the memtables.
    pub const APPLIED: PlantedBug = PlantedBug::named("end-after-apply");
    /// A segment has its header, and no record.
    pub const BEGUN: PlantedBug = PlantedBug::named("end-after-begin");
    /// The files of the database have all changes.
    pub const FLUSHED: PlantedBug = PlantedBug::named("end-after-flush");
    /// Segments without payloads can be reused.
    pub const FREED: PlantedBug = PlantedBug::named("end-after-free");
    /// Some payloads of a segment are written again.
    pub const MOVED: PlantedBug = PlantedBug::named("end-after-move");
    /// Packs are synced, and the index does not refer to them yet.
    pub const PACKED: PlantedBug = PlantedBug::named("end-after-pack");

    /// All crash points.
    pub const ALL: [PlantedBug; 8] = [
        WRITTEN, SYNCED, APPLIED, BEGUN, FLUSHED, FREED, MOVED, PACKED,
    ];
}

/// Unit tests run in parallel, so they enable a bug for a single thread.
#[cfg(test)]
#[derive(Clone, Copy)]
pub struct PlantedBug(&'static str);

#[cfg(test)]
impl PlantedBug {
    const fn named(name: &'static str) -> PlantedBug {
        PlantedBug(name)
    }

    pub(crate) const fn name(self) -> &'static str {
        self.0
    }

    /// Crash points need their own process: see `tests/crashes.rs`.
    pub(crate) const fn crash_here(self) {}

    /// Whether the bug is enabled on this thread.
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self.0)
    }

    /// Runs `test` with the bug on this thread.
    pub(crate) fn planted_in<T>(self, test: impl FnOnce() -> T) -> T {
        PLANTED.set(Some(self.0));
        let result = test();
        PLANTED.set(None);
        result
    }
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}
