//! Reconstructs the key of a corrupt entry, and plans the entry's repair.
//!
//! An entry's header is part of its key, in a RocksDB table. Its payload is in the journal, or in a
//! blob file that an earlier version wrote. RocksDB's iterator stops at an unreadable payload
//! without returning the key. The key is then derived from the neighbouring entries and from
//! another replica's copy of the entry.

use bytes::Bytes;

use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey};
use crate::index::reader::{Reader, StoredEntry};
use crate::log::{Entry, GroupState};

/// An entry to write again.
pub(crate) struct Repair {
    pub(crate) key: EntryKey,
    pub(crate) payload: Bytes,
}

impl Reader<'_> {
    /// Byte position where an entry ends. If the entry is damaged, the result may be too low by the
    /// size of the damaged entries before it.
    pub(crate) fn estimated_end(&self, group: GroupId, index: u64, first: u64) -> u64 {
        if let StoredEntry::Sound { header, bytes } = self.entry(group, index + 1) {
            return header.end.saturating_sub(bytes);
        }
        let ends = (first..=index)
            .rev()
            .find_map(|index| match self.entry(group, index) {
                StoredEntry::Sound { header, .. } | StoredEntry::WrongChecksum { header, .. } => {
                    Some(header.end)
                }
                StoredEntry::Missing | StoredEntry::Unreadable { .. } => None,
            });
        ends.unwrap_or(0)
    }

    /// Index and term of the last entry of a log, if that entry is unreadable. Some entry is found
    /// at or after every index up to it, so a binary search finds it.
    pub(crate) fn last_unreadable(
        &self,
        group: GroupId,
        state: &GroupState,
    ) -> Result<(u64, u64), StorageError> {
        let exists_from = |index: u64| {
            let lower = keys::entry_bound(group, index);
            let mut iterator = self.iterate(&self.log, &lower, &keys::entries_end(group), 0);
            iterator.seek_to_first();
            iterator.valid() || iterator.status().is_err()
        };
        let newest = state.term_starts.last().ok_or(StorageError::Format {
            group,
            what: "term start",
        })?;
        let (mut last, mut step) = (newest.index, 1);
        while exists_from(last.saturating_add(step).min(keys::INDEX_MAX)) {
            last += step;
            step *= 2;
        }
        let mut beyond = last.saturating_add(step);
        while beyond - last > 1 {
            let middle = last + (beyond - last) / 2;
            if exists_from(middle) {
                last = middle
            } else {
                beyond = middle
            }
        }
        Ok((last, newest.term))
    }

    /// Returns what to write again: each of `entries` that this log has in the same term and that
    /// is damaged. If an entry's byte position can't be found out, it is placed at `log_end`: too
    /// small a log keeps more than it should, too large a one would lose records to retention.
    pub(crate) fn repairs(
        &self,
        group: GroupId,
        state: &GroupState,
        log_end: u64,
        entries: &[Entry],
    ) -> Vec<Repair> {
        let mut repairs: Vec<Repair> = Vec::new();
        // Index and end of the entry before the next one, if known.
        let mut before: Option<(u64, u64)> = None;
        for (place, entry) in entries.iter().enumerate() {
            let sound = crc32c::crc32c(&entry.payload) == entry.checksum;
            if !sound
                || state.term_at(entry.index) != Some(entry.term)
                || entry.index < state.first_index()
            {
                continue;
            }
            let key = match self.entry(group, entry.index) {
                StoredEntry::Missing => continue,
                StoredEntry::Sound { header, .. } if header.term == entry.term => {
                    before = Some((header.index, header.end));
                    continue;
                }
                StoredEntry::WrongChecksum { header, .. } if header.term == entry.term => {
                    before = Some((header.index, header.end));
                    if EntryKey::of(group, entry, header.end) == header {
                        repairs.push(Repair {
                            key: header,
                            payload: entry.payload.clone(),
                        });
                    }
                    continue;
                }
                // The key is unreadable, or belongs to a truncated entry of another term.
                _ => {
                    let known = before.filter(|(index, _)| index + 1 == entry.index);
                    let start = known
                        .map(|(_, end)| end)
                        .or_else(|| self.start_of(group, state, &entries[place..]))
                        .unwrap_or(log_end);
                    let end = start.saturating_add(entry.payload.len() as u64);
                    EntryKey::of(group, entry, end)
                }
            };
            before = Some((key.index, key.end));
            repairs.push(Repair {
                key,
                payload: entry.payload.clone(),
            });
        }
        repairs
    }

    /// Byte position where the first of `entries`, which can't be read, starts: where the one
    /// before it ends, or the start of the next readable one less the payloads in between.
    fn start_of(&self, group: GroupId, state: &GroupState, entries: &[Entry]) -> Option<u64> {
        let first = entries.first()?.index;
        if first == 0 {
            return Some(0);
        }
        if first > state.first_index()
            && let StoredEntry::Sound { header, .. } | StoredEntry::WrongChecksum { header, .. } =
                self.entry(group, first - 1)
        {
            return Some(header.end);
        }
        let mut between = 0;
        for (index, entry) in (first..).zip(entries) {
            if entry.index != index {
                return None;
            }
            between += entry.payload.len() as u64;
            if let StoredEntry::Sound { header, bytes } = self.entry(group, index + 1) {
                return header.end.checked_sub(bytes)?.checked_sub(between);
            }
        }
        None
    }
}
