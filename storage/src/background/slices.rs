//! Time slicing for the jobs of the housekeeping thread.

use std::time::{Duration, Instant};

use crate::error::StorageError;

/// Pause between rounds while the disk has space.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// Time in each round for each job.
pub(super) const SLICE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The job has no work.
    Idle,
    /// The disk has no space for even one payload.
    Blocked,
    Worked,
    /// The next step does nothing until this ticket is written.
    Waiting(u64),
}

/// Repeats `step` until it returns `false` or `time` has elapsed. Returns whether work is left.
pub(super) fn repeat(
    time: Duration,
    mut step: impl FnMut() -> Result<bool, StorageError>,
) -> Result<bool, StorageError> {
    let until = Instant::now() + time;
    while step()? {
        if Instant::now() > until {
            return Ok(true);
        }
    }
    Ok(false)
}
