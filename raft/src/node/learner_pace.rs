//! Throttles replication to learners. Voters are not throttled, because producers wait for them.
//!
//! A learner may need a whole log. At full speed, that log would fill the disk queue of the
//! learner's node and delay the entries of other groups. The bytes in flight to the learners on one
//! node are therefore bounded, so a slower disk receives less. An operator can also set a limit in
//! bytes per second.
//!
//! If a group has all its voters, its durability is not at risk: the learner is part of a
//! reassignment, which should not affect producers. While producers are writing, each append to
//! such a learner is followed by a pause that is longer than the append took.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::limits::LEARNER_BYTES_IN_FLIGHT_MAX;
use crate::types::ReplicaId;

/// So many times as long as an append took, this node sends nothing to learners that can wait.
const REST: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(1);
/// The next learner need not wait for an append that takes longer.
const TURN_MAX: Duration = Duration::from_secs(1);
/// Somebody has written within this time: producers are served.
const SERVED: Duration = Duration::from_millis(100);
/// How often one that waits looks whether it still can.
const LOOK: Duration = Duration::from_millis(100);

/// Rates for the replicas that catch up, in bytes per second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Throttle {
    /// For all throttled replicas together.
    pub in_total: Option<u64>,
    /// For the throttled replicas on one broker.
    pub by_broker: BTreeMap<u32, u64>,
    /// The throttled replicas: groups and brokers.
    pub replicas: BTreeSet<(GroupId, u32)>,
}

impl Throttle {
    /// Rates for a replica: that for all, under `None`, and that for its broker.
    fn rates(&self, group: GroupId, broker: u32) -> impl Iterator<Item = (Option<u32>, u64)> {
        let in_total = self.in_total.map(|rate| (None, rate));
        let to_broker = self.by_broker.get(&broker);
        let to_broker = to_broker.map(|rate| (Some(broker), *rate));
        let is_throttled = self.replicas.contains(&(group, broker));
        (in_total.into_iter().chain(to_broker)).filter(move |_| is_throttled)
    }
}

/// Pace of all groups that a node leads.
pub(crate) struct LearnerPace {
    began: Instant,
    /// When somebody last wrote, in milliseconds since then.
    served: AtomicU64,
    /// Until when learners that can wait rest …
    rests_until: Mutex<Instant>,
    /// … which then get an append in turn.
    turns: Arc<Semaphore>,
    /// Groups of those that wait for it, once for each of them.
    waiting: Mutex<Vec<GroupId>>,
    throttle: ArcSwap<Throttle>,
    /// When all bytes so far would have been sent at the rate for a broker, or for all.
    even_at: Mutex<HashMap<Option<u32>, Instant>>,
    /// Room for bytes on their way, by broker.
    room: Mutex<HashMap<u32, Arc<Semaphore>>>,
}

impl Default for LearnerPace {
    fn default() -> LearnerPace {
        let now = Instant::now();
        LearnerPace {
            began: now,
            served: AtomicU64::new(0),
            rests_until: Mutex::new(now),
            turns: Arc::new(Semaphore::new(1)),
            waiting: Mutex::default(),
            throttle: ArcSwap::default(),
            even_at: Mutex::default(),
            room: Mutex::default(),
        }
    }
}

impl LearnerPace {
    pub(crate) fn set_throttle(&self, throttle: Throttle) {
        self.throttle.store(Arc::new(throttle));
    }

    /// Notes that somebody writes.
    pub(crate) fn note_served(&self) {
        // 0 is never.
        let now = (self.began.elapsed().as_millis() as u64).max(1);
        // The same for many appends, and then no other core has to hear of it.
        if self.served.load(Ordering::Relaxed) != now {
            self.served.store(now, Ordering::Relaxed);
        }
    }

    fn is_serving(&self) -> bool {
        let served = Duration::from_millis(self.served.load(Ordering::Relaxed));
        !served.is_zero() && self.began.elapsed().saturating_sub(served) < SERVED
    }

    /// Waits until a learner may be sent so many bytes. They count as on their way until the permit is
    /// dropped. Producers go before one that `can_wait`, as long as that is so.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        (group, broker): (GroupId, u32),
        bytes: usize,
        can_wait: impl Fn() -> bool,
    ) -> Option<OnItsWay> {
        let even_at = self.spend(group, broker, bytes as u64, Instant::now());
        if let Some(even_at) = even_at {
            sleep_until(even_at).await;
        }
        let turn = self.turn(group, can_wait).await;
        let room = {
            let mut rooms = self.room.lock().unpoisoned();
            let new = || Arc::new(Semaphore::new(LEARNER_BYTES_IN_FLIGHT_MAX));
            Arc::clone(rooms.entry(broker).or_insert_with(new))
        };
        let bytes = bytes.min(LEARNER_BYTES_IN_FLIGHT_MAX) as u32;
        let room = room.acquire_many_owned(bytes).await.ok()?;
        Some(OnItsWay {
            pace: self.clone(),
            since: Instant::now(),
            turn,
            _room: room,
        })
    }

    /// Waits for its turn, and until the learners have rested. `None` if it can't wait for that.
    async fn turn(
        &self,
        group: GroupId,
        can_wait: impl Fn() -> bool,
    ) -> Option<OwnedSemaphorePermit> {
        let waits = || self.is_serving() && can_wait();
        if !waits() {
            return None;
        }
        let _waiting = Waiting::new(self, group);
        let mut turn = pin!(self.turns.clone().acquire_owned());
        let turn = loop {
            match timeout(LOOK, &mut turn).await {
                Ok(turn) => break turn.ok()?,
                Err(_) if waits() => {}
                Err(_) => return None,
            }
        };
        loop {
            let (now, until) = (Instant::now(), *self.rests_until.lock().unpoisoned());
            if until <= now || !waits() {
                return Some(turn);
            }
            sleep_until(until.min(now + LOOK)).await;
        }
    }

    /// Whether a learner of the group waits for its turn, and is not to be taken for one that has stalled.
    pub(crate) fn has_waiting(&self, group: GroupId) -> bool {
        self.waiting.lock().unpoisoned().contains(&group)
    }

    /// Counts bytes for a learner, and returns when they may be sent.
    fn spend(&self, group: GroupId, broker: u32, bytes: u64, now: Instant) -> Option<Instant> {
        let throttle = self.throttle.load();
        let mut may_send = None;
        for (key, rate) in throttle.rates(group, broker) {
            let seconds = bytes as f64 / rate.max(1) as f64;
            let seconds = Duration::from_secs_f64(seconds.min(f64::from(u32::MAX)));
            let mut even_at = self.even_at.lock().unpoisoned();
            let even_at = even_at.entry(key).or_insert(now);
            let start = now.max(*even_at);
            *even_at = start + seconds;
            may_send = may_send.max(Some(start));
        }
        may_send
    }
}

/// Marks a group as long as one of its learners waits.
struct Waiting<'a>(&'a LearnerPace, GroupId);

impl Waiting<'_> {
    fn new(pace: &LearnerPace, group: GroupId) -> Waiting<'_> {
        pace.waiting.lock().unpoisoned().push(group);
        Waiting(pace, group)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Waiting(pace, group) = self;
        let mut waiting = pace.waiting.lock().unpoisoned();
        if let Some(at) = waiting.iter().position(|it| it == group) {
            waiting.swap_remove(at);
        }
    }
}

/// An append to a learner.
pub(crate) struct OnItsWay {
    pace: Arc<LearnerPace>,
    since: Instant,
    /// Of one that could wait for it.
    turn: Option<OwnedSemaphorePermit>,
    _room: OwnedSemaphorePermit,
}

impl OnItsWay {
    /// Waits for a step of an append, which may be one to a learner. Its turn ends first, if the learner's link or broker takes
    /// too long.
    pub(crate) async fn wait<T>(append: &mut Option<OnItsWay>, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        if let Some(append) = append.as_mut().filter(|it| it.turn.is_some()) {
            match timeout_at(append.since + TURN_MAX, &mut step).await {
                Ok(outcome) => return outcome,
                Err(_) => append.turn = None,
            }
        }
        step.await
    }
}

impl Drop for OnItsWay {
    fn drop(&mut self) {
        if self.turn.is_none() {
            return;
        }
        let now = Instant::now();
        let rest = (now - self.since).saturating_mul(REST).min(REST_MAX);
        *self.pace.rests_until.lock().unpoisoned() = now + rest;
    }
}

/// The members of a group that is led here, while some of them catch up.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) learners: Vec<ReplicaId>,
    pub(crate) voters: Vec<ReplicaId>,
}

pub(crate) type Learners = ArcSwap<Members>;

/// What a learner has gained on the others since it last rested. Rests may take a part of that, never all: it has to arrive at
/// some time.
#[derive(Debug)]
pub(crate) struct Gain {
    sent: AtomicU64,
    /// The end of what was committed when it last rested.
    committed: AtomicU64,
}

impl Default for Gain {
    fn default() -> Gain {
        Gain {
            sent: AtomicU64::new(0),
            committed: AtomicU64::new(u64::MAX),
        }
    }
}

impl Gain {
    /// Whether a learner that is sent `entries` may rest: at most half as many have come since.
    ///
    /// `committed` is the end of what is committed, if this leader knows it yet.
    pub(crate) fn is_enough(&self, entries: u64, committed: Option<u64>) -> bool {
        let Some(committed) = committed else {
            return true;
        };
        let sent = self.sent.load(Ordering::Relaxed) + entries;
        let come = committed.saturating_sub(self.committed.load(Ordering::Relaxed));
        let is_enough = come <= sent / 2;
        self.sent
            .store(if is_enough { 0 } else { sent }, Ordering::Relaxed);
        if is_enough {
            self.committed.store(committed, Ordering::Relaxed);
        }
        is_enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_learners_share_their_rates() {
        let pace = LearnerPace::default();
        let now = Instant::now();
        let spend = |group, broker| pace.spend(GroupId(group), broker, 500, now);
        assert_eq!(spend(1, 4), None);
        pace.set_throttle(Throttle {
            in_total: Some(1_000),
            by_broker: BTreeMap::from([(5, 100)]),
            replicas: BTreeSet::from([(GroupId(1), 4), (GroupId(2), 5)]),
        });
        let after = |ms| Some(now + Duration::from_millis(ms));
        assert_eq!(spend(1, 4), after(0));
        assert_eq!(spend(1, 4), after(500));
        assert_eq!(spend(2, 5), after(1_000));
        assert_eq!(spend(2, 5), after(5_000), "the slower one counts");
        assert_eq!(spend(1, 5), None, "not throttled");
    }

    const MIB: usize = LEARNER_BYTES_IN_FLIGHT_MAX;

    #[tokio::test]
    async fn little_is_on_its_way_to_a_broker_at_a_time() {
        let pace = Arc::new(LearnerPace::default());
        let first = pace.admit((GroupId(1), 4), usize::MAX, || true).await;
        let second = pace.admit((GroupId(2), 4), 1, || true);
        let waits = tokio::time::timeout(Duration::from_millis(20), second).await;
        assert!(waits.is_err(), "it has to wait");
        let other = pace.admit((GroupId(2), 5), 1, || true).await;
        assert!(other.is_some(), "another one");
        drop(first);
        assert!(pace.admit((GroupId(2), 4), 1, || true).await.is_some());
    }

    #[tokio::test]
    async fn who_can_wait_rests_while_producers_are_served() {
        let pace = Arc::new(LearnerPace::default());
        pace.note_served();
        assert_ne!(pace.served.load(Ordering::Relaxed), 0);
        // Keeps the write recent, however slowly the test runs.
        pace.served.store(u64::MAX, Ordering::Relaxed);
        let append = pace.admit((GroupId(1), 4), MIB, || true).await;
        let took = Duration::from_millis(200);
        tokio::time::sleep(took).await;
        let ended = Instant::now();
        drop(append);
        assert!(*pace.rests_until.lock().unpoisoned() >= ended + took * REST);
        // The pause must not end during the checks below.
        *pace.rests_until.lock().unpoisoned() += Duration::from_secs(3600);
        let begins = async |can_wait: bool| {
            let append = pace.admit((GroupId(1), 4), MIB, || can_wait);
            (tokio::time::timeout(Duration::from_millis(50), append).await).is_ok()
        };
        assert!(!begins(true).await, "it rests");
        assert!(begins(false).await, "it is in danger");
    }

    #[tokio::test]
    async fn nobody_rests_where_nobody_writes() {
        let pace = Arc::new(LearnerPace::default());
        let append = pace.admit((GroupId(1), 4), MIB, || true).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(append);
        let append = pace.admit((GroupId(1), 4), MIB, || true);
        let begun = tokio::time::timeout(Duration::from_millis(200), append).await;
        assert!(begun.is_ok());
    }

    #[test]
    fn a_learner_keeps_half_of_what_it_gains() {
        let gain = Gain::default();
        assert!(gain.is_enough(100, None), "a new leader");
        assert!(gain.is_enough(100, Some(1_000)), "the first append");
        assert!(
            !gain.is_enough(100, Some(1_060)),
            "others write nearly as fast"
        );
        assert!(!gain.is_enough(100, Some(1_120)));
        assert!(gain.is_enough(100, Some(1_130)));
        assert!(gain.is_enough(100, Some(1_130)));
    }
}
