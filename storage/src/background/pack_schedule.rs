//! Decides when the packer begins a pass, and how much of the housekeeping thread's time it gets.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::background::packer::Packer;
use crate::background::slices::{PAUSE, Progress, SLICE, repeat};
use crate::engine::shared::Shared;
use crate::space::ledger::Pressure;

/// The packer's time in each round while producers need the disk's whole throughput.
const SLICE_WRITE_BOUND: Duration = Duration::from_millis(10);
/// Minimum bytes written to the journal before an early pass. With less data, few packs of a log
/// would be adjacent.
const EARLY_PASS_BYTES_MIN: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct Packing {
    pub(super) packer: Packer,
    /// When the next pass begins. `None` while no log has changed.
    pub(super) due_at: Option<Instant>,
    /// The time after which the current pass counts as late. `None` before the first pass.
    behind_at: Option<Instant>,
    /// The bytes that were written to the journal since the last pass began.
    written_bytes: u64,
    /// Whether the packer waits for garbage collection.
    is_paused: bool,
}

impl Packing {
    /// Begins a pass if one is due. An early pass is due after writes of half the tail cache's
    /// size. Small entries are then packed before a consumer has to read them from the journal.
    pub(super) fn schedule(&mut self, shared: &Shared, now: Instant, written_bytes: u64) {
        let Some(interval) = shared.housekeeper.pack_interval() else {
            return;
        };
        self.written_bytes += written_bytes;
        if self.due_at.take_if(|at| *at <= now).is_some() {
            if !self.packer.is_in_pass() {
                self.behind_at = Some(now + interval / 2);
            }
            self.packer.begin_pass(shared);
            self.written_bytes = 0;
        } else if self.written_bytes >= EARLY_PASS_BYTES_MIN.max(shared.tail_cache_bytes / 2) {
            if self.packer.is_in_pass() {
                self.behind_at = Some(now);
            } else {
                self.packer.begin_early_pass(shared);
                (self.behind_at, self.written_bytes) = (Some(now + interval / 2), 0);
            }
        }
        if written_bytes > 0
            || self.behind_at.is_none()
            || self.packer.is_in_pass()
            || self.packer.needs_pass()
        {
            self.due_at.get_or_insert(now + interval);
        }
    }

    /// Runs the packer for one slice. Returns the pause after which it continues, if it has work.
    pub(super) fn run(&mut self, shared: &Shared) -> Option<Duration> {
        let is_write_bound = shared.index.segments.is_write_bound();
        let is_urgent = !is_write_bound && self.behind_at.is_some_and(|at| at <= Instant::now());
        let is_paused = self.packer.is_in_pass() && has_too_much_garbage(shared);
        if is_paused && !self.is_paused {
            tracing::warn!(
                "packing is paused, because the journal has more dead bytes than the disk has free \
                 ones; replaying new small batches is slower until disk space is freed"
            );
        }
        self.is_paused = is_paused;
        let least = if is_paused {
            Pressure::Tight
        } else {
            Pressure::None
        };
        let disk_reads = || shared.packer_disk_reads.load(Ordering::Relaxed);
        let (began, disk_reads_before, mut has_yielded) = (Instant::now(), disk_reads(), false);
        let has_work = repeat(SLICE, || {
            let pressure = shared.ledger.pressure().max(least);
            let mut progress = self.packer.step(shared, pressure, is_urgent)?;
            if self.packer.has_chunk() {
                progress = self.packer.step(shared, pressure, is_urgent)?;
            }
            if let Progress::Waiting(ticket) = progress {
                shared.writer.wait_written(ticket);
            }
            let is_awaited = shared.is_packer_awaited.load(Ordering::Relaxed);
            let slice = slice(
                is_write_bound,
                is_awaited && disk_reads() == disk_reads_before,
            );
            has_yielded = progress != Progress::Idle && began.elapsed() >= slice;
            Ok(progress != Progress::Idle && !has_yielded)
        });
        let has_work = has_work.map(|has_work| has_work || has_yielded);
        // A log that has failed waits for the next pass.
        let is_complete = |_: &bool| !self.packer.has_failed_logs();
        let has_work = shared.failures.check_part("packing", has_work, is_complete);
        let has_work = has_work.unwrap_or(self.packer.is_in_pass());
        has_work.then_some(if is_urgent { SLICE } else { PAUSE })
    }
}

/// The packer's time in one round. It leaves a write-bound disk to producers, except while it packs
/// only entries that the tail cache holds for it. It would have to read those from disk later.
fn slice(is_write_bound: bool, packs_held_entries: bool) -> Duration {
    if is_write_bound && !packs_held_entries {
        SLICE_WRITE_BOUND
    } else {
        SLICE
    }
}

/// Whether the journal's dead bytes exceed the free disk space. Packing adds dead bytes, and
/// garbage collection does not free them while they are spread thinly over many segments.
fn has_too_much_garbage(shared: &Shared) -> bool {
    let (index, flushed) = (&shared.index, shared.index.flushed_segment());
    let (_, dead) = index
        .occupancy()
        .dead_in_flushed(flushed, |number| index.bytes_of(number));
    dead > shared.journal_space()
}
