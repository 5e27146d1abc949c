//! Packs: consecutive entries of one log and one term, stored as one extent with one index key.
//!
//! The journal interleaves all logs, so a log of small entries would need one device read and one
//! index key per entry. The packer ([`crate::background::packer`]) rewrites such entries as packs.
//!
//! A [`Pack`] is the index record, and [`extent`] is the format of the bytes that it refers to. The
//! key of a pack contains its last index, so a seek to any of its indexes finds it.
//!
//! An extent is immutable. A purge leaves a pack unchanged until it deletes the last entry. A
//! truncation or a repair replaces the record with *slices*: records that refer to the same extent,
//! but cover fewer entries.

pub(crate) mod extent;
pub(crate) mod plan;

use std::ops::{Range, RangeInclusive};

use crate::group_id::GroupId;
use crate::index::keys::{self, END_MAX, INDEX_MAX};
use crate::journal::Place;
use crate::limits::RECORD_OVERHEAD_BYTES;

/// First index, term, end, tags, payload bytes, checksum, location.
const VALUE_BYTES: usize = 4 * 8 + 2 * 4 + 12;

/// The index record of a pack, or of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pack {
    pub(crate) group: GroupId,
    /// Index of the first entry, which may be purged.
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) term: u64,
    /// Byte position in the log after the last entry.
    pub(crate) end: u64,
    /// The union of [`tag_bit`] over the entries.
    tags: u64,
    /// Payload bytes of the entries from `first` to `last`.
    payload_bytes: u32,
    /// CRC-32C of the whole extent.
    pub(crate) checksum: u32,
    pub(crate) place: Place,
}

fn tag_bit(tag: u8) -> u64 {
    1 << (tag % 64)
}

impl Pack {
    /// The journal location of a range of the extent.
    pub(crate) fn part(&self, bytes: std::ops::Range<u32>) -> Place {
        Place {
            segment: self.place.segment,
            offset: self.place.offset.saturating_add(bytes.start),
            bytes: bytes.end - bytes.start,
        }
    }

    pub(crate) fn key(&self) -> [u8; keys::PACK_KEY_BYTES] {
        keys::pack(self.group, self.last)
    }

    pub(crate) fn value(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(VALUE_BYTES);
        for number in [self.first, self.term, self.end, self.tags] {
            value.extend(number.to_be_bytes());
        }
        value.extend(self.payload_bytes.to_be_bytes());
        value.extend(self.checksum.to_be_bytes());
        value.extend(self.place.encode());
        value
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Option<Pack> {
        let (group, last) = keys::decode_pack(key)?;
        let value: &[u8; VALUE_BYTES] = value.try_into().ok()?;
        let long = |at: usize| Some(u64::from_be_bytes(*value[at..].first_chunk()?));
        let short = |at: usize| Some(u32::from_be_bytes(*value[at..].first_chunk()?));
        let pack = Pack {
            group,
            first: long(0)?,
            last,
            term: long(8)?,
            end: long(16)?,
            tags: long(24)?,
            payload_bytes: short(32)?,
            checksum: short(36)?,
            place: Place::decode(&value[40..])?,
        };
        let has_count = (last.checked_sub(pack.first)).is_some_and(|it| it < u32::MAX.into());
        (has_count && last <= INDEX_MAX && pack.end <= END_MAX).then_some(pack)
    }

    /// Whether an entry may have this tag.
    pub(crate) fn may_have_tag(&self, tag: u8) -> bool {
        self.tags & tag_bit(tag) != 0
    }

    /// Byte position in the log of the first entry.
    pub(crate) fn start(&self) -> u64 {
        self.end.saturating_sub(self.payload_bytes.into())
    }

    /// The byte position at which an entry would start if all entries had the same size. It is
    /// exact for `first` and for `last + 1`.
    pub(crate) fn estimated_start(&self, index: u64) -> u64 {
        let (before, count) = (index - self.first, self.last - self.first + 1);
        self.start() + (self.end - self.start()) * before / count
    }

    /// The weight of the entries from `index` on. It is exact for `first`.
    pub(crate) fn estimated_weight(&self, index: u64) -> usize {
        let overhead = (self.last - index + 1) * RECORD_OVERHEAD_BYTES as u64;
        (self.end - self.estimated_start(index) + overhead) as usize
    }

    /// The record for a subrange of the entries, which occupies the byte `positions` of the log.
    pub(crate) fn slice(&self, indexes: RangeInclusive<u64>, positions: Range<u64>) -> Pack {
        let (first, last) = indexes.into_inner();
        assert!(
            self.first <= first && first <= last && last <= self.last,
            "a slice lies within its pack"
        );
        let bytes = positions.end.saturating_sub(positions.start);
        Pack {
            first,
            last,
            end: positions.end,
            payload_bytes: bytes.min(self.payload_bytes.into()) as u32,
            ..*self
        }
    }
}

/// The packer's progress in a log: it does not examine the entries before `index` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackCursor {
    pub(crate) index: u64,
    /// Byte position in the log of the entry at `index`.
    pub(crate) position: u64,
}

impl PackCursor {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.index.to_be_bytes(), self.position.to_be_bytes()].concat()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<PackCursor> {
        let ([index, position], []) = value.as_chunks() else {
            return None;
        };
        let [index, position] = [*index, *position].map(u64::from_be_bytes);
        (index <= INDEX_MAX + 1).then_some(PackCursor { index, position })
    }
}
