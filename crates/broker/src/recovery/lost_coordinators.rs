//! Restarts a coordinator of which `drave recover` has found no copy, once its brokers have
//! returned with new disks.
//!
//! The operator has accepted the loss in the plan. A broker may still return with its old disk, so
//! the coordinator restarts only if every one of its replicas is empty.

use std::sync::Arc;

use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_raft::GroupId;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::CALL_TIMEOUT;
use crate::broker::Broker;

/// Sent between brokers: never reorder the fields.
#[derive(Serialize, Deserialize)]
struct Restart {
    coordinator: u64,
    /// The term above which the coordinator restarts; `None` only checks the replica.
    term: Option<u64>,
}

// The response is whether the broker's replica was empty.
peer_request!(Restart, bool, Service::RestartCoordinator);

/// Registers the service that other brokers call.
pub(super) fn serve(broker: &Arc<Broker>) {
    let restart = |broker: Arc<Broker>, _, request: Restart| async move {
        let group = GroupId(request.coordinator);
        match request.term {
            None => broker.groups.has_empty_replica(group).await,
            Some(term) => broker.groups.restart_empty(group, term).await,
        }
    };
    peer_calls::serve(&broker.raft, broker, restart);
}

/// Restarts the coordinator if that is possible now. Returns whether it already has a leader.
pub(super) async fn restart(broker: &Broker, coordinator: u64, term: u64) -> bool {
    let image = broker.metadata.image();
    let placed = image.coordinators.iter().find(|it| it.group == coordinator);
    let Some(placed) = placed.filter(|it| !broker.metadata.has_leader(it)) else {
        return true;
    };
    let call = async |to: u32, term: Option<u64>| {
        let request = Restart { coordinator, term };
        let response = peer_calls::call(&broker.raft, to, &request, CALL_TIMEOUT).await;
        response.unwrap_or(false)
    };
    let checks = join_all(placed.holders().map(|it| call(it.broker, None))).await;
    // Every survivor selects the same broker, even if a reassignment begins meanwhile.
    let assigned = placed.origin().unwrap_or(&placed.replicas).iter();
    if let Some(keeper) = assigned.map(|it| it.broker).min()
        && checks.iter().all(|is_empty| *is_empty)
        && call(keeper, Some(term)).await
    {
        warn!(
            coordinator,
            "restarted a lost coordinator without its committed offsets"
        );
    }
    false
}
