//! Converts the outcome of a metadata change to the error and message of a response.

pub(super) use drave_metadata::done_or_refusal;
use drave_metadata::state::command::Refusal;
use kafka_protocol::protocol::StrBytes;

/// The error code and the error message of a response: 0 and null after a success.
pub(super) fn error_fields(outcome: Result<(), Refusal>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(()) => (0, None),
        Err(refusal) => (refusal.code, nullable_text(refusal.message)),
    }
}

/// A string for a nullable field of a response.
pub(super) fn nullable_text(text: impl Into<String>) -> Option<StrBytes> {
    Some(StrBytes::from_string(text.into()))
}
