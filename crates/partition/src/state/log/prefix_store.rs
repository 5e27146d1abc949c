//! Persists which compacted prefixes this replica has.
//!
//! A compaction round writes the *next* prefix. It becomes the *current* prefix once a majority of
//! the replicas has an identical one. A replica that lacks a prefix copies it from another replica,
//! as its next prefix.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use drave_protocol::batches::Batches;
use drave_raft::{FormatError, codec};
use drave_storage::{RunRecord, Write};

use super::keys::{self, Keys};
use super::position::{Offset, Position};
use super::prefix::Prefix;
use super::prefix_writer::{
    PrefixBuilder, PrefixWriter, delete_leftovers, delete_run, write_durably,
};
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};

const CONFIRMED_VERSION: u8 = 1;
const START_VERSION: u8 = 1;

/// Value of [`keys::CONFIRMED_PREFIX`] for a prefix.
fn confirmation(prefix: &Prefix) -> Bytes {
    codec::encode_fixed(CONFIRMED_VERSION, &(prefix.round, prefix.digest))
}

/// The key-value update that stores or deletes a prefix's description.
fn pair(key: &'static [u8], prefix: Option<&Prefix>) -> (Bytes, Option<Bytes>) {
    (Bytes::from_static(key), prefix.map(Prefix::encode))
}

impl<R: RaftLog> PartitionLog<R> {
    /// Loads the stored prefixes after a restart. Returns the next prefix if complete. Blocks.
    pub(crate) fn open_prefix(&self) -> Result<Option<Prefix>, ReadError> {
        let prefix = self.stored_prefix(keys::PREFIX)?.unwrap_or_default();
        let mut next = self.stored_prefix(keys::NEXT_PREFIX)?;
        let copied = self.stored_prefix(keys::COPIED_PREFIX)?;
        if let Some(stored) = self.raft.store().get(keys::PREFIX_START)? {
            let start: i64 = codec::decode_fixed(START_VERSION, &stored)?;
            self.prefix_start.store(start, Ordering::SeqCst);
        }
        self.prefix.store(Arc::new(prefix));
        if let Some(complete) = &next
            && self.has_to_adopt(complete)?
        {
            self.replace_prefix(Arc::new(complete.clone()))?;
            next = None;
        }
        let prefix = self.prefix();
        let used = [Some(&*prefix), next.as_ref(), copied.as_ref()];
        let used = used.map(|used| used.map(|used| used.round));
        let store = self.raft.store();
        for run in store.runs()? {
            if !used.contains(&Some(run)) {
                delete_run(store, run);
            }
        }
        Ok(next)
    }

    fn stored_prefix(&self, key: &[u8]) -> Result<Option<Prefix>, ReadError> {
        let stored = self.raft.store().get(key)?;
        Ok(stored.map(|bytes| Prefix::decode(&bytes)).transpose()?)
    }

    /// Whether `next` must replace the prefix without waiting for the log to confirm it: an
    /// installed checkpoint has left a gap before the Raft log, and `next` fills it. Retention
    /// leaves such a gap too, so `next` must be known to be confirmed. Blocks.
    pub(crate) fn has_to_adopt(&self, next: &Prefix) -> Result<bool, ReadError> {
        let store = self.raft.store();
        let first = store.state().first_index();
        let fills_gap = self.prefix.load().end.index.0 < first && next.end.index.0 >= first;
        Ok(fills_gap && store.get(keys::CONFIRMED_PREFIX)? == Some(confirmation(next)))
    }

    /// Returns the partial or complete copy of another replica's prefix, if there is one. Blocks.
    pub(crate) fn stored_copy(&self) -> Result<Option<Prefix>, ReadError> {
        let confirmed = self.raft.store().get(keys::CONFIRMED_PREFIX)?;
        let next = self.stored_prefix(keys::NEXT_PREFIX)?;
        let complete = next.filter(|next| confirmed == Some(confirmation(next)));
        Ok(complete.or(self.stored_prefix(keys::COPIED_PREFIX)?))
    }

    /// Records that another replica serves `prefix`, so a majority has confirmed it. Blocks.
    pub(crate) fn store_confirmed(&self, prefix: &Prefix) -> Result<(), ReadError> {
        let key = Bytes::from_static(keys::CONFIRMED_PREFIX);
        let pairs = vec![(key, Some(confirmation(prefix)))];
        write_durably(self.raft.store(), Write::Keys(pairs))
    }

    /// Whether the prefix covers all entries up to and including `index`.
    pub(crate) fn has_prefix_to(&self, index: u64) -> bool {
        self.prefix.load().end.index.0 > index
    }

    /// Begins to write the prefix of a round, which ends before `end` and is trimmed to `start`.
    /// Discards an unfinished copy, which may be of the same round. Blocks.
    pub(crate) fn begin_prefix(
        &self,
        round: u64,
        end: Position,
        start: Offset,
    ) -> Result<PrefixWriter<'_>, ReadError> {
        self.discard_copy()?;
        PrefixWriter::new(self.raft.store(), PrefixBuilder::new(round, end), start)
    }

    /// Deletes an incomplete or corrupt copy, if there is one. Blocks.
    pub(crate) fn discard_copy(&self) -> Result<(), ReadError> {
        let store = self.raft.store();
        if let Some(copied) = self.stored_prefix(keys::COPIED_PREFIX)? {
            let pairs = vec![pair(keys::COPIED_PREFIX, None)];
            write_durably(store, Write::Keys(pairs))?;
            delete_run(store, copied.round);
        }
        Ok(())
    }

    /// Stores that the next prefix is complete. Blocks.
    pub(crate) fn store_next_prefix(&self, next: &Prefix) -> Result<(), ReadError> {
        let pairs = vec![
            pair(keys::NEXT_PREFIX, Some(next)),
            pair(keys::COPIED_PREFIX, None),
        ];
        write_durably(self.raft.store(), Write::Keys(pairs))
    }

    /// Returns the position at which an interrupted copy of `theirs` resumes. Deletes a partial
    /// copy of any other prefix, whose space the new copy may need to reserve. Blocks.
    pub(crate) fn interrupted_copy(&self, theirs: &Prefix) -> Result<Option<u64>, ReadError> {
        // Equal digests are not enough: another version may compress the batches differently.
        if self.stored_prefix(keys::COPIED_PREFIX)?.as_ref() != Some(theirs) {
            self.discard_copy()?;
            return Ok(None);
        }
        let last = (self.raft.store()).run_position(theirs.round, i64::MAX as u64)?;
        Ok(Some(last.map_or(0, |last| last + 1)))
    }

    /// Begins to copy another replica's prefix. Deletes the next prefix and any other copy. Blocks.
    pub(crate) fn begin_copy(&self, theirs: &Prefix) -> Result<(), ReadError> {
        let store = self.raft.store();
        self.discard_copy()?;
        // Delete the key first: a crash must not leave a next prefix without its batches.
        if let Some(next) = self.stored_prefix(keys::NEXT_PREFIX)? {
            write_durably(store, Write::Keys(vec![pair(keys::NEXT_PREFIX, None)]))?;
            delete_run(store, next.round);
        }
        delete_leftovers(store, theirs.round)?;
        let pairs = vec![pair(keys::COPIED_PREFIX, Some(theirs))];
        write_durably(store, Write::Keys(pairs))
    }

    /// Validates batches and appends them to a copy. Blocks.
    pub(crate) fn add_to_copy(&self, run: u64, records: Vec<RunRecord>) -> Result<(), ReadError> {
        let sound = records.iter().all(|record| {
            let mut batches = Batches::of(&record.bytes);
            let batch = batches.next().filter(|batch| {
                batch.bytes.len() == record.bytes.len()
                    && batch.base_offset() == record.position as i64
            });
            batch.is_some_and(|batch| batch.has_valid_checksum())
        });
        let ascend = records.is_sorted_by(|a, b| a.position < b.position);
        if !sound || !ascend {
            let reason = "corrupt or unordered batches in a copy of a compacted log";
            return Err(FormatError::Malformed(reason.to_owned()).into());
        }
        write_durably(self.raft.store(), Write::Run { run, records })
    }

    /// Replaces the prefix, and removes the rounds up to the new prefix. The caller deletes the old
    /// prefix with [`PartitionLog::delete_prefix`] once it has no readers. Blocks.
    pub(crate) fn replace_prefix(&self, next: Arc<Prefix>) -> Result<(), ReadError> {
        let (from, to) = (keys::round_key(0), keys::round_key(next.round + 1));
        let rounds = self.raft.keys(&from, &to, usize::MAX)?;
        let mut pairs: Keys = rounds.into_iter().map(|(key, _)| (key, None)).collect();
        pairs.push(pair(keys::PREFIX, Some(&next)));
        pairs.push(pair(keys::NEXT_PREFIX, None));
        // A restore from backups can undo a deletion, so the log start offset may never reach the
        // offset to which the former prefix was trimmed.
        let clears_start = self.prefix_start() > 0 && !self.is_trimmed(&next)?;
        if clears_start {
            pairs.push((Bytes::from_static(keys::PREFIX_START), None));
        }
        write_durably(self.raft.store(), Write::Keys(pairs))?;
        if clears_start {
            self.prefix_start.store(0, Ordering::SeqCst);
        }
        self.prefix.store(next);
        Ok(())
    }

    /// Whether the store lacks the first batch of `prefix`. Blocks.
    fn is_trimmed(&self, prefix: &Prefix) -> Result<bool, ReadError> {
        let Some(first) = prefix.points.first() else {
            return Ok(false);
        };
        let (store, position) = (self.raft.store(), first.base_offset.0 as u64);
        Ok(store.run_position(prefix.round, position)?.is_none())
    }

    /// Adds the values of the current prefix to the next one: see
    /// [`drave_base::planted_bugs::MIX_ROUNDS`]. Blocks.
    pub(crate) fn mix_rounds(&self, next: &Prefix) -> Result<(), ReadError> {
        let store = self.raft.store();
        let mut records = store.read_run(self.prefix.load().round, 0, usize::MAX)?;
        // Batches with tombstones have a delete horizon.
        records.retain(|record| {
            let mut batches = Batches::of(&record.bytes);
            batches.all(|batch| batch.delete_horizon().is_none())
        });
        let run = next.round;
        write_durably(store, Write::Run { run, records })
    }

    /// Deletes the batches of the prefix that are before a committed log start offset. This replica
    /// may not have applied that offset yet. Blocks.
    pub(crate) fn trim_prefix(&self, start_offset: i64) -> Result<(), ReadError> {
        let (store, prefix) = (self.raft.store(), self.prefix());
        let run = prefix.round;
        // The check of a copy needs the last batch that begins at or before the log start offset.
        let before = match start_offset {
            _ if !prefix.covers(Offset(start_offset)) => u64::MAX,
            ..=0 => 0,
            _ => store.run_position(run, start_offset as u64)?.unwrap_or(0),
        };
        if run > 0 && before > 0 && store.run_position(run, before - 1)?.is_some() {
            // Record the trim first, so that the gap is never mistaken for compacted records.
            self.prefix_start.fetch_max(start_offset, Ordering::SeqCst);
            let key = Bytes::from_static(keys::PREFIX_START);
            let value = codec::encode_fixed(START_VERSION, &self.prefix_start());
            store.submit(Write::Keys(vec![(key, Some(value))]), None);
            store.submit(Write::TrimRun { run, before }, None);
        }
        Ok(())
    }

    /// The offset before which the prefix is trimmed.
    pub(crate) fn prefix_start(&self) -> i64 {
        self.prefix_start.load(Ordering::SeqCst)
    }

    /// Fails if a trim has deleted batches of `prefix` from `offset` on. Call it after the read.
    pub(crate) fn check_untrimmed(&self, prefix: &Prefix, offset: Offset) -> Result<(), ReadError> {
        if prefix.covers(offset) && offset.0 < self.prefix_start() {
            let index = prefix.end.index.0;
            return Err(ReadError::Missing { index });
        }
        Ok(())
    }

    pub(crate) fn delete_prefix(&self, former: &Prefix) {
        if former.round > 0 {
            delete_run(self.raft.store(), former.round);
        }
    }

    /// Deletes the partial output of an interrupted round.
    pub(crate) fn delete_next_run(&self, round: u64) {
        delete_run(self.raft.store(), round);
    }

    /// Returns the stored input of a round. Blocks.
    pub(crate) fn ordered_round(&self, round: u64) -> Result<Option<Bytes>, ReadError> {
        let (from, to) = (keys::round_key(round), keys::round_key(round + 1));
        let found = self.raft.keys(&from, &to, 1)?;
        Ok(found.into_iter().next().map(|(_, value)| value))
    }
}
