//! An overview of the cluster, combined from the responses of all reachable brokers.
//!
//! Cluster-wide data comes from a broker that knows the controller. If no broker knows one, the
//! metadata group has no majority. The overview then shows one broker's last known state, and the
//! age of that state.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::Context;
use drave_api::Question;
use drave_api::broker::{BrokerStatus, RefusedClient, Status};
use drave_api::erasure::ErasureStatus;
use drave_api::upgrade_fields::health::BrokerHealth;
use drave_base::utc;
use drave_client::{ClientError, Cluster, Connection, PinnedId, host_port, metadata_request};
use drave_metadata::state::internal_topic::OFFSETS_TOPIC;
use drave_primitives::CollectTree;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use serde::Serialize;

use super::controller::{Described, REQUEST_TIMEOUT, sentence, try_describe};
use super::plural::count;
use super::visibility::Hidden;
use crate::query::ask;

/// State of the cluster for `drave cluster`.
#[derive(Default, Serialize)]
pub struct Overview {
    /// The cluster id, as reported to Kafka clients.
    pub cluster_id: String,
    /// Leader of the metadata group; `None` while it has no majority.
    pub controller_id: Option<i32>,
    /// Explanation from a broker, if there is no controller.
    pub(crate) no_controller_because: Option<String>,
    /// Voters of the metadata group; empty if unknown.
    pub voters: Vec<u32>,
    /// How long the broker that provided the data has been without a controller. 0 means that the
    /// data is current.
    pub(crate) age_ms: Option<u64>,
    /// Number of topics, without the internal ones, as `drave topic list` shows them.
    pub topics: usize,
    /// Whether `partitions` includes those of internal topics.
    #[serde(skip)]
    pub has_internal_topics: bool,
    /// Number of partitions.
    pub partitions: usize,
    /// Number of partitions without a leader, which can't be read or written.
    pub without_leader: usize,
    /// Names of the first [`NAMES_MAX`] leaderless partitions.
    pub leaderless: Vec<String>,
    /// Number of partitions with replicas that are not in sync.
    pub under_replicated: usize,
    /// Names of topics with a partition below the default replication factor.
    pub fewer_replicas: Vec<String>,
    /// Names of topics with a partition that has 2 replicas.
    #[serde(skip)]
    pub(crate) two_replicas: Vec<String>,
    /// The default replication factor; `None` if unknown.
    pub default_replicas: Option<u32>,
    /// Brokers that get no new replicas.
    pub cordoned: Vec<u32>,
    /// Number of coordinator groups, which hold consumer groups and transactions.
    pub coordinator_groups: u32,
    /// Number of coordinator groups without a leader.
    pub(crate) coordinators_without_leader: u32,
    /// Number of coordinator groups with replicas that are not in sync.
    pub coordinators_under_replicated: u32,
    /// Single points of failure, each with its remedy; `None` if unknown.
    pub weak_points: Option<Vec<String>>,
    /// Replicas that make no progress, as their leaders report them: one sentence for each pair of
    /// leader and follower brokers. Also one sentence for each broker that cannot keep up.
    pub stalled_replicas: Vec<String>,
    /// Disk faults and background tasks that keep failing, one sentence each.
    pub faults: Vec<String>,
    /// Brokers that are catching up, nearly full state budgets, growing cleaner backlogs and
    /// stopped mirrors, one sentence each.
    pub warnings: Vec<String>,
    /// Balancer goals that are unmet for lack of disk space or brokers, one sentence each.
    pub not_enough_capacity: Vec<String>,
    /// The known brokers, including those that are down.
    pub brokers: Vec<BrokerLine>,
    /// The part of the cluster that is omitted because the principal may not describe it.
    #[serde(skip)]
    pub hidden: Option<Hidden>,
}

/// State of a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Alive, and responds to this command.
    Up,
    /// Fenced by the controller.
    #[default]
    Down,
    /// Alive according to the controller, but does not respond to this command.
    NoAnswer,
}

/// State of one broker.
#[derive(Default, Serialize)]
pub struct BrokerLine {
    /// The broker's node id.
    pub id: i32,
    /// Client address; empty if unknown.
    pub address: String,
    /// The broker's `broker.rack`, if known.
    pub rack: Option<String>,
    /// Whether the controller considers the broker alive.
    pub alive: bool,
    /// Whether the broker is alive and responds.
    pub state: State,
    /// The connection or request error, if the state is [`State::NoAnswer`].
    pub no_answer_because: Option<String>,
    /// Number of partitions that the broker leads.
    pub leads: usize,
    /// Number of partition replicas on the broker.
    pub replicas: usize,
    /// Number of the broker's replicas that are not in sync.
    pub behind: usize,
    /// Number of Raft groups on the broker: partitions and internal groups.
    pub groups: Option<u32>,
    /// Number of the broker's replicas that are catching up or have no known leader. `None` while
    /// the broker is down or starting. Also `None` while there is no controller, because replicas
    /// are then waiting for a leader and not for data.
    pub catching_up: Option<u32>,
    /// The reasons why the broker rejects records, one sentence each.
    pub refuses_because: Vec<String>,
    /// The clients that have recently sent an unsupported request version to the broker.
    #[serde(skip)]
    pub refused_clients: Vec<RefusedClient>,
    /// Whether the broker rejects records because its disk is full.
    #[serde(skip)]
    pub is_disk_full: bool,
    /// Free disk space; `None` if unknown.
    pub disk_free_bytes: Option<u64>,
    /// Size of the disk; `None` if unknown.
    pub disk_bytes: Option<u64>,
    /// Disk space that is reserved for privileged users.
    #[serde(skip)]
    pub disk_privileged_bytes: u64,
    /// The broker's `balancer.disk.max.load`; `None` if unknown.
    pub disk_max_load: Option<f64>,
    /// Whether an operator has reassigned all partitions away from the broker, so that the balancer
    /// leaves it empty.
    pub emptied: bool,
    /// How far the broker's clock is ahead of the local clock; `None` if unknown.
    pub clock_ahead_ms: Option<i64>,
    /// The broker's file descriptor limit; `None` if unknown.
    pub open_files_max: Option<u64>,
    /// The deletions that are not erased from the disk yet; `None` if unknown.
    pub erasure: Option<ErasureStatus>,
    /// Whether the broker receives no metadata changes, as with a hung disk.
    #[serde(skip)]
    pub is_stale: bool,
    /// Why the broker has reported only its health.
    #[serde(skip)]
    pub status_error: Option<String>,
}

impl BrokerLine {
    /// Column names of [`BrokerLine::row`].
    pub const HEADER: &[&str] = &[
        "BROKER",
        "ADDRESS",
        "RACK",
        "STATE",
        "LEADS",
        "REPLICAS",
        "BEHIND",
        "CATCHING UP",
    ];

    /// Formats the broker as a table row.
    pub fn row(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            if self.address.is_empty() {
                "-".to_owned()
            } else {
                self.address.clone()
            },
            self.rack.clone().unwrap_or_else(|| "-".to_owned()),
            match self.state {
                State::Up => "up",
                State::Down => "DOWN",
                State::NoAnswer => "NO ANSWER",
            }
            .to_owned(),
            self.leads.to_string(),
            self.replicas.to_string(),
            self.behind.to_string(),
            match (self.catching_up, self.groups) {
                (Some(0), _) => "0".to_owned(),
                (Some(behind), Some(groups)) => format!("{behind} of {groups}"),
                _ => "?".to_owned(),
            },
        ]
    }

    /// Adds what the broker has reported about itself.
    fn add_report(&mut self, responses: &BrokerResponses, has_controller: bool) {
        let health = responses.health();
        self.is_stale = health.is_none_or(|it| it.metadata.age_ms != Some(0));
        if let Some(health) = health {
            self.refuses_because = health.refusals.clone();
            self.is_disk_full = health.is_disk_full;
            self.disk_privileged_bytes = health.placement.privileged_bytes;
            self.disk_max_load = Some(health.placement.disk_load_max);
            self.emptied = health.placement.is_emptied;
            let replicas = health.replicas.filter(|_| has_controller);
            self.groups = replicas.map(|it| it.placed);
            self.catching_up = replicas.map(|it| it.catching_up);
        }
        match &responses.status {
            Some(Ok(status)) => {
                self.clock_ahead_ms = Some(status.now_ms - responses.status_at_ms);
                self.open_files_max = Some(status.open_files_max);
                self.erasure = Some(status.erasure.clone());
                self.refused_clients = status.refused_clients.clone();
            }
            Some(Err(error)) => self.status_error = Some(error.to_string()),
            None => {}
        }
    }
}

impl Overview {
    /// Summarizes the state of the topics and partitions in one sentence.
    pub fn sentence(&self) -> String {
        let (topics, partitions) = (
            count(self.topics, "topic"),
            count(self.partitions, "partition"),
        );
        let mut sentence = format!("{topics}, {partitions}");
        if self.has_internal_topics {
            sentence += " (including those of internal topics)";
        }
        if self.under_replicated > 0 {
            sentence += &format!(", {} under-replicated", self.under_replicated);
        }
        let catching_up = self.catching_up();
        if catching_up > 0 {
            sentence += &format!(", {} catching up", count(catching_up, "replica"));
        }
        if self.without_leader > 0 {
            sentence += &format!(", {} WITHOUT LEADER", self.without_leader);
        }
        sentence + "."
    }

    /// Returns one message for each reason why a broker rejects produce requests.
    pub fn refusals(&self) -> impl Iterator<Item = String> {
        self.brokers.iter().flat_map(|broker| {
            let reasons = broker.refuses_because.iter();
            reasons.map(|reason| format!("broker {} refuses records: {reason}", broker.id))
        })
    }

    /// Number of replicas that are catching up, on all brokers that report it.
    pub(crate) fn catching_up(&self) -> usize {
        let known = self.brokers.iter().filter_map(|broker| broker.catching_up);
        known.sum::<u32>() as usize
    }

    /// Describes the controller outage and the age of the data; `None` if a controller exists.
    pub fn no_controller(&self) -> Option<String> {
        if self.controller_id.is_some() {
            return None;
        }
        let because = self.no_controller_because.as_deref();
        Some(sentence(self.age_ms, because.unwrap_or_default()))
    }
}

struct BrokerResponses {
    /// The address that the requests were sent to.
    address: String,
    metadata: MetadataResponse,
    described: Option<Described>,
    /// Requested only from a broker that has reported its health. The health does not depend on it.
    status: Option<Result<BrokerStatus, ClientError>>,
    /// The local time at the midpoint of the request for the status.
    status_at_ms: i64,
}

impl BrokerResponses {
    async fn of(connection: &Connection) -> Result<BrokerResponses, ClientError> {
        let request = metadata_request()
            .with_topics(None)
            .with_allow_auto_topic_creation(false);
        let described = try_describe(connection).await?;
        let metadata = connection.call(&request, REQUEST_TIMEOUT).await?;
        if metadata.brokers.is_empty() {
            return Err(ClientError::NotReady(connection.address().to_owned()));
        }
        let began_ms = utc::now_ms();
        let status = if described.as_ref().is_some_and(|it| it.health.is_some()) {
            Some(ask(connection, Status, REQUEST_TIMEOUT).await)
        } else {
            None
        };
        Ok(BrokerResponses {
            address: connection.address().to_owned(),
            metadata,
            described,
            status,
            status_at_ms: began_ms.midpoint(utc::now_ms()),
        })
    }

    fn controller(&self) -> Option<i32> {
        let described = self.described.as_ref();
        let described = described.map(|it| *it.cluster.controller_id);
        let controller = described.unwrap_or(*self.metadata.controller_id);
        Some(controller).filter(|id| *id >= 0)
    }

    fn health(&self) -> Option<&BrokerHealth> {
        self.described.as_ref()?.health.as_ref()
    }

    fn hidden(&self) -> Option<Hidden> {
        Hidden::of(self.described.as_ref()?)
    }

    /// All brokers in the responses, including fenced ones.
    fn brokers(&self) -> BTreeMap<i32, BrokerLine> {
        let mut brokers = BTreeMap::new();
        let mut add = |id: i32, address: String, rack: Option<String>, alive: bool| {
            let line = BrokerLine {
                id,
                address,
                rack,
                alive,
                ..BrokerLine::default()
            };
            brokers.entry(id).or_insert(line);
        };
        for broker in self.described.iter().flat_map(|it| &it.cluster.brokers) {
            let rack = broker.rack.as_ref().map(ToString::to_string);
            let address = match broker.host.as_str() {
                "" => String::new(),
                host => host_port(host, broker.port),
            };
            add(*broker.broker_id, address, rack, !broker.is_fenced);
        }
        for broker in &self.metadata.brokers {
            let rack = broker.rack.as_ref().map(ToString::to_string);
            let address = host_port(&broker.host, broker.port);
            add(*broker.node_id, address, rack, true);
        }
        brokers
    }
}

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

/// Sends a request to every broker that is up. Returns the responses that arrive, by broker id.
pub async fn call_live<R: Request>(
    cluster: &Cluster,
    brokers: &[BrokerLine],
    request: &R,
) -> BTreeMap<i32, R::Response> {
    let mut calls = Vec::new();
    for broker in brokers.iter().filter(|it| it.state == State::Up) {
        calls.push(async move {
            let connection = cluster.connection(&broker.address).await.ok()?;
            let response = connection.call(request, REQUEST_TIMEOUT).await.ok()?;
            Some((broker.id, response))
        });
    }
    join_all(calls).await.into_iter().flatten().collect_tree()
}

/// Sends a query to every broker that is up. Returns the results by broker id.
pub async fn ask_live<Q: Question + Clone>(
    cluster: &Cluster,
    brokers: &[BrokerLine],
    question: Q,
) -> BTreeMap<i32, Result<Q::Answer, ClientError>> {
    let live = brokers.iter().filter(|broker| broker.state == State::Up);
    let calls = live.map(|broker| {
        let question = question.clone();
        async move { (broker.id, ask_at(cluster, &broker.address, question).await) }
    });
    join_all(calls).await.into_iter().collect_tree()
}

async fn ask_at<Q: Question>(
    cluster: &Cluster,
    address: &str,
    question: Q,
) -> Result<Q::Answer, ClientError> {
    ask(
        &cluster.connection(address).await?,
        question,
        REQUEST_TIMEOUT,
    )
    .await
}

/// Queries the free disk space of every live broker. Brokers that don't respond are skipped.
pub async fn load_free_disk_space(cluster: &Cluster, brokers: &mut [BrokerLine]) {
    let request = &DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let responses = call_live(cluster, brokers, request).await;
    for broker in brokers {
        let Some(response) = responses.get(&broker.id) else {
            continue;
        };
        let free = response.results.iter().map(|it| it.usable_bytes).min();
        let total = response.results.iter().map(|it| it.total_bytes).min();
        broker.disk_free_bytes = free.and_then(|it| u64::try_from(it).ok());
        broker.disk_bytes = total.and_then(|it| u64::try_from(it).ok());
    }
}

/// Joins the first [`NAMES_MAX`] names, and appends an ellipsis if there are more.
pub fn named(names: &[String], total: usize) -> String {
    let shown = &names[..names.len().min(NAMES_MAX)];
    let more = if total > shown.len() { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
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

/// Whether the topic represents the coordinator groups, which are reported separately.
pub(crate) fn is_coordinators(topic: &MetadataResponseTopic) -> bool {
    let name = topic.name.as_ref().map_or("", |name| name.as_str());
    topic.is_internal && name == OFFSETS_TOPIC
}

/// The reason shown for an in-sync broker whose address is not advertised to this client.
const NO_LISTENER: &str = "it has no listener with the same name as the bootstrap listener";

/// Maximum number of topics or partitions that are listed by name.
pub(crate) const NAMES_MAX: usize = 5;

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
            if leader < 0 && !is_elsewhere {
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
                broker.leads += usize::from(leader == id);
                broker.behind += usize::from(!in_sync.contains(replica));
            }
        }
    }
}
