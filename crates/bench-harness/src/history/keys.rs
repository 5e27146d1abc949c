//! The keys of records in a compacted topic. A record's id determines its key, and whether the
//! record is a tombstone.

use crate::record::{self, RecordId};

/// Number of records of each key.
const RECORDS: u64 = 4;
/// A producer cycles through this many keys [`RECORDS`] times, and then moves on to new keys.
const KEYS: u64 = 128;
const KEY_BYTES: usize = 4 + 8;

/// Key of a record. Producers share no keys, so the newest record of each key is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    producer: u32,
    number: u64,
}

impl Key {
    /// The key of a record.
    pub fn of(id: RecordId) -> Key {
        let block = id.sequence / (KEYS * RECORDS);
        Key {
            producer: id.producer,
            number: block * KEYS + id.sequence % KEYS,
        }
    }

    /// All records of the key, in the order in which they are sent.
    pub fn records(self) -> impl Iterator<Item = RecordId> {
        let first = self.number / KEYS * KEYS * RECORDS + self.number % KEYS;
        (0..RECORDS).map(move |nth| RecordId::new(self.producer, first + nth * KEYS))
    }

    /// Returns the key's tombstone: the last record of an even key, or the second of an odd key.
    pub fn deletion(self) -> RecordId {
        let nth = if self.number.is_multiple_of(2) {
            RECORDS - 1
        } else {
            1
        };
        let mut records = self.records();
        records
            .nth(nth as usize)
            .expect("the index is within the key's records")
    }

    /// Index of the partition to which the key belongs.
    pub fn partition(self, partitions: u32) -> u32 {
        ((self.number + u64::from(self.producer)) % u64::from(partitions)) as u32
    }

    /// The key as bytes.
    pub fn encode(self) -> [u8; KEY_BYTES] {
        let mut bytes = [0; KEY_BYTES];
        bytes[..4].copy_from_slice(&self.producer.to_be_bytes());
        bytes[4..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Key> {
        let (producer, number) = bytes.split_first_chunk()?;
        Some(Key {
            producer: u32::from_be_bytes(*producer),
            number: u64::from_be_bytes(number.try_into().ok()?),
        })
    }
}

/// Returns the id of a record with this key, or why its bytes are invalid.
pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<RecordId, String> {
    let known = Key::decode(key).ok_or_else(|| format!("a key of {} bytes", key.len()))?;
    let Some(value) = value else {
        return Ok(known.deletion());
    };
    let id = record::decode(value)?;
    if Key::of(id) == known && id != known.deletion() {
        Ok(id)
    } else {
        Err("a value with the key of another record".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_four_records_including_one_tombstone() {
        for sequence in 0..5 * KEYS * RECORDS {
            let id = RecordId::new(3, sequence);
            let key = Key::of(id);
            assert!(key.records().any(|record| record == id));
            assert!(key.records().all(|record| Key::of(record) == key));
            let value = (key.deletion() != id).then(|| record::encode(id, 20));
            assert_eq!(decode(&key.encode(), value.as_deref()), Ok(id));
            let other = Key {
                number: key.number + 1,
                ..key
            };
            assert_ne!(decode(&other.encode(), value.as_deref()), Ok(id));
        }
        assert!(decode(b"short", None).is_err());
    }
}
