//! A node's disk: the store's in-memory model behind a queue, with optional planted bugs.
//!
//! As in the real store, all groups share one FIFO queue. A sync covers the oldest writes that were
//! submitted before it began, and takes the disk's latency plus the time to write their bytes.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::memory::{MemoryDisk, Sync};
use drave_storage::{
    Checkpoint, Completion, Entry, GroupId, GroupState, Ledger, Log, LogStore, RunRecord,
    SharedLog, StorageError, StoreActivity, Write,
};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::debug;

use super::capacity::Capacity;

/// Bytes of one group commit, unless a single write is larger.
const COMMIT_BYTES_MAX: usize = 32 << 20;
/// Bytes that a write takes in the journal in addition to its content.
const WRITE_OVERHEAD_BYTES: usize = 16;
const HUNG_POLL: Duration = Duration::from_millis(10);

/// A deliberate bug, to show that the oracle finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// No bug.
    None,
    /// Writes are acknowledged when they are submitted, not when they are durable.
    AcknowledgesBeforeSync,
    /// Votes are never persisted.
    ForgetsVotes,
    /// A replica that returns to a node reuses its former id.
    ReusesReplicaIds,
}

impl InjectedBug {
    /// Every injected bug, and its name in `SIM_BREAK`.
    const NAMES: [(&str, InjectedBug); 4] = [
        ("none", InjectedBug::None),
        (
            "acknowledges-before-sync",
            InjectedBug::AcknowledgesBeforeSync,
        ),
        ("forgets-votes", InjectedBug::ForgetsVotes),
        ("reuses-replica-ids", InjectedBug::ReusesReplicaIds),
    ];

    pub fn name(self) -> &'static str {
        let named = Self::NAMES
            .iter()
            .find(|(_, injected_bug)| *injected_bug == self);
        named.map_or("none", |(name, _)| name)
    }

    pub fn named(name: &str) -> Option<InjectedBug> {
        let named = Self::NAMES.iter().find(|(known, _)| *known == name);
        named.map(|(_, injected_bug)| *injected_bug)
    }
}

/// The speed of a disk. It is preserved across crashes.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    /// The range from which each sync draws its latency, both ends included.
    pub sync_ms: (u64, u64),
    pub bytes_per_second: u64,
    /// No sync completes while this is set.
    pub is_hung: bool,
}

/// The traffic of a disk since its process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Bytes that are submitted and not synced.
    pub queued_bytes: usize,
    pub synced_bytes: usize,
    /// Bytes of the entries that were read.
    pub read_bytes: usize,
}

#[derive(Default)]
struct Queue {
    /// The size of each unsynced write, the oldest first.
    sizes: VecDeque<usize>,
    /// Number of writes that have left the queue.
    synced_count: usize,
    traffic: Traffic,
    is_uncached: bool,
}

/// The space accounting of a small disk, for one process.
struct Space {
    capacity: Arc<Capacity>,
    ledger: Arc<Ledger>,
}

/// One node's disk. Clones share the state. A crash replaces the disk with a new instance.
#[derive(Clone)]
pub struct Disk {
    node: usize,
    memory: MemoryDisk,
    injected_bug: InjectedBug,
    queue: Arc<Mutex<Queue>>,
    written: Arc<Notify>,
    /// Unset for a disk that never fills up.
    space: Arc<OnceLock<Space>>,
}

impl Disk {
    pub fn new(node: usize, injected_bug: InjectedBug) -> Disk {
        Disk {
            node,
            memory: MemoryDisk::new(Sync::Manual),
            injected_bug,
            queue: Arc::default(),
            written: Arc::default(),
            space: Arc::default(),
        }
    }

    /// Gives the disk a size and a space ledger, until the next crash.
    pub fn set_capacity(&self, capacity: Arc<Capacity>) {
        let ledger = Ledger::new(Some(capacity.reserve_bytes));
        self.space.get_or_init(|| Space { capacity, ledger });
        self.measure_space().unwrap();
    }

    /// Panics if a run of `bytes` does not fit, as a real store aborts the process.
    fn assert_run_fits(&self, bytes: u64) {
        if let Some(Space { capacity, .. }) = self.space.get() {
            let used_bytes = capacity.used_bytes(&self.memory);
            assert!(
                used_bytes + bytes <= capacity.bytes,
                "a run of {bytes} bytes overflows the disk of node {}: {used_bytes} of {} are used",
                self.node,
                capacity.bytes
            );
        }
    }

    /// Syncs the queued writes for as long as the node runs. `random_ms` draws a latency.
    pub async fn run(&self, speed: &Mutex<Speed>, random_ms: impl Fn(u64, u64) -> Duration) {
        let speed = || *speed.lock().unwrap();
        // Timers have millisecond resolution, so the remainder carries over to the next sync.
        let mut write_us = 0;
        loop {
            let Some((end, bytes)) = self.next_commit() else {
                self.written.notified().await;
                continue;
            };
            let (from, to) = speed().sync_ms;
            write_us = write_us % 1_000 + bytes as u64 * 1_000_000 / speed().bytes_per_second;
            sleep(random_ms(from, to) + Duration::from_millis(write_us / 1_000)).await;
            while speed().is_hung {
                sleep(HUNG_POLL).await;
            }
            self.sync_before(end);
        }
    }

    /// The sequence number after the last write of the next group commit, and the commit's bytes.
    fn next_commit(&self) -> Option<(usize, usize)> {
        let queue = self.queue();
        let (mut count, mut bytes) = (0, 0);
        for size in &queue.sizes {
            if count > 0 && bytes + size > COMMIT_BYTES_MAX {
                break;
            }
            count += 1;
            bytes += size;
        }
        (count > 0).then_some((queue.synced_count + count, bytes))
    }

    /// Completes the writes with a sequence number below `end`.
    fn sync_before(&self, end: usize) {
        let mut queue = self.queue();
        let count = end
            .saturating_sub(queue.synced_count)
            .min(queue.sizes.len());
        let bytes: usize = queue.sizes.drain(..count).sum();
        queue.synced_count += count;
        queue.traffic.queued_bytes -= bytes;
        queue.traffic.synced_bytes += bytes;
        drop(queue);
        self.memory.sync_oldest(count);
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap()
    }

    /// Disables the tail cache, so that all reads go to disk, as they do with a large backlog.
    pub fn disable_cache(&self) {
        self.queue().is_uncached = true;
    }

    pub fn traffic(&self) -> Traffic {
        self.queue().traffic
    }

    pub fn unsynced_count(&self) -> usize {
        self.memory.unsynced_count()
    }

    /// Returns another disk with the writes that are synced now.
    pub fn snapshot(&self) -> Disk {
        Disk {
            memory: self.memory.snapshot(),
            ..Disk::new(self.node, self.injected_bug)
        }
    }

    /// Returns the state of the disk after a crash; see [`MemoryDisk::power_cut`].
    pub fn after_crash(&self, kept: usize) -> Disk {
        Disk {
            memory: self.memory.power_cut(kept),
            ..Disk::new(self.node, self.injected_bug)
        }
    }
}

impl LogStore for Disk {
    fn log(&self, group: GroupId) -> Result<SharedLog, StorageError> {
        let memory = self.memory.log(group)?;
        let state = memory.state();
        debug!(target: "simulation", node = self.node, %group, ?state, "opened");
        Ok(Arc::new(DiskLog {
            group,
            disk: self.clone(),
            memory,
        }))
    }

    fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        self.memory.groups()
    }

    fn last_sync_age_ms(&self) -> u64 {
        self.memory.last_sync_age_ms()
    }

    fn activity(&self) -> StoreActivity {
        StoreActivity {
            queued_bytes: self.traffic().queued_bytes,
            ..self.memory.activity()
        }
    }

    fn ledger(&self) -> Option<&Arc<Ledger>> {
        Some(&self.space.get()?.ledger)
    }

    fn measure_space(&self) -> io::Result<()> {
        match self.space.get() {
            Some(space) => space
                .ledger
                .measure(|| Ok(space.capacity.space(&self.memory))),
            None => Ok(()),
        }
    }

    fn never_blocks(&self) -> bool {
        self.memory.never_blocks()
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.sync_before(usize::MAX);
        Ok(())
    }
}

/// One log of a [`Disk`].
struct DiskLog {
    group: GroupId,
    disk: Disk,
    memory: SharedLog,
}

impl DiskLog {
    fn enqueue(&self, write: Write, mut done: Option<Completion>) {
        log_write(self.disk.node, self.group, &write);
        if matches!(write, Write::Run { .. }) {
            self.disk.assert_run_fits(content_bytes(&write) as u64);
        }
        let injected_bug = self.disk.injected_bug;
        let is_lost = injected_bug == InjectedBug::ForgetsVotes && matches!(write, Write::Vote(_));
        let early =
            done.take_if(|_| is_lost || injected_bug == InjectedBug::AcknowledgesBeforeSync);
        if !is_lost {
            let size = WRITE_OVERHEAD_BYTES + content_bytes(&write);
            self.disk.queue().sizes.push_back(size);
            self.disk.queue().traffic.queued_bytes += size;
            self.memory.submit(write, done);
            self.disk.written.notify_one();
        }
        if let Some(done) = early {
            done(Ok(()));
        }
    }

    fn count_read(&self, entries: &[Entry]) {
        self.disk.queue().traffic.read_bytes += entries.iter().map(Entry::weight).sum::<usize>();
    }
}

impl Log for DiskLog {
    fn submit(&self, write: Write, done: Option<Completion>) {
        // Sync these writes immediately: compaction blocks its thread until they are durable, and
        // the simulation has only one thread.
        let is_awaited = done.is_some() && matches!(write, Write::Run { .. } | Write::Keys(_));
        self.enqueue(write, done);
        if is_awaited {
            self.disk.sync_before(usize::MAX);
        }
    }

    fn try_submit(
        &self,
        write: Write,
        done: Option<Completion>,
    ) -> Result<(), (Write, Option<Completion>)> {
        self.enqueue(write, done);
        Ok(())
    }

    fn state(&self) -> GroupState {
        self.memory.state()
    }

    fn read_tail(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        if self.disk.queue().is_uncached {
            return None;
        }
        let entries = self.memory.read_tail(from, to, bytes_max);
        entries.inspect(|entries| self.count_read(entries))
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        let entries = self.memory.read(from, to, bytes_max);
        entries.inspect(|entries| self.count_read(entries))
    }

    fn tagged(&self, from: u64, tag: u8) -> Result<Vec<u64>, StorageError> {
        self.memory.tagged(from, tag)
    }

    fn checkpoint(&self, index: u64) -> Result<Option<Checkpoint>, StorageError> {
        self.memory.checkpoint(index)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.memory.get(key)
    }

    fn get_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        self.memory.get_at_or_before(prefix, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.memory.scan(from, to, count_max)
    }

    fn runs(&self) -> Result<Vec<u64>, StorageError> {
        self.memory.runs()
    }

    fn run_position(&self, run: u64, position: u64) -> Result<Option<u64>, StorageError> {
        self.memory.run_position(run, position)
    }

    fn read_run(
        &self,
        run: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Vec<RunRecord>, StorageError> {
        self.memory.read_run(run, position, bytes_max)
    }

    fn file_of(&self, index: u64) -> Option<PathBuf> {
        self.memory.file_of(index)
    }

    fn size_on_disk(&self) -> u64 {
        self.memory.size_on_disk()
    }

    fn bytes_from(&self, index: u64) -> Result<u64, StorageError> {
        self.memory.bytes_from(index)
    }

    fn never_blocks(&self) -> bool {
        self.memory.never_blocks()
    }
}

fn content_bytes(write: &Write) -> usize {
    let pair =
        |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
    match write {
        Write::Append(entries) | Write::Repair(entries) => entries.iter().map(Entry::weight).sum(),
        Write::Checkpoint {
            checkpoint, keys, ..
        } => checkpoint.bytes.len() + keys.iter().map(pair).sum::<usize>(),
        Write::Keys(keys) => keys.iter().map(pair).sum(),
        Write::Run { records, .. } => records.iter().map(|record| record.bytes.len()).sum(),
        Write::Vote(vote) => vote.len(),
        _ => 0,
    }
}

fn log_write(node: usize, group: GroupId, write: &Write) {
    match write {
        Write::Append(entries) => {
            let (first, last) = (entries.first(), entries.last());
            let (first, last) = (first.map(|e| e.index), last.map(|e| (e.index, e.term)));
            debug!(target: "simulation", node, %group, first, ?last, "append");
        }
        Write::Checkpoint {
            checkpoint, keep, ..
        } => {
            debug!(target: "simulation", node, %group, at = checkpoint.index, ?keep, "checkpoint");
        }
        write => debug!(target: "simulation", node, %group, ?write, "write"),
    }
}
