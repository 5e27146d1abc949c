//! Types that this crate shares with its users.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::flow::window::Credit;
use crate::planted_bugs;

/// Identifies a Raft replica or a node: a broker, its data directory, and for a reassigned replica
/// the metadata entry that placed it.
///
/// The directory id is created when a data directory is formatted, so a broker that returns with an
/// empty disk is a different node. A replica of a new group has the id of its node. A replica that
/// is placed on a broker later (an *arrival*) gets a new id, because Raft must never see an id
/// return without its votes and entries. No earlier membership names the new id, and it is not
/// bound by votes or acknowledgements under an earlier id.
///
/// openraft copies ids with every vote, message and metrics report. Without padding, an id has 20
/// bytes instead of 32. `directory` can therefore be copied but not borrowed: `{ id.directory }`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[repr(C, packed(4))]
pub struct ReplicaId {
    /// The broker id, which is the only part that is visible to clients.
    pub broker: u32,
    /// Id of the data directory, a random UUID. After an arrival, the upper half is an [`Arrival`].
    pub directory: u128,
}

/// The upper half of a replica's `directory` after an arrival: the 48-bit index of the entry that
/// placed it, followed by bits that mark a version 8 UUID. No directory has such an id.
///
/// Persisted in memberships, votes and placements.
#[derive(Clone, Copy)]
struct Arrival(u64);

impl Arrival {
    const VERSION: u64 = 0x8000;
    const VERSION_MASK: u64 = 0xf000;
    const INDEX_MAX: u64 = u64::MAX >> 16;

    fn at(index: u64) -> Arrival {
        assert!(index <= Arrival::INDEX_MAX, "the index exceeds 48 bits");
        Arrival(index << 16 | Arrival::VERSION)
    }

    fn of(directory: u128) -> Option<Arrival> {
        let upper = (directory >> 64) as u64;
        (upper & Arrival::VERSION_MASK == Arrival::VERSION).then_some(Arrival(upper))
    }

    fn on(self, directory: u128) -> u128 {
        u128::from(self.0) << 64 | u128::from(directory as u64)
    }
}

impl ReplicaId {
    /// The id of the replica that the entry at `index` placed on this node.
    #[must_use]
    pub fn arrived_at(self, index: u64) -> ReplicaId {
        if planted_bugs::REUSE_REPLICA_ID.is_planted() {
            return self;
        }
        ReplicaId {
            broker: self.broker,
            directory: Arrival::at(index).on(self.directory),
        }
    }

    /// Whether the replica was placed on its node after the group was created.
    pub(crate) fn has_arrived(self) -> bool {
        Arrival::of(self.directory).is_some()
    }

    /// Whether the replica is on `node`: the same broker and the same data directory.
    pub fn is_on(self, node: ReplicaId) -> bool {
        self.broker == node.broker && self.directory as u64 == node.directory as u64
    }

    /// Returns the id that replaces this replica when its broker runs on the directory of `node`.
    /// If the broker returns to its former directory, the result is the former id again.
    #[must_use]
    pub fn moved_to(self, node: ReplicaId) -> ReplicaId {
        match Arrival::of(self.directory) {
            _ if self.is_on(node) => self,
            Some(arrival) => ReplicaId {
                broker: node.broker,
                directory: arrival.on(node.directory),
            },
            None => node,
        }
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:08x}", self.broker, (self.directory >> 32) as u32)?;
        match Arrival::of(self.directory) {
            Some(arrival) => write!(f, "@{}", arrival.0 >> 16),
            None => Ok(()),
        }
    }
}

/// Feature levels that a node's binary supports: the formats and commands that it can read, and
/// that a cluster of such nodes may write. The users of this crate define their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// Lowest level.
    pub min: u16,
    /// Highest level.
    pub max: u16,
}

/// A node that sends no feature levels predates them, and supports only the first level.
impl Default for Levels {
    fn default() -> Levels {
        Levels { min: 1, max: 1 }
    }
}

impl Levels {
    /// Whether the feature level is in the supported range.
    pub fn contains(&self, level: u16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

/// A [`crate::Command`] in the form in which openraft replicates it.
#[derive(Clone, Debug)]
pub(crate) struct RawCommand {
    pub(crate) tag: u8,
    /// Clock of the proposer, in ms since 1970.
    pub(crate) stamp: i64,
    pub(crate) payload: Bytes,
    /// Held from the proposal until the entry is durable on the leader.
    pub(crate) credit: Option<Arc<Credit>>,
}

impl fmt::Display for RawCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tag {} {} bytes", self.tag, self.payload.len())
    }
}

/// The leader of a group, as known to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// Raft's term, which is Kafka's leader epoch.
    pub term: u64,
    /// The leader of that term, or its node if the leadership was announced. Compare it with
    /// [`ReplicaId::is_on`].
    pub leader: ReplicaId,
}

/// Why a command was not committed, or may not have been.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This replica does not lead; nothing was appended.
    #[error("not the leader of the group")]
    NotLeader {
        /// The current leader, if known.
        leadership: Option<Leadership>,
    },
    /// No quorum responded in time. The command may still be committed later.
    #[error("timed out waiting for a quorum, the outcome is unknown")]
    Unknown,
    /// The group is closed on this node.
    #[error("the group is closed on this node")]
    Closed,
    /// The command does not fit into a message to another replica; nothing was appended.
    #[error("the command is too large to replicate")]
    TooLarge,
    /// The group has a [`crate::VoterShortage`]; nothing was appended.
    #[error("too few replicas have been rebuilt after a recovery")]
    LacksVoters,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    const NODE: ReplicaId = ReplicaId {
        broker: 2,
        directory: 0x5c2b_71d0_9e1f_4a63_8d42_aa10_7be9_2f04,
    };

    #[test]
    fn an_id_has_no_padding_and_is_ordered_and_encoded_like_its_fields() {
        assert_eq!((size_of::<ReplicaId>(), align_of::<ReplicaId>()), (20, 4));
        let sorted = [(1, 255), (1, 256), (1, 1 << 64), (1, u128::MAX), (256, 0)];
        let ids = sorted.map(|(broker, directory)| ReplicaId { broker, directory });
        assert!(ids.is_sorted_by(|first, second| first < second));
        assert_eq!(codec::encode(1, &ids), codec::encode(1, &sorted));
    }

    #[test]
    fn each_placement_on_the_same_node_gets_a_new_replica_id() {
        let (first, second) = (NODE.arrived_at(300), NODE.arrived_at(301));
        assert_eq!(
            { first.directory },
            0x0000_0000_012c_8000_8d42_aa10_7be9_2f04,
            "persisted"
        );
        assert!(first != second && first != NODE);
        assert!(first.is_on(NODE) && NODE.is_on(NODE) && second.is_on(first));
        let text = [NODE, first].map(|it| it.to_string());
        assert_eq!(text, ["2/8d42aa10", "2/8d42aa10@300"]);
    }

    #[test]
    fn a_replica_regains_its_id_when_its_broker_returns_to_the_former_directory() {
        let other = ReplicaId {
            directory: 0x11b8_0fd2_2d54_4be1_9b7c_03e5_6a1d_c872,
            ..NODE
        };
        for replica in [NODE, NODE.arrived_at(300)] {
            let replaced = replica.moved_to(other);
            assert!(replaced.is_on(other) && !replaced.is_on(NODE));
            assert_eq!(replaced.moved_to(NODE), replica);
            assert_eq!(replica.moved_to(NODE), replica);
        }
    }
}
