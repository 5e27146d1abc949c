//! The error for a change to the brokers that is refused because the cluster could not tolerate it.
//!
//! The error has its own exit code, so that a script can distinguish "try again later" from a
//! mistake.

use drave_client::ClientError;
use kafka_protocol::ResponseError;

/// Of a command that ends with an [`UnsafeChange`].
pub(super) const EXIT_CODE: u8 = 4;

/// Says what the change would cost, and what would help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnsafeChange(pub(super) String);

/// The error of a request that brokers refuse by their policy for no other reason.
pub(super) fn or_other(error: ClientError) -> anyhow::Error {
    if error.code() == Some(ResponseError::PolicyViolation.code()) {
        UnsafeChange(error.to_string()).into()
    } else {
        error.into()
    }
}
