//! What a broker reports about its metadata and its replicas, for `drave cluster status` and
//! `drave cluster health`.

/// State of one broker's metadata image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataState {
    /// Whether the image has everything that was committed before the broker started.
    pub caught_up: bool,
    /// Time since the broker last knew a controller: 0 if it knows one now, `None` if it has not
    /// known a controller since it started.
    pub age_ms: Option<u64>,
    /// Broker ids of the metadata group's voters.
    pub voters: Vec<u32>,
    /// Why there is no controller; empty if there is a controller.
    pub reason: String,
}

/// One broker's view of the state of the internal groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalGroups {
    /// Number of coordinator groups.
    pub groups: u32,
    /// Number of coordinator groups without a leader.
    pub without_leader: u32,
    /// Number of coordinator groups with out-of-sync replicas.
    pub under_replicated: u32,
    /// The default replication factor of new topics.
    pub default_replicas: u32,
    /// Brokers that get no new replicas, because they were drained or cordoned.
    pub cordoned: Vec<u32>,
    /// The single points of failure, each as one sentence with its remedy.
    pub single_points_of_failure: Vec<String>,
}

/// Counts replicas of partitions and of internal groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// Replicas placed on the broker.
    pub placed: u32,
    /// Number of replicas that are not voters yet, or have no known leader.
    pub catching_up: u32,
}
