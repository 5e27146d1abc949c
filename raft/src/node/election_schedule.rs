//! Schedules each group's leader checks, and limits the number of concurrent elections.
//!
//! All groups of the node share the schedule. One task, `run_elections`, takes the groups that are
//! due. openraft's own timers are disabled: a group checks for a leader only when
//! `crate::replica::leadership` finds a reason to.
//!
//! Thousands of groups may need a leader at the same moment, but at most [`CAMPAIGNS_MAX`] campaign
//! at once. An election is wasted if it outlasts the candidate's wait for votes, which would happen
//! if all groups campaigned together. Parked replicas have lower priority, and use at most half of
//! this limit. The limit bounds work, so it grows with the [`Distance`] of the voters.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::CAMPAIGNS_MAX;

/// A campaign without an outcome may be repeated after this time.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Each such part of a round trip adds 1 to the [`Distance`].
const DISTANCE_STEP_MS: u64 = 100;
/// The distance is limited, because the round trips of an overloaded node are long too.
const DISTANCE_MAX: u32 = 4;
/// The parts of a slot. Every distance divides this number.
const SLOT_PARTS: usize = 12;

/// The factor by which the network prolongs a group's elections; 1 on a local network. A distant
/// campaign mostly waits, so it takes a smaller part of a slot, and may keep it for longer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Distance(u32);

impl Distance {
    /// `round_trip` is the time to the nearest majority of the voters.
    pub(crate) fn of(round_trip: Duration) -> Distance {
        let steps = round_trip.as_millis() / u128::from(DISTANCE_STEP_MS);
        Distance((steps + 1).min(DISTANCE_MAX.into()) as u32)
    }

    /// A random delay that can separate two candidates by more than a one-way trip.
    pub(crate) fn jitter(self) -> Duration {
        Duration::from_millis(rand::random_range(0..DISTANCE_STEP_MS)) * self.0
    }
}

/// A group of this node that stands for election.
struct Campaign {
    started: Instant,
    distance: Distance,
    /// Further refusals after which the election is lost.
    refusals_left: usize,
}

impl Campaign {
    /// When the campaign releases its slot, if it has no outcome.
    fn until(&self) -> Instant {
        self.started + CAMPAIGN_TIMEOUT * self.distance.0
    }
}

/// Whether clients are likely to wait for a group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Active,
    Parked,
}

impl Urgency {
    pub(crate) fn of(is_parked: bool) -> Urgency {
        if is_parked {
            Urgency::Parked
        } else {
            Urgency::Active
        }
    }

    /// Returns the maximum number of concurrent campaigns. Further checks wait.
    fn campaigns_max(self) -> usize {
        match self {
            Urgency::Active => CAMPAIGNS_MAX,
            Urgency::Parked => CAMPAIGNS_MAX / 2,
        }
    }
}

#[derive(Default)]
struct Schedule {
    /// The scheduled checks by urgency and time; at most one for each group.
    queues: [BTreeSet<(Instant, GroupId)>; 2],
    /// The scheduled checks by group.
    due_at: HashMap<GroupId, (Instant, Urgency)>,
    campaigns: HashMap<GroupId, Campaign>,
}

impl Schedule {
    fn set(&mut self, group: GroupId, at: Instant, urgency: Urgency) {
        if let Some((at, urgency)) = self.due_at.insert(group, (at, urgency)) {
            self.queues[urgency as usize].remove(&(at, group));
        }
        self.queues[urgency as usize].insert((at, group));
        assert_eq!(
            self.queues.iter().map(BTreeSet::len).sum::<usize>(),
            self.due_at.len(),
            "{group} has two scheduled leader checks"
        );
    }

    fn used_slots(&self, now: Instant) -> usize {
        let open = self.campaigns.values().filter(|it| it.until() > now);
        let parts = open.map(|campaign| SLOT_PARTS / campaign.distance.0 as usize);
        parts.sum::<usize>() / SLOT_PARTS
    }

    /// Removes and returns the next group that is due. If no group is due, returns the time of the
    /// next attempt.
    fn take_due(&mut self, now: Instant) -> Result<GroupId, Option<Instant>> {
        self.take_from(Urgency::Active, now).or_else(|active| {
            let parked = self.take_from(Urgency::Parked, now);
            parked.map_err(|parked| active.into_iter().chain(parked).min())
        })
    }

    fn take_from(&mut self, urgency: Urgency, now: Instant) -> Result<GroupId, Option<Instant>> {
        let Some(&(at, group)) = self.queues[urgency as usize].first() else {
            return Err(None);
        };
        if at > now {
            return Err(Some(at));
        }
        if self.campaigns.len() >= urgency.campaigns_max() {
            self.campaigns.retain(|_, campaign| campaign.until() > now);
            if self.used_slots(now) >= urgency.campaigns_max() {
                return Err(self.campaigns.values().map(Campaign::until).min());
            }
        }
        self.queues[urgency as usize].remove(&(at, group));
        self.due_at.remove(&group);
        Ok(group)
    }
}

/// The scheduled checks and the campaigns of all groups of a node.
#[derive(Default)]
pub(crate) struct Elections {
    schedule: Mutex<Schedule>,
    wake: Notify,
}

impl Elections {
    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unpoisoned()
    }

    pub(crate) fn is_scheduled(&self, group: GroupId) -> bool {
        self.schedule().due_at.contains_key(&group)
    }

    /// Schedules an immediate check for a waiting client, unless one is already scheduled.
    pub(crate) fn check_soon(&self, group: GroupId) {
        let scheduled = self.schedule().due_at.get(&group).map(|(at, _)| *at);
        self.check_at(
            group,
            scheduled.unwrap_or_else(Instant::now),
            Urgency::Active,
        );
    }

    /// Makes a scheduled check urgent. If it was not urgent before, it moves to `turn`.
    pub(crate) fn hasten(&self, group: GroupId, turn: Option<Instant>) {
        let mut schedule = self.schedule();
        if let Some(&(at, Urgency::Parked)) = schedule.due_at.get(&group) {
            schedule.set(group, turn.unwrap_or(at), Urgency::Active);
            drop(schedule);
            self.wake.notify_one();
        }
    }

    /// Schedules a check for `at`. A scheduled check only becomes earlier or more urgent.
    pub(crate) fn check_at(&self, group: GroupId, at: Instant, urgency: Urgency) {
        let mut schedule = self.schedule();
        let before = schedule.due_at.get(&group).copied();
        let (at, urgency) = before.map_or((at, urgency), |it| (it.0.min(at), it.1.min(urgency)));
        if before == Some((at, urgency)) {
            return;
        }
        schedule.set(group, at, urgency);
        let is_first = schedule.queues[urgency as usize].first() == Some(&(at, group));
        drop(schedule);
        if is_first {
            self.wake.notify_one();
        }
    }

    /// Postpones an earlier check until `at`, because this replica has voted for another candidate.
    pub(crate) fn postpone(&self, group: GroupId, at: Instant) {
        let mut schedule = self.schedule();
        if let Some(&(_, urgency)) = schedule.due_at.get(&group).filter(|(due, _)| *due < at) {
            schedule.set(group, at, urgency);
        }
    }

    /// Records that the group has started a campaign, which is lost after `refusals_left` refusals.
    pub(crate) fn campaign_started(
        &self,
        group: GroupId,
        refusals_left: usize,
        distance: Distance,
    ) {
        let campaign = Campaign {
            started: Instant::now(),
            distance,
            refusals_left,
        };
        self.schedule().campaigns.insert(group, campaign);
    }

    /// Returns whether the outcome of the group's campaign is still open.
    pub(crate) fn is_campaigning(&self, group: GroupId) -> bool {
        let schedule = self.schedule();
        let campaign = schedule.campaigns.get(&group);
        campaign.is_some_and(|campaign| campaign.started.elapsed() < CAMPAIGN_TIMEOUT)
    }

    /// Returns whether the number of groups in an election is so high that less urgent work should
    /// wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.schedule().used_slots(Instant::now()) >= CAMPAIGNS_MAX / 2
    }

    /// Counts a voter that refuses its vote or is unreachable.
    pub(crate) fn vote_refused(&self, group: GroupId) {
        let mut schedule = self.schedule();
        let Some(campaign) = schedule.campaigns.get_mut(&group) else {
            return;
        };
        campaign.refusals_left = campaign.refusals_left.saturating_sub(1);
        if campaign.refusals_left == 0 {
            self.end(schedule, group);
        }
    }

    /// Ends the group's campaign, if any, because the group has a leader.
    pub(crate) fn campaign_ended(&self, group: GroupId) {
        self.end(self.schedule(), group);
    }

    fn end(&self, mut schedule: MutexGuard<'_, Schedule>, group: GroupId) {
        let was_full = schedule.campaigns.len() >= Urgency::Parked.campaigns_max();
        let has_ended = schedule.campaigns.remove(&group).is_some();
        drop(schedule);
        if was_full && has_ended {
            self.wake.notify_one();
        }
    }

    /// Waits for the next group that is due.
    pub(crate) async fn next(&self) -> GroupId {
        loop {
            let due = self.schedule().take_due(Instant::now());
            match due {
                Ok(group) => return group,
                Err(None) => self.wake.notified().await,
                Err(Some(at)) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(at) => {}
                        () = self.wake.notified() => {}
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checks_run_in_time_order_and_once_per_group() {
        let elections = Elections::default();
        let now = Instant::now();
        elections.check_at(
            GroupId(1),
            now + Duration::from_millis(100),
            Urgency::Active,
        );
        elections.check_at(GroupId(2), now + Duration::from_millis(50), Urgency::Active);
        elections.check_at(GroupId(1), now + Duration::from_secs(3600), Urgency::Active);
        elections.check_soon(GroupId(2));
        assert_eq!(elections.next().await, GroupId(2));
        assert_eq!(elections.next().await, GroupId(1));
        assert!(now.elapsed() >= Duration::from_millis(100));
        let nothing = tokio::time::timeout(Duration::from_millis(50), elections.next());
        assert!(nothing.await.is_err(), "group 1 was checked a second time");
    }

    #[tokio::test]
    async fn concurrent_campaigns_are_limited_and_a_finished_campaign_frees_its_slot() {
        let elections = Elections::default();
        let now = Instant::now();
        let last = CAMPAIGNS_MAX as u64;
        for group in 0..=last {
            elections.check_at(
                GroupId(group),
                now + Duration::from_micros(group),
                Urgency::Active,
            );
        }
        for group in 0..last {
            assert_eq!(elections.next().await, GroupId(group));
            elections.campaign_started(GroupId(group), 2, Distance(1));
        }
        // These campaigns must not time out, however slowly the test runs.
        for campaign in elections.schedule().campaigns.values_mut() {
            campaign.started += Duration::from_secs(3600);
        }
        let soon = Duration::from_millis(20);
        let next = tokio::time::timeout(soon, elections.next());
        assert!(next.await.is_err(), "the campaign limit is exceeded");
        elections.vote_refused(GroupId(3));
        let next = tokio::time::timeout(soon, elections.next());
        assert!(next.await.is_err(), "one refusal of two decides nothing");
        elections.vote_refused(GroupId(3));
        assert!(!elections.is_campaigning(GroupId(3)));
        assert_eq!(elections.next().await, GroupId(last));
        elections.campaign_started(GroupId(last), 2, Distance(1));

        // A campaign without an outcome does not block the others forever.
        elections.check_soon(GroupId(1_000));
        assert_eq!(elections.next().await, GroupId(1_000));
        assert!(now.elapsed() >= CAMPAIGN_TIMEOUT);
    }

    #[tokio::test]
    async fn a_replica_that_votes_for_another_candidate_postpones_its_campaign() {
        let elections = Elections::default();
        let now = Instant::now();
        elections.check_at(GroupId(1), now, Urgency::Active);
        elections.postpone(GroupId(1), now + Duration::from_millis(50));
        elections.postpone(GroupId(1), now + Duration::from_millis(10));
        elections.postpone(GroupId(2), now);
        assert_eq!(elections.next().await, GroupId(1));
        assert!(now.elapsed() >= Duration::from_millis(50));
        let nothing = tokio::time::timeout(Duration::from_millis(20), elections.next());
        assert!(nothing.await.is_err(), "group 2 had no check to postpone");
    }

    #[test]
    fn more_groups_campaign_at_once_if_their_voters_are_distant() {
        for (round_trip_ms, factor) in [(2, 1), (150, 2), (300, 4), (5_000, 4)] {
            let (elections, now) = (Elections::default(), Instant::now());
            let distance = Distance::of(Duration::from_millis(round_trip_ms));
            (0..1_000).for_each(|group| elections.check_at(GroupId(group), now, Urgency::Active));
            for group in std::iter::from_fn(|| elections.schedule().take_due(now).ok()) {
                elections.campaign_started(group, 2, distance);
            }
            assert_eq!(elections.schedule().campaigns.len(), factor * CAMPAIGNS_MAX);
        }
    }

    #[test]
    fn parked_replicas_campaign_last_and_use_at_most_half_of_the_slots() {
        let (elections, now) = (Elections::default(), Instant::now());
        let (half, later) = (CAMPAIGNS_MAX as u64 / 2, now + Duration::from_millis(1));
        for group in 0..=half + 1 {
            elections.check_at(GroupId(group), now, Urgency::Parked);
        }
        elections.check_at(GroupId(1_000), later, Urgency::Active);
        let next = || elections.schedule().take_due(later).ok();
        assert_eq!(next(), Some(GroupId(1_000)));
        for group in 0..half {
            assert_eq!(next(), Some(GroupId(group)));
            elections.campaign_started(GroupId(group), 2, Distance(1));
        }
        assert_eq!(next(), None);
        // A write makes the check urgent.
        elections.check_soon(GroupId(half + 1));
        assert_eq!(next(), Some(GroupId(half + 1)));
    }
}
