//! Builds errors.

use std::fmt::Display;

use crate::Error;

/// A message can quote the input.
const MESSAGE_CHARS_MAX: usize = 500;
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

/// As the function, with a format string.
macro_rules! invalid_format {
    ($($format:tt)*) => { $crate::protobuf::error::invalid(format_args!($($format)*)) };
}
pub(super) use invalid_format as invalid;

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
