//! [`EngineLog`], one log of an engine. It refers to its group directly, without a map look-up.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::Engine;
use crate::block::Block;
use crate::engine::group_log::GroupLog;
use crate::error::StorageError;
use crate::fatal::fatal;
use crate::index::entries::ReadEnd;
use crate::index::keys::{self, Kind};
use crate::index::reader::Reader;
use crate::legacy::blob_files;
use crate::log::{Checkpoint, Completion, Entry, GroupState, Log, RunRecord, WouldBlock, Write};

/// A [`Log`] on disk.
pub(super) struct EngineLog {
    pub(super) engine: Arc<Engine>,
    pub(super) group: Arc<GroupLog>,
}

impl EngineLog {
    /// Returns a reader once all queued writes of this group, except appends, are in the database.
    fn settled_reader(&self) -> Reader<'_> {
        let shared = &self.engine.shared;
        shared.wait_for_state(&self.group);
        Reader::new(&shared.index)
    }

    fn state_record(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine
            .report_corruption(self.settled_reader().state(key))
    }
}

/// Aborts the process if data that a write depends on could not be read or written.
fn or_abort(result: Result<(), StorageError>) {
    if let Err(error) = result {
        fatal("preparing a write", &error);
    }
}

impl Log for EngineLog {
    fn state(&self) -> GroupState {
        self.group.lock().state.clone()
    }

    fn submit(&self, write: Write, completion: Option<Completion>) {
        or_abort(self.engine.shared.submit(&self.group, write, completion));
    }

    fn try_submit(&self, write: Write, completion: Option<Completion>) -> Result<(), WouldBlock> {
        or_abort((self.engine.shared).try_submit(&self.group, write, completion)?);
        Ok(())
    }

    fn read_tail(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let inner = self.group.lock();
        let mut out = Vec::new();
        if from >= to || from >= inner.state.next_index() {
            return Some(out);
        }
        let is_cached = inner.tail.read(from, to, bytes_max, &mut 0, &mut out);
        is_cached.then_some(out)
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        let read = (self.engine.shared).read(&self.group, from, to, bytes_max, ReadEnd::Entry);
        self.engine.report_corruption(read)
    }

    fn read_aligned(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let read = (self.engine.shared).read(&self.group, from, to, bytes_max, ReadEnd::Pack);
        self.engine.report_corruption(read)
    }

    fn read_block(&self, from: u64, to: u64, bytes_max: usize) -> Result<Block, StorageError> {
        match self.engine.shared.block(&self.group, from..to, bytes_max) {
            Some(block) => Ok(block),
            None => Ok(Block::copy_of(&self.read_aligned(from, to, bytes_max)?)),
        }
    }

    fn tagged(&self, from: u64, tag: u8) -> Result<Vec<u64>, StorageError> {
        let (first, mut cached, cached_from) = {
            let inner = self.group.lock();
            let (first, next) = (inner.state.first_index(), inner.state.next_index());
            let cached_from = inner.tail.first_index().unwrap_or(next);
            (first, inner.tail.tagged(from, tag), cached_from)
        };
        let reader = Reader::new(&self.engine.shared.index);
        let stored = reader.tagged(self.group.id, from.max(first)..cached_from, tag);
        let mut tagged = self.engine.report_corruption(stored)?;
        tagged.append(&mut cached);
        Ok(tagged)
    }

    fn checkpoint(&self, index: u64) -> Result<Option<Checkpoint>, StorageError> {
        let group = self.group.id;
        let Some(value) = self.state_record(&keys::numbered(group, Kind::Checkpoint, index))?
        else {
            return Ok(None);
        };
        let Some((term, _)) = keys::decode_checkpoint(&value) else {
            return Err(StorageError::Format {
                group,
                what: "checkpoint",
            });
        };
        Ok(Some(Checkpoint {
            index,
            term,
            bytes: value.slice(8..),
        }))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.state_record(&keys::own(self.group.id, key))
    }

    fn get_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        let found = (self.settled_reader()).own_at_or_before(self.group.id, prefix, key);
        self.engine.report_corruption(found)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let pairs = (self.settled_reader()).own_scan(self.group.id, from, to, count_max);
        self.engine.report_corruption(pairs)
    }

    fn runs(&self) -> Result<Vec<u64>, StorageError> {
        let runs = self.settled_reader().run_numbers(self.group.id);
        self.engine.report_corruption(runs)
    }

    fn run_position(&self, run: u64, position: u64) -> Result<Option<u64>, StorageError> {
        let found = (self.settled_reader()).run_position(self.group.id, run, position);
        self.engine.report_corruption(found)
    }

    fn read_run(
        &self,
        run: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Vec<RunRecord>, StorageError> {
        let records = (self.settled_reader()).run_records(self.group.id, run, position, bytes_max);
        self.engine.report_corruption(records)
    }

    fn file_of(&self, index: u64) -> Option<PathBuf> {
        let store = &self.engine.shared.index;
        let piece = Reader::new(store).piece(self.group.id, index);
        if let Some(place) = piece.ok().flatten().and_then(|piece| piece.place()) {
            return Some(store.segments.get(place.segment)?.path.clone());
        }
        // An earlier version wrote the payload to a blob file.
        let key = keys::entry_bound(self.group.id, index);
        blob_files::find(store.db.path(), &key)
    }

    fn size_on_disk(&self) -> u64 {
        let cached = {
            let inner = self.group.lock();
            inner.start.map(|start| (start, inner.end))
        };
        let extent = cached.map_or_else(|| self.engine.shared.extent_from(&self.group, 0), Ok);
        match extent {
            Ok((start, end)) => end.saturating_sub(start),
            Err(error) => {
                tracing::debug!(
                    group = %self.group.id, %error,
                    "failed to determine the size of a log"
                );
                0
            }
        }
    }

    fn bytes_from(&self, index: u64) -> Result<u64, StorageError> {
        let extent = self.engine.shared.extent_from(&self.group, index);
        let (start, end) = self.engine.report_corruption(extent)?;
        Ok(end.saturating_sub(start))
    }
}
