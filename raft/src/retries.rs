//! Escalates background work that keeps failing.
//!
//! A loop that retries without a deadline reports the outcome of each attempt to its node's
//! [`Retries`]. A task that has failed for [`STUCK_AFTER`] without a success is *stuck*, and is
//! shown in the broker's health and metrics. A task that is no longer attempted, for example after
//! a leader change, is forgotten after [`FORGOTTEN_AFTER`].

use std::fmt::Display;
use std::time::Duration;

use drave_storage::{FailureTracker, GroupId};
use tokio::time::Instant;

const STUCK_AFTER: Duration = Duration::from_secs(30);
/// Exceeds the longest interval between two attempts of any task.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(90);

/// The name of a task, and the group that it works on, if any.
type Key = (&'static str, Option<GroupId>);

/// The failing tasks of a node.
#[derive(Default)]
pub struct Retries(FailureTracker<Key>);

/// A task that keeps failing. If it does so in several groups, the fields describe the first group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckTask {
    /// A noun phrase, such as "log compaction".
    pub task: &'static str,
    /// The group, or `None` for a task of the whole node.
    pub group: Option<GroupId>,
    /// The number of further groups in which the task is stuck.
    pub other_groups: usize,
    /// The time since the first failure.
    pub duration: Duration,
    /// The latest error.
    pub error: String,
}

impl Retries {
    /// Records the outcome of an attempt.
    pub fn report<T>(
        &self,
        task: &'static str,
        group: Option<GroupId>,
        outcome: &Result<T, impl Display>,
    ) {
        match outcome {
            Ok(_) => self.succeeded(task, group),
            Err(error) => self.failed(task, group, error),
        }
    }

    /// Records a successful attempt.
    pub fn succeeded(&self, task: &'static str, group: Option<GroupId>) {
        self.0.succeed((task, group));
    }

    /// Records a failed attempt.
    pub fn failed(&self, task: &'static str, group: Option<GroupId>, error: &dyn Display) {
        self.failed_at((task, group), error.to_string(), Instant::now());
    }

    fn failed_at(&self, key: Key, error: String, now: Instant) {
        (self.0).fail(key, error, now.into_std(), FORGOTTEN_AFTER, Duration::MAX);
    }

    /// Forgets the failures of a group whose replica was deleted.
    pub fn forget(&self, group: GroupId) {
        self.0.retain(|key| key.1 != Some(group));
    }

    /// Whether the last attempt has failed.
    pub fn is_failing(&self, task: &'static str, group: Option<GroupId>) -> bool {
        self.0.error((task, group)).is_some()
    }

    /// Returns the stuck tasks, ordered by name.
    pub fn stuck(&self) -> Vec<StuckTask> {
        self.stuck_at(Instant::now())
    }

    fn stuck_at(&self, now: Instant) -> Vec<StuckTask> {
        let now = now.into_std();
        let mut stuck: Vec<StuckTask> = Vec::new();
        for ((task, group), failures) in self.0.current(now) {
            match stuck.last_mut() {
                _ if failures.last_at - failures.first_at < STUCK_AFTER => {}
                Some(last) if last.task == task => last.other_groups += 1,
                _ => stuck.push(StuckTask {
                    task,
                    group,
                    other_groups: 0,
                    duration: now - failures.first_at,
                    error: failures.error,
                }),
            }
        }
        stuck
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_stuck_only_while_it_fails_repeatedly() {
        let (retries, start) = (Retries::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let fail = |group, seconds| {
            retries.failed_at(
                ("purge", Some(GroupId(group))),
                format!("at {seconds}"),
                at(seconds),
            );
        };
        fail(1, 0);
        fail(2, 0);
        fail(1, 29);
        assert_eq!(retries.stuck_at(at(40)), []);
        fail(1, 40);
        fail(2, 40);
        let stuck = &retries.stuck_at(at(41))[0];
        assert_eq!(
            (stuck.other_groups, stuck.duration.as_secs(), &*stuck.error),
            (1, 41, "at 40")
        );
        retries.succeeded("purge", Some(GroupId(1)));
        assert_eq!(retries.stuck_at(at(129))[0].group, Some(GroupId(2)));
        fail(2, 130);
        assert_eq!(retries.stuck_at(at(130)), [], "an unrelated failure");
        fail(2, 160);
        assert_eq!(retries.stuck_at(at(250)), [], "no longer attempted");
        fail(3, 250);
        retries.forget(GroupId(3));
        assert!(!retries.is_failing("purge", Some(GroupId(3))));
    }
}
