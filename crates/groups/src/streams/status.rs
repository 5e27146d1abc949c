//! The status codes that report a streams group's problems to its members.

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: StatusCode,
    /// Explains it to people.
    pub detail: String,
}

/// Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    /// Only clients of version 1 know it.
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
