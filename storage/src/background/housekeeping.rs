//! The housekeeping thread: writes the watermark, flushes the index, frees empty segments, and
//! runs the eraser ([`crate::background::eraser`]) and garbage collection
//! ([`crate::background::collector`]).
//!
//! Each job is a step function that does not read a clock. [`run`] schedules the steps and limits
//! their time.

use std::io;
use std::time::{Duration, Instant};

use crate::background::collector::Collector;
use crate::background::eraser::Eraser;
use crate::background::idle::Idle;
use crate::background::pack_thread::PackerLock;
use crate::background::slices::{PAUSE, Progress, SLICE, repeat};
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::fatal::{AbortOnPanic, fatal};
use crate::index::reader::io_error;
use crate::journal::RECORDS_START;
use crate::space::ledger::Pressure;

/// Pause between rounds under disk pressure.
const PAUSE_UNDER_PRESSURE: Duration = Duration::from_millis(100);
/// Time in each round for estimating live bytes, while the disk has space.
const ESTIMATING: Duration = Duration::from_millis(20);
/// Garbage collection tries pinned segments again after this time.
const PINNED: Duration = Duration::from_secs(60);
/// Empty segments that one step frees.
const FREED_SEGMENTS_MAX: usize = 256;

impl Shared {
    /// Flushes the index if a startup would replay too much, or if a flush would allow enough dead
    /// bytes to be freed. Under disk pressure, seals the current segment if enough of it is dead.
    pub(crate) fn flush_if_due(&self, pressure: Pressure) -> Result<bool, StorageError> {
        let index = &self.index;
        let (complete, current) = {
            let occupancy = index.occupancy();
            let bytes_of = |number| index.bytes_of(number);
            let complete = occupancy.dead_in_unflushed(index.flushed_segment(), bytes_of);
            let is_disk_low = pressure > Pressure::None;
            (
                complete,
                if is_disk_low {
                    occupancy.dead_in_current()
                } else {
                    0
                },
            )
        };
        let worth = match pressure {
            // A flush causes compactions in proportion to the size of the tables.
            Pressure::None => index
                .table_bytes()
                .max(u64::from(self.sizes.segment_bytes) / 2),
            Pressure::Tight => self.ledger.default_reserve() / 4,
            Pressure::Critical => self.ledger.default_reserve() / 16,
        };
        if complete + current <= worth && !index.has_much_unflushed(&self.sizes) {
            return Ok(false);
        }
        if !self
            .has_space_to_flush()
            .map_err(io("measuring disk space"))?
        {
            return Ok(false);
        }
        if current > worth / 2 {
            self.writer.wait_written(self.writer.roll());
        }
        (index.flush()).map_err(|error| io_error(index.db.path(), "writing tables", error))?;
        Ok(true)
    }

    /// Whether the disk has space for a flush, and for the header of a segment that is begun before
    /// it. Deletes the ballast if needed. Running out of space would abort the process.
    pub(super) fn has_space_to_flush(&self) -> io::Result<bool> {
        let needed = self.index.unflushed_changes()
            + self.sizes.ballast_bytes / 8
            + u64::from(RECORDS_START);
        Ok(self.ballast.free_up(needed)? >= needed)
    }

    /// Frees some segments that have no live payload. Returns whether any such segment existed.
    pub(crate) fn free_empty_segments(&self) -> Result<bool, StorageError> {
        let index = &self.index;
        let mut empty = index.occupancy().empty_before(index.flushed_segment());
        empty.truncate(FREED_SEGMENTS_MAX);
        if empty.is_empty() {
            return Ok(false);
        }
        // A startup must not mistake the record that emptied these segments for a torn record.
        (self.housekeeper.write_watermark(&index.db)).map_err(io("writing the watermark"))?;
        (index.free(&empty))
            .map_err(|error| io_error(index.db.path(), "freeing segments", error))?;
        Ok(true)
    }
}

fn io(operation: &'static str) -> impl FnOnce(io::Error) -> StorageError {
    move |source| StorageError::Io { operation, source }
}

pub(crate) fn run(shared: &Shared, packer: &PackerLock) {
    let _guard = AbortOnPanic;
    let (index, housekeeper) = (&shared.index, &shared.housekeeper);
    let mut collector = Collector::default();
    let mut eraser = Eraser::default();
    let mut idle = Idle::new(Instant::now());
    let mut unpin_at = None;
    // The previous process may have left work.
    let (mut deadline, mut pause) = (Some(Instant::now()), PAUSE);
    while let Some(synced_bytes) = housekeeper.wait_for_upkeep(deadline, pause) {
        if let Err(error) = housekeeper.write_watermark(&index.db) {
            fatal("writing the watermark", &error);
        }
        let now = Instant::now();
        if unpin_at.take_if(|at| *at <= now).is_some() {
            index.occupancy().unpin_all();
        }
        if idle.has_begun(now, synced_bytes)
            && shared.has_space_to_flush().unwrap_or(false)
            && let Err(error) = index.flush()
        {
            tracing::warn!(
                %error,
                "failed to flush the idle index; the next startup will replay more of the journal"
            );
        }
        let erases_after = eraser.run(shared, packer, &mut collector);
        let next = round(shared, packer, &mut collector);
        if index.occupancy().has_pinned() {
            unpin_at.get_or_insert(now + PINNED);
        }
        (deadline, pause) = match (next, erases_after) {
            (Next::After(pause) | Next::OnWork(pause), Some(after)) => {
                (Some(now), pause.min(after))
            }
            (Next::After(pause), None) => (Some(now), pause),
            (Next::OnWork(pause), None) => {
                let deadlines = [idle.due_at(), unpin_at];
                (deadlines.into_iter().flatten().min(), pause)
            }
        };
    }
}

/// When the next round begins.
pub(crate) enum Next {
    After(Duration),
    /// The next round begins this long after the next write.
    OnWork(Duration),
}

/// Gives each job a time slice. A failing job does not keep other jobs from freeing space.
pub(crate) fn round(shared: &Shared, packer: &PackerLock, collector: &mut Collector) -> Next {
    let (index, failures) = (&shared.index, &shared.failures);
    let attempt =
        |job, result: Result<bool, StorageError>| failures.check(job, result) == Some(true);
    let measure = || {
        let measured = failures.check("measuring disk space", shared.measure_space());
        measured.unwrap_or_else(|| shared.ledger.pressure())
    };
    let pressure = measure();
    if pressure > Pressure::None && shared.pack_schedule.is_active() {
        // The packer must seal its segment, even if it is idle.
        shared.pack_schedule.request_step();
    }
    let (estimating, pause) = match pressure {
        Pressure::None => (ESTIMATING, PAUSE),
        Pressure::Tight | Pressure::Critical => (SLICE, PAUSE_UNDER_PRESSURE),
    };
    let estimates = repeat(estimating, || {
        let estimated = index.estimate_next();
        estimated.map_err(|error| io_error(index.db.path(), "reading the index", error))
    });
    let estimates =
        failures.check_part("estimating garbage", estimates, |more| !more) == Some(true);
    // Under pressure, the following jobs need the space and cannot wait for the deleter.
    let delete = || pressure > Pressure::None && index.segments.delete_surplus(pressure);
    let free = || {
        let frees = repeat(SLICE, || Ok(delete() || shared.free_empty_segments()?));
        attempt("freeing segments", frees)
    };
    // Empty segments are freed first: that is cheap, and may end the pressure.
    free();
    let has_flushed = attempt("flushing the index", shared.flush_if_due(pressure));
    if has_flushed {
        free();
    }
    let mut progress = Progress::Idle;
    let collects = repeat(SLICE, || {
        let stopped = collector.reads_chunk_next().then(|| packer.stop(shared));
        progress = collector.step(shared, measure())?;
        if collector.has_chunk() {
            progress = collector.step(shared, measure())?;
        }
        drop(stopped);
        if let Progress::Waiting(ticket) = progress {
            shared.writer.wait_written(ticket);
        }
        Ok(!matches!(progress, Progress::Idle | Progress::Blocked))
    });
    let is_complete = |_: &bool| !index.occupancy().has_pinned();
    let collects = failures.check_part("garbage collection", collects, is_complete) == Some(true);
    let frees = free();
    shared.housekeeper.request_deletion();
    shared.restore_ballast();
    let is_urgent = pressure > Pressure::None || collector.is_behind();
    let has_sealed = collector.take_sealed();
    let is_unfinished =
        estimates || collects || has_flushed || has_sealed || progress == Progress::Blocked;
    if frees || is_urgent && (collects || estimates) {
        Next::After(Duration::ZERO)
    } else if is_unfinished || index.segments.awaits_readers() {
        Next::After(pause)
    } else if failures.first().is_some() {
        Next::After(PAUSE)
    } else {
        Next::OnWork(pause)
    }
}
