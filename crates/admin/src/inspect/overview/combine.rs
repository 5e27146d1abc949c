//! Queries all reachable brokers, and combines their responses into an [`Overview`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::Context;
use drave_client::{ClientError, Cluster, PinnedId};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::MetadataResponse;

use super::responses::BrokerResponses;
use super::{BrokerLine, NAMES_MAX, Overview, State, is_coordinators};

/// The reason shown for an in-sync broker whose address is not advertised to this client.
const NO_LISTENER: &str = "it has no listener with the same name as the bootstrap listener";

/// Queries all reachable brokers and combines their responses. Fails if the principal may not
/// describe the cluster and all its topics.
pub async fn overview(cluster: &Cluster) -> anyhow::Result<Overview> {
    let overview = visible_overview(cluster).await?;
    match overview.hidden {
        Some(hidden) => Err(hidden.into()),
        None => Ok(overview),
    }
}

/// The part of [`overview`] that the principal may describe. Counts can be too low and problems can
/// be missing: check [`Overview::hidden`] before drawing a conclusion from their absence.
pub async fn visible_overview(cluster: &Cluster) -> anyhow::Result<Overview> {
    // The clients of the console and of the doctor are not pinned.
    let pinned_id = &PinnedId::default();
    let query_broker = |address: String| async move {
        let connection = cluster.connection(&address).await?;
        let responses = BrokerResponses::of(&connection).await?;
        if let Some(id) = &responses.metadata.cluster_id {
            pinned_id.check(&address, id)?;
        }
        Ok::<_, ClientError>(responses)
    };
    let bootstrap = cluster.bootstrap().iter().cloned();
    let first = Arc::new(preferred(bootstrap.map(query_broker).collect()).await?);
    let mut brokers = first.brokers();
    // Skip fenced brokers, whose requests would only time out. Without a controller, the list of
    // fenced brokers may be stale.
    let others = brokers.values().filter(|it| !it.address.is_empty());
    let others = others.filter(|broker| broker.alive || first.controller().is_none());
    let others = others.map(|broker| {
        let known = (broker.address == first.address).then(|| first.clone());
        async move {
            let response = match known {
                Some(response) => Ok(response),
                None => query_broker(broker.address.clone()).await.map(Arc::new),
            };
            (broker.id, response)
        }
    });
    let (mut responses, mut failures) = (HashMap::new(), HashMap::new());
    for (id, response) in join_all(others).await {
        match response {
            Ok(response) => drop(responses.insert(id, response)),
            Err(error) => drop(failures.insert(id, error.to_string())),
        }
    }
    // Another broker may know the controller.
    let best = match first.controller() {
        Some(_) => &first,
        None => (responses
            .values()
            .find(|response| response.controller().is_some()))
        .unwrap_or(&first),
    };
    brokers.append(&mut best.brokers());
    for (id, broker) in &mut brokers {
        let response = responses.get(id).map(Arc::as_ref);
        broker.state = match (broker.alive, response) {
            (true, Some(_)) => State::Up,
            (true, None) => State::NoAnswer,
            (false, _) => State::Down,
        };
        if broker.state == State::NoAnswer {
            broker.no_answer_because = failures.remove(id);
        }
        broker.has_stale_directory = responses.values().any(|it| it.refuses_as_stale(*id));
        if let Some(response) = response {
            broker.add_report(response, best.controller().is_some());
        }
    }
    let state = best
        .health()
        .map(|it| it.metadata.clone())
        .unwrap_or_default();
    let mut overview = Overview {
        cluster_id: (best.metadata.cluster_id.as_ref())
            .map_or_else(String::new, |id| id.to_string()),
        controller_id: best.controller(),
        age_ms: match best.controller() {
            Some(_) => Some(0),
            None => state.age_ms,
        },
        no_controller_because: Some(state.reason).filter(|reason| !reason.is_empty()),
        voters: state.voters,
        hidden: (responses.values().chain([best])).find_map(|response| response.hidden()),
        ..Overview::default()
    };
    for id in brokers.keys() {
        let Some(health) = responses.get(id).and_then(|it| it.health()) else {
            continue;
        };
        overview.faults.extend_from_slice(&health.faults);
        overview.warnings.extend_from_slice(&health.warnings);
        overview
            .stalled_replicas
            .extend_from_slice(&health.stalled_replicas);
        if best.controller() == Some(*id) {
            overview.not_enough_capacity = health.placement.shortages.clone();
        }
    }
    // Without a controller, the state of the internal groups is as stale as that of the partitions.
    let internal = best.health().map(|it| it.internal_groups.clone());
    if let Some(internal) = internal.filter(|_| best.controller().is_some()) {
        overview.default_replicas = Some(internal.default_replicas);
        overview.coordinator_groups = internal.groups;
        overview.coordinators_without_leader = internal.without_leader;
        overview.coordinators_under_replicated = internal.under_replicated;
        overview.cordoned = internal.cordoned;
        overview.weak_points = Some(internal.single_points_of_failure);
    }
    count_partitions(&mut overview, &mut brokers, &best.metadata, &responses);
    overview.brokers = brokers.into_values().collect();
    Ok(overview)
}

/// Returns the first response that names a controller, or else any response.
async fn preferred(
    mut responses: FuturesUnordered<impl Future<Output = Result<BrokerResponses, ClientError>>>,
) -> anyhow::Result<BrokerResponses> {
    let mut failure = None;
    let mut preferred: Option<BrokerResponses> = None;
    while let Some(response) = responses.next().await {
        match response {
            Ok(response) if response.controller().is_some() => return Ok(response),
            Ok(response) => preferred = preferred.or(Some(response)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    match (preferred, failure) {
        (Some(response), _) => Ok(response),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(anyhow::anyhow!("no address was specified")).context("--bootstrap"),
    }
}

fn count_partitions(
    overview: &mut Overview,
    brokers: &mut BTreeMap<i32, BrokerLine>,
    metadata: &MetadataResponse,
    responses: &HashMap<i32, Arc<BrokerResponses>>,
) {
    // Only the leader of a partition knows whether it reaches a majority and which replicas are
    // in sync.
    let mut own = HashMap::new();
    for (id, response) in responses {
        for topic in &response.metadata.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            own.insert((*id, name), &topic.partitions);
        }
    }
    for topic in metadata
        .topics
        .iter()
        .filter(|topic| !is_coordinators(topic))
    {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        overview.topics += usize::from(!topic.is_internal);
        overview.has_internal_topics |= topic.is_internal;
        let mut replicas = topic.partitions.iter().map(|it| it.replica_nodes.len());
        let default = overview.default_replicas.map_or(0, |count| count as usize);
        if replicas.clone().any(|count| count == 2) {
            overview.two_replicas.push(name.to_owned());
        }
        if replicas.any(|count| count < default) {
            overview.fewer_replicas.push(name.to_owned());
        }
        for (at, partition) in topic.partitions.iter().enumerate() {
            let index = partition.partition_index;
            // Look the partition up by position: drave lists partitions in order. Kafka may not,
            // but then the fallback is correct, because all Kafka brokers return the same state.
            let known = own
                .get(&(*partition.leader_id, name))
                .and_then(|all| all.get(at));
            let known = known.filter(|known| known.partition_index == index);
            let partition = known.unwrap_or(partition);
            let leader = *partition.leader_id;
            overview.partitions += 1;
            let is_elsewhere = partition.error_code == ResponseError::ListenerNotFound.code();
            let is_leaderless = leader < 0 && !is_elsewhere;
            if is_leaderless {
                overview.without_leader += 1;
                if overview.leaderless.len() < NAMES_MAX {
                    overview.leaderless.push(format!("{name}-{index}"));
                }
            }
            let in_sync = &partition.isr_nodes;
            if in_sync.len() < partition.replica_nodes.len() {
                overview.under_replicated += 1;
            }
            for replica in &partition.replica_nodes {
                let id = **replica;
                let broker = brokers.entry(id).or_insert_with(|| BrokerLine {
                    id,
                    ..BrokerLine::default()
                });
                if broker.address.is_empty() && in_sync.contains(replica) {
                    broker.alive = true;
                    broker.state = State::NoAnswer;
                    broker.no_answer_because = Some(NO_LISTENER.to_owned());
                }
                broker.replicas += 1;
                broker.has_leaderless_replica |= is_leaderless;
                broker.leads += usize::from(leader == id);
                broker.behind += usize::from(!in_sync.contains(replica));
            }
        }
    }
}
