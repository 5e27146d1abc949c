//! Searches records by timestamp.

use std::cell::Cell;
use std::cmp::Reverse;
use std::ops::ControlFlow;

use drave_protocol::record_times;

use super::batch::LogBatch;
use super::keys;
use super::position::{Offset, Position};
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::scan::ReadSource;
use super::spans::Span;
use super::{PartitionLog, ReadError};
use crate::state::isolation::Isolation;

/// A record with its timestamp, as Kafka's `TimestampAndOffset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// Offset of the record.
    pub offset: i64,
    /// Timestamp of the record, in ms since 1970.
    pub timestamp: i64,
    /// Epoch of the leader that appended the batch.
    pub leader_epoch: i32,
}

impl<R: RaftLog> PartitionLog<R> {
    /// Returns the first record with a timestamp of at least `timestamp`. Blocks.
    pub fn find_by_timestamp(
        &self,
        timestamp: i64,
    ) -> Result<Option<TimestampAndOffset>, ReadError> {
        let end = {
            let log = &self.view.read().log;
            if log.latest().timestamp < timestamp {
                return Ok(None);
            }
            log.end()
        };
        let start_offset = Offset(self.view.local_start_offset());
        let mut found = None;
        let mut visitor = |batch: LogBatch<'_>| {
            if batch.batch.timestamp_max() >= timestamp && batch.end_offset() > start_offset {
                found = record_in(&batch, timestamp, start_offset);
            }
            match found {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        };
        let prefix = self.prefix();
        for (offsets, section) in prefix.sections_from(start_offset) {
            if section.timestamp_max >= timestamp
                && self
                    .scan_section(&prefix, offsets, &mut visitor)?
                    .is_break()
            {
                return Ok(found);
            }
        }
        let from = self.position_by_time(&prefix, timestamp)?;
        self.scan_spans(from..end, |span| span.timestamp_max < timestamp, visitor)?;
        Ok(found)
    }

    /// Returns the first record with the greatest timestamp. Blocks.
    pub fn latest(&self) -> Result<Option<TimestampAndOffset>, ReadError> {
        let latest = self.view.read().log.latest();
        if latest.timestamp < 0 {
            return Ok(None);
        }
        let is_deleted = latest.base_offset.0 < self.view.local_start_offset();
        if is_deleted || self.prefix.load().covers(latest.base_offset) {
            return self.latest_retained();
        }
        self.find_by_timestamp(latest.timestamp)
    }

    /// As [`PartitionLog::latest`], when the record with the greatest timestamp was deleted or may
    /// have been compacted. Blocks.
    fn latest_retained(&self) -> Result<Option<TimestampAndOffset>, ReadError> {
        let prefix = self.prefix();
        let start_offset = Offset(self.view.local_start_offset());
        let timestamp_max = Cell::new(-1);
        let visitor = |batch: LogBatch<'_>| {
            if batch.end_offset() > start_offset && batch.batch.record_count() > 0 {
                let retained =
                    record_times::max_from(batch.batch.bytes, start_offset - batch.base_offset);
                timestamp_max.update(|it| it.max(retained));
            }
            ControlFlow::Continue(())
        };
        // A section's timestamp is only an upper bound, so read them until none can be greater.
        let mut sections: Vec<_> = prefix.sections_from(start_offset).collect();
        sections.sort_by_key(|(_, section)| Reverse(section.timestamp_max));
        for (offsets, section) in sections {
            if section.timestamp_max <= timestamp_max.get() {
                break;
            }
            self.scan_section(&prefix, offsets, visitor).map(drop)?;
        }
        let mut skipped_max = -1;
        let end = self.view.read().log.end();
        let from = self.position_after(&prefix, start_offset)?;
        let skips = |span: &Span| {
            let is_retained = span.start.base_offset >= start_offset.max(prefix.end.base_offset);
            skipped_max = skipped_max.max(if is_retained { span.timestamp_max } else { -1 });
            is_retained
        };
        self.scan_spans(from..end, skips, visitor)?;
        match timestamp_max.get().max(skipped_max) {
            ..0 => Ok(None),
            greatest => self.find_by_timestamp(greatest),
        }
    }

    /// Returns the first timestamp of the batch at or after `offset`, in ms; `None` if there is no
    /// such batch. Blocks.
    pub(crate) fn timestamp_at(&self, offset: i64) -> Result<Option<i64>, ReadError> {
        let mut time = None;
        let (all, reach) = (Isolation::ReadUncommitted, ReadSource::Disk);
        let prefix = self.prefix();
        self.scan_from(&prefix, Offset(offset), all, reach, 0, |batch| {
            let batch = batch.batch;
            time = Some(match batch.delete_horizon() {
                // The delete horizon has replaced the batch's first timestamp.
                Some(_) => batch.timestamp_max(),
                None => batch.timestamp_first(),
            });
            ControlFlow::Break(())
        })?;
        Ok(time)
    }

    /// Returns a position after `prefix`: all timestamps between the two are less than `timestamp`.
    /// Blocks.
    pub(super) fn position_by_time(
        &self,
        prefix: &Prefix,
        timestamp: i64,
    ) -> Result<Position, ReadError> {
        let known = self.view.read().log.position_by_time(timestamp);
        let position = match known {
            Some(position) => position,
            None => self.stored_position_by_time(timestamp)?,
        };
        let start_offset = Offset(self.view.local_start_offset());
        if position.base_offset <= start_offset {
            return self.position_after(prefix, start_offset);
        }
        Ok(position.max(prefix.end))
    }

    /// As [`PartitionLog::position_by_time`], from the store. Blocks.
    fn stored_position_by_time(&self, timestamp: i64) -> Result<Position, ReadError> {
        let key = keys::timestamp_key(timestamp.saturating_sub(1), Offset(i64::MAX));
        match self.raft.key_at_or_before(keys::BY_TIMESTAMP, &key)? {
            Some((key, value)) => Ok(keys::position_by_timestamp(&key, &value)?),
            None => Ok(Position::default()),
        }
    }
}

/// Returns the batch's first record whose offset and timestamp are at least the given values.
fn record_in(
    batch: &LogBatch<'_>,
    timestamp: i64,
    offset_min: Offset,
) -> Option<TimestampAndOffset> {
    let delta_min = offset_min - batch.base_offset;
    let (delta, timestamp) = record_times::first_at(batch.batch.bytes, timestamp, delta_min)?;
    Some(TimestampAndOffset {
        offset: batch.base_offset.0 + delta,
        timestamp,
        leader_epoch: batch.leader_epoch,
    })
}
