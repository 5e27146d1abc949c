//! Explains why a follower's replicas are out of sync, and estimates when they will have caught up.
//!
//! A leader measures its out-of-sync followers about once a second ([`sampler`]), and derives one
//! [`Estimate`] for each of their brokers (`estimator`). It reports the estimates in its own
//! health, log and metrics. The estimates of several leaders are not added up, because each leader
//! has its own link to the follower. Nothing is measured while all replicas are in sync.

mod estimate;
mod estimator;
pub mod sampler;

use std::sync::Arc;

use arc_swap::ArcSwap;
use tracing::{info, warn};

pub use self::estimate::Estimate;
use crate::Metadata;

/// The out-of-sync replicas on one live broker, in the partitions that this broker leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingFollower {
    /// The id of the follower's broker.
    pub broker: u32,
    /// The bytes that the replicas lack.
    pub backlog_bytes: u64,
    /// `None` until the replicas have been behind for long enough to show a trend.
    pub estimate: Option<Estimate>,
}

/// The result of the last measurement.
#[derive(Default)]
pub(crate) struct LaggingFollowers(ArcSwap<Vec<LaggingFollower>>);

impl LaggingFollowers {
    /// Replaces the result, and logs whether a follower can keep up if that has changed.
    fn publish(&self, followers: Vec<LaggingFollower>) {
        let before = self.0.load_full();
        for (broker, estimate) in falling_behind(&followers) {
            if !is_falling_behind(&before, broker) {
                warn!(
                    follower = broker,
                    limit = estimate.bottleneck.name(),
                    replicas = estimate.replicas,
                    backlog_bytes = estimate.backlog_bytes,
                    copy_rate = estimate.copy_rate,
                    write_rate = estimate.write_rate,
                    "a follower cannot keep up with this broker: see `drave cluster health`"
                );
            }
        }
        for (broker, _) in falling_behind(&before) {
            if !is_falling_behind(&followers, broker) {
                info!(
                    follower = broker,
                    "a follower is no longer falling behind this broker"
                );
            }
        }
        self.0.store(Arc::new(followers));
    }
}

/// The brokers that never catch up at this load, with their estimates.
fn falling_behind(followers: &[LaggingFollower]) -> impl Iterator<Item = (u32, &Estimate)> {
    followers
        .iter()
        .filter_map(|it| Some((it.broker, it.estimate.as_ref()?)))
        .filter(|(_, estimate)| estimate.cannot_keep_up())
}

fn is_falling_behind(followers: &[LaggingFollower], broker: u32) -> bool {
    falling_behind(followers).any(|(it, _)| it == broker)
}

impl Metadata {
    /// The live brokers with out-of-sync replicas in the partitions that this broker leads.
    pub fn lagging_followers(&self) -> Vec<LaggingFollower> {
        self.lagging_followers.0.load().to_vec()
    }
}
