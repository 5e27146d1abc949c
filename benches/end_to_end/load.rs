//! The measured workloads. They use topics with replication factor 3, idempotent producers with
//! `acks=all`, and no compression.

use std::time::Duration;

use anyhow::ensure;
use drave_bench::load::{
    self, ConsumeLoad, Measurement, ProduceLoad, ShareLoad, TransactionLoad, Usage,
};
use drave_client::{ConsumerConfig, ProducerConfig, check, topic_name};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use crate::cpu::Generator;
use crate::figures::Figures;
use crate::servers::Servers;

/// `linger.ms` of a producer in Kafka 4.
const LINGER: Duration = Duration::from_millis(5);
/// `buffer.memory` of the producer.
const BUFFER_BYTES: usize = 16 << 20;
/// Practically no time limit, for loads that end after a number of records.
const UNLIMITED: Duration = Duration::from_secs(24 * 3600);

/// Topic configs that keep about 64 to 128 MiB of each partition.
pub(crate) const BOUNDED: [(&str, &str); 3] = [
    ("retention.bytes", "67108864"),
    ("segment.bytes", "67108864"),
    ("file.delete.delay.ms", "0"),
];

/// Settings of one measurement.
pub(crate) struct Load {
    /// Name in the results.
    pub(crate) name: &'static str,
    pub(crate) topic: String,
    pub(crate) partitions: i32,
    /// Size of a record's value.
    pub(crate) record_bytes: usize,
    /// Time before the measurement begins.
    pub(crate) warm_up: Duration,
    /// Duration of the measurement.
    pub(crate) measured: Duration,
}

impl Load {
    /// Creates the topic with three replicas and waits until all partitions have leaders.
    pub(crate) async fn create_topic(&self, servers: &Servers) -> anyhow::Result<()> {
        self.create_topic_with(servers, &[]).await
    }

    /// The same, with configs of its own.
    pub(crate) async fn create_topic_with(
        &self,
        servers: &Servers,
        configs: &[(&'static str, &'static str)],
    ) -> anyhow::Result<()> {
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(StrBytes::from_static_str(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(topic_name(&self.topic))
            .with_num_partitions(self.partitions)
            .with_replication_factor(3)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(60_000);
        let cluster = servers.cluster();
        for topic in cluster.call(&request).await?.topics {
            check(topic.error_code, || self.topic.clone(), None)?;
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let leaders = cluster.leaders(&self.topic, false).await;
            if leaders.is_ok_and(|leaders| !leaders.is_empty() && !leaders.contains(&-1)) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{} has no leaders", self.topic);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Deletes the topic to free its disk space.
    pub(crate) async fn delete_topic(&self, servers: &Servers) -> anyhow::Result<()> {
        let request = DeleteTopicsRequest::default()
            .with_topics(vec![
                DeleteTopicState::default().with_name(Some(topic_name(&self.topic))),
            ])
            .with_timeout_ms(60_000);
        for topic in servers.cluster().call(&request).await?.responses {
            check(topic.error_code, || self.topic.clone(), None)?;
        }
        Ok(())
    }

    /// Produces at `rate` records per second, or at full speed with `None`.
    async fn produce(
        &self,
        servers: &Servers,
        linger: Duration,
        rate: Option<u64>,
    ) -> anyhow::Result<Figures> {
        run_producer(servers, &self.produce_load(servers, linger, rate)).await
    }

    /// Settings for writing a number of records at full speed.
    fn counted_load(&self, servers: &Servers, records: u64) -> ProduceLoad {
        ProduceLoad {
            warm_up: Duration::ZERO,
            measured: UNLIMITED,
            records_max: records,
            ..self.produce_load(servers, LINGER, None)
        }
    }

    /// Settings for reading the whole topic.
    pub(crate) fn consume_load(&self, servers: &Servers, consumer: ConsumerConfig) -> ConsumeLoad {
        ConsumeLoad {
            topic: self.topic.clone(),
            records_max: u64::MAX,
            consumer,
            pids: servers.pids().to_vec(),
        }
    }

    fn produce_load(&self, servers: &Servers, linger: Duration, rate: Option<u64>) -> ProduceLoad {
        ProduceLoad {
            topic: self.topic.clone(),
            record_bytes: self.record_bytes,
            keys: None,
            rate,
            warm_up: self.warm_up,
            measured: self.measured,
            records_max: u64::MAX,
            producer: ProducerConfig {
                linger,
                batch_bytes: 1_000_000,
                buffer_bytes: BUFFER_BYTES,
                // Brokers that sync 600 files one after the other take long.
                request_timeout: Duration::from_secs(60),
                delivery_timeout: Duration::from_secs(120),
                ..ProducerConfig::default()
            },
            pids: servers.pids().to_vec(),
        }
    }
}

async fn run_producer(servers: &Servers, wanted: &ProduceLoad) -> anyhow::Result<Figures> {
    let generator = Generator::begin();
    let measured = load::produce(&servers.cluster(), wanted, &mut |_| {}).await?;
    Ok(figures(&measured, &generator))
}

/// Writes `bytes` of record values in large batches.
pub(crate) async fn write_batches(
    load: &Load,
    servers: &Servers,
    bytes: u64,
) -> anyhow::Result<Figures> {
    let records = bytes / load.record_bytes as u64;
    run_producer(servers, &load.counted_load(servers, records)).await
}

/// Writes records to the partitions in turn, each in a batch of its own. Values must have at least
/// 64 bytes.
pub(crate) async fn write_single_records(
    load: &Load,
    servers: &Servers,
    records: u64,
) -> anyhow::Result<Figures> {
    let mut wanted = load.counted_load(servers, records);
    wanted.producer.linger = Duration::ZERO;
    // Too small for two records. The producer requires 256 bytes for this limit and a record.
    wanted.producer.batch_bytes = 256_usize.saturating_sub(load.record_bytes);
    // A request has one batch of each partition. With a single request in flight, a broker never
    // stores two batches of a partition together, as with an application that writes slowly.
    wanted.producer.in_flight_max = 1;
    wanted.producer.buffer_bytes = 1 << 20;
    run_producer(servers, &wanted).await
}

/// Measures throughput at full speed.
pub(crate) async fn throughput(load: &Load, servers: &Servers) -> anyhow::Result<Figures> {
    load.produce(servers, LINGER, None).await
}

/// Measures latency at a fixed rate; delayed records are made up for.
pub(crate) async fn latency_at(
    load: &Load,
    servers: &Servers,
    rate: u64,
) -> anyhow::Result<Figures> {
    load.produce(servers, Duration::ZERO, Some(rate)).await
}

/// The same with producers that wait a little for full batches, as they do by default.
pub(crate) async fn latency_lingering(
    load: &Load,
    servers: &Servers,
    rate: u64,
) -> anyhow::Result<Figures> {
    load.produce(servers, LINGER, Some(rate)).await
}

/// Measures how many transactions of ten records so many producers commit; the latencies are those of the commits.
pub(crate) async fn transactions(
    load: &Load,
    servers: &Servers,
    producers: usize,
) -> anyhow::Result<Figures> {
    let wanted = TransactionLoad {
        topic: load.topic.clone(),
        producers,
        records: 10,
        record_bytes: load.record_bytes,
        warm_up: load.warm_up,
        measured: load.measured,
        pids: servers.pids().to_vec(),
    };
    let generator = Generator::begin();
    let measured = load::transactions(&servers.cluster(), &wanted).await?;
    Ok(figures(&measured, &generator))
}

/// Consumer settings for large batches.
pub(crate) fn large_fetches() -> ConsumerConfig {
    ConsumerConfig {
        partition_bytes_max: 8 << 20,
        ..ConsumerConfig::default()
    }
}

/// Measures how fast the records of a load can be read.
pub(crate) async fn read_back(load: &Load, servers: &Servers) -> anyhow::Result<Figures> {
    let wanted = load.consume_load(servers, large_fetches());
    let generator = Generator::begin();
    let measured = load::consume(&servers.cluster(), &wanted, &mut |_| {}).await?;
    ensure_complete(&measured, &load.topic)?;
    Ok(figures(&measured, &generator))
}

/// Fails if a consumer has found gaps in the offsets.
pub(crate) fn ensure_complete(measured: &Measurement, topic: &str) -> anyhow::Result<()> {
    let skipped = measured.offsets_skipped;
    ensure!(skipped == 0, "{skipped} offsets of {topic} are missing");
    Ok(())
}

/// Writes so many records, and measures how fast the members of a share group read and accept them.
pub(crate) async fn shared(
    load: &Load,
    servers: &Servers,
    members: usize,
    records: u64,
) -> anyhow::Result<Figures> {
    run_producer(servers, &load.counted_load(servers, records)).await?;
    let wanted = ShareLoad {
        topic: load.topic.clone(),
        members,
        batch_records: 500,
        records_max: u64::MAX,
        pids: servers.pids().to_vec(),
    };
    let generator = Generator::begin();
    let measured = load::share(&servers.cluster(), &wanted, &mut |_| {}).await?;
    Ok(figures(&measured, &generator))
}

/// Creates the topic of a load. The latency is the time until all of its partitions have leaders.
pub(crate) async fn creation(load: &Load, servers: &Servers) -> anyhow::Result<Figures> {
    let (before, began) = (Usage::of(servers.pids())?, Instant::now());
    load.create_topic(servers).await?;
    let elapsed = began.elapsed();
    let used = Usage::of(servers.pids())? - before;
    Ok(Figures {
        p50_ms: Some(elapsed.as_secs_f64() * 1_000.0),
        cpu_cores: used.cpu_seconds / elapsed.as_secs_f64(),
        resident_mb: used.resident_bytes as f64 / 1e6,
        ..Figures::default()
    })
}

fn figures(measured: &Measurement, generator: &Generator) -> Figures {
    Figures {
        generator_cores: generator.cores(),
        ..Figures::of(measured)
    }
}
