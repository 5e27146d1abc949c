//! Limits the work of one operation whose worst case is not linear in its input.
//!
//! A step is about one hash table lookup, or 32 bytes of text. For Protobuf, a step is one byte
//! that is built or compared, because a short name can stand for a long full name many times.

use std::cell::Cell;

use crate::Error;
use crate::limits::charge_work;

const AVRO_STEPS_MAX: usize = 5_000_000;
/// What every operation may spend, however small its input is.
const JSON_SCHEMA_STEPS_BASE: usize = 4_000_000;
const PROTOBUF_STEPS_MAX: usize = 64 << 20;

pub(crate) struct Budget {
    /// The operation fails when this reaches 0.
    steps_left: Cell<usize>,
    /// The memory that a step can allocate.
    bytes_per_step: usize,
    task: &'static str,
    problem: fn(&str) -> String,
}

impl Budget {
    /// Avro charges its memory separately.
    pub(crate) fn avro(task: &'static str) -> Budget {
        Budget {
            steps_left: Cell::new(AVRO_STEPS_MAX + 1),
            bytes_per_step: 0,
            task,
            problem: |task| format!("{task} takes more than {AVRO_STEPS_MAX} steps"),
        }
    }

    /// `extra_steps` is proportional to the size of the input.
    pub(crate) fn json_schema(task: &'static str, extra_steps: usize) -> Budget {
        Budget {
            steps_left: Cell::new(JSON_SCHEMA_STEPS_BASE + extra_steps),
            bytes_per_step: 16,
            task,
            problem: |task| format!("{task} takes too many steps; simplify the schema"),
        }
    }

    /// Validation charges its memory separately, because most of its steps allocate nothing.
    pub(crate) fn validation(extra_steps: usize) -> Budget {
        Budget {
            bytes_per_step: 0,
            ..Budget::json_schema("validating the record", extra_steps)
        }
    }

    /// Built text is also copied and printed.
    pub(crate) fn protobuf() -> Budget {
        Budget {
            steps_left: Cell::new(PROTOBUF_STEPS_MAX + 1),
            bytes_per_step: 8,
            task: "the schema",
            problem: |task| format!("{task} is too complex"),
        }
    }

    /// After one failure, every later call fails too.
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Error> {
        self.steps_left.update(|left| left.saturating_sub(steps));
        if self.steps_left.get() == 0 {
            return Err(Error::Limit((self.problem)(self.task)));
        }
        charge_work(steps * self.bytes_per_step, steps)
    }

    /// Pays for hashing, comparing or copying `bytes` bytes.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> Result<(), Error> {
        self.spend(1 + bytes / 32)
    }

    /// Pays for reading a text once in each of `times` lookups.
    pub(crate) fn spend_on(&self, text: &str, times: usize) -> Result<(), Error> {
        self.spend((1 + text.len() / 32).saturating_mul(times))
    }
}
