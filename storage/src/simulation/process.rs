//! One run of the engine, from a startup to a crash or a shutdown, without threads.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_primitives::Unpoisoned;

use crate::background::collector::Collector;
use crate::background::eraser::Eraser;
use crate::background::pack_schedule::Logs;
use crate::background::pack_thread::PackerLock;
use crate::background::reclaim::Reclaimer;
use crate::background::slices::Progress;
use crate::background::table_eraser::TableEraser;
use crate::engine::committer::Committer;
use crate::engine::indexer::Indexer;
use crate::engine::shared::Shared;
use crate::engine::{self, Engine, EngineOptions, Parts};
use crate::error::StorageError;
use crate::index::reader::io_error;
use crate::journal::Route;
use crate::journal::simulated_device::SimulatedDevice;
use crate::space::ledger::Pressure;
use crate::space::sizes::Sizes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Commit,
    Index,
    Watermark,
    Estimate,
    FlushIfDue,
    FreeEmpty,
    DeleteSurplus,
    Collect,
    Pack,
    Reclaim,
    Erase,
    EraseTables,
}

impl Job {
    /// The jobs that have work without a deadline for erasure.
    pub(super) const ALL: [Job; 10] = [
        Job::Commit,
        Job::Index,
        Job::Watermark,
        Job::Estimate,
        Job::FlushIfDue,
        Job::FreeEmpty,
        Job::DeleteSurplus,
        Job::Collect,
        Job::Pack,
        Job::Reclaim,
    ];
}

/// An open engine and its jobs. Dropping it simulates a crash.
pub(super) struct Process {
    pub(super) engine: Arc<Engine>,
    pub(super) shared: Arc<Shared>,
    device: SimulatedDevice,
    committer: Arc<Mutex<Committer>>,
    indexer: Arc<Mutex<Indexer>>,
    collector: Mutex<Collector>,
    pub(super) packer: Arc<PackerLock>,
    reclaimer: Mutex<Reclaimer>,
    eraser: Mutex<Eraser>,
    table_eraser: Mutex<TableEraser>,
    /// The error of a commit that a waiting caller ran.
    failure: Arc<Mutex<Option<StorageError>>>,
}

impl Process {
    pub(super) fn start(
        path: &Path,
        device: &SimulatedDevice,
        sizes: Sizes,
        tail_cache_bytes: usize,
    ) -> Result<Arc<Process>, StorageError> {
        let options = EngineOptions {
            tail_cache_bytes,
            queue_bytes_max: 48 << 10,
            block_cache_bytes: 1 << 20,
            open_files_max: Some(2_000),
            keeps_ballast: true,
            ..EngineOptions::default()
        };
        let mut parts = Parts::open(path, Arc::new(device.clone()), sizes, &options)?;
        parts.committer.fixed_route = Some(Route::Direct);
        let process = Process {
            engine: Engine::without_threads(parts.shared.clone()),
            shared: parts.shared,
            device: device.clone(),
            committer: Arc::new(Mutex::new(parts.committer)),
            indexer: Arc::new(Mutex::new(parts.indexer)),
            collector: Mutex::default(),
            packer: parts.packer,
            reclaimer: Mutex::new(parts.reclaimer),
            eraser: Mutex::default(),
            table_eraser: Mutex::default(),
            failure: Arc::default(),
        };
        let shared = Arc::downgrade(&process.shared);
        let (committer, failure) = (process.committer.clone(), process.failure.clone());
        let (indexer, device) = (process.indexer.clone(), device.clone());
        let step = move || {
            let (shared, mut committer) =
                (shared.upgrade().unwrap(), committer.lock().unpoisoned());
            // The caller cannot return the error. Record it to end the run, and retry the step with
            // unlimited disk space.
            let has_committed = committer.step(&shared).unwrap_or_else(|error| {
                *failure.lock().unpoisoned() = Some(error);
                device.state().capacity = u64::MAX;
                committer.step(&shared).unwrap()
            });
            // The journal runs ahead of the index by the maximum allowed amount.
            assert!(has_committed || indexer.lock().unpoisoned().step(&shared).unwrap());
        };
        assert!(process.shared.writer.step.set(Box::new(step)).is_ok());
        process.count_tables();
        Ok(Arc::new(process))
    }

    /// Charges RocksDB's tables to the device.
    pub(super) fn count_tables(&self) {
        let bytes = self.shared.index.table_bytes();
        self.device.state().table_bytes = bytes;
    }

    pub(super) fn take_failure(&self) -> Option<StorageError> {
        self.failure.lock().unpoisoned().take()
    }

    pub(super) fn pressure(&self) -> Pressure {
        self.count_tables();
        self.shared.measure_space().unwrap()
    }

    pub(super) fn compacts(&self) -> bool {
        self.reclaimer.lock().unpoisoned().compacts()
    }

    /// Whether the packer or the collector has read a chunk that it has not written yet.
    pub(super) fn has_chunk(&self) -> bool {
        self.packer.lock().has_chunk() || self.collector.lock().unpoisoned().has_chunk()
    }

    /// Runs one step of a job. Returns whether the job had work.
    pub(super) fn step(&self, job: Job) -> Result<bool, StorageError> {
        let (shared, index) = (&*self.shared, &self.shared.index);
        Ok(match job {
            Job::Commit => self.committer.lock().unpoisoned().step(shared)?,
            Job::Index => self.indexer.lock().unpoisoned().step(shared)?,
            Job::Watermark => {
                shared.housekeeper.write_watermark(&index.db).unwrap();
                shared.restore_ballast();
                false
            }
            Job::Estimate => (index.estimate_next())
                .map_err(|error| io_error(index.db.path(), "estimating", error))?,
            Job::FlushIfDue => shared.flush_if_due(self.pressure())?,
            Job::FreeEmpty => shared.free_empty_segments()?,
            Job::DeleteSurplus => index.segments.delete_surplus(self.pressure()),
            Job::Collect => {
                let progress = self
                    .collector
                    .lock()
                    .unpoisoned()
                    .step(shared, self.pressure())?;
                matches!(progress, Progress::Worked | Progress::Waiting(_))
            }
            Job::Pack => self.packer.lock().step(shared, self.pressure())? != Progress::Idle,
            Job::Erase => {
                self.pressure();
                let mut collector = self.collector.lock().unpoisoned();
                let mut eraser = self.eraser.lock().unpoisoned();
                eraser.step(shared, &self.packer, &mut collector)? != Progress::Idle
            }
            Job::EraseTables => loop {
                self.count_tables();
                match self.table_eraser.lock().unpoisoned().step(shared)? {
                    // RocksDB deletes files on its own thread, which no seed controls.
                    Progress::Blocked => std::thread::sleep(Duration::from_millis(1)),
                    progress => break progress != Progress::Idle,
                }
            },
            Job::Reclaim => {
                self.count_tables();
                self.reclaimer.lock().unpoisoned().step(shared)?
            }
        })
    }

    /// Begins a pass of the packer, which is otherwise idle.
    pub(super) fn begin_pass(&self) {
        self.begin_pass_over(Logs::Changed);
    }

    pub(super) fn begin_pass_over(&self, logs: Logs) {
        self.shared.pack_schedule.start(Duration::ZERO);
        self.packer.lock().begin_pass(&self.shared, logs);
    }

    /// Runs a whole pass of the packer.
    pub(super) fn pack(&self) -> Result<(), StorageError> {
        self.drain()?;
        self.begin_pass();
        self.finish_pass()
    }

    /// Runs the packer until it is idle or paused.
    pub(super) fn finish_pass(&self) -> Result<(), StorageError> {
        while self.step(Job::Pack)? {
            self.drain()?;
        }
        Ok(())
    }

    /// Whether a log has entries that the packer must visit, but no packer pass is running or due.
    pub(super) fn packer_overlooks_entries(&self) -> bool {
        let packer = self.packer.lock();
        if packer.is_in_pass() || packer.needs_pass() {
            return false;
        }
        let groups = self.shared.groups.read().unpoisoned();
        groups.values().any(|group| {
            let inner = group.lock();
            !inner.dropped && inner.packer_index < inner.state.next_index()
        })
    }

    /// Runs every job once. Returns whether any had work.
    pub(super) fn round(&self) -> Result<bool, StorageError> {
        (Job::ALL.iter()).try_fold(false, |has_worked, job| Ok(self.step(*job)? | has_worked))
    }

    /// Commits and indexes all queued writes.
    pub(super) fn drain(&self) -> Result<(), StorageError> {
        while self.step(Job::Commit)? || self.step(Job::Index)? {}
        Ok(())
    }

    /// Writes the queue, and empties the tail cache.
    pub(super) fn evict_all(&self) -> Result<(), StorageError> {
        self.drain()?;
        let groups = self.shared.groups.read().unpoisoned();
        groups.values().for_each(|group| group.lock().tail.clear());
        Ok(())
    }

    pub(super) fn shut_down(&self) -> Result<(), StorageError> {
        self.drain()?;
        engine::finish(&self.shared);
        Ok(())
    }
}
