//! Admin operations over the Kafka protocol, shared by the CLI, the console and the balancer.

pub(crate) mod balance;
pub(crate) mod configs;
pub(crate) mod group_offsets;
pub(crate) mod reassignments;
pub(crate) mod records;
pub(crate) mod topics;

use drave_client::Cluster;

/// The broker-side timeout of a request. It is shorter than the client's timeout, so that the
/// broker's error message arrives in time.
pub(crate) fn timeout_ms(cluster: &Cluster) -> i32 {
    let timeout = cluster.retry_timeout().mul_f64(0.7).as_millis();
    i32::try_from(timeout).unwrap_or(i32::MAX)
}
