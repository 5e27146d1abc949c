//! Admin operations over the Kafka protocol, shared by the CLI, the console and the balancer.

pub(crate) mod balance;
pub(crate) mod configs;
pub(crate) mod group_offsets;
pub(crate) mod reassignments;
pub(crate) mod records;
pub(crate) mod topics;

use drave_client::Cluster;

/// Time limit for brokers, in milliseconds. Shorter than that of who asks, so that their error message arrives.
pub(crate) fn timeout_ms(cluster: &Cluster) -> i32 {
    let timeout = cluster.retry_timeout().mul_f64(0.7).as_millis();
    i32::try_from(timeout).unwrap_or(i32::MAX)
}
