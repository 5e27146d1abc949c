//! The admin requests: topics, configs, DeleteRecords and reassignments.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use drave_metadata::state::retention_holds::RESTORE_HOLD;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{BrokerId, DeleteTopicsRequest};
use tokio::time::sleep;
use tracing::info;
use uuid::Uuid;

use super::model::{
    BUSY, BY_SIZE, BY_TIME, COMPACTED, LEDGER, LOCAL_BYTES, Log, PLACES, PURGED, RETENTION_BYTES,
    RETENTION_MS, Scenario, TEMPORARY, TOGGLED,
};
use crate::admin::{self, BROKER_RESOURCE, TIMEOUT_MS, TOPIC_RESOURCE};
use crate::client::{Client, To};
use crate::reassignments;

pub(super) const POLL: Duration = Duration::from_millis(200);
/// The type and name of a config resource.
type Resource = (i8, &'static str);
const ALL_BROKERS: Resource = (BROKER_RESOURCE, "");
const TOGGLED_TOPIC: Resource = (TOPIC_RESOURCE, TOGGLED.0);

/// Splits configs of the form `a=1 b=2`.
fn pairs(configs: &str) -> Vec<(&str, &str)> {
    Vec::from_iter(configs.split(' ').filter_map(|it| it.split_once('=')))
}

fn tiered() -> String {
    format!(
        "remote.storage.enable=true remote.log.copy.disable=false local.retention.bytes={LOCAL_BYTES}"
    )
}

pub(super) async fn create_topics(scenario: Arc<Scenario>) -> Result<()> {
    let (client, tiered) = (&mut Client::new(&scenario.cluster), tiered());
    let topics = [
        (BUSY, tiered.clone()),
        (LEDGER, tiered.clone()),
        (TEMPORARY, tiered.clone()),
        (
            PURGED,
            "remote.storage.enable=true local.retention.bytes=1".to_owned(),
        ),
        (
            BY_SIZE,
            format!("{tiered} retention.bytes={RETENTION_BYTES}"),
        ),
        (
            BY_TIME,
            format!(
                "remote.storage.enable=true local.retention.ms=500 retention.ms={RETENTION_MS}"
            ),
        ),
        (
            COMPACTED,
            "cleanup.policy=compact max.compaction.lag.ms=1000 delete.retention.ms=1000".to_owned(),
        ),
        (TOGGLED, String::new()),
    ];
    for (place, configs) in topics {
        let partitions = if place == BUSY { 2 } else { 1 };
        create_topic(client, place.0, (partitions, 3), &configs).await?;
    }
    scenario.model().logs.insert(TEMPORARY, Log::default());
    Ok(())
}

pub(super) async fn create_topic(
    client: &mut Client,
    topic: &'static str,
    (partitions, replicas): (i32, i16),
    configs: &str,
) -> Result<()> {
    let request = admin::create_request(topic, (partitions, replicas), &pairs(configs));
    let reply = client
        .request(To::Any, 5, &request, |it| it.topics[0].error_code)
        .await;
    ensure!(
        matches!(reply.error, None | Some(ResponseError::TopicAlreadyExists)),
        "{:?}",
        reply.response
    );
    Ok(())
}

/// Lets retention apply to the restored topics.
pub(super) async fn end_holds(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    for (topic, _) in [BY_SIZE, BY_TIME] {
        let request =
            admin::alter_request((TOPIC_RESOURCE, topic), &[(RESTORE_HOLD, None::<&str>)]);
        let reply = client.request(To::Any, 1, &request, admin::alter_code);
        reply.await.into_result()?;
    }
    Ok(())
}

/// Sets a history that is longer than that of any original cluster.
pub(super) async fn extend_history(client: &mut Client) -> Result<()> {
    alter(client, ALL_BROKERS, "remote.backup.history.ms=6000").await
}

pub(super) async fn enable_tiering(scenario: Arc<Scenario>) -> Result<()> {
    alter(
        &mut Client::new(&scenario.cluster),
        TOGGLED_TOPIC,
        &tiered(),
    )
    .await
}

pub(super) async fn set_collector_interval(scenario: Arc<Scenario>, ms: u64) -> Result<()> {
    let configs = format!("remote.log.collector.interval.ms={ms}");
    alter(&mut Client::new(&scenario.cluster), ALL_BROKERS, &configs).await
}

/// Deletes by id, so that a delayed request cannot delete a restored topic.
pub(super) async fn delete_topic(client: &mut Client, id: Uuid) -> Result<()> {
    let topic = DeleteTopicState::default()
        .with_name(None)
        .with_topic_id(id);
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS);
    let reply = client.request(To::Any, 6, &request, |it| {
        match it.responses[0].error_code {
            code if code == ResponseError::UnknownTopicId.code() => 0,
            code => code,
        }
    });
    reply.await.into_result().map(drop).context("DeleteTopics")
}

async fn alter(client: &mut Client, (kind, name): Resource, configs: &str) -> Result<()> {
    info!(target: "simulation", name, configs, "alters configs");
    let request = admin::alter_request((kind, name), &pairs(configs));
    let reply = client
        .request(To::Any, 1, &request, |it| {
            match it.responses[0].error_message.as_deref() {
                // The store has failed.
                Some(text) if text.contains("Cannot enable remote storage") => {
                    ResponseError::RequestTimedOut.code()
                }
                _ => it.responses[0].error_code,
            }
        })
        .await;
    ensure!(
        reply.error.is_none(),
        "{configs} was refused: {:?}",
        reply.response
    );
    Ok(())
}

async fn delete_records(scenario: &Scenario, client: &mut Client) -> Result<()> {
    let offset = {
        let mut model = scenario.model();
        let log = model.log(PURGED);
        let some = scenario
            .cluster
            .random(log.deletable_end as u64..log.end() as u64 + 1) as i64;
        log.deletable_end = scenario.choose(&[some, some, log.end()]);
        log.deletable_end
    };
    let (_, error) = admin::delete_records(client, PURGED, offset).await;
    error.map_or(Ok(()), Err).context("DeleteRecords")
}

/// Turns tiering on, pauses it, turns it off and on again, and deletes records in between.
pub(super) async fn reconfigure(scenario: &Scenario) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    let paused = "remote.log.copy.disable=true local.retention.bytes=-2";
    let off = "remote.storage.enable=false remote.log.delete.on.disable=true";
    for configs in [&tiered(), paused, &tiered(), off, &tiered()] {
        if configs == off {
            scenario.model().log(TOGGLED).retention_bytes = Some(0);
        }
        alter(client, TOGGLED_TOPIC, configs).await?;
        sleep(cluster.random_ms(500, 4_000)).await;
        delete_records(scenario, client).await?;
    }
    Ok(())
}

/// Removes replicas and adds them again while faults last. May also turn backup off.
pub(super) async fn move_replicas(scenario: &Scenario) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    if cluster.random(0..4) == 0 {
        scenario.model().has_backup_gap = true;
        alter(client, ALL_BROKERS, "remote.backup.enable=false").await?;
    }
    while !cluster.faults_ended.load(Ordering::Relaxed) {
        let to = scenario.choose::<&[i32]>(&[&[1], &[2, 3], &[3, 1], &[2, 1, 3], &[3, 2, 1]]);
        let place = scenario.choose(&PLACES[..4]);
        info!(target: "simulation", ?place, ?to, "moves");
        let request =
            reassignments::request(place, Some(to.iter().copied().map(BrokerId).collect()));
        client.try_once(&To::Any, 0, &request).await;
        sleep(cluster.random_ms(200, 2_000)).await;
    }
    Ok(())
}

/// Gives each partition three replicas, turns backup on, and lets deleted topics expire.
pub(super) async fn reset(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    alter(
        client,
        ALL_BROKERS,
        "remote.backup.enable=true remote.deleted.topic.retention.ms=0",
    )
    .await?;
    let places: Vec<_> = scenario.model().logs.keys().copied().collect();
    for (first, place) in (0..).zip(places) {
        let request = reassignments::request(
            place,
            Some((first..first + 3).map(|it| BrokerId(it % 3 + 1)).collect()),
        );
        // A broker that is still fenced gets no replicas.
        while client
            .request(To::Any, 0, &request, reassignments::error_code)
            .await
            .error
            .is_some()
        {
            sleep(POLL).await;
        }
    }
    Ok(())
}
