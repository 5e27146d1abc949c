//! The last stage of a commit: applies durable journal records to the index, in journal order,
//! while the committer ([`crate::engine::committer`]) writes and syncs the next ones.
//! The indexer also releases the cached entries and the buffers that an idle store does not need.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Instant;

use crate::engine::evictor::{Evictor, IDLE_WINDOW};
use crate::engine::shared::Shared;
use crate::engine::writer::Item;
use crate::error::StorageError;
use crate::fatal::{AbortOnPanic, fatal};
use crate::frame_buffers::FRAME_BUFFERS;
use crate::index::reader::io_error;
use crate::log::Write;
use crate::planted_bugs::last_step;

/// The only writer of journal records to the index, and the owner of the evictor.
pub(crate) struct Indexer {
    evictor: Evictor,
}

impl Indexer {
    pub(crate) fn new(tail_cache_bytes: usize) -> Indexer {
        Indexer {
            evictor: Evictor::new(tail_cache_bytes),
        }
    }

    pub(crate) fn run(mut self, shared: &Shared, on_corruption: fn(&StorageError)) {
        let _guard = AbortOnPanic;
        let mut window_start = Instant::now();
        loop {
            if window_start.elapsed() >= IDLE_WINDOW {
                self.evictor.end_window();
                shared.index.segments.slabs.shrink();
                FRAME_BUFFERS.shrink();
                window_start = Instant::now();
            }
            let deadline = window_start + IDLE_WINDOW;
            match self.step(shared) {
                Ok(has_worked) if has_worked || shared.backlog.wait(deadline) => {}
                Ok(_) => return,
                Err(StorageError::Io { operation, source }) => fatal(operation, &source),
                Err(error) => {
                    on_corruption(&error);
                    fatal("updating the database", &error)
                }
            }
        }
    }

    /// Applies the next record. Returns `false` if there is none. No step may follow an error.
    pub(crate) fn step(&mut self, shared: &Shared) -> Result<bool, StorageError> {
        let Some(mut record) = shared.backlog.pop() else {
            return Ok(false);
        };
        let index = &shared.index;
        let failed = |operation| move |error| failure(index.db.path(), operation, error);
        (index.apply(record.batch, &record.contents, record.end))
            .map_err(failed("updating the database"))?;
        last_step::APPLIED.crash_here();
        // Only the last item of a record can change files of the database.
        if let Some(change) = record.items.last().and_then(|item| item.change.as_ref()) {
            (change.change_files(&index.db)).map_err(failed("adding or deleting tables"))?;
        }
        // The committer takes a written ticket as proof that these completions have run.
        record.items.iter_mut().for_each(Item::complete);
        shared.writer.applied(record.items.len());
        for item in record.items {
            match item.change {
                Some(change) if matches!(change.write, Write::Append(_)) => {
                    (self.evictor).written(change.group, change.submission, item.bytes);
                }
                Some(change) => shared.removed(&change),
                None => {}
            }
        }
        self.evict(shared);
        shared.writer.release(record.bytes);
        if index.has_much_unflushed(&shared.sizes) {
            shared.housekeeper.request_flush();
        }
        Ok(true)
    }

    fn evict(&mut self, shared: &Shared) {
        let is_packing = shared.pack_schedule.is_active();
        let small_bytes = shared.sizes.small_piece_bytes();
        self.evictor.evict(if is_packing { small_bytes } else { 0 });
    }
}

/// Converts an error of a write to the database, which may have happened in the background.
fn failure(path: &Path, operation: &'static str, error: rocksdb::Error) -> StorageError {
    match io_error(path, operation, error.clone()) {
        corrupt @ StorageError::DatabaseCorrupt { .. } => corrupt,
        _ => StorageError::Io {
            operation,
            source: io::Error::other(cause(path, error.into_string())),
        },
    }
}

/// Returns why a write failed. After a first failure, perhaps in a background thread, RocksDB omits
/// the cause, so a test write to the disk determines it.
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
    fn a_background_failure_of_rocksdb_is_reported_with_the_disk_error() {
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
