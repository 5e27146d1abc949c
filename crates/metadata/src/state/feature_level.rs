//! Feature levels: the commands and formats that every broker of the cluster can read.
//!
//! A newer binary must not write anything that the other brokers can't read. Each binary supports a
//! range of levels and sends it in the peer handshake. The metadata image has the cluster's level,
//! and a command or format is written only once the cluster has reached the level that introduced
//! it. A new cluster starts at the highest level that all of its brokers support.
//!
//! To upgrade, an operator does a rolling restart with the new binary and then raises the level
//! with `drave cluster upgrade finalize`. A rollback is possible until then; raising the level
//! can't be undone.
//!
//! | level | adds |
//! | --- | --- |
//! | 1 | everything that predates feature levels |
//! | 2 | the command that raises the level; one checkpoint part per group in coordinators |
//! | 3 | transactions; compaction |
//! | 4 | consumer groups with broker-side assignment (KIP-848) |
//! | 5 | partition reassignment; share groups; streams groups |
//! | 6 | dead-letter queues of share groups (KIP-1191) |
//! | 7 | a new replica id for each reassignment to a broker; log entries that mark records as held back for `min.insync.replicas`; ACLs; broker listeners; delegation tokens; roles and tenants; the cluster's secret |
//! | 8 | expiry of the offsets of unsubscribed topics; partial compaction rounds; packs in the data directory |
//! | 9 | mirrors, and imported batches in partitions |
//! | 10 | tiered storage, backup and restore |
//! | 11 | disabled group protocols; markers that name their transaction; shared topic lists, assignment epochs, downgrades and per-commit retention in groups; repacking and repair of remote objects; tickets, initial partition counts and disabled lock renewal in share groups; durable stops, resyncs, armed promotions, ACL owners and named secrets of mirrors; catalogs of version 2; the gaps of a restore |
//! | 12 | conditional append; the schema registry, schema validation and the mirroring of schemas |
//! | 13 | planned reassignments that name their premises; catalogs of version 4; snapshots of group offsets; mirrors that follow group offsets after a promotion, and skip schema ids; retained schema versions and `validateNewSchemas` |
//! | 14 | the level in the identity of each data directory; recoveries that fence unknown directories; paused groups; retention holds; the count of expired records of share groups; the accounts of restores and mirrors |
//! | 15 | compaction rounds that are limited by their distinct keys, or restart after a lost entry; an implied erasure lag of at least 1 day; forced promotions that raise copied offsets; the mark on offsets of transactions that name no member; forward resets and the count of discarded records in share groups; HTTP cursors that follow the log start offset |

use drave_raft::Levels;
use serde::{Deserialize, Serialize};

/// The levels that this version supports. A new level requires a new minor version.
pub const KNOWN: Levels = Levels { min: 1, max: 15 };
/// The lowest level at which this version runs. Data of lower levels is only replayed.
pub const BASELINE: FeatureLevel = FeatureLevel(15);
/// The levels at which this version can share a cluster with other brokers.
pub const SUPPORTED: Levels = Levels {
    min: BASELINE.0,
    max: KNOWN.max,
};
/// The level that enables transactions.
pub const TRANSACTIONS: FeatureLevel = FeatureLevel(3);
/// The level that enables log compaction.
pub const COMPACTION: FeatureLevel = FeatureLevel(3);
/// The level that enables the consumer rebalance protocol.
pub const CONSUMER_PROTOCOL: FeatureLevel = FeatureLevel(4);
/// From this level on, groups store shared topic lists, the assignment epoch of each partition and
/// the retention time of an offset commit. A non-empty group can also be downgraded to the classic
/// protocol.
pub const GROUP_DETAILS: FeatureLevel = FeatureLevel(11);
/// The level that enables reassignments.
pub(crate) const MOVES: FeatureLevel = FeatureLevel(5);
/// From this level on, a reassigned replica gets a new id ([`drave_raft::ReplicaId::arrived_at`]).
/// Below it, this version moves no replica to another broker, because the replica could return
/// under its old id.
pub const ARRIVALS: FeatureLevel = FeatureLevel(7);
/// From this level on, a partition's log marks the records that its leaders hold above the high
/// watermark.
pub const HELD_RECORD_ENTRIES: FeatureLevel = FeatureLevel(7);
/// Brokers that support this level receive the Raft group ids of a transaction's partitions.
pub const VERIFIED_GROUP_IDS: FeatureLevel = FeatureLevel(8);
/// The level that enables ACLs.
pub const ACLS: FeatureLevel = FeatureLevel(7);
/// The level that enables delegation tokens.
pub const TOKENS: FeatureLevel = FeatureLevel(7);
/// From this level on the cluster has a secret.
pub(crate) const SECRET: FeatureLevel = FeatureLevel(7);
/// The level that enables roles.
pub const ROLES: FeatureLevel = FeatureLevel(7);
/// From this level on brokers register all their listeners for clients.
pub const LISTENERS: FeatureLevel = FeatureLevel(7);
/// The level that enables share groups.
pub const SHARE_GROUPS: FeatureLevel = FeatureLevel(5);
/// From this level on share groups have dead-letter queues.
pub const DEAD_LETTERS: FeatureLevel = FeatureLevel(6);
/// From this level on a share group reads an added partition from its beginning.
pub const SHARE_ADDED_PARTITIONS: FeatureLevel = FeatureLevel(11);
/// From this level on a change to a share group's offsets needs a ticket from the partition leader.
pub const SHARE_TICKETS: FeatureLevel = FeatureLevel(11);
/// From this level on a share group can disable the renewal of locks.
pub(crate) const SHARE_RENEWAL_SWITCH: FeatureLevel = FeatureLevel(11);
/// The level that enables streams groups.
pub const STREAMS_GROUPS: FeatureLevel = FeatureLevel(5);
/// From this level on, a compaction round may rewrite only a part of the log range that it reads.
pub const PARTIAL_ROUNDS: FeatureLevel = FeatureLevel(8);
/// From this level on, a group's offsets of unsubscribed topics expire.
pub const UNSUBSCRIBED_EXPIRY: FeatureLevel = FeatureLevel(8);
/// From this level on brokers write packs, and earlier releases cannot open their data directories.
pub const PACKS: FeatureLevel = FeatureLevel(8);
/// From this level on group protocols can be disabled.
pub const PROTOCOL_SWITCHES: FeatureLevel = FeatureLevel(11);
/// From this level on a streams group can set its acceptable recovery lag.
pub(crate) const RECOVERY_LAG: FeatureLevel = FeatureLevel(11);
/// From this level on a share group can have a retry backoff, key order and scheduled delivery.
pub(crate) const SHARE_QUEUES: FeatureLevel = FeatureLevel(14);
/// From this level on a group can be paused.
pub const PAUSED_GROUPS: FeatureLevel = FeatureLevel(14);
/// The level that enables mirrors.
pub const MIRRORS: FeatureLevel = FeatureLevel(9);
/// From this level on, the metadata has the state of each mirrored partition, and ACL owners.
pub const MIRROR_COPIES: FeatureLevel = FeatureLevel(11);
/// From this level on, a mirror copies group offsets of promoted topics, and the registry skips ids
/// whenever a mirror stops copying schemas.
pub const MIRROR_CUTOVERS: FeatureLevel = FeatureLevel(13);
/// From this level on catalogs have version 2, and a restore records its gaps.
pub const CONSISTENT_BACKUPS: FeatureLevel = FeatureLevel(11);
/// From this level on catalogs have version 4, which identifies the log of each partition.
pub const LOG_IDENTITIES: FeatureLevel = FeatureLevel(13);
/// From this level on, a backup reads the group offsets from snapshots, while commits continue.
pub const OFFSET_SNAPSHOTS: FeatureLevel = FeatureLevel(13);
/// From this level on brokers use remote storage.
pub const REMOTE_STORAGE: FeatureLevel = FeatureLevel(10);
/// From this level on, a retried request is applied once, and commands can be conditional.
pub(crate) const REQUESTS_ONCE: FeatureLevel = FeatureLevel(11);
/// From this level on, the controller makes leaders repack sparse objects and replace missing ones.
pub const REMOTE_MAINTENANCE: FeatureLevel = FeatureLevel(11);
/// From this level on, a transaction marker identifies the transaction that it ends.
pub const NAMED_MARKERS: FeatureLevel = FeatureLevel(11);
/// From this level on, a partition can append a batch on condition of its offset.
pub const CONDITIONAL_APPEND: FeatureLevel = FeatureLevel(12);
/// The level that enables the schema registry and schema validation.
pub const SCHEMA_REGISTRY: FeatureLevel = FeatureLevel(12);
/// From this level on, the registry retains hard-deleted versions that schemas refer to, and has
/// the config `validateNewSchemas`.
pub const RETAINED_SCHEMAS: FeatureLevel = FeatureLevel(13);
/// From this level on, the state machine checks the premises of a planned reassignment.
pub(crate) const PLANNED_MOVES: FeatureLevel = FeatureLevel(13);
/// Brokers that support this level rewind committed offsets after `drave recover`.
pub const RECOVERY_SERVICES: FeatureLevel = FeatureLevel(13);
/// From this level on, every broker erases deleted records, so the lag can be configured.
pub const ERASURE: FeatureLevel = FeatureLevel(14);
/// From this level on, each data directory stores the level, and earlier releases refuse to open it.
pub const STORED_LEVEL: FeatureLevel = FeatureLevel(14);
/// From this level on, every broker has a [generation](drave_storage::generation).
pub const GENERATIONS: FeatureLevel = FeatureLevel(14);
/// From this level on, the metadata has the account of each restore and mirror, and the cluster id
/// of each mirror's source.
pub const ACCOUNTS: FeatureLevel = FeatureLevel(14);
/// From this level on, groups and finished restores can hold retention, and partitions count the
/// records that expire unread.
pub const RETENTION_HOLDS: FeatureLevel = FeatureLevel(14);
/// From this level on, a compaction round can have more records than its key map has slots. Earlier
/// versions allocate a slot for each record.
pub const ROUNDS_BY_KEYS: FeatureLevel = FeatureLevel(15);
/// From this level on, a compaction round restarts after the deletion of a lost entry.
pub const RESTARTED_ROUNDS: FeatureLevel = FeatureLevel(15);
/// From this level on, a new topic's implied erasure lag is at least 1 day.
pub const ERASURE_LAG_FLOOR: FeatureLevel = FeatureLevel(15);
/// From this level on, a forced promotion raises copied group offsets to the log start offset.
pub const RAISED_OFFSETS: FeatureLevel = FeatureLevel(15);
/// From this level on, share groups count discarded records, and a forward reset keeps their state.
pub const SHARE_ACCOUNTING: FeatureLevel = FeatureLevel(15);
/// From this level on, a cursor of HTTP consume can follow the log start offset.
pub const BEGINNING_CURSORS: FeatureLevel = FeatureLevel(15);
/// Name of the level in Kafka's ApiVersions and UpdateFeatures.
pub const FEATURE: &str = "drave.version";

/// A cluster's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl Default for FeatureLevel {
    fn default() -> FeatureLevel {
        FeatureLevel(KNOWN.min)
    }
}

#[cfg(test)]
mod tests {
    use super::KNOWN;

    /// The major version, minor version and highest feature level of each release. Never change
    /// existing rows.
    const RELEASES: [(u16, u16, u16); 6] = [
        (0, 2, 10),
        (0, 3, 11),
        (0, 4, 12),
        (0, 5, 13),
        (0, 6, 14),
        (0, 7, 15),
    ];

    #[test]
    fn a_new_feature_level_requires_a_new_minor_version() {
        let major: u16 = env!("CARGO_PKG_VERSION_MAJOR").parse().expect("a number");
        let minor: u16 = env!("CARGO_PKG_VERSION_MINOR").parse().expect("a number");
        assert_eq!(
            RELEASES.last(),
            Some(&(major, minor, KNOWN.max)),
            "raise the minor version in Cargo.toml, and append a row to RELEASES"
        );
        assert!(
            RELEASES.is_sorted_by(|old, new| (old.0, old.1) < (new.0, new.1) && old.2 <= new.2)
        );
    }
}
