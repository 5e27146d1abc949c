//! Kinds of anomalies. Elle's names of cycles (G1a, G1b, G1c) are in the descriptions.

use serde::{Deserialize, Serialize};

/// Kinds of anomalies. [`FindingKind::description`] explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// Counts records.
    AcknowledgedAndLost,
    /// Counts records.
    AcknowledgedAtAnotherOffset,
    /// Counts each duplicated record once, regardless of its number of copies.
    Duplicated,
    /// Counts records that follow a record with a higher sequence number.
    Reordered,
    /// Counts offsets.
    Corrupted,
    /// Counts distinct pairs of offset and record.
    DirtyRead,
    /// Counts records.
    AbortedRead,
    /// Counts records.
    IntermediateRead,
    /// Counts groups of transactions that depend on each other.
    CircularRead,
    /// Counts transactions, and polled records whose derived record was committed without their
    /// offset.
    TornTransaction,
    /// Counts records and commits.
    ZombieAccepted,
    /// Counts the reads whose offset is not higher than the previous offset.
    OffsetsBackwards,
    /// Counts skipped offsets.
    RecordsSkipped,
    /// Counts polls.
    PollSkip,
    /// Counts polls.
    NonMonotonicPoll,
    /// Counts polls.
    SkipAfterAbort,
    /// Counts transactions.
    OffsetAfterRevocation,
    /// Counts partitions in a generation.
    TwoOwners,
    /// Counts polled records.
    ProcessedTwice,
    /// Counts polled records.
    NeverProcessed,
    /// Counts deliveries of a record to a share group that overlap an earlier one.
    TwoHolders,
    /// Counts deliveries of a record to a share group.
    DeliveredAfterAcceptance,
    /// Counts deliveries of a record to a share group.
    WrongDeliveryCount,
    /// Counts records.
    NeverDelivered,
    /// Counts records.
    NeverSettled,
    /// Counts deliveries of a record to a share group.
    RetriedEarly,
    /// Counts deliveries of a record to a share group.
    KeyOutOfOrder,
    /// Counts deliveries of a record to a share group.
    DeliveredEarly,
    /// Counts records.
    ReadableTooLate,
    /// Counts keys.
    DeletedKeyCameBack,
    /// Counts tombstones, for each consumer.
    DeletionMissed,
    /// Counts offsets, or keys of a compacted topic.
    ReplicasDisagree,
    /// Counts failed and missing final reads.
    Unreadable,
    /// Counts distinct pairs of partition and record.
    FromNowhere,
    /// Counts topic names and committed offsets.
    NotLinearizable,
    /// Counts Metadata responses.
    StaleMetadata,
    /// Counts topic names and committed offsets.
    Undecided,
    /// Counts contradictions.
    BrokenHistory,
    /// Counts records.
    NotServed,
    /// Counts records.
    DeletedWithoutCause,
    /// Counts topics, replicas and recoveries from faults.
    Stalled,
    /// Counts exits.
    BrokerExited,
    /// Counts exceeded bounds.
    Unavailable,
    /// Counts exceeded bounds.
    SlowRecovery,
    /// Counts exceeded bounds.
    HighLatency,
}

impl FindingKind {
    /// All kinds, in the order of the report.
    pub const ALL: [Self; 45] = [
        Self::AcknowledgedAndLost,
        Self::AcknowledgedAtAnotherOffset,
        Self::Duplicated,
        Self::Reordered,
        Self::Corrupted,
        Self::DirtyRead,
        Self::AbortedRead,
        Self::IntermediateRead,
        Self::CircularRead,
        Self::TornTransaction,
        Self::ZombieAccepted,
        Self::OffsetsBackwards,
        Self::RecordsSkipped,
        Self::PollSkip,
        Self::NonMonotonicPoll,
        Self::SkipAfterAbort,
        Self::OffsetAfterRevocation,
        Self::TwoOwners,
        Self::ProcessedTwice,
        Self::NeverProcessed,
        Self::TwoHolders,
        Self::DeliveredAfterAcceptance,
        Self::WrongDeliveryCount,
        Self::NeverDelivered,
        Self::NeverSettled,
        Self::RetriedEarly,
        Self::KeyOutOfOrder,
        Self::DeliveredEarly,
        Self::ReadableTooLate,
        Self::DeletedKeyCameBack,
        Self::DeletionMissed,
        Self::ReplicasDisagree,
        Self::Unreadable,
        Self::FromNowhere,
        Self::NotLinearizable,
        Self::StaleMetadata,
        Self::Undecided,
        Self::BrokenHistory,
        Self::NotServed,
        Self::DeletedWithoutCause,
        Self::Stalled,
        Self::BrokerExited,
        Self::Unavailable,
        Self::SlowRecovery,
        Self::HighLatency,
    ];

    /// Short name for tables.
    pub fn label(self) -> &'static str {
        match self {
            Self::AcknowledgedAndLost => "acknowledged and lost",
            Self::AcknowledgedAtAnotherOffset => "acknowledged at another offset",
            Self::Duplicated => "duplicated",
            Self::Reordered => "reordered",
            Self::Corrupted => "corrupted",
            Self::DirtyRead => "dirty read",
            Self::AbortedRead => "aborted read",
            Self::IntermediateRead => "intermediate read",
            Self::CircularRead => "circular read",
            Self::TornTransaction => "torn transaction",
            Self::ZombieAccepted => "zombie accepted",
            Self::OffsetsBackwards => "offsets went backwards",
            Self::RecordsSkipped => "skipped by a consumer",
            Self::PollSkip => "poll skip",
            Self::NonMonotonicPoll => "non-monotonic poll",
            Self::SkipAfterAbort => "skip after an abort",
            Self::OffsetAfterRevocation => "offset committed after revocation",
            Self::TwoOwners => "two owners",
            Self::ProcessedTwice => "processed twice",
            Self::NeverProcessed => "never processed",
            Self::TwoHolders => "two holders",
            Self::DeliveredAfterAcceptance => "delivered after its acceptance",
            Self::WrongDeliveryCount => "wrong delivery count",
            Self::NeverDelivered => "never delivered",
            Self::NeverSettled => "never settled",
            Self::RetriedEarly => "retried early",
            Self::KeyOutOfOrder => "key out of order",
            Self::DeliveredEarly => "delivered early",
            Self::ReadableTooLate => "readable too late",
            Self::DeletedKeyCameBack => "deleted key came back",
            Self::DeletionMissed => "deletion missed",
            Self::ReplicasDisagree => "replicas disagree",
            Self::Unreadable => "unreadable",
            Self::FromNowhere => "appeared from nowhere",
            Self::NotLinearizable => "not linearizable",
            Self::StaleMetadata => "stale metadata",
            Self::Undecided => "undecided",
            Self::BrokenHistory => "broken history",
            Self::NotServed => "not served",
            Self::DeletedWithoutCause => "deleted without cause",
            Self::Stalled => "stalled",
            Self::BrokerExited => "broker exited",
            Self::Unavailable => "unavailable",
            Self::SlowRecovery => "slow recovery",
            Self::HighLatency => "high latency",
        }
    }

    /// One sentence for reports.
    pub fn description(self) -> &'static str {
        match self {
            Self::AcknowledgedAndLost => {
                "Lost write: the record was acknowledged to its producer, but is not in the log."
            }
            Self::AcknowledgedAtAnotherOffset => {
                "The record is in the log, but not at the offset that was acknowledged."
            }
            Self::Duplicated => "A record that was sent once is in the log more than once.",
            Self::Reordered => {
                "A record comes after one that the same producer sent later to the same partition."
            }
            Self::Corrupted => "A consumer read bytes that no producer sent.",
            Self::DirtyRead => {
                "A consumer read a record that is not at that offset after the last fault."
            }
            Self::AbortedRead => {
                "G1a: a consumer read a record of a transaction that was never committed."
            }
            Self::IntermediateRead => {
                "G1b: a consumer read a record of an open transaction, before its commit was \
                 requested."
            }
            Self::CircularRead => {
                "G1c: transactions read each other's records in a cycle, so they have no serial \
                 order."
            }
            Self::TornTransaction => {
                "Only some of a transaction's records and offset commits took effect."
            }
            Self::ZombieAccepted => {
                "The cluster accepted a record or a commit from a producer that should have been \
                 fenced."
            }
            Self::OffsetsBackwards => {
                "A consumer read an offset that is not higher than the previous one."
            }
            Self::RecordsSkipped => "A consumer skipped an offset at which the log has a record.",
            Self::PollSkip => "A group member skipped a record that the group had not processed.",
            Self::NonMonotonicPoll => {
                "A group member polled records that the group had already processed and committed."
            }
            Self::SkipAfterAbort => {
                "A group skipped the input of an aborted transaction, as if its offsets had been \
                 committed."
            }
            Self::OffsetAfterRevocation => {
                "A member of an earlier group generation committed offsets."
            }
            Self::TwoOwners => {
                "Two members of a group owned the same partition in the same generation."
            }
            Self::ProcessedTwice => {
                "Different transactions derived output records from the same input record."
            }
            Self::NeverProcessed => {
                "A group committed an offset past an input record that has no output record."
            }
            Self::TwoHolders => {
                "A record was delivered to a share consumer while another member held its \
                 acquisition lock."
            }
            Self::DeliveredAfterAcceptance => {
                "A record was redelivered to a share group after the broker had confirmed that it \
                 was accepted or rejected."
            }
            Self::WrongDeliveryCount => {
                "The delivery count of a record decreased, skipped a number, or exceeded its \
                 limit."
            }
            Self::NeverDelivered => "A record in the log was never delivered to the share group.",
            Self::NeverSettled => {
                "A record was not redelivered to the share group, although it was neither \
                 accepted nor rejected and had not reached the delivery count limit."
            }
            Self::RetriedEarly => {
                "A record was redelivered to a share group before its backoff ended."
            }
            Self::KeyOutOfOrder => {
                "A record was delivered before an earlier record of its key was settled."
            }
            Self::DeliveredEarly => "A scheduled record was delivered before its timestamp.",
            Self::ReadableTooLate => {
                "No consumer could read an acknowledged record in time, although no fault was in effect."
            }
            Self::DeletedKeyCameBack => {
                "A compacted log has a value of a key that was deleted later."
            }
            Self::DeletionMissed => {
                "A consumer of a compacted topic missed a tombstone, although it passed the \
                 tombstone's offset within delete.retention.ms."
            }
            Self::ReplicasDisagree => "Replicas of one partition hold different logs.",
            Self::Unreadable => {
                "A partition, or one of its replicas, could not be read after the last fault."
            }
            Self::FromNowhere => {
                "A record is in a partition to which it was not sent, or was never sent at all."
            }
            Self::NotLinearizable => {
                "No order of the operations on a topic, or on a committed offset, explains all their results."
            }
            Self::StaleMetadata => {
                "A broker returned metadata that was already outdated when the request was sent."
            }
            Self::Undecided => "The linearizability check reached its step limit without a result.",
            Self::BrokenHistory => {
                "The history is inconsistent, which indicates a bug in the benchmark."
            }
            Self::NotServed => {
                "A replica does not serve an acknowledged record at or above its log start offset."
            }
            Self::DeletedWithoutCause => {
                "The log start offset passed a record that neither retention nor DeleteRecords allowed to delete."
            }
            Self::Stalled => {
                "A request, an election or the recovery from a fault failed or did not complete within minutes."
            }
            Self::BrokerExited => "A broker exited although no fault was injected.",
            Self::Unavailable => {
                "A partition with a healthy majority acknowledged no record for longer than the \
                 scenario allows."
            }
            Self::SlowRecovery => {
                "A leader change or a reconnection took longer than the scenario allows, or a \
                 rebuild did not finish."
            }
            Self::HighLatency => "No record was produced while the latency was measured.",
        }
    }
}
