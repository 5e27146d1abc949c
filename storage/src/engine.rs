//! [`Engine`], the [`LogStore`] on disk: one journal and one RocksDB for all groups of a node.
//!
//! An engine has two threads: the writer ([`crate::writer`]) and the housekeeper ([`crate::housekeeper`]). Both sleep while there
//! is nothing to do. Dropping the engine writes and syncs what is queued, then ends them.

mod log;
#[cfg(test)]
mod runs_tests;

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak, mpsc};
use std::thread::{self, JoinHandle};

use rocksdb::Options;

use crate::change::Change;
use crate::disk_space::DiskSpace;
use crate::error::StorageError;
use crate::evictor::Evictor;
use crate::files;
use crate::group_id::GroupId;
use crate::housekeeper::Housekeeper;
use crate::index::Index;
use crate::journal::Journal;
use crate::keys;
use crate::log::{Completion, SharedLog};
use crate::log_ends::{self, LogEnd};
use crate::manifest;
use crate::opening;
use crate::options;
pub use crate::options::EngineOptions;
use crate::reader::{Reader, io_error};
use crate::recovery::{self, Refusal};
use crate::run_table;
use crate::scrub::{ScrubCursor, ScrubStep};
use crate::shared::Shared;
use crate::store::{LogStore, StoreActivity};
use crate::watermark;
use crate::writer::Writer;

/// Name of the file with the watermark.
const WATERMARK: &str = "synced";
/// Name of the database's folder.
const DATABASE: &str = "rocksdb";

/// Whether there is a store in `path`.
pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    opening::exists(&path.join(DATABASE))
}

/// Whether the store in `path` has its record of what was synced. Fails if that can't be found out.
pub(crate) fn has_watermark(path: &Path) -> io::Result<bool> {
    match watermark::read(&path.join(WATERMARK)) {
        Ok(found) => Ok(found.is_some()),
        Err(error) if watermark::is_damage(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// A [`LogStore`] on disk.
pub struct Engine {
    /// The logs that it hands out keep it open.
    this: Weak<Engine>,
    shared: Arc<Shared>,
    on_damage: fn(&StorageError),
    writer: Option<JoinHandle<()>>,
    housekeeper: Option<JoinHandle<()>>,
}

impl Engine {
    /// Opens the store in `path`; creates it if there is none.
    pub fn open(path: &Path, engine_options: EngineOptions) -> Result<Arc<Engine>, StorageError> {
        let refused = |reason: String| StorageError::Directory {
            path: path.display().to_string(),
            reason,
        };
        let lost = |reason: String| StorageError::Lost {
            path: path.display().to_string(),
            reason,
        };
        let io = |doing| move |source: io::Error| StorageError::Io { doing, source };
        fs::create_dir_all(path).map_err(io("creating the store's directory"))?;
        let watermark_path = path.join(WATERMARK);
        let watermark = watermark::read(&watermark_path).map_err(|error| {
            if !watermark::is_damage(&error) {
                return io("reading the record of what was synced")(error);
            }
            lost(format!(
                "can't read its record of what was synced, {} ({error}), so nobody can say whether anything is missing",
                watermark_path.display()
            ))
        })?;
        let database = path.join(DATABASE);
        if let Some(known) = watermark {
            manifest::check(&database, known.manifest).map_err(|reason| StorageError::Damaged {
                path: database.display().to_string(),
                reason,
            })?;
        }
        let synced = watermark.map(|known| known.synced);
        let (db, families) = opening::open(&database, synced, &engine_options)?;
        run_table::delete_leftovers(&database).map_err(io("deleting unfinished tables"))?;
        // The new directory entries must survive a power cut too.
        for directory in [Some(path), path.parent()].into_iter().flatten() {
            files::sync_directory(directory).map_err(io("syncing the store's directory"))?;
        }
        let segment_bytes = match engine_options.segment_bytes {
            Some(bytes) => bytes,
            None => options::segment_bytes(DiskSpace::at(path).map_err(io("measuring the disk"))?),
        };
        let open_max = engine_options
            .open_files_max
            .map_or(usize::MAX, |max| max / 2);
        let recovered = recovery::recover(db, path, synced, segment_bytes, open_max);
        let (index, end) = recovered.map_err(|refusal| match refusal {
            Refusal::Newer(found) => refused(format!(
                "its format is version {found}, this program writes version {}; use the program that wrote it",
                keys::FORMAT_VERSION
            )),
            Refusal::Lost(reason) => lost(format!("can't be trusted: {reason}")),
            Refusal::Failed(error) => error,
        })?;
        let housekeeper = Housekeeper::new(watermark_path);
        // Every start creates a new manifest.
        housekeeper
            .write_watermark(&index.db, end)
            .map_err(io("writing the watermark"))?;
        let ends = log_ends::read(&index.db, end)
            .map_err(|error| io_error(&database, "reading where logs end", error))?;
        let segments = index.segments.clone();
        let journal = Journal::new(segments, end, segment_bytes);
        Engine::start(
            index,
            journal,
            families.runs,
            ends,
            housekeeper,
            &engine_options,
        )
        .map_err(io("starting the storage threads"))
    }

    fn start(
        index: Index,
        journal: Journal,
        runs_options: Options,
        ends: HashMap<GroupId, LogEnd>,
        housekeeper: Housekeeper,
        engine_options: &EngineOptions,
    ) -> io::Result<Arc<Engine>> {
        let shared = Arc::new(Shared {
            index,
            runs_options,
            groups: RwLock::default(),
            unloaded_ends: Mutex::new(ends),
            gathered_bytes: AtomicU64::new(0),
            writer: Writer::new(engine_options.queue_bytes_max, engine_options.on_damage),
            housekeeper,
        });
        let evictor = Evictor::new(engine_options.tail_cache_bytes);
        let spawn = |name: &str, body: Box<dyn FnOnce(Arc<Shared>) + Send>| {
            let shared = shared.clone();
            let thread = thread::Builder::new().name(name.into());
            thread.spawn(move || body(shared))
        };
        let writer = spawn(
            "store-writer",
            Box::new(move |shared| {
                let Shared {
                    index, housekeeper, ..
                } = &*shared;
                let removed = |change: &Change| shared.removed(change);
                (shared.writer).run(index, journal, housekeeper, evictor, removed);
            }),
        )?;
        let housekeeper = spawn(
            "store-housekeep",
            Box::new(|shared| {
                let mut gathered = None;
                let gather = || shared.gather(&mut gathered);
                shared.housekeeper.run(&shared.index, gather);
            }),
        )?;
        Ok(Arc::new_cyclic(|this| Engine {
            this: this.clone(),
            shared,
            on_damage: engine_options.on_damage,
            writer: Some(writer),
            housekeeper: Some(housekeeper),
        }))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let (writer, housekeeper) = (self.writer.take(), self.housekeeper.take());
        let here = thread::current().id();
        let is_own = |thread: &Option<JoinHandle<()>>| {
            thread.as_ref().is_some_and(|it| it.thread().id() == here)
        };
        if !is_own(&writer) && !is_own(&housekeeper) {
            return close(&self.shared, writer, housekeeper);
        }
        // The last reference was dropped by a completion. The threads wait for each other, so neither can wait for both.
        let shared = self.shared.clone();
        let closing = thread::Builder::new().name("store-close".into());
        if let Err(error) = closing.spawn(move || close(&shared, writer, housekeeper)) {
            tracing::warn!(%error, "the next start has the journal to replay and takes longer");
        }
    }
}

/// Writes and syncs what is queued, ends the threads, and leaves the next start nothing to replay.
fn close(shared: &Shared, writer: Option<JoinHandle<()>>, housekeeper: Option<JoinHandle<()>>) {
    let join = |thread: Option<JoinHandle<()>>| {
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("a storage thread panicked");
        }
    };
    // The housekeeper may be writing to the journal.
    shared.housekeeper.close();
    join(housekeeper);
    shared.writer.close();
    join(writer);
    let index = &shared.index;
    let ends = shared.log_ends();
    let stored = log_ends::write(&index.db, index.end(), &ends).and_then(|()| index.flush());
    if let Err(error) = stored {
        tracing::warn!(%error, "the next start has the journal to replay and takes longer");
    }
    let watermark = (shared.housekeeper).write_watermark(&index.db, index.end());
    if let Err(error) = watermark {
        // The next start only checks against an older one.
        tracing::warn!(%error, "can't write the watermark at close");
    }
}

impl Engine {
    /// Calls `on_damage` if the database turned out to be damaged. Returns the result.
    fn report_damage<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error @ StorageError::Damaged { .. }) = &result {
            (self.on_damage)(error);
        }
        result
    }
}

impl LogStore for Engine {
    fn log(&self, group: GroupId) -> Result<SharedLog, StorageError> {
        let engine = self.this.upgrade().expect("`self` keeps it alive");
        let group = self.report_damage(self.shared.group(group))?;
        Ok(Arc::new(log::EngineLog { engine, group }))
    }

    fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let writer = &self.shared.writer;
        writer.wait_written(writer.last_ticket());
        self.report_damage(Reader::new(&self.shared.index).groups())
    }

    fn scrub(&self, cursor: &ScrubCursor) -> Result<ScrubStep, StorageError> {
        self.shared.scrub(cursor)
    }

    fn last_sync_age_ms(&self) -> u64 {
        self.shared.writer.last_sync_age_ms()
    }

    fn activity(&self) -> StoreActivity {
        StoreActivity {
            unflushed_bytes: Reader::new(&self.shared.index).unflushed_bytes(),
            journal_bytes: self.shared.index.segments.bytes(),
            gathered_bytes: self.shared.gathered_bytes.load(Ordering::Relaxed),
            reusable_bytes: self.shared.index.segments.free_bytes(),
            ..self.shared.writer.activity()
        }
    }

    fn flush_tables(&self) -> Result<(), StorageError> {
        let index = &self.shared.index;
        (index.flush()).map_err(|error| io_error(index.db.path(), "writing tables", error))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let completion: Completion = Box::new(move |result| {
            if sender.send(result).is_err() {
                tracing::debug!("nobody waits for this flush any more");
            }
        });
        self.shared.writer.reserve(0);
        self.shared.writer.push(None, Some(completion), 0);
        receiver
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the store is closed")))
            .map_err(|source| StorageError::Io {
                doing: "flushing",
                source,
            })
    }
}
