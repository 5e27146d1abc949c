//! The inter-broker messages that request, grant, renew and revoke read leases.

use std::net::IpAddr;

use drave_metadata::peer_calls::{Service, peer_request};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct RenewLeases(pub Vec<Renewal>);

#[derive(Serialize, Deserialize)]
pub(super) struct Renewal {
    pub topic: String,
    pub index: i32,
    pub group: u64,
    pub leader_epoch: i32,
    pub log_start_offset: i64,
    /// The follower must have applied the entries before this index. `None` revokes the lease.
    pub applied_end_min: Option<u64>,
}

/// The state of a follower that holds a lease.
#[derive(Serialize, Deserialize)]
pub(super) struct Progress {
    pub applied_end: u64,
    /// Whether a fetch has used the lease since the last renewal.
    pub is_used: bool,
    /// Client id, address, and milliseconds since the last fetch.
    pub readers: Vec<(String, IpAddr, i64)>,
}

// The response has one entry per lease, in request order. An entry is `None` if the replica does
// not serve consumers.
peer_request!(RenewLeases, Vec<Option<Progress>>, Service::ReadLeases);

/// The topics and indexes of the partitions for which a follower requests leases.
#[derive(Serialize, Deserialize)]
pub(super) struct RequestLeases(pub Vec<(String, i32)>);

// The leader offers the leases with `RenewLeases`.
peer_request!(RequestLeases, (), Service::RequestReadLeases);
