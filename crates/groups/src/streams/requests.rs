//! The heartbeat request and response fields that are specific to streams groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::client::{Endpoint, StreamsClient};
use super::endpoints::EndpointPartitions;
use super::status::Status;
use super::tasks::{NamedTasks, Role};
use super::topology::{InternalTopic, Topology};

/// The streams fields of a heartbeat. A `None` field is unchanged since the member's last
/// heartbeat.
#[derive(Clone, Debug, Default)]
pub struct StreamsHeartbeat {
    /// Sent only by a joining member.
    pub topology: Option<Arc<Topology>>,
    /// Identifies the application instance that runs the member.
    pub process_id: Option<String>,
    /// The member's endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// Client tags for rack-aware task assignment.
    pub tags: Option<BTreeMap<String, String>>,
    /// Tasks that the member still owns.
    pub owned: Option<Vec<(Role, NamedTasks)>>,
    /// The positions of the member's local task state, as (subtopology, partition, offset).
    pub offsets: Option<Vec<(String, i32, i64)>>,
    /// The member requests a shutdown of the whole application.
    pub requests_shutdown: bool,
    /// Epoch of the endpoint-to-partitions map that the member last received.
    pub endpoints_epoch: i32,
    /// The client supports every status code.
    pub supports_all_status_codes: bool,
}

impl StreamsHeartbeat {
    /// Whether the heartbeat reports no changes.
    pub(crate) fn is_plain(&self) -> bool {
        self.topology.is_none()
            && self.process_id.is_none()
            && self.endpoint.is_none()
            && self.tags.is_none()
            && self.offsets.is_none()
            && !self.requests_shutdown
    }

    /// The member's process metadata after this heartbeat.
    pub fn client(&self, before: Option<&StreamsClient>) -> StreamsClient {
        let before = before.cloned().unwrap_or_default();
        let topology = self.topology.as_ref();
        // A join without an endpoint clears the previous endpoint.
        let endpoint = match topology {
            Some(_) => self.endpoint.clone(),
            None => self.endpoint.clone().or(before.endpoint),
        };
        StreamsClient {
            topology_epoch: topology.map_or(before.topology_epoch, |it| it.epoch),
            process_id: self.process_id.clone().unwrap_or(before.process_id),
            endpoint,
            tags: self.tags.clone().unwrap_or(before.tags),
        }
    }
}

/// The streams fields of a heartbeat response.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsResponse {
    /// The group's topology, which provides the subtopology ids of the tasks.
    pub topology: Arc<Topology>,
    /// Conditions to report to the member.
    pub statuses: Vec<Status>,
    /// Internal topics that must be created.
    pub missing: Vec<InternalTopic>,
    /// Current epoch of the endpoint-to-partitions map.
    pub endpoints_epoch: i32,
    /// The endpoint-to-partitions map; `None` if the member's copy is current.
    pub endpoints: Option<Arc<[EndpointPartitions]>>,
}
