//! Follower fetch (KIP-392): a consumer reads from a replica in its own rack.
//!
//! A follower applies only committed entries, so its records are a prefix of the leader's. But it
//! cannot know whether it lags, or whether the leader withholds records for `min.insync.replicas`.
//! It therefore serves consumers only while it holds a *read lease* from the leader.
//!
//! 1. The first fetch from a follower's rack makes the leader offer a lease to that follower. From
//!    then on, the follower gets commit notices without delay.
//! 2. One task per follower broker renews all of its leases in one request. The response has the
//!    progress and the readers of each replica.
//! 3. The leader redirects consumers only while the follower confirms the lease. A broker without
//!    `replica.selector.class` confirms only the leases that it has requested.
//! 4. The leader revokes the lease of a follower that lags, and offers it again after a backoff.
//!    The lease of an isolated follower expires.
//!
//! A consumer without a leader epoch may stay with a former leader, as in Kafka. That follower then
//! requests the lease of step 1.
//!
//! Nothing is persisted. A partition without such consumers has no lease and causes no requests.

mod follower;
mod leader;
mod messages;
mod request;

use std::sync::Arc;

pub use leader::ReadReplica;
pub(crate) use leader::Renewers;
pub(crate) use request::UnsentRequests;

use crate::requests::Partitions;

/// Registers the services of both sides.
pub(crate) fn serve(partitions: &Arc<Partitions>) {
    follower::serve(partitions);
    leader::serve(partitions);
}
