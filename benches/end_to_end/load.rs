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

use crate::report::Figures;
use crate::servers::Servers;

/// `linger.ms` of a producer in Kafka 4.
const LINGER: Duration = Duration::from_millis(5);
/// `buffer.memory` of the producer.
const BUFFER_BYTES: usize = 16 << 20;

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
        let load = self.produce_load(servers, linger, rate);
        let measured = load::produce(&servers.cluster(), &load, &mut |_| {}).await?;
        Ok(figures(&measured))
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
    let measured = load::transactions(&servers.cluster(), &wanted).await?;
    Ok(figures(&measured))
}

/// Measures how fast the records of a load can be read.
pub(crate) async fn read_back(load: &Load, servers: &Servers) -> anyhow::Result<Figures> {
    let wanted = ConsumeLoad {
        topic: load.topic.clone(),
        records_max: u64::MAX,
        consumer: ConsumerConfig {
            partition_bytes_max: 8 << 20,
            ..ConsumerConfig::default()
        },
        pids: servers.pids().to_vec(),
    };
    let measured = load::consume(&servers.cluster(), &wanted, &mut |_| {}).await?;
    let skipped = measured.offsets_skipped;
    ensure!(
        skipped == 0,
        "{skipped} offsets of {} are missing",
        load.topic
    );
    Ok(figures(&measured))
}

/// Writes so many records, and measures how fast the members of a share group read and accept them.
pub(crate) async fn shared(
    load: &Load,
    servers: &Servers,
    members: usize,
    records: u64,
) -> anyhow::Result<Figures> {
    let written = ProduceLoad {
        warm_up: Duration::ZERO,
        measured: Duration::from_secs(3600),
        records_max: records,
        ..load.produce_load(servers, LINGER, None)
    };
    load::produce(&servers.cluster(), &written, &mut |_| {}).await?;
    let wanted = ShareLoad {
        topic: load.topic.clone(),
        members,
        batch_records: 500,
        records_max: u64::MAX,
        pids: servers.pids().to_vec(),
    };
    let measured = load::share(&servers.cluster(), &wanted, &mut |_| {}).await?;
    Ok(figures(&measured))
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

fn figures(measured: &Measurement) -> Figures {
    let seconds = measured.elapsed.as_secs_f64();
    let bytes = measured.bytes as f64;
    let latencies = &measured.latencies;
    let percentile = |which| {
        let latency = latencies.value_at_quantile(which) as f64 / 1000.0;
        (!latencies.is_empty()).then_some(latency)
    };
    Figures {
        mb_a_second: bytes / 1e6 / seconds,
        records_a_second: measured.records as f64 / seconds,
        p50_ms: percentile(0.5),
        p99_ms: percentile(0.99),
        p999_ms: percentile(0.999),
        cpu_cores: measured.used.cpu_seconds / seconds,
        cpu_seconds_a_gb: measured.used.cpu_seconds / (bytes / 1e9),
        written_a_byte: measured.used.written_bytes as f64 / bytes,
        resident_mb: measured.used.resident_bytes as f64 / 1e6,
    }
}
