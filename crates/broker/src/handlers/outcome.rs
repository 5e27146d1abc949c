//! Converts the outcome of a metadata change to the error and message of a response.

pub(super) use drave_metadata::done_or_refusal;
use kafka_protocol::protocol::StrBytes;

/// A string for a nullable field of a response.
pub(super) fn nullable_text(text: impl Into<String>) -> Option<StrBytes> {
    Some(StrBytes::from_string(text.into()))
}
