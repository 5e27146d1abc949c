//! The thread of the packer ([`crate::background::packer`]), and the lock with which the
//! housekeeping thread stops it between two chunks.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use drave_primitives::Unpoisoned;

use crate::background::pack_schedule::{Wait, Wakeup};
use crate::background::packer::Packer;
use crate::background::slices::{PAUSE, Progress};
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::fatal::AbortOnPanic;
use crate::space::ledger::Pressure;

/// A fair lock. The packer's thread locks it again at once, and would starve other threads.
#[derive(Default)]
pub(crate) struct PackerLock {
    /// Held by the thread that is next in line.
    next: Mutex<()>,
    packer: Mutex<Packer>,
}

impl PackerLock {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Packer> {
        let _next = self.next.lock().unpoisoned();
        self.packer.lock().unpoisoned()
    }

    /// Stops the packer until the result is dropped, and waits until the index has its packs. Another
    /// job can then move payloads, and neither job invalidates a chunk of the other.
    pub(super) fn stop(&self, shared: &Shared) -> MutexGuard<'_, Packer> {
        let packer = self.lock();
        shared.writer.wait_written(packer.last_ticket());
        packer
    }
}

pub(crate) fn run(shared: &Shared, packer: &PackerLock) {
    let _guard = AbortOnPanic;
    let mut wait = Wait::NextPass;
    loop {
        match shared.pack_schedule.wait(wait) {
            Wakeup::BeginPass(logs) => packer.lock().begin_pass(shared, logs),
            Wakeup::Step => {}
            Wakeup::Close => return,
        }
        wait = work(shared, packer);
    }
}

/// Packs one chunk.
fn work(shared: &Shared, packer: &PackerLock) -> Wait {
    let mut packer = packer.lock();
    let progress = read_and_write(shared, &mut packer);
    // A log that has failed waits for the next pass.
    let is_complete = |_: &Progress| !packer.has_failed_logs();
    let progress = shared.failures.check_part("packing", progress, is_complete);
    if packer.needs_pass() {
        shared.pack_schedule.request_pass();
    }
    drop(packer);
    match progress {
        Some(Progress::Worked) => Wait::InPass(Duration::ZERO),
        Some(Progress::Waiting(ticket)) => {
            shared.writer.wait_written(ticket);
            Wait::InPass(Duration::ZERO)
        }
        Some(_) if shared.pack_schedule.is_paused() => Wait::InPass(PAUSE),
        Some(Progress::Idle | Progress::Blocked) => Wait::NextPass,
        None => {
            shared.pause_packing();
            Wait::InPass(PAUSE)
        }
    }
}

fn read_and_write(shared: &Shared, packer: &mut Packer) -> Result<Progress, StorageError> {
    let mut pressure = shared.ledger.pressure();
    if packer.is_in_pass() && has_too_much_garbage(shared) {
        if !shared.pack_schedule.is_paused() {
            tracing::warn!(
                "packing is paused, because the journal has more dead bytes than the disk has free \
                 ones; replaying new small batches is slower until disk space is freed"
            );
        }
        pressure = pressure.max(Pressure::Tight);
    }
    let progress = packer.step(shared, pressure)?;
    shared.writer.check_pause();
    if packer.has_chunk() {
        return packer.step(shared, pressure);
    }
    Ok(progress)
}

/// Whether the journal's dead bytes exceed the free disk space. Packing adds dead bytes, and
/// garbage collection does not free them while they are spread thinly over many segments.
fn has_too_much_garbage(shared: &Shared) -> bool {
    let index = &shared.index;
    let flushed = index.flushed_segment();
    let (_, dead) = index
        .occupancy()
        .dead_in_flushed(flushed, |number| index.bytes_of(number));
    dead > shared.journal_space()
}
