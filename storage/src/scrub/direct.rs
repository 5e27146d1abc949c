//! Reads a range of a segment from the device, bypassing the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};

use crate::journal::Place;

/// Opens a file for direct reads. Fails with `InvalidInput` if the file system lacks direct I/O.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// The alignment of the offsets, lengths and buffers of direct reads. Linux reports it from version
/// 6.1 on. Earlier versions support no sector that is larger than a page.
pub(super) fn alignment(file: &File) -> usize {
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
    let reported = status.map_or(0, |it| it.stx_dio_offset_align.max(it.stx_dio_mem_align));
    rustix::param::page_size().max(reported as usize)
}

pub(super) fn read(file: &File, alignment: usize, place: Place) -> io::Result<Bytes> {
    let skipped = place.offset as usize % alignment;
    let start = u64::from(place.offset) - skipped as u64;
    let needed = skipped + place.bytes as usize;
    let length = needed.next_multiple_of(alignment);
    let mut buffer = vec![0; length + alignment];
    let at = buffer.as_ptr().addr().wrapping_neg() % alignment;
    let (blocks, mut filled) = (&mut buffer[at..at + length], 0);
    while filled < needed {
        match file.read_at(&mut blocks[filled..], start + filled as u64) {
            Ok(read) => {
                filled += read;
                // A partial block is the end of the file.
                if filled < needed && (read == 0 || !read.is_multiple_of(alignment)) {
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
        let edges = [
            0, 1, 4_095, 4_096, 4_097, 16_383, 16_384, 16_385, 19_999, 20_000, 20_001,
        ];
        for (from, to) in edges.iter().flat_map(|from| edges.map(|to| (*from, to))) {
            let place = Place {
                segment: 0,
                offset: from as u32,
                bytes: usize::saturating_sub(to, from) as u32,
            };
            for factor in [1, 4, 16].into_iter().filter(|_| from < to) {
                let found = read(&file, factor * alignment(&file), place).ok();
                assert_eq!(found.as_deref(), content.get(from..to), "{from}..{to}");
            }
        }
    }
}
