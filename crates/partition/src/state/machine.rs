//! The state machine of a partition: assigns offsets to batches.
//!
//! Pure and deterministic: the state depends only on the entries, and their timestamps are its only
//! clock. A rejected or duplicate batch gets no offset; its bytes remain in the log and are never
//! served. Records are not copied, because the Raft log is the partition's data.

use std::sync::{Arc, RwLockWriteGuard};

use bytes::Bytes;
use drave_base::planted_bugs;
use drave_metadata::state::tagged_sections::TaggedSections;
use drave_protocol::batches::Batch;
use drave_raft::codec::{FieldsReader, FieldsWriter};
use drave_raft::{Applied, FormatError, StateMachine};

use super::command::Command;
use super::compaction::permit::Permit;
use super::compaction::round::{Order, Round};
use super::held_entries::HighWatermarkHold;
use super::import::apply::Origin;
use super::log::keys::{self, Keys};
use super::log::state::{LogCheckpoint, LogState};
use super::producers::{BatchRefusal, Producers, Verdict};
use super::share::stored::SharePartitions;
use super::view::{PartitionView, Shared};
use super::waiters::NewBytes;

#[cfg(any(test, feature = "simulation"))]
mod invariants;

/// The version that introduced each field of a checkpoint. A checkpoint contains all fields up to
/// the last one in use.
mod version {
    /// Clock, log and producers.
    pub(super) const FIRST: u8 = 1;
    /// The bound on producers, or -1.
    pub(super) const BOUND: u8 = 2;
    /// Transactions, and the offset after the last abort marker.
    pub(super) const TRANSACTIONS: u8 = 3;
    /// Compaction rounds.
    pub(super) const ROUNDS: u8 = 4;
    /// Share groups.
    pub(super) const SHARES: u8 = 5;
    /// The hold on the high watermark.
    pub(super) const WITHHELD: u8 = 6;
    /// The import. From this version on, [`WITHHELD`] is optional and part of this field.
    pub(super) const IMPORT: u8 = 7;
    /// The manifest of remote storage.
    pub(super) const MANIFEST: u8 = 8;
    /// The transaction revisions of producers.
    pub(super) const REVISIONS: u8 = 9;
    /// The initial partition counts of share groups.
    pub(super) const SHARE_TOPICS: u8 = 10;
    /// The remembered refusals of conditional appends.
    pub(super) const CONDITIONS: u8 = 11;
    /// The numbers of records that have expired before their share groups settled them.
    pub(super) const EXPIRED: u8 = 12;
    /// The fences of paused share groups.
    pub(super) const FENCES: u8 = 13;
    /// The tagged sections, which hold all newer state.
    pub(super) const SECTIONS: u8 = 14;
}
/// The section with the numbers of records that share groups have discarded.
const DISCARDED_SECTION: u8 = 1;
/// The section with the permits of compaction.
const PERMITS_SECTION: u8 = 2;
/// Encodes that the log has set no bound on producers.
const NO_BOUND: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOutcome {
    Appended {
        base_offset: i64,
    },
    /// A duplicate of a batch that is in the log.
    Duplicate {
        base_offset: i64,
        /// Greatest timestamp of the batch in the log.
        timestamp: i64,
    },
    Refused(BatchRefusal),
}

/// Reply to an append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Appended {
    /// The outcome of each batch of the command, in order.
    pub outcomes: Vec<BatchOutcome>,
    pub log_start_offset: i64,
}

/// Reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Reply to [`Command::Append`] and [`Command::AppendConditionally`].
    Appended(Appended),
    /// Reply to [`Command::TrimPrefix`]: the log start offset.
    LogStart(i64),
    /// Reply to [`Command::BoundProducers`].
    Bounded,
    /// Reply to a command of compaction: whether the command took effect.
    Cleaning(bool),
    /// Reply to [`Command::Share`]: whether each change was made.
    Shared(Vec<bool>),
    /// Reply to [`Command::Withhold`].
    Noted,
    /// Reply to an import command: whether the whole command took effect.
    Imported(bool),
    /// Reply to [`Command::Tiers`]: whether the command took effect.
    Tiered(bool),
}

/// The part of the state that a command changes, apart from the effects of its batches.
pub(crate) enum StatePart {
    /// The log start offset and the manifest.
    Start,
    Import,
    Compaction,
    ProducerBound,
    Withheld,
    Shares,
}

impl StatePart {
    pub(crate) fn changed_by(command: Command) -> Option<StatePart> {
        Some(match command {
            Command::Append(_) | Command::AppendConditionally { .. } | Command::RestartRound(_) => {
                return None;
            }
            Command::TrimPrefix { .. } | Command::TrimAndCount { .. } | Command::Tiers(_) => {
                StatePart::Start
            }
            Command::BeginImport { .. } | Command::Import(_) | Command::EndImport(_) => {
                StatePart::Import
            }
            Command::Permit(_)
            | Command::Settle(_)
            | Command::Clean(_)
            | Command::ConfirmRound { .. } => StatePart::Compaction,
            Command::BoundProducers { .. } => StatePart::ProducerBound,
            Command::Withhold { .. } => StatePart::Withheld,
            Command::Share(_) => StatePart::Shares,
        })
    }
}

/// The state machine of one partition.
#[derive(Default)]
pub(crate) struct PartitionMachine {
    view: Arc<PartitionView>,
    keys: Keys,
    /// Live bytes since waiting fetches were last notified.
    appended_bytes: i64,
    /// Live bytes appended since no transaction was open; an upper bound on newly stable bytes.
    unstable_bytes: i64,
    /// Last stable offset when waiting fetches were last notified.
    last_stable_offset: i64,
    /// Transactions were aborted since the last batch of entries.
    has_aborted: bool,
    leader_changed: bool,
    /// Disables the check of the invariants, for a state that may be inconsistent.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) is_unchecked: bool,
}

impl PartitionMachine {
    /// Creates an empty partition that publishes its state in `view`.
    pub(crate) fn new(view: Arc<PartitionView>) -> PartitionMachine {
        PartitionMachine {
            view,
            ..PartitionMachine::default()
        }
    }

    /// `expected_offsets` holds the condition of each batch, or is empty.
    fn append(
        &mut self,
        shared: &mut Shared,
        entry: Applied,
        payload: &[u8],
        origin: Origin,
        expected_offsets: &[Option<i64>],
    ) -> Appended {
        shared.clock = shared.clock.max(entry.stamp);
        let clock = shared.clock;
        let Shared {
            log,
            producers,
            conditions,
            import,
            ..
        } = shared;
        producers.sweep(clock);
        let mut outcomes: Vec<BatchOutcome> = Vec::with_capacity(1);
        let mut aborted = Vec::new();
        let accept = |batch: &Batch<'_>, base_offset| {
            let placed = (batch, base_offset);
            let mut verdict = origin.check(import.as_deref_mut(), producers, placed, clock);
            if verdict == Verdict::New && origin == Origin::Producer {
                let expected = expected_offsets.get(outcomes.len()).copied().flatten();
                verdict = conditions.decide(producers, batch, expected, base_offset);
            }
            let outcome = match verdict {
                // An imported batch that compaction has emptied must not open a transaction.
                Verdict::New if origin == Origin::Source && batch.record_count() == 0 => {
                    BatchOutcome::Appended { base_offset }
                }
                Verdict::New => {
                    aborted.extend(producers.record(batch, base_offset, clock));
                    BatchOutcome::Appended { base_offset }
                }
                Verdict::Duplicate {
                    base_offset,
                    timestamp,
                } => BatchOutcome::Duplicate {
                    base_offset,
                    timestamp,
                },
                Verdict::Refused(refusal) => BatchOutcome::Refused(refusal),
            };
            outcomes.push(outcome);
            matches!(outcome, BatchOutcome::Appended { .. })
        };
        let appended = log.append(entry, payload, &mut self.keys, accept);
        self.has_aborted |= !aborted.is_empty();
        log.add_aborted(aborted, &mut self.keys);
        if appended.bytes < payload.len() {
            // Unexpected, since the leader validated the payload. Readers also stop at this batch.
            outcomes.push(BatchOutcome::Refused(BatchRefusal::Malformed));
        }
        self.appended_bytes += appended.live_bytes as i64;
        shared.appended_bytes += appended.live_bytes as u64;
        Appended {
            outcomes,
            log_start_offset: shared.log_start_offset(),
        }
    }

    fn import(&mut self, shared: &mut Shared, entry: Applied, payload: &[u8]) -> bool {
        let (batches, origin) = shared.split_import(payload);
        let Appended { outcomes, .. } = self.append(shared, entry, batches, origin, &[]);
        (outcomes.iter()).all(|it| matches!(it, BatchOutcome::Appended { .. }))
    }

    fn end_import(&mut self, shared: &mut Shared, entry: Applied, markers: &[u8]) -> bool {
        let ended = shared.plan_end(markers, shared.clock.max(entry.stamp));
        let is_valid = ended.is_some();
        let origin = if is_valid {
            Origin::Promotion
        } else {
            Origin::Outdated
        };
        self.append(shared, entry, markers, origin, &[]);
        if let Some(ended) = ended {
            shared.end_import(ended);
        }
        is_valid
    }

    /// Begins a compaction round.
    fn clean(&mut self, shared: &mut Shared, order: Order) -> bool {
        let stable_offset = shared.offsets().last_stable_offset;
        let is_next = shared.permits.last().is_none()
            && shared.allows(&order.permit())
            && shared.rounds.order(&order, stable_offset);
        if is_next {
            shared.note_compaction(&order.permit());
            self.store_round(shared, order);
        }
        is_next
    }

    /// Replaces the input of the unconfirmed round.
    fn restart_round(&mut self, shared: &Shared, order: Order) -> bool {
        let is_open =
            shared.rounds.unconfirmed() == Some(order.round) && shared.rounds.end() == order.end;
        if is_open {
            self.store_round(shared, order);
        }
        is_open
    }

    /// Stores the input of a round for this replica's background task.
    fn store_round(&mut self, shared: &Shared, order: Order) {
        let round = Round {
            order,
            start_offset: shared.log_start_offset(),
            producer_offsets: shared.producers.last_offsets(order.end.base_offset.0),
        };
        let key = keys::round_key(order.round);
        self.keys.push((key, Some(round.encode())));
    }

    /// Updates the state that every entry changes, including Raft's internal entries.
    fn observe(&mut self, shared: &mut Shared, entry: Applied) {
        if shared.log.observe(entry) {
            self.leader_changed = true;
            shared.abort_uploads();
            // An earlier leader has reported them, which may be this replica before a restart.
            shared.discarded_letters.0.clear();
            if planted_bugs::FORGET_PRODUCERS.is_planted() {
                shared.producers = Producers::default();
            }
        }
    }

    /// The last step of every entry.
    fn publish(&self, shared: RwLockWriteGuard<'_, Shared>, entry: Applied) {
        self.view.publish(&shared, entry);
        drop(shared);
        #[cfg(any(test, feature = "simulation"))]
        self.check_invariants();
    }
}

/// Applies a [`Command::Permit`]. Returns whether it took effect.
fn permit_compaction(shared: &mut Shared, permit: Permit) -> bool {
    let is_next = shared.allows(&permit);
    if is_next {
        shared.note_compaction(&permit);
        shared.permits.add(permit);
    }
    is_next
}

pub(crate) fn encode(shared: &Shared) -> Bytes {
    let (log, producers) = (shared.log.checkpoint(), &shared.producers);
    let (transactions, aborted_end) = (&producers.transactions, log.aborted_end);
    let bound = producers.bound.map_or(NO_BOUND, i64::from);
    let revisions = producers.revisions();
    let sections = TaggedSections::default()
        .with(DISCARDED_SECTION, &shared.shares.discarded)
        .with(PERMITS_SECTION, &shared.permits);
    let used = [
        (version::SECTIONS, !sections.is_empty()),
        (version::FENCES, !shared.shares.fences.is_empty()),
        (version::EXPIRED, !shared.shares.expired.is_empty()),
        (version::CONDITIONS, !shared.conditions.is_empty()),
        (
            version::SHARE_TOPICS,
            !shared.shares.initial_partitions.is_empty(),
        ),
        (version::REVISIONS, !revisions.is_empty()),
        (version::MANIFEST, shared.manifest.is_some()),
        (version::IMPORT, shared.import.is_some()),
        (version::WITHHELD, shared.withheld.is_some()),
        (version::SHARES, !shared.shares.is_unused()),
        (version::ROUNDS, !shared.rounds.is_empty()),
        (
            version::TRANSACTIONS,
            !transactions.is_empty() || aborted_end > 0,
        ),
        (version::BOUND, bound != NO_BOUND),
    ];
    let last = used.iter().find(|(_, is_used)| *is_used);
    let last = last.map_or(version::FIRST, |(version, _)| *version);
    let mut fields = FieldsWriter::fixed(last)
        .field(version::FIRST, &(shared.clock, log, producers))
        .field(version::BOUND, &bound)
        .field(version::TRANSACTIONS, &(transactions, aborted_end))
        .field(version::ROUNDS, &shared.rounds)
        .field(version::SHARES, &shared.shares);
    if last >= version::IMPORT {
        fields = fields.field(version::IMPORT, &(shared.withheld, &shared.import));
    } else if let Some(withheld) = &shared.withheld {
        fields = fields.field(version::WITHHELD, withheld);
    }
    fields
        .field(version::MANIFEST, &shared.manifest)
        .field(version::REVISIONS, &revisions)
        .field(version::SHARE_TOPICS, &shared.shares.initial_partitions)
        .field(version::CONDITIONS, &shared.conditions)
        .field(version::EXPIRED, &shared.shares.expired)
        .field(version::FENCES, &shared.shares.fences)
        .field(version::SECTIONS, &sections)
        .finish()
}

/// Decodes a checkpoint of any version.
pub(crate) fn decode(index: u64, bytes: &[u8], found: &mut Keys) -> Result<Shared, FormatError> {
    let mut fields = FieldsReader::fixed(version::FIRST..=version::SECTIONS, bytes)?;
    let (clock, mut log, mut producers): (i64, LogCheckpoint, Producers) = fields.first()?;
    let bound = fields.field(version::BOUND)?.unwrap_or(NO_BOUND);
    if bound != NO_BOUND {
        let malformed = |_| FormatError::Malformed("the producer limit is not a u32".to_owned());
        producers.bound = Some(u32::try_from(bound).map_err(malformed)?);
    }
    (producers.transactions, log.aborted_end) =
        fields.field(version::TRANSACTIONS)?.unwrap_or_default();
    let (rounds, mut shares): (_, SharePartitions) = (
        fields.field(version::ROUNDS)?.unwrap_or_default(),
        fields.field(version::SHARES)?.unwrap_or_default(),
    );
    let (withheld, import) = match fields.field(version::IMPORT)? {
        Some(both) => both,
        None => (fields.field(version::WITHHELD)?, None),
    };
    let manifest = fields.field(version::MANIFEST)?.flatten();
    producers.restore_revisions(fields.field(version::REVISIONS)?.unwrap_or_default());
    shares.initial_partitions = fields.field(version::SHARE_TOPICS)?.unwrap_or_default();
    let conditions = fields.field(version::CONDITIONS)?.unwrap_or_default();
    shares.expired = fields.field(version::EXPIRED)?.unwrap_or_default();
    shares.fences = fields.field(version::FENCES)?.unwrap_or_default();
    let mut sections: TaggedSections = fields.field(version::SECTIONS)?.unwrap_or_default();
    shares.discarded = sections.take(DISCARDED_SECTION)?;
    let permits = sections.take(PERMITS_SECTION)?;
    sections.finish()?;
    fields.finish()?;
    found.clear();
    Ok(Shared {
        clock,
        log: LogState::restore(index, log, found),
        producers,
        conditions,
        permits,
        rounds,
        shares,
        withheld,
        import,
        manifest,
        ..Shared::default()
    })
}

impl StateMachine for PartitionMachine {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, entry: Applied, command: Command) -> Reply {
        let view = Arc::clone(&self.view);
        let mut shared = view.write();
        self.observe(&mut shared, entry);
        let reply = match command {
            Command::Append(batches) => {
                Reply::Appended(self.append(&mut shared, entry, &batches, Origin::Producer, &[]))
            }
            Command::AppendConditionally {
                batches,
                expected_offsets,
            } => {
                let (origin, offsets) = (Origin::Producer, &expected_offsets[..]);
                Reply::Appended(self.append(&mut shared, entry, &batches, origin, offsets))
            }
            Command::BeginImport { offset } => {
                Reply::Imported(shared.begin_import(offset, &mut self.keys))
            }
            Command::Import(batches) => Reply::Imported(self.import(&mut shared, entry, &batches)),
            Command::EndImport(markers) => {
                Reply::Imported(self.end_import(&mut shared, entry, &markers))
            }
            Command::TrimPrefix { offset } => Reply::LogStart(shared.trim(offset)),
            Command::TrimAndCount { offset } => {
                let end = offset.min(shared.log.next_offset());
                shared.shares.count_expired(end);
                Reply::LogStart(shared.trim(offset))
            }
            Command::Tiers(change) => Reply::Tiered(shared.change_tiers(*change, &mut self.keys)),
            Command::BoundProducers { producers_max } => {
                shared.producers.set_bound(producers_max);
                Reply::Bounded
            }
            Command::Permit(permit) => Reply::Cleaning(permit_compaction(&mut shared, permit)),
            Command::Settle(settlement) => {
                Reply::Cleaning(shared.permits.settle(settlement, entry.term))
            }
            Command::Clean(order) => Reply::Cleaning(self.clean(&mut shared, order)),
            Command::RestartRound(order) => Reply::Cleaning(self.restart_round(&shared, order)),
            Command::ConfirmRound { round, digest } => {
                Reply::Cleaning(shared.rounds.confirm(round, digest))
            }
            Command::Share(updates) => {
                let log_start_offset = shared.log_start_offset();
                let updates = updates.into_iter();
                let applied = updates.map(|it| {
                    let discarded = shared.shares.letters_discarded_by(&it, log_start_offset);
                    shared.discarded_letters.add(&it.group, discarded);
                    shared.shares.count_discarded(&it, entry.stamp);
                    shared.shares.apply(it, log_start_offset)
                });
                Reply::Shared(applied.collect())
            }
            Command::Withhold { from } => {
                let index = entry.index;
                shared.withheld = from.map(|offset| HighWatermarkHold { offset, index });
                Reply::Noted
            }
        };
        self.publish(shared, entry);
        reply
    }

    fn pass(&mut self, entry: Applied) {
        let view = Arc::clone(&self.view);
        let mut shared = view.write();
        self.observe(&mut shared, entry);
        self.publish(shared, entry);
    }

    fn applied_batch(&mut self) {
        let committed = std::mem::take(&mut self.appended_bytes);
        self.unstable_bytes += committed;
        let now = self.view.offsets();
        let stable = if now.last_stable_offset > self.last_stable_offset {
            self.unstable_bytes
        } else {
            0
        };
        self.last_stable_offset = now.last_stable_offset;
        if now.last_stable_offset == now.high_watermark {
            self.unstable_bytes = 0;
        }
        if std::mem::take(&mut self.leader_changed) {
            self.view.waiters.wake_all();
        } else if committed + stable > 0 {
            (self.view.waiters).notify(NewBytes { committed, stable });
        }
        if std::mem::take(&mut self.has_aborted) {
            self.view.write().log.stored_aborted();
        }
    }

    fn take_keys(&mut self) -> Keys {
        std::mem::take(&mut self.keys)
    }

    fn checkpoint(&self) -> Bytes {
        #[cfg(any(test, feature = "simulation"))]
        invariants::check_round_trip(&self.view.read());
        encode(&self.view.read())
    }

    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError> {
        let restored = decode(index, bytes, &mut self.keys)?;
        let mut shared = self.view.write();
        *shared = Shared {
            restores: shared.restores + 1,
            ..restored
        };
        self.view.reset(&shared);
        drop(shared);
        self.view.waiters.wake_all();
        #[cfg(any(test, feature = "simulation"))]
        self.check_invariants();
        Ok(())
    }
}
