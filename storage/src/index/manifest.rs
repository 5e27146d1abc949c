//! Verifies RocksDB's manifest, which lists the files of the database.
//!
//! RocksDB opens a truncated manifest, or one whose last record appears truncated, as if the last
//! changes had never been made. It silently reverts to an older state, and may miss files or
//! resurrect deleted ones. The synced length of the manifest and the checksum of that prefix are
//! therefore stored with the watermark. At startup, the manifest must still begin with that prefix.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use drave_primitives::crc32c_append;

use crate::files::sync_directory;

/// The part of a manifest that is known to be synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Manifest {
    /// The number in the manifest's file name; the newest manifest has the highest.
    pub(crate) number: u64,
    /// Length of the synced prefix.
    pub(crate) bytes: u64,
    /// CRC-32C of the synced prefix.
    pub(crate) checksum: u32,
}

/// The manifest in use lacks changes that were synced.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error("CURRENT names manifest {found}, but manifest {known} was in use")]
    Older { found: u64, known: u64 },
    #[error("the first {bytes} bytes of MANIFEST-{number:06} have changed")]
    Changed { number: u64, bytes: u64 },
}

/// Number of the manifest in use.
fn current(database: &Path) -> io::Result<u64> {
    let name = fs::read_to_string(database.join("CURRENT"))?;
    let number = name.trim_end().strip_prefix("MANIFEST-");
    number
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "CURRENT names no manifest"))
}

fn open(database: &Path, number: u64) -> io::Result<File> {
    File::open(database.join(format!("MANIFEST-{number:06}")))
}

/// Reads `file` to its end. Returns its length, and `checksum` extended by its content.
fn read_to_end(mut file: impl Read, mut checksum: u32) -> io::Result<(u64, u32)> {
    let (mut bytes, mut buffer) = (0, vec![0; 4 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok((bytes, checksum)),
            count => {
                checksum = crc32c_append(checksum, &buffer[..count]);
                bytes += count as u64;
            }
        }
    }
}

/// Syncs the manifest in use and returns its length and checksum. Reads only what follows `known`.
pub(crate) fn sync(database: &Path, known: Manifest) -> io::Result<Manifest> {
    let number = current(database)?;
    let from = if number == known.number {
        known
    } else {
        // RocksDB syncs the directory after it renames CURRENT. A power cut before that would
        // restore a CURRENT that is older than the watermark.
        sync_directory(database)?;
        Manifest {
            number,
            ..Manifest::default()
        }
    };
    let mut file = open(database, number)?;
    file.seek(SeekFrom::Start(from.bytes))?;
    let (bytes, checksum) = read_to_end(&file, from.checksum)?;
    if bytes > 0 {
        file.sync_data()?;
    }
    Ok(Manifest {
        number,
        bytes: from.bytes + bytes,
        checksum,
    })
}

/// Checks that the manifest in use still starts with `known`. RocksDB reports read errors.
pub(crate) fn check(database: &Path, known: Manifest) -> Result<(), ManifestError> {
    let Ok(number) = current(database) else {
        return Ok(());
    };
    if number < known.number {
        return Err(ManifestError::Older {
            found: number,
            known: known.number,
        });
    }
    if number > known.number {
        return Ok(());
    }
    let Ok(found) = open(database, number).and_then(|file| read_to_end(file.take(known.bytes), 0))
    else {
        return Ok(());
    };
    if found == (known.bytes, known.checksum) {
        Ok(())
    } else {
        Err(ManifestError::Changed {
            number,
            bytes: known.bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_must_start_with_its_synced_prefix() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let write = |name: &str, bytes: &[u8]| fs::write(path.join(name), bytes).unwrap();
        write("CURRENT", b"MANIFEST-000012\n");
        write("MANIFEST-000012", b"first");
        let first = sync(path, Manifest::default()).unwrap();
        assert_eq!((first.number, first.bytes), (12, 5));
        assert_eq!(first.checksum, crc_fast::crc32_iscsi(b"first"));
        write("MANIFEST-000012", b"first, second");
        assert_eq!(check(path, first), Ok(()));
        let second = sync(path, first).unwrap();
        assert_eq!(second.checksum, crc_fast::crc32_iscsi(b"first, second"));
        assert_eq!(check(path, second), Ok(()));
        for corrupt in [&b"first, secon"[..], b"fIrst, second", b""] {
            write("MANIFEST-000012", corrupt);
            assert!(check(path, second).is_err(), "{corrupt:?}");
        }
        write("CURRENT", b"MANIFEST-000013\n");
        write("MANIFEST-000013", b"new");
        assert_eq!(check(path, second), Ok(()));
        let third = sync(path, second).unwrap();
        assert_eq!((third.number, third.bytes), (13, 3));
        write("CURRENT", b"MANIFEST-000012\n");
        assert!(check(path, third).is_err());
    }
}
