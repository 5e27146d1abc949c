//! The readiness and the faults of a broker.

use drave_metadata::state::names::kafka_uuid;
use serde::Serialize;

use crate::broker::Broker;
use crate::faults::Problems;

/// Response of `/health`, as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    /// Whether the broker takes part in the cluster and serves clients.
    pub ready: bool,
    /// Id of the responding broker.
    pub node_id: u32,
    /// `None` until the broker has joined a cluster.
    pub cluster_id: Option<String>,
    /// Leader of the metadata group; `None` while it has no quorum.
    pub controller_id: Option<u32>,
    /// Time without a known controller: 0 while a controller is known, `None` if no controller has
    /// been known since startup.
    pub metadata_age_ms: Option<u64>,
    /// Brokers that this broker considers alive.
    pub brokers_alive: Vec<u32>,
    /// Brokers that this broker considers dead.
    pub brokers_dead: Vec<u32>,
    /// Single points of failure, and the followers of this broker that are stalled or cannot keep
    /// up. None of them affects `ready`.
    pub degraded: Vec<String>,
    /// Reasons why producers are refused, such as a full disk. They do not affect `ready`.
    pub refuses_records: Vec<String>,
    /// The time until a follower has caught up, nearly full state budgets, a growing cleaner
    /// backlog and stopped mirrors. They do not affect `ready`.
    pub warnings: Vec<String>,
    /// Why the broker is not ready.
    pub reasons: Vec<String>,
}

/// The readiness condition that `/health` checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The default: the broker knows a controller, has caught up with the metadata and is not
    /// fenced, and its disk is not stalled.
    Serves,
    /// `?in-sync`: the broker's replicas have also caught up, so the next broker can be stopped.
    InSync,
}

/// Builds the response of `/health` for the given readiness condition.
pub fn health(broker: &Broker, readiness: Readiness) -> Health {
    let image = broker.metadata.image();
    let registered = image.brokers.get(&broker.config.node_id);
    let controller_id = broker.metadata.controller();
    let Problems {
        disk_stall,
        refusals,
        single_points_of_failure,
        stalled_replicas,
        warnings,
        faults,
    } = Problems::of(broker);
    let mut reasons = Vec::from_iter(disk_stall);
    if let Some(reason) = broker.metadata.outage() {
        reasons.push(format!("no controller: {reason}"));
    }
    if !broker.metadata.has_caught_up() {
        reasons.push("this broker has not caught up with the cluster's metadata".to_owned());
    } else if registered.is_some_and(|here| here.fenced) {
        reasons.push("the controller has fenced this broker".to_owned());
    }
    if readiness == Readiness::InSync {
        let behind = broker.metadata.view().local_out_of_sync_count();
        reasons
            .extend((behind > 0).then(|| format!("out-of-sync replicas on this broker: {behind}")));
    }
    let (alive, dead): (Vec<_>, Vec<_>) =
        broker.raft.peers().into_iter().partition(|peer| peer.alive);
    Health {
        ready: reasons.is_empty(),
        node_id: broker.config.node_id,
        cluster_id: (broker.raft.cluster_id()).map(|id| kafka_uuid(uuid::Uuid::from_u128(id))),
        controller_id,
        metadata_age_ms: broker.metadata.age_ms(),
        brokers_alive: alive.iter().map(|peer| peer.broker).collect(),
        brokers_dead: dead.iter().map(|peer| peer.broker).collect(),
        degraded: [single_points_of_failure, stalled_replicas, faults].concat(),
        refuses_records: refusals,
        warnings,
        reasons,
    }
}
