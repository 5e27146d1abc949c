//! Tracks the records that may be the only ones of their keys in a copy. Pure.
//!
//! A *suspect* is a value that the copy has and the source lacks. It is cleared by a later
//! committed record with its key in either log, or by the abort of its transaction.

use std::collections::{BTreeMap, BTreeSet};

/// A record or a transaction marker of either log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Record {
        /// The hash of the key.
        key: u64,
        is_suspect: bool,
        /// The producer id, if the record is transactional.
        producer_id: Option<i64>,
    },
    Marker {
        producer_id: i64,
        committed: bool,
    },
}

/// The hash of a key, and the offset of a record.
type KeyedOffset = (u64, i64);

/// The suspects of one pass over the logs. A pass covers as many key hashes as fit into memory.
pub(super) struct Suspects {
    records: BTreeSet<KeyedOffset>,
    records_max: usize,
    /// The records of open transactions that affect a suspect, by producer id.
    undecided: BTreeMap<i64, Vec<KeyedOffset>>,
    first_key: u64,
    /// The keys from this one on are left for the next pass.
    next_pass: Option<u64>,
}

impl Suspects {
    pub(super) fn new(first_key: u64, records_max: usize) -> Suspects {
        Suspects {
            records: BTreeSet::new(),
            records_max,
            undecided: BTreeMap::new(),
            first_key,
            next_pass: None,
        }
    }

    /// Events must arrive in the order of their offsets.
    pub(super) fn apply(&mut self, offset: i64, event: Event) {
        match event {
            Event::Record {
                key,
                is_suspect,
                producer_id,
            } => {
                if is_suspect {
                    self.insert(key, offset);
                }
                match producer_id {
                    None => self.clear_before(key, offset),
                    Some(id) if self.has(key) => {
                        self.undecided.entry(id).or_default().push((key, offset));
                    }
                    Some(_) => {}
                }
            }
            Event::Marker {
                producer_id,
                committed,
            } => {
                for (key, offset) in self.undecided.remove(&producer_id).unwrap_or_default() {
                    if committed {
                        self.clear_before(key, offset);
                    } else {
                        self.records.remove(&(key, offset));
                    }
                }
            }
        }
    }

    /// Whether a record with this key hash is a suspect.
    pub(super) fn has(&self, key: u64) -> bool {
        self.first_of(key, i64::MAX).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The offsets of the remaining suspects, in ascending order.
    pub(super) fn offsets(&self) -> Vec<i64> {
        let mut offsets = Vec::from_iter(self.records.iter().map(|(_, offset)| *offset));
        offsets.sort_unstable();
        offsets
    }

    /// The first key of the next pass, if this pass has left out any keys.
    pub(super) fn next_pass(&self) -> Option<u64> {
        self.next_pass
    }

    fn insert(&mut self, key: u64, offset: i64) {
        if key < self.first_key || self.next_pass.is_some_and(|next| key >= next) {
            return;
        }
        self.records.insert((key, offset));
        if self.records.len() > self.records_max
            && let Some(&(last_key, _)) = self.records.last()
            && last_key > self.first_key
        {
            self.clear_before(last_key, i64::MAX);
            self.next_pass = Some(last_key);
        }
    }

    fn first_of(&self, key: u64, before: i64) -> Option<KeyedOffset> {
        let mut earlier = self.records.range((key, i64::MIN)..(key, before));
        earlier.next().copied()
    }

    fn clear_before(&mut self, key: u64, offset: i64) {
        while let Some(earlier) = self.first_of(key, offset) {
            self.records.remove(&earlier);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER_ID: i64 = 7;

    fn record(key: u64, is_suspect: bool, producer_id: Option<i64>) -> Event {
        Event::Record {
            key,
            is_suspect,
            producer_id,
        }
    }

    fn marker(committed: bool) -> Event {
        Event::Marker {
            producer_id: PRODUCER_ID,
            committed,
        }
    }

    fn pass(events: &[Event], first_key: u64, records_max: usize) -> Suspects {
        let mut suspects = Suspects::new(first_key, records_max);
        for (offset, event) in (0..).zip(events) {
            suspects.apply(offset, *event);
        }
        suspects
    }

    #[test]
    fn only_a_later_committed_record_or_an_abort_clears_a_suspect() {
        let suspect = record(1, true, None);
        let later = record(1, false, None);
        let transactional_suspect = record(1, true, Some(PRODUCER_ID));
        let transactional = record(1, false, Some(PRODUCER_ID));
        for (events, expected) in [
            (vec![suspect, later], vec![]),
            (vec![later, suspect], vec![1]),
            (vec![suspect, suspect], vec![1]),
            (vec![suspect, record(2, false, None)], vec![0]),
            (vec![suspect, transactional], vec![0]),
            (vec![suspect, transactional, marker(true)], vec![]),
            (vec![suspect, transactional, marker(false)], vec![0]),
            (vec![transactional_suspect, marker(true)], vec![0]),
            (vec![transactional_suspect, marker(false)], vec![]),
            (vec![transactional_suspect, later, marker(true)], vec![]),
            (vec![suspect, transactional_suspect, marker(false)], vec![0]),
        ] {
            assert_eq!(pass(&events, 0, 10).offsets(), expected, "{events:?}");
        }
    }

    #[test]
    fn further_passes_cover_the_keys_that_exceed_the_memory() {
        let events = [9, 3, 5, 1, 7].map(|key| record(key, true, None));
        let mut found = Vec::new();
        let mut next_pass = Some(0);
        while let Some(first_key) = next_pass {
            let suspects = pass(&events, first_key, 2);
            found.push(suspects.offsets());
            next_pass = suspects.next_pass();
        }
        assert_eq!(found, [vec![1, 3], vec![2, 4], vec![0]]);
    }
}
