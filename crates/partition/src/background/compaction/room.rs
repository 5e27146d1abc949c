//! Finds the disk space for a piece, or postpones the work that needs it.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use super::mode::is_in_pieces;
use crate::replica::Partition;
use crate::replica::compaction::space::{Allowance, on_disk};
use crate::requests::Partitions;
use crate::state::log::ReadError;

/// How long a piece waits before it takes the space that producers need.
const SPARE_WAIT: Duration = Duration::from_secs(1);
/// How long a piece waits before it takes the space that the store needs to free more.
const LAST_RESORT_WAIT: Duration = Duration::from_secs(2);
/// How long a piece waits for any space.
const SPACE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reserves the space for a piece of `bytes`. Waits for the store to free what the earlier pieces
/// have replaced, which takes a moment.
pub(super) async fn reserve<'a>(
    partitions: &'a Partitions,
    replica: &Partition,
    bytes: u64,
) -> Result<Allowance<'a>, ReadError> {
    let space = partitions.cleaning.space();
    let began = Instant::now();
    loop {
        let stops_producers = space.can_spare(0) && !space.can_spare(on_disk(bytes));
        let waited = began.elapsed();
        if (!stops_producers || waited >= SPARE_WAIT)
            && let Ok(allowance) = Allowance::reserve(space, bytes)
        {
            return Ok(allowance);
        }
        if waited >= LAST_RESORT_WAIT {
            match Allowance::last_resort(space, bytes) {
                Err(_) if waited < SPACE_WAIT => {}
                reserved => return reserved,
            }
        }
        sleep(POLL_INTERVAL).await;
        release_replaced(partitions, replica);
    }
}

/// Deletes the pieces and purges the entries whose last reader has finished.
pub(super) fn release_replaced(partitions: &Partitions, replica: &Partition) {
    if replica.log.release_formers() {
        partitions.cleaning.purges.request(replica.group());
    }
}

/// Reports that a pass or a copy waits for `needed_bytes` of disk space.
pub(super) fn postpone(partitions: &Partitions, replica: &Partition, needed_bytes: u64) {
    partitions.cleaning.count_postponement();
    if replica.compaction.should_log_postponement(Instant::now()) {
        let remedy = if is_in_pieces(partitions, replica) {
            "delete records or topics, or enlarge the disk"
        } else {
            "run `drave cluster upgrade finalize`, after which it needs far less, or enlarge the disk"
        };
        warn!(
            topic = replica.topic,
            partition = replica.index,
            needed_bytes,
            free_bytes = partitions.disk.space().free,
            "compaction is postponed for lack of disk space; {remedy}"
        );
    }
}
