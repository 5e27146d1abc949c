//! Checks the records that the members of a consumer group polled, and the positions from which
//! they polled.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::Checker;
use super::kinds::FindingKind;
use super::log::{Log, held_by_all};
use super::sample::{Sample, Subject};
use crate::history::{Ending, Poll};

/// Offsets that a group may have committed for one partition.
#[derive(Default)]
struct Committed {
    /// The time of each commit request, with the highest offset requested up to that time.
    requested: Vec<(u64, i64)>,
    /// The time of each commit confirmation, with the highest offset confirmed up to that time.
    confirmed: Vec<(u64, i64)>,
    /// Offsets of aborted transactions.
    aborted: HashSet<i64>,
}

impl Committed {
    /// Sorts the commits by time, and replaces each offset by the highest one so far.
    fn sort(&mut self) {
        for commits in [&mut self.requested, &mut self.confirmed] {
            commits.sort_unstable();
            let mut highest = 0;
            for (_, offset) in commits {
                highest = highest.max(*offset);
                *offset = highest;
            }
        }
    }
}

/// The highest offset committed by `time_us`.
fn at(commits: &[(u64, i64)], time_us: u64) -> i64 {
    let after = commits.partition_point(|(at_us, _)| *at_us <= time_us);
    after.checked_sub(1).map_or(0, |last| commits[last].1)
}

impl Checker<'_> {
    pub(super) fn check_polls(&mut self) {
        let history = self.history;
        let committed = self.committed();
        let mut joined_us: HashMap<(u32, i32), u64> = HashMap::new();
        for it in &history.transforms.assignments {
            // A member may rejoin in the same generation. Keep its first join time.
            let joined_us = joined_us.entry((it.member, it.generation));
            joined_us.or_insert(it.joined_us);
        }
        // End offset of the last committed poll, by member, generation and partition.
        let mut ended: HashMap<(u32, i32, u32), i64> = HashMap::new();
        let logs = std::mem::take(&mut self.logs);
        for poll in &history.transforms.polls {
            let known = logs.get(poll.partition as usize);
            let joined_us = joined_us.get(&(poll.member, poll.generation));
            let (Some(log), Some(joined_us)) = (known, joined_us) else {
                self.findings.violation(FindingKind::BrokenHistory, || {
                    format!(
                        "{}, but the partition is not assigned to the member",
                        describe(poll)
                    )
                });
                continue;
            };
            self.check_polled(poll, log);
            let committed = &committed[&poll.partition];
            let own = ended.entry((poll.member, poll.generation, poll.partition));
            let own = own.or_default();
            let least = at(&committed.confirmed, *joined_us).max(*own);
            let most = at(&committed.requested, poll.polled_us);
            self.check_position(poll, log, least..most, &committed.aborted);
            if self.is_committed(poll.transaction) {
                *own = poll.next_offset;
            }
        }
        self.logs = logs;
    }

    fn is_committed(&self, transaction: u32) -> bool {
        let transaction = self.transactions.numbered(transaction);
        transaction.is_some_and(|it| matches!(it.ending, Ending::Committed { .. }))
    }

    /// Offsets that the group may have committed, by partition.
    fn committed(&self) -> HashMap<u32, Committed> {
        let transforms = &self.history.transforms;
        let confirmed_us: HashMap<u32, u64> = (transforms.commits.iter())
            .filter_map(|commit| Some((commit.transaction, commit.committed_us?)))
            .collect();
        let mut all: HashMap<u32, Committed> = HashMap::new();
        for poll in &transforms.polls {
            let committed = all.entry(poll.partition).or_default();
            let transaction = self.transactions.numbered(poll.transaction);
            match transaction.and_then(|it| it.ending.asked_us()) {
                Some(asked_us) => committed.requested.push((asked_us, poll.next_offset)),
                None => drop(committed.aborted.insert(poll.next_offset)),
            }
            if let Some(confirmed_us) = confirmed_us.get(&poll.transaction) {
                committed.confirmed.push((*confirmed_us, poll.next_offset));
            }
        }
        all.values_mut().for_each(Committed::sort);
        all
    }

    /// Checks that a poll returned exactly the log's records between its two positions, in order.
    fn check_polled(&mut self, poll: &Poll, logs: &[Log<'_>]) {
        let mut last = poll.from_offset - 1;
        for seen in &poll.seen {
            let reader = || format!("member {}", poll.member);
            let held = logs.is_empty() || logs.iter().any(|log| log.has(seen));
            self.check_seen(poll.partition, poll.polled_us, seen, reader, (logs, held));
            if seen.offset <= last {
                self.findings.violation(FindingKind::NonMonotonicPoll, || {
                    let text = format!(
                        "{}: offset {} came after {last}",
                        describe(poll),
                        seen.offset
                    );
                    Sample::about([Subject::Transaction(poll.transaction)], text)
                });
            }
            last = seen.offset;
        }
        let polled: HashSet<i64> = poll.seen.iter().map(|it| it.offset).collect();
        let mut all = held_by_all(logs, poll.from_offset..poll.next_offset);
        if let Some(missed) = all.find(|offset| !polled.contains(offset)) {
            self.findings.violation(FindingKind::PollSkip, || {
                let text = format!(
                    "{}: offset {missed} is not among its records",
                    describe(poll)
                );
                Sample::about([Subject::Transaction(poll.transaction)], text)
            });
        }
    }

    /// Checks that a member polled from a position between `committed.start`, the highest offset
    /// known to be committed, and `committed.end`, the highest that may be committed.
    fn check_position(
        &mut self,
        poll: &Poll,
        logs: &[Log<'_>],
        committed: Range<i64>,
        aborted: &HashSet<i64>,
    ) {
        let polls = &self.history.transforms.polls;
        let from = poll.from_offset;
        let (again, skipped) = (from..committed.start, committed.end..from);
        if held_by_all(logs, again).next().is_some() {
            self.findings.violation(FindingKind::NonMonotonicPoll, || {
                let before = committed.start;
                let text = format!(
                    "{}: the group had committed offset {before}",
                    describe(poll)
                );
                Sample::about(with_predecessor(polls, poll), text)
            });
        }
        if held_by_all(logs, skipped).next().is_some() {
            let (kind, why) = if aborted.contains(&from) {
                (
                    FindingKind::SkipAfterAbort,
                    "the offset is from an aborted transaction",
                )
            } else {
                (FindingKind::PollSkip, "the offset was never committed")
            };
            self.findings.violation(kind, || {
                let end = committed.end;
                let text = format!("{}: {why}; the group had committed {end}", describe(poll));
                Sample::about(with_predecessor(polls, poll), text)
            });
        }
    }
}

/// The transactions of a poll and of the previous poll of its partition.
fn with_predecessor(polls: &[Poll], poll: &Poll) -> impl Iterator<Item = Subject> + use<> {
    let is_earlier = |it: &&Poll| it.partition == poll.partition && it.polled_us < poll.polled_us;
    let previous = polls.iter().rfind(is_earlier).map(|it| it.transaction);
    let numbers = previous.into_iter().chain([poll.transaction]);
    numbers.map(Subject::Transaction)
}

fn describe(poll: &Poll) -> String {
    format!(
        "partition {}: member {} polled from offset {} at {} µs in generation {}",
        poll.partition, poll.member, poll.from_offset, poll.polled_us, poll.generation
    )
}
