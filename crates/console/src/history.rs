//! Each broker's metrics for the last 15 minutes, for the console's charts. Longer ranges need
//! Prometheus.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drave_broker::broker::Broker;
use drave_kafka_server::request_metrics::RequestMetrics;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metrics::process::Process;
use drave_protocol::api_key::ApiKey;
use drave_raft::RaftNode;
use drave_storage::{DurationCounts, Unpoisoned};
use serde::{Deserialize, Serialize};

pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const SAMPLES_MAX: usize = 180;

/// A broker's metrics for one interval. Sent between brokers: never reorder the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// End of the interval, in milliseconds since 1970.
    pub at_ms: i64,
    /// Bytes of Produce requests per second.
    pub received: f64,
    /// Bytes of Fetch responses per second.
    pub sent: f64,
    /// Produce requests per second.
    pub produced: f64,
    /// Produce latency (p99) in milliseconds; `None` without Produce requests.
    pub produce_p99_ms: Option<f64>,
    /// CPU cores in use.
    pub cores: f64,
    pub memory_bytes: u64,
}

/// Samples of this broker, oldest first.
#[derive(Default)]
pub(crate) struct History {
    samples: Mutex<VecDeque<Sample>>,
}

/// Totals since the broker started.
#[derive(Clone, Default)]
struct Totals {
    received: u64,
    sent: u64,
    produce: DurationCounts,
    cpu_seconds: f64,
    memory_bytes: u64,
}

impl Totals {
    fn now(metrics: &RequestMetrics) -> Totals {
        let process = Process::this();
        let mut totals = Totals {
            cpu_seconds: process.cpu_seconds.unwrap_or(0.0),
            memory_bytes: process.resident_bytes.unwrap_or(0),
            ..Totals::default()
        };
        for api in metrics.by_api() {
            match api.api {
                ApiKey::Produce => {
                    totals.received = api.request_bytes;
                    totals.produce = api.durations;
                }
                ApiKey::Fetch => totals.sent = api.response_bytes,
                _ => {}
            }
        }
        totals
    }

    fn since(&self, before: &Totals, seconds: f64, at_ms: i64) -> Sample {
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
        Sample {
            at_ms,
            received: rate(self.received, before.received),
            sent: rate(self.sent, before.sent),
            produced: rate(self.produce.count(), before.produce.count()),
            produce_p99_ms: p99_ms(&self.produce, &before.produce),
            cores: (self.cpu_seconds - before.cpu_seconds).max(0.0) / seconds,
            memory_bytes: self.memory_bytes,
        }
    }
}

/// Returns the upper bound of the p99 bucket for the durations recorded since `before`.
fn p99_ms(now: &DurationCounts, before: &DurationCounts) -> Option<f64> {
    let pairs = now.buckets.iter().zip(&before.buckets);
    let new = pairs.map(|((bound, now), (_, before))| (*bound, now.saturating_sub(*before)));
    let total: u64 = new.clone().map(|(_, count)| count).sum();
    let (mut counted, mut last) = (0, 0.0);
    for (bound, count) in new {
        counted += count;
        if bound.is_finite() {
            last = bound * 1_000.0;
        }
        if total > 0 && counted * 100 >= total * 99 {
            return Some(last);
        }
    }
    None
}

impl History {
    /// Adds a sample at each interval.
    pub(crate) async fn sample(self: Arc<Self>, broker: Arc<Broker>) {
        let clock = broker.raft.clock();
        let mut ticks = tokio::time::interval(INTERVAL);
        let mut before = (Instant::now(), Totals::now(&broker.request_metrics));
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let (at, totals) = (Instant::now(), Totals::now(&broker.request_metrics));
            let seconds = (at - before.0).as_secs_f64().max(0.001);
            let sample = totals.since(&before.1, seconds, clock.now_ms());
            before = (at, totals);
            let mut samples = self.samples.lock().unpoisoned();
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(sample);
        }
    }
}

/// Requests a broker's samples.
#[derive(Serialize, Deserialize)]
struct Samples;

peer_request!(Samples, Vec<Sample>, Service::History);

/// Registers the peer service that returns this broker's samples.
pub(crate) fn serve(raft: &RaftNode, history: &Arc<History>) {
    peer_calls::serve(raft, history, |history, _, Samples| async move {
        history
            .samples
            .lock()
            .unpoisoned()
            .iter()
            .cloned()
            .collect()
    });
}

/// Returns a broker's samples; empty if it does not respond or does not support the request.
pub(crate) async fn of_broker(raft: &RaftNode, broker: u32) -> Vec<Sample> {
    let timeout = Duration::from_secs(2);
    let result = peer_calls::call(raft, broker, &Samples, timeout).await;
    result.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use drave_storage::DurationHistogram;

    use super::*;

    #[test]
    fn the_percentile_covers_only_the_last_interval() {
        let histogram = DurationHistogram::default();
        histogram.observe(Duration::from_secs(2));
        let before = histogram.counts();
        assert_eq!(p99_ms(&before, &before), None);
        for _ in 0..99 {
            histogram.observe(Duration::from_micros(300));
        }
        histogram.observe(Duration::from_millis(80));
        assert_eq!(p99_ms(&histogram.counts(), &before), Some(0.5));
        histogram.observe(Duration::from_secs(60));
        histogram.observe(Duration::from_secs(60));
        assert_eq!(p99_ms(&histogram.counts(), &before), Some(10_000.0));
    }
}
