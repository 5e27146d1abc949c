//! Names of the files in a data directory, and its lock.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::directory::identity::refused;
use crate::error::StorageError;
use crate::pinned::PinnedDirectory;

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

/// Opens a data directory. All further access uses its pinned path.
pub(crate) fn pin(path: &Path) -> Result<Arc<PinnedDirectory>, StorageError> {
    PinnedDirectory::open(path).map_err(|error| inaccessible(path, "read", &error))
}

/// Locks a data directory until the returned file is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, StorageError> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join(LOCK))
        .map_err(|error| inaccessible(path, "written", &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(refused(path, "is in use by a running process".to_owned()))
        }
        Err(TryLockError::Error(error)) => Err(refused(path, format!("can't be locked: {error}"))),
    }
}

/// The error for a data directory that can't be created, read or written.
pub(crate) fn inaccessible(path: &Path, verb: &str, error: &io::Error) -> StorageError {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            ": check that the disk is mounted, and make this user the directory's owner (chown -R)"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            ": mount the disk read-write; under systemd, add the directory to ReadWritePaths="
        }
        _ => "",
    };
    let user = rustix::process::geteuid().as_raw();
    let reason = format!("can't be {verb}: {error}; the broker runs as user {user}{remedy}");
    refused(path, reason)
}

/// Whether a file stays in place when the directory is formatted or quarantined. Volumes have
/// `lost+found`, network storage has `.snapshot`, and neither can be moved.
pub(crate) fn is_kept(name: &OsStr) -> bool {
    let has_prefix = |prefix: &str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
    name == LOCK || name == "lost+found" || has_prefix(".") || has_prefix(QUARANTINE_PREFIX)
}
