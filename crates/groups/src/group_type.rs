//! Kafka's group types.

/// The protocol that the members of a group use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupType {
    /// JoinGroup and SyncGroup, with client-side assignment.
    #[default]
    Classic,
    /// The consumer rebalance protocol (KIP-848).
    Consumer,
    /// A share group (KIP-932).
    Share,
    /// The Kafka Streams rebalance protocol (KIP-1071).
    Streams,
}

impl GroupType {
    /// Name in ListGroups.
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
            GroupType::Streams => "streams",
        }
    }
}
