//! Uploads a backlog beside quiet partitions whose first turns take longer than the time limit of
//! a pass. The partition with the backlog must still get further turns in each pass.
//!
//! Topics with different erasure deadlines share no object. On a congested link, a few such topics
//! therefore take as long as thousands of partitions.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use drave_config::Config;
use drave_partition::tiers::manifest::ChainKind;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use tokio::time::sleep;

use super::driver::Driver;
use super::run_with;
use super::store::Health;
use crate::admin;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::producer::{Outgoing, Producer};
use crate::seeds::assert_all_pass;
use crate::trace::now_ms;

pub(crate) const SEED_BASE: u64 = 17_000_000;
/// Each topic needs one object of 1.2 s in every pass.
const QUIET: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const BUSY: &str = "busy";
/// Each record fills a block, and the backlog fills about 15 objects.
const BACKLOG_RECORDS: u64 = 120;
const RECORD_BYTES: usize = 1_900;
/// The backlog needs about 65 s with three objects per pass, and about 130 s with one.
const UPLOAD_MS_MAX: u64 = 95_000;

#[test]
fn a_backlog_gets_several_turns_per_pass_beside_slow_first_turns() {
    assert_all_pass(SEED_BASE, 1);
}

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    run_with(seed, configure, drive)
}

fn configure(_: u64, config: &mut Config) {
    config.remote_log_collector_interval_ms = 3_600_000;
    config.remote_log_repack_enable = false;
}

fn drive(driver: &mut Driver<'_>, _: u64) -> Result<()> {
    driver.await_first_backup()?;
    let cluster = driver.run.cluster.clone();
    driver.stage("topic creation", create_topics(cluster.clone()))?;
    driver.scenario.store().health = Health::Congested(now_ms());
    let run = &mut driver.run;
    let quiet = run.spawn("quiet", write_quietly(cluster.clone()));
    run.run_for(3_000).map_err(Error::msg)?;
    let busy = run.spawn("busy", write_backlog(cluster.clone()));
    let deadline_ms = now_ms() + UPLOAD_MS_MAX;
    loop {
        run.run_for(200).map_err(Error::msg)?;
        quiet.take().transpose().context("the quiet producer")?;
        busy.take().transpose().context("the busy producer")?;
        let tiers = cluster.broker(0).and_then(|it| it.tiers(BUSY, 0));
        let uploaded = tiers.map_or(0, |it| it.manifest.end(ChainKind::Stable));
        if uploaded == BACKLOG_RECORDS as i64 {
            return Ok(());
        }
        ensure!(
            now_ms() < deadline_ms,
            "only {uploaded} of {BACKLOG_RECORDS} records are uploaded after {UPLOAD_MS_MAX} ms"
        );
    }
}

async fn create_topics(cluster: Arc<Cluster>) -> Result<()> {
    let client = &mut Client::new(&cluster);
    for (index, topic) in QUIET.into_iter().enumerate() {
        // The erasure deadline depends on the lag, rounded down to a power of two.
        let lag_ms = (1_u64 << (22 + index)).to_string();
        let configs = [
            ("cleanup.policy", "compact"),
            ("min.compaction.lag.ms", "600000"),
            ("max.compaction.lag.ms", lag_ms.as_str()),
        ];
        create_topic(client, topic, &configs).await;
    }
    create_topic(client, BUSY, &[]).await;
    Ok(())
}

/// Creates a topic whose only replica is on the first broker, so that one pass covers all topics.
async fn create_topic(client: &mut Client, topic: &'static str, configs: &[(&str, &str)]) {
    let mut request = admin::create_request(topic, (-1, -1), configs);
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(1)]);
    request.topics[0].assignments = vec![assignment];
    admin::until_accepted(client, 5, &request, |it| it.topics[0].error_code).await;
}

async fn write_quietly(cluster: Arc<Cluster>) -> Result<()> {
    let client = &mut Client::new(&cluster);
    client.request_timeout = Some(Duration::from_secs(5));
    let mut producer = Producer::init(client, None).await?;
    for id in 0..u64::MAX {
        for topic in QUIET {
            let records = [Outgoing::keyed_by_id(id, Some(vec![0]))];
            producer.send(client, (topic, 0), &records, None).await?;
        }
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

async fn write_backlog(cluster: Arc<Cluster>) -> Result<()> {
    let client = &mut Client::new(&cluster);
    client.request_timeout = Some(Duration::from_secs(5));
    let mut producer = Producer::init(client, None).await?;
    for id in 0..BACKLOG_RECORDS {
        let records = [Outgoing::keyed_by_id(id, Some(vec![0; RECORD_BYTES]))];
        producer.send(client, (BUSY, 0), &records, None).await?;
    }
    Ok(())
}
