//! Checks a share group. Each record must be delivered to one member at a time, until it is
//! accepted, is rejected or reaches the delivery count limit.

use std::collections::BTreeMap;

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::Sample;
use crate::history::{
    Acknowledged, Acknowledgement, Delivery, DeliveryAction, History, SharedRecord,
};
use crate::record::RecordId;

/// Tolerance for lock expiry: brokers count in whole milliseconds and use timers.
const LOCK_MARGIN_US: u64 = 10_000;
/// Longest time from sending a request until a broker processes it, without faults.
const LATE_US: u64 = 10_000_000;

/// Partition, offset and id of a record. After data loss, the log may have another record at the
/// same offset.
type RecordAt = (u32, i64, RecordId);

/// One delivery of one record.
#[derive(Clone, Copy)]
struct RecordDelivery<'a> {
    delivery: &'a Delivery,
    record: &'a SharedRecord,
}

impl RecordDelivery<'_> {
    /// The acknowledgement, if the broker has applied it.
    fn acknowledged(&self) -> Option<&Acknowledgement> {
        let acknowledgement = self.delivery.acknowledgement.as_ref();
        acknowledgement.filter(|it| it.outcome == Acknowledged::Done)
    }

    fn settles(&self) -> bool {
        self.record.treatment != DeliveryAction::Released
    }

    /// The interval in which the member certainly held the lock: from the response until the
    /// acknowledgement, or until the lock duration had passed since the request. It requires a
    /// response to the acknowledgement, which proves that the session was open. A broker releases
    /// the records of a closed session.
    fn locked(&self) -> Option<(u64, u64)> {
        let delivery = self.delivery;
        let acknowledgement = delivery.acknowledgement.as_ref()?;
        if matches!(acknowledgement.outcome, Acknowledged::Unknown { .. }) {
            return None;
        }
        let ends_us = (delivery.sent_us + delivery.lock_us).saturating_sub(LOCK_MARGIN_US);
        Some((delivery.arrived_us, ends_us.min(acknowledgement.sent_us)))
    }

    fn describe(&self) -> String {
        let (delivery, count) = (self.delivery, self.record.delivery_count);
        let (member, sent_us, arrived_us) =
            (delivery.member, delivery.sent_us, delivery.arrived_us);
        let then = match &delivery.acknowledgement {
            None => "never acknowledged".to_owned(),
            Some(it) => format!(
                "{:?} at {} µs: {:?}",
                self.record.treatment, it.sent_us, it.outcome
            ),
        };
        format!(
            "share consumer {member} from {sent_us} to {arrived_us} µs (delivery {count}, {then})"
        )
    }
}

fn describe((partition, offset, id): RecordAt) -> String {
    let record = describe_record(id);
    format!("partition {partition} offset {offset}: {record}")
}

/// Fetches without a response. Each may have delivered any record of its partitions once.
struct LostFetches {
    /// The send times of the fetches, by partition.
    sent_us: BTreeMap<u32, Vec<u64>>,
    /// Maximum delay before a broker processes such a fetch. TCP doubles its retransmission
    /// timeout, so a segment can arrive as long after a fault as the fault lasted.
    late_us: u64,
}

impl LostFetches {
    fn new(history: &History) -> LostFetches {
        let mut sent_us: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        for fetch in &history.shares.lost_fetches {
            for partition in &fetch.partitions {
                sent_us.entry(*partition).or_default().push(fetch.sent_us);
            }
        }
        let faults = history.faults.iter();
        let longest_us = faults.map(|it| it.until_us.saturating_sub(it.from_us));
        LostFetches {
            sent_us,
            late_us: 2 * longest_us.max().unwrap_or(0) + LATE_US,
        }
    }

    /// Number of lost fetches that a broker may have processed within this interval.
    fn between(&self, partition: u32, from_us: u64, until_us: u64) -> usize {
        let sent = self.sent_us.get(&partition);
        let sent = sent.into_iter().flatten();
        let within = |at_us: &&u64| **at_us <= until_us && **at_us + self.late_us >= from_us;
        sent.filter(within).count()
    }
}

impl<'a> Checker<'a> {
    /// Checks all deliveries, and the records that are unfinished at the end.
    pub(super) fn check_shares(&mut self) {
        let shares = &self.history.shares;
        if shares.deliveries_max == 0 {
            return;
        }
        let lost = LostFetches::new(self.history);
        let given = self.check_given();
        for (at, given) in &given {
            self.check_locks(*at, given);
            self.check_settled_once(*at, given);
            self.check_counts(*at, given, &lost);
        }
        if !shares.had_time {
            return;
        }
        let logs = std::mem::take(&mut self.logs);
        for (partition, logs) in (0..).zip(&logs) {
            for seen in logs.first().iter().flat_map(|log| log.seen.iter()) {
                if let Ok(id) = seen.record {
                    let at = (partition, seen.offset, id);
                    let given = given.get(&at).map_or(&[][..], Vec::as_slice);
                    self.check_end(at, given, &lost);
                }
            }
        }
        self.logs = logs;
    }

    /// Checks that the delivered records were valid to read. Returns the deliveries of each record.
    fn check_given(&mut self) -> BTreeMap<RecordAt, Vec<RecordDelivery<'a>>> {
        let history = self.history;
        let logs = std::mem::take(&mut self.logs);
        let mut given: BTreeMap<RecordAt, Vec<RecordDelivery<'a>>> = BTreeMap::new();
        for delivery in &history.shares.deliveries {
            let (member, partition) = (delivery.member, delivery.partition);
            let Some(logs) = logs.get(partition as usize) else {
                self.findings.violation(FindingKind::BrokenHistory, || {
                    format!(
                        "share consumer {member} received records of the unknown partition \
                         {partition}"
                    )
                });
                continue;
            };
            for record in &delivery.records {
                let seen = &record.seen;
                let held = logs.is_empty() || logs.iter().any(|log| log.has(seen));
                let reader = || format!("share consumer {member}");
                self.check_seen(partition, delivery.arrived_us, seen, reader, (logs, held));
                if let Ok(id) = seen.record {
                    let deliveries = given.entry((partition, seen.offset, id)).or_default();
                    deliveries.push(RecordDelivery { delivery, record });
                }
            }
        }
        self.logs = logs;
        given
    }

    /// Reports a record that two members held at the same time. A leader change releases the
    /// partition's locks.
    fn check_locks(&mut self, at: RecordAt, given: &[RecordDelivery<'_>]) {
        for (place, later) in given.iter().enumerate() {
            let Some((from_us, until_us)) = later.locked() else {
                continue;
            };
            let epoch = later.delivery.leader_epoch;
            let other = given[..place].iter().find(|earlier| {
                let overlaps = |(from, until): (u64, u64)| from.max(from_us) < until.min(until_us);
                epoch.is_some()
                    && earlier.delivery.leader_epoch == epoch
                    && earlier.locked().is_some_and(overlaps)
            });
            if let Some(other) = other {
                self.findings.violation(FindingKind::TwoHolders, || {
                    let (one, two) = (other.describe(), later.describe());
                    let text = format!("{}: {one}, {two}", describe(at));
                    Sample::of_record(at.2, text)
                });
            }
        }
    }

    /// Reports a record that was fetched after the broker confirmed its acceptance or rejection.
    fn check_settled_once(&mut self, at: RecordAt, given: &[RecordDelivery<'_>]) {
        let settled = given.iter().filter(|it| it.settles());
        let settled = settled.filter_map(|it| Some((it, it.acknowledged()?.answered_us)));
        let Some((settled, settled_us)) = settled.min_by_key(|(_, answered_us)| *answered_us)
        else {
            return;
        };
        for again in given.iter().filter(|it| it.delivery.sent_us > settled_us) {
            self.findings
                .violation(FindingKind::DeliveredAfterAcceptance, || {
                    let (before, after) = (settled.describe(), again.describe());
                    let text = format!("{}: {before}, and again {after}", describe(at));
                    Sample::of_record(at.2, text)
                });
        }
    }

    /// Returns the time of the record's last delivery, or its produce time if it was never
    /// delivered. The last delivery's count already includes all earlier lost deliveries.
    fn last_us<'g, 'd: 'g>(
        &self,
        at: RecordAt,
        given: impl Iterator<Item = &'g RecordDelivery<'d>>,
    ) -> u64 {
        let delivered = given.map(|it| it.delivery.sent_us).max();
        delivered.unwrap_or_else(|| {
            let sent = self.index.find(at.2);
            sent.map_or(0, |it| self.history.writes[it.position].sent_us)
        })
    }

    /// Checks the delivery counts. An acknowledged delivery is persisted; other deliveries may be
    /// lost in a leader change. A delivery whose response was lost also counts.
    fn check_counts(&mut self, at: RecordAt, given: &[RecordDelivery<'_>], lost: &LostFetches) {
        for it in given {
            let (sent_us, arrived_us) = (it.delivery.sent_us, it.delivery.arrived_us);
            let before = || given.iter().filter(|it| it.delivery.arrived_us < sent_us);
            let least = before().map(|before| {
                let stored = before.acknowledged();
                let stored = stored.is_some_and(|it| it.answered_us < sent_us);
                before.record.delivery_count + u16::from(stored)
            });
            let least = least.max().unwrap_or(1);
            let others = given.iter().filter(|other| {
                !std::ptr::eq(other.record, it.record) && other.delivery.sent_us <= arrived_us
            });
            let highest = others.map(|other| other.record.delivery_count).max();
            let lost = lost.between(at.0, self.last_us(at, before()), arrived_us);
            let most = usize::from(highest.unwrap_or(0)) + 1 + lost;
            let most = most.min(usize::from(self.history.shares.deliveries_max));
            let count = it.record.delivery_count;
            if count < least || usize::from(count) > most {
                let is_promised = !self.history.shares.has_approximate_counts;
                self.findings
                    .add(FindingKind::WrongDeliveryCount, is_promised, || {
                        let (record, it) = (describe(at), it.describe());
                        let text = format!(
                            "{record}: {it}; expected a delivery count from {least} to {most}"
                        );
                        Sample::of_record(at.2, text)
                    });
            }
        }
    }

    /// Reports a record in the log that the group has not finished.
    fn check_end(&mut self, at: RecordAt, given: &[RecordDelivery<'_>], lost: &LostFetches) {
        let may_be_settled = |it: &RecordDelivery<'_>| {
            let acknowledgement = it.delivery.acknowledgement.as_ref();
            let refused = |it: &Acknowledgement| it.outcome == Acknowledged::Refused;
            it.settles() && acknowledgement.is_some_and(|it| !refused(it))
        };
        let counts = given.iter().map(|it| it.record.delivery_count);
        let highest = usize::from(counts.max().unwrap_or(0));
        let deliveries = highest + lost.between(at.0, self.last_us(at, given.iter()), u64::MAX);
        let is_out_of_deliveries = deliveries >= usize::from(self.history.shares.deliveries_max);
        if is_out_of_deliveries || given.iter().any(may_be_settled) {
            return;
        }
        match given.last() {
            None => self.findings.violation(FindingKind::NeverDelivered, || {
                let text = format!(
                    "{} is in the log, but no share consumer received it",
                    describe(at)
                );
                Sample::of_record(at.2, text)
            }),
            Some(last) => self.findings.violation(FindingKind::NeverSettled, || {
                let text = format!("{}: last delivered to {}", describe(at), last.describe());
                Sample::of_record(at.2, text)
            }),
        }
    }
}
