//! The heartbeat request and response fields that are specific to streams groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::client::{Endpoint, StreamsClient};
use super::endpoints::EndpointPartitions;
use super::status::Status;
use super::tasks::{NamedTasks, Role};
use super::topology::{InternalTopic, Topology};

/// Part of a member's heartbeat. What is `None` has not changed since its last one.
#[derive(Clone, Debug, Default)]
pub struct StreamsHeartbeat {
    /// Only from a member that joins.
    pub topology: Option<Arc<Topology>>,
    /// Identifies the application instance that runs the member.
    pub process_id: Option<String>,
    /// The member's endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// Client tags for rack-aware task assignment.
    pub tags: Option<BTreeMap<String, String>>,
    /// Tasks that the member has not given up.
    pub owned: Option<Vec<(Role, NamedTasks)>>,
    /// How far it has the state of tasks on its disk: subtopology, number, offset.
    pub offsets: Option<Vec<(String, i32, i64)>>,
    /// The member requests a shutdown of the whole application.
    pub ends_application: bool,
    /// Epoch of the partitions by endpoint that the member last received.
    pub endpoints_epoch: i32,
    /// The client supports every status code.
    pub knows_all_codes: bool,
}

impl StreamsHeartbeat {
    /// Whether the member only says that it is alive.
    pub(crate) fn is_plain(&self) -> bool {
        self.topology.is_none()
            && self.process_id.is_none()
            && self.endpoint.is_none()
            && self.tags.is_none()
            && self.offsets.is_none()
            && !self.ends_application
    }

    /// What is known of the member's process after this heartbeat.
    pub fn client(&self, before: Option<&StreamsClient>) -> StreamsClient {
        let before = before.cloned().unwrap_or_default();
        let topology = self.topology.as_ref();
        // A member that joins without an endpoint has none any more.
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

/// Part of the response to a member.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsAnswer {
    /// Names the tasks.
    pub topology: Arc<Topology>,
    /// Conditions to report to the member.
    pub statuses: Vec<Status>,
    /// Internal topics that are to be created.
    pub missing: Vec<InternalTopic>,
    /// Current epoch of the partitions by endpoint.
    pub endpoints_epoch: i32,
    /// `None` if the member knows them.
    pub endpoints: Option<Vec<EndpointPartitions>>,
}
