//! Tracks failing background tasks. Callers read their own clock, which may be simulated, and log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::poison::Unpoisoned;

/// The consecutive failures of one task.
#[derive(Clone, Debug)]
pub struct Failure<E> {
    /// The latest error.
    pub error: E,
    /// The time of the first failure.
    pub first_at: Instant,
    /// The time of the latest failure.
    pub last_at: Instant,
    lifetime: Duration,
    logged_at: Instant,
}

impl<E> Failure<E> {
    fn is_current(&self, now: Instant) -> bool {
        now - self.last_at < self.lifetime
    }
}

/// The tasks, identified by `K`, whose last attempt has failed with an `E`.
pub struct FailureTracker<K, E = String> {
    failing: Mutex<BTreeMap<K, Failure<E>>>,
}

impl<K, E> Default for FailureTracker<K, E> {
    fn default() -> Self {
        FailureTracker {
            failing: Mutex::default(),
        }
    }
}

impl<K: Copy + Ord, E: Clone> FailureTracker<K, E> {
    /// Records a failure that expires after `lifetime`. Returns whether to log it: the first
    /// failure is logged, and then one per `log_interval`. `Duration::MAX` means never for both.
    pub fn fail(
        &self,
        task: K,
        error: E,
        now: Instant,
        lifetime: Duration,
        log_interval: Duration,
    ) -> bool {
        let mut failing = self.failing.lock().unpoisoned();
        let earlier = failing.get(&task).filter(|it| it.is_current(now));
        let logged = earlier.filter(|it| now - it.logged_at < log_interval);
        let should_log = logged.is_none();
        let failure = Failure {
            error,
            first_at: earlier.map_or(now, |it| it.first_at),
            last_at: now,
            lifetime,
            logged_at: logged.map_or(now, |it| it.logged_at),
        };
        failing.insert(task, failure);
        should_log
    }

    /// Records a success. Returns whether the task had a failure.
    pub fn succeed(&self, task: K) -> bool {
        self.failing.lock().unpoisoned().remove(&task).is_some()
    }

    /// Forgets the tasks for which `keep` returns false.
    pub fn retain(&self, keep: impl Fn(&K) -> bool) {
        (self.failing.lock().unpoisoned()).retain(|task, _| keep(task));
    }

    /// The latest error of a task. An expired error remains until [`Self::current`] removes it.
    pub fn error(&self, task: K) -> Option<E> {
        Some(self.failing.lock().unpoisoned().get(&task)?.error.clone())
    }

    /// Removes the expired failures, and returns the remaining failures in the order of `K`.
    pub fn current(&self, now: Instant) -> BTreeMap<K, Failure<E>> {
        let mut failing = self.failing.lock().unpoisoned();
        failing.retain(|_, it| it.is_current(now));
        failing.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_logged_once_per_interval_and_lasts_until_a_success_or_its_expiry() {
        let (tracker, start) = (FailureTracker::<u8, u64>::default(), Instant::now());
        let secs = Duration::from_secs;
        let fail = |at| tracker.fail(1, at, start + secs(at), secs(90), secs(60));
        let first_at = |at| Some(tracker.current(start + secs(at)).get(&1)?.first_at - start);
        assert_eq!([0, 59, 60, 119].map(fail), [true, false, true, false]);
        assert_eq!(
            (first_at(208), tracker.error(1)),
            (Some(secs(0)), Some(119))
        );
        assert!(fail(209));
        assert_eq!([298, 299].map(first_at), [Some(secs(209)), None]);
        assert!(fail(300) && tracker.succeed(1) && !tracker.succeed(1) && fail(301));
        let permanent = |at| tracker.fail(2, at, start + secs(at), Duration::MAX, Duration::MAX);
        assert_eq!([0, 1 << 30].map(permanent), [true, false]);
    }
}
