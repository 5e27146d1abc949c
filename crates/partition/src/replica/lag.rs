//! Performs the reads that [`drave_protocol::lag`] needs to compute the lag at an offset, and keeps
//! the searches that were costly.

use std::collections::VecDeque;
use std::sync::Mutex;

use drave_protocol::lag::{self, Read, Search};
use drave_storage::Unpoisoned;
use serde::{Deserialize, Serialize};

use super::Partition;
use crate::state::isolation::Isolation;
use crate::state::log::ReadError;
use crate::state::log::read::{ReadRange, Records};
use crate::state::view::Offsets;

/// Maximum number of kept searches per partition.
const SEARCHES_MAX: usize = 16;
/// Maximum number of reads for one offset in one request. The next request resumes the search.
pub const READS_MAX: usize = 32;

/// The lag at an offset. Sent between brokers: never reorder the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Unread {
    /// Number of unread records.
    pub records: i64,
    /// Age of the oldest unread record by its timestamp; 0 if there is none, `None` if unknown.
    pub seconds: Option<f64>,
    /// Number of unread records that were deleted; `None` if unknown. Sent separately.
    #[serde(skip)]
    pub expired: Option<i64>,
}

impl Unread {
    /// The lag of a share group that has only `records` of these records left to process.
    pub fn at_most(self, records: i64) -> Unread {
        Unread {
            records: self.records.min(records),
            seconds: if records == 0 {
                Some(0.0)
            } else {
                self.seconds
            },
            expired: self.expired,
        }
    }

    /// Combines the lag of two partitions.
    pub fn and(self, other: Unread) -> Unread {
        let known = self.seconds.into_iter().chain(other.seconds);
        Unread {
            records: self.records.saturating_add(other.records),
            seconds: known.reduce(f64::max),
            expired: self
                .expired
                .into_iter()
                .chain(other.expired)
                .reduce(i64::saturating_add),
        }
    }
}

/// The first unread offset, and the version of the prefix, whose successor may have removed the found record.
type Key = (i64, u64);

/// The most recently used searches. A stalled group's offset is queried repeatedly.
#[derive(Default)]
pub(crate) struct Searches(Mutex<VecDeque<(Key, Search)>>);

impl Searches {
    fn of(&self, key: Key) -> Option<Search> {
        let mut searches = self.0.lock().unpoisoned();
        let at = searches.iter().position(|(known, _)| *known == key)?;
        let found = searches.remove(at)?;
        searches.push_front(found);
        Some(found.1)
    }

    fn keep(&self, key: Key, search: Search) {
        let mut searches = self.0.lock().unpoisoned();
        searches.retain(|(known, _)| *known != key);
        searches.truncate(SEARCHES_MAX - 1);
        searches.push_front((key, search));
    }
}

/// A search in one partition, up to the offsets at its start.
pub struct LagSearch {
    key: Key,
    offsets: Offsets,
    search: Search,
}

impl LagSearch {
    fn read(&self) -> Option<Read> {
        (self.search).next_read(self.offsets.last_stable_offset, self.offsets.high_watermark)
    }

    /// The next read, or `None` if the search is complete.
    pub fn next_read(&self) -> Option<ReadRange> {
        self.read().map(|read| ReadRange {
            offset: read.offset,
            bytes_max: read.bytes_max,
            at_least_one: true,
            isolation: Isolation::of(read.read_committed),
        })
    }

    /// Takes the result of [`Self::next_read`]. Returns whether it has advanced the search.
    pub fn advance(&mut self, records: &Records) -> bool {
        self.read().is_some_and(|read| {
            (self.search).advance(read, &records.chunks.concat(), &records.aborted)
        })
    }
}

impl Partition {
    /// Returns the lag at `committed`. `disk_reads` is the remaining budget of disk reads, and is
    /// decremented for each read. Blocks.
    pub fn unread(&self, committed: i64, disk_reads: &mut usize) -> Unread {
        let mut lag = self.lag_search(committed);
        let (mut reads, budget) = (0, *disk_reads);
        while reads < READS_MAX
            && let Some(range) = lag.next_read()
            && let Some(records) = self.read_for_lag(range, disk_reads)
            && lag.advance(&records)
        {
            reads += 1;
        }
        // The ever new offsets of active groups must not evict the searches of stalled groups.
        if *disk_reads < budget || reads == READS_MAX {
            self.keep_lag_search(&lag);
        }
        let ((first, _), end, now_ms) = (lag.key, lag.offsets.high_watermark, self.clock.now_ms());
        let seconds = match lag.next_read() {
            None => lag.search.seconds(end, now_ms),
            Some(range) => (self.remote_timestamp_max(range.offset))
                .and_then(|timestamp| lag::age_seconds(timestamp, now_ms)),
        };
        let records = end.saturating_sub(first).max(0);
        let expired = Some(lag::expired_offsets(
            committed,
            lag.offsets.log_start_offset,
        ));
        Unread {
            records,
            seconds,
            expired,
        }
    }

    /// Starts or resumes the search for the oldest record that is unread at `committed`.
    pub fn lag_search(&self, committed: i64) -> LagSearch {
        let offsets = self.view.offsets();
        let log = offsets.log_start_offset..offsets.high_watermark;
        let first = lag::unread_offsets(committed, log).start;
        let key = (first, self.log.prefix().version);
        LagSearch {
            key,
            offsets,
            search: self.lag_searches.of(key).unwrap_or(Search::new(first)),
        }
    }

    /// Keeps a search for later requests.
    pub fn keep_lag_search(&self, lag: &LagSearch) {
        self.lag_searches.keep(lag.key, lag.search);
    }

    fn read_for_lag(&self, range: ReadRange, disk_reads: &mut usize) -> Option<Records> {
        match self.log.read_cached(range) {
            Err(ReadError::NotInMemory) => {
                *disk_reads = disk_reads.checked_sub(1)?;
                self.log.read(range).ok()
            }
            records => records.ok(),
        }
    }

    /// An upper bound for the timestamp of a remote record, until that record is loaded.
    fn remote_timestamp_max(&self, offset: i64) -> Option<i64> {
        if !self.view.remote_offsets().contains(&offset) {
            return None;
        }
        let manifest = self.view.read().current_manifest();
        let mut roots = manifest.stable.nodes.iter();
        Some(roots.find(|it| offset < it.offsets.end)?.timestamp_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_of_a_stalled_consumer_stays_cached_while_another_advances() {
        let searches = Searches::default();
        searches.keep((7, 0), Search::new(7));
        for offset in 100..200 {
            searches.keep((offset, 0), Search::new(offset));
            assert_eq!(searches.of((7, 0)), Some(Search::new(7)));
        }
        assert_eq!(searches.of((100, 0)), None);
        assert_eq!(searches.of((199, 0)), Some(Search::new(199)));
    }
}
