//! Decides on a partition's leader whether to start a compaction round, using the same configs as
//! Kafka.

use drave_metadata::state::topic_configs::Compaction;

use crate::replica::compaction::dirty_stats::DirtyStats;
use crate::replica::compaction::space::{Allowance, Space, on_disk};
use crate::state::compaction::round::Order;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// The leader's inputs to the decision, besides its log.
#[derive(Clone, Copy, Debug)]
pub(super) struct DecisionInputs {
    pub configs: Compaction,
    pub now_ms: i64,
    /// Offset below which every transaction has ended.
    pub stable_offset: i64,
    /// The disk is nearly full.
    pub is_space_low: bool,
}

/// Measures the dirty part of the log, and returns a round for all of it if one is due. Blocks.
pub(super) fn next_order<R: RaftLog>(
    log: &PartitionLog<R>,
    inputs: &DecisionInputs,
) -> Result<(DirtyStats, Option<Order>), ReadError> {
    let DecisionInputs {
        configs,
        now_ms,
        stable_offset,
        is_space_low,
    } = *inputs;
    let prefix = log.prefix();
    let start = log.uncompacted_start()?;
    let mut limit = stable_offset;
    if configs.lag_ms_min > 0 {
        let before = now_ms.saturating_sub(configs.lag_ms_min);
        limit = limit.min(log.end_of_cleanable(before)?);
    }
    let mut dirty_stats = DirtyStats {
        compacted_bytes: log.prefix_bytes(),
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
    let is_due =
        dirty_stats.is_due(&configs) || (is_space_low && dirty_stats.is_due_early(&configs));
    let order = is_due.then(|| Order {
        round: prefix.round + 1,
        end,
        now_ms,
        delete_horizon: now_ms.saturating_add(configs.delete_retention_ms),
        keys_end: None,
    });
    Ok((dirty_stats, order))
}

/// Checks that a round which reads `input_bytes` and retains `left_bytes` is worth its disk space.
/// Only a round that frees much of its input may use the space that producers need.
pub(super) fn check_space(
    space: &dyn Space,
    input_bytes: u64,
    left_bytes: u64,
) -> Result<(), ReadError> {
    let bytes = on_disk(left_bytes);
    if bytes > input_bytes && !space.can_spare(bytes) {
        return Err(ReadError::NoSpace { bytes });
    }
    Allowance::reserve(space, left_bytes).map(drop)
}
