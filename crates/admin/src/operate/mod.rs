//! Admin operations over the Kafka protocol, shared by the CLI, the console and the balancer.

pub mod balance;
pub mod configs;
pub mod cutover;
pub mod group_offsets;
pub mod group_pause;
pub mod mirrors;
pub mod reassignments;
pub mod records;
pub mod remote;
pub mod restore;
pub mod topics;
pub mod trim;

use drave_client::Cluster;

/// The broker-side timeout of a request. It is shorter than the client's timeout, so that the
/// broker's error message arrives in time.
pub fn timeout_ms(cluster: &Cluster) -> i32 {
    let timeout = cluster.retry_timeout().mul_f64(0.7).as_millis();
    i32::try_from(timeout).unwrap_or(i32::MAX)
}
