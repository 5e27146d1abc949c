//! The thread that deletes surplus journal files.
//!
//! With `discard`, a sync waits for all blocks that were freed before it. A file is therefore
//! truncated in small steps, with pauses while producers write. A 1 GiB file takes about 10 s.

use std::thread;
use std::time::Duration;

use crate::engine::shared::Shared;
use crate::fatal::AbortOnPanic;
use crate::space::ledger::Pressure;

const PAUSE: Duration = Duration::from_millis(8);
/// If producers write this much during a pause, freeing space takes priority over their latency.
const BUSY_BYTES: u64 = 128 << 10;
/// The number of steps between two pauses while producers exceed `BUSY_BYTES`.
const BUSY_STEPS: usize = 64;

pub(crate) fn run(shared: &Shared) {
    let _guard = AbortOnPanic;
    let (segments, housekeeper) = (&shared.index.segments, &shared.housekeeper);
    let step = || !housekeeper.is_closing() && segments.delete_surplus(shared.ledger.pressure());
    while housekeeper.wait_for_surplus() {
        let mut steps = 1;
        while (0..steps).all(|_| step()) {
            if segments.has_writes() && shared.ledger.pressure() == Pressure::None {
                let before = segments.written_bytes();
                thread::sleep(PAUSE);
                let is_busy = segments.written_bytes() - before >= BUSY_BYTES;
                steps = if is_busy { BUSY_STEPS } else { 1 };
            }
        }
    }
}
