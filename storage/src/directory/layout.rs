//! Names of the files in a data directory, and its lock.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::path::Path;

use crate::directory::identity::refused;
use crate::error::StorageError;

const LOCK: &str = "lock";
/// Directory of the store.
pub(crate) const STORE: &str = "store";
/// Marks a directory whose recovery is not yet recorded by the cluster. Earlier releases ignore it.
pub(crate) const RECOVERED: &str = ".recovered";
/// Lists the recovered partitions whose committed offsets are not reconciled yet. Earlier releases
/// ignore it.
pub(crate) const RECOVERED_PARTITIONS: &str = ".recovered-partitions";
/// Name prefix of quarantined data within a data directory.
pub(crate) const QUARANTINE_PREFIX: &str = "damaged-";

/// Locks a data directory until the returned file is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, StorageError> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join(LOCK))
        .map_err(|error| {
            let user = rustix::process::geteuid().as_raw();
            refused(
                path,
                format!("can't be written: {error}; the broker runs as user {user}"),
            )
        })?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(refused(path, "is in use by a running process".to_owned()))
        }
        Err(TryLockError::Error(error)) => Err(refused(path, format!("can't be locked: {error}"))),
    }
}

/// Whether a file stays in place when the directory is formatted or quarantined. Volumes have
/// `lost+found`, network storage has `.snapshot`, and neither can be moved.
pub(crate) fn is_kept(name: &OsStr) -> bool {
    let has_prefix = |prefix: &str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
    name == LOCK || name == "lost+found" || has_prefix(".") || has_prefix(QUARANTINE_PREFIX)
}
