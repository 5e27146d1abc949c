//! Garbage collection of the journal: frees the dead parts of segments that still have live
//! payloads. It runs on the housekeeping thread.
//!
//! Groups share segments, so a retained topic would otherwise pin the space of deleted topics.
//! While the disk has enough free space, the collector moves the live payloads of a segment with
//! enough garbage, sorted by group. The whole file is then reused.
//!
//! Live payloads are moved to a dedicated pack segment. If they were mixed with new entries, they
//! would be moved again as soon as those entries are packed or deleted. Payloads are moved to the
//! journal only under disk pressure, or if the format has no pack segments yet. A segment with
//! entries that the packer has not visited is left to the packer, unless deletions alone justify
//! the move.
//!
//! Under disk pressure, the collector first punches holes in the dead ranges, which needs no free
//! space. It then moves payloads from the end of the file, and truncates the file after each chunk.
//! It therefore never needs more free space than one chunk, whatever the size of a segment.
//! Where holes free no space ([`crate::journal::Freeing`]), they count as dead bytes, and a move
//! also needs the space of one extent.
//!
//! A range is freed only when the index no longer refers to it, and the record that removed the
//! reference is below the watermark. After a crash at any step, a payload is readable at either its
//! old or its new location.

use crate::background::evacuation::Evacuation;
use crate::background::pack_segment::PackSegment;
use crate::background::slices::Progress;
use crate::background::survey::{Mode, Outcome, Survey, release, window_bytes, write_watermark};
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::journal::{Victim, is_out_of_space};
use crate::space::ledger::Pressure;

/// The collector is behind when 1/N of the journal is dead.
const DEAD_FRACTION_BEHIND: u64 = 3;

/// Above this number of small segments, the smaller half of them is merged.
const SMALL_SEGMENTS_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The work on one segment.
enum Task {
    /// Determines whether moving the payloads is worthwhile.
    Examine {
        survey: Survey,
        pressure: Pressure,
        may_move: bool,
    },
    /// Truncates the file from `length` to `live_end`.
    Trim {
        length: u64,
        live_end: u64,
    },
    /// Lists the payloads of a small segment, which are then moved.
    Merge(Survey),
    Evacuate(Evacuation),
    /// Confirms that the segment is empty, or else pins it.
    Confirm(Survey),
}

/// The state of garbage collection between its steps.
#[derive(Default)]
pub(crate) struct Collector {
    task: Option<(u32, Task)>,
    survivors: PackSegment,
    /// The small segments that are still to be merged.
    small: Vec<u32>,
    has_sealed: bool,
    is_behind: bool,
    /// A move has run out of space, so only hole punching can help.
    is_blocked: bool,
}

impl Collector {
    /// Whether producers create garbage faster than the collector frees it with pauses.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether the next step queues a chunk, which another rewrite of its logs would invalidate.
    pub(crate) fn has_chunk(&self) -> bool {
        matches!(&self.task, Some((_, Task::Evacuate(it))) if it.has_chunk())
    }

    pub(super) fn reads_chunk_next(&self) -> bool {
        matches!(&self.task, Some((_, Task::Evacuate(it))) if it.reads_chunk_next())
    }

    /// Whether a segment with garbage was sealed since the last call. If so, another garbage
    /// collection round is needed.
    pub(crate) fn take_sealed(&mut self) -> bool {
        std::mem::take(&mut self.has_sealed)
    }

    /// Seals the segment of the moved payloads.
    pub(super) fn seal(&mut self, shared: &Shared) {
        self.survivors.seal(shared);
    }

    /// Limits the number of files, which each erasure raises by sealing segments early. The
    /// segments before `end` must be sealed and flushed.
    pub(super) fn merge_small_segments(&mut self, shared: &Shared, end: u32) {
        let (index, limit) = (&shared.index, u64::from(shared.sizes.segment_bytes) / 4);
        let mut small = index.segments.numbers();
        small.retain(|number| *number < end && index.bytes_of(*number) <= limit);
        if small.len() > SMALL_SEGMENTS_MAX {
            small.sort_by_cached_key(|number| index.bytes_of(*number));
            small.truncate(small.len() / 2);
            self.small = small;
        }
    }

    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        pressure: Pressure,
    ) -> Result<Progress, StorageError> {
        let writes_chunk = self.has_chunk();
        let Some((segment, task)) = self.task.take() else {
            return self.choose(shared, pressure);
        };
        let advanced = self.advance(shared, segment, task, pressure);
        let (task, progress) = match &advanced {
            // The segment is intact, and punching holes in it may free the missing space.
            Err(StorageError::Io { source, .. }) if writes_chunk && is_out_of_space(source) => {
                advanced?
            }
            _ => pinned_on_error(shared, segment, advanced)?,
        };
        self.task = task.map(|task| (segment, task));
        Ok(progress)
    }

    /// Runs one step of a task, and returns the task for the next step.
    fn advance(
        &mut self,
        shared: &Shared,
        segment: u32,
        task: Task,
        pressure: Pressure,
    ) -> Result<(Option<Task>, Progress), StorageError> {
        let next = match task {
            Task::Examine {
                mut survey,
                pressure,
                may_move,
            } => match survey.step(shared)? {
                Outcome::Unfinished => Some(Task::Examine {
                    survey,
                    pressure,
                    may_move,
                }),
                Outcome::AwaitsPacker => {
                    if shared.pack_schedule.is_active() {
                        shared.index.occupancy().defer(segment, survey.baseline);
                    }
                    None
                }
                Outcome::Finished if may_move => plan(shared, survey, pressure)?,
                Outcome::Finished => None,
            },
            Task::Merge(mut survey) => match survey.step(shared)? {
                Outcome::Finished => Some(Task::Evacuate(Evacuation::new(survey, Pressure::None))),
                _ => Some(Task::Merge(survey)),
            },
            Task::Trim { length, live_end } => {
                let length = length.saturating_sub(window_bytes(shared)).max(live_end);
                release(shared, segment, length, std::iter::empty())?;
                (length > live_end).then_some(Task::Trim { length, live_end })
            }
            Task::Evacuate(evacuation) if evacuation.is_finished() => {
                let mode = if evacuation.has_corrupt() {
                    Mode::PunchHoles
                } else {
                    Mode::List
                };
                Some(Task::Confirm(Survey::begin(shared, segment, mode)?))
            }
            Task::Evacuate(evacuation) if evacuation.is_outdated(pressure) => None,
            Task::Evacuate(mut evacuation) => {
                let is_disk_low = pressure > Pressure::None;
                let has_packs = shared.pack_schedule.is_started();
                let survivors = Some(&mut self.survivors)
                    .filter(|it| has_packs && !is_disk_low && it.has_space(shared));
                let progress = evacuation.step(shared, survivors, self.is_behind || is_disk_low)?;
                if progress != Progress::Blocked {
                    return Ok((Some(Task::Evacuate(evacuation)), progress));
                }
                self.is_blocked = true;
                None
            }
            Task::Confirm(survey) => confirm(shared, survey)?,
        };
        Ok((next, Progress::Worked))
    }

    fn choose(&mut self, shared: &Shared, pressure: Pressure) -> Result<Progress, StorageError> {
        let (index, flushed) = (&shared.index, shared.index.flushed_segment());
        if let Some(open) = self.survivors.number() {
            // The dead bytes of an open segment cannot be freed.
            let (all, live) = index.occupancy().bytes_in_open(open);
            if pressure > Pressure::None || 2 * live < all {
                self.has_sealed = self.survivors.seal(shared);
                return Ok(Progress::Worked);
            }
        }
        let bytes_of = |number| index.bytes_of(number);
        let (all, dead) = index.occupancy().dead_in_flushed(flushed, bytes_of);
        self.is_behind = all > 0 && dead * DEAD_FRACTION_BEHIND >= all;
        if let Some(segment) = self.small.pop_if(|_| pressure == Pressure::None) {
            let survey = Survey::begin(shared, segment, Mode::List)?;
            self.task = Some((segment, Task::Merge(survey)));
            return Ok(Progress::Worked);
        }
        let (free, can_move) = (shared.journal_space(), !self.is_blocked);
        let victim = (index.occupancy()).victim(flushed, pressure, free, can_move, bytes_of);
        let Some(Victim { segment, may_move }) = victim else {
            let was_blocked = std::mem::take(&mut self.is_blocked);
            return Ok(if was_blocked {
                Progress::Blocked
            } else {
                Progress::Idle
            });
        };
        // A disk that is 2/3 live never reaches `DEAD_FRACTION_BEHIND`. This rule needs a victim,
        // because thinly spread garbage can exceed the free space permanently.
        self.is_behind |= dead > free;
        let deleted = index.occupancy().deleted_in(segment);
        let mode = if pressure > Pressure::None {
            Mode::PunchHoles
        } else if shared.pack_schedule.is_active()
            && !Victim::is_worth_moving(deleted, bytes_of(segment), pressure)
        {
            Mode::ListIfPacked
        } else {
            Mode::List
        };
        let survey = pinned_on_error(shared, segment, Survey::begin(shared, segment, mode))?;
        self.task = Some((
            segment,
            Task::Examine {
                survey,
                pressure,
                may_move,
            },
        ));
        Ok(Progress::Worked)
    }
}

/// Decides how to free the dead bytes that a survey has found.
fn plan(shared: &Shared, survey: Survey, pressure: Pressure) -> Result<Option<Task>, StorageError> {
    let Some(segment) = shared.index.segments.get(survey.segment) else {
        return Ok(None);
    };
    let bytes = shared.index.segments.bytes_of(&segment);
    let (live_bytes, live_end) = (survey.live_bytes, survey.live_end);
    let is_worth_moving =
        |bytes| Victim::is_worth_moving(Victim::gain(bytes, live_bytes), bytes, pressure);
    if live_bytes == 0 || !is_worth_moving(bytes) {
        return Ok(None);
    }
    // Large payloads leave the end of a reused file empty, and would do so again after a move.
    let has_dead_end = Victim::gain(segment.length(), live_end) > 0;
    if has_dead_end && 2 * live_end >= bytes && !is_worth_moving(live_end) {
        write_watermark(shared)?;
        let length = segment.length();
        return Ok(Some(Task::Trim { length, live_end }));
    }
    Ok(Some(Task::Evacuate(Evacuation::new(survey, pressure))))
}

fn confirm(shared: &Shared, mut survey: Survey) -> Result<Option<Task>, StorageError> {
    if matches!(survey.step(shared)?, Outcome::Unfinished) {
        return Ok(Some(Task::Confirm(survey)));
    }
    if !survey.live.is_empty() {
        tracing::warn!(
            segment = survey.segment,
            entries = survey.live.len(),
            "garbage collection keeps a segment until its corrupt entries are repaired"
        );
        shared.index.occupancy().pin(survey.segment);
    }
    Ok(None)
}

/// Pins the segment if `result` is an error, so that it does not block the other segments.
fn pinned_on_error<T>(
    shared: &Shared,
    segment: u32,
    result: Result<T, StorageError>,
) -> Result<T, StorageError> {
    result.inspect_err(|_| shared.index.occupancy().pin(segment))
}
