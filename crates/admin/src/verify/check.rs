//! Compares the replicas of one partition, window by window, while the partition stays in use.
//!
//! The comparison covers the records that were committed when it began. Offsets that retention has
//! deleted on any replica are skipped. Of compacted offsets, the replicas compare the records that
//! their last permit keeps, so a window is repeated until they have the same permit. No cleaner has
//! to complete that permit.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use drave_api::verify::{Content, ReplicaState, Response, Scan, ScanRequest, Span};
use drave_client::ClientError;
use drave_primitives::CollectTree;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::client::{Assignment, Client, POLL_INTERVAL, Unavailable};
use super::compare::{Difference, compare};

/// How long a broker has to repair one corrupt log entry before its offsets count as unreadable.
const ENTRY_REPAIR_WAIT: Duration = Duration::from_secs(10);

/// The result of comparing the replicas of a partition.
#[derive(Debug)]
pub struct Checked {
    /// The partition and its assigned replicas.
    pub assignment: Assignment,
    /// Bytes of records compared, counted for one replica.
    pub bytes: u64,
    /// Offset ranges in which replicas differ; empty if none was found.
    pub differences: Vec<Difference>,
    /// Replicas that were not compared completely, by broker id.
    pub unverified: BTreeMap<i32, Unavailable>,
    /// Brokers that found corrupt log entries and repaired them, with the first affected offset.
    pub repaired_on_read: BTreeMap<i32, i64>,
    /// A broker that hosts a replica and rejects produce requests because its disk is full.
    pub(super) full_broker: Option<i32>,
}

/// Compares the replicas of a partition. Returns `None` if its topic was deleted meanwhile.
pub async fn check(client: &Client<'_>, assignment: Assignment) -> anyhow::Result<Option<Checked>> {
    let checked = Checker::run(client, assignment).await?;
    if checked.unverified.is_empty() && checked.differences.is_empty() {
        return Ok(Some(checked));
    }
    // A replica that is being deleted or was reassigned is not a finding.
    Ok(match client.refresh(&checked.assignment).await? {
        None => None,
        Some(now) if now == checked.assignment => Some(checked),
        Some(now) => Some(Checker::run(client, now).await?),
    })
}

/// The responses of the replicas that are still compared, by broker.
type Responses = BTreeMap<i32, (ReplicaState, Scan)>;

/// What a replica has reported while it was reading the keys that its cleaner has yet to compact.
#[derive(Default)]
struct Backlog {
    /// The lowest number so far.
    offsets_left: Option<i64>,
    /// From the last response.
    unreadable: Vec<Span>,
    first_corrupt: Option<i64>,
}

impl Backlog {
    /// Returns whether the replica is closer to its end than ever before.
    fn update(&mut self, offsets_left: i64, unreadable: Vec<Span>) -> bool {
        self.first_corrupt = self.first_corrupt.or(first_corrupt_offset(&unreadable));
        self.unreadable = unreadable;
        let is_closer = self.offsets_left.is_none_or(|it| offsets_left < it);
        if is_closer {
            self.offsets_left = Some(offsets_left);
        }
        is_closer
    }
}

struct Checker<'a> {
    client: &'a Client<'a>,
    checked: Checked,
    /// The partition's Raft group id, once a replica has reported it.
    group: u64,
}

impl<'a> Checker<'a> {
    async fn run(client: &'a Client<'a>, assignment: Assignment) -> Result<Checked, ClientError> {
        let checked = Checked {
            assignment,
            bytes: 0,
            differences: Vec::new(),
            unverified: BTreeMap::new(),
            repaired_on_read: BTreeMap::new(),
            full_broker: None,
        };
        let mut checker = Checker {
            client,
            checked,
            group: 0,
        };
        let start = checker.catch_up().await?;
        let states = || start.values().map(|(state, _)| state);
        let full = start.iter().find(|(_, (state, _))| state.is_disk_full);
        checker.checked.full_broker = full.map(|(broker, _)| *broker);
        let mut next = states().map(|state| state.log_start).max().unwrap_or(0);
        let end = states()
            .map(|state| state.high_watermark)
            .min()
            .unwrap_or(0);
        while next < end {
            next = checker.compare_window(next..end).await?;
        }
        checker.compare_log_ends(&start);
        Ok(checker.checked)
    }

    /// Waits until every replica has applied all entries that any replica had applied at the start.
    async fn catch_up(&mut self) -> Result<Responses, ClientError> {
        let first = self.request_all(None, |_, _| None).await?;
        let progress = |state: &ReplicaState| (state.group, state.applied);
        let newest = first.values().map(|(state, _)| progress(state)).max();
        self.group = newest.map_or(0, |(group, _)| group);
        let behind = |state: &ReplicaState, _: &Responses| {
            (Some(progress(state)) < newest).then_some(Unavailable::Behind)
        };
        if first.values().all(|(it, _)| behind(it, &first).is_none()) {
            return Ok(first);
        }
        self.request_all(None, behind).await
    }

    /// Repeats a request to all replicas until no replica is `lagging` or the timeout expires.
    /// Replicas that are unavailable or still lagging are excluded from later requests. The timeout
    /// starts again whenever a [`Backlog`] shrinks, which can't continue forever.
    async fn request_all(
        &mut self,
        scan: Option<ScanRequest>,
        lagging: impl Fn(&ReplicaState, &Responses) -> Option<Unavailable>,
    ) -> Result<Responses, ClientError> {
        let mut deadline = Instant::now() + self.client.timeout;
        let mut backlogs: BTreeMap<i32, Backlog> = BTreeMap::new();
        loop {
            let Checked {
                assignment,
                unverified,
                ..
            } = &mut self.checked;
            let mut brokers = assignment.replicas.clone();
            brokers.retain(|broker| !unverified.contains_key(broker));
            let requests =
                (brokers.iter()).map(|it| self.client.request(*it, assignment, scan.clone()));
            let results = try_join_all(requests).await?;
            let (mut responses, mut waiting) = (Responses::new(), BTreeMap::new());
            for (broker, result) in brokers.into_iter().zip(results) {
                match result {
                    Ok(Response::Replica { state, .. })
                        if self.group != 0 && state.group > self.group =>
                    {
                        unverified.insert(broker, Unavailable::Unassigned);
                    }
                    Ok(Response::Replica { state, scan }) => {
                        responses.insert(broker, (state, scan.unwrap_or_default()));
                    }
                    Ok(Response::Compacting {
                        offsets_left,
                        unreadable,
                    }) => {
                        let backlog = backlogs.entry(broker).or_default();
                        if backlog.update(offsets_left, unreadable) {
                            deadline = Instant::now() + self.client.timeout;
                        }
                        waiting.insert(broker, Unavailable::CompactionBehind);
                    }
                    Ok(Response::NotReady) => {
                        waiting.insert(broker, Unavailable::NotReady);
                    }
                    Ok(Response::Unassigned { .. }) => {
                        unverified.insert(broker, Unavailable::Unassigned);
                    }
                    Err(unavailable) => {
                        unverified.insert(broker, unavailable);
                    }
                }
            }
            for (broker, (state, _)) in &responses {
                waiting.extend(lagging(state, &responses).map(|reason| (*broker, reason)));
            }
            if waiting.is_empty() || Instant::now() >= deadline {
                responses.retain(|broker, _| !waiting.contains_key(broker));
                unverified.extend(waiting);
                self.report_backlogs(backlogs, &responses);
                return Ok(responses);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports the unreadable offsets that brokers have found in their backlogs.
    fn report_backlogs(&mut self, backlogs: BTreeMap<i32, Backlog>, responses: &Responses) {
        for (broker, backlog) in backlogs {
            if !responses.contains_key(&broker) {
                self.compare(0..i64::MAX, &BTreeMap::from([(broker, backlog.unreadable)]));
            } else if let Some(offset) = backlog.first_corrupt {
                let repaired = &mut self.checked.repaired_on_read;
                repaired.entry(broker).or_insert(offset);
            }
        }
    }

    /// Scans `offsets` on all replicas. Compacted offsets require the same permit.
    async fn scan_all(
        &mut self,
        offsets: &Range<i64>,
        with_spans: bool,
    ) -> Result<Responses, ClientError> {
        let lagging = |state: &ReplicaState, all: &Responses| {
            let is_ahead = |(other, _): &(ReplicaState, Scan)| {
                other.compaction_number > state.compaction_number
                    && other.compaction_end > offsets.start
            };
            // The broker has restarted and is replaying its log.
            let is_replaying = state.high_watermark < offsets.end;
            (is_replaying || all.values().any(is_ahead)).then_some(Unavailable::Behind)
        };
        let request = ScanRequest {
            offsets: offsets.clone(),
            with_spans,
        };
        self.request_all(Some(request), lagging).await
    }

    /// Compares the first window of `offsets`. Returns the offset at which to continue.
    async fn compare_window(&mut self, offsets: Range<i64>) -> Result<i64, ClientError> {
        let mut responses = self.scan_all(&offsets, false).await?;
        let summary = |(_, scan): &(ReplicaState, Scan)| Some((scan.end, scan.digest?));
        let first = responses.values().next().and_then(summary);
        let agree = first.is_some() && responses.values().all(|it| summary(it) == first);
        if !agree {
            responses = self.scan_spans(&offsets, &responses).await?;
        }
        let log_start = responses.values().map(|(state, _)| state.log_start).max();
        let shortest = (responses.values().map(|(_, scan)| scan)).min_by_key(|scan| scan.end);
        let (Some(log_start), Some(shortest)) = (log_start, shortest) else {
            return Ok(offsets.end);
        };
        if shortest.end <= offsets.start {
            // A replica's high watermark had not reached the window when it was scanned, so retry.
            sleep(POLL_INTERVAL).await;
            return Ok(offsets.start);
        }
        self.checked.bytes += shortest.bytes;
        let window = offsets.start.max(log_start)..shortest.end;
        let next = window.end.max(window.start);
        let spans = responses.into_iter();
        let spans = spans.map(|(broker, (_, scan))| (broker, scan.spans));
        self.compare(window, &spans.collect_tree());
        Ok(next)
    }

    /// Scans batch by batch. A read of a corrupt log entry makes its broker repair the entry, so
    /// the scan is repeated as long as those repairs make progress.
    async fn scan_spans(
        &mut self,
        offsets: &Range<i64>,
        earlier: &Responses,
    ) -> Result<Responses, ClientError> {
        let (mut first_seen, mut last_seen) = (first_corrupt(earlier), BTreeMap::new());
        let mut deadline = Instant::now();
        loop {
            let responses = self.scan_all(offsets, true).await?;
            let corrupt = first_corrupt(&responses);
            for (broker, offset) in &corrupt {
                first_seen.entry(*broker).or_insert(*offset);
                if last_seen.get(broker) < Some(offset) {
                    last_seen.insert(*broker, *offset);
                    deadline = Instant::now() + ENTRY_REPAIR_WAIT.min(self.client.timeout);
                }
            }
            if corrupt.is_empty() || Instant::now() >= deadline {
                for (broker, offset) in first_seen {
                    if responses.contains_key(&broker) && !corrupt.contains_key(&broker) {
                        self.checked
                            .repaired_on_read
                            .entry(broker)
                            .or_insert(offset);
                    }
                }
                return Ok(responses);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that replicas that have applied the same entries have the same log end offset. This
    /// detects a wrongly applied entry even after retention has deleted it.
    fn compare_log_ends(&mut self, responses: &Responses) {
        let states = || responses.values().map(|(state, _)| state);
        let applied = states().map(|state| state.applied).max();
        if states().any(|state| Some(state.applied) != applied) {
            return;
        }
        let ends = || states().map(|state| state.log_end);
        let window = ends().min().unwrap_or(0)..ends().max().unwrap_or(0);
        let spans = responses.iter().map(|(broker, (state, _))| {
            let span = Span {
                offsets: window.clone(),
                content: Content::Batch(state.log_end.cast_unsigned()),
            };
            (*broker, vec![span])
        });
        let spans = spans.collect_tree();
        self.compare(window, &spans);
    }

    fn compare(&mut self, window: Range<i64>, spans: &BTreeMap<i32, Vec<Span>>) {
        let replica_count = self.checked.assignment.replicas.len();
        compare(window, spans, replica_count, &mut self.checked.differences);
    }
}

/// The first offset in a corrupt log entry, for each broker that has found one.
fn first_corrupt(responses: &Responses) -> BTreeMap<i32, i64> {
    let corrupt = responses
        .iter()
        .filter_map(|(broker, (_, scan))| Some((*broker, first_corrupt_offset(&scan.spans)?)));
    corrupt.collect_tree()
}

fn first_corrupt_offset(spans: &[Span]) -> Option<i64> {
    let is_corrupt = |span: &&Span| match span.content {
        Content::Unreadable {
            is_being_repaired, ..
        } => is_being_repaired,
        Content::Batch(_) => false,
    };
    spans.iter().find(is_corrupt).map(|span| span.offsets.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backlog_that_is_smaller_than_ever_extends_the_wait() {
        let mut backlog = Backlog::default();
        let extends = [90, 60, 60, 95, 70, 50].map(|left| backlog.update(left, Vec::new()));
        assert_eq!(extends, [true, true, false, false, false, true]);
    }
}
