//! The status codes that report a streams group's problems to its members.

/// A condition of a streams group, reported in heartbeat responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The type of condition.
    pub code: StatusCode,
    /// Human-readable description.
    pub detail: String,
}

/// Status codes, numbered as in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum StatusCode {
    /// The member's topology epoch is behind the group's.
    StaleTopology = 0,
    /// Source topics of the topology do not exist.
    MissingSourceTopics = 1,
    /// The partition counts of the topics don't fit the topology.
    IncorrectlyPartitionedTopics = 2,
    /// Internal topics have not been created yet.
    MissingInternalTopics = 3,
    /// A member has requested a shutdown of the application.
    ShutdownApplication = 4,
    /// The group waits for more members before it assigns tasks.
    AssignmentDelayed = 5,
    /// The member lacks required client tags. Only clients of version 1 support this code.
    MissingClientTags = 6,
}

impl Status {
    pub(crate) fn new(code: StatusCode, detail: impl Into<String>) -> Status {
        Status {
            code,
            detail: detail.into(),
        }
    }
}
