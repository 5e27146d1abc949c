//! Reads payloads from the device, bypassing the page cache.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::Advice;
use rustix::io::Errno;

use crate::error::{StorageError, wrong_checksum};
use crate::index::piece::Piece;
use crate::index::reader::check;
use crate::journal::{Place, Segments, direct};
use crate::pack::Pack;
use crate::pack::extent::Table;

/// The first entry of a piece that is corrupt on the device.
pub(super) struct Fault {
    pub(super) index: u64,
    pub(super) reason: String,
}

/// Verifies payloads in the journal. It keeps one file open, and lives for one step.
pub(super) struct DeviceReader<'a> {
    segments: &'a Segments,
    /// The open segment, by number.
    file: Option<(u32, File)>,
    reads: usize,
}

impl<'a> DeviceReader<'a> {
    pub(super) fn new(segments: &'a Segments) -> DeviceReader<'a> {
        DeviceReader {
            segments,
            file: None,
            reads: 0,
        }
    }

    /// The number of payloads read so far.
    pub(super) fn reads(&self) -> usize {
        self.reads
    }

    /// Verifies the entries of a piece from the index `first` on. Fails on errors that say nothing
    /// about the data, such as a lack of file descriptors.
    pub(super) fn fault(
        &mut self,
        piece: &Piece,
        place: Place,
        first: u64,
    ) -> Result<Option<Fault>, StorageError> {
        self.reads += 1;
        let fault = |reason| Fault {
            index: first,
            reason,
        };
        match self.read(place) {
            Ok(bytes) => Ok(match piece {
                Piece::Inline(key, _) | Piece::Placed(key, _) => {
                    check(key, &bytes).err().map(fault)
                }
                Piece::Pack(pack) => fault_in_pack(pack, &bytes, first),
            }),
            Err(error) if is_data_loss(&error) => Ok(Some(fault(error.to_string()))),
            Err(source) => Err(StorageError::Io {
                doing: "scrubbing the journal",
                source,
            }),
        }
    }

    fn read(&mut self, place: Place) -> io::Result<Bytes> {
        let file = match self.file.take() {
            Some((number, file)) if number == place.segment => file,
            _ => {
                let segment = self.segments.get(place.segment);
                open_direct(&segment.ok_or(io::ErrorKind::NotFound)?.path)?
            }
        };
        let (_, file) = self.file.insert((place.segment, file));
        direct::read(file, place, |bytes| (bytes, ()))
    }
}

fn fault_in_pack(pack: &Pack, extent: &[u8], first: u64) -> Option<Fault> {
    if crc32c::crc32c(extent) == pack.checksum {
        return None;
    }
    // The corrupt bytes may belong to an entry that was purged, truncated or repaired.
    let table = match Table::decode(pack, extent) {
        Ok(table) => table,
        Err(reason) => {
            return Some(Fault {
                index: first,
                reason,
            });
        }
    };
    (first..)
        .zip(table.rows_from(first))
        .find_map(|(index, row)| {
            let found = crc32c::crc32c(&extent[row.offset as usize..][..row.bytes as usize]);
            let reason = (found != row.checksum).then(|| wrong_checksum(found, row.checksum))?;
            Some(Fault { index, reason })
        })
}

/// Whether a failed read means that the data is gone. File systems with checksums of their own
/// report a mismatch as EIO, EBADMSG or EUCLEAN.
fn is_data_loss(error: &io::Error) -> bool {
    let kinds = [io::ErrorKind::NotFound, io::ErrorKind::UnexpectedEof];
    let codes = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];
    kinds.contains(&error.kind())
        || Errno::from_io_error(error).is_some_and(|it| codes.contains(&it))
}

fn open_direct(path: &Path) -> io::Result<File> {
    match direct::open(path) {
        // The file system has no direct I/O.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            evict(path);
            File::open(path)
        }
        opened => opened,
    }
}

/// Drops a file from the page cache, so that the next read comes from the device.
pub(super) fn evict(path: &Path) {
    let evicted = File::open(path)
        .and_then(|file| Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?));
    if let Err(error) = evicted {
        // It may have been deleted since it was listed.
        tracing::debug!(path = %path.display(), %error, "can't evict a file from the page cache");
    }
}
