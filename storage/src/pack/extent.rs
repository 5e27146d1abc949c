//! The format of a pack's extent: a table of the entries, followed by their payloads.
//!
//! | Bytes | Contents |
//! | --- | --- |
//! | 0-3 | Checksum of the rest of the table, seeded with the group and the term |
//! | 4-7 | Length of the table, including these 16 bytes |
//! | 8-15 | Index of the first entry |
//! | per entry | Tag; payload checksum; payload length and zigzag stamp difference, as varints |
//!
//! The checksum in the index record verifies a whole extent. The checksums in the table verify a
//! part of it, and limit the effect of a corrupt payload to its own entry.

use std::ops::Range;

use bytes::Bytes;
use drave_primitives::crc32c_append;

use super::{Pack, tag_bit};
use crate::error::EntryError;
use crate::group_id::GroupId;
use crate::journal::Place;
use crate::log::Entry;

/// The start of a table, which includes its length.
pub(crate) const HEADER_BYTES: usize = 16;

/// An encoded pack that is not written yet. Only the length of its location is set.
pub(crate) struct Encoded {
    pub(crate) pack: Pack,
    pub(crate) extent: Bytes,
}

fn table_checksum(group: GroupId, term: u64, table: &[u8]) -> u32 {
    let seed = crc_fast::crc32_iscsi([group.0.to_be_bytes(), term.to_be_bytes()].as_flattened());
    crc32c_append(seed, &table[4..])
}

fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Encodes verified entries of one term, which end at the byte position `end` of their log.
pub(crate) fn encode(group: GroupId, entries: &[Entry], end: u64) -> Encoded {
    let (first, term) = (entries[0].index, entries[0].term);
    let payload_bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
    let mut extent = Vec::with_capacity(HEADER_BYTES + 10 * (entries.len() + 1) + payload_bytes);
    extent.extend([0; 8]);
    extent.extend(first.to_be_bytes());
    let (mut stamp, mut tags) = (0, 0);
    for (index, entry) in (first..).zip(entries) {
        assert!(
            (entry.index, entry.term) == (index, term),
            "a pack has consecutive entries of one term"
        );
        let difference = entry.stamp.wrapping_sub(stamp);
        extent.push(entry.tag);
        extent.extend(entry.checksum.to_be_bytes());
        put_varint(&mut extent, entry.payload.len() as u64);
        put_varint(
            &mut extent,
            (difference << 1 ^ difference >> 63).cast_unsigned(),
        );
        (stamp, tags) = (entry.stamp, tags | tag_bit(entry.tag));
    }
    let narrow = |bytes: usize| u32::try_from(bytes).expect("a pack is smaller than 4 GiB");
    let table_bytes = narrow(extent.len());
    extent[4..8].copy_from_slice(&table_bytes.to_be_bytes());
    let checksum = table_checksum(group, term, &extent);
    extent[..4].copy_from_slice(&checksum.to_be_bytes());
    for entry in entries {
        extent.extend_from_slice(&entry.payload);
    }
    let pack = Pack {
        group,
        first,
        last: first + entries.len() as u64 - 1,
        term,
        end,
        tags,
        payload_bytes: narrow(payload_bytes),
        checksum: crc_fast::crc32_iscsi(&extent),
        place: Place {
            segment: 0,
            offset: 0,
            bytes: narrow(extent.len()),
        },
    };
    Encoded {
        pack,
        extent: extent.into(),
    }
}

/// An entry in a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) tag: u8,
    pub(crate) stamp: i64,
    pub(crate) checksum: u32,
    /// Offset of the payload in the extent.
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

/// The verified rows of the entries that an index record covers.
pub(crate) struct Table {
    pack: Pack,
    rows: Vec<Row>,
    /// The length of the table.
    bytes: u32,
}

impl Table {
    /// Returns the length of the table at the start of `extent`, or `None` if the length is
    /// implausible.
    pub(crate) fn bytes(pack: &Pack, extent: &[u8]) -> Option<u32> {
        let bytes = u32::from_be_bytes(*extent.get(4..)?.first_chunk()?);
        (HEADER_BYTES as u32..=pack.place.bytes)
            .contains(&bytes)
            .then_some(bytes)
    }

    /// Decodes the table at the start of `extent`.
    pub(crate) fn decode(pack: &Pack, extent: &[u8]) -> Result<Table, EntryError> {
        let rows = Table::decode_rows(pack, extent).ok_or(EntryError::PackTable)?;
        let bytes = Table::bytes(pack, extent).ok_or(EntryError::PackTable)?;
        Ok(Table {
            pack: *pack,
            rows,
            bytes,
        })
    }

    fn decode_rows(pack: &Pack, extent: &[u8]) -> Option<Vec<Row>> {
        let mut offset = Table::bytes(pack, extent)?;
        let table = extent.get(..offset as usize)?;
        if table[..4] != table_checksum(pack.group, pack.term, table).to_be_bytes() {
            return None;
        }
        let (first, mut rest) = table[8..].split_first_chunk()?;
        let first = Some(u64::from_be_bytes(*first)).filter(|first| *first <= pack.first)?;
        let count = (pack.last - pack.first + 1) as usize;
        let (mut rows, mut stamp) = (Vec::with_capacity(count.min(rest.len())), 0_i64);
        for index in first..=pack.last {
            let ([tag, checksum @ ..], after) = rest.split_first_chunk::<5>()?;
            rest = after;
            let bytes = u32::try_from(take_varint(&mut rest)?).ok()?;
            let zigzag = take_varint(&mut rest)?;
            stamp = stamp.wrapping_add((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            if index >= pack.first {
                rows.push(Row {
                    tag: *tag,
                    stamp,
                    checksum: u32::from_be_bytes(*checksum),
                    offset,
                    bytes,
                });
            }
            offset = offset.checked_add(bytes)?;
        }
        (offset <= pack.place.bytes).then_some(rows)
    }

    /// Whether the extent has no payload bytes besides those of these rows, unlike a slice.
    pub(crate) fn is_whole(&self) -> bool {
        self.bytes + self.rows.iter().map(|row| row.bytes).sum::<u32>() == self.pack.place.bytes
    }

    /// Returns the rows starting at the entry at `index`.
    pub(crate) fn rows_from(&self, index: u64) -> &[Row] {
        &self.rows[(index - self.pack.first) as usize..]
    }

    /// The byte positions in the log of the entry at `index`.
    pub(crate) fn positions(&self, index: u64) -> Range<u64> {
        let (row, last) = (self.rows_from(index)[0], self.rows[self.rows.len() - 1]);
        let from_start = u64::from(last.offset + last.bytes - row.offset);
        let start = self.pack.end.saturating_sub(from_start);
        start..start + u64::from(row.bytes)
    }
}

#[cfg(test)]
mod tests {
    use drave_corpus as corpus;
    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64, tag: u8, stamp: i64, payload: Vec<u8>) -> Entry {
        Entry {
            index,
            term: 3,
            tag,
            stamp,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload: payload.into(),
        }
    }

    fn two_entries() -> Encoded {
        let entries = [
            entry(5, 1, 1_000, b"ab".to_vec()),
            entry(6, 66, 999, b"c".to_vec()),
        ];
        encode(GroupId(7), &entries, 100)
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn the_layouts_are_stable() {
        let Encoded { mut pack, extent } = two_entries();
        (pack.place.segment, pack.place.offset) = (0x11, 0x22);
        assert_eq!(
            hex(&extent),
            "2871f9f70000001f000000000000000501e2a2293602d00f4220eb33c70101616263"
        );
        assert_eq!(hex(&pack.key()), "0000000000000007000000000000000602");
        assert_eq!(
            hex(&pack.value()),
            "0000000000000005000000000000000300000000000000640000000000000006\
             00000003075ab391000000110000002200000022"
        );
    }

    #[test]
    fn every_flipped_bit_of_a_table_is_detected() {
        let Encoded { pack, extent } = two_entries();
        for bit in 0..(extent.len() - 3) * 8 {
            let mut flipped = extent.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Table::decode(&pack, &flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn the_table_of_another_log_term_or_range_is_rejected() {
        let Encoded { pack, extent } = two_entries();
        let group = GroupId(8);
        for other in [
            Pack { group, ..pack },
            Pack { term: 4, ..pack },
            Pack { first: 4, ..pack },
            Pack { last: 7, ..pack },
        ] {
            assert!(Table::decode(&other, &extent).is_err(), "{other:?}");
        }
    }

    proptest! {
        #![proptest_config(corpus::config(200))]

        #[test]
        fn every_slice_has_the_rows_of_its_entries(
            entries in prop::collection::vec(any::<(u8, i64, Vec<u8>)>(), 1..20),
            bounds in any::<[prop::sample::Index; 2]>(),
        ) {
            let entries: Vec<Entry> = (10..).zip(entries)
                .map(|(index, (tag, stamp, payload))| entry(index, tag, stamp, payload))
                .collect();
            let start_of = |at: usize| {
                1_000 + entries[..at].iter().map(|entry| entry.payload.len() as u64).sum::<u64>()
            };
            let Encoded { pack, extent } = encode(GroupId(7), &entries, start_of(entries.len()));
            let [a, b] = bounds.map(|bound| bound.index(entries.len()));
            let (first, last) = (a.min(b), a.max(b));
            let indexes = entries[first].index..=entries[last].index;
            let slice = pack.slice(indexes, start_of(first)..start_of(last + 1));
            prop_assert_eq!(Pack::decode(&slice.key(), &slice.value()), Some(slice));
            let table = Table::decode(&slice, &extent).expect("intact");
            prop_assert_eq!(table.rows_from(slice.first).len(), last - first + 1);
            for (at, expected) in entries.iter().enumerate().take(last + 1).skip(first) {
                let row = table.rows_from(expected.index)[0];
                let payload = extent[row.offset as usize..][..row.bytes as usize].to_vec();
                prop_assert_eq!(&entry(expected.index, row.tag, row.stamp, payload), expected);
                prop_assert_eq!(row.checksum, expected.checksum);
                prop_assert_eq!(table.positions(expected.index), start_of(at)..start_of(at + 1));
                prop_assert!(slice.may_have_tag(expected.tag));
            }
        }

        #[test]
        fn arbitrary_records_and_tables_cause_no_panic(
            value_edits in corpus::edits(),
            table_edits in corpus::edits(),
        ) {
            let Encoded { pack, extent } = two_entries();
            let value = corpus::edited(&pack.value(), &value_edits);
            let pack = Pack::decode(&pack.key(), &value).unwrap_or(pack);
            pack.estimated_weight(pack.last);
            let mut extent = corpus::edited(&extent, &table_edits);
            let bytes = Table::bytes(&pack, &extent).map(|bytes| bytes as usize);
            if let Some(table) = bytes.and_then(|bytes| extent.get_mut(..bytes)) {
                let checksum = table_checksum(pack.group, pack.term, table);
                table[..4].copy_from_slice(&checksum.to_be_bytes());
            }
            if let Ok(table) = Table::decode(&pack, &extent) {
                table.positions(pack.first);
            }
        }
    }
}
