//! Converts the outcome of a metadata change to the error and message of a response.

use drave_metadata::SubmitError;
use drave_metadata::state::command::{Refusal, Reply};
use kafka_protocol::protocol::StrBytes;

/// Outcome of a command whose reply has no content.
pub(super) fn done_or_refusal(outcome: Result<Reply, SubmitError>) -> Result<(), Refusal> {
    match outcome {
        Ok(Reply::Done) => Ok(()),
        Ok(Reply::Refused(refusal)) => Err(refusal),
        Ok(other) => Err(Refusal::unexpected(&other)),
        Err(error) => Err(error.refusal()),
    }
}

/// A string for a nullable field of a response.
pub(super) fn nullable_text(text: impl Into<String>) -> Option<StrBytes> {
    Some(StrBytes::from_string(text.into()))
}
