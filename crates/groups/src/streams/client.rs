//! The Streams-specific metadata of a member's process. The type's layout is a persisted format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The process of a member of a streams group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsClient {
    /// Epoch of the topology that the process runs.
    pub topology_epoch: i32,
    /// Members with the same id are threads of one process, which has one copy of a task's state.
    pub process_id: String,
    /// The endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// `client.tag.*`
    pub tags: BTreeMap<String, String>,
}

/// A member's endpoint for interactive queries (`application.server`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Host name or address, as the member reported it.
    pub host: String,
    /// Port, as the member reported it.
    pub port: u16,
}

impl StreamsClient {
    /// Whether the assignor treats both clients alike.
    pub(crate) fn is_placed_as(&self, other: &StreamsClient) -> bool {
        (self.topology_epoch, &self.process_id, &self.tags)
            == (other.topology_epoch, &other.process_id, &other.tags)
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        let tags = self.tags.iter();
        let tags = tags.map(|(name, value)| 2 * size_of::<String>() + name.len() + value.len());
        let host = self.endpoint.as_ref().map_or(0, |at| at.host.len());
        size_of::<StreamsClient>() + self.process_id.len() + host + tags.sum::<usize>()
    }
}
