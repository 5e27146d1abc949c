//! Checks what the members of a share group observed on one partition against the [`Rule`]s of a
//! job queue. The durability benchmark, the broker simulation and the tests with real clients all
//! use this checker. It uses none of the broker's code.
//!
//! The rules compare the time at which a request was sent with the time at which a response
//! arrived. Delays and lost responses can therefore hide a violation, but cannot feign one.
//!
//! The workload must have offsets without gaps, and no record may reach the delivery count limit.
//! All times are wall clock times in milliseconds, from the clock that the brokers use.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Tolerance for clocks that count whole milliseconds.
const MARGIN_MS: i64 = 2;

/// The configs of a share group, the records of one partition, and their deliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHistory {
    /// `share.retry.backoff.ms`
    pub backoff_ms: u32,
    /// `share.retry.backoff.max.ms`
    pub backoff_max_ms: u32,
    /// Whether `share.ordering` is `key`.
    pub is_ordered: bool,
    /// Whether `share.delivery.time` is `timestamp`.
    pub is_scheduled: bool,
    /// The records, indexed by offset.
    pub jobs: Vec<Job>,
}

/// A record and its deliveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Number of the key, or `None` for a null key.
    pub key: Option<u64>,
    /// When the producer began to send the record.
    pub produced_ms: i64,
    /// The record's timestamp.
    pub timestamp_ms: i64,
    /// The deliveries that reached a member, in any order.
    pub attempts: Vec<Attempt>,
}

/// One delivery of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The delivery count that the broker reported.
    pub count: u16,
    /// When the record reached the member.
    pub received_ms: i64,
    /// `None` if the member sent no acknowledgement, or if the broker refused it.
    pub acknowledgement: Option<Acknowledgement>,
}

/// An acknowledgement that may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// Whether the record was accepted or rejected. Otherwise it was released.
    pub settles: bool,
    /// When the member began to send the acknowledgement.
    pub sent_ms: i64,
    /// When the broker's confirmation arrived, or `None` if the outcome is unknown.
    pub confirmed_ms: Option<i64>,
}

/// A guarantee of a job queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A record waits after each failed delivery, twice as long each time.
    Backoff,
    /// A record is not delivered until all earlier records of its key are settled.
    KeyOrder,
    /// A record is not delivered before its timestamp.
    DeliveryTime,
}

impl Job {
    /// The earliest time at which the record may have been settled.
    fn settled_ms(&self) -> Option<i64> {
        let all = self.attempts.iter().filter_map(|it| it.acknowledgement);
        all.filter(|it| it.settles).map(|it| it.sent_ms).min()
    }

    /// When a member sent the release that ended delivery `count`. A confirmation proves nothing
    /// once the record may be settled, because brokers confirm any offset before the start offset.
    fn released_ms(&self, count: u16) -> Option<i64> {
        let settled_ms = self.settled_ms().unwrap_or(i64::MAX);
        (self.attempts.iter().filter(|it| it.count == count))
            .filter_map(|it| it.acknowledgement)
            .filter(|it| !it.settles && it.confirmed_ms.is_some_and(|ms| ms < settled_ms))
            .map(|it| it.sent_ms)
            .min()
    }
}

impl QueueHistory {
    /// The group configs that this history assumes.
    pub fn configs(&self) -> Vec<(&'static str, String)> {
        let mut configs = vec![
            ("share.auto.offset.reset", "earliest".to_owned()),
            ("share.retry.backoff.ms", self.backoff_ms.to_string()),
            (
                "share.retry.backoff.max.ms",
                self.backoff_max_ms.to_string(),
            ),
        ];
        if self.is_ordered {
            configs.push(("share.ordering", "key".to_owned()));
        }
        if self.is_scheduled {
            configs.push(("share.delivery.time", "timestamp".to_owned()));
        }
        configs
    }

    /// Describes each record that is certainly not settled.
    pub fn unsettled(&self) -> impl Iterator<Item = String> {
        let jobs = self.jobs.iter().enumerate();
        jobs.filter(|(_, job)| job.settled_ms().is_none())
            .map(|(offset, job)| format!("offset {offset} is not settled: {job:?}"))
    }

    /// Describes each delivery that came earlier than a rule allows.
    pub fn violations(&self) -> Vec<(Rule, String)> {
        let mut violations = Vec::new();
        // The time and the offset of each key's latest settlement among the earlier records.
        let mut keys: BTreeMap<u64, (i64, usize)> = BTreeMap::new();
        for (offset, job) in self.jobs.iter().enumerate() {
            let key = job.key.filter(|_| self.is_ordered);
            for attempt in &job.attempts {
                let (count, at_ms) = (attempt.count, attempt.received_ms);
                let is_before = |due_ms: i64| at_ms.saturating_add(MARGIN_MS) < due_ms;
                let mut report = |rule: Rule, event: String| {
                    let delivery = format!("delivery {count} of offset {offset} at {at_ms} ms");
                    violations.push((rule, format!("{delivery} came before {event}")));
                };
                if self.is_scheduled && is_before(job.timestamp_ms) {
                    report(
                        Rule::DeliveryTime,
                        format!("its timestamp, {} ms", job.timestamp_ms),
                    );
                }
                let retry_ms = self.retry_ms(job, count);
                if is_before(retry_ms) {
                    report(Rule::Backoff, format!("its backoff ended at {retry_ms} ms"));
                }
                if let Some((settled_ms, earlier)) = key.and_then(|key| keys.get(&key))
                    && at_ms < *settled_ms
                {
                    report(
                        Rule::KeyOrder,
                        format!("offset {earlier} of its key was settled"),
                    );
                }
            }
            if let Some(key) = key {
                let settled = (job.settled_ms().unwrap_or(i64::MAX), offset);
                let latest = keys.entry(key).or_insert(settled);
                *latest = settled.max(*latest);
            }
        }
        violations
    }

    /// The earliest time of delivery `count`. A delivery without a confirmed release may have
    /// failed as soon as it began, because a broker releases the records of a closed connection.
    fn retry_ms(&self, job: &Job, count: u16) -> i64 {
        let (mut due_ms, mut backoff_ms) = (job.produced_ms, self.backoff_ms);
        for failed in 1..count {
            let failed_ms = job.released_ms(failed).unwrap_or(due_ms);
            due_ms = failed_ms.saturating_add(backoff_ms.into());
            backoff_ms = backoff_ms.saturating_mul(2).min(self.backoff_max_ms);
        }
        due_ms
    }
}
