//! Builds errors, and limits work that can grow faster than the input.

use std::cell::Cell;
use std::fmt::Display;

use crate::Error;

/// A message can quote the input.
const MESSAGE_CHARS_MAX: usize = 500;
const BUDGET_BYTES: usize = 64 << 20;
const DEPTH_MAX: usize = 64;

/// Returns the depth of a record's message in a message at `depth`.
pub(super) fn descend(depth: usize) -> Result<usize, Error> {
    let exceeded = || Error::Limit(format!("messages are nested more than {DEPTH_MAX} deep"));
    (depth < DEPTH_MAX)
        .then_some(depth + 1)
        .ok_or_else(exceeded)
}

pub(super) fn invalid(message: impl Display) -> Error {
    Error::Invalid(shorten(&message.to_string()))
}

/// Prefixes an error with the place where it occurred.
pub(super) fn within(place: impl Display, error: Error) -> Error {
    match error {
        Error::Invalid(message) => invalid(format_args!("{place}: {message}")),
        Error::Limit(message) => Error::Limit(shorten(&format!("{place}: {message}"))),
    }
}

/// Removes the middle of a long message, which starts with the location and ends with the reason.
fn shorten(message: &str) -> String {
    let kept = MESSAGE_CHARS_MAX / 2;
    let mut starts = message.char_indices().map(|(start, _)| start);
    match (starts.nth(kept), starts.nth_back(kept)) {
        (Some(head), Some(tail)) => format!("{}…{}", &message[..head], &message[tail..]),
        _ => message.to_owned(),
    }
}

/// The remaining number of bytes that one operation may build or compare.
///
/// A short name in a schema can stand for a long full name, and one declaration can be used many
/// times, so the size of the input does not bound this work.
pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) fn new() -> Budget {
        Budget(Cell::new(BUDGET_BYTES))
    }

    pub(super) fn spend(&self, bytes: usize) -> Result<(), Error> {
        let left = self.0.get().checked_sub(bytes);
        self.0.set(left.unwrap_or(0));
        match left {
            // Built text is also copied and printed.
            Some(_) => crate::limits::charge(8 * bytes),
            None => Err(Error::Limit("the schema is too complex".to_owned())),
        }
    }
}
