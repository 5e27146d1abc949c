//! The tail cache: the newest entries of every group, in memory.
//!
//! A [`Tail`] is guarded by its group's lock. Entries are added before `submit` returns. A small
//! log is cached when its group is opened, because thousands of idle groups are opened at once.
//!
//! A cached entry keeps its original `Bytes`, which may pin a larger receive buffer. Only the
//! entry's own weight counts against the limit. An entry that is held for the packer pins none.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::log::Entry;

/// Submission number of entries that were read from disk; the numbers of writes start at 1.
const LOADED: u64 = 0;

struct Slot {
    entry: Entry,
    /// Byte position after the entry.
    end: u64,
    /// Number of the submission that appended the entry, or [`LOADED`].
    submission: u64,
}

/// The newest entries of one group, contiguous.
#[derive(Default)]
pub(crate) struct Tail {
    slots: VecDeque<Slot>,
}

impl Tail {
    /// Index of the oldest cached entry.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.entry.index)
    }

    /// Index of the oldest cached entry that was submitted, not loaded from disk.
    pub(crate) fn first_submitted(&self) -> Option<u64> {
        let loaded = (self.slots).partition_point(|slot| slot.submission == LOADED);
        self.slots.get(loaded).map(|slot| slot.entry.index)
    }

    /// Caches the whole log of a newly opened group. The log ends at byte position `end`.
    pub(crate) fn load(&mut self, entries: Vec<Entry>, end: u64) {
        assert!(
            self.slots.is_empty(),
            "a log was loaded into a tail cache that is in use"
        );
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let mut position = end - bytes as u64;
        for entry in entries {
            position += entry.payload.len() as u64;
            self.push(entry, position, LOADED);
        }
    }

    pub(crate) fn push(&mut self, entry: Entry, end: u64, submission: u64) {
        if let Some(last) = self.slots.back() {
            assert_eq!(
                entry.index,
                last.entry.index + 1,
                "the tail cache has a hole"
            );
        }
        self.slots.push_back(Slot {
            entry,
            end,
            submission,
        });
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        let offset = index.checked_sub(self.first_index()?)?;
        self.slots.get(usize::try_from(offset).ok()?)
    }

    /// Byte positions where the payload of an entry starts and ends.
    pub(crate) fn position(&self, index: u64) -> Option<(u64, u64)> {
        self.slot(index)
            .map(|slot| (slot.end - slot.entry.payload.len() as u64, slot.end))
    }

    /// Appends the entries in `from..to` to `out` until its weight reaches `bytes_max`. Appends at
    /// least one entry if `out` is empty. Returns `false` if `from` is not cached.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
        bytes: &mut usize,
        out: &mut Vec<Entry>,
    ) -> bool {
        let Some(offset) = self
            .first_index()
            .and_then(|first| from.checked_sub(first))
            .and_then(|offset| usize::try_from(offset).ok())
            .filter(|offset| *offset < self.slots.len())
        else {
            return false;
        };
        for slot in self.slots.range(offset..) {
            if slot.entry.index >= to {
                break;
            }
            let weight = slot.entry.weight();
            if !out.is_empty() && *bytes + weight > bytes_max {
                break;
            }
            *bytes += weight;
            out.push(slot.entry.clone());
        }
        true
    }

    /// Indexes of the cached entries from `from` on that have this tag.
    pub(crate) fn tagged(&self, from: u64, tag: u8) -> Vec<u64> {
        let entries = self.slots.iter().map(|slot| &slot.entry);
        let tagged = entries.filter(|entry| entry.index >= from && entry.tag == tag);
        tagged.map(|entry| entry.index).collect()
    }

    /// Removes the entries from `next` on.
    pub(crate) fn truncate(&mut self, next: u64) {
        while self
            .slots
            .back()
            .is_some_and(|slot| slot.entry.index >= next)
        {
            self.slots.pop_back();
        }
        self.release();
    }

    /// Removes the entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        while self
            .slots
            .front()
            .is_some_and(|slot| slot.entry.index <= index)
        {
            self.slots.pop_front();
        }
        self.release();
    }

    pub(crate) fn clear(&mut self) {
        self.slots = VecDeque::new();
    }

    /// The newest entry that an eviction of `submission` would remove.
    pub(crate) fn last_of(&self, submission: u64) -> Option<&Entry> {
        let count = (self.slots).partition_point(|slot| slot.submission <= submission);
        Some(&self.slots[count.checked_sub(1)?].entry)
    }

    /// Gives each payload of `submission` an allocation of its own.
    pub(crate) fn unshare(&mut self, submission: u64) {
        let from = (self.slots).partition_point(|slot| slot.submission < submission);
        let slots = self.slots.range_mut(from..);
        for slot in slots.take_while(|slot| slot.submission == submission) {
            // This copies nothing if the payload is the only owner of a whole allocation.
            let payload = Vec::from(std::mem::take(&mut slot.entry.payload));
            slot.entry.payload = Bytes::from(payload.into_boxed_slice());
        }
    }

    /// Inverts the first payload byte of an entry, if it is cached.
    #[cfg(test)]
    pub(crate) fn flip(&mut self, index: u64) {
        if let Some(slot) = self.slots.iter_mut().find(|it| it.entry.index == index) {
            let mut payload = slot.entry.payload.to_vec();
            payload[0] ^= 0xff;
            slot.entry.payload = payload.into();
        }
    }

    /// Moves the entries of `submission` and of earlier submissions to `out`. The caller drops them
    /// after it has released the group.
    pub(crate) fn evict(&mut self, submission: u64, out: &mut Vec<Entry>) {
        while self
            .slots
            .front()
            .is_some_and(|slot| slot.submission <= submission)
        {
            out.extend(self.slots.pop_front().map(|slot| slot.entry));
        }
        self.release();
    }

    /// Shrinks the buffer: an idle group uses no memory.
    fn release(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
        } else if self.slots.capacity() > 64 && self.slots.len() < self.slots.capacity() / 8 {
            self.slots.shrink_to(self.slots.len() * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, len: usize) -> Entry {
        Entry::of(index, 1, vec![0; len].into())
    }

    #[test]
    fn loaded_entries_are_read_like_submitted_entries() {
        let mut tail = Tail::default();
        tail.load((5..8).map(|index| entry(index, 10)).collect(), 100);
        assert_eq!(tail.position(5), Some((70, 80)));
        assert_eq!(tail.position(7), Some((90, 100)));
        assert_eq!(tail.first_submitted(), None);
        tail.push(entry(8, 10), 110, 1);
        assert_eq!(tail.first_submitted(), Some(8));
        tail.evict(1, &mut Vec::new());
        assert_eq!(tail.first_index(), None);
    }

    fn tail_of(indexes: std::ops::Range<u64>) -> Tail {
        let mut tail = Tail::default();
        for index in indexes {
            tail.push(entry(index, 10), (index + 1) * 10, index);
        }
        tail
    }

    fn indexes(tail: &Tail, from: u64, to: u64, bytes_max: usize) -> Option<Vec<u64>> {
        let mut out = Vec::new();
        tail.read(from, to, bytes_max, &mut 0, &mut out)
            .then(|| out.iter().map(|entry| entry.index).collect())
    }

    #[test]
    fn a_read_returns_cached_entries_within_its_bounds() {
        let tail = tail_of(5..10);
        assert_eq!(indexes(&tail, 5, 8, 10_000), Some(vec![5, 6, 7]));
        assert_eq!(indexes(&tail, 8, 100, 10_000), Some(vec![8, 9]));
        assert_eq!(indexes(&tail, 6, 10, 1), Some(vec![6]), "at least one");
        assert_eq!(indexes(&tail, 6, 10, 2 * 74), Some(vec![6, 7]));
        assert_eq!(indexes(&tail, 4, 10, 10_000), None);
        assert_eq!(indexes(&tail, 10, 11, 10_000), None);
    }
}
