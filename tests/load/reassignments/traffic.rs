//! Producers that write numbered records to all partitions at a fixed rate, and a check of the
//! result.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_client::{
    BatchReport, Cluster, Consumer, ConsumerConfig, Producer, ProducerConfig, records,
};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};

use crate::cluster::corruption::noise;

/// Each producer writes to its own subset of the partitions.
const PRODUCERS: usize = 4;
const VALUE_BYTES: usize = 1_000;
/// Records per partition in one burst.
const BURST_RECORDS: u64 = 25;
/// A record that does not arrive within this time counts as lost.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Running producers.
pub(crate) struct Traffic {
    runtime: Runtime,
    stops: Arc<AtomicBool>,
    reported: Arc<Mutex<Reported>>,
    producers: Vec<JoinHandle<Sent>>,
}

#[derive(Default)]
struct Reported {
    /// Times from a batch's first record to its acknowledgement, since they were last collected.
    latencies: Vec<Duration>,
    /// Batches that failed, or whose base offset differs from the number of their first record.
    failures: Vec<String>,
}

impl Reported {
    fn take(&mut self, batch: BatchReport) {
        self.latencies.push(batch.appended_at[0].elapsed());
        if !matches!(batch.outcome, Ok(offset) if offset == batch.first as i64) {
            self.failures.push(format!("{batch:?}"));
        }
    }
}

/// Statistics of one producer.
struct Sent {
    /// Record count by partition.
    counts: BTreeMap<usize, u64>,
    /// Number of retried batches, by error.
    retries: BTreeMap<String, u64>,
}

/// Produce latencies.
pub(crate) struct Latencies(Vec<Duration>);

impl Latencies {
    pub(crate) fn p99(&self) -> Duration {
        self.at(0.99)
    }

    fn at(&self, part: f64) -> Duration {
        let Latencies(sorted) = self;
        sorted[((sorted.len() - 1) as f64 * part) as usize]
    }
}

impl Display for Latencies {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [half, most, all] = [0.5, 0.99, 1.0].map(|part| self.at(part));
        let count = self.0.len();
        write!(
            formatter,
            "{count} batches acknowledged, p50 {half:.0?}, p99 {most:.0?}, max {all:.0?}"
        )
    }
}

impl Traffic {
    /// Starts idempotent producers with `acks=all` and a total rate of `bytes_per_second`.
    pub(crate) fn start(bootstrap: &str, topic: &str, bytes_per_second: u64) -> Traffic {
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let (stops, reported) = (
            Arc::<AtomicBool>::default(),
            Arc::<Mutex<Reported>>::default(),
        );
        let pause = (BURST_RECORDS * VALUE_BYTES as u64 * PRODUCERS as u64) as f64
            / bytes_per_second as f64;
        let producers = (0..PRODUCERS).map(|share| {
            let (stops, reported) = (stops.clone(), reported.clone());
            let cluster = Cluster::new(bootstrap, "load");
            let report = move |batch| reported.lock().expect("no panic").take(batch);
            let topic = topic.to_owned();
            runtime.spawn(async move {
                let config = ProducerConfig::default();
                let producer = Producer::new(cluster, &topic, config, report).await;
                let producer = producer.expect("a producer");
                write(&producer, share, Duration::from_secs_f64(pause), &stops).await
            })
        });
        let producers = producers.collect();
        Traffic {
            runtime,
            stops,
            reported,
            producers,
        }
    }

    /// Returns the latencies since the last call.
    pub(crate) fn latencies(&self) -> Latencies {
        let mut latencies = std::mem::take(&mut self.reported.lock().expect("no panic").latencies);
        assert!(!latencies.is_empty(), "nothing is acknowledged any more");
        latencies.sort_unstable();
        Latencies(latencies)
    }

    /// Stops the producers when all their records are acknowledged.
    pub(crate) fn stop(self) -> Written {
        self.stops.store(true, Ordering::Relaxed);
        let (mut counts, mut retries) = (BTreeMap::new(), BTreeMap::new());
        for producer in self.producers {
            let sent = self.runtime.block_on(producer).expect("no send fails");
            counts.extend(sent.counts);
            for (error, count) in sent.retries {
                *retries.entry(error).or_default() += count;
            }
        }
        let failures = &self.reported.lock().expect("no panic").failures;
        assert!(failures.is_empty(), "{failures:#?}");
        Written {
            runtime: self.runtime,
            counts,
            retries,
        }
    }
}

/// Sends bursts of records to every [`PRODUCERS`]th partition in turn.
async fn write(producer: &Producer, share: usize, pause: Duration, stops: &AtomicBool) -> Sent {
    let mut counts: BTreeMap<usize, u64> = (share..producer.partitions())
        .step_by(PRODUCERS)
        .map(|partition| (partition, 0))
        .collect();
    let mut value = noise(share as u64, VALUE_BYTES).into_bytes();
    let mut due = interval(pause);
    loop {
        for (partition, count) in &mut counts {
            if stops.load(Ordering::Relaxed) {
                producer.flush().await.expect("all are acknowledged");
                let retries = producer.retries();
                return Sent { counts, retries };
            }
            due.tick().await;
            for number in *count..*count + BURST_RECORDS {
                value[..8].copy_from_slice(&number.to_be_bytes());
                let sent = producer.send(*partition, None, Some(&value)).await;
                sent.expect("a send");
            }
            *count += BURST_RECORDS;
        }
    }
}

/// Statistics of all producers.
pub(crate) struct Written {
    runtime: Runtime,
    /// Record count by partition.
    counts: BTreeMap<usize, u64>,
    /// Number of retried batches, by error.
    pub(crate) retries: BTreeMap<String, u64>,
}

impl Written {
    /// Checks that every partition has each record once and in order. Returns the value bytes.
    pub(crate) fn check(&self, bootstrap: &str, topic: &str) -> u64 {
        let cluster = Cluster::new(bootstrap, "check");
        self.runtime.block_on(self.read(cluster, topic))
    }

    async fn read(&self, cluster: Cluster, topic: &str) -> u64 {
        let from = self.counts.keys().map(|partition| (*partition as i32, 0));
        let config = ConsumerConfig::default();
        let consumer = Consumer::start(cluster, topic, &from.collect(), config).await;
        let mut consumer = consumer.expect("a consumer");
        let mut missing = self.counts.clone();
        while !missing.is_empty() {
            let fetched = timeout(READ_TIMEOUT, consumer.next()).await;
            let fetched = fetched.unwrap_or_else(|_| panic!("lost records: {missing:?}"));
            let fetched = fetched.expect("the consumer continues").expect("no error");
            let partition = fetched.partition as usize;
            let count = self.counts[&partition];
            for record in fetched
                .batches
                .iter()
                .flat_map(|it| records(it).expect("records"))
            {
                let left = missing.get_mut(&partition);
                let left = left.unwrap_or_else(|| panic!("partition {partition}: more than sent"));
                let next = count - *left;
                let value = record.value.expect("a value");
                assert_eq!(value[..8], next.to_be_bytes(), "partition {partition}");
                assert_eq!(record.offset, next as i64, "partition {partition}");
                *left -= 1;
                if *left == 0 {
                    missing.remove(&partition);
                }
            }
        }
        self.counts.values().sum::<u64>() * VALUE_BYTES as u64
    }
}
