//! [`Engine`], the [`LogStore`] on disk: one journal and one RocksDB for all groups of a node.
//!
//! An engine has six threads: the committer ([`crate::engine::committer`]), the indexer
//! ([`crate::engine::indexer`]), the housekeeper ([`crate::background::housekeeping`]), the packer
//! ([`crate::background::pack_thread`]), the reclaimer ([`crate::background::reclaim`]) and the
//! deleter ([`crate::background::deleter`]). They run step functions, which the simulation runs on
//! one thread. Dropping the engine writes and syncs the queue, and then stops the threads. Under
//! heavy load, the journal starts more threads for direct writes.

mod backlog;
mod batch;
mod blocks;
mod cache_bypass;
pub(crate) mod committer;
pub(crate) mod evictor;
pub(crate) mod group_log;
pub(crate) mod indexer;
mod log;
#[cfg(test)]
mod pack_tests;
mod preread;
mod record_size;
pub(crate) mod recovery;
#[cfg(test)]
mod runs_tests;
pub(crate) mod shared;
mod sync_probe;
pub(crate) mod tail_cache;
pub(crate) mod watermark;
pub(crate) mod writer;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use drave_primitives::Unpoisoned;

use crate::background::failures::Failures;
use crate::background::housekeeper::Housekeeper;
use crate::background::pack_schedule::PackSchedule;
use crate::background::pack_thread::{self, PackerLock};
use crate::background::reclaim::Reclaimer;
use crate::background::{deleter, housekeeping};
use crate::engine::backlog::Backlog;
use crate::engine::committer::Committer;
use crate::engine::indexer::Indexer;
use crate::engine::recovery::Refusal;
use crate::engine::shared::Shared;
use crate::engine::writer::Writer;
use crate::erasure::Erasures;
use crate::error::StorageError;
use crate::files;
use crate::frame_buffers::FRAME_BUFFERS;
use crate::group_id::GroupId;
use crate::index::keys;
use crate::index::log_ends;
use crate::index::manifest;
use crate::index::opening;
pub use crate::index::options::EngineOptions;
use crate::index::reader::{Reader, io_error};
use crate::index::run_table;
use crate::journal::{Ballast, Device, DirectWrites, FileSystem, Freeing, Journal, Segments};
use crate::legacy::blob_garbage::blob_bytes;
use crate::limits::{FRAME_BUFFERS_BYTES_MAX, FRAME_BUFFERS_FRACTION};
use crate::log::{Completion, SharedLog};
use crate::pinned::with_configured_paths;
use crate::scrub::cursor::{ScrubCursor, ScrubStep};
use crate::space::ledger::Ledger;
use crate::space::sizes::Sizes;
use crate::store::{LogStore, StoreActivity};

const JOURNAL: &str = "journal";
const BALLAST: &str = "ballast";
/// Name of the file that reserves space for a startup.
const STARTUP_RESERVE: &str = "startup-reserve";
/// Name of the temporary file that measures whether holes free disk space.
const HOLE_PROBE: &str = "hole-probe";
/// The size that is assumed for a file system that reports none.
const UNKNOWN_DISK_BYTES: u64 = 64 << 30;
/// A smaller disk is treated as having this size when files and buffers are sized.
const SIZED_DISK_BYTES_MIN: u64 = 64 << 20;
const WATERMARK: &str = "synced";
const DATABASE: &str = "rocksdb";

/// Whether there is a store in `path`.
pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    opening::exists(&path.join(DATABASE))
}

/// Whether the store in `path` has a watermark. Fails if that cannot be determined.
pub(crate) fn has_watermark(path: &Path) -> io::Result<bool> {
    match watermark::read(&path.join(WATERMARK)) {
        Ok(found) => Ok(found.is_some()),
        Err(error) if watermark::is_corruption(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Deletes the ballast of the store in `path`, which may be open. Returns whether the ballast
/// existed.
pub(crate) fn delete_ballast(path: &Path) -> bool {
    let path = path.join(BALLAST);
    let is_deleted = fs::remove_file(&path).is_ok();
    if is_deleted {
        tracing::warn!(
            path = %path.display(),
            "the disk is full: the ballast file is deleted so that reads and deletions continue"
        );
    }
    is_deleted
}

/// A [`LogStore`] on disk.
pub struct Engine {
    /// Each log handle keeps the engine open.
    this: Weak<Engine>,
    shared: Arc<Shared>,
    on_corruption: fn(&StorageError),
    /// The engine's threads; `None` in the simulation, where dropping the engine simulates a crash.
    threads: Option<Threads>,
}

struct Threads {
    committer: JoinHandle<()>,
    indexer: JoinHandle<()>,
    housekeeper: JoinHandle<()>,
    packer: JoinHandle<()>,
    reclaimer: JoinHandle<()>,
    deleter: JoinHandle<()>,
}

/// A recovered store whose background jobs have not started yet.
pub(crate) struct Parts {
    pub(crate) shared: Arc<Shared>,
    pub(crate) committer: Committer,
    pub(crate) indexer: Indexer,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) packer: Arc<PackerLock>,
}

impl Parts {
    /// Opens the store in the existing directory `path`, with its journal on `device`.
    pub(crate) fn open(
        path: &Path,
        device: Arc<dyn Device>,
        sizes: Sizes,
        options: &EngineOptions,
    ) -> Result<Parts, StorageError> {
        let refused = |reason: String| StorageError::Directory {
            path: path.display().to_string(),
            reason,
        };
        let lost = |reason: String| StorageError::Lost {
            path: path.display().to_string(),
            reason,
        };
        let io = |operation| move |source: io::Error| StorageError::Io { operation, source };
        // Each of these files is deleted only if the startup still lacks space.
        let [ballast, startup_reserve] = [BALLAST, STARTUP_RESERVE].map(|name| {
            let (bytes, is_wanted) = (sizes.ballast_bytes, options.keeps_ballast);
            Ballast::open(device.clone(), path.join(name), bytes, is_wanted)
                .map_err(io("measuring disk space"))
        });
        let (ballast, startup_reserve) = (Arc::new(ballast?), startup_reserve?);
        let freeing = Freeing::measure(&*device, &path.join(HOLE_PROBE), sizes.ballast_bytes / 2);
        let watermark_path = path.join(WATERMARK);
        let watermark = watermark::read(&watermark_path).map_err(|error| {
            if !watermark::is_corruption(&error) {
                return io("reading the watermark")(error);
            }
            lost(format!(
                "has an unreadable watermark file {} ({error}), so data loss cannot be ruled out",
                watermark_path.display()
            ))
        })?;
        let database = path.join(DATABASE);
        if let Some(known) = watermark {
            manifest::check(&database, known.manifest).map_err(|error| {
                StorageError::DatabaseCorrupt {
                    path: database.display().to_string(),
                    reason: error.to_string(),
                }
            })?;
        }
        let synced = watermark.map(|known| known.synced);
        let free = device.space().map_err(io("measuring disk space"))?.free;
        let compacts = free >= sizes.compaction_bytes(opening::table_bytes(&database));
        let (db, families) = opening::open(&database, synced, options, &sizes, compacts)?;
        run_table::delete_leftovers(&database).map_err(io("deleting unfinished tables"))?;
        // The new directory entries must survive a power cut too.
        files::sync_directory(path).map_err(io("syncing the store's directory"))?;
        let open_max = options.open_files_max.map_or(usize::MAX, |max| max / 2);
        let recovered = recovery::recover(db, synced, || {
            let folder = path.join(JOURNAL);
            Segments::open(device.clone(), &folder, sizes.segment_bytes, open_max)
                .map(|segments| segments.with_freeing(freeing))
                .map(|segments| segments.with_read_buffers(options.read_buffer_bytes))
        });
        let (index, end) = recovered.map_err(|refusal| match refusal {
            Refusal::Newer(found) => refused(format!(
                "has format version {found}, but this binary writes version {}; run the version of \
                 drave that wrote it",
                keys::FORMAT_WITH_PACKS
            )),
            Refusal::Lost(reason) => lost(format!("is corrupt or incomplete: {reason}")),
            Refusal::Failed(error) => error,
        })?;
        let housekeeper = Housekeeper::new(watermark_path, end);
        // Write a new watermark, because every startup creates a new manifest.
        (housekeeper.write_watermark(&index.db)).map_err(io("writing the watermark"))?;
        let ends = log_ends::read(&index.db, end)
            .map_err(|error| io_error(&database, "reading the log end positions", error))?;
        let segments = index.segments.clone();
        let direct = DirectWrites::new(sizes.direct_threads(), sizes.direct_chunk_bytes());
        let mut journal = Journal::new(segments, ballast.clone(), direct, end, sizes.segment_bytes);
        journal.has_clock = !sizes.is_stepped;
        let shared = Arc::new(Shared {
            index,
            runs_options: families.runs,
            groups: RwLock::default(),
            drops: AtomicU64::new(0),
            unloaded_ends: Mutex::new(ends),
            moved_bytes: AtomicU64::new(0),
            packed_bytes: AtomicU64::new(0),
            failures: Failures::default(),
            corrupt: Mutex::default(),
            sizes,
            device,
            ballast,
            startup_reserve,
            ledger: Ledger::new(options.reserve_bytes),
            writer: Writer::new(options.queue_bytes_max),
            backlog: Backlog::new(options.queue_bytes_max),
            housekeeper,
            pack_schedule: PackSchedule::new(options.tail_cache_bytes),
        });
        shared.restore_ballast();
        let reserved = shared.startup_reserve.restore_part();
        shared.failures.check("reserving disk space", reserved);
        shared.measure_space().map_err(io("measuring disk space"))?;
        Ok(Parts {
            reclaimer: Reclaimer::new(compacts),
            packer: Arc::default(),
            committer: Committer::new(journal),
            indexer: Indexer::new(options.tail_cache_bytes),
            shared,
        })
    }

    fn spawn(self, on_corruption: fn(&StorageError)) -> io::Result<Threads> {
        let spawn = |name: &str, body: Box<dyn FnOnce(&Shared) + Send>| {
            let shared = self.shared.clone();
            let thread = thread::Builder::new().name(name.into());
            thread.spawn(move || body(&shared))
        };
        let (committer, indexer, reclaimer) = (self.committer, self.indexer, self.reclaimer);
        let packer = self.packer.clone();
        let keep_house = move |shared: &Shared| housekeeping::run(shared, &packer);
        let pack = move |shared: &Shared| pack_thread::run(shared, &self.packer);
        Ok(Threads {
            committer: spawn("store-writer", Box::new(|shared| committer.run(shared)))?,
            indexer: spawn(
                "store-indexer",
                Box::new(move |shared| indexer.run(shared, on_corruption)),
            )?,
            housekeeper: spawn("store-housekeep", Box::new(keep_house))?,
            packer: spawn("store-pack", Box::new(pack))?,
            reclaimer: spawn("store-reclaim", Box::new(|shared| reclaimer.run(shared)))?,
            deleter: spawn("store-delete", Box::new(deleter::run))?,
        })
    }
}

impl Engine {
    /// Opens the store in `path`, and creates it if it does not exist.
    pub fn open(path: &Path, mut options: EngineOptions) -> Result<Arc<Engine>, StorageError> {
        let io = |operation| move |source: io::Error| StorageError::Io { operation, source };
        if !path.exists() {
            fs::create_dir_all(path)
                .and_then(|()| files::sync_directory(&path.join("..")))
                .map_err(io("creating the store's directory"))?;
        }
        let device = Arc::new(FileSystem(path.to_owned()));
        let disk_bytes = match device.space().map_err(io("measuring disk space"))?.total {
            0 => UNKNOWN_DISK_BYTES,
            total => total.max(SIZED_DISK_BYTES_MIN),
        };
        let mut sizes = Sizes::of(disk_bytes, options.write_buffer_bytes);
        sizes.segment_bytes = options.segment_bytes.unwrap_or(sizes.segment_bytes);
        let frame_bytes =
            FRAME_BUFFERS_BYTES_MAX.min(options.tail_cache_bytes / FRAME_BUFFERS_FRACTION);
        FRAME_BUFFERS.set_limit(frame_bytes);
        options.tail_cache_bytes -= frame_bytes;
        let parts = Parts::open(path, device, sizes, &options)?;
        let shared = parts.shared.clone();
        let threads =
            (parts.spawn(options.on_corruption)).map_err(io("starting the storage threads"))?;
        Ok(Engine::new(shared, options.on_corruption, Some(threads)))
    }

    /// Creates an engine without threads. The caller runs its jobs.
    #[cfg(test)]
    pub(crate) fn without_threads(shared: Arc<Shared>) -> Arc<Engine> {
        Engine::new(shared, |_| {}, None)
    }

    fn new(
        shared: Arc<Shared>,
        on_corruption: fn(&StorageError),
        threads: Option<Threads>,
    ) -> Arc<Engine> {
        Arc::new_cyclic(|this| Engine {
            this: this.clone(),
            shared,
            on_corruption,
            threads,
        })
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let Some(threads) = self.threads.take() else {
            return;
        };
        let completing = [&threads.committer, &threads.indexer].map(|it| it.thread().id());
        if !completing.contains(&thread::current().id()) {
            return threads.close(&self.shared);
        }
        // A completion has dropped the last reference, and its thread cannot wait for itself.
        let shared = self.shared.clone();
        let closing = thread::Builder::new().name("store-close".into());
        if let Err(error) = closing.spawn(move || threads.close(&shared)) {
            tracing::warn!(
                %error,
                "failed to close the store cleanly; the next startup may take longer to replay the \
                 journal"
            );
        }
    }
}

impl Threads {
    /// Writes and syncs the queued writes, and stops the threads.
    fn close(self, shared: &Shared) {
        let join = |thread: JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!("a storage thread panicked");
            }
        };
        // The packer and the housekeeper may be writing to the journal.
        shared.pack_schedule.close();
        shared.housekeeper.close();
        join(self.packer);
        join(self.housekeeper);
        join(self.reclaimer);
        join(self.deleter);
        shared.writer.close();
        join(self.committer);
        shared.backlog.close();
        join(self.indexer);
        finish(shared);
    }
}

/// Flushes the store, so that the next startup replays nothing. The queue and jobs must be idle.
pub(crate) fn finish(shared: &Shared) {
    let index = &shared.index;
    let ends = shared.log_ends();
    let stored = log_ends::write(&index.db, index.end(), &ends).and_then(|()| index.flush());
    if let Err(error) = stored {
        tracing::warn!(
            %error,
            "failed to close the store cleanly; the next startup may take longer to replay the \
             journal"
        );
    }
    if let Err(error) = shared.housekeeper.write_watermark(&index.db) {
        // This is harmless: the next startup checks against the previous watermark.
        tracing::warn!(%error, "failed to write the watermark at shutdown");
    }
}

impl Engine {
    /// Calls `on_corruption` if the result shows that the database is corrupt. Returns the result.
    fn report_corruption<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error @ StorageError::DatabaseCorrupt { .. }) = &result {
            (self.on_corruption)(error);
        }
        result
    }
}

impl LogStore for Engine {
    fn log(&self, group: GroupId) -> Result<SharedLog, StorageError> {
        let engine = self.this.upgrade().expect("`self` keeps it alive");
        let group = self.report_corruption(self.shared.group(group))?;
        Ok(Arc::new(log::EngineLog { engine, group }))
    }

    fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let writer = &self.shared.writer;
        writer.wait_written(writer.push(None, None, 0));
        self.report_corruption(Reader::new(&self.shared.index).groups())
    }

    fn scrub(&self, cursor: &ScrubCursor) -> Result<ScrubStep, StorageError> {
        self.shared.scrub(cursor)
    }

    fn batch(&self, work: &mut dyn FnMut()) {
        batch::run(work, || self.shared.writer.wake());
    }

    fn sync_floor(&self) -> Duration {
        self.shared.writer.sync_floor()
    }

    fn last_sync_age_ms(&self) -> u64 {
        self.shared.writer.last_sync_age_ms()
    }

    fn activity(&self) -> StoreActivity {
        StoreActivity {
            unflushed_bytes: Reader::new(&self.shared.index).unflushed_bytes(),
            journal_bytes: self.shared.index.segments.bytes(),
            gc_moved_bytes: self.shared.moved_bytes.load(Ordering::Relaxed),
            packed_bytes: self.shared.packed_bytes.load(Ordering::Relaxed),
            ..self.shared.writer.activity()
        }
    }

    fn ledger(&self) -> Option<&Arc<Ledger>> {
        Some(&self.shared.ledger)
    }

    fn measure_space(&self) -> io::Result<()> {
        self.shared.measure_space().map(drop)
    }

    fn housekeeping_failure(&self) -> Option<String> {
        self.shared.failures.first()
    }

    fn start_packing(&self, interval: Duration) {
        self.shared.pack_schedule.start(interval);
    }

    fn erasures(&self) -> Option<&Erasures> {
        Some(&self.shared.index.erasures)
    }

    fn start_erasure(&self) {
        if self.shared.index.erasures.is_due() {
            self.shared.housekeeper.request_flush();
        }
    }

    fn unerasable_files(&self) -> io::Result<Vec<PathBuf>> {
        let index = &self.shared.index;
        let mut files = index.segments.unrecognized.clone();
        if blob_bytes(&index.db) > 0 {
            for file in fs::read_dir(index.db.path())? {
                let is_blob = |path: &PathBuf| path.extension().is_some_and(|it| it == "blob");
                files.extend(Some(file?.path()).filter(is_blob));
            }
        }
        let configured = |path: &PathBuf| with_configured_paths(&path.display()).into();
        Ok(files.iter().map(configured).collect())
    }

    fn take_corrupt_entries(&self) -> Vec<StorageError> {
        std::mem::take(&mut self.shared.corrupt.lock().unpoisoned())
    }

    fn unreadable_tables(&self) -> Vec<StorageError> {
        let index = &self.shared.index;
        index.unreadable.check(index.db.path())
    }

    fn flush_tables(&self) -> Result<(), StorageError> {
        let index = &self.shared.index;
        (index.flush()).map_err(|error| io_error(index.db.path(), "writing tables", error))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let completion: Completion = Box::new(move |result| {
            if sender.send(result).is_err() {
                tracing::debug!("the caller is no longer waiting for the flush");
            }
        });
        self.shared.writer.reserve(0);
        self.shared.writer.push(None, Some(completion), 0);
        receiver
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the store is closed")))
            .map_err(|source| StorageError::Io {
                operation: "flushing",
                source,
            })
    }
}
