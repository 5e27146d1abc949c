//! Measures the cost of creating one topic in a cluster that already has many. The cost is the CPU
//! time of all brokers, above their idle usage, until the topic has a leader and the cluster is
//! idle again.
//!
//! Run `cargo bench --profile release --bench topic_creation`. `--kafka-script` works as for
//! `end_to_end`. The cost should be the same with 10,000 partitions as with 100. On a shared
//! machine, only that ratio is meaningful.

#[expect(dead_code, reason = "this benchmark has no simulated disks")]
#[path = "../end_to_end/servers.rs"]
mod servers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Parser;
use drave_bench::load::Usage;
use drave_client::{Cluster, check, topic_name};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use tokio::time::{Instant, sleep};

use servers::Servers;

/// Topics that are made by one request to fill the cluster.
const FILLED_AT_ONCE: usize = 500;
/// How long the brokers are watched at rest.
const REST: Duration = Duration::from_secs(4);
/// What a change leaves to do is done by then.
const SETTLED: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(300);

/// Measures the CPU time of creating a topic as the number of partitions grows.
#[derive(Parser)]
struct Arguments {
    /// Numbers of existing partitions at which to measure
    #[arg(long, value_delimiter = ',', default_value = "100,1000,10000")]
    partitions: Vec<usize>,
    /// Number of topics to create sequentially, and then delete, in each round
    #[arg(long, default_value_t = 40)]
    topics: usize,
    /// Number of rounds for each partition count; the medians are shown
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Measure Kafka instead, using this script to start and stop three brokers
    #[arg(long, value_name = "PATH")]
    kafka_script: Option<PathBuf>,
    /// Measure these brokers instead of starting any
    #[arg(long, value_name = "HOST:PORT", requires = "pid")]
    bootstrap: Option<String>,
    /// Process id of a broker of --bootstrap; may be repeated
    #[arg(long)]
    pid: Vec<u32>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let folder = tempfile::tempdir()?;
    let servers = match (&arguments.bootstrap, &arguments.kafka_script) {
        (Some(bootstrap), _) => Servers::existing(bootstrap, &arguments.pid),
        (None, Some(script)) => Servers::kafka(script, folder.path(), true, None).await?,
        (None, None) => {
            Servers::drave(Path::new(env!("CARGO_BIN_EXE_drave")), folder.path(), None).await?
        }
    };
    let cluster = servers.cluster();
    let (mut filled, mut first) = (0, None);
    println!("partitions    CPU ms/topic     vs. first");
    for partitions in arguments.partitions {
        fill(&cluster, filled..partitions).await?;
        filled = filled.max(partitions);
        let mut costs = Vec::new();
        for round in 0..arguments.rounds.max(1) {
            let names = (0..arguments.topics).map(|n| format!("one-more-{partitions}-{round}-{n}"));
            costs.push(measure(&servers, &cluster, &names.collect::<Vec<_>>()).await?);
        }
        costs.sort_by(f64::total_cmp);
        let cpu_ms = costs[costs.len() / 2];
        let ratio = cpu_ms / *first.get_or_insert(cpu_ms);
        println!("{partitions:>10}  {cpu_ms:>14.2}  {ratio:>11.2}×");
    }
    servers.stop().await
}

/// Creates topics of one partition each.
async fn fill(cluster: &Cluster, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    let names: Vec<String> = numbers.map(|number| format!("filling-{number}")).collect();
    for names in names.chunks(FILLED_AT_ONCE) {
        create(cluster, names).await?;
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        let metadata = cluster.metadata_with_retry(None).await?;
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        if partitions.all(|partition| *partition.leader_id >= 0) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "not every partition has a leader"
        );
        sleep(SETTLED).await;
    }
}

/// Creates topics one after the other, then deletes them: CPU ms for each.
async fn measure(servers: &Servers, cluster: &Cluster, names: &[String]) -> anyhow::Result<f64> {
    sleep(SETTLED).await;
    let before = Usage::of(servers.pids())?;
    sleep(REST).await;
    let at_rest = (Usage::of(servers.pids())? - before).cpu_seconds / REST.as_secs_f64();

    let (before, begun) = (Usage::of(servers.pids())?, Instant::now());
    for name in names {
        create(cluster, std::slice::from_ref(name)).await?;
        cluster.all_leaders(name, false).await?;
    }
    sleep(SETTLED).await;
    let used = (Usage::of(servers.pids())? - before).cpu_seconds;
    let cpu_seconds = used - at_rest * begun.elapsed().as_secs_f64();

    let gone = |name: &String| DeleteTopicState::default().with_name(Some(topic_name(name)));
    let request = DeleteTopicsRequest::default()
        .with_topics(names.iter().map(gone).collect())
        .with_timeout_ms(60_000);
    for topic in cluster.call(&request).await?.responses {
        check(topic.error_code, || "topic deletion".to_owned(), None)?;
    }
    Ok(cpu_seconds * 1_000.0 / names.len() as f64)
}

async fn create(cluster: &Cluster, names: &[String]) -> anyhow::Result<()> {
    let topic = |name: &String| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1)
    };
    let request = CreateTopicsRequest::default()
        .with_topics(names.iter().map(topic).collect())
        .with_timeout_ms(60_000);
    let created = cluster.call(&request).await.context("creating topics")?;
    for topic in created.topics {
        check(topic.error_code, || "topic creation".to_owned(), None)?;
    }
    Ok(())
}
