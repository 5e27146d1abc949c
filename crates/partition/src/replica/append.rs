//! The append queue of a partition: combines concurrently queued batches into one Raft entry.
//!
//! Owned by a future that runs in the replica's task, and exists only while there is work. It keeps
//! a few entries in flight, so that one is replicated and synced while the next one fills. Replies
//! are sent in append order. A batch that is alone in the queue is proposed immediately, unless the
//! broker's disk is saturated: batches stay in the queue until flow control admits them.
//!
//! The maximum number of entries in flight grows with the *unloaded* round-trip time to the
//! followers, because on a high-latency link, delaying a batch would only add latency. When commits
//! are slow because the CPU is busy, the maximum stays low, and batches share entries.
//!
//! Records use memory only while they are queued. A proposed entry belongs to the store, which
//! reads it back from disk if its commit takes long. A queue has no limit of its own: each batch
//! brings [its memory](super::queue_memory), and only a [stalled](stalls) partition refuses it.

mod entries;
mod stalls;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use drave_base::failed_batches::Turn;
use drave_base::planted_bugs;
use drave_raft::{Credit, Group, PendingProposal, ProposeError, Proposed};
use drave_storage::Unpoisoned;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::appenders::Appenders;
use super::min_insync::MinInsync;
use super::producer_order::UnknownEpochs;
use super::queue_memory::BatchMemory;
use crate::limits::{
    APPEND_ENTRY_BYTES_FULL, APPEND_ENTRY_BYTES_MAX, APPEND_ROUND_TRIP_MS_PER_ENTRY,
    APPENDS_IN_FLIGHT_MAX, APPENDS_IN_FLIGHT_PROMPT, APPENDS_IN_FLIGHT_PROMPT_BUSY,
    PARTITIONS_BUSY_MIN, QUEUED_BATCH_BYTES_MIN,
};
use crate::state::command::Command;
use crate::state::machine::{BatchOutcome, PartitionMachine, Reply};
use crate::state::producers::BatchRefusal;
use crate::state::view::PartitionView;

/// The expected offset of a probe, a batch that is never appended. See `super::resends`.
pub(super) const NEVER: i64 = -1;
/// The number of batch slots that an idle queue keeps allocated.
const IDLE_SLOTS_MAX: usize = 4;
/// A commit is late if its oldest batch was queued this long ago.
const COMMIT_LATE_AFTER: Duration = Duration::from_secs(1);

/// A committed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    /// Offset of the batch's first record.
    pub base_offset: i64,
    /// The batch's greatest timestamp in the log, if it is a duplicate or its time was raised.
    pub stored_timestamp: Option<i64>,
    /// The partition's log start offset, for the Produce response.
    pub log_start_offset: i64,
}

/// Why a batch was not appended, or may not have been.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// This replica is not the leader, or has lost its leadership.
    #[error("this replica is not the partition leader")]
    NotLeader,
    /// No quorum acknowledged the batch in time. It may still be committed.
    #[error("no quorum acknowledged the batch in time")]
    TimedOut,
    /// The partition is stalled while memory is scarce.
    #[error("the partition is not committing, and the broker cannot queue more records for it")]
    Overloaded,
    /// See [`ProposeError::LacksVoters`].
    #[error("too few replicas have been rebuilt after a recovery")]
    LacksVoters,
    /// An earlier batch of the producer may be missing.
    #[error("an earlier batch of the producer may have failed")]
    Resend,
    /// Refused by the state machine.
    #[error("refused: {0:?}")]
    Refused(BatchRefusal),
}

pub(crate) type AppendResult = Result<AppendedBatch, AppendError>;

/// When the producer of a batch gets its response.
pub enum Responder {
    /// The producer gets no response (acks=0).
    Never,
    /// The producer gets its response as soon as a majority has synced the batch.
    Committed(oneshot::Sender<AppendResult>),
    /// acks=all: as soon as `min.insync.replicas` replicas have synced the batch, if that is more
    /// than a majority.
    InSync(oneshot::Sender<AppendResult>),
}

struct QueuedBatch {
    /// Empty once the batch is proposed.
    batch: Bytes,
    /// Released when the batch is proposed.
    memory: BatchMemory,
    queued_at: Instant,
    expected_offset: Option<i64>,
    /// Replaces a LogAppendTime that is earlier than that of a preceding batch.
    raised_time: Option<i64>,
    /// Set for an idempotent producer. Released only when the batch is appended.
    turn: Option<Turn>,
    responder: Responder,
}

impl QueuedBatch {
    fn producer_id(&self) -> Option<i64> {
        self.turn.as_ref().map(Turn::producer_id)
    }

    /// The bytes that the batch counts in the space ledger.
    fn weight(&self) -> usize {
        self.batch.len().max(QUEUED_BATCH_BYTES_MIN)
    }

    fn is_abandoned(&self) -> bool {
        // A producer that times out disconnects, and sends the batch again. Without idempotence,
        // both copies would be appended.
        let has_timed_out = || self.turn.is_none() && self.memory.is_abandoned();
        match &self.responder {
            Responder::Never => false,
            Responder::Committed(reply) | Responder::InSync(reply) => {
                reply.is_closed() || has_timed_out()
            }
        }
    }

    /// Drops an abandoned batch.
    fn discard(self) {
        if planted_bugs::OVERTAKE_FAILED_BATCHES.is_planted() {
            self.turn.into_iter().for_each(Turn::release);
        }
    }

    fn fail(self, error: AppendError) {
        match self.responder {
            Responder::Never => {}
            // The client may have disconnected.
            Responder::Committed(reply) | Responder::InSync(reply) => drop(reply.send(Err(error))),
        }
    }
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<QueuedBatch>,
    bytes: usize,
    /// The number of batches at the front that wait for an entry in flight.
    held: usize,
    unknown_epochs: UnknownEpochs,
    /// The LogAppendTime of the last proposed batch that has one.
    append_time: i64,
    in_flight: usize,
    /// The result of [`in_flight_prompt`] when `in_flight` was set.
    in_flight_prompt: usize,
    /// The time of the last commit, or of the first batch after an idle period.
    progressed_at: Option<Instant>,
    is_stalled: bool,
    running: bool,
}

impl Queue {
    fn record_progress(&mut self, now: Instant) {
        (self.progressed_at, self.is_stalled) = (Some(now), false);
    }

    fn may_send(&self) -> bool {
        self.batches.len() > self.held
            && (self.in_flight < self.in_flight_prompt
                || (self.in_flight < APPENDS_IN_FLIGHT_MAX
                    && self.bytes >= APPEND_ENTRY_BYTES_FULL))
    }
}

/// The number of entries in flight below which a batch is proposed immediately.
fn in_flight_prompt(busy_partitions: usize, round_trip: Duration) -> usize {
    let local = if busy_partitions < PARTITIONS_BUSY_MIN {
        APPENDS_IN_FLIGHT_PROMPT
    } else {
        APPENDS_IN_FLIGHT_PROMPT_BUSY
    };
    let on_links = round_trip.as_millis() / u128::from(APPEND_ROUND_TRIP_MS_PER_ENTRY);
    (local as u128 + on_links).min(APPENDS_IN_FLIGHT_MAX as u128) as usize
}

/// The append queue of one partition.
pub(crate) struct Appender {
    group: Group<PartitionMachine>,
    view: Arc<PartitionView>,
    queue: Mutex<Queue>,
    arrived: Notify,
    pub(crate) shared: Arc<Appenders>,
    min_insync: Arc<MinInsync<AppendResult>>,
}

enum Next {
    /// Propose an entry of about this many bytes.
    Send(usize),
    /// Wait for a commit or a batch, at most until this time.
    Wait(Option<Instant>),
    Done,
}

struct InFlight {
    proposal: PendingProposal<Reply>,
    batches: Vec<QueuedBatch>,
    /// When the oldest batch was queued.
    queued_at: Instant,
}

impl Appender {
    /// `shared` is the same for all appenders of the broker.
    pub(crate) fn new(
        group: Group<PartitionMachine>,
        view: Arc<PartitionView>,
        min_insync: Arc<MinInsync<AppendResult>>,
        shared: Arc<Appenders>,
    ) -> Arc<Appender> {
        Arc::new(Appender {
            min_insync,
            group,
            view,
            shared,
            queue: Mutex::new(Queue::default()),
            arrived: Notify::new(),
        })
    }

    /// Whether this replica, as the leader of `term`, may serve clients.
    pub(crate) fn serves(&self, term: u64) -> bool {
        self.min_insync.serves(term)
    }

    /// How many replicas acks=all waits for; 0 where a majority is enough.
    pub(crate) fn min_insync(&self) -> usize {
        self.min_insync.needed()
    }

    pub(crate) fn set_min_insync(&self, needed: usize) {
        self.min_insync.set_needed(needed);
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    /// Queues a validated batch; batches are appended in call order. Needs the async runtime.
    /// With `expected_offset`, the batch is appended only if the log ends there.
    pub(crate) fn push(
        self: &Arc<Self>,
        (batch, memory): (Bytes, BatchMemory),
        expected_offset: Option<i64>,
        turn: Option<Turn>,
        responder: Responder,
    ) -> Result<(), AppendError> {
        let batch = QueuedBatch {
            batch,
            memory,
            queued_at: Instant::now(),
            expected_offset,
            raised_time: None,
            turn,
            responder,
        };
        let mut queue = self.lock();
        if !queue.running {
            queue.record_progress(batch.queued_at);
        } else if queue.is_stalled && batch.memory.is_scarce() {
            return Err(AppendError::Overloaded);
        }
        self.shared.enqueued(batch.weight());
        queue.bytes += batch.batch.len();
        queue.batches.push_back(batch);
        if !queue.running {
            queue.running = true;
            drop(queue);
            self.shared.busy_partitions.fetch_add(1, Ordering::Relaxed);
            self.group.spawn(Box::pin(Arc::clone(self).run()));
        } else if queue.may_send() {
            drop(queue);
            self.arrived.notify_one();
        }
        Ok(())
    }

    pub(crate) fn fail_queued(&self, error: AppendError) {
        let mut queue = self.lock();
        let batches = std::mem::take(&mut queue.batches);
        (self.shared).dequeued(batches.iter().map(QueuedBatch::weight).sum());
        (queue.bytes, queue.held) = (0, 0);
        drop(queue);
        for batch in batches {
            batch.fail(error);
        }
    }

    async fn run(self: Arc<Self>) {
        let mut in_flight: VecDeque<InFlight> = VecDeque::new();
        loop {
            match self.next(&in_flight) {
                Next::Send(bytes) => match self.admit(bytes, &mut in_flight).await {
                    Ok(credit) => {
                        let sent = self.send(credit, &in_flight).await;
                        in_flight.extend(sent);
                    }
                    Err(error) => self.fail(Vec::new(), &error),
                },
                Next::Wait(until) => tokio::select! {
                    biased;
                    () = self.complete_oldest(&mut in_flight) => {}
                    () = self.arrived.notified() => {}
                    () = async { sleep_until(until.expect("the branch is enabled")).await },
                        if until.is_some() => {}
                },
                Next::Done => {
                    self.shared.busy_partitions.fetch_sub(1, Ordering::Relaxed);
                    return;
                }
            }
        }
    }

    /// Waits for flow control credit, and meanwhile acknowledges committed batches.
    async fn admit(
        &self,
        bytes: usize,
        in_flight: &mut VecDeque<InFlight>,
    ) -> Result<Credit, ProposeError> {
        let mut admitted = std::pin::pin!(self.group.admit(bytes));
        let mut shedding = std::pin::pin!(self.shed_periodically());
        loop {
            tokio::select! {
                biased;
                credit = &mut admitted => return credit,
                () = self.complete_oldest(in_flight), if !in_flight.is_empty() => {}
                never = &mut shedding => match never {},
            }
        }
    }

    async fn complete_oldest(&self, in_flight: &mut VecDeque<InFlight>) {
        let oldest = in_flight.front_mut().expect("an entry is in flight");
        let outcome = (&mut oldest.proposal).await;
        self.complete(std::mem::take(&mut oldest.batches), outcome);
        in_flight.pop_front();
        let mut queue = self.lock();
        queue.held = 0;
        queue.record_progress(Instant::now());
    }

    /// Proposes the first queued batches, if any are left.
    async fn send(&self, credit: Credit, in_flight: &VecDeque<InFlight>) -> Option<InFlight> {
        if !self.min_insync.prepare() {
            self.fail_queued(AppendError::NotLeader);
            return None;
        }
        // On a slow disk, a large entry would delay the other partitions.
        let bytes_max = credit.append_bytes().min(APPEND_ENTRY_BYTES_MAX);
        let mut batches = self.take_batches(bytes_max, in_flight);
        let queued_at = batches.first()?.queued_at;
        let command = entries::command_of(&mut batches);
        match self.group.submit_admitted(command, credit).await {
            Ok(proposal) => {
                // The credit covers the records until they are on disk.
                for proposed in &mut batches {
                    (proposed.batch, proposed.memory) = Default::default();
                }
                Some(InFlight {
                    proposal,
                    batches,
                    queued_at,
                })
            }
            Err(error) => {
                self.fail(batches, &error);
                None
            }
        }
    }

    /// Proposes an entry with records, subject to `min.insync.replicas`.
    pub(crate) async fn submit(
        &self,
        command: Command,
    ) -> Result<PendingProposal<Reply>, ProposeError> {
        if !self.min_insync.prepare() {
            return Err(ProposeError::NotLeader { leadership: None });
        }
        self.group.submit(command).await
    }

    fn next(&self, in_flight: &VecDeque<InFlight>) -> Next {
        let late_at = (in_flight.front()).map(|oldest| oldest.queued_at + COMMIT_LATE_AFTER);
        let is_late = late_at.is_some_and(|at| at <= Instant::now());
        if is_late {
            self.shed();
        }
        let in_flight = in_flight.len();
        let busy_partitions = self.shared.busy_partitions.load(Ordering::Relaxed);
        let mut prompt = in_flight_prompt(busy_partitions, Duration::ZERO);
        if in_flight >= prompt {
            // Measure only when needed, because measuring takes locks that all partitions share.
            prompt = in_flight_prompt(busy_partitions, self.group.commit_round_trip());
        }
        let mut queue = self.lock();
        assert!(
            in_flight <= APPENDS_IN_FLIGHT_MAX,
            "too many entries are in flight"
        );
        (queue.in_flight, queue.in_flight_prompt) = (in_flight, prompt);
        let is_wanted = |it: &QueuedBatch| it.memory.is_scarce() || it.memory.blocks_connection();
        if is_late && queue.batches.iter().any(is_wanted) {
            // Free the memory by writing the batches if possible.
            queue.in_flight_prompt = APPENDS_IN_FLIGHT_MAX;
        }
        if !queue.may_send() {
            if is_late {
                return Next::Wait(Some(Instant::now() + stalls::CHECK_INTERVAL));
            }
            if in_flight > 0 {
                // No timer is needed while the queue is empty and a new batch wakes this task.
                let may_hold_batches = in_flight >= prompt || queue.held > 0;
                return Next::Wait(late_at.filter(|_| may_hold_batches));
            }
            assert!(queue.batches.is_empty(), "no queued batch is left behind");
            queue.running = false;
            queue.batches.shrink_to(IDLE_SLOTS_MAX);
            return Next::Done;
        }
        Next::Send(queue.bytes.min(APPEND_ENTRY_BYTES_MAX))
    }

    fn complete(&self, batches: Vec<QueuedBatch>, outcome: Result<Proposed<Reply>, ProposeError>) {
        let proposed = match outcome {
            Ok(proposed) => proposed,
            Err(error) => return self.fail(batches, &error),
        };
        let Reply::Appended(appended) = proposed.reply else {
            unreachable!("the reply to an append has the outcomes of its batches");
        };
        let mut outcomes = appended.outcomes.iter();
        for batch in batches {
            let result = match outcomes.next() {
                Some(BatchOutcome::Appended { base_offset }) => {
                    Ok((*base_offset, batch.raised_time))
                }
                Some(BatchOutcome::Duplicate {
                    base_offset,
                    timestamp,
                }) => Ok((*base_offset, Some(*timestamp))),
                Some(BatchOutcome::Refused(refusal)) => Err(AppendError::Refused(*refusal)),
                None => Err(AppendError::Refused(BatchRefusal::Malformed)),
            };
            // The producer resends a probe. The state machine itself keeps later batches behind its
            // other refusals.
            let blocks = matches!(
                result,
                Err(AppendError::Refused(
                    BatchRefusal::TooManyTransactions
                        | BatchRefusal::InvalidTransactionState
                        | BatchRefusal::Importing
                ))
            ) || batch.expected_offset == Some(NEVER);
            if let Some(turn) = batch.turn.filter(|_| !blocks) {
                turn.release();
            }
            let log_start_offset = appended.log_start_offset;
            let result = result.map(|(base_offset, stored_timestamp)| AppendedBatch {
                base_offset,
                stored_timestamp,
                log_start_offset,
            });
            // The error for a failed condition waits too. It must not report a log end offset above
            // the high watermark, or overtake the acknowledgements of earlier batches of the
            // producer.
            let awaits_replicas = result.is_ok() || batch.expected_offset.is_some();
            match batch.responder {
                Responder::Never => {}
                Responder::InSync(reply) if awaits_replicas => {
                    let (index, term) = (proposed.index, proposed.term);
                    self.min_insync.send(index, term, reply, result);
                }
                // The client may have disconnected.
                Responder::Committed(reply) | Responder::InSync(reply) => drop(reply.send(result)),
            }
        }
    }

    /// Fails these batches and all batches that are queued behind them.
    fn fail(&self, batches: Vec<QueuedBatch>, error: &ProposeError) {
        let error = match error {
            ProposeError::NotLeader { .. } | ProposeError::Closed => AppendError::NotLeader,
            // The leader is cut off. The next leader decides whether the entry commits.
            ProposeError::Unknown if self.group.ready_term().is_none() => AppendError::NotLeader,
            ProposeError::Unknown => AppendError::TimedOut,
            ProposeError::TooLarge => AppendError::Overloaded,
            ProposeError::LacksVoters => AppendError::LacksVoters,
        };
        for batch in batches {
            batch.fail(error);
        }
        self.fail_queued(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_in_flight_limit_is_at_least_5_at_high_latency_and_low_at_low_latency() {
        let prompt = |busy, ms| in_flight_prompt(busy, Duration::from_millis(ms));
        for busy in [1, PARTITIONS_BUSY_MIN] {
            assert!(prompt(busy, 20) >= 5);
            assert_eq!(prompt(busy, u64::MAX), APPENDS_IN_FLIGHT_MAX);
        }
        assert_eq!(prompt(1, 4), APPENDS_IN_FLIGHT_PROMPT);
        assert_eq!(
            prompt(PARTITIONS_BUSY_MIN, 4),
            APPENDS_IN_FLIGHT_PROMPT_BUSY
        );
    }
}
