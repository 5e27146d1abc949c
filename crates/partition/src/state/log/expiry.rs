//! Finds the first batch that is not older than a time limit, for `retention.ms` and
//! `min.compaction.lag.ms`.
//!
//! The time of a batch is its greatest timestamp, or the leader's append time if the batch has no
//! timestamps. The search uses the index only to skip batches that are certainly expired, and then
//! scans batch by batch. The index alone is not sufficient: index points are far apart in time on a
//! low-volume topic, and the index ignores batches without timestamps.
//!
//! Moving records between the tiers deletes nothing. A search for that purpose caps each timestamp
//! at the append time, so that one timestamp in the future does not keep all later records local.

use std::ops::ControlFlow;
use std::sync::Mutex;

use drave_metadata::limits::LOG_READ_BYTES_MIN;
use drave_storage::Unpoisoned;

use super::batch::LogBatch;
use super::position::{Offset, Position};
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};
use crate::limits::EXPIRY_SCAN_BYTES_MAX;

/// Result of a search for retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expired {
    /// All retained records before this offset are expired.
    pub end: i64,
    /// `false` if the search stopped at its byte limit. The next search then continues it.
    pub is_complete: bool,
}

/// The last search for each time limit. The next search continues from there.
#[derive(Debug, Default)]
pub(super) struct Searches {
    retention: Mutex<Option<Search>>,
    overdue: Mutex<Option<Search>>,
    local_retention: Mutex<Option<Search>>,
    copy_lag: Mutex<Option<Search>>,
    compaction_lag: Mutex<Option<Search>>,
}

/// How the time of a batch with timestamps is determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    Timestamp,
    /// The earlier of the batch's timestamp and its append time.
    Capped,
}

#[derive(Clone, Copy, Debug)]
struct Search {
    age: Age,
    /// The version of the compacted prefix that was searched.
    prefix_version: u64,
    /// Batches with an earlier time are expired.
    cutoff: i64,
    /// Offset after the expired batches.
    end: Offset,
    /// Time of the batch at `end`, if the search has stopped there because it is not expired.
    next_time: Option<i64>,
    bytes_left: usize,
}

impl Search {
    /// Visits a batch that was appended no later than `appended_at`.
    fn visit(&mut self, logged: &LogBatch<'_>, appended_at: i64) -> ControlFlow<()> {
        // A gap expires with the batch after it: a consumer within the gap has missed nothing.
        if logged.end_offset() <= self.end || logged.batch.is_gap() {
            return ControlFlow::Continue(());
        }
        let time = match logged.batch.timestamp_max() {
            ..0 => appended_at,
            timestamp if self.age == Age::Capped => timestamp.min(appended_at),
            timestamp => timestamp,
        };
        if time >= self.cutoff {
            self.next_time = Some(self.next_time.map_or(time, |next| next.min(time)));
            return ControlFlow::Break(());
        }
        (self.end, self.next_time) = (logged.end_offset(), None);
        self.count(logged)
    }

    /// Visits a batch of a prefix whose last permit has the time `permitted_at`.
    ///
    /// A prefix has no append times, and that time advances with every permit, so a batch without
    /// timestamps could block retention permanently. It therefore also expires with the next batch
    /// that has timestamps, as in a Kafka segment.
    fn visit_compacted(&mut self, logged: &LogBatch<'_>, permitted_at: i64) -> ControlFlow<()> {
        if logged.batch.timestamp_max() < 0 && permitted_at >= self.cutoff {
            self.next_time = Some(permitted_at);
            // Not counted against the byte limit: the search can't resume here, and would never
            // advance.
            return ControlFlow::Continue(());
        }
        self.visit(logged, permitted_at)
    }

    fn count(&mut self, logged: &LogBatch<'_>) -> ControlFlow<()> {
        self.bytes_left = self.bytes_left.saturating_sub(logged.batch.bytes.len());
        match self.bytes_left {
            0 => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }

    fn is_complete(&self) -> bool {
        self.next_time.is_some() || self.bytes_left > 0
    }
}

impl<R: RaftLog> PartitionLog<R> {
    /// Returns the end of the expired records at the start of the log, given `cutoff`. Blocks.
    pub(crate) fn end_of_expired(&self, cutoff: i64) -> Result<Expired, ReadError> {
        let start = Offset(self.view.local_start_offset());
        let search = self.search(
            &self.searches.retention,
            start,
            cutoff,
            Age::Timestamp,
            EXPIRY_SCAN_BYTES_MAX,
        )?;
        Ok(Expired {
            end: search.end.0,
            is_complete: search.is_complete(),
        })
    }

    /// Whether the first retained batch is older than `cutoff`. Blocks.
    pub(crate) fn starts_before(&self, cutoff: i64) -> Result<bool, ReadError> {
        let start = Offset(self.view.local_start_offset());
        let search = self.search(&self.searches.overdue, start, cutoff, Age::Timestamp, 1)?;
        Ok(search.end > start)
    }

    /// Finds the end of the records that have exceeded `local.retention.ms`, with no byte limit.
    pub(crate) fn end_of_evictable(&self, cutoff: i64) -> Result<i64, ReadError> {
        self.end_of_older(&self.searches.local_retention, cutoff)
    }

    /// Finds the end of the records that have exceeded `remote.copy.lag.ms`, with no byte limit.
    pub(crate) fn end_of_copyable(&self, cutoff: i64) -> Result<i64, ReadError> {
        self.end_of_older(&self.searches.copy_lag, cutoff)
    }

    fn end_of_older(&self, last: &Mutex<Option<Search>>, cutoff: i64) -> Result<i64, ReadError> {
        let start = Offset(self.view.local_start_offset());
        Ok(self
            .search(last, start, cutoff, Age::Capped, usize::MAX)?
            .end
            .0)
    }

    /// Returns the end of the records after the compacted prefix that are older than `cutoff`.
    /// Blocks.
    pub(crate) fn end_of_cleanable(&self, cutoff: i64) -> Result<i64, ReadError> {
        let start = Offset(self.view.local_start_offset());
        let start = start.max(self.prefix.load().end.base_offset);
        let last = &self.searches.compaction_lag;
        Ok(self
            .search(last, start, cutoff, Age::Timestamp, usize::MAX)?
            .end
            .0)
    }

    fn search(
        &self,
        last: &Mutex<Option<Search>>,
        start: Offset,
        cutoff: i64,
        age: Age,
        bytes_max: usize,
    ) -> Result<Search, ReadError> {
        let prefix = self.prefix();
        let mut search = Search {
            age,
            prefix_version: prefix.version,
            cutoff,
            end: start,
            next_time: None,
            bytes_left: bytes_max,
        };
        let earlier = *last.lock().unpoisoned();
        if let Some(earlier) = earlier
            && earlier.prefix_version == prefix.version
            && earlier.cutoff <= cutoff
            && earlier.end >= start
        {
            if earlier.next_time.is_some_and(|time| time >= cutoff) {
                return Ok(earlier);
            }
            search.end = earlier.end;
        }
        if self.search_prefix(&prefix, &mut search)?.is_continue() {
            let end = self.view.read().log.end();
            let from = self.skip_expired(&prefix, search.end, cutoff, age)?;
            search.end = search.end.max(from.base_offset);
            let bytes = LOG_READ_BYTES_MIN;
            self.scan_entries(from, end.index, ReadSource::Disk, bytes, |entry, batch| {
                search.visit(&batch, entry.stamp)
            })?;
        }
        *last.lock().unpoisoned() = Some(search);
        Ok(search)
    }

    /// Continues the search if all batches of the prefix are expired. Blocks.
    fn search_prefix(
        &self,
        prefix: &Prefix,
        search: &mut Search,
    ) -> Result<ControlFlow<()>, ReadError> {
        if !prefix.covers(search.end) {
            return Ok(ControlFlow::Continue(()));
        }
        let permitted_at = prefix.status.begun.now_ms;
        if permitted_at < search.cutoff {
            search.end = prefix.offset_by_time(search.end, search.cutoff);
        }
        let scanned = self.scan_prefix(prefix, search.end, LOG_READ_BYTES_MIN, |batch| {
            search.visit_compacted(&batch, permitted_at)
        })?;
        if scanned.is_break() || search.next_time.is_some() {
            return Ok(ControlFlow::Break(()));
        }
        search.end = prefix.end.base_offset;
        Ok(ControlFlow::Continue(()))
    }

    /// Returns a position to search from: all batches between `offset` and it are older than
    /// `cutoff`. Blocks.
    fn skip_expired(
        &self,
        prefix: &Prefix,
        offset: Offset,
        cutoff: i64,
        age: Age,
    ) -> Result<Position, ReadError> {
        let (latest, end, timestamps_from) = {
            let log = &self.view.read().log;
            (log.latest().timestamp, log.end(), log.timestamps_from())
        };
        if offset >= end.base_offset {
            return Ok(end);
        }
        let mut found = self.position_after(prefix, offset)?;
        let by_timestamp = if latest < cutoff {
            end
        } else {
            let mut rest = self.position_by_time(prefix, cutoff)?.max(found)..end;
            self.skip_spans(&mut rest, |span| span.timestamp_max < cutoff)?;
            rest.start.min(end)
        };
        if offset >= timestamps_from {
            found = found.max(by_timestamp);
        }
        // Batches without timestamps may precede `by_timestamp`, so skip only entries that were
        // also appended before `cutoff`. Usually that is all of them: probe the last one first.
        let (mut low, mut high) = match age {
            Age::Timestamp if offset >= timestamps_from => return Ok(found),
            Age::Timestamp => (offset, by_timestamp.base_offset),
            Age::Capped => (offset.max(found.base_offset), end.base_offset),
        };
        let mut probe = Offset(high.0 - 1);
        while low < high {
            let position = self.position_after(prefix, probe)?;
            if position <= found || self.appended_at(position)?.is_some_and(|at| at < cutoff) {
                (found, low) = (found.max(position), probe + 1);
            } else {
                high = position.base_offset.min(probe);
            }
            probe = low + (high - low) / 2;
        }
        Ok(found)
    }
}
