//! [`Parking`]: the state that a node's replicas share with the task that parks them
//! (`crate::node::parker`).

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::{GroupId, Unpoisoned};
use tokio::time::Instant;

use crate::limits::{BACKGROUND_WAKES_MAX, INSTANCE_BYTES};

/// Determines when the replicas of groups with records are parked. Other groups are never parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParkingPolicy {
    /// A replica that was not used for this long is parked.
    pub idle: Duration,
    /// Memory budget of the running replicas. Above it, the least recently used replicas are parked
    /// early. Replicas in use are never parked, so they can exceed the budget.
    pub budget_bytes: usize,
    /// After this time, a leader's unfinished catch-up no longer delays other parked leaders. The
    /// leader may be parked again if its slowest follower has not advanced for this long.
    pub catch_up_turn: Duration,
}

impl Default for ParkingPolicy {
    fn default() -> ParkingPolicy {
        ParkingPolicy {
            idle: Duration::from_secs(30),
            budget_bytes: 256 << 20,
            catch_up_turn: Duration::from_secs(30),
        }
    }
}

#[derive(Default)]
struct State {
    policy: ParkingPolicy,
    /// Estimated memory of the running instances.
    bytes: usize,
    /// Groups that have started an instance since the parker's last round.
    started: Vec<GroupId>,
    /// Parked leaders that have to contact a follower.
    wanted: BTreeSet<GroupId>,
    /// The group that was last taken from `wanted`.
    last_wanted: Option<GroupId>,
    /// The time slot most recently returned by [`Parking::next_background_write`].
    background_write: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Parking(Mutex<State>);

impl Parking {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn policy(&self) -> ParkingPolicy {
        self.lock().policy
    }

    pub(crate) fn set_policy(&self, policy: ParkingPolicy) {
        self.lock().policy = policy;
    }

    /// Estimated memory of the running instances.
    pub(crate) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        let state = self.lock();
        state.bytes >= state.policy.budget_bytes
    }

    /// Records that a replica has started an instance.
    pub(crate) fn started(&self, group: GroupId) {
        let mut state = self.lock();
        state.bytes += INSTANCE_BYTES;
        state.started.push(group);
    }

    /// Takes the groups that have started an instance since the last call.
    pub(crate) fn take_started(&self) -> Vec<GroupId> {
        std::mem::take(&mut self.lock().started)
    }

    /// Sets the memory of all instances except those still queued for [`Parking::take_started`].
    pub(crate) fn set_bytes(&self, bytes: usize) {
        let mut state = self.lock();
        state.bytes = bytes + state.started.len() * INSTANCE_BYTES;
    }

    /// Requests a background wake-up of a replica for which no client is waiting.
    pub(crate) fn wake_later(&self, group: GroupId) {
        self.lock().wanted.insert(group);
    }

    /// Takes the next group of [`Parking::wake_later`]. Groups are served round-robin by id, so
    /// that repeated requests for one group cannot starve other groups.
    pub(crate) fn take_wanted(&self) -> Option<GroupId> {
        let state = &mut *self.lock();
        let later =
            (state.last_wanted).and_then(|last| state.wanted.range(GroupId(last.0 + 1)..).next());
        let group = *later.or(state.wanted.first())?;
        state.last_wanted = state.wanted.take(&group);
        state.last_wanted
    }

    /// Reserves the time at which a background job may write to a parked replica.
    pub(crate) fn next_background_write(&self, now: Instant) -> Instant {
        let pause = Duration::from_secs(1) / BACKGROUND_WAKES_MAX as u32;
        let last = &mut self.lock().background_write;
        *last.insert(last.map_or(now, |last| now.max(last + pause)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_wake_request_is_queued_behind_the_other_groups() {
        let parking = Parking::default();
        (1..=3).for_each(|id| parking.wake_later(GroupId(id)));
        let take_and_return = |_| {
            let group = parking.take_wanted()?;
            parking.wake_later(group);
            Some(group.0)
        };
        assert_eq!(
            Vec::from_iter((0..4).filter_map(take_and_return)),
            [1, 2, 3, 1]
        );
    }

    #[test]
    fn background_writes_are_rate_limited_without_bursts() {
        let (parking, now) = (Parking::default(), Instant::now());
        let times = (0..=BACKGROUND_WAKES_MAX).map(|_| parking.next_background_write(now));
        let times = Vec::from_iter(times);
        assert_eq!(times[0], now);
        assert_eq!(times[BACKGROUND_WAKES_MAX], now + Duration::from_secs(1));
        let later = now + Duration::from_secs(60);
        assert_eq!(parking.next_background_write(later), later);
        assert!(parking.next_background_write(later) > later);
    }
}
