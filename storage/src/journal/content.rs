//! The contents section of a journal record, which lists how the record changes the use of the
//! segments.

use super::Place;
use crate::group_id::GroupId;

/// Kind, group, index, bytes and checksum of the payload.
pub(super) const CONTENT_BYTES: usize = 1 + 8 + 8 + 4 + 4;

/// One effect of a record on the use of the segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The record has the payload of an entry.
    Payload {
        group: GroupId,
        index: u64,
        checksum: u32,
        place: Place,
    },
    /// The entries of a group up to this index are deleted.
    Purged(GroupId, u64),
    /// All entries of a group are deleted.
    Dropped(GroupId),
    /// A pack or a moved payload in `segment` holds this entry. `bytes` is the size of the pack or
    /// payload, or 0 in the item for a pack's first entry.
    Holds {
        segment: u32,
        group: GroupId,
        index: u64,
        bytes: u32,
    },
    /// A new pack replaces `bytes` bytes of `segment`, including their overhead.
    Displaced { segment: u32, bytes: u64 },
}

/// Returns the last index of the pack whose first index is in `contents[at]`. The last index is in
/// the previous item if the record itself contains the pack, and otherwise in the next item.
pub(super) fn end_of_pack(contents: &[Content], at: usize, is_in_record: bool) -> u64 {
    match contents.get(if is_in_record {
        at.wrapping_sub(1)
    } else {
        at + 1
    }) {
        Some(Content::Payload { index, .. } | Content::Holds { index, .. }) => *index,
        _ => 0,
    }
}

/// Encodes the contents. Their payloads are contiguous in the record, in the same order.
pub(super) fn encode(contents: &[Content]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(contents.len() * CONTENT_BYTES);
    for content in contents {
        let (kind, group, index, length, checksum) = match *content {
            Content::Payload {
                group,
                index,
                checksum,
                place,
            } => (1, group, index, place.bytes, checksum),
            Content::Purged(group, index) => (2, group, index, 0, 0),
            Content::Dropped(group) => (3, group, 0, 0, 0),
            Content::Holds {
                segment,
                group,
                index,
                bytes,
            } => (4, group, index, bytes, segment),
            Content::Displaced { segment, bytes } => (5, GroupId(0), bytes, 0, segment),
        };
        bytes.push(kind);
        bytes.extend(group.0.to_be_bytes());
        bytes.extend(index.to_be_bytes());
        bytes.extend(length.to_be_bytes());
        bytes.extend(checksum.to_be_bytes());
    }
    bytes
}

/// Decodes the contents of a record in `segment`, whose first payload is at `offset`.
pub(super) fn decode(bytes: &[u8], segment: u32, mut offset: u32) -> Option<Vec<Content>> {
    let (records, []) = bytes.as_chunks::<CONTENT_BYTES>() else {
        return None;
    };
    let decode = |record: &[u8; CONTENT_BYTES]| {
        let long = |at: usize| Some(u64::from_be_bytes(record[at..at + 8].try_into().ok()?));
        let short = |at: usize| Some(u32::from_be_bytes(record[at..at + 4].try_into().ok()?));
        let (group, index, bytes) = (GroupId(long(1)?), long(9)?, short(17)?);
        match record[0] {
            1 => {
                let place = Place {
                    segment,
                    offset,
                    bytes,
                };
                offset = offset.checked_add(bytes)?;
                Some(Content::Payload {
                    group,
                    index,
                    checksum: short(21)?,
                    place,
                })
            }
            2 => Some(Content::Purged(group, index)),
            3 => Some(Content::Dropped(group)),
            4 => Some(Content::Holds {
                segment: short(21)?,
                group,
                index,
                bytes,
            }),
            5 => Some(Content::Displaced {
                segment: short(21)?,
                bytes: index,
            }),
            _ => None,
        }
    };
    records.iter().map(decode).collect()
}
