//! Errors of the store.

use std::io;

use crate::group_id::GroupId;

/// An error that makes a store, or a part of it, unusable.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk or the database failed. The store is not usable afterwards.
    #[error("storage failed while {doing}: {source}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The payload of an entry can't be read, or differs from what was written. The rest of the log
    /// is sound; [`crate::Write::Repair`] replaces the payload.
    #[error("{group} entry {index} is corrupt in {file}: {reason}")]
    Corrupt {
        /// The group whose log it is in.
        group: GroupId,
        /// Index of the entry.
        index: u64,
        /// The corrupt file, or the database directory if the file is unknown.
        file: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The corruption is not limited to entry payloads: nothing in the database can be trusted.
    #[error(
        "the database in {path} is corrupt: {reason}; {advice}",
        advice = StorageError::RECOVERY_ADVICE
    )]
    Damaged {
        /// Path of the database.
        path: String,
        /// What is wrong, with the file's name if known.
        reason: String,
    },
    /// The data directory can't be used any more: it lacks data that it once had.
    #[error("data directory {path} {reason}; {advice}", advice = StorageError::RECOVERY_ADVICE)]
    Lost {
        /// Path of the directory, or of the store in it.
        path: String,
        /// What is wrong.
        reason: String,
    },
    /// The data directory belongs to another broker or cluster, is in use, or was written by a newer version.
    #[error("data directory {path}: {reason}")]
    Directory {
        /// Path of the directory.
        path: String,
        /// What is wrong and what to do.
        reason: String,
    },
    /// A record can't be decoded.
    #[error("{group}: unreadable {what} record")]
    Format {
        /// The group whose log it is in.
        group: GroupId,
        /// Kind of the record.
        what: &'static str,
    },
}

impl StorageError {
    /// Recovery instructions for an unusable data directory.
    pub const RECOVERY_ADVICE: &str = "\
        rename the data directory and restart the broker to replicate its data from the other \
        brokers, then delete the old directory; if a majority of the replicas is lost, see \
        `drave recover` instead";

    /// Describes the corruption if it requires [`StorageError::RECOVERY_ADVICE`].
    pub fn unrecoverable_damage(&self) -> Option<String> {
        match self {
            StorageError::Damaged { path, reason } => {
                Some(format!("the database in {path} is corrupt: {reason}"))
            }
            StorageError::Lost { path, reason } => Some(format!("data directory {path} {reason}")),
            _ => None,
        }
    }
}

/// Describes a payload whose checksum differs from the one in its key.
pub(crate) fn wrong_checksum(found: u32, expected: u32) -> String {
    format!("its checksum is {found:08x}, not {expected:08x}")
}

/// Whether an error of RocksDB proves that something in the database is damaged or gone. A quota, too little memory or
/// a disk that does not answer prove nothing, though RocksDB may call the consequence corruption.
pub(crate) fn proves_damage(error: &str) -> bool {
    if error.contains("IO error") {
        return error.contains("No such file or directory");
    }
    error.starts_with("Corruption") || error.contains("create_if_missing is false")
}

#[cfg(test)]
mod tests {
    use super::proves_damage;

    #[test]
    fn only_what_is_wrong_or_gone_is_damage() {
        for damage in [
            "Corruption: block checksum mismatch: stored = 1, computed = 2 in /d/000012.sst offset 0 size 9",
            "Corruption: Can't access /000012.sst: IO error: No such file or directory: while stat a file for size: /d/000012.sst: No such file or directory",
            "IO error: No such file or directory: While open a file for random read: /d/000012.sst: No such file or directory",
            "Invalid argument: /d/CURRENT: does not exist (create_if_missing is false)",
        ] {
            assert!(proves_damage(damage), "{damage}");
        }
        for passing in [
            "Corruption: Can't access /000012.sst: IO error: while stat a file for size: /d/000012.sst: Stale file handle",
            "IO error: While appending to file: /d/000013.sst: Disk quota exceeded",
            "IO error: While open a file for random read: /d/000012.sst: Cannot allocate memory",
            "IO error: While pread offset 0 len 53: /d/000012.sst: Input/output error",
            "IO error: lock /d/LOCK: Resource temporarily unavailable",
            "Invalid argument: Column families not opened: newer",
            "Not implemented: a record of a newer version",
        ] {
            assert!(!proves_damage(passing), "{passing}");
        }
    }
}
