//! Measures how fast records are acknowledged, at full speed or at a fixed rate.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::{Measurement, Progress, ProgressReporter, RandomValues, Usage, histogram};
use crate::poison::Unpoisoned;
use crate::record::splitmix;
use drave_client::{BatchReport, ClientError, Cluster, NewRecord, Producer, ProducerConfig};

/// Number of records to send before yielding to the thread's other tasks.
const RECORDS_PER_TURN: u64 = 64;

/// Settings of the measurement.
#[derive(Clone, Debug)]
pub struct ProduceLoad {
    /// Name of the topic. Records are sent to its partitions round-robin.
    pub topic: String,
    /// Size of a record's value. Values are incompressible.
    pub record_bytes: usize,
    /// Number of distinct keys, which are used in random order. `None`: records have no keys.
    pub keys: Option<u64>,
    /// Records per second; the producer catches up after delays. `None`: unlimited.
    pub rate: Option<u64>,
    /// Time before the measurement begins.
    pub warm_up: Duration,
    /// Duration of the measurement.
    pub measured: Duration,
    /// Maximum number of records. Reaching it ends the measurement early.
    pub records_max: u64,
    /// Producer settings.
    pub producer: ProducerConfig,
    /// Processes whose resource usage is measured.
    pub pids: Vec<u32>,
}

/// Counters that the producer's batch reports update.
struct Counted {
    /// Start time of the measurement, or `None` if it is not determined yet.
    from: Option<Instant>,
    until: Instant,
    records: u64,
    /// When the last counted record was acknowledged.
    last: Instant,
    latencies: Histogram<u64>,
    failure: Option<ClientError>,
}

impl Counted {
    fn report(&mut self, batch: BatchReport) {
        let now = Instant::now();
        if let Err(error) = batch.outcome {
            self.failure.get_or_insert(error);
            return;
        }
        let Some(from) = self.from else {
            return;
        };
        let counts = from..self.until;
        if counts.contains(&now) {
            self.records += batch.appended_at.len() as u64;
            self.last = now;
        }
        // Includes records that are acknowledged after the measured time: they are the slowest.
        let appended = batch.appended_at.into_iter();
        for appended_at in appended.filter(|at| counts.contains(at)) {
            let latency = (now - appended_at).as_micros() as u64;
            self.latencies.saturating_record(latency);
        }
    }
}

/// Sends records and measures the time until each is acknowledged.
pub fn produce<'a>(
    cluster: &'a Cluster,
    load: &'a ProduceLoad,
    on_progress: &'a mut dyn FnMut(Progress),
) -> LocalBoxFuture<'a, anyhow::Result<Measurement>> {
    Box::pin(produce_records(cluster, load, on_progress))
}

async fn produce_records(
    cluster: &Cluster,
    load: &ProduceLoad,
    on_progress: &mut dyn FnMut(Progress),
) -> anyhow::Result<Measurement> {
    let now = Instant::now();
    let counted = Arc::new(Mutex::new(Counted {
        from: None,
        until: now,
        records: 0,
        last: now,
        latencies: histogram()?,
        failure: None,
    }));
    let reported = counted.clone();
    let report = move |batch| reported.lock().unpoisoned().report(batch);
    let config = load.producer.clone();
    let producer = Producer::new(cluster.clone(), &load.topic, config, report).await?;
    let values = RandomValues::new(load.record_bytes);
    let partitions = producer.partitions() as u64;
    let start = Instant::now();
    let (from, until) = (start + load.warm_up, start + load.warm_up + load.measured);
    {
        let mut counted = counted.lock().unpoisoned();
        (counted.from, counted.until) = (Some(from), until);
    }
    let mut reporter = ProgressReporter::new(on_progress);
    let mut before = None;
    let mut sent = 0;
    let mut tick = tokio::time::interval(Duration::from_millis(1));
    while Instant::now() < until && sent < load.records_max {
        if before.is_none() && Instant::now() >= from {
            before = Some(Usage::of(&load.pids)?);
        }
        let due = match load.rate {
            None => sent + RECORDS_PER_TURN,
            Some(rate) => {
                tick.tick().await;
                (start.elapsed().as_secs_f64() * rate as f64) as u64
            }
        };
        let due = due.min(load.records_max);
        while sent < due {
            let turn = sent..due.min(sent + RECORDS_PER_TURN);
            sent = turn.end;
            let keys = load.keys.map(|keys| {
                let key = |number| (splitmix(number) % keys).to_be_bytes();
                turn.clone().map(key).collect::<Vec<_>>()
            });
            let records = turn.enumerate().map(|(at, number)| {
                let record = NewRecord {
                    key: keys.as_ref().map(|keys| &keys[at][..]),
                    value: Some(values.of(number)),
                    ..NewRecord::default()
                };
                ((number % partitions) as usize, record)
            });
            producer.send_all(records).await?;
        }
        tokio::task::yield_now().await;
        reporter.update(sent, sent * load.record_bytes as u64);
    }
    // If the record limit ends the load, the records in flight count too.
    let by_time = sent < load.records_max;
    if !by_time {
        producer.flush().await.context("flush")?;
    }
    let after = Usage::of(&load.pids)?;
    producer.flush().await.context("flush")?;
    drop(producer);
    let counted = counted.lock().unpoisoned();
    if let Some(failure) = &counted.failure {
        return Err(failure.clone().into());
    }
    ensure!(counted.records > 0, "no record was acknowledged in time");
    let before = before.context("the load ended during its warm-up")?;
    Ok(Measurement {
        records: counted.records,
        bytes: counted.records * load.record_bytes as u64,
        elapsed: if by_time {
            load.measured
        } else {
            counted.last - from
        },
        latencies: counted.latencies.clone(),
        used: after - before,
        offsets_skipped: 0,
    })
}
