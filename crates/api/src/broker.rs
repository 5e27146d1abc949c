//! Queries about the broker that receives them, for `drave cluster` and `drave doctor`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::erasure::ErasureStatus;

/// Asks for the [`BrokerStatus`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Status;

/// The facts about a broker that the rating of the cluster's health does not need.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerStatus {
    /// The broker's time, in milliseconds since 1970.
    pub now_ms: i64,
    /// Files and connections that the broker may have open.
    pub open_files_max: u64,
    /// The deletions that are not erased from the disk yet.
    pub erasure: ErasureStatus,
    /// The clients that have sent an unsupported request version in the last day.
    pub refused_clients: Vec<RefusedClient>,
    /// The brokers that this broker refuses, because their data directories are stale.
    pub stale_brokers: Vec<u32>,
}

/// A client that has sent an unsupported request version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RefusedClient {
    /// The client id in the request.
    pub client_id: String,
    /// The client's IP address.
    pub host: String,
    /// A description of the request and its version.
    pub request: String,
    /// The time since the request.
    pub seconds_ago: u64,
}

/// Asks for the settings whose directories other users of the broker's machine can read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ExposedDirectories;

/// Asks for the [`RegistryStatus`]. The answer is `None` if the schema registry is not in use.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Registry;

/// The state of the schema registry on one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryStatus {
    /// Whether the broker has confirmed that it has applied all acknowledged changes.
    pub is_current: bool,
    /// Whether the registry's listener accepts remote clients without authentication, although no
    /// Kafka listener does.
    pub is_exposed: bool,
    /// The number of topics that validate schemas against a subject that does not exist.
    pub topics_without_subject: u32,
    /// The name of the first such topic, if any.
    pub first_topic: String,
}

/// Asks for the broker's part of `drave doctor --bundle`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Report;

/// The text of each file of a [`Report`], by file name.
pub type Files = BTreeMap<String, String>;
