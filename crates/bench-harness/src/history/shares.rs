//! The history of a share group: the records delivered to its members, and the results of their
//! acknowledgements.

use serde::{Deserialize, Serialize};

use super::Seen;

/// The observations of all members of a share group. They read the whole topic from its beginning,
/// with `share.isolation.level=read_committed`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shares {
    /// `share.delivery.count.limit`; 0: there was no share group.
    pub deliveries_max: u16,
    /// Whether the members had time to finish all records after the last fault was repaired.
    pub had_time: bool,
    /// Whether the cluster may be Kafka, which does not promise exact delivery counts (KIP-932).
    #[serde(default)]
    pub has_approximate_counts: bool,
    /// Ordered by `arrived_us`.
    pub deliveries: Vec<Delivery>,
    /// Fetches without a response.
    pub lost_fetches: Vec<LostFetch>,
}

impl Shares {
    /// Adds the observations of another member.
    pub fn append(&mut self, mut other: Shares) {
        self.deliveries.append(&mut other.deliveries);
        self.lost_fetches.append(&mut other.lost_fetches);
    }

    /// Sorts everything by time.
    pub fn sort(&mut self) {
        self.deliveries.sort_by_key(|it| it.arrived_us);
        self.lost_fetches.sort_by_key(|it| it.sent_us);
    }
}

/// The records of one partition that a member received in one response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// Number of the member.
    pub member: u32,
    /// Partition index.
    pub partition: u32,
    /// The partition's leader epoch, if it was the same before the request and after the response.
    /// Only the leader knows the acquisition locks.
    pub leader_epoch: Option<i32>,
    /// When the request was sent.
    pub sent_us: u64,
    /// When the response arrived.
    pub arrived_us: u64,
    /// How long the records are locked for the member.
    pub lock_us: u64,
    /// The records, in offset order.
    pub records: Vec<SharedRecord>,
    /// `None` if the member crashed or left without acknowledging the records.
    pub acknowledgement: Option<Acknowledgement>,
}

/// A delivered record and its acknowledgement type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SharedRecord {
    /// The record.
    pub seen: Seen,
    /// The delivery count that the broker reported, including this delivery.
    pub delivery_count: u16,
    /// The acknowledgement type.
    pub treatment: DeliveryAction,
}

/// The acknowledgement type that a member chooses for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeliveryAction {
    /// The record must not be delivered again.
    Accepted,
    /// The record must be delivered again.
    Released,
    /// The record must not be delivered again, as with [`DeliveryAction::Accepted`].
    Rejected,
}

/// The request that acknowledges all records of a delivery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// When the request was sent.
    pub sent_us: u64,
    /// When the member knew the outcome.
    pub answered_us: u64,
    /// The result of the request.
    pub outcome: Acknowledged,
}

/// Result of an acknowledgement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acknowledged {
    /// The broker applied the acknowledgement.
    Done,
    /// The acknowledgement had no effect, because the member no longer held the records.
    Refused,
    /// The acknowledgement may or may not have taken effect.
    Unknown {
        /// Error of the client.
        error: String,
    },
}

/// A fetch without a readable response. The broker may have counted a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostFetch {
    /// Partition indexes.
    pub partitions: Vec<u32>,
    /// When the request was sent.
    pub sent_us: u64,
}
