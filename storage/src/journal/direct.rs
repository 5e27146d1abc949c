//! Reads a range of a segment from the device, bypassing the page cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use super::Place;

/// Direct I/O needs offsets, lengths and buffers that are aligned to the device's block size.
pub(super) const ALIGNMENT: usize = 4096;

/// Opens a file for direct reads. Fails with `InvalidInput` if the file system has none.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// The size of the blocks that contain a place.
pub(super) fn block_bytes(place: Place) -> usize {
    (place.offset as usize % ALIGNMENT + place.bytes as usize).next_multiple_of(ALIGNMENT)
}

/// Reads a place. Before each request, `admit` gets the remaining bytes. It returns how many of
/// them the request may have, and a guard that lives as long as the request.
pub(crate) fn read<T>(
    file: &File,
    place: Place,
    admit: impl FnMut(usize) -> (usize, T),
) -> io::Result<Bytes> {
    let mut buffer = vec![0; block_bytes(place) + ALIGNMENT];
    let padding = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let range = read_into(file, place, &mut buffer, padding, admit)?;
    Ok(Bytes::from(buffer).slice(range))
}

/// As [`read`], into `buffer` from the aligned position `at` on. Returns the range of `buffer` that
/// holds the place.
pub(super) fn read_into<T>(
    file: &File,
    place: Place,
    buffer: &mut [u8],
    at: usize,
    mut admit: impl FnMut(usize) -> (usize, T),
) -> io::Result<Range<usize>> {
    let skipped = place.offset as usize % ALIGNMENT;
    let start = u64::from(place.offset) - skipped as u64;
    let (needed, length) = (skipped + place.bytes as usize, block_bytes(place));
    let blocks = &mut buffer[at..at + length];
    let mut filled = 0;
    while filled < needed {
        let (admitted, _guard) = admit(length - filled);
        let end = (filled + admitted.next_multiple_of(ALIGNMENT)).min(length);
        match file.read_at(&mut blocks[filled..end], start + filled as u64) {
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
    Ok(at + skipped..at + needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unaligned_ranges_are_read_in_admitted_parts_up_to_the_end_of_the_file() {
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
                let found = read(&file, place, |_| (5_000, ())).ok();
                assert_eq!(found.as_deref(), content.get(from..to), "{from}..{to}");
            }
        }
    }
}
