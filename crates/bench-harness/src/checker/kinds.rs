//! Kinds of anomalies. Elle's names of cycles (G1a, G1b, G1c) are in the descriptions.

use serde::{Deserialize, Serialize};

/// Defines [`FindingKind`] from the name, the label and the description of each kind.
macro_rules! finding_kinds {
    ($($(#[$doc:meta])+ $kind:ident, $label:literal: $description:literal;)+) => {
        /// Kinds of anomalies. [`FindingKind::description`] explains each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum FindingKind {
            $($(#[$doc])+ $kind,)+
        }

        impl FindingKind {
            /// All kinds, in the order of the report.
            pub const ALL: [Self; [$($label),+].len()] = [$(Self::$kind),+];

            /// Short name for tables.
            pub fn label(self) -> &'static str {
                match self {
                    $(Self::$kind => $label,)+
                }
            }

            /// One sentence for reports.
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$kind => $description,)+
                }
            }
        }
    };
}

finding_kinds! {
    /// Counts records.
    AcknowledgedAndLost, "acknowledged and lost":
        "Lost write: the record was acknowledged to its producer, but is not in the log.";
    /// Counts records.
    AcknowledgedAtAnotherOffset, "acknowledged at another offset":
        "The record is in the log, but not at the offset that was acknowledged.";
    /// Counts each duplicated record once, regardless of its number of copies.
    Duplicated, "duplicated":
        "A record that was sent once is in the log more than once.";
    /// Counts records that follow a record with a higher sequence number.
    Reordered, "reordered":
        "A record comes after one that the same producer sent later to the same partition.";
    /// Counts offsets.
    Corrupted, "corrupted":
        "A consumer read bytes that no producer sent.";
    /// Counts distinct pairs of offset and record.
    DirtyRead, "dirty read":
        "A consumer read a record that is not at that offset after the last fault.";
    /// Counts records.
    AbortedRead, "aborted read":
        "G1a: a consumer read a record of a transaction that was never committed.";
    /// Counts records.
    IntermediateRead, "intermediate read":
        "G1b: a consumer read a record of an open transaction, before its commit was requested.";
    /// Counts groups of transactions that depend on each other.
    CircularRead, "circular read":
        "G1c: transactions read each other's records in a cycle, so they have no serial order.";
    /// Counts transactions, and polled records whose derived record was committed without their
    /// offset.
    TornTransaction, "torn transaction":
        "Only some of a transaction's records and offset commits took effect.";
    /// Counts records and commits.
    ZombieAccepted, "zombie accepted":
        "The cluster accepted a record or a commit from a producer that should have been fenced.";
    /// Counts the reads whose offset is not higher than the previous offset.
    OffsetsBackwards, "offsets went backwards":
        "A consumer read an offset that is not higher than the previous one.";
    /// Counts skipped offsets.
    RecordsSkipped, "skipped by a consumer":
        "A consumer skipped an offset at which the log has a record.";
    /// Counts polls.
    PollSkip, "poll skip":
        "A group member skipped a record that the group had not processed.";
    /// Counts polls.
    NonMonotonicPoll, "non-monotonic poll":
        "A group member polled records that the group had already processed and committed.";
    /// Counts polls.
    SkipAfterAbort, "skip after an abort":
        "A group skipped the input of an aborted transaction, as if its offsets had been \
         committed.";
    /// Counts transactions.
    OffsetAfterRevocation, "offset committed after revocation":
        "A member of an earlier group generation committed offsets.";
    /// Counts partitions in a generation.
    TwoOwners, "two owners":
        "Two members of a group owned the same partition in the same generation.";
    /// Counts polled records.
    ProcessedTwice, "processed twice":
        "Different transactions derived output records from the same input record.";
    /// Counts polled records.
    NeverProcessed, "never processed":
        "A group committed an offset past an input record that has no output record.";
    /// Counts deliveries of a record to a share group that overlap an earlier one.
    TwoHolders, "two holders":
        "A record was delivered to a share consumer while another member held its acquisition \
         lock.";
    /// Counts deliveries of a record to a share group.
    DeliveredAfterAcceptance, "delivered after its acceptance":
        "A record was redelivered to a share group after the broker had confirmed that it was \
         accepted or rejected.";
    /// Counts deliveries of a record to a share group.
    WrongDeliveryCount, "wrong delivery count":
        "The delivery count of a record decreased, skipped a number, or exceeded its limit.";
    /// Counts records.
    NeverDelivered, "never delivered":
        "A record in the log was never delivered to the share group.";
    /// Counts records.
    NeverSettled, "never settled":
        "A record was not redelivered to the share group, although it was neither accepted nor \
         rejected and had not reached the delivery count limit.";
    /// Counts deliveries of a record to a share group.
    RetriedEarly, "retried early":
        "A record was redelivered to a share group before its backoff ended.";
    /// Counts deliveries of a record to a share group.
    KeyOutOfOrder, "key out of order":
        "A record was delivered before an earlier record of its key was settled.";
    /// Counts deliveries of a record to a share group.
    DeliveredEarly, "delivered early":
        "A scheduled record was delivered before its timestamp.";
    /// Counts records.
    ReadableTooLate, "readable too late":
        "No consumer could read an acknowledged record in time, although no fault was in effect.";
    /// Counts keys.
    DeletedKeyCameBack, "deleted key came back":
        "A compacted log has a value of a key that was deleted later.";
    /// Counts tombstones, for each consumer.
    DeletionMissed, "deletion missed":
        "A consumer of a compacted topic missed a tombstone, although it passed the tombstone's \
         offset within delete.retention.ms.";
    /// Counts offsets, or keys of a compacted topic.
    ReplicasDisagree, "replicas disagree":
        "Replicas of one partition hold different logs.";
    /// Counts failed and missing final reads.
    Unreadable, "unreadable":
        "A partition, or one of its replicas, could not be read after the last fault.";
    /// Counts distinct pairs of partition and record.
    FromNowhere, "appeared from nowhere":
        "A record is in a partition to which it was not sent, or was never sent at all.";
    /// Counts topic names and committed offsets.
    NotLinearizable, "not linearizable":
        "No order of the operations on a topic, or on a committed offset, explains all their \
         results.";
    /// Counts Metadata responses.
    StaleMetadata, "stale metadata":
        "A broker returned metadata that was already outdated when the request was sent.";
    /// Counts topic names and committed offsets.
    Undecided, "undecided":
        "The linearizability check reached its step limit without a result.";
    /// Counts contradictions.
    BrokenHistory, "broken history":
        "The history is inconsistent, which indicates a bug in the benchmark.";
    /// Counts records.
    NotServed, "not served":
        "A replica does not serve an acknowledged record at or above its log start offset.";
    /// Counts records.
    DeletedWithoutCause, "deleted without cause":
        "The log start offset passed a record that neither retention nor DeleteRecords allowed to \
         delete.";
    /// Counts topics, replicas and recoveries from faults.
    Stalled, "stalled":
        "A request, an election or the recovery from a fault failed or did not complete within \
         minutes.";
    /// Counts exits.
    BrokerExited, "broker exited":
        "A broker exited although no fault was injected.";
    /// Counts exceeded bounds.
    Unavailable, "unavailable":
        "A partition with a healthy majority acknowledged no record for longer than the scenario \
         allows.";
    /// Counts exceeded bounds.
    SlowRecovery, "slow recovery":
        "A leader change or a reconnection took longer than the scenario allows, or a rebuild did \
         not finish.";
    /// Counts exceeded bounds.
    HighLatency, "high latency":
        "No record was produced while the latency was measured.";
}
