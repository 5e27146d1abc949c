//! Waits for the log cleaner, so that the faults of a scenario strike a topic that it compacts.

use std::time::Duration;

use crate::durability::final_reads::read_once;
use crate::durability::testbed::Testbed;
use crate::durability::waiting::Patience;

/// Several times the default `log.cleaner.backoff.ms`.
const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the first partition has lost a record to compaction. If it never does, the checker
/// finds the scenario inconclusive.
pub(in crate::durability) async fn wait_for_compaction(testbed: &Testbed<'_>) {
    let patience = Patience {
        limit: TIMEOUT,
        ..testbed.patience
    };
    let wait = patience.begin(INTERVAL);
    while !has_gap(testbed).await {
        if wait
            .pause("no record has been compacted yet")
            .await
            .is_err()
        {
            return;
        }
    }
}

/// A compacted load has no transactions, so only compaction leaves an offset without a record.
async fn has_gap(testbed: &Testbed<'_>) -> bool {
    let reads = read_once(&testbed.cluster, testbed.topic, "the leader", None, &[0]).await;
    let records = reads.iter().flat_map(|it| it.seen.iter().flatten());
    (0..)
        .zip(records)
        .any(|(position, it)| it.offset != position)
}
