//! The format of a journal record: a header, the concatenated payloads, the contents section that
//! describes them, and the changes to the database.

use std::io;

use bytes::Bytes;
use drave_primitives::crc32c_append;

use super::segment::Segment;
use super::{Content, Position, content};
use crate::group_id::GroupId;
use crate::limits::{
    READ_AHEAD_BYTES, READ_GAP_BYTES_MAX, RECORD_SEARCH_BYTES, SEARCHED_FRAME_BYTES_MAX,
};

/// A checksum of the rest of the header and of everything after the payloads, then the lengths of
/// the payloads, the contents and the changes.
pub(crate) const HEADER_BYTES: usize = 4 + 3 * 4;
const PLACE_BYTES: usize = 4 + 4 + 4;

/// The location of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

impl Place {
    /// The byte in the middle.
    pub(super) fn middle(self) -> Place {
        Place {
            offset: self.offset.saturating_add(self.bytes / 2),
            bytes: self.bytes.min(1),
            ..self
        }
    }

    pub(super) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.bytes)
    }

    pub(super) fn includes(self, other: Place) -> bool {
        self.segment == other.segment && self.offset <= other.offset && other.end() <= self.end()
    }

    /// The range that covers both locations, if `next` follows closely.
    pub(super) fn join(self, next: Place) -> Option<Place> {
        let gap = u64::from(next.offset).checked_sub(self.end())?;
        let bytes = u32::try_from(next.end() - u64::from(self.offset)).ok()?;
        let is_near = next.segment == self.segment && gap <= READ_GAP_BYTES_MAX.into();
        is_near.then_some(Place { bytes, ..self })
    }

    pub(crate) fn encode(self) -> [u8; PLACE_BYTES] {
        let mut bytes = [0; PLACE_BYTES];
        bytes[..4].copy_from_slice(&self.segment.to_be_bytes());
        bytes[4..8].copy_from_slice(&self.offset.to_be_bytes());
        bytes[8..].copy_from_slice(&self.bytes.to_be_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Place> {
        let bytes: &[u8; PLACE_BYTES] = bytes.try_into().ok()?;
        let ([segment, offset, length], []) = bytes.as_chunks::<4>() else {
            return None;
        };
        Some(Place {
            segment: u32::from_be_bytes(*segment),
            offset: u32::from_be_bytes(*offset),
            bytes: u32::from_be_bytes(*length),
        })
    }
}

/// A record that is being assembled.
pub(crate) struct Record<'a> {
    start: Position,
    payloads: Vec<&'a Bytes>,
    payload_bytes: usize,
    contents: Vec<Content>,
}

impl<'a> Record<'a> {
    pub(super) fn at(start: Position) -> Record<'a> {
        Record {
            start,
            payloads: Vec::new(),
            payload_bytes: 0,
            contents: Vec::new(),
        }
    }

    /// Adds an entry's payload, or the extent of a pack that ends at `index`. Returns its location.
    pub(crate) fn add_payload(
        &mut self,
        group: GroupId,
        index: u64,
        checksum: u32,
        payload: &'a Bytes,
    ) -> Place {
        let offset = self.start.offset as usize + HEADER_BYTES + self.payload_bytes;
        self.payloads.push(payload);
        self.payload_bytes += payload.len();
        // If these fields overflow, the record is refused when its header is built.
        let place = Place {
            segment: self.start.segment,
            offset: offset as u32,
            bytes: payload.len() as u32,
        };
        self.contents.push(Content::Payload {
            group,
            index,
            checksum,
            place,
        });
        place
    }

    /// Adds a `Content` item that has no payload in this record.
    pub(crate) fn add_content(&mut self, content: Content) {
        self.contents.push(content);
    }

    /// The record's effects on the use of the segments.
    pub(crate) fn into_contents(self) -> Vec<Content> {
        self.contents
    }

    pub(super) fn start(&self) -> Position {
        self.start
    }

    pub(super) fn payloads(&self) -> &[&'a Bytes] {
        &self.payloads
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// Bytes of the payloads that are shorter than `limit`.
    pub(crate) fn payload_bytes_below(&self, limit: usize) -> usize {
        let lengths = self.payloads.iter().map(|payload| payload.len());
        lengths.filter(|bytes| *bytes < limit).sum()
    }

    /// Builds the bytes before and after the payloads, excluding the changes.
    pub(super) fn frame(
        &self,
        seed: u32,
        changes: &[u8],
    ) -> io::Result<([u8; HEADER_BYTES], Vec<u8>)> {
        let contents = content::encode(&self.contents);
        let mut header = [0; HEADER_BYTES];
        let lengths = [self.payload_bytes, contents.len(), changes.len()];
        for (bytes, length) in header[4..].chunks_mut(4).zip(lengths) {
            let length = u32::try_from(length)
                .map_err(|_| io::Error::other("the journal record exceeds 4 GiB"))?;
            bytes.copy_from_slice(&length.to_be_bytes());
        }
        let checksum = checksum(seed, self.start.offset, &header, &[&contents, changes]);
        header[..4].copy_from_slice(&checksum.to_be_bytes());
        Ok((header, contents))
    }
}

/// The checksum covers the segment's seed and the offset, so a stale or misplaced record fails it.
/// Payloads have their own checksums.
fn checksum(seed: u32, offset: u32, header: &[u8; HEADER_BYTES], parts: &[&[u8]]) -> u32 {
    let place = crc32c_append(seed, &offset.to_be_bytes());
    let header = crc32c_append(place, &header[4..]);
    (parts.iter()).fold(header, |sum, part| crc32c_append(sum, part))
}

/// A record that was read, without its payloads.
pub(crate) struct ReadRecord {
    pub(crate) contents: Vec<Content>,
    /// Changes to the database.
    pub(crate) changes: Vec<u8>,
    /// The offset at which the record ends.
    pub(super) end: u32,
}

/// Reads the record at `offset`. `None` if there is no complete record.
pub(super) fn read(segment: &Segment, offset: u32) -> io::Result<Option<ReadRecord>> {
    let Some(header) = segment.read(offset, HEADER_BYTES)? else {
        return Ok(None);
    };
    let header: [u8; HEADER_BYTES] = header
        .as_slice()
        .try_into()
        .expect("exactly HEADER_BYTES were read");
    let (numbers, _) = header.as_chunks::<4>();
    let [sum, payload_bytes, content_bytes, change_bytes] =
        [0, 1, 2, 3].map(|at| u32::from_be_bytes(numbers[at]));
    let start = u64::from(offset) + HEADER_BYTES as u64 + u64::from(payload_bytes);
    let end = start + u64::from(content_bytes) + u64::from(change_bytes);
    if end > segment.length().min(u64::from(u32::MAX)) {
        return Ok(None);
    }
    let rest = segment.read(start as u32, content_bytes as usize + change_bytes as usize)?;
    let Some(rest) = rest.filter(|rest| checksum(segment.seed, offset, &header, &[rest]) == sum)
    else {
        return Ok(None);
    };
    let (contents, changes) = rest.split_at(content_bytes as usize);
    let first = offset + HEADER_BYTES as u32;
    let Some(contents) = content::decode(contents, segment.number, first) else {
        return Ok(None);
    };
    Ok(Some(ReadRecord {
        contents,
        changes: changes.to_vec(),
        end: end as u32,
    }))
}

/// Returns the offset of the first whole record at or after `from`. Tries every byte, since the
/// lengths in a corrupt header cannot be trusted.
pub(super) fn search(segment: &Segment, from: u32) -> io::Result<Option<u32>> {
    static ZEROS: [u8; 512] = [0; 512];
    let length = segment.length().min(u64::from(u32::MAX)) as usize;
    let from = from as usize;
    // The writer pads a record with zeros, so this is how a journal usually ends.
    let is_padding =
        segment.read(from as u32, HEADER_BYTES)?.as_deref() == Some(&ZEROS[..HEADER_BYTES]);
    let to = if is_padding {
        length.min(from + RECORD_SEARCH_BYTES)
    } else {
        length
    };
    // Payloads can imitate headers. The budget keeps the search linear in the size of the file.
    let mut budget = 8 * length;
    for start in (from..to).step_by(READ_AHEAD_BYTES) {
        let bytes = (READ_AHEAD_BYTES + HEADER_BYTES - 1).min(length - start);
        let bytes = segment.read(start as u32, bytes)?.unwrap_or_default();
        let mut at = 0;
        while at + HEADER_BYTES <= bytes.len() {
            if bytes[at] == 0 && bytes[at..].starts_with(&ZEROS) {
                at += ZEROS.len() - HEADER_BYTES;
                continue;
            }
            // No record has 256 MiB of contents, which rules out most bytes cheaply.
            if bytes[at + 8] < 16
                && let Some(frame) = frame_bytes(&bytes[at..], length - start - at)
                && frame <= budget
            {
                budget -= frame;
                if read(segment, (start + at) as u32)?.is_some() {
                    return Ok(Some((start + at) as u32));
                }
            }
            at += 1;
        }
    }
    Ok(None)
}

/// Bytes of contents and changes, if `header` could begin a record of at most `bytes_max`. Records
/// with very large changes are skipped, because random bytes would often match them.
fn frame_bytes(header: &[u8], bytes_max: usize) -> Option<usize> {
    let length = |at: usize| Some(u32::from_be_bytes(*header[at..].first_chunk()?) as usize);
    let (payloads, contents, changes) = (length(4)?, length(8)?, length(12)?);
    let is_plausible = changes > 0
        && contents % content::CONTENT_BYTES == 0
        && contents + changes <= SEARCHED_FRAME_BYTES_MAX
        && (payloads == 0 || contents > 0)
        && HEADER_BYTES + payloads + contents + changes <= bytes_max;
    is_plausible.then_some(contents + changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_checksum_is_stable() {
        let parts = ["contents", "", "changes"].map(str::as_bytes);
        assert_eq!(
            checksum(0x1234_5678, 4_096, &[7; HEADER_BYTES], &parts),
            0xe386_3f28
        );
    }
}
