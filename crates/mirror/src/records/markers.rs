//! Detects that the source may have compacted away the marker of a transaction that is open here.
//!
//! The producer's next marker would then end that transaction, and could commit aborted records.
//! A log cleaner keeps a marker while any batch of its transaction remains, and for
//! `delete.retention.ms` after that.

use std::ops::Range;

use drave_api::mirror::Problem;
use drave_client::Connection;
use drave_partition::Partition;
use drave_partition::import::state::Fingerprint;
use drave_partition::limits::APPEND_ENTRY_BYTES_MAX;
use drave_protocol::batches::{Batch, Batches};

use crate::problems;
use crate::source::{self, Remote};

/// Allows for the time between fetching a batch and appending it.
const CLOCK_MARGIN_MS: i64 = 1_000;

/// Known bounds on the records that the source replica retains.
pub(super) struct Retained {
    /// Markers that were written after this time are retained.
    pub horizon: i64,
    /// The first offset that this source replica has served. Replicas compact independently.
    pub served_from: i64,
    pub log_start_offset: i64,
}

/// Checks the batches that follow the local log.
pub(super) async fn check(
    source: (&Connection, &Remote),
    replica: &Partition,
    new: &[Batch<'_>],
    retained: Retained,
) -> Result<(), Problem> {
    if new.is_empty() {
        return Ok(());
    }
    let end = replica.view.log_end();
    let open = Vec::from_iter(
        (replica.view.read().producers.describe()).filter(|it| it.transactions.first_offset >= 0),
    );
    let last = replica.view.read().import.as_ref().and_then(|it| it.last);
    let is_recent = last.is_some_and(|it| it.timestamp > retained.horizon);
    for producer in open {
        let first_offset = producer.transactions.first_offset;
        let is_own = |it: &Batch<'_>| it.producer_id() == producer.id;
        let marker = new.iter().position(|it| is_own(it) && it.is_control());
        if marker.is_some_and(|at| new[at].record_count() == 0) {
            return Err(problems::marker_removed(first_offset));
        }
        let before = marker.map_or(new, |at| &new[..=at]);
        let follow =
            |next, it: &Batch<'_>| (it.base_offset() == next).then(|| next + it.offset_count());
        let is_retained = producer.active_at > retained.horizon.saturating_add(CLOCK_MARGIN_MS)
            && (is_recent || first_offset >= retained.served_from);
        if is_retained || before.iter().try_fold(end, follow).is_some() {
            continue;
        }
        if !has_batch(
            source,
            producer.id,
            first_offset.max(retained.log_start_offset)..end,
        )
        .await?
        {
            return Err(problems::marker_removed(first_offset));
        }
    }
    Ok(())
}

/// Whether the source has a batch from this producer within the offset range.
async fn has_batch(
    (leader, remote): (&Connection, &Remote),
    producer_id: i64,
    mut offsets: Range<i64>,
) -> Result<bool, Problem> {
    while !offsets.is_empty() {
        let mut fetched = source::fetch(
            leader,
            &[(remote, offsets.start)],
            APPEND_ENTRY_BYTES_MAX,
            source::FETCH_WAIT_MS,
        )
        .await?;
        let data = fetched.partitions.remove(0).unwrap_or_default();
        remote.check(data.error_code)?;
        let records = data.records.unwrap_or_default();
        if Batches::of(&records)
            .any(|it| it.producer_id() == producer_id && it.base_offset() < offsets.end)
        {
            return Ok(true);
        }
        let end = Batches::of(&records)
            .last()
            .map(|it| Fingerprint::of(&it).end_offset);
        offsets.start = (end.filter(|end| *end > offsets.start))
            .ok_or_else(|| problems::unavailable("the source has returned no records"))?;
    }
    Ok(false)
}
