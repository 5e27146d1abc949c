//! Limits the work of one call. A step is about one hash table lookup, or 32 bytes of text.

use std::cell::Cell;

use crate::Error;

/// What every call may spend, however small its input is.
const STEPS_BASE: usize = 4_000_000;
/// The memory that a step can allocate.
const BYTES_PER_STEP: usize = 16;

pub(super) struct Budget {
    task: &'static str,
    steps_left: Cell<usize>,
}

impl Budget {
    /// `extra_steps` is proportional to the size of the input.
    pub(super) fn new(task: &'static str, extra_steps: usize) -> Budget {
        Budget {
            task,
            steps_left: Cell::new(STEPS_BASE + extra_steps),
        }
    }

    /// After one failure, every later call fails too.
    pub(super) fn spend(&self, steps: usize) -> Result<(), Error> {
        let left = self.steps_left.get().saturating_sub(steps);
        self.steps_left.set(left);
        if left == 0 {
            let problem = format!("{} takes too many steps; simplify the schema", self.task);
            return Err(Error::Limit(problem));
        }
        crate::limits::charge(steps * BYTES_PER_STEP)
    }

    /// Pays for reading a text once in each of `times` lookups.
    pub(super) fn spend_on(&self, text: &str, times: usize) -> Result<(), Error> {
        self.spend((1 + text.len() / 32).saturating_mul(times))
    }
}
