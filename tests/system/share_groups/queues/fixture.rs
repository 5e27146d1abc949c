//! A topic of one partition, a share group of the same name, and its workers.

use std::thread;
use std::time::{Duration, Instant};

use drave_client::{BatchBuilder, Compression};
use serde_json::Value;

use crate::cli;
use crate::cluster::Cluster;
use crate::cluster::batch::now_ms;
use crate::cluster::groups::configure;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::share_groups::{ACCEPT, Caller, another, start_offset};
use crate::steps::ProduceOk;

pub(crate) const JOBS: &str = "jobs";
pub(crate) const ORDERED: (&str, &str) = ("share.ordering", "key");
pub(super) const SCHEDULED: (&str, &str) = ("share.delivery.time", "timestamp");
pub(super) const BACKOFF: &str = "share.retry.backoff.ms";
pub(super) const LOCK: &str = "share.record.lock.duration.ms";
/// A delay and a backoff that outlast any test.
pub(super) const NEVER_MS: i64 = 900_000;
pub(super) const NO_RETRY: (&str, &str) = (BACKOFF, "900000");
const FLAGS: [&str; 3] = [
    "--group-share-min-record-lock-duration-ms=1",
    "--log-cleaner-backoff-ms=50",
    "--log-retention-check-interval-ms=100",
];
/// The wait of a fetch that expects records, and of one that expects none.
const LONG_WAIT: Duration = Duration::from_secs(15);
const SHORT_WAIT: Duration = Duration::from_millis(150);

type Configs<'a> = &'a [(&'a str, &'a str)];

pub(crate) struct Queue {
    pub cluster: Cluster,
    pub kafka: Kafka,
}

impl Queue {
    /// Starts one broker.
    pub(super) fn start(group: Configs<'_>) -> Queue {
        Queue::start_with(1, group, &[])
    }

    pub(super) fn start_with(brokers: u16, group: Configs<'_>, topic: Configs<'_>) -> Queue {
        Queue::on(Cluster::start_with(brokers, &FLAGS), group, topic)
    }

    pub(crate) fn on(cluster: Cluster, group: Configs<'_>, topic: Configs<'_>) -> Queue {
        let queue = Queue {
            kafka: cluster.kafka(),
            cluster,
        };
        queue.set(("share.auto.offset.reset", "earliest"));
        group.iter().for_each(|config| queue.set(*config));
        queue.kafka.create(JOBS, 1, topic);
        queue
    }

    /// Sets a group config, once the cluster has formed.
    pub(super) fn set(&self, (name, value): (&str, &str)) {
        eventually(name, || {
            (configure(&self.kafka, JOBS, name, Some(value)) == code::NONE).then_some(())
        });
    }

    /// Writes one batch. Each character is the key of one record, and `-` is a null key.
    pub(crate) fn write(&self, keys: &str) {
        self.schedule(keys, &[0]);
    }

    /// Like [`Queue::write`], with the repeating `delays_ms`. Returns the time that they add to.
    pub(super) fn schedule(&self, keys: &str, delays_ms: &[i64]) -> i64 {
        let (mut batch, now_ms) = (BatchBuilder::with_capacity(0), now_ms());
        for (key, delay_ms) in keys.as_bytes().chunks(1).zip(delays_ms.iter().cycle()) {
            batch.push(
                now_ms + delay_ms,
                (key[0] != b'-').then_some(key),
                Some(b"job"),
            );
        }
        let batch = batch.finish(Compression::Lz4, -1, -1, -1).expect("a batch");
        self.kafka.produce_ok(JOBS, 0, batch.to_vec());
        now_ms
    }

    pub(crate) fn worker(&self, name: &str) -> Worker {
        Worker(another(&self.kafka, JOBS, name))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let arguments: Vec<&str> = line.split(' ').collect();
        let output = cli::run_at(&self.cluster.bootstrap(), &arguments);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The waiting records, as `drave group describe` reports them.
    pub(super) fn waiting(&self) -> Value {
        let printed = self.run("group describe jobs --output json");
        let group: Value = serde_json::from_str(&printed).expect("JSON");
        group["offsets"][0]["waiting"].clone()
    }

    /// Waits until the group has settled all records.
    pub(crate) fn wait_settled(&self) {
        eventually("the start offset to reach the end of the log", || {
            (start_offset(&self.kafka, JOBS, JOBS) == self.kafka.end(JOBS, 0)).then_some(())
        });
    }
}

/// A member of the group. Dropping it closes its connection.
pub(crate) struct Worker(pub Caller);

impl Worker {
    fn fetch(&mut self, wait: Duration) -> Vec<i64> {
        let ranges = self.0.acquire(wait.as_millis() as i32).into_iter();
        ranges.flat_map(|(first, last, _)| first..=last).collect()
    }

    /// Returns the offsets of the next delivery, which must not wait for the fetch's timeout.
    #[track_caller]
    pub(super) fn receive(&mut self) -> Vec<i64> {
        let began = Instant::now();
        loop {
            let offsets = self.fetch(LONG_WAIT);
            assert!(began.elapsed() < LONG_WAIT, "a stall, then {offsets:?}");
            if !offsets.is_empty() {
                return offsets;
            }
        }
    }

    /// Asserts that the next deliveries have exactly these offsets.
    #[track_caller]
    pub(crate) fn gets(&mut self, expected: &[i64]) {
        let mut offsets = Vec::new();
        while offsets.len() < expected.len() {
            offsets.extend(self.receive());
        }
        offsets.sort_unstable();
        assert_eq!(offsets, expected);
    }

    #[track_caller]
    pub(crate) fn gets_nothing(&mut self) {
        let offsets = self.fetch(SHORT_WAIT);
        assert!(offsets.is_empty(), "{offsets:?}");
    }

    /// Asserts that nothing is available, and that `event` wakes a waiting fetch.
    #[track_caller]
    pub(crate) fn gets_after(&mut self, expected: &[i64], event: impl FnOnce()) {
        self.gets_nothing();
        thread::scope(|scope| {
            scope.spawn(|| self.gets(expected));
            // The test also passes if the fetch arrives after the event.
            thread::sleep(SHORT_WAIT);
            event();
        });
    }

    #[track_caller]
    pub(crate) fn acknowledges(&mut self, offsets: &[i64], kind: i8) {
        let kinds = [kind];
        let batches: Vec<_> = offsets.iter().map(|it| (*it, *it, &kinds[..])).collect();
        assert_eq!(self.0.acknowledge(&batches), code::NONE);
    }

    /// Gets and accepts exactly these offsets.
    #[track_caller]
    pub(crate) fn completes(&mut self, offsets: &[i64]) {
        self.gets(offsets);
        self.acknowledges(offsets, ACCEPT);
    }
}

#[track_caller]
pub(super) fn assert_not_before(due_ms: i64) {
    // Both clocks count whole milliseconds.
    let early_ms = due_ms - now_ms();
    assert!(early_ms <= 2, "the record is {early_ms} ms early");
}
