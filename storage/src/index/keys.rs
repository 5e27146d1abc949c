//! The layouts of all keys and values in the database.
//!
//! Integers are big-endian, so that RocksDB's byte order is numeric order. The header of an entry
//! is part of its key, so that headers can be read without payloads. As a consequence, the entry at
//! a log index must be deleted before an entry of another term is written at that index.
//!
//! The value is the payload itself if the payload is small, or if format version 1 wrote it.
//! Otherwise the key has one more byte, and the value is the payload's location in the journal.
//! [`crate::pack`] has the value of a pack.
//!
//! Golden-bytes tests fix the layouts. A change needs a new format version.

use crate::group_id::GroupId;
use crate::log::{Entry, TermStart};

/// The version of a new store.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// The format version that a store has after the packer's first write.
pub(crate) const FORMAT_WITH_PACKS: u32 = 3;
/// The version without a journal, whose stores are upgraded at startup.
pub(crate) const FORMAT_WITHOUT_JOURNAL: u32 = 1;
/// Key of the version, in the default column family.
pub(crate) const FORMAT_KEY: &[u8] = b"format";
/// Key of the position in the journal up to which the database has all changes.
pub(crate) const JOURNAL_KEY: &[u8] = b"journal";
/// Key of the bytes per segment that the packer has rewritten elsewhere.
pub(crate) const DISPLACED_KEY: &[u8] = b"displaced";
/// Key prefix, followed by a segment number. The value lists the groups with payloads in the
/// segment.
pub(crate) const SEGMENT_PREFIX: &[u8] = b"segment";

/// Key prefix, followed by a dropped group's id. The value is the segment that was current at the
/// drop.
pub(crate) const DROPPED_PREFIX: &[u8] = b"dropped";

/// Key of the flushed journal position, the time and the first segment that was never wiped.
pub(crate) const ERASURE_KEY: &[u8] = b"erasure";
/// Key prefix, followed by the id of a group with deletions that are not erased yet.
pub(crate) const UNERASED_PREFIX: &[u8] = b"unerased";

/// Column family of the entries.
pub(crate) const LOG: &str = "log";
/// Column family of the groups' state records.
pub(crate) const STATE: &str = "state";
/// Column family of the runs. It is created with the first run, because versions without runs
/// cannot open a database that has it.
pub(crate) const RUNS: &str = "runs";

/// Highest valid index. The next index is still a valid bound.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 2;
/// Greatest valid byte position. No log reaches it, and doubling it does not overflow.
pub(crate) const END_MAX: u64 = u64::MAX / 2;

/// Key length: group, run and position.
pub(crate) const RUN_KEY_BYTES: usize = 8 + 8 + 8;
/// Range of keys in the column family of the runs.
pub(crate) type RunRange = ([u8; RUN_KEY_BYTES], [u8; RUN_KEY_BYTES]);
/// Key length: group, index, term, tag, stamp, checksum and end.
pub(crate) const ENTRY_KEY_BYTES: usize = 8 + 8 + 8 + 1 + 8 + 4 + 8;
/// Last byte of the key of an entry whose payload is in the journal.
const PLACED: u8 = 1;
/// Key length: group, last index and [`PACK`].
pub(crate) const PACK_KEY_BYTES: usize = 8 + 8 + 1;
/// Last byte of the key of a pack.
const PACK: u8 = 2;

/// Kinds of records in the state column family. Persisted: never reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// The vote record, opaque.
    Vote = 1,
    /// Index and term of the last purged entry.
    Purged = 2,
    /// Maps a term to the index of its first entry.
    TermStart = 3,
    /// Maps an index to the term and bytes of a checkpoint.
    Checkpoint = 4,
    /// Key-value pairs of the group's owner.
    Own = 5,
    /// The packer's progress.
    PackCursor = 6,
    /// Marks that a checkpoint exists at an index. The value is empty.
    CheckpointMarker = 7,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryKey {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) tag: u8,
    pub(crate) stamp: i64,
    pub(crate) checksum: u32,
    /// Byte position after the entry: the total payload bytes of the log up to this entry,
    /// including purged entries.
    pub(crate) end: u64,
}

impl EntryKey {
    pub(crate) fn of(group: GroupId, entry: &Entry, end: u64) -> EntryKey {
        EntryKey {
            group,
            index: entry.index,
            term: entry.term,
            tag: entry.tag,
            stamp: entry.stamp,
            checksum: entry.checksum,
            end,
        }
    }

    pub(crate) fn encode(&self) -> [u8; ENTRY_KEY_BYTES] {
        let mut key = [0; ENTRY_KEY_BYTES];
        key[..8].copy_from_slice(&self.group.0.to_be_bytes());
        key[8..16].copy_from_slice(&self.index.to_be_bytes());
        key[16..24].copy_from_slice(&self.term.to_be_bytes());
        key[24] = self.tag;
        key[25..33].copy_from_slice(&self.stamp.to_be_bytes());
        key[33..37].copy_from_slice(&self.checksum.to_be_bytes());
        key[37..45].copy_from_slice(&self.end.to_be_bytes());
        key
    }

    /// The key of an entry whose value is the payload's location.
    pub(crate) fn encode_placed(&self) -> [u8; ENTRY_KEY_BYTES + 1] {
        let mut key = [PLACED; ENTRY_KEY_BYTES + 1];
        key[..ENTRY_KEY_BYTES].copy_from_slice(&self.encode());
        key
    }

    pub(crate) fn decode(key: &[u8]) -> Option<EntryKey> {
        let key = key
            .strip_suffix(&[PLACED])
            .filter(|_| has_place(key))
            .unwrap_or(key);
        let key: &[u8; ENTRY_KEY_BYTES] = key.try_into().ok()?;
        let decoded = EntryKey {
            group: GroupId(u64_at(key, 0)?),
            index: u64_at(key, 8)?,
            term: u64_at(key, 16)?,
            tag: key[24],
            stamp: u64_at(key, 25)?.cast_signed(),
            checksum: u32::from_be_bytes(key[33..37].try_into().ok()?),
            end: u64_at(key, 37)?,
        };
        (decoded.index <= INDEX_MAX && decoded.end <= END_MAX).then_some(decoded)
    }
}

/// Whether this entry's value is the location of its payload.
pub(crate) fn has_place(key: &[u8]) -> bool {
    key.len() == ENTRY_KEY_BYTES + 1 && key.ends_with(&[PLACED])
}

/// Key of the pack that ends with the entry at `last`.
pub(crate) fn pack(group: GroupId, last: u64) -> [u8; PACK_KEY_BYTES] {
    let mut key = [PACK; PACK_KEY_BYTES];
    key[..16].copy_from_slice(&entry_bound(group, last));
    key
}

/// Returns the group and the last index in the key of a pack.
pub(crate) fn decode_pack(key: &[u8]) -> Option<(GroupId, u64)> {
    (key.len() == PACK_KEY_BYTES && key.ends_with(&[PACK])).then_some(())?;
    Some((group_of(key)?, u64_at(key, 8)?))
}

/// Key of a journal segment's record, in the default column family.
pub(crate) fn segment(number: u32) -> Vec<u8> {
    [SEGMENT_PREFIX, &number.to_be_bytes()].concat()
}

/// Key of a dropped group's record, in the default column family.
pub(crate) fn dropped(group: GroupId) -> Vec<u8> {
    [DROPPED_PREFIX, &group.0.to_be_bytes()].concat()
}

/// Key of a group's unerased deletions, in the default column family.
pub(crate) fn unerased(group: GroupId) -> Vec<u8> {
    [UNERASED_PREFIX, &group.0.to_be_bytes()].concat()
}

/// Lower bound of the entries from `index` on.
pub(crate) fn entry_bound(group: GroupId, index: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key[8..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns the index in the key of an entry or a pack.
pub(crate) fn index_of(key: &[u8]) -> Option<u64> {
    u64_at(key, 8)
}

/// Upper bound of all entries of the group: index `u64::MAX` is never written.
pub(crate) fn entries_end(group: GroupId) -> [u8; 16] {
    entry_bound(group, u64::MAX)
}

/// Returns the lower bound of the keys of this kind, or the key itself if the kind has a single
/// record.
pub(crate) fn kind_start(group: GroupId, kind: Kind) -> [u8; 9] {
    let mut key = [0; 9];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key[8] = kind as u8;
    key
}

/// Upper bound of the records of this kind.
pub(crate) fn kind_end(group: GroupId, kind: Kind) -> [u8; 9] {
    let mut key = kind_start(group, kind);
    key[8] += 1;
    key
}

/// Lower bound of all state records of the group.
pub(crate) fn state_start(group: GroupId) -> [u8; 9] {
    let mut key = [0; 9];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key
}

/// Upper bound of all state records of the group.
pub(crate) fn state_end(group: GroupId) -> [u8; 9] {
    let mut key = state_start(group);
    key[8] = u8::MAX;
    key
}

/// Key of a record that is numbered by term or by index.
pub(crate) fn numbered(group: GroupId, kind: Kind, number: u64) -> [u8; 17] {
    let mut key = [0; 17];
    key[..9].copy_from_slice(&kind_start(group, kind));
    key[9..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Returns the term or index in a [`numbered`] key.
pub(crate) fn number_of(key: &[u8]) -> Option<u64> {
    let number = (key.len() == 17).then(|| u64_at(key, 9)).flatten();
    number.filter(|number| *number <= INDEX_MAX)
}

/// Returns the group of a state key.
pub(crate) fn group_of(key: &[u8]) -> Option<GroupId> {
    u64_at(key, 0).map(GroupId)
}

/// Database key of a key-value pair that belongs to the group's owner.
pub(crate) fn own(group: GroupId, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(9 + key.len());
    bytes.extend_from_slice(&kind_start(group, Kind::Own));
    bytes.extend_from_slice(key);
    bytes
}

/// Key of a record in a run; the value is the record.
pub(crate) fn run_record(group: GroupId, run: u64, position: u64) -> [u8; RUN_KEY_BYTES] {
    let mut key = [0; RUN_KEY_BYTES];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key[8..16].copy_from_slice(&run.to_be_bytes());
    key[16..].copy_from_slice(&position.to_be_bytes());
    key
}

/// Upper bound of all runs of the group: neither run nor position `u64::MAX` is ever written.
pub(crate) fn runs_end(group: GroupId) -> [u8; RUN_KEY_BYTES] {
    run_record(group, u64::MAX, u64::MAX)
}

/// The greatest key of a run record that is less than `key`.
pub(crate) fn run_key_before(key: &[u8; RUN_KEY_BYTES]) -> Option<[u8; RUN_KEY_BYTES]> {
    let mut before = *key;
    let lowered = before.iter().rposition(|byte| *byte > 0)?;
    before[lowered] -= 1;
    before[lowered + 1..].fill(u8::MAX);
    Some(before)
}

/// Returns run and position in the key of a record.
pub(crate) fn decode_run_record(key: &[u8]) -> Option<(u64, u64)> {
    (key.len() == RUN_KEY_BYTES).then_some(())?;
    let (run, position) = (u64_at(key, 8)?, u64_at(key, 16)?);
    (run <= INDEX_MAX && position <= INDEX_MAX).then_some((run, position))
}

pub(crate) fn purged_value(index: u64, term: u64) -> [u8; 16] {
    let mut value = [0; 16];
    value[..8].copy_from_slice(&index.to_be_bytes());
    value[8..].copy_from_slice(&term.to_be_bytes());
    value
}

pub(crate) fn decode_purged(value: &[u8]) -> Option<(u64, u64)> {
    (value.len() == 16).then_some(())?;
    let index = u64_at(value, 0).filter(|index| *index <= INDEX_MAX)?;
    Some((index, u64_at(value, 8)?))
}

pub(crate) fn decode_term_start(key: &[u8], value: &[u8]) -> Option<TermStart> {
    (value.len() == 8).then_some(())?;
    Some(TermStart {
        term: number_of(key)?,
        index: u64_at(value, 0)?,
    })
}

pub(crate) fn checkpoint_value(term: u64, bytes: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(8 + bytes.len());
    value.extend_from_slice(&term.to_be_bytes());
    value.extend_from_slice(bytes);
    value
}

pub(crate) fn decode_checkpoint(value: &[u8]) -> Option<(u64, &[u8])> {
    Some((u64_at(value, 0)?, &value[8..]))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const G: GroupId = GroupId(0x0102_0304_0506_0708);

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn key_and_value_layouts_are_stable() {
        let entry = Entry {
            index: 0x11,
            term: 0x22,
            tag: 0x33,
            stamp: -2,
            checksum: 0xdead_beef,
            payload: Bytes::from_static(b"x"),
        };
        assert_eq!(
            hex(&EntryKey::of(G, &entry, 0x44).encode()),
            "0102030405060708\
             0000000000000011\
             0000000000000022\
             33\
             fffffffffffffffe\
             deadbeef\
             0000000000000044"
        );
        assert_eq!(hex(&entry_bound(G, 5)), "01020304050607080000000000000005");
        assert_eq!(hex(&entries_end(G)), "0102030405060708ffffffffffffffff");
        assert_eq!(hex(&kind_start(G, Kind::Vote)), "010203040506070801");
        assert_eq!(hex(&kind_start(G, Kind::Purged)), "010203040506070802");
        assert_eq!(
            hex(&numbered(G, Kind::TermStart, 7)),
            "0102030405060708030000000000000007"
        );
        assert_eq!(
            hex(&numbered(G, Kind::Checkpoint, 7)),
            "0102030405060708040000000000000007"
        );
        assert_eq!(hex(&own(G, b"ab")), "0102030405060708056162");
        assert_eq!(
            hex(&run_record(G, 0x55, 0x66)),
            "010203040506070800000000000000550000000000000066"
        );
        assert_eq!(hex(&purged_value(1, 2)), "00000000000000010000000000000002");
        assert_eq!(hex(&checkpoint_value(3, b"s")), "000000000000000373");
        let placed = EntryKey::of(G, &entry, 0x44).encode_placed();
        assert_eq!(
            placed[..ENTRY_KEY_BYTES],
            EntryKey::of(G, &entry, 0x44).encode()
        );
        assert_eq!(placed[ENTRY_KEY_BYTES..], [1]);
        assert_eq!(hex(&segment(0x77)), "7365676d656e7400000077");
        assert_eq!(hex(&pack(G, 5)), "0102030405060708000000000000000502");
        assert_eq!(hex(&kind_start(G, Kind::PackCursor)), "010203040506070806");
        assert_eq!(FORMAT_WITH_PACKS, 3, "a new layout needs new golden bytes");
    }

    #[test]
    fn key_bounds_enclose_exactly_one_group() {
        for kind in [
            Kind::Vote,
            Kind::Purged,
            Kind::TermStart,
            Kind::Checkpoint,
            Kind::Own,
            Kind::PackCursor,
        ] {
            let key = numbered(G, kind, u64::MAX);
            assert!(key[..] >= state_start(G)[..] && key[..] < state_end(G)[..]);
            assert!(key[..] >= kind_start(G, kind)[..] && key[..] < kind_end(G, kind)[..]);
        }
        assert!(run_record(G, INDEX_MAX, INDEX_MAX) < runs_end(G));
        assert!(runs_end(G) < run_record(GroupId(G.0 + 1), 0, 0));
        assert!(state_end(G)[..] < state_start(GroupId(G.0 + 1))[..]);
        assert!(entries_end(G)[..] < entry_bound(GroupId(G.0 + 1), 0)[..]);
    }

    proptest! {
        #[test]
        fn entry_keys_round_trip(
            group: u64, index in 0..=INDEX_MAX, term: u64, tag: u8, stamp: i64, checksum: u32,
            end in 0..=END_MAX,
        ) {
            let key = EntryKey { group: GroupId(group), index, term, tag, stamp, checksum, end };
            prop_assert_eq!(EntryKey::decode(&key.encode()), Some(key));
            prop_assert_eq!(EntryKey::decode(&key.encode_placed()), Some(key));
            prop_assert!(has_place(&key.encode_placed()) && !has_place(&key.encode()));
        }

        #[test]
        fn run_record_keys_round_trip(
            group: u64, run in 0..=INDEX_MAX, position in 0..=INDEX_MAX,
        ) {
            let key = run_record(GroupId(group), run, position);
            prop_assert_eq!(decode_run_record(&key), Some((run, position)));
        }

        #[test]
        fn entries_sort_by_index(a: u64, b: u64, term_a: u64, term_b: u64) {
            prop_assume!(a != b);
            let key = |index, term| EntryKey {
                group: G, index, term, tag: 0, stamp: 0, checksum: 0, end: 0,
            }.encode();
            prop_assert_eq!(a < b, key(a, term_a) < key(b, term_b));
        }
    }
}
