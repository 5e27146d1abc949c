//! The isolation level of a reader: `read_uncommitted` or `read_committed`.

/// Kafka's isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All committed entries, up to the high watermark.
    ReadUncommitted,
    /// Up to the last stable offset, with a list of the aborted transactions.
    ReadCommitted,
}

impl Isolation {
    /// Converts the isolation level of a request.
    pub fn of(read_committed: bool) -> Isolation {
        if read_committed {
            Isolation::ReadCommitted
        } else {
            Isolation::ReadUncommitted
        }
    }
}
