//! Detects that the source may have compacted away the marker of a transaction that is open here.
//!
//! The producer's next marker would then end that transaction, and could commit aborted records.
//! A log cleaner keeps a marker while any batch of its transaction remains, and for
//! `delete.retention.ms` after that.

use drave_base::limits::APPEND_ENTRY_BYTES_MAX;
use drave_client::Connection;
use drave_metadata::mirror_api::Problem;
use drave_partition::Partition;
use drave_protocol::batches::{Batch, Batches};

use crate::problems;
use crate::source::{self, Remote};

/// Checks the batches that follow the local log. Markers from the time `horizon` on are retained.
pub(super) async fn check(
    (leader, remote): (&Connection, &Remote),
    replica: &Partition,
    new: &[Batch<'_>],
    horizon: i64,
) -> Result<(), Problem> {
    if new.is_empty() {
        return Ok(());
    }
    let end = replica.view.log_end();
    let open = Vec::from_iter(
        (replica.view.read().producers.describe()).filter(|it| it.transactions.first_offset >= 0),
    );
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
        if producer.active_at > horizon || before.iter().try_fold(end, follow).is_some() {
            continue;
        }
        let from = first_offset.max(replica.view.log_start_offset());
        let mut fetched = source::fetch(leader, &[(remote, from)], APPEND_ENTRY_BYTES_MAX).await?;
        let data = fetched.partitions.remove(0);
        let data =
            data.ok_or_else(|| problems::unavailable("the source has throttled a request"))?;
        remote.check(data.error_code)?;
        let records = data.records.unwrap_or_default();
        if !Batches::of(&records)
            .any(|it| is_own(&it) && (first_offset..end).contains(&it.base_offset()))
        {
            return Err(problems::marker_removed(first_offset));
        }
    }
    Ok(())
}
