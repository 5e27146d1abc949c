//! Decides when the packer begins a pass, and when producers must wait for it.
//!
//! A pass over all logs begins after the pack interval. When new small entries fill half of the tail
//! cache, a pass over the *busy* logs begins earlier. If the packer is slower than the producers,
//! the committer waits for it. The packer therefore finds most entries in memory, and leaves little
//! work when the load ends.
//!
//! Nothing waits for a packer that has to read the device, as for the backlog of a long pause. That
//! can be slow, and can last for hours.

use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;

/// With a small tail cache, a pass still waits for this many bytes, or its packs would be tiny.
const PASS_BYTES_MIN: u64 = 16 << 20;

/// What the packer waits for before its next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The packer continues its pass after this pause.
    InPass(Duration),
    NextPass,
}

/// The logs of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Logs {
    /// All logs that have changed.
    Changed,
    /// The logs that have grown enough for a pack that is never merged with another one.
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    BeginPass(Logs),
    Step,
    Close,
}

#[derive(Default)]
struct State {
    /// The longest time between a write and the next pass. `None` while packing is off.
    interval: Option<Duration>,
    /// When the next pass over all logs begins. `None` while no log has changed.
    due_at: Option<Instant>,
    /// The weight of the small entries that were written since the last pass began.
    new_bytes: u64,
    /// The weight of the small entries that were written, minus the work of the packer.
    unpacked_bytes: u64,
    /// Whether the packer lacks disk space or has failed. Nothing waits for it meanwhile.
    is_paused: bool,
    is_step_requested: bool,
    is_closing: bool,
}

pub(crate) struct PackSchedule {
    state: Mutex<State>,
    changed: Condvar,
    /// A pass is due after this many new bytes.
    pass_bytes: u64,
}

impl PackSchedule {
    pub(crate) fn new(tail_cache_bytes: usize) -> PackSchedule {
        PackSchedule {
            state: Mutex::default(),
            changed: Condvar::new(),
            pass_bytes: (tail_cache_bytes as u64 / 2).max(PASS_BYTES_MIN),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Turns packing on. The first pass takes the entries that an earlier process has left.
    pub(crate) fn start(&self, interval: Duration) {
        self.lock().interval = Some(interval);
        self.request_pass();
    }

    pub(crate) fn is_started(&self) -> bool {
        self.lock().interval.is_some()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.lock().is_paused
    }

    /// Whether the packer will visit new entries.
    pub(crate) fn is_active(&self) -> bool {
        let state = self.lock();
        state.interval.is_some() && !state.is_paused
    }

    /// Whether the committer should wait for the packer. The limit is 3/4 of the tail cache, which
    /// also has entries that are packed already.
    pub(crate) fn is_behind(&self) -> bool {
        self.lock().unpacked_bytes > self.pass_bytes + self.pass_bytes / 2
    }

    /// Counts a journal record whose small entries have a weight of `small_bytes`.
    pub(crate) fn written(&self, small_bytes: u64) {
        let mut state = self.lock();
        let Some(interval) = state.interval else {
            return;
        };
        let before = state.new_bytes;
        state.new_bytes += small_bytes;
        if !state.is_paused {
            state.unpacked_bytes += small_bytes;
        }
        let fills_pass = before < self.pass_bytes && state.new_bytes >= self.pass_bytes;
        if fills_pass || state.due_at.is_none() {
            state
                .due_at
                .get_or_insert_with(|| Instant::now() + interval);
            self.changed.notify_one();
        }
    }

    /// Makes a pass begin within the interval, even if nothing is written.
    pub(super) fn request_pass(&self) {
        self.written(0);
    }

    /// Makes an idle packer run a step, in which it notices disk pressure.
    pub(crate) fn request_step(&self) {
        self.lock().is_step_requested = true;
        self.changed.notify_one();
    }

    /// Counts work that the packer has done from memory.
    pub(super) fn worked(&self, bytes: usize) {
        let mut state = self.lock();
        state.unpacked_bytes = state.unpacked_bytes.saturating_sub(bytes as u64);
    }

    /// Notes that the packer has read the device.
    pub(super) fn forget_backlog(&self) {
        self.lock().unpacked_bytes = 0;
    }

    /// Notes that the packer has visited all entries from before its pass.
    pub(super) fn end_pass(&self) {
        let mut state = self.lock();
        state.unpacked_bytes = state.unpacked_bytes.min(state.new_bytes);
    }

    /// Returns whether the packer was paused before.
    pub(super) fn set_paused(&self, is_paused: bool) -> bool {
        let mut state = self.lock();
        if is_paused {
            state.unpacked_bytes = 0;
        }
        std::mem::replace(&mut state.is_paused, is_paused)
    }

    /// Ends the packer's thread.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closing = true;
        state.interval = None;
        state.unpacked_bytes = 0;
        self.changed.notify_one();
    }

    /// Waits until the packer has work. A due pass extends a pass that is still running.
    pub(super) fn wait(&self, wait: Wait) -> Wakeup {
        let step_at = match wait {
            Wait::InPass(pause) => Some(Instant::now() + pause),
            Wait::NextPass => None,
        };
        let mut state = self.lock();
        while !state.is_closing {
            let now = Instant::now();
            if state.due_at.take_if(|at| *at <= now).is_some() {
                state.new_bytes = 0;
                return Wakeup::BeginPass(Logs::Changed);
            }
            if wait == Wait::NextPass && state.new_bytes >= self.pass_bytes {
                state.new_bytes = 0;
                return Wakeup::BeginPass(Logs::Busy);
            }
            if std::mem::take(&mut state.is_step_requested) || step_at.is_some_and(|at| at <= now) {
                return Wakeup::Step;
            }
            state = match step_at.into_iter().chain(state.due_at).min() {
                Some(at) => self.changed.wait_timeout(state, at - now).unpoisoned().0,
                None => self.changed.wait(state).unpoisoned(),
            };
        }
        Wakeup::Close
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASS: u64 = 2 * PASS_BYTES_MIN;
    const NOW: Wait = Wait::InPass(Duration::ZERO);

    fn started(interval: Duration) -> PackSchedule {
        let schedule = PackSchedule::new(2 * PASS as usize);
        schedule.start(interval);
        schedule
    }

    /// What an idle packer would do next, without waiting.
    fn poll(schedule: &PackSchedule) -> Wakeup {
        schedule.request_step();
        schedule.wait(Wait::NextPass)
    }

    #[test]
    fn a_pass_begins_after_the_interval_only_if_something_was_written() {
        let schedule = started(Duration::ZERO);
        assert_eq!(poll(&schedule), Wakeup::BeginPass(Logs::Changed));
        assert_eq!(poll(&schedule), Wakeup::Step);
        schedule.written(1);
        assert_eq!(schedule.wait(NOW), Wakeup::BeginPass(Logs::Changed));
    }

    #[test]
    fn half_a_cache_of_small_entries_begins_a_pass_once_the_previous_pass_has_ended() {
        let schedule = started(Duration::from_hours(1));
        schedule.written(PASS - 1);
        assert_eq!(poll(&schedule), Wakeup::Step);
        schedule.written(1);
        assert_eq!(schedule.wait(NOW), Wakeup::Step);
        assert_eq!(poll(&schedule), Wakeup::BeginPass(Logs::Busy));
        assert_eq!(poll(&schedule), Wakeup::Step);
    }

    #[test]
    fn producers_wait_only_for_a_packer_that_runs_and_has_work() {
        let reliefs: [fn(&PackSchedule); 5] = [
            PackSchedule::forget_backlog,
            |schedule| schedule.worked(1),
            |schedule| {
                assert_eq!(poll(schedule), Wakeup::BeginPass(Logs::Busy));
                schedule.end_pass();
            },
            |schedule| {
                schedule.set_paused(true);
                schedule.written(9 * PASS);
            },
            |schedule| {
                schedule.close();
                schedule.written(9 * PASS);
            },
        ];
        for relieve in reliefs {
            let schedule = started(Duration::from_hours(1));
            schedule.written(PASS + PASS / 2);
            assert!(!schedule.is_behind());
            schedule.written(1);
            assert!(schedule.is_behind());
            relieve(&schedule);
            assert!(!schedule.is_behind());
        }
        let off = PackSchedule::new(0);
        off.written(9 * PASS);
        assert!(!off.is_behind());
    }
}
