//! Explains why a broker's replicas are out of sync, and estimates when they will have caught up.
//!
//! Only a leader knows how far a follower is behind, but several leaders share that follower's disk
//! and link. Each leader therefore sends a sample to the lagging broker about once a second
//! ([`sampler`]). That broker adds up the samples (`estimator`), and reports one [`Estimate`] in
//! its health, its log and its metrics. Nothing is measured or sent while all replicas are in sync.

mod estimate;
mod estimator;
pub mod sampler;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use drave_raft::Bottleneck;
use drave_storage::Unpoisoned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{info, warn};

pub use self::estimate::Estimate;
use self::estimator::Estimator;
use crate::Metadata;
use crate::peer_calls::{Service, peer_request};

/// What one leader has measured of the out-of-sync replicas on one broker. Sent between brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    /// The time until the leader's next sample.
    interval: Duration,
    /// The number of out-of-sync replicas. 0 withdraws the leader's previous sample.
    replicas: u32,
    /// The groups of the first few replicas.
    groups: Vec<u64>,
    backlog_bytes: u64,
    /// The rates since the previous sample, in bytes per second.
    copy_rate: u64,
    write_rate: u64,
    /// The longest time for which one of the replicas has not caught up.
    behind_for: Duration,
    /// Whether retention has deleted records before a replica copied them.
    is_overtaken: bool,
    bottleneck: Bottleneck,
}

peer_request!(Sample, (), Service::CatchUp);

/// What the leaders have reported about this broker's replicas.
#[derive(Default)]
pub(crate) struct OwnBacklog(Mutex<Estimator>);

/// Registers the service that receives the leaders' samples.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, from, sample: Sample| async move {
        receive(&metadata, from.broker, sample);
    });
}

/// Updates the estimate, and logs whether this broker can keep up if that has changed.
fn receive(metadata: &Metadata, leader: u32, sample: Sample) {
    let now = Instant::now();
    let mut estimator = metadata.backlog.0.lock().unpoisoned();
    let before = estimator.estimate(now).filter(Estimate::cannot_keep_up);
    estimator.retain_leaders(|leader| metadata.raft.is_alive(leader));
    estimator.receive(leader, sample, now);
    let after = estimator.estimate(now).filter(Estimate::cannot_keep_up);
    drop(estimator);
    match (before, after) {
        (None, Some(estimate)) => warn!(
            limit = estimate.bottleneck.name(),
            replicas = estimate.replicas,
            backlog_bytes = estimate.backlog_bytes,
            copy_rate = estimate.copy_rate,
            write_rate = estimate.write_rate,
            "this broker cannot keep up with its leaders: see `drave cluster health`"
        ),
        (Some(_), None) => info!("this broker is no longer falling behind its leaders"),
        _ => {}
    }
}

impl Metadata {
    /// The bytes that this broker's out-of-sync replicas lack, according to their leaders.
    pub fn replication_backlog_bytes(&self) -> u64 {
        let estimator = self.backlog.0.lock().unpoisoned();
        estimator.backlog_bytes(Instant::now())
    }

    /// Returns `None` unless this broker has been behind for long enough to show a trend.
    pub fn catch_up_estimate(&self) -> Option<Estimate> {
        self.backlog.0.lock().unpoisoned().estimate(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_calls::PeerRequest;

    #[test]
    fn the_encoding_of_a_sample_is_stable() {
        let sample = Sample {
            interval: Duration::from_secs(1),
            replicas: 2,
            groups: vec![3],
            backlog_bytes: 4,
            copy_rate: 5,
            write_rate: 6,
            behind_for: Duration::from_secs(7),
            is_overtaken: true,
            bottleneck: Bottleneck::Throttle,
        };
        assert_eq!(sample.encode()[..], [1, 1, 0, 2, 1, 3, 4, 5, 6, 7, 0, 1, 2]);
    }
}
