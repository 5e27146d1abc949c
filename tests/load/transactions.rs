//! A partition with many transactions recovers quickly after a kill, and its fetches stay fast.

use std::io;
use std::time::{Duration, Instant};

use drave_client::{ClientError, Cluster as Brokers, Producer, ProducerConfig, TransactionManager};
use futures_util::{StreamExt, TryStreamExt, stream};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{Kafka, code, produce, topic_name};
use crate::cluster::latency::report_at_most;
use crate::print_line;

const TOPIC: &str = "transactions";
/// Number of aborted transactions, unless `DRAVE_SCALE_TRANSACTIONS` is set. The test also creates
/// 1% as many open transactions, and 50% as many idle transactional ids.
const ABORTED: usize = 2_000;
/// Number of non-transactional records.
const PLAIN: usize = 20_000;
/// Number of concurrent producers.
const PRODUCERS: usize = 50;
/// The last Fetch version that identifies topics by name.
const FETCH_VERSION: i16 = 12;
/// Number of fetches per isolation level.
const FETCHES: usize = 9;
/// `transaction.timeout.ms`, and the limit for each request.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);
const GIVE_UP: Duration = Duration::from_secs(60);

/// Time limit from the process start until the partition has accepted a write.
const READY_MAX: Duration = Duration::from_secs(2);
/// Maximum slowdown of a `read_committed` fetch. Far above the measured ratio, because both times
/// are short.
const SLOWER_MAX: f64 = 3.0;
/// Maximum slowdown when every second batch is aborted, and must be listed in the response.
const SLOWER_ABORTED_MAX: f64 = 10.0;

#[test]
fn a_partition_with_many_transactions_restarts_and_serves_fetches() {
    let _alone = crate::lock_machine();
    let given = std::env::var("DRAVE_SCALE_TRANSACTIONS").ok();
    let aborted = given.map_or(ABORTED, |given| given.parse().expect("a number"));
    let (open, idle) = (aborted / 100, aborted / 2);
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let brokers = Brokers::new(&cluster.bootstrap(), "load");
    let began = Instant::now();
    let written = runtime.block_on(async {
        concurrently(PRODUCERS, |number| {
            abort(&brokers, number, aborted / PRODUCERS)
        })
        .await?;
        // These records are also visible to `read_committed` consumers.
        write_plain(&brokers).await?;
        concurrently(idle, |number| start(&brokers, format!("idle-{number}"))).await?;
        concurrently(open, |number| leave_open(&brokers, number)).await
    });
    written.expect("transactions");
    print_line(&format!(
        "{aborted} transactions aborted, {open} left open, {idle} more ids: {:.0?}",
        began.elapsed()
    ));

    cluster.node_mut(1).kill();
    let started = Instant::now();
    cluster.node_mut(1).start();
    let ready = time_to_write(&kafka, started);
    print_line(&format!(
        "the partition took a write {ready:.2?} after the process started"
    ));
    // Each aborted transaction has a record and a marker.
    let plain_from = (aborted / PRODUCERS * PRODUCERS * 2) as i64;
    for (what, from, slower_max) in [
        ("records outside of transactions", plain_from, SLOWER_MAX),
        ("nothing but aborted records", 0, SLOWER_ABORTED_MAX),
    ] {
        let fastest = |isolation_level| {
            let fetch = || time_to_fetch(&kafka, from, isolation_level).expect("records");
            let (times, sizes): (Vec<_>, Vec<_>) = (0..FETCHES).map(|_| fetch()).unzip();
            (times.into_iter().min().expect("several times"), sizes[0])
        };
        let ((all, bytes), (committed, listed)) = (fastest(0), fastest(1));
        let slower = committed.as_secs_f64() / all.as_secs_f64();
        print_line(&format!(
            "{what}: {bytes} bytes were fetched in {all:.2?}, and {listed} in {committed:.2?} by a reader of committed records ({slower:.2}×)"
        ));
        report_at_most(
            &format!("slowdown of read_committed, {what}"),
            slower,
            slower_max,
        );
    }
    report_at_most("a restart", ready, READY_MAX);
}

/// Runs a step for each number, [`PRODUCERS`] at a time.
async fn concurrently<T, F: Future<Output = Result<T, ClientError>>>(
    count: usize,
    step: impl FnMut(usize) -> F,
) -> Result<(), ClientError> {
    let steps = stream::iter(0..count).map(step);
    let ended = steps.buffer_unordered(PRODUCERS);
    ended.try_for_each(|_| async { Ok(()) }).await
}

async fn start(brokers: &Brokers, id: String) -> Result<TransactionManager, ClientError> {
    TransactionManager::init(brokers.clone(), &id, TIMEOUT, TIMEOUT).await
}

async fn begin(
    brokers: &Brokers,
    id: String,
) -> Result<(TransactionManager, Producer), ClientError> {
    let manager = start(brokers, id).await?;
    let config = ProducerConfig {
        linger: Duration::ZERO,
        transactional: Some(manager.identity().clone()),
        ..ProducerConfig::default()
    };
    let producer = Producer::new(brokers.clone(), TOPIC, config, |_| {}).await?;
    Ok((manager, producer))
}

async fn write(manager: &TransactionManager, producer: &Producer) -> Result<(), ClientError> {
    manager.add_partitions(TOPIC, &[0], TIMEOUT).await?;
    producer.send(0, None, Some(b"value")).await?;
    producer.flush().await
}

async fn abort(brokers: &Brokers, number: usize, count: usize) -> Result<(), ClientError> {
    let (manager, producer) = begin(brokers, format!("aborts-{number}")).await?;
    for _ in 0..count {
        write(&manager, &producer).await?;
        manager.end(false, TIMEOUT).await?;
    }
    Ok(())
}

async fn write_plain(brokers: &Brokers) -> Result<(), ClientError> {
    let config = ProducerConfig::default();
    let producer = Producer::new(brokers.clone(), TOPIC, config, |_| {}).await?;
    for _ in 0..PLAIN {
        producer.send(0, None, Some(&[b'v'; 200])).await?;
    }
    producer.flush().await
}

async fn leave_open(brokers: &Brokers, number: usize) -> Result<(), ClientError> {
    let (manager, producer) = begin(brokers, format!("open-{number}")).await?;
    write(&manager, &producer).await
}

/// Retries a write until the partition accepts it. Returns the time since `from`.
fn time_to_write(kafka: &Kafka, from: Instant) -> Duration {
    loop {
        let batch = Batch::of(&[("k", "v")]).encode();
        let leader = kafka.leader(TOPIC, 0);
        let response = leader.and_then(|mut wire| produce(&mut wire, TOPIC, 0, batch));
        if response.is_ok_and(|response| response.error_code == code::NONE) {
            return from.elapsed();
        }
        assert!(from.elapsed() < GIVE_UP, "no write for {GIVE_UP:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Fetches all records from an offset in one request. Returns the latency and the response size.
fn time_to_fetch(kafka: &Kafka, from: i64, isolation_level: i8) -> io::Result<(Duration, usize)> {
    let partition = FetchPartition::default()
        .with_fetch_offset(from)
        .with_partition_max_bytes(i32::MAX);
    let topic = FetchTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_isolation_level(isolation_level)
        .with_max_bytes(i32::MAX)
        .with_topics(vec![topic]);
    let mut leader = kafka.leader(TOPIC, 0)?;
    let began = Instant::now();
    leader.send(FETCH_VERSION, &request)?;
    let response = leader.read_frame()?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((began.elapsed(), response.len()))
}
