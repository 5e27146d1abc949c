//! Group commit.
//!
//! The committer thread takes the queued writes of all groups, writes them to the journal as one
//! record, and syncs it. Meanwhile the queue fills again, so one sync covers more writes as the
//! load rises. The indexer ([`crate::engine::indexer`]) applies the record to the index while the
//! committer continues with the next one.
//!
//! These rules order the two threads:
//!
//! - An append completes right after its sync, because the tail cache serves it until it is
//!   indexed. Every other write completes after its index update.
//! - The writes of a group complete in order. An append therefore completes after its index update
//!   too, if an earlier write of its group is waiting for the indexer.
//! - The journal does not contain a table of run records. No record is written until the database
//!   has the table, or a crash could keep a later write and lose the table.
//! - The journal is ahead of the index by a bounded amount of changes, which a startup must have
//!   the space to replay.
//!
//! While the packer is behind, the committer pauses before each record. Producers then see a slower
//! disk, and their flow control keeps the queue short.
//!
//! The first failure aborts the process. A failed fsync may have dropped the dirty pages, so it is
//! not safe to retry or to keep serving.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use rocksdb::WriteBatch;

use crate::engine::backlog::Durable;
use crate::engine::cache_bypass::CacheBypass;
use crate::engine::record_size::RecordSize;
use crate::engine::shared::Shared;
use crate::engine::sync_probe::{SyncProbe, time_sync};
use crate::engine::writer::Item;
use crate::error::StorageError;
use crate::fatal::{AbortOnPanic, fatal};
use crate::group_id::GroupId;
use crate::index::change::Families;
use crate::journal::{Content, Journal, Route};
use crate::log::{Entry, Write};
use crate::planted_bugs::{self, COMPLETE_OUT_OF_ORDER, WRITE_BEFORE_TABLE, last_step};

/// The journal may be ahead of the index by this fraction of the changes that cause a flush.
const UNINDEXED_FRACTION: u64 = 4;
/// A record is unsuitable for direct I/O if more than this fraction of it is small payloads. They
/// would be slow to read from the device until they are packed.
const SMALL_PAYLOAD_FRACTION: usize = 4;
/// The longest pause for the packer before one record. Votes wait in the same queue. It exceeds the
/// latency that flow control aims for, so that producers cannot outrun the packer.
const PACKER_PAUSE_MAX: Duration = Duration::from_millis(200);

/// The only writer of journal records.
pub(crate) struct Committer {
    journal: Journal,
    items: VecDeque<Item>,
    /// Ticket of the last item that was passed to the indexer.
    ticket: u64,
    /// No record is written until this ticket is indexed.
    barrier: u64,
    /// Each group's last ticket that the indexer must complete. The ticket may already be indexed.
    deferred: HashMap<GroupId, u64>,
    /// Each record's last ticket and the size of its index changes. May include indexed records.
    unindexed: VecDeque<(u64, u64)>,
    /// The total bytes of changes in `unindexed`.
    unindexed_bytes: u64,
    bypass: CacheBypass,
    /// Forces the route of all suitable records, so that a simulation is independent of the clock.
    pub(crate) fixed_route: Option<Route>,
    /// The bytes and the duration of the last sync, until the probe has seen them.
    last_sync: Option<(usize, Duration)>,
}

impl Committer {
    pub(crate) fn new(journal: Journal) -> Committer {
        Committer {
            journal,
            items: VecDeque::new(),
            ticket: 0,
            barrier: 0,
            deferred: HashMap::new(),
            unindexed: VecDeque::new(),
            unindexed_bytes: 0,
            bypass: CacheBypass::default(),
            fixed_route: None,
            last_sync: None,
        }
    }

    pub(crate) fn run(mut self, shared: &Shared) {
        let _guard = AbortOnPanic;
        let mut probe = SyncProbe::default();
        let probe_path = shared.index.db.path().with_file_name("probe");
        while !self.items.is_empty() || shared.writer.wait_for_items(None) {
            if planted_bugs::ACKNOWLEDGE_BEFORE_SYNC.is_planted() {
                self.acknowledge_early(shared);
            }
            let is_behind = || shared.pack_schedule.is_behind();
            if is_behind() {
                shared
                    .writer
                    .pause(self.ticket, PACKER_PAUSE_MAX, is_behind);
            }
            match self.step(shared) {
                Ok(true) => {}
                Ok(false) => shared.writer.wait_written(self.barrier),
                Err(StorageError::Io { operation, source }) => fatal(operation, &source),
                Err(error) => fatal("writing to the journal", &error),
            }
            if let Some(sync) = self.last_sync.take() {
                (shared.writer).set_sync_floor(probe.update(sync, || time_sync(&probe_path)));
            }
        }
    }

    /// A planted bug: completes one second's worth of items before they are written. Skipping the
    /// sync would not be enough, because recovery detects the gaps in such a journal.
    fn acknowledge_early(&mut self, shared: &Shared) {
        if !self.items.is_empty() {
            return;
        }
        let (deadline, mut taken) = (Instant::now() + Duration::from_secs(1), VecDeque::new());
        while Instant::now() < deadline && shared.writer.wait_for_items(Some(deadline)) {
            shared.writer.take(&mut taken);
            taken.iter_mut().for_each(Item::complete);
            self.items.append(&mut taken);
        }
    }

    /// Makes the next items durable, and passes them to the indexer. Returns `false` if nothing is
    /// queued, or if the indexer must catch up first. No step may follow an error.
    pub(crate) fn step(&mut self, shared: &Shared) -> Result<bool, StorageError> {
        if !shared.writer.is_written(self.barrier) {
            return Ok(false);
        }
        shared.writer.take(&mut self.items);
        if self.items.is_empty() {
            return Ok(false);
        }
        let size = RecordSize::of_next(&self.items, self.journal.record_bytes_max());
        shared.writer.writing(size.bytes);
        let (batch, contents) = (self.write(shared, &size)).map_err(|source| StorageError::Io {
            operation: "writing to the journal",
            source,
        })?;
        shared.writer.writing(0);
        let mut record = Durable {
            items: self.items.drain(..size.count).collect(),
            bytes: size.bytes,
            batch,
            contents,
            end: self.journal.end(),
        };
        let indexed = shared.writer.written_ticket();
        let has_deferred = self.complete_appends(&mut record.items, indexed);
        if self.must_wait_for(shared, &record, indexed) {
            self.barrier = self.ticket;
        }
        // Report the sync before the index update, so that the watermark can cover any deletion
        // visible in the index.
        shared.housekeeper.synced(record.end, size.bytes);
        let small_bytes = small_weight(&record.items, shared.sizes.small_piece_bytes());
        shared.pack_schedule.written(small_bytes);
        (shared.backlog).push(record, has_deferred || self.barrier == self.ticket);
        Ok(true)
    }

    /// Writes and syncs the first items as one record.
    fn write(
        &mut self,
        shared: &Shared,
        size: &RecordSize,
    ) -> io::Result<(WriteBatch, Vec<Content>)> {
        let mut batch = WriteBatch::default();
        let items = self.items.range(..size.count);
        if items.clone().any(|item| item.rolls) {
            self.journal.roll()?;
        }
        let mut changes = items.filter_map(|item| item.change.as_ref()).peekable();
        if changes.peek().is_none() {
            return Ok((batch, Vec::new()));
        }
        let families = Families::of(&shared.index.db);
        let mut record = self.journal.record(size.record_bytes())?;
        for change in changes {
            families.add(&mut batch, &mut record, change);
            if let Some(scope) = change.deleted() {
                let is_purge = matches!(change.write, Write::Purge { .. } | Write::Drop);
                (shared.index.erasures).record(&mut batch, change.group.id, scope, is_purge);
            }
        }
        if !batch.is_empty() {
            let (bytes, sizes) = (record.payload_bytes(), &shared.sizes);
            let small_bytes = || record.payload_bytes_below(sizes.small_piece_bytes());
            let route = if bytes < sizes.direct_record_bytes()
                || small_bytes() > bytes / SMALL_PAYLOAD_FRACTION
            {
                Route::Cached
            } else {
                let is_fast = shared.index.segments.is_device_fast();
                (self.fixed_route).unwrap_or(self.bypass.route(Instant::now(), bytes, is_fast))
            };
            self.journal.write(&record, batch.data(), route)?;
            last_step::WRITTEN.crash_here();
            if !planted_bugs::SKIP_RECORD_SYNC.is_planted() {
                let began = Instant::now();
                self.journal.sync()?;
                let duration = began.elapsed();
                shared.writer.synced(duration);
                self.last_sync = Some((size.bytes, duration));
            }
            last_step::SYNCED.crash_here();
        }
        Ok((batch, record.into_contents()))
    }

    /// Completes the durable items that need not wait for the indexer, which has finished the
    /// ticket `indexed`. Returns whether any item must wait.
    fn complete_appends(&mut self, items: &mut [Item], indexed: u64) -> bool {
        self.deferred.retain(|_, ticket| *ticket > indexed);
        let mut has_deferred = false;
        for item in items {
            self.ticket += 1;
            let Some(change) = &item.change else {
                has_deferred = true;
                continue;
            };
            let group = change.group.id;
            let is_next = !self.deferred.contains_key(&group) || COMPLETE_OUT_OF_ORDER.is_planted();
            if is_next && matches!(change.write, Write::Append(_)) {
                item.complete();
                continue;
            }
            has_deferred = true;
            if item.completion.is_some() {
                self.deferred.insert(group, self.ticket);
            }
        }
        has_deferred
    }

    /// Counts the newest record as unindexed. Returns whether the next record must wait until this
    /// record is indexed.
    fn must_wait_for(&mut self, shared: &Shared, record: &Durable, indexed: u64) -> bool {
        while let Some((_, bytes)) = self.unindexed.pop_front_if(|it| it.0 <= indexed) {
            self.unindexed_bytes -= bytes;
        }
        let bytes = record.batch.size_in_bytes() as u64;
        self.unindexed.push_back((self.ticket, bytes));
        self.unindexed_bytes += bytes;
        let last = record.items.last().and_then(|item| item.change.as_ref());
        last.is_some_and(|change| change.table.is_some() && !WRITE_BEFORE_TABLE.is_planted())
            || self.unindexed_bytes >= shared.sizes.unflushed_changes_max() / UNINDEXED_FRACTION
    }
}

/// The total weight of the appended entries that are below `small_bytes`.
fn small_weight(items: &[Item], small_bytes: usize) -> u64 {
    let appends = items
        .iter()
        .filter_map(|item| match &item.change.as_ref()?.write {
            Write::Append(entries) => Some(entries),
            _ => None,
        });
    let weights = appends.flatten().map(Entry::weight);
    weights
        .filter(|weight| *weight < small_bytes)
        .sum::<usize>() as u64
}
