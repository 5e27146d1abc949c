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
//! A broker runs only at the [`BASELINE`] or above ([`crate::controller::baseline`]). The lower
//! levels in this file select the rules with which the state machine replays old logs. The
//! changelog lists what each level has added.

use drave_raft::Levels;
use serde::{Deserialize, Serialize};

/// The levels whose data this version reads. A new level requires a new minor version.
pub const KNOWN: Levels = Levels { min: 1, max: 16 };
/// The lowest level at which this version runs: that of the previous release.
pub const BASELINE: FeatureLevel = FeatureLevel(15);
/// The levels at which this version can share a cluster with other brokers.
pub const SUPPORTED: Levels = Levels {
    min: BASELINE.0,
    max: KNOWN.max,
};

/// From this level on, a reassigned replica gets a new id ([`drave_raft::ReplicaId::arrived_at`]).
pub(crate) const ARRIVALS: FeatureLevel = FeatureLevel(7);
/// From this level on, the metadata has the state of each mirrored partition, and ACL owners.
pub(crate) const MIRROR_COPIES: FeatureLevel = FeatureLevel(11);
/// From this level on, a restore of the cluster changes the history of the schema registry.
pub(crate) const SCHEMA_REGISTRY: FeatureLevel = FeatureLevel(12);
/// From this level on, the registry skips ids whenever a mirror stops copying schemas.
pub(crate) const MIRROR_CUTOVERS: FeatureLevel = FeatureLevel(13);
/// From this level on, the metadata knows which reassignments a rebalance has started.
pub(crate) const PLANNED_MOVES: FeatureLevel = FeatureLevel(13);
/// The topics that were created at this level can have an implied erasure lag below 1 day.
pub(crate) const ERASURE: FeatureLevel = FeatureLevel(14);
/// From this level on, every broker has a [generation](drave_storage::generation).
pub const GENERATIONS: FeatureLevel = FeatureLevel(14);
/// From this level on, the metadata has the account of each mirror.
pub(crate) const ACCOUNTS: FeatureLevel = FeatureLevel(14);
/// From this level on, a finished restore holds retention.
pub(crate) const RETENTION_HOLDS: FeatureLevel = FeatureLevel(14);
/// From this level on, a new topic's implied erasure lag is at least 1 day.
pub(crate) const ERASURE_LAG_FLOOR: FeatureLevel = FeatureLevel(15);
/// From this level on, each replica compacts by itself, in pieces.
pub const LOCAL_COMPACTION: FeatureLevel = FeatureLevel(16);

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
    const RELEASES: [(u16, u16, u16); 7] = [
        (0, 2, 10),
        (0, 3, 11),
        (0, 4, 12),
        (0, 5, 13),
        (0, 6, 14),
        (0, 7, 15),
        (0, 8, 16),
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
