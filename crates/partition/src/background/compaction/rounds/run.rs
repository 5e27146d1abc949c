//! Runs the rounds that the leader has ordered.

use std::ops::ControlFlow;
use std::sync::Arc;

use drave_protocol::batches::Batch;
use drave_storage::{RunRecord, SharedLog, Write};

use super::copy::copy_from;
use super::digest::Digest;
use crate::background::compaction::background;
use crate::background::compaction::catch_up::other_brokers;
use crate::background::compaction::cleaner::{Cleaner, Rules};
use crate::background::compaction::dirty_keys::DirtyKeys;
use crate::background::compaction::input::{InputBatch, visit_log, visit_piece};
use crate::background::compaction::mode::is_in_pieces;
use crate::background::compaction::worker::Worker;
use crate::limits::{ROUND_POINTS_MAX, SECTION_BYTES_MIN};
use crate::replica::Partition;
use crate::replica::compaction::space::{Allowance, Space};
use crate::replica::compaction::throttle::{CompactionTotals, Meter};
use crate::requests::Partitions;
use crate::state::compaction::permit::{Expired, Permit};
use crate::state::compaction::round::Round;
use crate::state::log::position::Offset;
use crate::state::log::prefix_store::{delete_run, write_durably};
use crate::state::log::raft_log::RaftLog;
use crate::state::log::round_prefix::{PrefixPoint, RoundPrefix};
use crate::state::log::{PartitionLog, ReadError};

/// Runs the replica's next round. If it can't, copies its result from another replica.
pub(in crate::background::compaction) async fn run_pending(
    partitions: &Partitions,
    replica: &Arc<Partition>,
) -> Result<(), ReadError> {
    if !replica.has_pending_compaction() {
        return Ok(());
    }
    let worker = Worker::wait(partitions, replica).await?;
    let _busy = replica.compaction.try_lock()?;
    if is_in_pieces(partitions, replica) {
        // Feature level 16 was finalized during the wait.
        return Ok(());
    }
    let log = Arc::clone(&replica.log);
    let pace = Arc::clone(&partitions.cleaning);
    let number = log.prefix().status.completed.number + 1;
    let ran = partitions.run_blocking(move || {
        let Some(round) = log.ordered_round(number)? else {
            return Ok(false);
        };
        let totals = background::run(|| run(&log, &round, pace.space(), &mut worker.meter()))?;
        pace.count(totals);
        Ok(true)
    });
    let ran = ran.await;
    let is_done = || replica.log.prefix().status.completed.number >= number;
    if !matches!(ran, Err(ReadError::Stopping)) {
        for broker in other_brokers(partitions, replica, None) {
            if !is_done() {
                copy_from(partitions, replica, broker).await?;
            }
        }
    }
    partitions.cleaning.purges.request(replica.group());
    if is_done() { Ok(()) } else { ran.map(drop) }
}

/// Runs a round, and installs its result. Blocks.
pub(in crate::background::compaction) fn run<R: RaftLog + Sync>(
    log: &PartitionLog<R>,
    round: &Round,
    space: &dyn Space,
    meter: &mut Meter<'_>,
) -> Result<CompactionTotals, ReadError> {
    let order = round.order;
    let prefix = log.prefix();
    let start = Offset(round.start_offset);
    log.check_untrimmed(&prefix, start)?;
    if let Some(lost) = log.incomplete_sections(&prefix, start.0..i64::MAX)?.first() {
        return Err(ReadError::Incomplete { offset: lost.start });
    }
    let dirty = log.entry_at(start)?.max(prefix.end)..order.end;
    let dirty_bytes = log.bytes_between(dirty.start, dirty.end.max(dirty.start))?;
    let read_bytes = prefix.bytes_from(start) + dirty_bytes;
    let allowance = Allowance::reserve(space, read_bytes)?;
    let mut keys = DirtyKeys::unlimited(&prefix, order.keys_end.unwrap_or(order.end));
    while !keys.is_finished() {
        keys.read_more(log, start, meter)?;
    }
    let mut cleaner = Cleaner::new(rules_of(round), keys.map);
    let mut writer = RunWriter::new(log.store(), order.round, allowance, space.piece_bytes());
    let mut builder = Builder::new(round);
    let mut clean = |input: InputBatch<'_>| {
        meter.add(input.batch.bytes.len())?;
        if let Some(left) = cleaner.clean(&input) {
            meter.add(left.len())?;
            builder.add(&left);
            writer.push(RunRecord {
                position: input.base_offset as u64,
                bytes: left.into(),
            })?;
        }
        Ok(ControlFlow::Continue(()))
    };
    for piece in prefix.pieces_from(start) {
        visit_piece(log, piece, start..piece.end, &mut clean).map(drop)?;
    }
    visit_log(log, dirty, |_, input| clean(input)).map(drop)?;
    writer.finish()?;
    drop(prefix);
    let result = builder.finish();
    let left_bytes = result.bytes;
    log.install_round(result, start.0)?;
    Ok(CompactionTotals {
        read_bytes,
        left_bytes,
        rounds: 1,
    })
}

/// In a round, tombstones and markers expire by their delete horizons alone.
fn rules_of(round: &Round) -> Rules {
    let expired = Expired {
        end_offset: i64::MAX,
        delete_horizon: i64::MAX,
    };
    let mut kept_offsets = round.producer_offsets.clone();
    kept_offsets.push(round.order.end.base_offset.0 - 1);
    Rules {
        permit: Permit {
            expired,
            ..round.order.permit()
        },
        start_offset: round.start_offset,
        kept_offsets,
    }
}

/// Writes a run, and deletes it again unless it is finished.
struct RunWriter<'a> {
    store: &'a SharedLog,
    run: u64,
    allowance: Allowance<'a>,
    write_bytes: u64,
    records: Vec<RunRecord>,
    bytes: u64,
    is_finished: bool,
}

impl<'a> RunWriter<'a> {
    fn new(
        store: &'a SharedLog,
        run: u64,
        allowance: Allowance<'a>,
        write_bytes: u64,
    ) -> RunWriter<'a> {
        RunWriter {
            store,
            run,
            allowance,
            write_bytes,
            records: Vec::new(),
            bytes: 0,
            is_finished: false,
        }
    }

    fn push(&mut self, record: RunRecord) -> Result<(), ReadError> {
        if self.bytes >= self.write_bytes {
            self.write()?;
        }
        self.bytes += record.bytes.len() as u64;
        self.records.push(record);
        Ok(())
    }

    fn write(&mut self) -> Result<(), ReadError> {
        self.allowance.spend(std::mem::take(&mut self.bytes))?;
        let records = std::mem::take(&mut self.records);
        write_durably(
            self.store,
            Write::Run {
                run: self.run,
                records,
            },
        )
    }

    fn finish(mut self) -> Result<(), ReadError> {
        if !self.records.is_empty() {
            self.write()?;
        }
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for RunWriter<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            delete_run(self.store, self.run);
        }
    }
}

/// Describes the result of a round, batch by batch.
struct Builder {
    prefix: RoundPrefix,
    digest: Digest,
    /// Bytes between two index points.
    point_bytes: u64,
}

impl Builder {
    fn new(round: &Round) -> Builder {
        Builder {
            prefix: RoundPrefix {
                round: round.order.round,
                end: round.order.end,
                ordered_at: round.order.now_ms,
                timestamp_max: -1,
                ..RoundPrefix::default()
            },
            digest: Digest::new(),
            point_bytes: SECTION_BYTES_MIN,
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        let batch = Batch { start: 0, bytes };
        let prefix = &mut self.prefix;
        if prefix
            .points
            .last()
            .is_none_or(|last| prefix.bytes - last.bytes_before >= self.point_bytes)
        {
            if prefix.points.len() == ROUND_POINTS_MAX {
                prefix.points = prefix.points.iter().copied().step_by(2).collect();
                self.point_bytes *= 2;
            }
            prefix.points.push(PrefixPoint {
                base_offset: Offset(batch.base_offset()),
                bytes_before: prefix.bytes,
                timestamp_before: prefix.timestamp_max,
            });
        }
        prefix.timestamp_max = prefix.timestamp_max.max(batch.timestamp_max());
        prefix.bytes += bytes.len() as u64;
        self.digest.stored_batch(&batch);
    }

    fn finish(self) -> RoundPrefix {
        RoundPrefix {
            digest: self.digest.value(),
            ..self.prefix
        }
    }
}
