//! Returns the disk space of dropped groups and purged entries to the file system.
//!
//! Compacting a group's key range rewrites keys only and releases the payloads. RocksDB deletes a
//! blob file when none of its payloads is live, but all groups that wrote at the same time share
//! it. So when a drop leaves much garbage, the live payloads are moved out. Blob garbage collection
//! is on only for that: retention frees whole files, oldest first, without it.

use std::collections::HashMap;

use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Error, Range, ReadOptions};

use crate::disk_space::DiskSpace;
use crate::group_id::GroupId;
use crate::keys::{self, RunRange};
use crate::limits::{READ_AHEAD_BYTES, REMOVED_RUNS_MAX};

/// Dropped groups wait until they free this much together.
const DROPPED_BYTES_MIN: u64 = 1 << 20;
/// Purged entries wait until they free about this much together.
const PURGED_BYTES_MIN: u64 = 16 << 20;
/// With this much, the housekeeper stops waiting for more: a replica that installs a snapshot drops
/// its log at once, and the new one arrives faster than any producer writes.
const PURGED_BYTES_URGENT: u64 = 64 << 20;
/// Live payloads are moved only if that frees at least this much …
const GARBAGE_BYTES_MIN: u64 = 8 << 20;
/// … and a fifth of all blob files, so that at most four bytes are moved for each byte freed.
const GARBAGE_FRACTION: u64 = 5;

/// Dropped groups whose space is not reclaimed yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dropped {
    range: Option<(GroupId, GroupId)>,
    bytes: u64,
}

impl Dropped {
    pub(crate) fn add(&mut self, group: GroupId, bytes: u64) {
        let (first, last) = self.range.unwrap_or((group, group));
        self.range = Some((first.min(group), last.max(group)));
        self.bytes += bytes;
    }

    pub(crate) fn is_due(&self) -> bool {
        self.bytes >= DROPPED_BYTES_MIN
    }

    /// Takes everything if enough is due; else leaves it to add up.
    pub(crate) fn take_due(&mut self) -> Dropped {
        if self.is_due() {
            std::mem::take(self)
        } else {
            Dropped::default()
        }
    }
}

/// Purged logs whose space is not reclaimed yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Purged {
    /// Last purged index of each log.
    logs: HashMap<GroupId, u64>,
    bytes: u64,
}

impl Purged {
    pub(crate) fn add(&mut self, group: GroupId, index: u64, bytes: u64) {
        let last = self.logs.entry(group).or_default();
        *last = index.max(*last);
        self.bytes += bytes;
    }

    pub(crate) fn is_due(&self) -> bool {
        self.bytes >= PURGED_BYTES_MIN
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.bytes >= PURGED_BYTES_URGENT
    }

    /// Takes everything if enough is due; else leaves it to add up.
    pub(crate) fn take_due(&mut self) -> Purged {
        if self.is_due() {
            std::mem::take(self)
        } else {
            Purged::default()
        }
    }
}

/// Deletes the keys of purged entries, and with them every blob file without live payloads. Moves nothing.
pub(crate) fn reclaim_purged(db: &DB, purged: &Purged) {
    let log = db.cf_handle(keys::LOG).expect("opened with it");
    for (&group, &index) in &purged.logs {
        let range = (
            keys::entry_bound(group, 0),
            keys::entry_bound(group, index + 1),
        );
        db.compact_range_cf(&log, Some(range.0), Some(range.1));
    }
    if !purged.logs.is_empty() {
        let (logs, bytes) = (purged.logs.len(), purged.bytes);
        tracing::debug!(logs, bytes, "reclaimed the space of purged entries");
    }
}

/// Deletes the tables that hold only keys of the half-open range. Nothing may have been written to
/// the range since its deletion.
pub(crate) fn delete_run_files(db: &DB, (from, to): &RunRange) -> Result<(), Error> {
    // `DeleteFilesInRange` includes its end key, unlike `DeleteRange`.
    match (db.cf_handle(keys::RUNS), keys::run_key_before(to)) {
        (Some(runs), Some(last)) if *from <= last => db.delete_file_in_range_cf(&runs, from, &last),
        _ => Ok(()),
    }
}

/// Deleted records of runs in files that have others too.
#[derive(Debug, Default)]
pub(crate) struct RemovedRuns(Vec<RunRange>);

impl RemovedRuns {
    /// Adds ranges, and compacts all of them when that frees enough.
    pub(crate) fn reclaim(&mut self, db: &DB, removed: Vec<RunRange>) {
        self.0.extend(removed);
        let Some(runs) = db.cf_handle(keys::RUNS).filter(|_| !self.0.is_empty()) else {
            return self.0.clear();
        };
        let ranges: Vec<_> = (self.0.iter())
            .map(|(from, to)| Range::new(from, to))
            .collect();
        let bytes: u64 = db.get_approximate_sizes_cf(&runs, &ranges).iter().sum();
        if bytes >= PURGED_BYTES_MIN {
            for (from, to) in &self.0 {
                db.compact_range_cf(&runs, Some(from), Some(to));
            }
            tracing::debug!(runs = self.0.len(), bytes, "reclaimed the space of runs");
        }
        if bytes >= PURGED_BYTES_MIN || self.0.len() > REMOVED_RUNS_MAX {
            self.0.clear();
        }
    }
}

/// Returns why a live payload can't be read, if there is such a one. If RocksDB met it while moving
/// payloads, it would stop taking writes.
fn unreadable_payload(db: &DB) -> Option<String> {
    let log = db.cf_handle(keys::LOG).expect("opened with it");
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_readahead_size(READ_AHEAD_BYTES);
    let mut payloads = db.raw_iterator_cf_opt(&log, options);
    payloads.seek_to_first();
    while payloads.valid() {
        payloads.next();
    }
    payloads.status().err().map(Error::into_string)
}

/// Reclaims the space of dropped groups.
pub(crate) fn reclaim_dropped(db: &DB, dropped: &Dropped) -> Result<(), Error> {
    let Some((first, last)) = dropped.range else {
        return Ok(());
    };
    let log = db.cf_handle(keys::LOG).expect("opened with it");
    let range = (keys::entry_bound(first, 0), keys::entries_end(last));
    db.compact_range_cf(&log, Some(range.0), Some(range.1));
    let size = |name: &str| {
        let value = db.property_int_value_cf(&log, name);
        value.map(Option::unwrap_or_default)
    };
    let all = size("rocksdb.live-blob-file-size")?;
    let garbage = size("rocksdb.live-blob-file-garbage-size")?;
    // Moved payloads exist twice for a while.
    let has_space =
        DiskSpace::at(db.path()).is_ok_and(|space| space.free / 2 > all.saturating_sub(garbage));
    let is_worth_it = garbage >= GARBAGE_BYTES_MIN && garbage >= all / GARBAGE_FRACTION;
    let unreadable_payload = (is_worth_it && has_space)
        .then(|| unreadable_payload(db))
        .flatten();
    if let Some(reason) = &unreadable_payload {
        tracing::warn!(
            reason,
            "a payload can't be read, the space of dropped groups is reclaimed after its repair"
        );
    }
    let moved = is_worth_it && has_space && unreadable_payload.is_none();
    if moved {
        let collect = |on: &str| {
            let age = ("blob_garbage_collection_age_cutoff", "1.0");
            db.set_options_cf(&log, &[("enable_blob_garbage_collection", on), age])
        };
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        collect("true")?;
        db.compact_range_cf_opt(&log, None::<&[u8]>, None::<&[u8]>, &options);
        collect("false")?;
    }
    tracing::info!(
        groups_first = first.0,
        groups_last = last.0,
        dropped_bytes = dropped.bytes,
        garbage_bytes = garbage,
        blob_bytes = all,
        moved,
        "reclaimed the space of dropped groups"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use crate::{EngineOptions, options};

    const EACH: usize = 1 << 20;

    fn blob_files(db: &DB) -> Vec<PathBuf> {
        let files = fs::read_dir(db.path()).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        let mut blobs: Vec<_> = paths
            .filter(|path| path.extension().is_some_and(|kind| kind == "blob"))
            .collect();
        blobs.sort();
        blobs
    }

    #[test]
    fn a_damaged_payload_is_not_moved_and_the_database_still_takes_writes() {
        let folder = tempfile::tempdir().unwrap();
        let sizes = EngineOptions::default();
        let mut database = options::database(&sizes);
        database.create_if_missing(true);
        let families = options::families(&sizes).descriptors(false);
        let db = DB::open_cf_descriptors(&database, folder.path(), families).unwrap();
        let log = db.cf_handle(keys::LOG).unwrap();
        // As versions without a journal wrote payloads.
        let blobs = [
            ("enable_blob_files", "true"),
            ("blob_file_size", "16777216"),
        ];
        db.set_options_cf(&log, &blobs).unwrap();
        let (kept, gone) = (GroupId(1), GroupId(2));
        let put = |group: GroupId, index: u64| {
            let payload = vec![group.0 as u8; EACH];
            db.put_cf(&log, keys::entry_bound(group, index), payload)
        };
        (0..3).for_each(|index| put(kept, index).unwrap());
        (0..12).for_each(|index| put(gone, index).unwrap());
        db.flush_cf(&log).unwrap();
        let shared = &blob_files(&db)[0];
        let mut bytes = fs::read(shared).unwrap();
        let payload = bytes.windows(64).position(|window| window == [1; 64]);
        bytes[payload.unwrap() + EACH / 2] ^= 4;
        fs::write(shared, &bytes).unwrap();

        let (from, to) = (keys::entry_bound(gone, 0), keys::entries_end(gone));
        db.delete_range_cf(&log, from, to).unwrap();
        let mut dropped = Dropped::default();
        dropped.add(gone, 12 * EACH as u64);
        reclaim_dropped(&db, &dropped).unwrap();
        assert!(shared.exists(), "what is sound in it is still there");
        // The same entry from another replica.
        put(kept, 0).expect("the database takes writes");
        db.flush_cf(&log).unwrap();
        reclaim_dropped(&db, &dropped).unwrap();
        assert!(!shared.exists(), "all that is live was moved");
        let found = db.get_cf(&log, keys::entry_bound(kept, 2)).unwrap();
        assert_eq!(found.unwrap(), vec![1; EACH]);
    }
}
