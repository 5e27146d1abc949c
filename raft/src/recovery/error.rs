//! The error of offline recovery.

use drave_storage::StorageError;

/// A group in the store of a stopped node cannot be read or modified; holds the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RecoveryError(pub(super) String);

impl From<StorageError> for RecoveryError {
    fn from(error: StorageError) -> RecoveryError {
        RecoveryError(error.to_string())
    }
}

/// The crate's log and checkpoint readers report their failures as text.
impl From<String> for RecoveryError {
    fn from(reason: String) -> RecoveryError {
        RecoveryError(reason)
    }
}
