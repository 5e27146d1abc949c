//! Reads several places into one buffer, within the limits on device reads.
//!
//! A small range in the page cache takes one system call. All other ranges are loaded into the page
//! cache together, and then copied.

use std::io;

use super::loading::Loader;
use super::record::Place;
use super::segments::Segments;
use crate::block::Buffer;
use crate::limits::UNPROBED_BYTES_MAX;
use crate::slabs::{SLAB_BYTES, SLAB_FILL_BYTES_MIN};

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
        if !self.reserve((range.bytes - replaced.map_or(0, |it| it.bytes)) as usize) {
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
        let suits_slab = (SLAB_FILL_BYTES_MIN..=SLAB_BYTES).contains(&gather.bytes);
        let slab = suits_slab.then(|| self.slabs.take()).flatten();
        let mut buffer = slab.map_or_else(|| Buffer::Heap(vec![0; gather.bytes]), Buffer::Slab);
        let (memory, mut free) = (buffer.as_mut(), 0);
        let mut starts = Vec::with_capacity(gather.ranges.len());
        let (mut loader, mut unread) = (Loader::new(self), Vec::new());
        for &range in &gather.ranges {
            let part = free..free + range.bytes as usize;
            starts.push(part.start);
            free = part.end;
            if part.len() > UNPROBED_BYTES_MAX {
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
        }
        let places = gather.places.iter();
        Ok(Gathered {
            buffer,
            starts: places.map(|(range, at)| starts[*range] + at).collect(),
            reserved: free,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::journal::{FileSystem, PackWriter};

    #[test]
    fn places_of_any_size_and_alignment_are_read_until_a_slab_is_full() -> io::Result<()> {
        const LARGE: u32 = UNPROBED_BYTES_MAX as u32;
        let content: Vec<u8> = (0..4 * SLAB_BYTES).map(|at| (at % 251) as u8).collect();
        for slabs in [0, SLAB_BYTES] {
            let folder = tempfile::tempdir()?;
            let device = Arc::new(FileSystem(folder.path().to_owned()));
            let segments =
                Segments::open(device, folder.path(), 16 << 20, 8)?.with_read_buffers(slabs);
            let mut writer = PackWriter::begin(&segments, 0, 16 << 20)?;
            let (start, segment) = (writer.append(content.clone())?, writer.segment());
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
