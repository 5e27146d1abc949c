//! Errors of the store. RocksDB reports its errors only as text, which this module classifies.

use std::io;

use rustix::io::Errno;

use crate::group_id::GroupId;
use crate::pinned::{DirectoryReplaced, with_configured_paths as shown};

/// An error that makes a store, or a part of it, unusable.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk or the database failed. The store is not usable afterwards.
    #[error("storage failed while {operation}: {}", shown(source))]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The payload of an entry is unreadable or corrupt. The rest of the log is intact;
    /// [`crate::Write::Repair`] replaces the payload.
    #[error(
        "{group} entry {index} is corrupt in {}: {}",
        shown(file),
        shown(reason)
    )]
    Corrupt {
        /// The group that owns the entry.
        group: GroupId,
        /// Index of the entry.
        index: u64,
        /// The corrupt file, or the database directory if the file is unknown.
        file: String,
        /// Description of the corruption.
        reason: String,
    },
    /// The corruption is not limited to entry payloads: nothing in the database can be trusted.
    #[error(
        "the database in {} is corrupt: {}; {advice}",
        shown(path),
        shown(reason),
        advice = StorageError::RECOVERY_ADVICE
    )]
    DatabaseCorrupt {
        /// Path of the database.
        path: String,
        /// Description of the corruption, with the file's name if known.
        reason: String,
    },
    /// The data directory is unusable because it has lost data.
    #[error(
        "data directory {} {}; {advice}",
        shown(path),
        shown(reason),
        advice = StorageError::RECOVERY_ADVICE
    )]
    Lost {
        /// Path of the directory, or of the store in it.
        path: String,
        /// Description of the loss.
        reason: String,
    },
    /// The data directory is in use, or belongs to another broker, cluster or a newer version.
    #[error("data directory {}: {}", shown(path), shown(reason))]
    Directory {
        /// Path of the directory.
        path: String,
        /// The problem and its remedy.
        reason: String,
    },
    /// The configured path leads to another directory.
    #[error(transparent)]
    Replaced(#[from] DirectoryReplaced),
    /// A record can't be decoded.
    #[error("{group}: unreadable {what} record")]
    Format {
        /// The group that owns the record.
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

    /// Whether the device failed to read a table: see [`crate::LogStore::unreadable_tables`].
    pub fn is_unreadable_table(&self) -> bool {
        let StorageError::Io { source, .. } = self else {
            return false;
        };
        let cause = source
            .get_ref()
            .and_then(|it| it.downcast_ref::<rocksdb::Error>());
        cause.is_some_and(|it| unreadable_table(it.as_ref()).is_some())
    }

    /// Describes the corruption if it requires [`StorageError::RECOVERY_ADVICE`].
    pub fn unrecoverable_corruption(&self) -> Option<String> {
        match self {
            StorageError::DatabaseCorrupt { path, reason } => {
                Some(format!("the database in {path} is corrupt: {reason}"))
            }
            StorageError::Lost { path, reason } => Some(format!("data directory {path} {reason}")),
            _ => None,
        }
        .map(|description| shown(&description))
    }
}

/// Why an entry cannot be served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("its checksum is {found:08x}, not {expected:08x}")]
    Checksum { found: u32, expected: u32 },
    #[error("the table of its pack is corrupt")]
    PackTable,
    #[error("it is a truncated entry of term {0}")]
    Truncated(u64),
    #[error(transparent)]
    Journal(#[from] io::Error),
    #[error(transparent)]
    Database(#[from] rocksdb::Error),
}

/// Verifies a payload against its stored checksum.
pub(crate) fn verify(payload: &[u8], expected: u32) -> Result<(), EntryError> {
    match crc_fast::crc32_iscsi(payload) {
        found if found == expected => Ok(()),
        found => Err(EntryError::Checksum { found, expected }),
    }
}

/// The classification of a failed read from the journal or from RocksDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailure {
    /// The data is wrong or missing.
    Corrupt,
    /// The device or the file system cannot return the data. The data is lost if the failure
    /// repeats.
    Unreadable,
    /// The failure is unrelated to the data, such as a lack of memory or of file descriptors.
    Transient,
}

impl ReadFailure {
    /// File systems with checksums report a mismatch as EIO, EBADMSG or EUCLEAN.
    const BY_CODE: [(Errno, ReadFailure); 4] = [
        (Errno::NOENT, ReadFailure::Corrupt),
        (Errno::IO, ReadFailure::Unreadable),
        (Errno::BADMSG, ReadFailure::Unreadable),
        (Errno::UCLEAN, ReadFailure::Unreadable),
    ];

    fn by_code(is_code: impl Fn(Errno) -> bool) -> ReadFailure {
        let found = Self::BY_CODE.into_iter().find(|(code, _)| is_code(*code));
        found.map_or(ReadFailure::Transient, |(_, failure)| failure)
    }

    pub(crate) fn of(error: &io::Error) -> ReadFailure {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => ReadFailure::Corrupt,
            _ => Self::by_code(|code| Errno::from_io_error(error) == Some(code)),
        }
    }

    /// RocksDB returns only the text of an error code, and may call any I/O error corruption.
    pub(crate) fn of_rocksdb(message: &str) -> ReadFailure {
        if message.contains("IO error") {
            Self::by_code(|code| {
                // The text depends on the C library.
                let text = io::Error::from(code).to_string();
                message.contains(text.split(" (os error").next().unwrap_or(&text))
            })
        } else if message.starts_with("Corruption")
            || message.contains("create_if_missing is false")
        {
            ReadFailure::Corrupt
        } else {
            ReadFailure::Transient
        }
    }
}

/// Whether an error concerns an SST file, which holds the keys of many entries. A blob file holds
/// only payloads.
pub(crate) fn is_table_error(error: &rocksdb::Error) -> bool {
    let message: &str = error.as_ref();
    message.contains(".sst")
}

/// The number of the table that an error of RocksDB reports as unreadable.
pub(crate) fn unreadable_table(message: &str) -> Option<u64> {
    let (path, _) = message.rsplit_once(".sst")?;
    let number = path.rsplit('/').next()?.parse().ok()?;
    (ReadFailure::of_rocksdb(message) == ReadFailure::Unreadable).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rocksdb_errors_identify_an_unreadable_table() {
        let source = io::Error::other(format!(
            "IO error: /d/000012.sst: {}",
            io::Error::from(Errno::IO)
        ));
        assert_eq!(unreadable_table(&source.to_string()), Some(12));
        let operation = "reading";
        assert!(!StorageError::Io { operation, source }.is_unreadable_table());
    }

    #[test]
    fn an_error_code_has_the_same_class_in_the_journal_and_in_rocksdb() {
        for error in (1..134).map(io::Error::from_raw_os_error) {
            let message = format!("IO error: While pread offset 0 len 53: /d/000012.sst: {error}");
            assert_eq!(
                ReadFailure::of_rocksdb(&message),
                ReadFailure::of(&error),
                "{error}"
            );
        }
        assert_eq!(ReadFailure::of(&Errno::IO.into()), ReadFailure::Unreadable);
    }

    #[test]
    fn only_corrupt_or_missing_files_count_as_corruption() {
        for corruption in [
            "Corruption: block checksum mismatch: stored = 1, computed = 2 in /d/000012.sst offset 0 size 9",
            "Corruption: Can't access /000012.sst: IO error: No such file or directory: while stat a file for size: /d/000012.sst: No such file or directory",
            "IO error: No such file or directory: While open a file for random read: /d/000012.sst: No such file or directory",
            "Invalid argument: /d/CURRENT: does not exist (create_if_missing is false)",
        ] {
            assert_eq!(
                ReadFailure::of_rocksdb(corruption),
                ReadFailure::Corrupt,
                "{corruption}"
            );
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
            assert_ne!(
                ReadFailure::of_rocksdb(passing),
                ReadFailure::Corrupt,
                "{passing}"
            );
        }
    }
}
