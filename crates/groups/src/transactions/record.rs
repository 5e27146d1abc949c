//! [`TransactionRecord`]: the persisted state of a transactional id.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Estimated memory of a topic or group besides its name.
const NAME_BYTES: usize = 64;
/// Estimated memory of a partition.
const PARTITION_BYTES: usize = 8;
/// The highest producer epoch, as in Kafka. The next epoch is reserved for markers that fence the
/// producer.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// A producer's id and epoch, as in record batches. A higher epoch fences the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// Producer id from InitProducerId.
    pub id: i64,
    /// Producer epoch from InitProducerId or EndTxn.
    pub epoch: i16,
}

impl Producer {
    /// Whether a producer may have this epoch.
    pub(super) fn is_usable(self) -> bool {
        self.epoch <= EPOCH_MAX
    }

    /// The producer with the next epoch; `None` if the epochs of its id are exhausted.
    pub fn next_epoch(self) -> Option<Producer> {
        Some(self.fencing_epoch()).filter(|next| *next != self && next.is_usable())
    }

    /// Returns the epoch that fences the current epoch. It may be the epoch that is reserved for
    /// markers.
    pub(super) fn fencing_epoch(self) -> Producer {
        Producer {
            epoch: self.epoch.saturating_add(1),
            ..self
        }
    }
}

/// The state of a transactional id. Persisted by position: never reorder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionState {
    /// The producer has not begun a transaction in its current epoch.
    #[default]
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The commit is decided, but markers may be missing.
    PrepareCommit,
    /// The abort is decided, but markers may be missing.
    PrepareAbort,
    /// The last transaction was committed, and all markers are written.
    CompleteCommit,
    /// The last transaction was aborted, and all markers are written.
    CompleteAbort,
    /// Storing this state deletes the transactional id.
    Dead,
}

impl TransactionState {
    /// Every state, in declaration order.
    pub const ALL: [TransactionState; 7] = [
        TransactionState::Empty,
        TransactionState::Ongoing,
        TransactionState::PrepareCommit,
        TransactionState::PrepareAbort,
        TransactionState::CompleteCommit,
        TransactionState::CompleteAbort,
        TransactionState::Dead,
    ];

    /// Kafka's name of the state.
    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Empty => "Empty",
            TransactionState::Ongoing => "Ongoing",
            TransactionState::PrepareCommit => "PrepareCommit",
            TransactionState::PrepareAbort => "PrepareAbort",
            TransactionState::CompleteCommit => "CompleteCommit",
            TransactionState::CompleteAbort => "CompleteAbort",
            TransactionState::Dead => "Dead",
        }
    }
}

/// The partitions and groups that get a marker when a transaction ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    /// Partition indexes by topic name.
    pub partitions: BTreeMap<String, BTreeSet<i32>>,
    /// Consumer groups with offsets in the transaction.
    pub groups: BTreeSet<String>,
}

impl Participants {
    /// Participants that consist of one group and no partitions.
    pub fn of_group(group: &str) -> Participants {
        Participants {
            groups: BTreeSet::from([group.to_owned()]),
            ..Participants::default()
        }
    }

    /// Adds a partition unless it is already a participant.
    pub fn insert_partition(&mut self, topic: &str, partition: i32) {
        match self.partitions.get_mut(topic) {
            Some(known) => known.insert(partition),
            None => {
                let partitions = BTreeSet::from([partition]);
                self.partitions.insert(topic.to_owned(), partitions);
                true
            }
        };
    }

    /// Whether there are neither partitions nor groups.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.groups.is_empty()
    }

    /// Whether every participant in `others` is also in this set.
    pub fn contains(&self, others: &Participants) -> bool {
        let mut partitions = others.partitions.iter();
        others.groups.is_subset(&self.groups)
            && partitions.all(|(topic, requested)| {
                let known = self.partitions.get(topic);
                known.is_some_and(|known| requested.is_subset(known))
            })
    }

    /// Adds the partitions and groups of `others`.
    pub fn extend(&mut self, others: &Participants) {
        self.groups.extend(others.groups.iter().cloned());
        for (topic, partitions) in &others.partitions {
            let known = self.partitions.entry(topic.clone()).or_default();
            known.extend(partitions);
        }
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        let topics = self.partitions.iter();
        let topics = topics
            .map(|(name, partitions)| NAME_BYTES + name.len() + partitions.len() * PARTITION_BYTES);
        let groups = self.groups.iter().map(|group| NAME_BYTES + group.len());
        topics.chain(groups).sum()
    }
}

/// The stored state of one transactional id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRecord {
    /// The previous record's revision plus 1, so that a record derived from an outdated one is
    /// refused.
    pub revision: u64,
    /// State of the current or last transaction.
    pub state: TransactionState,
    /// The current producer. In a prepared transaction, the id and epoch of the markers.
    pub producer: Producer,
    /// The producer id and epoch before the last bump, so that the bump request can be retried.
    pub previous: Option<Producer>,
    /// The producer id after this transaction, if the epochs of the current id are exhausted.
    pub next_producer_id: Option<i64>,
    /// `transaction.timeout.ms`, after which an open transaction is aborted.
    pub timeout_ms: i32,
    /// The participants of the open or prepared transaction.
    pub participants: Participants,
    /// When the last transaction began, ms since 1970.
    pub started_at: Option<i64>,
    /// When this record was created, ms since 1970.
    pub updated_at: i64,
}

impl TransactionRecord {
    /// Returns the revision that is sent to participants. It increases even if recovery from a lost
    /// majority restores an older record, because recovery adds 2^16 to `coordinator_epoch`.
    pub fn public_revision(&self, coordinator_epoch: i32) -> u64 {
        (u64::from(coordinator_epoch.unsigned_abs()) >> 16 << 48) + self.revision
    }

    /// Whether the transaction's outcome is decided, but markers may be missing.
    pub fn is_prepared(&self) -> bool {
        let state = self.state;
        state == TransactionState::PrepareCommit || state == TransactionState::PrepareAbort
    }

    /// Whether the last transaction was committed.
    pub fn is_committed(&self) -> bool {
        let state = self.state;
        state == TransactionState::PrepareCommit || state == TransactionState::CompleteCommit
    }

    /// Whether the last transaction is complete, was committed, and is the one that a participant
    /// has open. The participant has verified it for `producer` at the public `revision`, and has
    /// appended its last record at `active_at`.
    pub fn has_committed(&self, producer: Producer, revision: u64, active_at: Option<i64>) -> bool {
        // A transaction takes at least three revisions, and is verified before its last two.
        let revisions = self.revision.checked_sub(revision & ((1 << 48) - 1));
        let is_recent = revision > 0 && revisions.is_some_and(|it| (2..5).contains(&it));
        // A recovered coordinator may have lost the participant's transaction, which is then newer.
        let is_newer = (revision > 0 && revisions < Some(2)) || active_at > Some(self.updated_at);
        let is_within = self.started_at.is_some_and(|at| active_at > Some(at));
        let is_last = is_recent || (is_within && !is_newer);
        self.state == TransactionState::CompleteCommit
            && (self.previous == Some(producer) || (self.producer == producer && is_last))
    }

    /// The producer id and epoch after this transaction.
    pub fn next_producer(&self) -> Producer {
        match self.next_producer_id {
            Some(id) => Producer { id, epoch: 0 },
            None => self.producer,
        }
    }
}
