//! A replica for tests: the state machine, its index and readers, over a Raft log in memory.

use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes, BytesMut};
use drave_protocol::batch_layout::{
    ATTRIBUTES, BASE_OFFSET, BASE_SEQUENCE, BASE_TIMESTAMP, BATCH_LENGTH, HEADER_BYTES,
    LAST_OFFSET_DELTA, LEADER_EPOCH, LENGTH_OVERHEAD, MAGIC, MAX_TIMESTAMP, PRODUCER_EPOCH,
    PRODUCER_ID, RECORD_COUNT,
};
use drave_protocol::batches::Batches;
use drave_protocol::fetch::AbortedTransaction;
use drave_protocol::marker::Marker;
use drave_raft::{Applied, COMMAND_TAG_MIN, Command as _, StateMachine};
use drave_storage::{
    Entry, GroupId, LogStore, MemoryDisk, SharedLog, StorageError, Unpoisoned, Write, memory,
};

use crate::state::command::Command;
use crate::state::isolation::Isolation;
use crate::state::log::position::{Offset, Position, RaftIndex};
use crate::state::log::raft_log::RaftLog;
use crate::state::log::read::ReadRange;
use crate::state::log::{PartitionLog, ReadError};
use crate::state::machine::{BatchOutcome, PartitionMachine, Reply};
use crate::state::transactions;
use crate::state::view::PartitionView;

/// Describes a test batch: its header fields and body size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    pub(crate) sequence: i32,
    pub(crate) count: i32,
    pub(crate) timestamp: i64,
    pub(crate) body: usize,
    pub(crate) transactional: bool,
    /// High watermark when the coordinator confirmed the transaction.
    pub(crate) confirmed: Option<i64>,
}

pub(crate) const PLAIN: Spec = Spec {
    producer: -1,
    epoch: -1,
    sequence: -1,
    count: 1,
    timestamp: 5,
    body: 9,
    transactional: false,
    confirmed: None,
};

pub(crate) fn idempotent(producer: i64, epoch: i16, sequence: i32, count: i32) -> Spec {
    Spec {
        producer,
        epoch,
        sequence,
        count,
        ..PLAIN
    }
}

pub(crate) fn bytes_of(spec: Spec) -> Bytes {
    let bytes = HEADER_BYTES + spec.body;
    let mut batch = vec![0; HEADER_BYTES];
    BATCH_LENGTH.put(&mut batch, (bytes - LENGTH_OVERHEAD) as i32);
    LEADER_EPOCH.put(&mut batch, -1);
    MAGIC.put(&mut batch, 2);
    LAST_OFFSET_DELTA.put(&mut batch, spec.count - 1);
    BASE_TIMESTAMP.put(&mut batch, spec.timestamp);
    MAX_TIMESTAMP.put(&mut batch, spec.timestamp);
    PRODUCER_ID.put(&mut batch, spec.producer);
    PRODUCER_EPOCH.put(&mut batch, spec.epoch);
    BASE_SEQUENCE.put(&mut batch, spec.sequence);
    RECORD_COUNT.put(&mut batch, spec.count);
    if spec.transactional {
        ATTRIBUTES.put(&mut batch, 1 << 4);
    }
    batch.resize(bytes, spec.sequence as u8);
    match spec.confirmed {
        Some(high_watermark) => transactions::confirmed(&batch, high_watermark),
        None => batch.into(),
    }
}

/// A Raft log in memory with its keys, and the state machine over them.
pub(crate) struct Replica {
    pub(crate) view: Arc<PartitionView>,
    pub(crate) machine: PartitionMachine,
    pub(crate) log: PartitionLog<MemoryLog>,
    pub(crate) term: u64,
    pub(crate) clock: i64,
}

/// Simulates another thread's action during a read.
pub(crate) type Interruption = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub(crate) struct MemoryLog {
    /// Holds the runs and the key-value pairs.
    store: SharedLog,
    pub(crate) entries: Vec<Entry>,
    /// Index of the first entry that is not purged.
    pub(crate) first_index: u64,
    /// Runs once, during the next read of entries.
    pub(crate) during_read: Arc<Mutex<Option<Interruption>>>,
    /// Index of the first entry in the tail cache.
    pub(crate) tail_from: u64,
    /// The index of an entry that cannot be read.
    pub(crate) corrupt: Option<u64>,
    /// The number of entries and index ranges that were read.
    pub(crate) reads: Arc<Mutex<usize>>,
}

impl Default for MemoryLog {
    fn default() -> MemoryLog {
        let store = MemoryDisk::new(memory::Sync::Always).log(GroupId(1));
        MemoryLog {
            store: store.expect("a log"),
            entries: Vec::new(),
            first_index: 0,
            during_read: Arc::default(),
            tail_from: 0,
            corrupt: None,
            reads: Arc::default(),
        }
    }
}

impl RaftLog for MemoryLog {
    fn store(&self) -> &SharedLog {
        &self.store
    }

    fn first_index(&self) -> RaftIndex {
        RaftIndex(self.first_index)
    }

    fn tail(&self, from: RaftIndex, to: RaftIndex, bytes_max: usize) -> Option<Vec<Entry>> {
        (from.0 >= self.tail_from).then(|| self.entries(from, to, bytes_max).expect("in memory"))
    }

    fn entries(
        &self,
        from: RaftIndex,
        to: RaftIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut taken = Vec::new();
        if from.0 < self.first_index || from >= to {
            return Ok(taken);
        }
        let mut weight = 0;
        for entry in &self.entries[from.0 as usize..(to.0 as usize).min(self.entries.len())] {
            if self.corrupt == Some(entry.index) {
                if !taken.is_empty() {
                    break;
                }
                return Err(StorageError::Corrupt {
                    group: GroupId(1),
                    index: entry.index,
                    file: String::new(),
                    reason: String::new(),
                });
            }
            weight += entry.weight();
            if !taken.is_empty() && weight > bytes_max {
                break;
            }
            taken.push(entry.clone());
        }
        *self.reads.lock().unpoisoned() += taken.len();
        let interruption = self.during_read.lock().unpoisoned().take();
        if let Some(interruption) = interruption {
            interruption();
        }
        Ok(taken)
    }

    fn bytes_from(&self, index: RaftIndex) -> Result<u64, StorageError> {
        let entries = self.entries[index.0.max(self.first_index) as usize..].iter();
        Ok(entries.map(|entry| entry.payload.len() as u64).sum())
    }

    fn key_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        self.store.get_at_or_before(prefix, key)
    }

    fn keys(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        *self.reads.lock().unpoisoned() += 1;
        self.store.scan(from, to, count_max)
    }
}

impl Replica {
    /// Makes the entry at `index` unreadable.
    pub(crate) fn corrupt(&mut self, index: u64) {
        self.log.raft.corrupt = Some(index);
    }

    pub(crate) fn new() -> Replica {
        let view = Arc::new(PartitionView::default());
        let machine = PartitionMachine::new(Arc::clone(&view));
        Replica {
            log: PartitionLog::new(Arc::clone(&view), MemoryLog::default()),
            view,
            machine,
            term: 1,
            clock: 1_000,
        }
    }

    /// Applies an entry; only a command has a reply.
    fn apply(&mut self, index: usize) -> Option<Reply> {
        let entry = &self.log.raft.entries[index];
        let applied = Applied {
            index: entry.index,
            term: entry.term,
            stamp: entry.stamp,
        };
        let reply = if entry.tag < COMMAND_TAG_MIN {
            self.machine.pass(applied);
            None
        } else {
            let command = Command::decode(entry.tag, &entry.payload).expect("our own");
            Some(self.machine.apply(applied, command))
        };
        let keys = self.machine.take_keys();
        if !keys.is_empty() {
            self.log.store().submit(Write::Keys(keys), None);
        }
        reply
    }

    pub(crate) fn push(&mut self, (tag, payload): (u8, Bytes)) -> Option<Reply> {
        let index = self.log.raft.entries.len();
        self.log.raft.entries.push(Entry {
            index: index as u64,
            term: self.term,
            tag,
            stamp: self.clock,
            checksum: 0,
            payload,
        });
        let reply = self.apply(index);
        self.machine.applied_batch();
        reply
    }

    pub(crate) fn raft_entry(&mut self) {
        self.push((0, Bytes::new()));
    }

    pub(crate) fn append(&mut self, specs: &[Spec]) -> Vec<BatchOutcome> {
        let mut payload = BytesMut::new();
        for spec in specs {
            payload.put_slice(&bytes_of(*spec));
        }
        self.append_bytes(payload.freeze())
    }

    pub(crate) fn append_bytes(&mut self, batches: Bytes) -> Vec<BatchOutcome> {
        match self.push(Command::Append(batches).encode()) {
            Some(Reply::Appended(appended)) => appended.outcomes,
            other => panic!("{other:?}"),
        }
    }

    /// Appends one entry with batches and their expected offsets.
    pub(crate) fn append_conditionally(
        &mut self,
        specs: &[(Spec, Option<i64>)],
    ) -> Vec<BatchOutcome> {
        let batches: Vec<Bytes> = specs.iter().map(|(spec, _)| bytes_of(*spec)).collect();
        let command = Command::AppendConditionally {
            batches: batches.concat().into(),
            expected_offsets: specs.iter().map(|(_, offset)| *offset).collect(),
        };
        match self.push(command.encode()) {
            Some(Reply::Appended(appended)) => appended.outcomes,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn append_at(&mut self, spec: Spec, expected_offset: i64) -> BatchOutcome {
        self.append_conditionally(&[(spec, Some(expected_offset))])[0]
    }

    pub(crate) fn end(&mut self, marker: Marker) -> BatchOutcome {
        self.append_bytes(marker.encode(self.clock))[0]
    }

    pub(crate) fn append_one(&mut self, spec: Spec) -> BatchOutcome {
        let outcomes = self.append(&[spec]);
        assert_eq!(outcomes.len(), 1);
        outcomes[0]
    }

    /// A replica that starts from a checkpoint taken at `at` and replays the rest.
    pub(crate) fn restarted(&self, at: usize) -> Replica {
        let mut before = Replica::new();
        before.log.raft.entries = self.log.raft.entries.clone();
        for index in 0..at {
            before.apply(index);
        }
        let checkpoint = before.machine.checkpoint();
        let mut after = Replica::new();
        (after.term, after.clock) = (self.term, self.clock);
        after.log.raft = before.log.raft;
        if at > 0 {
            after
                .machine
                .restore(at as u64 - 1, &checkpoint)
                .expect("own checkpoint");
        }
        for index in at..self.log.raft.entries.len() {
            after.apply(index);
        }
        after
    }

    /// The position after the last entry.
    pub(crate) fn end_position(&self) -> Position {
        Position {
            index: RaftIndex(self.entry_count() as u64),
            base_offset: Offset(self.view.high_watermark()),
        }
    }

    /// Purges the entries before a position.
    pub(crate) fn purge(&mut self, end: Position) {
        self.log.raft.first_index = end.index.0;
    }

    pub(crate) fn trim(&mut self, offset: i64) {
        self.push(Command::TrimPrefix { offset }.encode());
    }

    /// A checkpoint of the current state, with the position that follows it.
    pub(crate) fn checkpoint(&self) -> (Position, Bytes) {
        (self.end_position(), self.machine.checkpoint())
    }

    /// The replica after a restart on the same store: it restores `checkpoint`, and has not
    /// applied the later entries yet.
    pub(crate) fn reopened(&self, (end, checkpoint): &(Position, Bytes)) -> Replica {
        let mut after = Replica::new();
        (after.term, after.clock) = (self.term, self.clock);
        after.log.raft = self.log.raft.clone();
        if let Some(last) = end.index.previous() {
            (after.machine.restore(last.0, checkpoint)).expect("own checkpoint");
        }
        after.log.open_prefix().expect("own prefix");
        after
    }

    /// Applies the entries that follow the restored checkpoint.
    pub(crate) fn catch_up(&mut self) {
        let applied_end = self.view.read().log.applied_end();
        for index in applied_end.0 as usize..self.entry_count() {
            self.apply(index);
        }
        self.machine.applied_batch();
    }

    pub(crate) fn entry_count(&self) -> usize {
        self.log.raft.entries.len()
    }

    /// Returns the first key-value pair of the replica's group with this prefix.
    pub(crate) fn first_pair(&self, prefix: &[u8]) -> Option<(Bytes, Bytes)> {
        (self.pairs().into_iter()).find(|(key, _)| key.starts_with(prefix))
    }

    /// Returns all key-value pairs of the replica's group.
    pub(crate) fn pairs(&self) -> Vec<(Bytes, Bytes)> {
        (self.log.raft.keys(b"", b"\xff", usize::MAX)).expect("in memory")
    }

    pub(crate) fn range(offset: i64, bytes_max: usize) -> ReadRange {
        ReadRange {
            offset,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
        }
    }

    /// Reads batches, and the aborted transactions among them.
    pub(crate) fn read(&self, range: ReadRange) -> (Vec<u8>, Vec<AbortedTransaction>) {
        let stored = self.log.read(range).expect("readable");
        match self.log.read_cached(range) {
            Err(ReadError::NotInMemory) => {}
            Err(error) => panic!("{error}"),
            Ok(records) => assert_eq!(
                (records.chunks.concat(), &records.aborted),
                (stored.chunks.concat(), &stored.aborted),
                "memory and disk differ"
            ),
        }
        let bytes = stored.chunks.concat();
        assert_eq!(stored.bytes, bytes.len());
        let in_place = self.log.read_in_place(range, || false).expect("readable");
        let found = in_place.chunks.concat();
        if found.len() < bytes.len() && range.is_large() {
            // Only a read in place stays aligned after a dead batch or an entry without batches.
            assert!(bytes.starts_with(&found) && !found.is_empty());
        } else {
            assert_eq!(
                (&found, &in_place.aborted, in_place.next_offset),
                (&bytes, &stored.aborted, stored.next_offset),
                "the read in place differs"
            );
        }
        (bytes, stored.aborted)
    }

    /// (base offset, leader epoch, first sequence) of every batch from `offset` on.
    pub(crate) fn batches(&self, offset: i64, bytes_max: usize) -> Vec<(i64, i32, i32)> {
        let (bytes, _) = self.read(Replica::range(offset, bytes_max));
        let batches = Batches::of(&bytes).map(|batch| {
            let base_offset = BASE_OFFSET.of(batch.bytes);
            let epoch = LEADER_EPOCH.of(batch.bytes);
            (base_offset, epoch, batch.sequence_first())
        });
        batches.collect()
    }
}

pub(crate) fn appended(base_offset: i64) -> BatchOutcome {
    BatchOutcome::Appended { base_offset }
}

pub(crate) fn duplicate(base_offset: i64) -> BatchOutcome {
    BatchOutcome::Duplicate {
        base_offset,
        timestamp: 5,
    }
}
