//! A [`Change`] is a queued write. This module converts it to journal payloads and database
//! records.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ColumnFamilyRef, DB, WriteBatch};

use crate::engine::group_log::{GroupLog, Inner};
use crate::erasure::Scope;
use crate::group_id::GroupId;
use crate::group_state::Effects;
use crate::index::checkpoint_list::{self, Corrections};
use crate::index::keys::{self, EntryKey, Kind, RunRange};
use crate::index::repair::{Repair, Split};
use crate::index::run_table::RunTable;
use crate::journal::{Content, Place, Record};
use crate::legacy::blob_garbage::blob_bytes;
use crate::limits::PLACED_BYTES_MIN;
use crate::log::Write;
use crate::pack::extent::Encoded;
use crate::pack::{Pack, PackCursor};
use crate::planted_bugs::{
    DELETE_KEYS_INCLUDES_END, FORGET_SURVIVORS, HOLD_ONLY_LAST_ENTRY, TRIM_INCLUDES_END,
};

/// An estimate of the garbage that deletions have left in the database's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Garbage {
    /// Upper bound on the garbage bytes in SST files.
    pub(crate) table_bytes: u64,
    /// Bytes of payloads, which are in blob files if a version without a journal wrote them.
    pub(crate) payload_bytes: u64,
    /// A group was dropped.
    pub(crate) has_drop: bool,
}

impl Garbage {
    pub(crate) fn add(&mut self, more: Garbage) {
        self.table_bytes = self.table_bytes.saturating_add(more.table_bytes);
        self.payload_bytes = self.payload_bytes.saturating_add(more.payload_bytes);
        self.has_drop |= more.has_drop;
    }
}

/// A change to the packs of a log.
pub(crate) enum PackChange {
    /// Replaces the keys of its entries with a pack that is durable in a pack segment.
    New {
        pack: Pack,
        /// The bytes per segment that these keys referred to.
        displaced: Vec<(u32, u64)>,
    },
    /// Writes a pack again, in the journal record.
    Moved(Encoded),
    /// Refers to the copy of a pack that is durable in a pack segment.
    CopiedPack(Pack),
    /// Refers to the copy of a single payload that is durable in a pack segment.
    CopiedEntry(EntryKey, Place),
    Split(Split),
    /// Sets or deletes the packer's progress.
    Cursor(Option<PackCursor>),
}

/// The stored data that a truncation or a repair depends on, read before the write takes effect.
pub(crate) struct Preread {
    pub(crate) rewrites: u64,
    pub(crate) purged: Option<(u64, u64)>,
    /// Byte position of the end of the log. For a truncation, this is the end after truncating.
    pub(crate) end: u64,
    pub(crate) repairs: Vec<Repair>,
    pub(crate) packs: Vec<PackChange>,
}

impl Preread {
    /// Whether no entry was rewritten or purged since the read began.
    pub(crate) fn is_current(&self, inner: &Inner) -> bool {
        (self.rewrites, self.purged) == (inner.rewrites, inner.state.purged)
    }
}

/// A write that is applied in memory and queued for the database.
pub(crate) struct Change {
    pub(crate) group: Arc<GroupLog>,
    pub(crate) write: Write,
    pub(crate) effects: Effects,
    /// Entries that a repair writes again.
    pub(crate) repairs: Vec<Repair>,
    pub(crate) packs: Vec<PackChange>,
    /// Whether this is a background job's change that only relocates existing entries.
    pub(crate) is_move: bool,
    /// The deleted entries may fill whole tables.
    pub(crate) empties_tables: bool,
    /// Byte position of the end of the log before this write.
    pub(crate) end: u64,
    pub(crate) garbage: Garbage,
    pub(crate) submission: u64,
    /// Records of a run that go into the database as a table.
    pub(crate) table: Option<RunTable>,
    /// Corrections of checkpoint markers, which are applied before the write.
    pub(crate) marker_corrections: Option<Box<Corrections>>,
}

impl Change {
    /// Whether this write adds or deletes database files. No later write may be applied before the
    /// files have changed.
    pub(crate) fn changes_files(&self) -> bool {
        self.table.is_some() || self.empties_tables || self.runs_removed().is_some()
    }

    /// Ingests the change's table, and deletes the tables that hold only keys which the change
    /// deletes. Unlike a compaction, this needs no free space.
    ///
    /// `DeleteFilesInRange` includes its end key, unlike `DeleteRange`.
    pub(crate) fn change_files(&self, db: &DB) -> Result<(), rocksdb::Error> {
        if let Some(table) = &self.table {
            table.add_to(db)?;
        }
        // RocksDB would not count the blobs of a deleted table as garbage.
        if self.empties_tables && blob_bytes(db) == 0 {
            // A bound is shorter than the key of an entry, so it sorts before that entry.
            let end = self
                .effects
                .entries_removed
                .map_or(u64::MAX, |(_, end)| end);
            let [from, to] = [0, end].map(|index| keys::entry_bound(self.group.id, index));
            db.delete_file_in_range_cf(&Families::of(db).log, from, to)?;
        }
        if let (Some(runs), Some((from, to))) = (db.cf_handle(keys::RUNS), self.runs_removed()) {
            let planted = TRIM_INCLUDES_END.is_planted().then_some(to);
            if let Some(last) = planted
                .or(keys::run_key_before(&to))
                .filter(|last| from <= *last)
            {
                db.delete_file_in_range_cf(&runs, from, last)?;
            }
        }
        Ok(())
    }

    /// The entries and run records that the write deletes, if any.
    pub(crate) fn deleted(&self) -> Option<Scope> {
        let mut scope = Scope::default();
        match self.write {
            Write::Drop => scope = Scope::WHOLE,
            Write::TrimRun { run, before } => scope.runs = (run, 0)..(run, before),
            // The log was empty.
            Write::Purge { .. } if self.garbage.table_bytes == 0 => return None,
            _ => (scope.entries.start, scope.entries.end) = self.effects.entries_removed?,
        }
        Some(scope)
    }

    /// Records of runs that the write deletes.
    pub(crate) fn runs_removed(&self) -> Option<RunRange> {
        let group = self.group.id;
        match self.write {
            Write::TrimRun { run, before } => Some((
                keys::run_record(group, run, 0),
                keys::run_record(group, run, before),
            )),
            Write::Drop => Some((keys::run_record(group, 0, 0), keys::runs_end(group))),
            _ => None,
        }
    }
}

/// The column families, looked up once per batch.
pub(crate) struct Families<'a> {
    log: ColumnFamilyRef<'a>,
    state: ColumnFamilyRef<'a>,
    /// The column family of the runs, which is created with the first run.
    runs: Option<ColumnFamilyRef<'a>>,
}

impl<'a> Families<'a> {
    pub(crate) fn of(db: &'a DB) -> Families<'a> {
        Families {
            log: db
                .cf_handle(keys::LOG)
                .expect("the database was opened with this column family"),
            state: db
                .cf_handle(keys::STATE)
                .expect("the database was opened with this column family"),
            runs: db.cf_handle(keys::RUNS),
        }
    }

    /// Adds a change to the write batch, and the change's payloads to the batch's journal record.
    pub(crate) fn add<'b>(
        &self,
        batch: &mut WriteBatch,
        record: &mut Record<'b>,
        change: &'b Change,
    ) {
        let group = change.group.id;
        if let Some(corrections) = &change.marker_corrections {
            corrections.add_to(batch, &self.state, group);
        }
        for pack_change in &change.packs {
            self.add_pack_change(batch, record, group, pack_change);
        }
        match &change.write {
            Write::Append(entries) => {
                let mut end = change.end;
                for entry in entries {
                    end += entry.payload.len() as u64;
                    let key = EntryKey::of(group, entry, end);
                    self.add_entry(batch, record, &key, &entry.payload);
                }
            }
            Write::Repair(_) => {
                for repair in &change.repairs {
                    if !change.is_move {
                        // The corrupt entry may have had a different key.
                        let index = repair.key.index;
                        let from = keys::entry_bound(group, index);
                        let to = keys::entry_bound(group, index + 1);
                        batch.delete_range_cf(&self.log, from, to);
                    }
                    self.add_entry(batch, record, &repair.key, &repair.payload);
                }
            }
            Write::Truncate { .. } => {}
            Write::Vote(vote) => {
                batch.put_cf(&self.state, keys::kind_start(group, Kind::Vote), vote);
            }
            Write::Purge { index, term } => {
                if change.effects.entries_removed.is_some() {
                    let value = keys::purged_value(*index, *term);
                    batch.put_cf(&self.state, keys::kind_start(group, Kind::Purged), value);
                    record.add_content(Content::Purged(group, *index));
                }
            }
            Write::Checkpoint {
                checkpoint,
                keys: pairs,
                ..
            } => {
                let key = keys::numbered(group, Kind::Checkpoint, checkpoint.index);
                let value = keys::checkpoint_value(checkpoint.term, &checkpoint.bytes);
                batch.put_cf(&self.state, key, value);
                let marker = keys::numbered(group, Kind::CheckpointMarker, checkpoint.index);
                batch.put_cf(&self.state, marker, []);
                self.add_own(batch, group, pairs);
            }
            Write::Keys(pairs) => self.add_own(batch, group, pairs),
            // RocksDB rejects a range whose end precedes its start.
            Write::DeleteKeys { from, to } if from >= to => {}
            Write::DeleteKeys { from, to } => {
                let [from, mut to] = [from, to].map(|key| keys::own(group, key));
                to.extend(DELETE_KEYS_INCLUDES_END.is_planted().then_some(0));
                batch.delete_range_cf(&self.state, from, to);
            }
            Write::Run { run, records } => {
                let runs = self
                    .runs
                    .as_ref()
                    .expect("the column family is created before the first run");
                for record in records {
                    let key = keys::run_record(group, *run, record.position);
                    batch.put_cf(runs, key, &record.bytes);
                }
            }
            Write::Drop => {
                let (from, to) = (keys::entry_bound(group, 0), keys::entries_end(group));
                batch.delete_range_cf(&self.log, from, to);
                let (from, to) = (keys::state_start(group), keys::state_end(group));
                batch.delete_range_cf(&self.state, from, to);
                record.add_content(Content::Dropped(group));
            }
            Write::TrimRun { .. } => {}
        }
        if let (Some(runs), Some((from, to))) = (&self.runs, change.runs_removed()) {
            batch.delete_range_cf(runs, from, to);
        }
        self.add_effects(batch, change);
    }

    fn add_entry<'b>(
        &self,
        batch: &mut WriteBatch,
        record: &mut Record<'b>,
        key: &EntryKey,
        payload: &'b Bytes,
    ) {
        if payload.len() < PLACED_BYTES_MIN {
            return batch.put_cf(&self.log, key.encode(), payload);
        }
        let place = record.add_payload(key.group, key.index, key.checksum, payload);
        batch.put_cf(&self.log, key.encode_placed(), place.encode());
    }

    fn add_pack_change<'b>(
        &self,
        batch: &mut WriteBatch,
        record: &mut Record<'b>,
        group: GroupId,
        change: &'b PackChange,
    ) {
        // A later slice can have its key at any index of the pack.
        let holds_first = |pack: &Pack| Content::Holds {
            segment: pack.place.segment,
            group,
            index: if HOLD_ONLY_LAST_ENTRY.is_planted() {
                pack.last
            } else {
                pack.first
            },
            bytes: 0,
        };
        let holds_last = |index, Place { segment, bytes, .. }| Content::Holds {
            segment,
            group,
            index,
            bytes,
        };
        // `end_of_pack` relies on the order of the two `Content` items of a pack.
        match change {
            PackChange::New { pack, displaced } => {
                let [from, to] = [pack.first, pack.last + 1].map(|it| keys::entry_bound(group, it));
                batch.delete_range_cf(&self.log, from, to);
                batch.put_cf(&self.log, pack.key(), pack.value());
                record.add_content(holds_first(pack));
                record.add_content(holds_last(pack.last, pack.place));
                for &(segment, bytes) in displaced {
                    record.add_content(Content::Displaced { segment, bytes });
                }
            }
            PackChange::Moved(Encoded { pack, extent }) => {
                let mut pack = *pack;
                pack.place = record.add_payload(group, pack.last, pack.checksum, extent);
                batch.put_cf(&self.log, pack.key(), pack.value());
                record.add_content(holds_first(&pack));
            }
            PackChange::CopiedPack(pack) => {
                batch.put_cf(&self.log, pack.key(), pack.value());
                record.add_content(holds_first(pack));
                record.add_content(holds_last(pack.last, pack.place));
            }
            PackChange::CopiedEntry(key, place) => {
                batch.put_cf(&self.log, key.encode_placed(), place.encode());
                if !FORGET_SURVIVORS.is_planted() {
                    record.add_content(holds_last(key.index, *place));
                }
            }
            PackChange::Split(Split { pack, slices }) => {
                batch.delete_cf(&self.log, pack.key());
                for slice in slices {
                    batch.put_cf(&self.log, slice.key(), slice.value());
                }
            }
            PackChange::Cursor(cursor) => {
                let key = keys::kind_start(group, Kind::PackCursor);
                match cursor {
                    Some(cursor) => batch.put_cf(&self.state, key, cursor.encode()),
                    None => batch.delete_cf(&self.state, key),
                }
            }
        }
    }

    fn add_own(&self, batch: &mut WriteBatch, group: GroupId, pairs: &[(Bytes, Option<Bytes>)]) {
        for (key, value) in pairs {
            let key = keys::own(group, key);
            match value {
                Some(value) => batch.put_cf(&self.state, key, value),
                None => batch.delete_cf(&self.state, key),
            }
        }
    }

    fn add_effects(&self, batch: &mut WriteBatch, change: &Change) {
        let (group, effects) = (change.group.id, &change.effects);
        if let Some((from, to)) = effects.entries_removed {
            // The deleted tables may hold the tombstones of earlier purges.
            let from = if change.empties_tables { 0 } else { from };
            let (from, to) = (keys::entry_bound(group, from), keys::entry_bound(group, to));
            batch.delete_range_cf(&self.log, from, to);
        }
        for term in &effects.terms_removed {
            batch.delete_cf(&self.state, keys::numbered(group, Kind::TermStart, *term));
        }
        for start in &effects.term_starts {
            let key = keys::numbered(group, Kind::TermStart, start.term);
            batch.put_cf(&self.state, key, start.index.to_be_bytes());
        }
        let purged = match change.write {
            Write::Purge { index, .. } => Some(index),
            _ => None,
        };
        checkpoint_list::delete(
            batch,
            &self.state,
            group,
            &effects.checkpoints_removed,
            purged,
        );
    }
}
