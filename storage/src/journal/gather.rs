//! Reads several places into one buffer, within the limits on device reads.
//!
//! A large range that misses the page cache is read with direct I/O if the device is fast. All other
//! ranges are loaded into the page cache together, and then copied.

use std::io;

use super::direct::{self, ALIGNMENT, block_bytes};
use super::disk_reads::{evict_probed, is_cached};
use super::record::Place;
use super::segments::Segments;
use crate::block::Buffer;
use crate::limits::DIRECT_READ_BYTES_MIN;
use crate::slabs::{SLAB_BYTES, SLAB_FILL_BYTES_MIN};

fn is_large(range: Place) -> bool {
    range.bytes as usize >= DIRECT_READ_BYTES_MIN
}

/// The space that a range may need in a buffer, including its alignment.
fn space(range: Place) -> usize {
    if is_large(range) {
        block_bytes(range) + ALIGNMENT
    } else {
        range.bytes as usize
    }
}

/// The places to read. They fit into a slab, unless the first one alone is larger.
#[derive(Default)]
pub(crate) struct Gather {
    /// Each range covers consecutive places, and takes one system call.
    ranges: Vec<Place>,
    /// The range of each place, and the place's offset within it.
    places: Vec<(usize, usize)>,
    /// The size of the buffer.
    bytes: usize,
}

/// The places that were read. They are not verified.
pub(crate) struct Gathered {
    pub(crate) buffer: Buffer,
    /// The position of each place in the buffer.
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

    /// Adds a place. Returns whether it fits.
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
    /// Reads the places.
    pub(crate) fn gather(&self, gather: &Gather) -> io::Result<Gathered> {
        let sources = self.choose_sources(&gather.ranges)?;
        let suits_slab = (SLAB_FILL_BYTES_MIN..=SLAB_BYTES).contains(&gather.bytes);
        let slab = suits_slab.then(|| self.slabs.take()).flatten();
        let mut buffer = slab.map_or_else(|| Buffer::Heap(vec![0; gather.bytes]), Buffer::Slab);
        let (memory, mut free) = (buffer.as_mut(), 0);
        let mut starts = Vec::with_capacity(sources.len());
        for (range, source) in gather.ranges.iter().zip(sources) {
            starts.push(self.read_range(*range, source, memory, free)?);
            free += space(*range);
        }
        let places = gather.places.iter();
        Ok(Gathered {
            buffer,
            starts: places.map(|(range, at)| starts[*range] + at).collect(),
            reserved: free,
        })
    }

    /// Decides how each range is read, and loads those that are read from the page cache.
    fn choose_sources(&self, ranges: &[Place]) -> io::Result<Vec<Source>> {
        let (mut loader, is_fast) = (self.reads.loader(), self.reads.is_device_fast());
        let choose = |range: &Place| {
            let segment = self.get(range.segment).ok_or(io::ErrorKind::NotFound)?;
            let allows_direct = is_fast && is_large(*range);
            if allows_direct && segment.has_recent_miss() {
                return Ok(Source::Device { was_probed: false });
            }
            let (file, offset, bytes) =
                (segment.file()?, range.offset.into(), range.bytes as usize);
            if file
                .os_file()
                .is_some_and(|it| !is_cached(it, offset, bytes))
            {
                if allows_direct {
                    segment.note_miss();
                    return Ok(Source::Device { was_probed: true });
                }
                loader.load(file, offset, bytes);
            }
            Ok(Source::PageCache)
        };
        ranges.iter().map(choose).collect()
    }

    /// Reads a range into the [`space`] of `memory` at `free`. Returns the position of its first byte.
    fn read_range(
        &self,
        range: Place,
        source: Source,
        memory: &mut [u8],
        free: usize,
    ) -> io::Result<usize> {
        // The file is not reused while the segment is held.
        let segment = self.get(range.segment).ok_or(io::ErrorKind::NotFound)?;
        let (offset, bytes) = (range.offset.into(), range.bytes as usize);
        if let Source::Device { was_probed } = source {
            let aligned = free + memory[free..].as_ptr().addr().wrapping_neg() % ALIGNMENT;
            let read = direct::open(&segment.path).and_then(|file| {
                let admit = |bytes| self.reads.admit(bytes);
                let read = direct::read_into(&file, range, memory, aligned, admit)?;
                if was_probed {
                    evict_probed(&file, offset, bytes);
                }
                Ok(read.start)
            });
            if read.is_ok() {
                return read;
            }
            // The file system may have no direct I/O.
            self.reads.loader().load(segment.file()?, offset, bytes);
        }
        (segment.file()?).read_into(offset, &mut memory[free..free + bytes])?;
        Ok(free)
    }
}

#[derive(Clone, Copy)]
enum Source {
    PageCache,
    Device { was_probed: bool },
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::journal::{FileSystem, PackWriter};

    #[test]
    fn places_of_any_size_and_alignment_are_read_until_a_slab_is_full() -> io::Result<()> {
        const LARGE: u32 = DIRECT_READ_BYTES_MIN as u32;
        let content: Vec<u8> = (0..4 * SLAB_BYTES).map(|at| (at % 251) as u8).collect();
        for slabs in [0, SLAB_BYTES] {
            let folder = tempfile::tempdir()?;
            let device = Arc::new(FileSystem(folder.path().to_owned()));
            let segments =
                Segments::open(device, folder.path(), 16 << 20, 8)?.with_read_buffers(slabs);
            let mut writer = PackWriter::begin(&segments, 0, 16 << 20)?;
            let (start, segment) = (writer.append(content.clone())?, writer.segment());
            if direct::open(&segments.get(segment).expect("a segment").path).is_ok() {
                let range = Place {
                    segment,
                    offset: start + 7,
                    bytes: LARGE,
                };
                let (source, mut memory) = (
                    Source::Device { was_probed: true },
                    vec![0; 1 + space(range)],
                );
                let at = segments.read_range(range, source, &mut memory, 1)?;
                assert_eq!(
                    memory[at..].as_ptr().addr() % ALIGNMENT,
                    7,
                    "no direct read"
                );
                assert!(memory[at..].starts_with(&content[7..][..LARGE as usize]));
            }
            for bytes in [4_097, LARGE - 1, LARGE, LARGE + 1, SLAB_BYTES as u32 + 1] {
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
                    // This selects direct I/O for large ranges, while the device is fast.
                    segments.get(segment).expect("a segment").note_miss();
                    let mut read = segments.gather(&gather)?;
                    assert_eq!(read.starts.len(), offsets.len());
                    for (at, offset) in read.starts.into_iter().zip(offsets) {
                        let expected = &content[offset as usize..][..bytes as usize];
                        assert!(
                            read.buffer.as_mut()[at..].starts_with(expected),
                            "{bytes}, {gap}"
                        );
                    }
                }
            }
        }
        Ok(())
    }
}
