//! The error for a change to the brokers that is refused because the cluster could not tolerate it.
//!
//! The error has its own exit code, so that a script can distinguish "try again later" from a
//! mistake.

use drave_client::ClientError;
use kafka_protocol::ResponseError;

/// Exit status of a command that fails with an [`UnsafeChange`].
pub const EXIT_CODE: u8 = 4;

/// A refused change. The message explains the risk and how to resolve it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnsafeChange(pub(crate) String);

/// Converts a `POLICY_VIOLATION` error into an [`UnsafeChange`], and passes other errors through.
pub(crate) fn or_other(error: ClientError) -> anyhow::Error {
    if error.code() == Some(ResponseError::PolicyViolation.code()) {
        UnsafeChange(error.to_string()).into()
    } else {
        error.into()
    }
}
