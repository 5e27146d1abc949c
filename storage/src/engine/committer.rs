//! Group commit.
//!
//! The committer thread takes the queued writes of all groups, writes them to the journal as one
//! record, and syncs it. It then updates the index. A record that holds only appends completes its
//! writes right after the sync, and any other record after the index update. Meanwhile the queue
//! fills again, so one sync covers more writes as the load rises.
//!
//! The first failure aborts the process. A failed fsync may have dropped the dirty pages, so it is
//! not safe to retry or to keep serving.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use rocksdb::WriteBatch;

use crate::engine::evictor::{Evictor, IDLE_WINDOW};
use crate::engine::shared::Shared;
use crate::engine::sync_probe::{SyncProbe, time_sync};
use crate::engine::writer::Item;
use crate::error::StorageError;
use crate::fatal::{AbortOnPanic, fatal};
use crate::index::change::Families;
use crate::index::reader::io_error;
use crate::journal::{Content, Journal};
use crate::limits::{RECORD_OVERHEAD_BYTES, WRITE_BATCH_BYTES_MAX};
use crate::log::Write;
use crate::planted_bugs::{self, last_step};

/// The owner of the journal's end.
pub(crate) struct Committer {
    journal: Journal,
    evictor: Evictor,
    items: VecDeque<Item>,
    /// The first items, if they are durable and not yet in the database.
    synced: Option<Synced>,
    /// The bytes and the duration of the last sync, until the probe has seen them.
    last_sync: Option<(usize, Duration)>,
}

struct Synced {
    size: Size,
    batch: WriteBatch,
    contents: Vec<Content>,
}

impl Committer {
    pub(crate) fn new(journal: Journal, tail_cache_bytes: usize) -> Committer {
        Committer {
            journal,
            evictor: Evictor::new(tail_cache_bytes),
            items: VecDeque::new(),
            synced: None,
            last_sync: None,
        }
    }

    /// Body of the thread.
    pub(crate) fn run(mut self, shared: &Shared, on_damage: fn(&StorageError)) {
        let _guard = AbortOnPanic;
        let mut window_start = Instant::now();
        let mut probe = SyncProbe::default();
        let probe_path = shared.index.db.path().with_file_name("probe");
        loop {
            if let Some(sync) = self.last_sync.take_if(|_| self.synced.is_none()) {
                (shared.writer).set_sync_floor(probe.update(sync, || time_sync(&probe_path)));
            }
            if window_start.elapsed() >= IDLE_WINDOW {
                self.evictor.end_window();
                window_start = Instant::now();
            }
            if planted_bugs::ACKNOWLEDGE_BEFORE_SYNC.is_planted() {
                self.acknowledge_early(shared);
            }
            let deadline = self
                .evictor
                .can_shrink()
                .then(|| window_start + IDLE_WINDOW);
            match self.step(shared) {
                Ok(has_worked) if has_worked || shared.writer.wait_for_items(deadline) => {}
                Ok(_) => return,
                Err(StorageError::Io { doing, source }) => fatal(doing, &source),
                Err(error) => {
                    on_damage(&error);
                    fatal("updating the database", &error)
                }
            }
        }
    }

    /// A planted bug: completes the items of one second before they are written. Skipping the sync
    /// would not do, because recovery detects the gaps in such a journal.
    fn acknowledge_early(&mut self, shared: &Shared) {
        if !self.items.is_empty() {
            return;
        }
        let (deadline, mut taken) = (Instant::now() + Duration::from_secs(1), VecDeque::new());
        while Instant::now() < deadline && shared.writer.wait_for_items(Some(deadline)) {
            shared.writer.take(&mut taken);
            complete(taken.iter_mut());
            self.items.append(&mut taken);
        }
    }

    /// Makes the next items durable, or applies them. Returns `false` if nothing is queued. No step
    /// may follow an error.
    pub(crate) fn step(&mut self, shared: &Shared) -> Result<bool, StorageError> {
        if let Some(synced) = self.synced.take() {
            return self.apply(shared, synced).map(|()| true);
        }
        if self.items.is_empty() {
            shared.writer.take(&mut self.items);
        }
        if !self.items.is_empty() {
            let synced = self.write(shared).map_err(|source| StorageError::Io {
                doing: "writing to the journal",
                source,
            });
            self.synced = Some(synced?);
        }
        Ok(self.synced.is_some())
    }

    fn write(&mut self, shared: &Shared) -> io::Result<Synced> {
        let size = Size::of_next(&self.items);
        shared.writer.writing(size.bytes);
        let (mut batch, mut contents) = (WriteBatch::default(), Vec::new());
        let items = self.items.range(..size.count);
        if items.clone().any(|item| item.rolls) {
            self.journal.roll()?;
        }
        let mut changes = items.filter_map(|item| item.change.as_ref()).peekable();
        if changes.peek().is_some() {
            let families = Families::of(&shared.index.db);
            let mut record = self.journal.record(size.record_bytes())?;
            for change in changes {
                families.add(&mut batch, &mut record, change);
            }
            if !batch.is_empty() {
                self.journal.write(&record, batch.data())?;
                last_step::WRITTEN.end_here();
                if !planted_bugs::SKIP_RECORD_SYNC.is_planted() {
                    let began = Instant::now();
                    self.journal.sync()?;
                    let duration = began.elapsed();
                    shared.writer.synced(duration);
                    self.last_sync = Some((size.bytes, duration));
                }
                last_step::SYNCED.end_here();
            }
            contents = record.into_contents();
        }
        // Appended entries are read from memory until the database has them; whatever else is read must be there first.
        if size.is_appends {
            complete(self.items.range_mut(..size.count));
        }
        // Before the database changes: a deletion that is visible there can be put under the watermark.
        shared.housekeeper.synced(self.journal.end(), size.bytes);
        Ok(Synced {
            size,
            batch,
            contents,
        })
    }

    fn apply(&mut self, shared: &Shared, synced: Synced) -> Result<(), StorageError> {
        let (index, size) = (&shared.index, synced.size);
        let failed = |doing| move |error| failure(index.db.path(), doing, error);
        (index.apply(synced.batch, &synced.contents, self.journal.end()))
            .map_err(failed("updating the database"))?;
        last_step::APPLIED.end_here();
        // If files of the database change, then with the last item.
        if let Some(change) = &self.items[size.count - 1].change {
            (change.change_files(&index.db)).map_err(failed("adding or deleting tables"))?;
        }
        complete(self.items.range_mut(..size.count));
        shared.writer.applied(size.count);
        for item in self.items.drain(..size.count) {
            match item.change {
                Some(change) if matches!(change.write, Write::Append(_)) => {
                    (self.evictor).written(change.group, change.submission, item.bytes);
                }
                Some(change) => shared.removed(&change),
                None => {}
            }
        }
        self.evictor.evict();
        shared.writer.release(size.bytes);
        if index.has_much_unflushed(&shared.sizes) {
            shared.housekeeper.request_flush();
        }
        Ok(())
    }
}

/// Converts an error of a write to the database, which may have happened in the background.
fn failure(path: &Path, doing: &'static str, error: rocksdb::Error) -> StorageError {
    match io_error(path, doing, error.clone()) {
        damaged @ StorageError::Damaged { .. } => damaged,
        _ => StorageError::Io {
            doing,
            source: io::Error::other(cause(path, error.into_string())),
        },
    }
}

fn complete<'a>(items: impl Iterator<Item = &'a mut Item>) {
    for completion in items.filter_map(|item| item.completion.take()) {
        completion(Ok(()));
    }
}

/// What is written together.
struct Size {
    count: usize,
    bytes: usize,
    /// Entries and other records.
    records: usize,
    /// There is nothing but appended entries.
    is_appends: bool,
}

impl Size {
    /// As many of the first items as are to be synced at once.
    fn of_next(items: &VecDeque<Item>) -> Size {
        let mut size = Size {
            count: 0,
            bytes: 0,
            records: 0,
            is_appends: true,
        };
        for item in items {
            if size.count > 0 && size.bytes + item.bytes > WRITE_BATCH_BYTES_MAX {
                break;
            }
            size.bytes += item.bytes;
            size.count += 1;
            let Some(change) = &item.change else {
                continue;
            };
            size.records += match &change.write {
                Write::Append(entries) | Write::Repair(entries) => entries.len(),
                Write::Run { records, .. } => records.len(),
                _ => 4,
            };
            size.is_appends &= matches!(change.write, Write::Append(_));
            if change.changes_files() {
                break;
            }
        }
        size
    }

    /// About as many as the record of the journal will have.
    fn record_bytes(&self) -> usize {
        self.bytes + RECORD_OVERHEAD_BYTES * (self.records + 1)
    }
}

/// Returns why a write failed. After a first failure, which may have been in a background thread,
/// RocksDB only reports that there was one: then a test write to the disk shows the cause.
fn cause(path: &Path, error: String) -> String {
    if !error.contains("Seen error") && !error.contains("previous error") {
        return error;
    }
    let probe = path.join("probe");
    let written = File::create(&probe).and_then(|mut file| {
        file.write_all(&[0; 4096])?;
        file.sync_all()
    });
    drop(std::fs::remove_file(&probe));
    match written {
        Ok(()) => format!("{error} (a later test write to the disk succeeded)"),
        Err(reason) => format!("{}: {reason}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_failure_of_rocksdb_is_reported_with_the_error_of_the_disk() {
        let removed = Path::new("/nowhere/store");
        let reported = cause(
            removed,
            "IO error: Seen error. Skip writing buffer.".to_owned(),
        );
        assert!(
            reported.starts_with("/nowhere/store: No such file"),
            "{reported}"
        );
        assert_eq!(
            cause(removed, "IO error: full".to_owned()),
            "IO error: full"
        );
    }
}
