//! The routes that describe topics, partitions, brokers and the cluster, from this broker's image.

use std::collections::BTreeMap;

use axum::http::header::HOST;
use axum::http::request::Parts;
use axum::response::Response;
use drave_auth::authorizer::Resource;
use drave_broker::broker::Broker;
use drave_client::{EARLIEST, LATEST, list_offsets_of};
use drave_metadata::broker::view::ClusterView;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::image::Topic;
use drave_metadata::state::topic_configs::{TOPIC_CONFIGS, topic_values};
use serde::Serialize;
use serde_json::json;

use super::error::{Error, JSON, Result, V2_JSON, code, respond, respond_charged, to_json};
use super::session::Session;
use crate::api_listener::{BodyError, Slot};

#[derive(Serialize)]
struct Partition {
    partition: usize,
    /// -1 without a leader.
    leader: i32,
    replicas: Vec<Replica>,
}

#[derive(Serialize)]
struct Replica {
    broker: i32,
    leader: bool,
    in_sync: bool,
}

fn describe(view: &ClusterView<'_>, topic: &Topic, index: usize) -> Option<Partition> {
    let info = view.partition(topic.partitions.get(index)?);
    let leader = info.leader.map_or(-1, |(broker, _)| broker as i32);
    let replica = |&broker: &i32| Replica {
        broker,
        leader: broker == leader,
        in_sync: info.in_sync.contains(&broker),
    };
    Some(Partition {
        partition: index,
        leader,
        replicas: info.replicas.iter().map(replica).collect(),
    })
}

fn describe_all(broker: &Broker, topic: &Topic) -> Vec<Partition> {
    let view = broker.metadata.view();
    let partitions = (0..topic.partitions.len()).filter_map(|it| describe(&view, topic, it));
    partitions.collect()
}

/// Builds a response that grows with the cluster, on a blocking thread.
async fn listing(
    session: &Session,
    slot: &Slot,
    build: impl FnOnce(&Broker) -> Vec<u8> + Send + 'static,
) -> Result<Response> {
    let broker = session.rest.broker.clone();
    let body = (session.rest.broker.partitions).run_cpu_bound(move || build(&broker));
    let body = body.await.ok_or_else(Error::stopping)?;
    let charge = slot.charge(body.len()).ok_or(BodyError::OutOfMemory)?;
    Ok(respond_charged(V2_JSON, body, charge))
}

pub(super) async fn topics(session: &Session, slot: &Slot) -> Result<Response> {
    let permissions = session.caller.permissions.clone();
    let build = move |broker: &Broker| {
        let image = broker.metadata.image();
        let names = image.topics.values().map(|topic| topic.name.as_str());
        let is_seen = |name: &&str| permissions.allows(Operation::Describe, Resource::Topic(name));
        to_json(&names.filter(is_seen).collect::<Vec<_>>())
    };
    listing(session, slot, build).await
}

pub(super) async fn topic(session: &Session, slot: &Slot, name: &str) -> Result<Response> {
    #[derive(Serialize)]
    struct Described<'a> {
        name: &'a str,
        configs: BTreeMap<&'static str, String>,
        partitions: Vec<Partition>,
    }
    let topic = session.topic(Operation::Describe, name)?.topic.clone();
    let permissions = &session.caller.permissions;
    let has_configs = permissions.allows(Operation::DescribeConfigs, Resource::Topic(name));
    let build = move |broker: &Broker| {
        let image = broker.metadata.image();
        let configs = TOPIC_CONFIGS
            .iter()
            .filter(|_| has_configs)
            .filter_map(|row| {
                let values = topic_values(row, Some(&topic), &image, &broker.config);
                Some((row.name, values.into_iter().next()?.1))
            });
        to_json(&Described {
            name: &topic.name,
            configs: configs.collect(),
            partitions: describe_all(broker, &topic),
        })
    };
    listing(session, slot, build).await
}

pub(super) async fn partitions(session: &Session, slot: &Slot, name: &str) -> Result<Response> {
    let topic = session.topic(Operation::Describe, name)?.topic.clone();
    listing(session, slot, move |it| to_json(&describe_all(it, &topic))).await
}

pub(super) fn partition(session: &Session, name: &str, index: i32) -> Result<Response> {
    let topic = session.topic(Operation::Describe, name)?;
    let view = session.rest.broker.metadata.view();
    let described = usize::try_from(index).ok();
    let described = described.and_then(|it| describe(&view, &topic.topic, it));
    let described = described.ok_or_else(|| Error::partition_not_found(name, index))?;
    Ok(respond(V2_JSON, to_json(&described)))
}

pub(super) async fn offsets(session: &Session, name: &str, index: i32) -> Result<Response> {
    let topic = session.topic(Operation::Describe, name)?;
    if topic.partition(index).is_none() {
        return Err(Error::partition_not_found(name, index));
    }
    let mut body = BTreeMap::new();
    for (field, time) in [("beginning_offset", EARLIEST), ("end_offset", LATEST)] {
        let listed = Box::pin(list_offsets_of(&session.rest.cluster, name, &[index], time)).await;
        let listed = listed.map_err(|error| Error::new(code::UNAVAILABLE, error))?;
        body.insert(field, listed.get(&index).copied());
    }
    Ok(respond(V2_JSON, to_json(&body)))
}

pub(super) fn brokers(session: &Session) -> Response {
    let view = session.rest.broker.metadata.view();
    let ids: Vec<u32> = view.brokers().map(|it| it.replica.broker).collect();
    respond(V2_JSON, to_json(&json!({ "brokers": ids })))
}

/// Describes the cluster with this `id`, or else lists it.
pub(super) fn clusters(session: &Session, head: &Parts, id: Option<&str>) -> Result<Response> {
    let cluster_id = session.cluster(id)?;
    let scheme = (session.rest.access.tls.as_ref()).map_or("http", |_| "https");
    let host = head.headers.get(HOST).and_then(|it| it.to_str().ok());
    let url = format!("{scheme}://{}/v3/clusters", host.unwrap_or_default());
    let cluster = json!({
        "kind": "KafkaCluster",
        "metadata": {
            "self": format!("{url}/{cluster_id}"),
            "resource_name": format!("crn:///kafka={cluster_id}"),
        },
        "cluster_id": cluster_id,
    });
    let body = match id {
        Some(_) => cluster,
        None => json!({
            "kind": "KafkaClusterList",
            "metadata": { "self": url, "next": null },
            "data": [cluster],
        }),
    };
    Ok(respond(JSON, to_json(&body)))
}
