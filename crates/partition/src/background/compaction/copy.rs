//! Replaces the whole prefix of a replica with that of one other replica, the *source*.
//!
//! The copy proceeds in offset order, and replaces the replica's own pieces one at a time. The
//! replica therefore needs no space for two prefixes, and has a complete log at every moment. The
//! source keeps compacting meanwhile, so the result is only as clean as the source was at the start.
//! An interrupted copy resumes only from the same source.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use drave_base::planted_bugs::MIX_SOURCES;
use drave_protocol::batches::Batches;
use drave_raft::FormatError;
use drave_storage::RunRecord;
use tracing::debug;

use super::peers::{self, Summary};
use super::room;
use crate::replica::Partition;
use crate::replica::compaction::space::Allowance;
use crate::requests::Partitions;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix::{Origin, Prefix, Status};

/// How a copy has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyEnd {
    Complete,
    Interrupted,
    /// The source has lost batches.
    SourceIncomplete,
}

/// Whether the prefix that `source` describes continues the batches of `origin`. It must still have
/// the tombstones of the values that were copied so far.
pub(super) fn continues(origin: &Origin, source: &Summary) -> bool {
    source.replica == origin.source
        && source.status.expired_offset <= origin.status.clean_offset
        && source.status.clean_offset >= origin.status.clean_offset
        && source.status.start_offset >= origin.status.start_offset
}

/// Reserves the space by which the prefix of `source` is larger than this replica's.
pub(super) fn reserve_growth<'a>(
    partitions: &'a Partitions,
    replica: &Partition,
    source: &Summary,
) -> Result<Allowance<'a>, ReadError> {
    let own_bytes = replica.log.prefix().pieces.iter().map(|it| it.bytes).sum();
    Allowance::reserve(
        partitions.cleaning.space(),
        source.bytes.saturating_sub(own_bytes),
    )
}

/// Copies the prefix of `source`. The caller holds the replica's compaction lock.
pub(super) async fn copy(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    source: Summary,
    accepts_losses: bool,
) -> Result<CopyEnd, ReadError> {
    let (resumed, own_end) = {
        let prefix = replica.log.prefix();
        // A trim may have removed copied batches that the source still has.
        let start_offset = source.status.start_offset.max(replica.deleted_end().0);
        let origin = prefix
            .origin
            .filter(|_| prefix.status.start_offset <= start_offset);
        (origin, prefix.end.base_offset)
    };
    let origin = resumed
        .filter(|it| continues(it, &source))
        .unwrap_or(Origin {
            source: source.replica,
            status: source.status,
            next: if MIX_SOURCES.is_planted() {
                own_end
            } else {
                Offset(0)
            },
        });
    let broker = source.replica.broker;
    debug!(group = %replica.group(), broker, offset = origin.next.0, "copying a compacted log");
    let mut copy = PrefixCopy {
        partitions,
        replica,
        growth: reserve_growth(partitions, replica, &source)?,
        origin,
        source,
        own_end,
        records: Vec::new(),
        bytes: 0,
    };
    let mut from = origin.next;
    while !replica.closed.load(Ordering::Acquire) {
        #[cfg(feature = "simulation")]
        tokio::cleaner_steps::delay(partitions.broker(), tokio::cleaner_steps::Step::Copy).await;
        let part = peers::part(partitions, replica, broker, from).await;
        let Some(part) = part.filter(|it| continues(&origin, &it.summary)) else {
            // A throttled copy may never receive a whole piece without an interruption.
            if !copy.records.is_empty() {
                copy.install(Some(from)).await?;
            }
            return Ok(CopyEnd::Interrupted);
        };
        if part.is_incomplete && !accepts_losses {
            return Ok(CopyEnd::SourceIncomplete);
        }
        copy.source = part.summary;
        if part.batches.is_empty() {
            copy.install(None).await?;
            return Ok(CopyEnd::Complete);
        }
        for batch in part.batches {
            let (record, end) = checked_record(batch, from)?;
            copy.push(record).await?;
            from = end;
        }
    }
    Err(ReadError::Stopping)
}

/// Checks that `bytes` are one intact batch from `from` on. Returns it with its end offset.
pub(super) fn checked_record(bytes: Bytes, from: Offset) -> Result<(RunRecord, Offset), ReadError> {
    let batch = Batches::of(&bytes).next().filter(|it| {
        it.bytes.len() == bytes.len() && it.base_offset() >= from.0 && it.has_valid_checksum()
    });
    let Some(batch) = batch else {
        let reason = "corrupt or unordered batches in a copy of a compacted log";
        return Err(FormatError::Malformed(reason.to_owned()).into());
    };
    let position = batch.base_offset() as u64;
    let end = Offset(batch.base_offset() + batch.offset_count().max(1));
    Ok((RunRecord { position, bytes }, end))
}

struct PrefixCopy<'a> {
    partitions: &'a Partitions,
    replica: &'a Arc<Partition>,
    /// The space for the pieces after `own_end`.
    growth: Allowance<'a>,
    origin: Origin,
    /// The source at the time of its last response.
    source: Summary,
    /// The end of the replica's prefix, which moves only when the copy is complete.
    own_end: Offset,
    /// The batches from `origin.next` on, and their size.
    records: Vec<RunRecord>,
    bytes: u64,
}

impl PrefixCopy<'_> {
    async fn push(&mut self, record: RunRecord) -> Result<(), ReadError> {
        let offset = Offset(record.position as i64);
        // A piece is either served or not, so none may span the end of the prefix.
        let passes_end = self.origin.next < self.own_end && offset >= self.own_end;
        if passes_end || self.bytes >= self.partitions.cleaning.space().piece_bytes() {
            self.install(Some(offset)).await?;
        }
        self.bytes += record.bytes.len() as u64;
        self.records.push(record);
        Ok(())
    }

    /// Replaces the batches before `end` with those received. Without an `end`, replaces all
    /// remaining batches and completes the copy.
    async fn install(&mut self, end: Option<Offset>) -> Result<(), ReadError> {
        let bytes = std::mem::take(&mut self.bytes);
        let mut in_place = None;
        if self.origin.next < self.own_end {
            let allowance = room::reserve(self.partitions, self.replica, bytes).await?;
            in_place.insert(allowance).spend(bytes)?;
        } else {
            self.growth.spend(bytes)?;
        }
        let offsets = self.origin.next..end.unwrap_or(Offset(i64::MAX));
        self.origin.next = end.unwrap_or(self.source.end.base_offset);
        let records = std::mem::take(&mut self.records);
        let origin = self.origin;
        let source = self.source;
        let replica = Arc::clone(self.replica);
        let installed = self.partitions.run_blocking(move || {
            replica
                .log
                .replace_batches(offsets, records, |prefix| match end {
                    Some(_) => note_progress(prefix, origin, source.status),
                    None => complete(prefix, origin, source, replica.deleted_end()),
                })
        });
        installed.await?;
        self.partitions
            .cleaning
            .purges
            .request(self.replica.group());
        Ok(())
    }
}

/// Describes a prefix that has the source's batches before `origin.next`, and its own after that.
fn note_progress(prefix: &mut Prefix, origin: Origin, source: Status) {
    let own = prefix.status;
    // The later pieces are not served yet.
    let end_offset = prefix.end.base_offset.0;
    prefix.origin = Some(origin);
    prefix.status = Status {
        start_offset: own.start_offset.max(source.start_offset.min(end_offset)),
        clean_offset: own.clean_offset.min(origin.status.clean_offset),
        completed: own.completed.earlier(origin.status.completed),
        begun: own.begun.later(source.begun),
        expired_offset: own
            .expired_offset
            .max(source.expired_offset.min(end_offset)),
    };
}

/// Describes a prefix that has only the source's batches, and may be trimmed to `deleted_end`.
fn complete(prefix: &mut Prefix, origin: Origin, source: Summary, deleted_end: Offset) {
    prefix.origin = Some(origin);
    prefix.end = source.end;
    prefix.status = Status {
        start_offset: source.status.start_offset.max(deleted_end.0),
        clean_offset: origin.status.clean_offset,
        completed: origin.status.completed,
        ..source.status
    };
}
