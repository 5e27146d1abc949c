//! Decides on a partition's leader whether compaction is due, using the same configs as Kafka.

use drave_metadata::state::topic_configs::Compaction;

use crate::replica::compaction::dirty_stats::DirtyStats;
use crate::state::log::position::Position;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// The leader's inputs to the decision, besides its log.
#[derive(Clone, Copy, Debug)]
pub(super) struct DecisionInputs {
    pub configs: Compaction,
    pub now_ms: i64,
    /// Offset below which every transaction has ended.
    pub stable_offset: i64,
    /// The bytes that producers can write before the disk of a replica is nearly full.
    pub spare_bytes: u64,
}

/// Measures the records that no permit covers, and returns their end if a permit is due. Blocks.
pub(super) fn due_end<R: RaftLog>(
    log: &PartitionLog<R>,
    inputs: &DecisionInputs,
) -> Result<(DirtyStats, Option<Position>), ReadError> {
    let DecisionInputs {
        configs,
        now_ms,
        stable_offset,
        spare_bytes,
    } = *inputs;
    let start = log.uncompacted_start()?;
    let mut limit = stable_offset;
    if configs.lag_ms_min > 0 {
        let before = now_ms.saturating_sub(configs.lag_ms_min);
        limit = limit.min(log.end_of_cleanable(before)?);
    }
    let mut dirty_stats = DirtyStats {
        compacted_bytes: log.prefix_bytes(),
        permitted_bytes: log.permitted_bytes()?,
        ..DirtyStats::default()
    };
    let end = log.end_before(limit)?;
    if end.base_offset <= start.base_offset {
        return Ok((dirty_stats, None));
    }
    let Some(appended_at) = log.appended_at(start)? else {
        return Ok((dirty_stats, None));
    };
    dirty_stats.uncompacted_bytes = log.bytes_between(start, end)?;
    dirty_stats.age_ms = now_ms.saturating_sub(appended_at);
    let is_due = dirty_stats.is_due(&configs) || dirty_stats.is_due_early(spare_bytes);
    Ok((dirty_stats, is_due.then_some(end)))
}
