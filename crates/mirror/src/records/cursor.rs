//! The position of a fetcher in one source partition, and the checks that it continues the copy.
//!
//! A cursor is rebuilt from the local log after every error and every change of a leader. It then
//! fetches the last imported batch again and compares it, because the source may have been
//! truncated and written again in between.

use std::sync::Arc;

use bytes::Bytes;
use drave_client::Connection;
use drave_metadata::mirror_api::Problem;
use drave_partition::Partition;
use drave_partition::import::state::Fingerprint;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::batches;
use crate::problems;
use crate::source::{self, Bound, Remote};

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
    has_begun: bool,
    /// The last imported batch, until the source has confirmed it.
    unconfirmed: Option<Fingerprint>,
}

/// What a response adds to the local log.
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
            has_begun: false,
            unconfirmed: None,
        })
    }

    /// Continues at the end of the local log; `None` if its import has not begun.
    pub(super) fn at_end(replica: &Partition) -> Option<Cursor> {
        let shared = replica.view.read();
        let unconfirmed = shared.import.as_ref()?.last;
        Some(Cursor {
            next: shared.log.next_offset(),
            has_begun: true,
            unconfirmed,
        })
    }

    pub(super) fn fetch_offset(&self) -> i64 {
        self.next - i64::from(self.unconfirmed.is_some())
    }

    /// Processes the response for [`Cursor::fetch_offset`]. Returns `None` while the source has not
    /// confirmed the copy. `is_idle` means that the source had no records for any partition.
    pub(super) async fn advance(
        &mut self,
        (leader, remote): (&Connection, &Remote),
        data: &PartitionData,
        is_compacted: bool,
        is_idle: bool,
    ) -> Result<Option<Step>, Problem> {
        match ResponseError::try_from_code(data.error_code) {
            None if data.high_watermark >= self.next && data.log_start_offset <= self.next => {}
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
            (Some(last), Some(found)) if found.base_offset < self.next => {
                if !batches::is_same(&last, &found, is_compacted) {
                    return Err(replaced(last.base_offset));
                }
                (self.unconfirmed, new) = (None, &new[1..]);
            }
            (Some(_), Some(_)) => self.confirm_by_epoch(leader, remote).await?,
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
        let step = Step {
            begin: (!self.has_begun).then_some(self.next),
            entries: batches::entries(new, self.next),
            start: data.log_start_offset,
        };
        self.has_begun = true;
        self.next = new
            .last()
            .map_or(self.next, |it| Fingerprint::of(it).end_offset);
        Ok(Some(step))
    }

    /// Finds out why the fetch offset is outside the source's log.
    async fn diagnose(&mut self, leader: &Connection, remote: &Remote) -> Result<(), Problem> {
        let start = source::offset(leader, remote, Bound::Start).await?;
        // A new leader whose high watermark lags returns an error here, not a lower offset.
        let end = source::offset(leader, remote, Bound::End).await?;
        if !self.has_begun {
            *self = Cursor::at_start(start)?;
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
