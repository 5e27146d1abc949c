//! Reads payloads from the device, bypassing the page cache.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::Advice;

use super::direct;
use crate::error::{EntryError, ReadFailure, StorageError, verify};
use crate::index::piece::Piece;
use crate::index::reader::check;
use crate::journal::{Place, Segments};
use crate::pack::Pack;
use crate::pack::extent::{HEADER_BYTES, Table};

/// The first entry of a piece that is corrupt on the device.
pub(super) struct Fault {
    pub(super) index: u64,
    pub(super) reason: EntryError,
}

/// Verifies payloads in the journal. It keeps one file open, and lives for one step.
pub(super) struct DeviceReader<'a> {
    segments: &'a Segments,
    /// The open segment: its number, its file and the alignment of reads.
    file: Option<(u32, File, usize)>,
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

    /// Verifies the entries of a piece from the index `first` on. Fails on errors that are
    /// unrelated to the data, such as a lack of file descriptors.
    pub(super) fn fault(
        &mut self,
        piece: &Piece,
        place: Place,
        first: u64,
    ) -> Result<Option<Fault>, StorageError> {
        let read = self.read_or_loss(place)?;
        match piece {
            Piece::Inline(key, _) | Piece::Placed(key, _) => {
                let reason = read.and_then(|bytes| check(key, &bytes)).err();
                Ok(reason.map(|reason| Fault {
                    index: first,
                    reason,
                }))
            }
            Piece::Pack(pack) => {
                let extent = read.inspect_err(|reason| {
                    tracing::warn!(group = %pack.group, %reason, "failed to read a whole pack");
                });
                self.fault_in_pack(pack, extent.ok(), first)
            }
        }
    }

    /// Finds the first faulty entry of a pack. If the whole `extent` is unreadable, reads its parts
    /// separately. The fault may be in an entry that was purged, truncated or repaired.
    fn fault_in_pack(
        &mut self,
        pack: &Pack,
        extent: Option<Bytes>,
        first: u64,
    ) -> Result<Option<Fault>, StorageError> {
        if (extent.as_ref()).is_some_and(|extent| crc_fast::crc32_iscsi(extent) == pack.checksum) {
            return Ok(None);
        }
        let mut part = |offset: u32, bytes: u32| match &extent {
            Some(extent) => Ok(Ok(extent.slice(offset as usize..(offset + bytes) as usize))),
            None => self.read_or_loss(pack.part(offset..offset + bytes)),
        };
        let mut start = part(0, pack.place.bytes.min(HEADER_BYTES as u32))?;
        if let Some(bytes) = (start.as_ref().ok()).and_then(|header| Table::bytes(pack, header)) {
            start = part(0, bytes)?;
        }
        let table = match start.and_then(|start| Table::decode(pack, &start)) {
            Ok(table) => table,
            Err(reason) => {
                return Ok(Some(Fault {
                    index: first,
                    reason,
                }));
            }
        };
        for (index, row) in (first..).zip(table.rows_from(first)) {
            let payload = part(row.offset, row.bytes)?;
            if let Err(reason) = payload.and_then(|it| verify(&it, row.checksum)) {
                return Ok(Some(Fault { index, reason }));
            }
        }
        Ok(None)
    }

    /// Returns the bytes at a journal location, or the reason why they are lost.
    fn read_or_loss(&mut self, place: Place) -> Result<Result<Bytes, EntryError>, StorageError> {
        self.reads += 1;
        match self.read(place) {
            Err(source) if ReadFailure::of(&source) == ReadFailure::Transient => {
                Err(StorageError::Io {
                    operation: "scrubbing the journal",
                    source,
                })
            }
            read => Ok(read.map_err(EntryError::Journal)),
        }
    }

    fn read(&mut self, place: Place) -> io::Result<Bytes> {
        let opened = match self.file.take() {
            Some(opened) if opened.0 == place.segment => opened,
            _ => {
                let segment = self.segments.get(place.segment);
                let file = open_direct(&segment.ok_or(io::ErrorKind::NotFound)?.path)?;
                let alignment = direct::alignment(&file);
                (place.segment, file, alignment)
            }
        };
        let (_, file, alignment) = self.file.insert(opened);
        direct::read(file, *alignment, place)
    }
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
        // The file may have been deleted since it was listed.
        tracing::debug!(path = %path.display(), %error, "can't evict a file from the page cache");
    }
}
