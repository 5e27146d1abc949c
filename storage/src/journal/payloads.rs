//! Reads payloads from the journal. Payloads that are close together in a segment are read with one
//! system call. A reader of many bytes calls [`Segments::load`] first.

use std::io;

use bytes::Bytes;

use super::{Place, Segments};
use crate::limits::{READ_AHEAD_BYTES, READ_GAP_BYTES_MAX};

impl Segments {
    /// Brings places into the page cache, within the limits on device reads. A read that follows
    /// reports any error.
    pub(crate) fn load(&self, places: impl Iterator<Item = Place>) {
        let mut loader = self.reads.loader();
        let mut places = places.peekable();
        while let Some(mut all) = places.next() {
            while let Some(joined) = places.peek().and_then(|next| join(all, *next)) {
                all = joined;
                places.next();
            }
            if let Some(Ok(file)) = self.get(all.segment).map(|segment| segment.file()) {
                loader.load(file, all.offset.into(), all.bytes as usize);
            }
        }
    }

    /// Reads one payload.
    pub(crate) fn payload(&self, place: Place) -> io::Result<Bytes> {
        let Some(segment) = self.get(place.segment) else {
            let missing = format!("segment {} of the journal is missing", place.segment);
            return Err(io::Error::new(io::ErrorKind::NotFound, missing));
        };
        match segment.read(place.offset, place.bytes as usize)? {
            Some(payload) => Ok(Bytes::from(payload)),
            None => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!(
                    "{} is truncated before the end of the payload",
                    segment.path.display()
                ),
            )),
        }
    }

    /// Reads payloads in this order.
    pub(crate) fn payloads(&self, places: Vec<Place>) -> Payloads<'_> {
        Payloads {
            segments: self,
            places,
            next: 0,
            read: None,
        }
    }
}

/// Payloads that are read as they are asked for, together with those that follow closely.
pub(crate) struct Payloads<'a> {
    segments: &'a Segments,
    places: Vec<Place>,
    next: usize,
    /// What the last call has read.
    read: Option<(Place, Bytes)>,
}

impl Iterator for Payloads<'_> {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let place = *self.places.get(self.next)?;
        if !(self.read.as_ref()).is_some_and(|(read, _)| includes(read, &place)) {
            let all = self.neighbours();
            // A damaged file may end within them: then each is read by itself.
            let read = (self.segments.payload(all).map(|bytes| (all, bytes)))
                .or_else(|_| self.segments.payload(place).map(|bytes| (place, bytes)));
            match read {
                Ok(read) => self.read = Some(read),
                Err(error) => {
                    self.next += 1;
                    return Some(Err(error));
                }
            }
        }
        self.next += 1;
        let (read, bytes) = self.read.as_ref()?;
        let start = (place.offset - read.offset) as usize;
        Some(Ok(bytes.slice(start..start + place.bytes as usize)))
    }
}

impl Payloads<'_> {
    /// The next payload with those that lie closely behind it.
    fn neighbours(&self) -> Place {
        let mut all = self.places[self.next];
        for place in &self.places[self.next + 1..] {
            match join(all, *place) {
                Some(joined) if joined.bytes as usize <= READ_AHEAD_BYTES => all = joined,
                _ => break,
            }
        }
        all
    }
}

/// The range that covers both places, if `next` follows `place` closely.
fn join(place: Place, next: Place) -> Option<Place> {
    let gap = (next.offset).checked_sub(place.offset.checked_add(place.bytes)?)?;
    let bytes = (next.offset - place.offset).checked_add(next.bytes)?;
    (next.segment == place.segment && gap <= READ_GAP_BYTES_MAX).then_some(Place { bytes, ..place })
}

fn includes(read: &Place, place: &Place) -> bool {
    read.segment == place.segment
        && read.offset <= place.offset
        && place.offset + place.bytes <= read.offset + read.bytes
}
