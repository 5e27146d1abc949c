//! [`DirtyStats`]: measures the uncompacted part of a log, and decides whether compaction is due.
//!
//! Kafka never compacts the active segment, so new records wait until the segment rolls by size or
//! age. drave's partitions have no segments, but emulate that wait with `segment.bytes` and
//! `segment.ms`. The two are capped at 16 MiB and 10 minutes, far below Kafka's defaults.

use drave_metadata::state::topic_configs::Compaction;

use crate::limits::{DIRTY_BYTES_EARLY, DIRTY_BYTES_ENOUGH};

/// A log with few dirty bytes is compacted once its oldest dirty record has this age, even if
/// `segment.ms` is greater.
const DIRTY_AGE_MS_MAX: i64 = 10 * 60 * 1000;
/// Even on a full disk, a pass is not worth reading the log if less than 1/N of it is dirty.
const EARLY_FRACTION: u64 = 100;

/// Measurements of a log by its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DirtyStats {
    pub compacted_bytes: u64,
    /// Bytes that a permit covers, and the leader has yet to compact.
    pub permitted_bytes: u64,
    /// Bytes that are eligible for the next permit.
    pub uncompacted_bytes: u64,
    /// Age of the oldest uncompacted record.
    pub age_ms: i64,
}

impl DirtyStats {
    /// The dirty ratio of the log, in millionths.
    pub(crate) fn total_millionths(&self) -> u32 {
        self.millionths_of(self.permitted_bytes + self.uncompacted_bytes)
    }

    fn millionths_of(&self, dirty_bytes: u64) -> u32 {
        let all = u128::from(self.compacted_bytes) + u128::from(dirty_bytes);
        (u128::from(dirty_bytes) * 1_000_000 / all.max(1)) as u32
    }

    pub(crate) fn is_due(&self, configs: &Compaction) -> bool {
        let is_enough = self.uncompacted_bytes >= configs.segment_bytes.min(DIRTY_BYTES_ENOUGH)
            || self.age_ms >= configs.segment_ms.min(DIRTY_AGE_MS_MAX);
        // The permitted bytes do not count, because the other replicas may have compacted them.
        let millionths = self.millionths_of(self.uncompacted_bytes);
        self.age_ms > configs.lag_ms_max
            || (is_enough && u64::from(millionths) > configs.dirty_millionths_min)
    }

    /// Whether the dirty bytes have outgrown the `spare_bytes` of a disk. The disk could then fill
    /// before the log reaches its dirty ratio.
    pub(crate) fn is_due_early(&self, spare_bytes: u64) -> bool {
        let worthwhile = DIRTY_BYTES_EARLY.max(self.compacted_bytes / EARLY_FRACTION);
        self.uncompacted_bytes >= spare_bytes.max(worthwhile)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGS: Compaction = Compaction {
        dirty_millionths_min: 500_000,
        lag_ms_min: 0,
        lag_ms_max: i64::MAX,
        delete_retention_ms: 5,
        segment_bytes: 1 << 30,
        segment_ms: 7 * 24 * 3600 * 1000,
    };

    #[test]
    fn compaction_is_due_at_the_dirty_ratio_or_the_maximum_compaction_lag() {
        let is_due = |compacted_mib: u64, uncompacted_mib: u64, age_ms, configs| {
            let dirty_stats = DirtyStats {
                compacted_bytes: compacted_mib << 20,
                uncompacted_bytes: uncompacted_mib << 20,
                age_ms,
                ..DirtyStats::default()
            };
            dirty_stats.is_due(&configs)
        };
        assert!(is_due(10, 16, 0, CONFIGS));
        assert!(!is_due(16, 16, 0, CONFIGS), "the ratio must exceed 50%");
        assert!(!is_due(1, 15, DIRTY_AGE_MS_MAX - 1, CONFIGS));
        assert!(is_due(1, 15, DIRTY_AGE_MS_MAX, CONFIGS));
        let impatient = Compaction {
            lag_ms_max: 1_000,
            ..CONFIGS
        };
        assert!(!is_due(100, 1, 1_000, impatient));
        assert!(is_due(100, 1, 1_001, impatient));
    }

    #[test]
    fn compaction_is_due_early_once_the_dirty_bytes_exceed_the_spare_space() {
        let is_due_early = |compacted, dirty, spare| {
            let dirty_stats = DirtyStats {
                compacted_bytes: compacted * DIRTY_BYTES_EARLY,
                uncompacted_bytes: dirty * DIRTY_BYTES_EARLY,
                ..DirtyStats::default()
            };
            assert!(!dirty_stats.is_due(&CONFIGS));
            dirty_stats.is_due_early(spare * DIRTY_BYTES_EARLY)
        };
        assert!(is_due_early(100, 10, 10) && !is_due_early(100, 10, 11));
        assert!(is_due_early(0, 1, 0) && !is_due_early(0, 0, 0));
        assert!(is_due_early(500, 5, 0) && !is_due_early(500, 4, 0));
    }

    #[test]
    fn a_log_with_small_segments_is_compacted_sooner() {
        let is_due = |uncompacted_bytes, age_ms, configs| {
            let dirty_stats = DirtyStats {
                compacted_bytes: 1,
                uncompacted_bytes,
                age_ms,
                ..DirtyStats::default()
            };
            dirty_stats.is_due(&configs)
        };
        let short = Compaction {
            segment_ms: 100,
            ..CONFIGS
        };
        assert!(!is_due(50, 99, short) && is_due(50, 100, short));
        let small = Compaction {
            segment_bytes: 50,
            ..CONFIGS
        };
        assert!(!is_due(49, 0, small) && is_due(50, 0, small));
        assert!(!is_due(1, 100, short), "the ratio must exceed 50%");
    }
}
