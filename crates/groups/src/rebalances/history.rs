//! Keeps the latest rebalances of a coordinator's groups for one term, and logs them.
//!
//! A history outlives its live group, so that it shows why the last member was removed. At the
//! memory limit, the group whose last rebalance is the oldest loses its history.
//!
//! Each group has its own log rate, far below the coordinator's, so that one group cannot hide the
//! others. Evictions have a separate rate, so that joins cannot hide them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use drave_api::rebalances::Rebalance;
use drave_storage::RateLimiter;
use tracing::info;

use super::{Event, bounded};
use crate::group_type::GroupType;
use crate::limits::{GROUP_REBALANCES_MAX, REBALANCE_HISTORY_BYTES_MAX};

const GROUP_LINES_PER_SECOND: f64 = 1.0;
const COORDINATOR_LINES_PER_SECOND: f64 = 20.0;
/// A burst can have the lines of this much time.
const BURST: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Histories {
    groups: HashMap<Arc<str>, History>,
    /// Group ids by [`History::serial`].
    by_age: BTreeMap<u64, Arc<str>>,
    bytes: usize,
    lines: LogRate,
}

#[derive(Default)]
struct History {
    /// Orders the groups by their last entries.
    serial: u64,
    /// Newest first.
    entries: VecDeque<Rebalance>,
    eviction_lines: LogRate,
    other_lines: LogRate,
    /// Lines suppressed since the group's last line.
    withheld: u64,
}

#[derive(Default)]
struct LogRate(Option<RateLimiter>);

impl LogRate {
    /// Returns whether a line may be logged, and then charges it.
    fn pass(&mut self, lines_per_second: f64, now: Instant) -> bool {
        let limiter = self.0.get_or_insert_with(|| {
            let idle_since = now.checked_sub(BURST).unwrap_or(now);
            RateLimiter::new(lines_per_second).with_burst(BURST, idle_since)
        });
        let passes = limiter.paid_at().is_none_or(|at| at < now);
        if passes {
            limiter.charge(1, now);
        }
        passes
    }
}

impl History {
    fn bytes(&self, group: &str) -> usize {
        let spare = (self.entries.capacity() - self.entries.len()) * size_of::<Rebalance>();
        let entries: usize = self.entries.iter().map(Rebalance::bytes).sum();
        size_of::<History>() + group.len() + entries + spare
    }
}

impl Histories {
    /// The group's entries, newest first.
    pub(crate) fn of(&self, group: &str) -> Vec<Rebalance> {
        let history = self.groups.get(group).into_iter();
        history.flat_map(|it| it.entries.iter().cloned()).collect()
    }

    pub(crate) fn forget(&mut self, group: &str) {
        self.take(group);
    }

    fn take(&mut self, group: &str) -> Option<(Arc<str>, History)> {
        let (id, history) = self.groups.remove_entry(group)?;
        self.by_age.remove(&history.serial);
        self.bytes -= history.bytes(group);
        Some((id, history))
    }

    /// Adds events that have happened at the wall-clock time `at_ms`.
    pub(crate) fn record(
        &mut self,
        group: &str,
        of: GroupType,
        events: Vec<Event>,
        at_ms: i64,
        now: Instant,
    ) {
        let known = self.take(group);
        let (id, mut history) = known.unwrap_or_else(|| (group.into(), History::default()));
        for event in events {
            let lines = if event.cause.is_eviction() {
                &mut history.eviction_lines
            } else {
                &mut history.other_lines
            };
            if lines.pass(GROUP_LINES_PER_SECOND, now)
                && self.lines.pass(COORDINATOR_LINES_PER_SECOND, now)
            {
                log(group, of, &event, std::mem::take(&mut history.withheld));
            } else {
                history.withheld += 1;
            }
            history.entries.truncate(GROUP_REBALANCES_MAX - 1);
            history.entries.push_front(Rebalance {
                at_ms,
                epoch: event.epoch,
                ..event.cause.entry
            });
        }
        history.serial = self.by_age.last_key_value().map_or(0, |(last, _)| last + 1);
        self.bytes += history.bytes(group);
        self.by_age.insert(history.serial, id.clone());
        self.groups.insert(id, history);
        while self.bytes > REBALANCE_HISTORY_BYTES_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.forget(&oldest);
        }
    }
}

/// The log quotes and escapes string fields.
fn log(group: &str, of: GroupType, event: &Event, withheld: u64) {
    let message = match (event.cause.is_eviction(), event.starts_rebalance) {
        (true, true) => "evicted a member, and started a group rebalance",
        (true, false) => "evicted a member during a group rebalance",
        (false, true) => "started a group rebalance",
        (false, false) => "a member left during a group rebalance",
    };
    let entry = &event.cause.entry;
    info!(
        group = bounded(group),
        protocol = of.name(),
        epoch = event.epoch,
        reason = entry.reason,
        member = entry.member_id,
        instance_id = entry.instance_id,
        client_id = entry.client_id,
        host = entry.host,
        client_reason = entry.client_reason,
        withheld,
        "{message}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rebalances::{Cause, Reason};

    /// Records events, and returns the number of suppressed lines since the group's last line.
    fn record(all: &mut Histories, group: &str, reason: Reason, count: i32, now: Instant) -> u64 {
        let long = "é".repeat(1_000);
        let events = (1..=count).map(|epoch| Event {
            cause: Cause::of_member(reason, &long, Some(&long), &long, "/::1"),
            epoch,
            starts_rebalance: true,
        });
        all.record(group, GroupType::Consumer, events.collect(), 0, now);
        all.groups[group].withheld
    }

    #[test]
    fn a_noisy_group_hides_neither_its_evictions_nor_other_groups() {
        let (all, now) = (&mut Histories::default(), Instant::now() + BURST);
        assert_eq!(record(all, "noisy", Reason::MemberJoined, 1_000, now), 980);
        assert_eq!(record(all, "quiet", Reason::MemberJoined, 1, now), 0);
        assert_eq!(record(all, "noisy", Reason::SessionTimeout, 1, now), 0);
        let later = now + Duration::from_secs(2);
        assert_eq!(record(all, "noisy", Reason::MemberJoined, 5, later), 3);
    }

    #[test]
    fn many_groups_stay_within_the_limits_of_memory_and_log_rate() {
        let (all, now) = (&mut Histories::default(), Instant::now() + BURST);
        let mut logged = 0;
        for group in 0..200 {
            logged += 30 - record(all, &group.to_string(), Reason::MemberLeft, 30, now);
            assert!(all.bytes <= REBALANCE_HISTORY_BYTES_MAX);
        }
        assert_eq!(logged, 400);
        assert!(all.of("0").is_empty());
        assert!(all.of("199").iter().map(|it| it.epoch).eq((11..=30).rev()));
        (0..200).for_each(|group| all.forget(&group.to_string()));
        assert_eq!((all.bytes, all.by_age.len()), (0, 0));
    }
}
