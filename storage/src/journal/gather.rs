//! Reads several journal locations into one buffer, within the limits on device reads.
//!
//! A small range in the page cache takes one system call. A large range that is not cached is read
//! with direct I/O, if the device is fast and this is its [first read](super::read_history). All
//! other ranges are loaded into the page cache together, and then copied.

use std::io;

use super::PAGE_BYTES;
use super::loading::Loader;
use super::read_history::ReadRoute;
use super::record::Place;
use super::segments::Segments;
use crate::block::Buffer;
use crate::limits::{DIRECT_READ_BYTES_MIN, UNPROBED_BYTES_MAX};
use crate::slabs::{SLAB_BYTES, SLAB_FILL_BYTES_MIN};

fn is_large(range: Place) -> bool {
    range.bytes as usize >= DIRECT_READ_BYTES_MIN
}

/// The size of the whole pages that contain a range.
fn page_bytes(range: Place) -> usize {
    (range.offset as usize % PAGE_BYTES + range.bytes as usize).next_multiple_of(PAGE_BYTES)
}

/// The space that a range takes in a buffer. For a large range, it includes aligned whole pages.
fn space(range: Place) -> usize {
    if is_large(range) {
        page_bytes(range) + PAGE_BYTES
    } else {
        range.bytes as usize
    }
}

/// The locations to read. They fit into a slab, unless the first location alone is larger.
#[derive(Default)]
pub(crate) struct Gather {
    /// Each range covers consecutive locations, and takes one system call.
    ranges: Vec<Place>,
    /// For each location: the index of its range, and its offset within that range.
    places: Vec<(usize, usize)>,
    /// The size of the buffer.
    bytes: usize,
}

/// The data that was read. Its checksums are not verified yet.
pub(crate) struct Gathered {
    pub(crate) buffer: Buffer,
    /// The position of each location in the buffer.
    pub(crate) starts: Vec<usize>,
    /// The position of the reserved bytes.
    pub(crate) reserved: usize,
}

impl Gather {
    /// Adds space for the caller's own use. Returns whether it fits.
    pub(crate) fn reserve(&mut self, bytes: usize) -> bool {
        let fits = self.bytes == 0 || self.bytes + bytes <= SLAB_BYTES;
        self.bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Adds a location. Returns whether it fits.
    pub(crate) fn add(&mut self, place: Place) -> bool {
        let last = self.ranges.last().copied();
        let (range, replaced) = match last.and_then(|last| last.join(place)) {
            Some(joined) => (joined, last),
            None => (place, None),
        };
        if !self.reserve(space(range) - replaced.map_or(0, space)) {
            return false;
        }
        self.ranges.pop_if(|_| replaced.is_some());
        (self.places).push((self.ranges.len(), (place.offset - range.offset) as usize));
        self.ranges.push(range);
        true
    }
}

impl Segments {
    pub(crate) fn gather(&self, gather: &Gather) -> io::Result<Gathered> {
        let suits_slab = (SLAB_FILL_BYTES_MIN..=SLAB_BYTES).contains(&gather.bytes);
        let slab = suits_slab.then(|| self.slabs.take()).flatten();
        let mut buffer = slab.map_or_else(|| Buffer::Heap(vec![0; gather.bytes]), Buffer::Slab);
        let (memory, mut free) = (buffer.as_mut(), 0);
        let mut starts = Vec::with_capacity(gather.ranges.len());
        let mut is_direct = self.reads.is_device_fast();
        let (mut loader, mut unread) = (Loader::new(self), Vec::new());
        for &range in &gather.ranges {
            let mut start = free;
            free += space(range);
            if is_large(range) {
                start += memory[start..].as_ptr().addr().wrapping_neg() % PAGE_BYTES;
                start += range.offset as usize % PAGE_BYTES;
            }
            starts.push(start);
            let part = start..start + range.bytes as usize;
            if is_direct && is_large(range) {
                let pages = &mut memory[start - range.offset as usize % PAGE_BYTES..];
                match self.read_direct(&mut loader, range, pages) {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(_) => {
                        is_direct = false;
                        loader.load_missing(range);
                    }
                }
            } else if part.len() > UNPROBED_BYTES_MAX {
                loader.load(range);
            } else if (loader.file(range.segment)?)
                .read_cached(range.offset.into(), &mut memory[part.clone()])?
            {
                continue;
            } else {
                loader.load_missing(range);
            }
            unread.push((range, part));
        }
        loader.wait();
        for (range, part) in unread {
            (loader.file(range.segment)?).read_into(range.offset.into(), &mut memory[part])?;
            if is_large(range)
                && let Some(segment) = self.get(range.segment)
            {
                segment.history.note_cached(range);
            }
        }
        let places = gather.places.iter();
        Ok(Gathered {
            buffer,
            starts: places.map(|(range, at)| starts[*range] + at).collect(),
            reserved: free,
        })
    }

    /// Reads the pages of a range into the start of the aligned `memory`, or returns `false` if the
    /// range is in the page cache or is being loaded. Fails if the file system has no direct I/O,
    /// or if the file ends within the last page.
    fn read_direct(
        &self,
        loader: &mut Loader<'_>,
        range: Place,
        memory: &mut [u8],
    ) -> io::Result<bool> {
        // The file is not reused while the segment is held.
        let segment = self.get(range.segment).ok_or(io::ErrorKind::NotFound)?;
        let probed = match segment.history.begin(range) {
            ReadRoute::Direct => None,
            ReadRoute::Probe => match loader.missing_byte(range) {
                None => return Ok(false),
                missing => missing,
            },
            ReadRoute::PageCache => {
                loader.load(range);
                return Ok(false);
            }
        };
        // A thread must not wait for a read permit while it holds one.
        loader.wait();
        let file = segment.open_direct()?;
        let start = range.offset as usize - range.offset as usize % PAGE_BYTES;
        let (length, mut filled) = (page_bytes(range), 0);
        while filled < length {
            let turn = self.reads.take(length - filled);
            let end = length.min(filled + turn.bytes().next_multiple_of(PAGE_BYTES));
            file.read_into((start + filled) as u64, &mut memory[filled..end])?;
            filled = end;
        }
        if let Some(probed) = probed {
            // Evict the probed page, or later probes would report the range as cached.
            loader.file(range.segment)?.evict(probed);
            segment.history.note_miss(range);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::journal::{FileSystem, PackWriter};

    #[test]
    fn ranges_of_any_size_and_alignment_are_read_until_a_slab_is_full() -> io::Result<()> {
        const SMALL: u32 = UNPROBED_BYTES_MAX as u32;
        const LARGE: u32 = DIRECT_READ_BYTES_MIN as u32;
        let content: Vec<u8> = (0..4 * SLAB_BYTES).map(|at| (at % 251) as u8).collect();
        for slabs in [0, SLAB_BYTES] {
            let folder = tempfile::tempdir()?;
            let device = Arc::new(FileSystem(folder.path().to_owned()));
            let segments =
                Segments::open(device, folder.path(), 16 << 20, 8)?.with_read_buffers(slabs);
            let mut writer = PackWriter::begin(&segments, 0, 16 << 20)?;
            let (start, segment) = (writer.append(&[&content.clone().into()])?, writer.segment());
            let around = [SMALL, LARGE].into_iter().flat_map(|it| it - 1..=it + 1);
            for bytes in around.chain([4_097, SLAB_BYTES as u32 + 1]) {
                for gap in [0, 1, 4_095, 4_096, 4_097] {
                    let mut gather = Gather::default();
                    let offsets = (gap..).step_by((bytes + gap) as usize);
                    let offsets: Vec<u32> = offsets
                        .take_while(|at| {
                            gather.add(Place {
                                segment,
                                offset: start + at,
                                bytes,
                            })
                        })
                        .collect();
                    assert!(offsets.len() == 1 || (1..=SLAB_BYTES).contains(&gather.bytes));
                    let mut read = segments.gather(&gather)?;
                    assert_eq!(read.starts.len(), offsets.len());
                    for (at, offset) in read.starts.into_iter().zip(offsets) {
                        let expected = &content[offset as usize..][..bytes as usize];
                        assert!(
                            read.buffer.as_mut()[at..].starts_with(expected),
                            "{bytes}, {gap}"
                        );
                        // A misaligned direct read would silently fall back to the page cache.
                        if bytes >= LARGE {
                            let address = read.buffer.as_mut()[at..].as_ptr().addr();
                            let in_file = (start + offset) as usize;
                            assert_eq!(address % PAGE_BYTES, in_file % PAGE_BYTES);
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
