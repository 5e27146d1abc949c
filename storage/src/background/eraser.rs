//! Removes deleted bytes from the journal's files, on the housekeeping thread.
//! [`crate::erasure`] decides when a pass begins, and for which groups.
//!
//! A pass seals all open segments and flushes the index. The older segments are then needed only
//! for their live payloads, and the pass *wipes* them: it replaces all other bytes with holes or
//! zeros. A wipe needs no free space, and does not rewrite the data of other groups.
//!
//! Every segment is wiped once, because its write batches, its unreferenced packs and the remains
//! of the file's previous use can belong to any group. A segment is wiped again only if its
//! holdings overlap a deletion. A live pack that also contains deleted entries is moved first.
//!
//! The files of older segments are deleted instead of reused, so that the deleted bytes reach no
//! newer segment.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::background::collector::Collector;
use crate::background::evacuation::Evacuation;
use crate::background::pack_thread::PackerLock;
use crate::background::packer::Packer;
use crate::background::slices::{PAUSE, Progress, SLICE, repeat};
use crate::background::survey::{Live, Mode, Outcome, Survey};
use crate::engine::shared::Shared;
use crate::erasure::{Erasures, Scopes, Tables};
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, io_error};
use crate::journal::{Held, decode_holdings};
use crate::planted_bugs::{ERASE_KEEPS_PACKS, ERASE_ONLY_NEW_SEGMENTS};
use crate::space::ledger::{Pressure, Priority};

/// The work on one segment.
enum Task {
    List(Survey),
    /// Checks these payloads, and adds the packs with dead entries to the survey's list.
    Select(Survey, Vec<Live>),
    Move(Evacuation),
    Wipe(Survey),
}

struct Pass {
    scopes: Scopes,
    /// The first segment that was begun after all deletions of the pass.
    end: u32,
    is_flushed: bool,
    /// The segments that are still to be visited, in descending order.
    segments: Vec<u32>,
    task: Option<Task>,
    /// The groups with a pack that could not be moved.
    postponed: BTreeSet<GroupId>,
    /// Whether a file was skipped after an error, which postpones all groups.
    has_skipped: bool,
}

/// The state of the eraser between its steps.
#[derive(Default)]
pub(crate) struct Eraser {
    pass: Option<Pass>,
    /// Whether a pass has succeeded since the startup and the last error. Until then, zeros in the
    /// page cache may be left from a failed sync.
    trusts_cache: bool,
}

impl Eraser {
    /// Runs the eraser for one slice. Returns the pause after which it continues, if it has work.
    pub(super) fn run(
        &mut self,
        shared: &Shared,
        packer: &PackerLock,
        collector: &mut Collector,
    ) -> Option<Duration> {
        let outcome = repeat(SLICE, || {
            let reads_chunk = self.evacuation().is_some_and(Evacuation::reads_chunk_next);
            let stopped = reads_chunk.then(|| packer.stop(shared));
            let mut progress = self.step(shared, packer, collector)?;
            if self.evacuation().is_some_and(Evacuation::has_chunk) {
                progress = self.step(shared, packer, collector)?;
            }
            drop(stopped);
            if let Progress::Waiting(ticket) = progress {
                shared.writer.wait_written(ticket);
            }
            Ok(!matches!(progress, Progress::Idle | Progress::Blocked))
        });
        let checked =
            (shared.failures).check_part("erasing the journal", outcome, |_| self.trusts_cache);
        let has_failed = checked.is_none();
        self.pass.as_ref()?;
        // An urgent pass gets 50% of the time instead of 17%.
        let is_urgent = !has_failed && shared.index.erasures.is_urgent();
        Some(if is_urgent { SLICE } else { PAUSE })
    }

    fn evacuation(&self) -> Option<&Evacuation> {
        match &self.pass.as_ref()?.task {
            Some(Task::Move(evacuation)) => Some(evacuation),
            _ => None,
        }
    }

    /// Returns [`Progress::Blocked`] while the pass waits for another job.
    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        packer: &PackerLock,
        collector: &mut Collector,
    ) -> Result<Progress, StorageError> {
        let (index, erasures) = (&shared.index, &shared.index.erasures);
        let Some(pass) = &mut self.pass else {
            if !erasures.is_due() {
                return Ok(Progress::Idle);
            }
            let mut packer = packer.lock();
            // A chunk that was read before a deletion must not reach a newer segment.
            if packer.has_chunk() || collector.has_chunk() {
                return Ok(Progress::Blocked);
            }
            self.pass = Some(Pass::begin(shared, &mut packer, collector)?);
            return Ok(Progress::Worked);
        };
        if !pass.is_flushed {
            check_space(shared)?;
            (index.flush()).map_err(|error| io_error(index.db.path(), "writing tables", error))?;
            pass.is_flushed = true;
            erasures.set_tables(Tables::Awaited);
            shared.housekeeper.request_reclaim();
        } else if let Some(&segment) = pass.segments.last() {
            let visited = pass.visit(shared, segment, self.trusts_cache);
            if visited.is_err() {
                // One bad file must not keep the other files from being erased.
                pass.segments.pop();
                (pass.has_skipped, self.trusts_cache) = (true, false);
            }
            return visited;
        } else if erasures.tables() == Tables::Awaited || index.segments.has_freed_before(pass.end)
        {
            return Ok(Progress::Blocked);
        } else {
            let deleted = index.segments.finish_deletions();
            pass.has_skipped |= deleted.is_err();
            if !pass.postponed.is_empty() {
                tracing::warn!(
                    replicas = pass.postponed.len(),
                    "the erasure of some deleted records is postponed, because the retained \
                     records of their packs are corrupt or the disk is full"
                );
            }
            if pass.has_skipped || erasures.tables() == Tables::Failed {
                pass.postponed.extend(pass.scopes.keys().copied());
            }
            erasures.end_pass(&pass.postponed);
            collector.merge_small_segments(shared, pass.end);
            self.trusts_cache = !pass.has_skipped;
            self.pass = None;
            deleted.map_err(erasing)?;
        }
        Ok(Progress::Worked)
    }
}

impl Pass {
    fn begin(
        shared: &Shared,
        packer: &mut Packer,
        collector: &mut Collector,
    ) -> Result<Pass, StorageError> {
        check_space(shared)?;
        let (index, writer) = (&shared.index, &shared.writer);
        let scopes = index.erasures.begin_pass();
        // The committer would write the queued moves to the new segment.
        writer.wait_written(writer.push(None, None, 0));
        packer.seal(shared);
        collector.seal(shared);
        index.segments.reuse_only_from(u32::MAX);
        writer.wait_written(writer.roll());
        let end = index.end().segment;
        index.segments.reuse_only_from(end);
        let numbers = index.segments.numbers().into_iter();
        Ok(Pass {
            scopes,
            end,
            is_flushed: false,
            segments: numbers.filter(|number| *number < end).rev().collect(),
            task: None,
            postponed: BTreeSet::new(),
            has_skipped: false,
        })
    }

    /// Runs one step in a segment.
    fn visit(
        &mut self,
        shared: &Shared,
        segment: u32,
        trusts_cache: bool,
    ) -> Result<Progress, StorageError> {
        let wipe = || Survey::begin(shared, segment, Mode::Wipe { trusts_cache }).map(Task::Wipe);
        let (erasures, mut progress) = (&shared.index.erasures, Progress::Worked);
        self.task = match self.task.take() {
            None if self.has_deletion_in(shared, segment)? => {
                Some(Task::List(Survey::begin(shared, segment, Mode::List)?))
            }
            None if segment >= erasures.wiped_before() => Some(wipe()?),
            None => None,
            Some(Task::List(mut survey)) => match survey.step(shared)? {
                Outcome::Finished => {
                    let mut live = std::mem::take(&mut survey.live);
                    live.retain(|it| self.overlaps(it.group, 0, u64::MAX));
                    Some(Task::Select(survey, live))
                }
                _ => Some(Task::List(survey)),
            },
            Some(Task::Select(mut survey, mut unchecked)) => match unchecked.pop() {
                Some(live) => {
                    if may_have_dead_entries(shared, segment, &live)? {
                        if shared.ledger.take(Priority::Cleaning, live.cost()) {
                            survey.live.push(live);
                        } else {
                            self.postponed.insert(live.group);
                        }
                    }
                    Some(Task::Select(survey, unchecked))
                }
                // Under pressure, an evacuation would truncate the payloads that it does not list.
                None => Some(Task::Move(Evacuation::new(survey, Pressure::None))),
            },
            Some(Task::Move(mut evacuation)) => {
                if !evacuation.is_finished() {
                    progress = evacuation.step(shared, None, false)?;
                }
                if evacuation.is_finished() || progress == Progress::Blocked {
                    self.postponed.extend(evacuation.remaining_groups());
                    Some(wipe()?)
                } else {
                    Some(Task::Move(evacuation))
                }
            }
            Some(Task::Wipe(mut survey)) => match survey.step(shared)? {
                Outcome::Finished => {
                    while survey.live_bytes == 0 && shared.free_empty_segments()? {}
                    None
                }
                _ => Some(Task::Wipe(survey)),
            },
        };
        if self.task.is_none() {
            self.segments.pop();
            if !self.has_skipped {
                erasures.extend_wiped(segment + 1);
            }
        }
        Ok(progress)
    }

    /// Whether the pass may have a deletion among a group's entries from `first` to `last`.
    fn overlaps(&self, group: GroupId, first: u64, last: u64) -> bool {
        let scope = (self.scopes.get(&Erasures::UNTRACKED)).or(self.scopes.get(&group));
        scope.is_some_and(|it| it.entries.start <= last && first < it.entries.end)
    }

    fn has_deletion_in(&self, shared: &Shared, segment: u32) -> Result<bool, StorageError> {
        let (db, erasures) = (&shared.index.db, &shared.index.erasures);
        if ERASE_ONLY_NEW_SEGMENTS.is_planted() && segment < erasures.wiped_before() {
            return Ok(false);
        }
        let stored = db.get(keys::segment(segment));
        let stored = stored.map_err(|error| io_error(db.path(), "reading the index", error))?;
        let overlaps = |(group, held): (GroupId, Held)| self.overlaps(group, held.first, held.last);
        // After a restart, a spare file is a segment without holdings.
        Ok(stored.is_none_or(|stored| decode_holdings(&stored).into_iter().any(overlaps)))
    }
}

/// Whether a listed payload is a pack with purged or truncated entries, or has been replaced.
fn may_have_dead_entries(shared: &Shared, segment: u32, live: &Live) -> Result<bool, StorageError> {
    let reader = Reader::new(&shared.index);
    let piece = reader.piece(live.group, live.last)?.filter(|piece| {
        let place = piece.place().map(|it| (it.segment, it.offset));
        place == Some((segment, live.offset))
    });
    Ok(match piece {
        _ if ERASE_KEEPS_PACKS.is_planted() => false,
        Some(Piece::Pack(pack)) => {
            let first = shared.group(live.group)?.lock().state.first_index();
            pack.first < first || !reader.table(&pack).is_ok_and(|table| table.is_whole())
        }
        Some(_) => false,
        None => true,
    })
}

/// A new segment or a flush that runs out of space would abort the process.
fn check_space(shared: &Shared) -> Result<(), StorageError> {
    let has_space = shared.has_space_to_flush().map_err(erasing)?;
    (has_space.then_some(())).ok_or_else(|| erasing(io::ErrorKind::StorageFull.into()))
}

pub(super) fn erasing(source: io::Error) -> StorageError {
    let operation = "erasing deleted records";
    StorageError::Io { operation, source }
}
