//! The limits that apply only to Avro.

use crate::Error;

/// Maximum nesting depth of a record's data. Each record, array, map and union is one level.
pub(super) const DEPTH_MAX: usize = 64;
/// Maximum size of an encoded record. Defaults can make a record larger than its JSON.
pub(super) const ENCODED_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the full names in a schema and its references. Each name repeats its
/// namespace.
pub(super) const NAMES_BYTES_MAX: usize = 32 << 20;
/// Maximum number of digits in a decimal, as in PostgreSQL. A wider one is shown as base64.
pub(super) const DECIMAL_DIGITS_MAX: usize = 1_000;
/// Maximum steps for one comparison or encoding. A step is about one hash table lookup.
const STEPS_MAX: usize = 5_000_000;
const BYTES_PER_STEP: usize = 32;

/// Counts the work of an operation whose worst case is not linear.
pub(super) struct Budget {
    operation: &'static str,
    steps: usize,
}

impl Budget {
    pub(super) fn new(operation: &'static str) -> Budget {
        Budget {
            operation,
            steps: 0,
        }
    }

    pub(super) fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > STEPS_MAX {
            let problem = format!("{} takes more than {STEPS_MAX} steps", self.operation);
            return Err(Error::Limit(problem));
        }
        Ok(())
    }

    /// Charges the budget for hashing, comparing or copying `bytes` bytes.
    pub(super) fn spend_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }
}
