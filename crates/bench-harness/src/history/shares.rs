//! The history of a share group: the records delivered to its members, and the results of their
//! acknowledgements.

use serde::{Deserialize, Serialize};

use super::Seen;

/// Everything that the members of a share group saw. All of them read the whole topic from its beginning, with
/// `share.isolation.level=read_committed`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shares {
    /// `share.delivery.count.limit`; 0: there was no share group.
    pub deliveries_max: u16,
    /// Whether the members had time to settle all records after the last fault was repaired.
    pub had_time: bool,
    /// Ordered by `arrived_us`.
    pub deliveries: Vec<Delivery>,
    /// Fetches without a response.
    pub lost_fetches: Vec<LostFetch>,
}

impl Shares {
    /// Adds what another member saw.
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

/// Records of one partition that a member was given in one response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// Number of the member.
    pub member: u32,
    /// Partition index.
    pub partition: u32,
    /// Epoch in which the broker led the partition, if that was the same before the request and after the response: only
    /// the leader knows who has which records.
    pub leader_epoch: Option<i32>,
    /// When the request was sent.
    pub sent_us: u64,
    /// When the response arrived.
    pub arrived_us: u64,
    /// How long the records are locked for the member.
    pub lock_us: u64,
    /// In order of their offsets.
    pub records: Vec<SharedRecord>,
    /// `None`: the member crashed or left without a word about them.
    pub acknowledgement: Option<Acknowledgement>,
}

/// A record, and what the member did with it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SharedRecord {
    /// The record.
    pub seen: Seen,
    /// How often it was delivered according to the broker, this time included.
    pub delivery_count: u16,
    /// What the acknowledgement says of it.
    pub treatment: Treatment,
}

/// What a member does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Treatment {
    /// It is never to come again.
    Accepted,
    /// It is to come again.
    Released,
    /// As [`Treatment::Accepted`].
    Rejected,
}

/// The request that acknowledges all records of a delivery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// When it was sent.
    pub sent_us: u64,
    /// When the member knew the outcome.
    pub answered_us: u64,
    /// What it was told.
    pub outcome: Acknowledged,
}

/// Result of an acknowledgement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acknowledged {
    /// The broker has taken it.
    Done,
    /// It has no effect: the member did not have the records any more.
    Refused,
    /// It may have taken effect or not.
    Unknown {
        /// Error of the client.
        error: String,
    },
}

/// A fetch without a response that can be read. The broker may have counted a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostFetch {
    /// Partition indexes.
    pub partitions: Vec<u32>,
    /// When the request was sent.
    pub sent_us: u64,
}
