//! [`Piece`]: a record of the `log` column family, which is one entry or a pack of entries.

use bytes::Bytes;

use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey};
use crate::journal::Place;
use crate::limits::{PLACED_BYTES_MIN, RECORD_OVERHEAD_BYTES};
use crate::pack::Pack;

/// A decoded record of the `log` column family. Its payloads are not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// An entry whose payload is in the database.
    Inline(EntryKey, Bytes),
    /// An entry whose payload is in the journal.
    Placed(EntryKey, Place),
    Pack(Pack),
}

impl Piece {
    pub(crate) fn decode(group: GroupId, key: &[u8], value: &[u8]) -> Result<Piece, StorageError> {
        let format = |what| StorageError::Format { group, what };
        if key.len() == keys::PACK_KEY_BYTES {
            return Ok(Piece::Pack(Pack::decode(key, value).ok_or(format("pack"))?));
        }
        let header = EntryKey::decode(key).ok_or(format("entry key"))?;
        Ok(
            match Place::decode(value).filter(|_| keys::has_place(key)) {
                Some(place) => Piece::Placed(header, place),
                None => Piece::Inline(header, Bytes::copy_from_slice(value)),
            },
        )
    }

    /// Index of the first entry, which may be purged.
    pub(crate) fn first(&self) -> u64 {
        match self {
            Piece::Inline(key, _) | Piece::Placed(key, _) => key.index,
            Piece::Pack(pack) => pack.first,
        }
    }

    pub(crate) fn last(&self) -> u64 {
        match self {
            Piece::Inline(key, _) | Piece::Placed(key, _) => key.index,
            Piece::Pack(pack) => pack.last,
        }
    }

    pub(crate) fn term(&self) -> u64 {
        match self {
            Piece::Inline(key, _) | Piece::Placed(key, _) => key.term,
            Piece::Pack(pack) => pack.term,
        }
    }

    /// Byte position in the log after the last entry.
    pub(crate) fn end(&self) -> u64 {
        match self {
            Piece::Inline(key, _) | Piece::Placed(key, _) => key.end,
            Piece::Pack(pack) => pack.end,
        }
    }

    /// Whether format 1 wrote the payload to a blob file.
    pub(crate) fn is_blob(&self) -> bool {
        matches!(self, Piece::Inline(_, payload) if payload.len() >= PLACED_BYTES_MIN)
    }

    /// The range of a segment that the piece occupies.
    pub(crate) fn place(&self) -> Option<Place> {
        match self {
            Piece::Inline(..) => None,
            Piece::Placed(_, place) => Some(*place),
            Piece::Pack(pack) => Some(pack.place),
        }
    }

    /// The sum of [`crate::Entry::weight`] over its entries.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Piece::Inline(_, payload) => RECORD_OVERHEAD_BYTES + payload.len(),
            Piece::Placed(_, place) => RECORD_OVERHEAD_BYTES + place.bytes as usize,
            Piece::Pack(pack) => pack.estimated_weight(pack.first),
        }
    }
}
