//! Chooses the inter-broker RPCs that are delayed or duplicated.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::calls::{self, Fault};
use tracing::info;

use super::cluster::Cluster;

/// The maximum delay, which exceeds the timeout of an RPC.
const DELAY_MS_MAX: u64 = 5_000;

/// Injects a fault into 1 in `one_of` RPCs during the fault phase.
pub(crate) fn inject(cluster: Arc<Cluster>, one_of: u64) {
    calls::inject(move |service| {
        if !cluster.has_faults.load(Ordering::Relaxed) || !cluster.fails(one_of) {
            return None;
        }
        let ms_max = if cluster.random(0..6) == 0 {
            DELAY_MS_MAX
        } else {
            800
        };
        let after = cluster.random_ms(1, ms_max);
        let fault = match cluster.random(0..8) {
            0 => Fault::Delay(after),
            1 => Fault::DelayResponse(after),
            _ => Fault::Duplicate(after),
        };
        info!(target: "simulation", service, ?fault, "RPC fault");
        Some(fault)
    });
}
