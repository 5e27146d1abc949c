//! Requires that every kind of client works again after the last fault.
//!
//! The checker judges only what has happened. Without this evidence, a cluster that reports full
//! ISRs, but never again acknowledges a record or commits a transaction, would pass.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::clients::Load;
use super::producers::{Counters, PAUSE};
use super::progress::Progress;
use super::waiting::Patience;
use crate::history::{Doubt, Explains};

/// Allows for a delivery timeout, and then for a rebalance.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the clients of `load` have succeeded since this time. A client that stays idle does
/// not abort the scenario, because the final reads may prove a violation that explains it.
pub(super) async fn wait_for_clients(
    load: &Load,
    counters: &Counters,
    since_us: u64,
    progress: &Progress,
) -> Option<Doubt> {
    let patience = Patience {
        limit: TIMEOUT,
        progress,
    };
    let wait = patience.begin(PAUSE);
    while let Some(missing) = missing_activity(load, counters, since_us) {
        if wait.pause(&missing).await.is_err() {
            let seconds = TIMEOUT.as_secs();
            let reason = format!("{missing} in the {seconds} s after the last fault");
            return Some(Doubt::new(&reason, Explains::Nothing));
        }
    }
    None
}

fn missing_activity(load: &Load, counters: &Counters, since_us: u64) -> Option<String> {
    let is_idle = |last_us: &AtomicU64| last_us.load(Ordering::Relaxed) <= since_us;
    if let Some(partition) = counters.last_us.iter().position(is_idle) {
        return Some(format!("partition {partition} has acknowledged no record"));
    }
    let kinds = [
        (
            load.transactional_producers > 0 && is_idle(&counters.last_transaction_us),
            "no transaction was committed",
        ),
        (
            load.consumers > 0 && is_idle(&counters.last_read_us),
            "no consumer has read a record",
        ),
        (
            load.transformers > 0 && is_idle(&counters.last_transform_us),
            "the consumer group has committed no transaction",
        ),
        (
            load.share_consumers > 0 && is_idle(&counters.last_delivery_us),
            "the share group has received no record",
        ),
        (
            is_idle(&counters.last_offset_commit_us),
            "no offset was committed",
        ),
    ];
    let (_, missing) = kinds.into_iter().find(|(is_missing, _)| *is_missing)?;
    Some(missing.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_and_each_kind_of_client_must_succeed_after_the_fault() {
        let load = Load {
            partitions: 2,
            producers: 1,
            plain_producers: 0,
            acks1_producers: 0,
            transactional_producers: 1,
            transformers: 1,
            share_consumers: 1,
            consumers: 1,
            rate: 1,
            value_bytes: 16,
            compacted: false,
            request_timeout: None,
        };
        let counters = Counters::new(load.partitions);
        for (last_us, missing) in [
            (&counters.last_us[0], "partition 0"),
            (&counters.last_us[1], "partition 1"),
            (&counters.last_transaction_us, "no transaction was"),
            (&counters.last_read_us, "no consumer"),
            (&counters.last_transform_us, "the consumer group"),
            (&counters.last_delivery_us, "the share group"),
            (&counters.last_offset_commit_us, "no offset"),
        ] {
            last_us.store(100, Ordering::Relaxed);
            let found = missing_activity(&load, &counters, 100).expect(missing);
            assert!(found.starts_with(missing), "{found}");
            last_us.store(101, Ordering::Relaxed);
        }
        assert_eq!(missing_activity(&load, &counters, 100), None);
    }
}
