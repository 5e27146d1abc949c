//! [`KeyMap`]: the latest offset of each key in the dirty part of a log.
//!
//! A key is represented by its 128-bit SipHash-2-4 under a secret key. Without the secret, a client
//! can't construct a collision that would make one key delete another.

use drave_protocol::filter;
use siphasher::sip128::{Hash128, Hasher128, SipHasher24};

use super::input::InputBatch;
use crate::limits::CLEANED_BATCH_KEYS_MAX;

/// Maximum load factor. Above it, lookups of missing keys become slow.
const LOAD_MAX: (usize, usize) = (3, 4);

/// The two halves of a key's hash and the offset after its latest record; all zeros if free.
type Slot = [u64; 3];

pub(super) struct KeyMap {
    hasher: SipHasher24,
    slots: Slots,
    /// Keys of the batch that is being read.
    batch: Vec<(Hash128, i64)>,
}

impl KeyMap {
    /// The number of distinct keys that fit into a map of `bytes`.
    pub(super) fn keys_max(bytes: usize) -> usize {
        bytes / size_of::<Slot>() / LOAD_MAX.1 * LOAD_MAX.0
    }

    /// An empty map for `keys` distinct keys. It grows if it gets many more.
    pub(super) fn new(keys: usize, secret: &[u8; 16]) -> KeyMap {
        KeyMap {
            hasher: SipHasher24::new_with_key(secret),
            slots: Slots::new(keys / LOAD_MAX.0 * LOAD_MAX.1 + LOAD_MAX.1),
            batch: Vec::new(),
        }
    }

    /// The number of distinct keys so far.
    pub(super) fn keys(&self) -> usize {
        self.slots.used
    }

    /// The hash function for record keys.
    pub(super) fn hasher(&self) -> &SipHasher24 {
        &self.hasher
    }

    /// Adds the keys of the next batch in offset order. Returns `false` for a batch with unreadable
    /// records, which adds no keys.
    pub(super) fn add(&mut self, uncleaned: &InputBatch<'_>) -> bool {
        let InputBatch {
            batch, base_offset, ..
        } = uncleaned;
        if batch.is_control() || uncleaned.is_aborted() {
            return true;
        }
        let KeyMap {
            hasher,
            slots,
            batch: keys,
        } = self;
        keys.clear();
        let mut count = 0;
        let read = filter::visit(batch.bytes, hasher, |record, hash| {
            if record.has_key {
                count += 1;
                if count <= CLEANED_BATCH_KEYS_MAX {
                    keys.push((hash.finish128(), base_offset + record.offset_delta));
                }
            }
        });
        if read.is_err() {
            return false;
        }
        if count <= CLEANED_BATCH_KEYS_MAX {
            for (hash, offset) in keys {
                slots.put(*hash, *offset);
            }
            return true;
        }
        let reload_all = filter::visit(batch.bytes, hasher, |record, hash| {
            if record.has_key {
                slots.put(hash.finish128(), base_offset + record.offset_delta);
            }
        });
        assert!(
            reload_all.is_ok(),
            "a batch that was decoded once must decode again"
        );
        true
    }

    /// The offset of the latest record of each key, in no order.
    pub(super) fn latest_offsets(&self) -> impl Iterator<Item = i64> {
        let ends = self
            .slots
            .slots
            .iter()
            .map(|[.., end_offset]| *end_offset as i64);
        ends.filter(|end| *end > 0).map(|end| end - 1)
    }

    /// Whether a record after `offset` has the same key hash.
    pub(super) fn has_newer(&self, hash: Hash128, offset: i64) -> bool {
        self.slots
            .newest(hash)
            .is_some_and(|newest| newest > offset)
    }
}

/// A hash table with linear probing.
struct Slots {
    slots: Vec<Slot>,
    used: usize,
}

impl Slots {
    fn new(count: usize) -> Slots {
        // The kernel allocates zeroed pages only on first use.
        let slots = vec![[0; 3]; count];
        Slots { slots, used: 0 }
    }

    /// Index of a key's slot, or of the free slot where the key belongs.
    fn place(&self, (first, second): (u64, u64)) -> usize {
        let count = self.slots.len();
        let mut place = ((u128::from(first) * count as u128) >> 64) as usize;
        loop {
            let [a, b, end_offset] = self.slots[place];
            if end_offset == 0 || (a, b) == (first, second) {
                return place;
            }
            place = if place + 1 < count { place + 1 } else { 0 };
        }
    }

    fn put(&mut self, hash: Hash128, offset: i64) {
        let hash = hash.as_u64();
        let place = self.place(hash);
        self.used += usize::from(self.slots[place][2] == 0);
        self.slots[place] = [hash.0, hash.1, offset as u64 + 1];
        // The entry that fills a map exceeds `LOAD_MAX` slightly, which must not double the map.
        if 8 * self.used > 7 * self.slots.len() {
            let mut larger = Slots::new(2 * self.slots.len());
            for slot in self.slots.iter().filter(|slot| slot[2] > 0) {
                let place = larger.place((slot[0], slot[1]));
                larger.slots[place] = *slot;
            }
            self.slots = larger.slots;
        }
    }

    fn newest(&self, hash: Hash128) -> Option<i64> {
        let [.., end_offset] = self.slots[self.place(hash.as_u64())];
        end_offset.checked_sub(1).map(|offset| offset as i64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_key_map_returns_the_latest_offset_of_each_key() {
        let records = KeyMap::keys_max(240_000);
        let mut map = KeyMap::new(records, &[3; 16]);
        assert!(size_of::<Slot>() * map.slots.slots.len() <= 240_000 + 10 * size_of::<Slot>());
        let hash = |key: usize| map.hasher.hash(&key.to_be_bytes());
        let hashes: Vec<_> = (0..records).map(hash).collect();
        for (offset, hash) in hashes.iter().chain(&hashes[..records / 2]).enumerate() {
            map.slots.put(*hash, offset as i64);
        }
        for (key, hash) in hashes.iter().enumerate() {
            let newest = if key < records / 2 {
                key + records
            } else {
                key
            } as i64;
            assert!(map.has_newer(*hash, newest - 1) && !map.has_newer(*hash, newest));
        }
        let unknown = map.hasher.hash(b"unknown");
        assert!(!map.has_newer(unknown, 0));
    }
}
