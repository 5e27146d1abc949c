//! The topics of the scenario and their workloads.
//!
//! Sizes are fractions of the disk size, and rates are fractions of the total write rate. Live data
//! therefore occupies at most about 50% of a disk, however long the scenario runs. The local parts
//! of the tiered topics add about 4%.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::Ageing;
use super::content::VALUE_BYTES_MAX;

/// The topic whose acknowledgements are shown as availability in the report.
pub(super) const STEADY: &str = "steady";
pub(super) const STEADY_PARTITIONS: u32 = 3;
/// `delete.retention.ms` of all topics.
pub(super) const DELETE_RETENTION_MS: u64 = 20_000;
/// `retention.ms` of the topic that idles.
pub(super) const IDLE_RETENTION_MS: u64 = 3_000;
/// Largest value in a topic that may be compacted, which bounds the size of its live keys.
const COMPACTED_VALUE_BYTES_MAX: u32 = 2_000;

/// `cleanup.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Delete,
    Compact,
    CompactAndDelete,
}

/// The topic configs that allow a broker to delete records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cleanup {
    pub(super) policy: Policy,
    pub(super) retention_ms: Option<u64>,
    pub(super) retention_bytes: Option<u64>,
}

impl Cleanup {
    /// Keeps every record.
    pub(super) const NONE: Cleanup = Cleanup {
        policy: Policy::Delete,
        retention_ms: None,
        retention_bytes: None,
    };

    pub(super) fn configs(self) -> Vec<(&'static str, String)> {
        let limit = |limit: Option<u64>| limit.map_or("-1".to_owned(), |it| it.to_string());
        let policy = match self.policy {
            Policy::Delete => "delete",
            Policy::Compact => "compact",
            Policy::CompactAndDelete => "compact,delete",
        };
        vec![
            ("cleanup.policy", policy.to_owned()),
            ("retention.ms", limit(self.retention_ms)),
            ("retention.bytes", limit(self.retention_bytes)),
        ]
    }
}

/// The local retention of a tiered topic. Records beyond it must still be readable.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalRetention {
    ms: u64,
    bytes: u64,
}

/// The additional behaviour of a topic's writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behaviour {
    /// Only produces.
    Produces,
    /// Occasionally writes a burst of up to this many bytes, and pauses until all records have
    /// expired.
    Idles(u64),
    /// Occasionally writes a burst of up to this many bytes, and sends DeleteRecords.
    Purges(u64),
    /// Produces in transactions, and aborts some of them.
    Transacts,
    /// Sends DeleteRecords after at most this many bytes.
    DeletesRecords(u64),
    /// Deletes the topic and creates another after at most this many bytes.
    DeletesTopic(u64),
    /// Changes `retention.ms` and `retention.bytes` every few seconds.
    ChangesRetention,
    /// Changes `cleanup.policy` every few seconds.
    ChangesPolicy,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) partitions: u32,
    pub(super) cleanup: Cleanup,
    /// The local retention, or `None` if the topic is not tiered.
    pub(super) local_retention: Option<LocalRetention>,
    pub(super) behaviour: Behaviour,
    /// The total write rate of all partitions.
    pub(super) bytes_per_second: u64,
    /// Shortest time between two batches of a partition.
    pub(super) interval_min: Duration,
    pub(super) batch_bytes_max: u32,
    pub(super) value_bytes_max: u32,
}

impl Workload {
    /// Configs of the new topic. Small segments make the cleaner run every few seconds.
    pub(super) fn configs(&self) -> Vec<(&'static str, String)> {
        let mut configs = self.cleanup.configs();
        configs.extend([
            ("delete.retention.ms", DELETE_RETENTION_MS.to_string()),
            ("segment.bytes", (2 << 20).to_string()),
            ("segment.ms", 3_000.to_string()),
            ("file.delete.delay.ms", 0.to_string()),
            ("min.cleanable.dirty.ratio", 0.3.to_string()),
        ]);
        if let Some(local) = self.local_retention {
            configs.extend([
                ("remote.storage.enable", true.to_string()),
                ("local.retention.ms", local.ms.to_string()),
                ("local.retention.bytes", local.bytes.to_string()),
            ]);
        }
        configs
    }

    /// Whether the first records must end up in remote storage only, because nothing deletes them.
    pub(super) fn keeps_remote_records(&self) -> bool {
        self.local_retention.is_some()
            && self.cleanup == Cleanup::NONE
            && matches!(self.behaviour, Behaviour::Produces | Behaviour::Transacts)
    }

    /// Chooses the next configs of a topic whose configs change. `retention.bytes` never exceeds
    /// its first value while the policy includes `delete`.
    pub(super) fn next_cleanup(&self, rng: &mut StdRng) -> Cleanup {
        let policies = [Policy::Delete, Policy::Compact, Policy::CompactAndDelete];
        let times = [None, None, Some(1_000), Some(5_000)];
        let divisor = [1, 1, 4, 64][rng.random_range(0..4)];
        Cleanup {
            policy: match self.behaviour {
                Behaviour::ChangesPolicy => policies[rng.random_range(0..policies.len())],
                _ => self.cleanup.policy,
            },
            retention_ms: times[rng.random_range(0..times.len())],
            retention_bytes: self.cleanup.retention_bytes.map(|bytes| bytes / divisor),
        }
    }
}

pub(super) fn workloads(options: &Ageing) -> Vec<Workload> {
    let disk = |divisor: u64| options.disk_bytes / divisor;
    let rate = |percent: u64| (options.bytes_per_second * percent / 100).max(1);
    let whole_run = |bytes: u64| (bytes / options.duration.as_secs().max(1)).max(1);
    let cleanup = |policy, retention_ms, retention_bytes| Cleanup {
        policy,
        retention_ms,
        retention_bytes,
    };
    let by_size = |bytes| cleanup(Policy::Delete, None, Some(bytes));
    let compacted = cleanup(Policy::Compact, None, None);
    let mixed = |name, partitions, cleanup, behaviour, bytes_per_second| Workload {
        name,
        partitions,
        cleanup,
        local_retention: None,
        behaviour,
        bytes_per_second,
        interval_min: Duration::from_millis(10),
        batch_bytes_max: VALUE_BYTES_MAX,
        value_bytes_max: VALUE_BYTES_MAX,
    };
    let small = |workload: Workload| Workload {
        interval_min: Duration::from_millis(25),
        batch_bytes_max: 2_000,
        ..workload
    };
    let keyed = |workload: Workload| Workload {
        batch_bytes_max: 200_000,
        value_bytes_max: COMPACTED_VALUE_BYTES_MAX,
        ..workload
    };
    let expiry_ms = disk(20) * 1_000 / rate(15);
    use Behaviour::*;
    let mut workloads = vec![
        Workload {
            interval_min: Duration::from_millis(100),
            batch_bytes_max: 1,
            ..mixed(
                STEADY,
                STEADY_PARTITIONS,
                Cleanup::NONE,
                Produces,
                whole_run(disk(20)),
            )
        },
        Workload {
            batch_bytes_max: 100_000,
            ..mixed(
                "kept",
                1,
                Cleanup::NONE,
                Produces,
                whole_run(disk(16)).min(rate(5)),
            )
        },
        mixed("by-size", 2, by_size(disk(40)), Produces, rate(25)),
        mixed(
            "by-time",
            1,
            cleanup(Policy::Delete, Some(expiry_ms), None),
            Produces,
            rate(15),
        ),
        small(mixed(
            "idle",
            1,
            cleanup(Policy::Delete, Some(IDLE_RETENTION_MS), None),
            Idles(disk(16)),
            rate(10),
        )),
        small(mixed(
            "purged",
            1,
            Cleanup::NONE,
            Purges(disk(16)),
            rate(12),
        )),
        mixed(
            "temporary",
            2,
            Cleanup::NONE,
            DeletesTopic(disk(16)),
            rate(15),
        ),
        mixed(
            "reconfigured",
            1,
            by_size(disk(32)),
            ChangesRetention,
            rate(6),
        ),
        mixed("transactional", 2, by_size(disk(100)), Transacts, rate(4)),
        keyed(mixed(
            "transactional-compacted",
            1,
            compacted,
            Transacts,
            rate(2),
        )),
        keyed(mixed("compacted", 1, compacted, Produces, rate(4))),
        keyed(mixed(
            "compacted-trimmed",
            1,
            cleanup(Policy::CompactAndDelete, None, Some(disk(32))),
            DeletesRecords(disk(32)),
            rate(4),
        )),
        keyed(mixed(
            "policy-changed",
            1,
            by_size(disk(50)),
            ChangesPolicy,
            rate(3),
        )),
    ];
    let tiered = |ms, bytes, workload| Workload {
        local_retention: Some(LocalRetention { ms, bytes }),
        ..workload
    };
    if options.remote_storage {
        let kept = Cleanup::NONE;
        let twice_the_disk = whole_run(2 * options.disk_bytes).min(rate(8));
        let half_the_disk = whole_run(disk(2)).min(rate(3));
        let by_both = cleanup(Policy::Delete, Some(60_000), Some(disk(20)));
        workloads.extend([
            tiered(
                30_000,
                disk(128),
                mixed("tiered-kept", 1, kept, Produces, twice_the_disk),
            ),
            tiered(
                2_000,
                disk(256),
                mixed("tiered-transactional", 2, kept, Transacts, half_the_disk),
            ),
            tiered(
                60_000,
                disk(256),
                mixed("tiered-expiring", 2, by_both, Produces, rate(5)),
            ),
            tiered(
                5_000,
                disk(256),
                mixed("tiered-trimmed", 1, kept, DeletesRecords(disk(16)), rate(3)),
            ),
            tiered(
                5_000,
                disk(256),
                mixed("tiered-temporary", 1, kept, DeletesTopic(disk(16)), rate(3)),
            ),
            // Local retention must not exceed the lowest limits of `next_cleanup`.
            tiered(
                1_000,
                disk(16) / 64,
                mixed(
                    "tiered-reconfigured",
                    1,
                    by_size(disk(16)),
                    ChangesRetention,
                    rate(3),
                ),
            ),
        ]);
    }
    workloads
}
