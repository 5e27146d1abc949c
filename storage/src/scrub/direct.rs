//! Reads a range of a segment from the device, bypassing the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use crate::journal::Place;

/// Direct I/O needs offsets, lengths and buffers that are aligned to the device's block size.
const ALIGNMENT: usize = 4096;

/// Opens a file for direct reads. Fails with `InvalidInput` if the file system lacks direct I/O.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

pub(super) fn read(file: &File, place: Place) -> io::Result<Bytes> {
    let skipped = place.offset as usize % ALIGNMENT;
    let start = u64::from(place.offset) - skipped as u64;
    let needed = skipped + place.bytes as usize;
    let length = needed.next_multiple_of(ALIGNMENT);
    let mut buffer = vec![0; length + ALIGNMENT];
    let at = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let (blocks, mut filled) = (&mut buffer[at..at + length], 0);
    while filled < needed {
        match file.read_at(&mut blocks[filled..], start + filled as u64) {
            Ok(read) => {
                filled += read;
                // A partial block is the end of the file.
                if filled < needed && (read == 0 || !read.is_multiple_of(ALIGNMENT)) {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Bytes::from(buffer).slice(at + skipped..at + needed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unaligned_ranges_are_read_up_to_the_end_of_the_file() {
        let content: Vec<u8> = (0..20_000_u32).map(|at| (at % 251) as u8).collect();
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("segment");
        std::fs::write(&path, &content).expect("written");
        let file = open(&path).or_else(|_| File::open(&path)).expect("a file");
        let edges = [0, 1, 4_095, 4_096, 4_097, 19_999, 20_000, 20_001];
        for (from, to) in edges.iter().flat_map(|from| edges.map(|to| (*from, to))) {
            let place = Place {
                segment: 0,
                offset: from as u32,
                bytes: usize::saturating_sub(to, from) as u32,
            };
            if from < to {
                let found = read(&file, place).ok();
                assert_eq!(found.as_deref(), content.get(from..to), "{from}..{to}");
            }
        }
    }
}
