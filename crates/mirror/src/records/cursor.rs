//! A fetcher's position in one source partition, and the checks that the source has not diverged
//! from the local log.
//!
//! A cursor is rebuilt from the local log after every error and every leader change. The cursor
//! then fetches the last imported batch again and compares it with the local batch, because the
//! source may have been truncated and rewritten in the meantime.

use std::sync::Arc;

use bytes::Bytes;
use drave_api::mirror::Problem;
use drave_client::Connection;
use drave_partition::Partition;
use drave_partition::import::entries::entries;
use drave_partition::import::state::Fingerprint;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{batches, markers};
use crate::source::{self, Bound, Remote};
use crate::{Mirroring, problems};

/// A local leader and its source partition.
#[derive(Clone)]
pub(super) struct Assigned {
    pub replica: Arc<Partition>,
    /// The local leader epoch.
    pub epoch: i32,
    pub remote: Remote,
}

pub(super) struct Cursor {
    /// The offset after the fetched batches, which may not be committed yet.
    pub next: i64,
    /// The end of the local log when the cursor was created.
    placed_at: i64,
    has_begun: bool,
    /// The CRC of the batch before `next`, or 0.
    last_crc: u32,
    /// The source's log start offset, if it is past `next`. No records are lost if it falls within
    /// the next batch.
    start: i64,
    /// The last imported batch, until the source has confirmed it.
    unconfirmed: Option<Fingerprint>,
}

/// The changes that a response makes to the local log.
#[derive(Default)]
pub(super) struct Step {
    /// The first offset of a new log.
    pub begin: Option<i64>,
    pub entries: Vec<Bytes>,
    /// The source's log start offset.
    pub start: i64,
}

impl Cursor {
    /// Starts a new copy at the source's log start offset.
    pub(super) fn at_start(next: i64) -> Result<Cursor, Problem> {
        if next > batches::OFFSET_MAX {
            return Err(problems::invalid_batch(
                next,
                "has an offset that is too large",
            ));
        }
        Ok(Cursor {
            next,
            placed_at: 0,
            has_begun: false,
            last_crc: 0,
            start: 0,
            unconfirmed: None,
        })
    }

    /// Continues at the end of the local log; `None` if its import has not begun.
    pub(super) fn at_end(replica: &Partition) -> Option<Cursor> {
        let shared = replica.view.read();
        let unconfirmed = shared.import.as_ref()?.last;
        Some(Cursor {
            next: shared.log.next_offset(),
            placed_at: shared.log.next_offset(),
            has_begun: true,
            last_crc: unconfirmed.map_or(0, |it| it.crc),
            start: 0,
            unconfirmed,
        })
    }

    pub(super) fn fetch_offset(&self) -> i64 {
        self.start
            .max(self.next - i64::from(self.unconfirmed.is_some()))
    }

    /// Processes the response for [`Cursor::fetch_offset`]. Returns `None` while the source has not
    /// confirmed the copy. `is_idle` means that the source had no records for any partition.
    /// A compacted source can have removed the markers that were written before the time `horizon`.
    pub(super) async fn advance(
        &mut self,
        broker: &Mirroring,
        leader: &Connection,
        Assigned {
            replica, remote, ..
        }: &Assigned,
        data: &PartitionData,
        horizon: Option<i64>,
        is_idle: bool,
    ) -> Result<Option<Step>, Problem> {
        let is_compacted = horizon.is_some();
        if self
            .unconfirmed
            .is_some_and(|it| (0..it.leader_epoch).contains(&remote.leader_epoch))
            && !remote.topic_id.is_nil()
            && data.high_watermark < self.next
        {
            // A deposed leader lacks the newest records, which must not stop the copy permanently.
            return Err(problems::unavailable(
                "the source's leader has an older epoch than the copy",
            ));
        }
        match ResponseError::try_from_code(data.error_code) {
            None if data.high_watermark >= self.next
                && data.log_start_offset <= self.next.max(self.start) => {}
            None | Some(ResponseError::OffsetOutOfRange) => {
                return self.diagnose(leader, remote).await.map(|()| None);
            }
            Some(ResponseError::CorruptMessage) => {
                return Err(problems::invalid_batch(self.next, "is corrupt"));
            }
            Some(_) => remote.check(data.error_code)?,
        }
        let records = data.records.as_deref().unwrap_or_default();
        let (valid, fault) = batches::split(records, self.fetch_offset());
        let mut new = &valid[..];
        let first = new.first().map(Fingerprint::of);
        match (self.unconfirmed, first) {
            (_, Some(found)) if self.start > self.next && found.base_offset != self.next => {
                return Err(problems::records_deleted(self.next, self.start));
            }
            (_, None) if self.start > self.next => return fault.map_or(Ok(None), Err),
            (Some(last), Some(found)) if found.base_offset < self.next => {
                if !batches::is_same(&last, &found, is_compacted) {
                    return Err(replaced(last.base_offset));
                }
                (self.unconfirmed, new) = (None, &new[1..]);
            }
            (Some(_), Some(_)) => {
                self.confirm_by_epoch(leader, remote).await?;
                let copied =
                    data.log_start_offset.max(replica.view.local_start_offset())..self.next;
                if remote.topic_id.is_nil()
                    && !copied.is_empty()
                    && !broker
                        .has_common_records((leader, remote), replica, copied)
                        .await?
                {
                    return Err(problems::diverged(
                        "the source's oldest records are not in the copy, so it may have been recreated",
                    ));
                }
            }
            // Compaction may have removed the batch. Only a later batch would prove that.
            (Some(_), None) if is_idle && is_compacted => return Ok(Some(Step::default())),
            (Some(_), None) => return fault.map_or(Ok(None), Err),
            (None, Some(found)) if found.base_offset < self.next && self.has_begun => {
                return Err(replaced(found.base_offset));
            }
            // The log start offset can be within a batch.
            (None, Some(found)) => self.next = self.next.min(found.base_offset),
            (None, None) => {}
        }
        if new.is_empty() {
            fault.map_or(Ok(()), Err)?;
            if !self.has_begun && data.high_watermark > self.next {
                return Ok(None);
            }
        }
        if let Some(horizon) = horizon {
            let retained = markers::Retained {
                horizon,
                served_from: self.placed_at,
                log_start_offset: data.log_start_offset,
            };
            markers::check((leader, remote), replica, new, retained).await?;
        }
        let registry = broker.partitions.registry();
        let topic = registry.by_name(&replica.topic).map(Arc::as_ref);
        let step = Step {
            begin: (!self.has_begun).then_some(self.next),
            entries: entries(topic, new, self.next, self.last_crc),
            start: data.log_start_offset,
        };
        self.has_begun = true;
        if let Some(last) = new.last().map(Fingerprint::of) {
            (self.next, self.last_crc) = (last.end_offset, last.crc);
        }
        Ok(Some(step))
    }

    /// Finds out why the fetch offset is outside the source's log.
    async fn diagnose(&mut self, leader: &Connection, remote: &Remote) -> Result<(), Problem> {
        let start = source::offset(leader, remote, Bound::Start).await?;
        // A new leader whose high watermark lags returns an error here, not a lower offset.
        let end = source::offset(leader, remote, Bound::End).await?;
        if !self.has_begun {
            *self = Cursor::at_start(start)?;
        } else if start > self.next && start < end {
            self.start = start;
        } else if start > self.next {
            return Err(problems::records_deleted(self.next, start));
        } else if end < self.next {
            return Err(problems::truncated(end, self.next));
        } else if start == self.next {
            self.confirm_by_epoch(leader, remote).await?;
        }
        Ok(())
    }

    /// Checks for a truncation when the source has deleted or compacted the last imported batch.
    async fn confirm_by_epoch(
        &mut self,
        leader: &Connection,
        remote: &Remote,
    ) -> Result<(), Problem> {
        if let Some(last) = self.unconfirmed
            && let Some(end) = source::end_of_epoch(leader, remote, last.leader_epoch).await?
            && end < self.next
        {
            return Err(problems::truncated(end, self.next));
        }
        self.unconfirmed = None;
        Ok(())
    }
}

fn replaced(offset: i64) -> Problem {
    problems::diverged(format!(
        "the source was truncated: its batch at offset {offset} differs from the copy"
    ))
}
