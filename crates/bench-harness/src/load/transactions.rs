//! Measures how many transactions producers commit, and how long a commit takes.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::{LocalBoxFuture, try_join_all};
use hdrhistogram::Histogram;
use tokio::time::{Instant, sleep};

use super::{Measurement, RandomValues, Usage, histogram};
use drave_client::{Cluster, Producer, ProducerConfig, TransactionManager};

/// Pause before a request is sent again to a coordinator that is still ending the transaction before, as in Java's
/// producer.
const CONCURRENT_PAUSE: Duration = Duration::from_millis(20);
/// `transaction.timeout.ms`.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Settings of the measurement.
#[derive(Clone, Debug)]
pub struct TransactionLoad {
    /// Name of the topic. A transaction has records in all of its partitions.
    pub topic: String,
    /// Number of producers, each with its own transactional id and connections.
    pub producers: usize,
    /// Records in a transaction.
    pub records: u64,
    /// Size of a record's value.
    pub record_bytes: usize,
    /// Time before the measurement begins.
    pub warm_up: Duration,
    /// Duration of the measurement.
    pub measured: Duration,
    /// Processes whose resource usage is measured.
    pub pids: Vec<u32>,
}

struct Committed {
    transactions: u64,
    latencies: Histogram<u64>,
}

/// Commits transactions, sequentially within each producer. The reported latency is that of the
/// commits.
pub fn transactions<'a>(
    cluster: &'a Cluster,
    load: &'a TransactionLoad,
) -> LocalBoxFuture<'a, anyhow::Result<Measurement>> {
    Box::pin(commit_transactions(cluster, load))
}

async fn commit_transactions(
    cluster: &Cluster,
    load: &TransactionLoad,
) -> anyhow::Result<Measurement> {
    let managers = (0..load.producers).map(|number| {
        let id = format!("{}-{number}", load.topic);
        let cluster = cluster.with_own_connections();
        async move {
            let manager = TransactionManager::init(cluster.clone(), &id, TIMEOUT, TIMEOUT).await?;
            let config = ProducerConfig {
                linger: Duration::ZERO,
                transactional: Some(manager.identity().clone()),
                ..ProducerConfig::default()
            };
            let producer = Producer::new(cluster, &load.topic, config, |_| {}).await?;
            anyhow::Ok((manager, producer))
        }
    });
    let producers = try_join_all(managers).await?;
    let from = Instant::now() + load.warm_up;
    let usage = async {
        tokio::time::sleep_until(from).await;
        let before = Usage::of(&load.pids)?;
        sleep(load.measured).await;
        anyhow::Ok(Usage::of(&load.pids)? - before)
    };
    let each = producers
        .iter()
        .map(|(manager, producer)| commit_in_turn(load, manager, producer, from));
    let (used, committed) = tokio::try_join!(usage, try_join_all(each))?;
    let mut latencies = histogram()?;
    for producer in &committed {
        latencies.add(&producer.latencies)?;
    }
    let transactions: u64 = committed.iter().map(|it| it.transactions).sum();
    ensure!(transactions > 0, "no transaction was committed in time");
    let records = transactions * load.records;
    Ok(Measurement {
        records,
        bytes: records * load.record_bytes as u64,
        elapsed: load.measured,
        latencies,
        used,
        offsets_skipped: 0,
    })
}

async fn commit_in_turn(
    load: &TransactionLoad,
    manager: &TransactionManager,
    producer: &Producer,
    from: Instant,
) -> anyhow::Result<Committed> {
    let values = RandomValues::new(load.record_bytes);
    let partitions: Vec<i32> = (0..producer.partitions() as i32).collect();
    let until = from + load.measured;
    let mut committed = Committed {
        transactions: 0,
        latencies: histogram()?,
    };
    while Instant::now() < until {
        begin(manager, &load.topic, &partitions).await?;
        for number in 0..load.records {
            let partition = number as usize % partitions.len();
            producer
                .send(partition, None, Some(values.of(number)))
                .await?;
        }
        producer.flush().await.context("flush")?;
        let sent_at = Instant::now();
        manager.end(true, TIMEOUT).await.context("commit")?;
        let now = Instant::now();
        if (from..until).contains(&now) {
            committed.transactions += 1;
            let latency = (now - sent_at).as_micros() as u64;
            committed.latencies.saturating_record(latency);
        }
    }
    Ok(committed)
}

/// Adds the partitions as soon as the coordinator has ended the transaction before.
async fn begin(
    manager: &TransactionManager,
    topic: &str,
    partitions: &[i32],
) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match manager
            .add_partitions(topic, partitions, Duration::ZERO)
            .await
        {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {
                sleep(CONCURRENT_PAUSE).await;
            }
            added => return added.context("cannot add partitions to the transaction"),
        }
    }
}
