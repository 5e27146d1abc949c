//! Returns the space of deleted keys in RocksDB's tables to the file system. The reclaimer runs on
//! its own thread.
//!
//! A deletion only writes a tombstone. The reclaimer finds the gaps between the live keys, and
//! queries RocksDB for the table bytes in those gaps. It compacts the gaps when the space freed
//! justifies the bytes rewritten. It keeps no list of deletions, so a restart loses no work. A
//! compaction never drops a live key, so a stale gap is harmless.
//!
//! The packed part of a log is treated as a gap too, with an allowance for the keys of its packs.
//!
//! The reclaimer also suspends RocksDB's own compactions while the disk has no space for them.

use std::time::{Duration, Instant};

use rocksdb::{ColumnFamilyRef, DB, Error, Range, ReadOptions};

use crate::background::table_eraser::TableEraser;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::fatal::AbortOnPanic;
use crate::index::change::Garbage;
use crate::index::keys;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, io_error};
use crate::index::{TABLE_BYTES, families, property};
use crate::legacy::blob_garbage::{self, blob_bytes};
use crate::limits::PACKED_KEY_BYTES_MAX;
use crate::planted_bugs::SPARE_FILES_COUNT_AS_FREE;
use crate::space::ledger::{Ledger, Pressure};

/// Column families, each with the length of the key prefix within which deletions go in key order.
const FAMILIES: [(&str, usize); 3] = [(keys::LOG, 8), (keys::STATE, 8), (keys::RUNS, 16)];
/// Sorts after every key.
const KEYS_END: [u8; 25] = [u8::MAX; 25];
/// Without disk pressure, blob files are reclaimed only when deletions may free this many bytes.
const BLOB_BYTES_MIN: u64 = 16 << 20;
/// RocksDB approximates the size of a range in whole blocks.
const BLOCK_BYTES: u64 = 16 << 10;
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum pause, so that a scan that waited for a hung disk does not suspend the reclaimer long
/// after the disk has recovered.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Within these limits, the pause after a survey is this multiple of its duration.
const SURVEY_PAUSE_RATIO: u32 = 10;

/// A key range with few or no live keys.
struct Gap {
    family: &'static str,
    from: Vec<u8>,
    to: Vec<u8>,
    /// An upper bound for the bytes of its live keys.
    live_bytes: u64,
    /// The dead bytes in the range.
    bytes: u64,
}

/// The state of the reclaimer between its steps.
#[derive(Default)]
pub(crate) struct Reclaimer {
    /// Whether RocksDB starts compactions.
    compacts: bool,
    /// Number of column families to which `compacts` was applied. Zero means that they still have
    /// their initial options.
    families: usize,
    /// Deletions since the last survey.
    unsurveyed: Garbage,
    /// Deletions since blob files were last reclaimed.
    blob_garbage: Garbage,
    /// The pressure at the last survey. If `None`, the next step runs a survey.
    surveyed_at: Option<Pressure>,
    /// Whether producers were refused at the last check for a survey.
    was_refusing: bool,
    /// Gaps to compact, the largest last.
    plan: Vec<Gap>,
    /// Whether the plan targets blob files, whose bytes are not included in a gap's size.
    is_for_blobs: bool,
}

impl Reclaimer {
    /// `compacts` is whether the database was opened with automatic compactions.
    pub(crate) fn new(compacts: bool) -> Reclaimer {
        Reclaimer {
            compacts,
            ..Reclaimer::default()
        }
    }

    /// Whether RocksDB may start compactions.
    #[cfg(test)]
    pub(crate) fn compacts(&self) -> bool {
        self.compacts
    }

    pub(crate) fn run(mut self, shared: &Shared) {
        let _guard = AbortOnPanic;
        let (mut deadline, mut pause) = (Some(Instant::now()), PAUSE);
        let mut eraser = TableEraser::default();
        while shared.housekeeper.wait_for_garbage(deadline, pause) {
            let (began, mut surveying) = (Instant::now(), None);
            while !shared.housekeeper.is_closing() {
                let step = self.step(shared);
                surveying.get_or_insert(began.elapsed());
                let has_work = shared
                    .failures
                    .check_part("compacting the index", step, |more| !more);
                if has_work.is_none() {
                    // The failed survey has consumed the deletions that made it due.
                    self.surveyed_at = None;
                }
                if has_work != Some(true) {
                    break;
                }
            }
            let erasing = eraser.run(shared);
            // Another process can free or use disk space at any time.
            let is_waiting = !self.compacts || self.surveyed_at != Some(Pressure::None);
            deadline = (is_waiting || erasing.is_some()).then_some(began);
            let after_survey = surveying.unwrap_or_default() * SURVEY_PAUSE_RATIO;
            pause = erasing.unwrap_or(after_survey).clamp(PAUSE, PAUSE_MAX);
        }
    }

    /// Surveys the tables or compacts one gap. Returns whether work is left.
    pub(crate) fn step(&mut self, shared: &Shared) -> Result<bool, StorageError> {
        let db = &shared.index.db;
        let failed = |error| io_error(db.path(), "compacting the index", error);
        let measured =
            (shared.measure_space()).and_then(|it| Ok((it, shared.device.space()?.free)));
        let (pressure, free) = measured.map_err(|source| StorageError::Io {
            operation: "measuring disk space",
            source,
        })?;
        let table_bytes = shared.index.table_bytes();
        let has_space = |live_bytes| {
            free >= shared.sizes.compaction_bytes(live_bytes)
                || SPARE_FILES_COUNT_AS_FREE.is_planted()
        };
        self.allow_compactions(shared, has_space(table_bytes))
            .map_err(failed)?;
        let Some(gap) = self.plan.pop() else {
            self.survey_if_due(shared, pressure).map_err(failed)?;
            return Ok(!self.plan.is_empty());
        };
        if let Some(family) = db.cf_handle(gap.family) {
            // The compaction of another gap may have covered this gap.
            let bytes = approximate_bytes(db, &family, std::slice::from_ref(&gap))[0];
            let planned: u64 = self.plan.iter().map(|gap| gap.bytes).sum();
            if !has_space(table_bytes.saturating_sub(bytes + planned)) {
                self.plan.clear();
            } else if bytes > 0 || self.is_for_blobs && gap.family == keys::LOG {
                db.compact_range_cf(&family, Some(&gap.from), Some(&gap.to));
            }
        }
        if self.plan.is_empty()
            && std::mem::take(&mut self.is_for_blobs)
            && std::mem::take(&mut self.blob_garbage).has_drop
        {
            blob_garbage::collect(db, shared.ledger.space().free).map_err(failed)?;
        }
        Ok(!self.plan.is_empty())
    }

    fn allow_compactions(&mut self, shared: &Shared, compacts: bool) -> Result<(), Error> {
        let db = &shared.index.db;
        let families = families(db);
        // A new column family gets the options with which the database was opened.
        if compacts == self.compacts && [0, families.len()].contains(&self.families) {
            return Ok(());
        }
        let disabled = (!compacts || shared.sizes.is_stepped).to_string();
        let options = [("disable_auto_compactions", disabled.as_str())];
        // RocksDB applies the option even if it cannot save its options file on a full disk.
        let results: Vec<_> = (families.iter())
            .map(|family| db.set_options_cf(family, &options))
            .collect();
        if compacts && !self.compacts {
            // Survey again, because gaps may have been skipped for lack of space.
            self.surveyed_at = None;
        }
        (self.compacts, self.families) = (compacts, families.len());
        results.into_iter().collect()
    }

    fn survey_if_due(&mut self, shared: &Shared, pressure: Pressure) -> Result<(), Error> {
        let (db, table) = (&shared.index.db, shared.sizes.table_bytes);
        let garbage = shared.housekeeper.take_garbage();
        self.unsurveyed.add(garbage);
        self.blob_garbage.add(garbage);
        let (bytes_min, _) = thresholds(table, pressure);
        let blob_bytes_min = match pressure {
            Pressure::None => BLOB_BYTES_MIN.max(4 * shared.index.table_bytes()),
            Pressure::Tight | Pressure::Critical => 1,
        };
        self.is_for_blobs = blob_bytes(db) > 0
            && (self.blob_garbage.payload_bytes >= blob_bytes_min || self.blob_garbage.has_drop);
        // Refusing producers lowers the thresholds, although the pressure is already critical.
        let is_refusing = shared.ledger.refuses_producers();
        let was_refusing = std::mem::replace(&mut self.was_refusing, is_refusing);
        let has_risen =
            self.surveyed_at.replace(pressure) < Some(pressure) || is_refusing && !was_refusing;
        if self.unsurveyed.table_bytes < bytes_min && !has_risen && !self.is_for_blobs {
            return Ok(());
        }
        self.unsurveyed = Garbage::default();
        for (name, prefix_bytes) in FAMILIES {
            let Some(family) = db.cf_handle(name) else {
                continue;
            };
            let mut gaps = gaps(shared, &family, name, prefix_bytes)?;
            if !self.is_for_blobs || name != keys::LOG {
                let family_bytes = property(db, &family, TABLE_BYTES);
                retain_worthwhile(&mut gaps, family_bytes, table, pressure, &shared.ledger);
            }
            self.plan.append(&mut gaps);
        }
        self.plan.sort_by_key(|gap| gap.bytes);
        Ok(())
    }
}

/// Returns the minimum dead bytes for a compaction, and the maximum bytes rewritten per dead byte.
fn thresholds(table: u64, pressure: Pressure) -> (u64, u64) {
    match pressure {
        Pressure::None => (table / 4, 2),
        Pressure::Tight => (table / 16, 4),
        Pressure::Critical => (table / 64, 32),
    }
}

/// Keeps the gaps of a column family that are worth compacting. `table` is the size of a table.
fn retain_worthwhile(
    gaps: &mut Vec<Gap>,
    family_bytes: u64,
    table: u64,
    pressure: Pressure,
    ledger: &Ledger,
) {
    let (bytes_min, fraction) = thresholds(table, pressure);
    gaps.retain(|gap| gap.bytes > 0);
    let dead: u64 = gaps.iter().map(|gap| gap.bytes).sum();
    // A compaction rewrites level 0, the base level, and the tables at both ends of each gap.
    let touched = (dead + (8 + 2 * gaps.len() as u64) * table).min(family_bytes);
    // On a large disk, a small part of every table can be many times the reserve.
    let is_needed = pressure == Pressure::Critical
        && ledger.refuses_producers()
        && dead >= ledger.default_reserve() / 4;
    if !is_needed && (dead < bytes_min || dead * fraction < touched) {
        gaps.retain(|gap| gap.bytes >= 4 * table);
    }
}

/// The gaps before the first live key of each prefix, and after the last prefix.
fn gaps(
    shared: &Shared,
    family: &ColumnFamilyRef<'_>,
    name: &'static str,
    prefix_bytes: usize,
) -> Result<Vec<Gap>, Error> {
    let (db, mut options) = (&shared.index.db, ReadOptions::default());
    options.fill_cache(false);
    let mut iterator = db.raw_iterator_cf_opt(family, options);
    let (mut gaps, mut from) = (Vec::new(), vec![0]);
    loop {
        iterator.seek(&from);
        iterator.status()?;
        let key = iterator.key();
        gaps.push(Gap {
            family: name,
            from,
            to: key.unwrap_or(&KEYS_END).to_vec(),
            live_bytes: 0,
            bytes: 0,
        });
        let first_of_log = iterator.item().filter(|_| name == keys::LOG);
        gaps.extend(first_of_log.and_then(|(key, value)| packed_part(shared, key, value)));
        let Some(prefix) = key.and_then(|key| key.get(..prefix_bytes)) else {
            break;
        };
        from = [prefix, &KEYS_END].concat();
    }
    gaps.retain(|gap| gap.from < gap.to);
    let bytes = approximate_bytes(db, family, &gaps);
    (gaps.iter_mut().zip(bytes)).for_each(|(gap, bytes)| gap.bytes = bytes);
    Ok(gaps)
}

/// Returns the packed prefix of a log as a gap. `key` and `value` are the log's first record.
fn packed_part(shared: &Shared, key: &[u8], value: &[u8]) -> Option<Gap> {
    // An entry in a blob file keeps its key, however small it is.
    let group = keys::group_of(key).filter(|_| blob_bytes(&shared.index.db) == 0)?;
    let cursor = Reader::new(&shared.index).pack_cursor(group).ok()??;
    let first = Piece::decode(group, key, value).ok()?;
    let small_pieces =
        cursor.position.saturating_sub(first.end()) / shared.sizes.small_piece_bytes() as u64;
    Some(Gap {
        family: keys::LOG,
        from: key.to_vec(),
        to: keys::entry_bound(group, cursor.index).to_vec(),
        live_bytes: small_pieces * PACKED_KEY_BYTES_MAX
            + BLOCK_BYTES.min(shared.sizes.table_bytes / 4),
        bytes: 0,
    })
}

/// The dead bytes of each gap.
fn approximate_bytes(db: &DB, family: &ColumnFamilyRef<'_>, gaps: &[Gap]) -> Vec<u64> {
    let ranges: Vec<_> = gaps
        .iter()
        .map(|gap| Range::new(&gap.from, &gap.to))
        .collect();
    let bytes = db.get_approximate_sizes_cf(family, &ranges).into_iter();
    (bytes
        .zip(gaps)
        .map(|(bytes, gap)| bytes.saturating_sub(gap.live_bytes)))
    .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::engine::{EngineOptions, Parts};
    use crate::group_id::GroupId;
    use crate::journal::FileSystem;
    use crate::limits::TABLE_BYTES_MAX;
    use crate::log::{Entry, Write};
    use crate::space::disk_space::DiskSpace;
    use crate::space::sizes::Sizes;

    /// How many of `count` gaps of 3 MiB are compacted on a 1 TiB disk, whose reserve is 1 GiB.
    fn compacted(count: usize, free: u64) -> usize {
        let (ledger, total) = (Ledger::new(None), 1 << 40);
        ledger.measure(|| Ok(DiskSpace { total, free })).unwrap();
        let pressure = ledger.pressure();
        assert_eq!(pressure, Pressure::Critical);
        let gap = |_| Gap {
            family: keys::LOG,
            from: Vec::new(),
            to: Vec::new(),
            live_bytes: 0,
            bytes: 3 << 20,
        };
        let mut gaps: Vec<Gap> = (0..count).map(gap).collect();
        retain_worthwhile(&mut gaps, total / 2, TABLE_BYTES_MAX, pressure, &ledger);
        gaps.len()
    }

    #[test]
    fn small_deletions_in_many_partitions_are_compacted_on_a_full_disk() {
        assert_eq!(compacted(1_000, 1_000 << 20), 1_000);
        assert_eq!(compacted(1_000, 1_400 << 20), 0, "producers are served");
        assert_eq!(compacted(10, 1_000 << 20), 0, "too little would be freed");
    }

    #[test]
    fn keys_deleted_earlier_are_compacted_when_producers_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let device = Arc::new(FileSystem(directory.path().to_owned()));
        let options = EngineOptions::default();
        let sizes = Sizes::of(1 << 40, options.write_buffer_bytes);
        let Parts {
            shared,
            mut committer,
            mut indexer,
            mut reclaimer,
            ..
        } = Parts::open(directory.path(), device, sizes, &options).unwrap();
        let group = shared.group(GroupId(1)).unwrap();
        let mut commit = |write: Write| {
            shared.submit(&group, write, None).unwrap();
            while committer.step(&shared).unwrap() | indexer.step(&shared).unwrap() {}
        };
        let payload = Bytes::from(vec![0_u8; 400]);
        let entry = |index| Entry::of(index, 1, payload.clone());
        commit(Write::Append((0..1_000).map(entry).collect()));
        shared.index.flush().unwrap();
        commit(Write::Purge {
            index: 499,
            term: 1,
        });

        // The ledger gets a reserve of 50,000 bytes, so the deleted keys total several reserves.
        let mut plans_compaction = |free: u64| {
            let total = 1_000_000;
            let measured = shared.ledger.measure(|| Ok(DiskSpace { total, free }));
            measured.unwrap();
            let pressure = shared.ledger.pressure();
            assert_eq!(pressure, Pressure::Critical);
            reclaimer.survey_if_due(&shared, pressure).unwrap();
            !std::mem::take(&mut reclaimer.plan).is_empty()
        };
        assert!(!plans_compaction(70_000), "producers are served");
        assert!(plans_compaction(40_000));
        assert!(!plans_compaction(40_000), "no new survey is due");
    }
}
