//! Connections to a cluster's brokers, and the newest metadata: addresses, leaders,
//! coordinators.

mod connect;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::{CollectTree, Unpoisoned};
use futures_util::future::BoxFuture;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, MetadataRequest, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};

use super::connection::{Connection, STEP_TIMEOUT, unreachable};
use super::error::{ClientError, check, check_topic};
use super::pinned_id::PinnedId;
use super::sasl::AUTHENTICATION_FAILED;
use super::security::Security;
use super::waits::{Wait, Waits};

/// Default of [`Cluster::retry_timeout`].
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Brokers serve Metadata requests from memory; a broker that takes longer is skipped.
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);
const METADATA_DOUBLINGS_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Tag of an empty field in MetadataRequest. It signals that this client understands a response
/// without brokers, which a drave broker returns just after it has started. Other brokers ignore
/// the tag.
const SUPPORTS_STARTING_BROKERS_TAG: i32 = 7_287;

/// A Metadata request to which a drave broker responds immediately, even if it has just started and
/// knows no brokers.
pub fn metadata_request() -> MetadataRequest {
    MetadataRequest::default()
        .with_unknown_tagged_field(SUPPORTS_STARTING_BROKERS_TAG, Bytes::new())
}

/// The partitions of a topic that must have a leader.
#[derive(Clone, Debug)]
pub enum Needed {
    /// Every partition.
    All,
    /// At least one partition.
    Any,
    /// The partitions with these indexes.
    Only(Range<usize>),
}

impl Needed {
    /// Returns a partition whose leader is needed, but missing.
    fn missing(&self, leaders: &[i32]) -> Option<usize> {
        let mut needed = match self {
            Needed::Any if leaders.iter().any(|leader| *leader >= 0) => return None,
            Needed::All | Needed::Any => 0..leaders.len().max(1),
            Needed::Only(partitions) => partitions.clone(),
        };
        needed.find(|index| leaders.get(*index).is_none_or(|leader| *leader < 0))
    }
}

/// A client for one cluster, bootstrapped from any broker. Clones share connections.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

#[derive(Default)]
struct Inner {
    bootstrap: Vec<String>,
    client_id: String,
    security: Security,
    /// If set, the client refuses brokers of other clusters.
    pinned_id: Option<PinnedId>,
    /// Broker addresses in the newest metadata, by broker id.
    brokers: Mutex<BTreeMap<i32, String>>,
    connections: Mutex<HashMap<String, Connection>>,
    /// The addresses whose slow handshakes continue in the background.
    late: Mutex<HashSet<String>>,
    /// Timeouts of [`Cluster::call_briefly`] since its last quick response.
    timeouts: AtomicUsize,
    /// Index of the address that [`Cluster::any`] tries first; incremented after a failed
    /// request.
    first: AtomicUsize,
    /// Topic, partition and offline replicas of each partition without a leader in the newest
    /// metadata.
    leaderless: Mutex<Vec<(String, i32, Vec<i32>)>>,
    retry_timeout: Duration,
    waits: Arc<Waits>,
    /// Whether the newest attempt to connect to a broker has failed.
    is_unreachable: AtomicBool,
}

impl Cluster {
    /// Creates a client from bootstrap addresses, `HOST:PORT` separated by commas. Connects on
    /// first use.
    pub fn new(bootstrap: &str, client_id: &str) -> Cluster {
        Cluster::with_retry_timeout(bootstrap, client_id, RETRY_TIMEOUT)
    }

    /// Like [`Cluster::new`], with a time limit for retries.
    pub fn with_retry_timeout(
        bootstrap: &str,
        client_id: &str,
        retry_timeout: Duration,
    ) -> Cluster {
        Cluster::secured(bootstrap, client_id, retry_timeout, Security::default())
    }

    /// Like [`Cluster::with_retry_timeout`], with TLS and SASL settings.
    pub fn secured(
        bootstrap: &str,
        client_id: &str,
        retry_timeout: Duration,
        security: Security,
    ) -> Cluster {
        let addresses = bootstrap
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty());
        Cluster(Arc::new(Inner {
            bootstrap: addresses.map(str::to_owned).collect(),
            client_id: client_id.to_owned(),
            security,
            retry_timeout,
            ..Inner::default()
        }))
    }

    /// How long retriable errors are retried before they are returned.
    pub fn retry_timeout(&self) -> Duration {
        self.0.retry_timeout
    }

    /// The reasons for which this client's requests are currently waiting.
    pub fn waits(&self) -> &Arc<Waits> {
        &self.0.waits
    }

    /// The TLS and SASL settings of the connections.
    pub fn security(&self) -> &Security {
        &self.0.security
    }

    /// Whether no broker has returned metadata yet, or the latest connection attempt failed.
    pub fn is_unreachable(&self) -> bool {
        self.0.is_unreachable.load(Ordering::Relaxed)
            || self.0.brokers.lock().unpoisoned().is_empty()
    }

    /// Bootstrap addresses, in the given order.
    pub fn bootstrap(&self) -> &[String] {
        &self.0.bootstrap
    }

    /// Bootstrap addresses, followed by the other brokers of the newest metadata.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses = self.0.bootstrap.clone();
        for known in self.0.brokers.lock().unpoisoned().values() {
            if !addresses.contains(known) {
                addresses.push(known.clone());
            }
        }
        addresses
    }

    /// Returns a client with separate connections, for slow requests such as JoinGroup. Responses
    /// arrive in order, so such a request would delay all others on a shared connection.
    pub fn with_own_connections(&self) -> Cluster {
        self.with_client_id(&self.0.client_id)
    }

    /// Like [`Cluster::with_own_connections`], with another client id.
    pub fn with_client_id(&self, client_id: &str) -> Cluster {
        self.copy(client_id, self.0.pinned_id.clone())
    }

    /// Like [`Cluster::with_own_connections`]. With `pinned_id`, each new connection costs one
    /// Metadata request, and fails if it leads to another cluster.
    pub fn with_pinned_id(&self, pinned_id: Option<PinnedId>) -> Cluster {
        self.copy(&self.0.client_id, pinned_id)
    }

    fn copy(&self, client_id: &str, pinned_id: Option<PinnedId>) -> Cluster {
        Cluster(Arc::new(Inner {
            pinned_id,
            bootstrap: self.0.bootstrap.clone(),
            client_id: client_id.to_owned(),
            security: self.0.security.clone(),
            brokers: Mutex::new(self.0.brokers.lock().unpoisoned().clone()),
            retry_timeout: self.0.retry_timeout,
            waits: self.0.waits.clone(),
            ..Inner::default()
        }))
    }

    /// Returns the open connection to an address, or connects.
    pub async fn connection(&self, address: &str) -> Result<Connection, ClientError> {
        let open = self.0.connections.lock().unpoisoned().get(address).cloned();
        if let Some(connection) = open.filter(Connection::is_reusable) {
            return Ok(connection);
        }
        self.connect(address).await
    }

    /// Sends a request that brokers serve from memory. The time limit doubles whenever all brokers
    /// could have missed it, so that a slow cluster or a large response does not fail every time.
    async fn call_briefly<R: Request>(
        &self,
        connection: &Connection,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let timeouts = &self.0.timeouts;
        let rounds = timeouts.load(Ordering::Relaxed) / self.addresses().len().max(1);
        let limit = METADATA_TIMEOUT * (1 << rounds.min(METADATA_DOUBLINGS_MAX));
        let started = tokio::time::Instant::now();
        let result = connection.call(request, limit).await;
        match result {
            Err(ClientError::TimedOut(_)) => drop(timeouts.fetch_add(1, Ordering::Relaxed)),
            Ok(_) if started.elapsed() < METADATA_TIMEOUT => timeouts.store(0, Ordering::Relaxed),
            _ => {}
        }
        result.inspect_err(|_| self.prefer_another_broker())
    }

    /// Returns a connection to a broker of the newest metadata.
    pub async fn broker(&self, id: i32) -> Result<Connection, ClientError> {
        let address = self.0.brokers.lock().unpoisoned().get(&id).cloned();
        let reason = "the broker is not in the cluster metadata";
        let address = address.ok_or_else(|| unreachable(&format!("broker {id}"), reason))?;
        // A broker's advertised address may not be reachable from here, so the error names the
        // broker.
        let connected = self.connection(&address).await;
        connected.map_err(|error| match error {
            ClientError::Unreachable {
                address,
                reason,
                tls,
            } => ClientError::Unreachable {
                address: format!("broker {id} at {address}"),
                reason,
                tls,
            },
            error => error,
        })
    }

    /// Returns a connection to any reachable broker: open connections first, then in order of
    /// the bootstrap addresses. The order rotates after each failed request.
    pub async fn any(&self) -> Result<Connection, ClientError> {
        let mut addresses = self.addresses();
        let first = self.0.first.load(Ordering::Relaxed) % addresses.len().max(1);
        addresses.rotate_left(first);
        // Connecting to a dead broker takes until the timeout: use open connections first.
        addresses.sort_by_key(|address| !self.is_connected(address));
        let (mut failure, started) = (None, tokio::time::Instant::now());
        for address in &addresses {
            match self.connection(address).await {
                Ok(connection) => return Ok(connection),
                // Another broker may already know a new user, but each broker delays its rejection.
                Err(error) if error.code() == Some(AUTHENTICATION_FAILED) => {
                    failure = Some(error);
                    if started.elapsed() > STEP_TIMEOUT {
                        self.prefer_another_broker();
                        break;
                    }
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure
            .unwrap_or_else(|| unreachable("bootstrap", "no bootstrap server is configured")))
    }

    fn is_connected(&self, address: &str) -> bool {
        let connections = self.0.connections.lock().unpoisoned();
        let open = connections.get(address);
        open.is_some_and(|connection| !connection.is_lost())
    }

    /// Makes [`Cluster::any`] prefer another broker.
    fn prefer_another_broker(&self) {
        self.0.first.fetch_add(1, Ordering::Relaxed);
    }

    /// Sends a request to any broker and waits for the response.
    pub async fn call<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.any().await?.call(request, self.0.retry_timeout).await
    }

    /// Like [`Cluster::call`], but retries until a broker accepts a connection. The request is sent
    /// only once, so it need not be idempotent.
    pub async fn wait_and_call<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        let connection = self.any_with_retry().await?;
        connection.call(request, self.0.retry_timeout).await
    }

    /// Like [`Cluster::any`], but retries until a broker accepts a connection.
    pub fn any_with_retry(&self) -> BoxFuture<'_, Result<Connection, ClientError>> {
        Box::pin(self.retry(self.0.retry_timeout, || self.any()))
    }

    /// Requests the metadata of the given topics, or of all topics if `None`, and caches addresses
    /// and leaders.
    pub fn metadata<'a>(
        &'a self,
        topics: Option<&'a [&'a str]>,
        create: bool,
    ) -> BoxFuture<'a, Result<MetadataResponse, ClientError>> {
        Box::pin(self.request_metadata(topics, create))
    }

    async fn request_metadata(
        &self,
        topics: Option<&[&str]>,
        create: bool,
    ) -> Result<MetadataResponse, ClientError> {
        let topic = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = metadata_request()
            .with_topics(topics.map(|topics| topics.iter().map(topic).collect()))
            .with_allow_auto_topic_creation(create);
        let connection = self.any().await?;
        let response = self.call_briefly(&connection, &request).await?;
        if response.brokers.is_empty() {
            self.prefer_another_broker();
            return Err(ClientError::NotReady(connection.address().to_owned()));
        }
        let brokers = response.brokers.iter();
        *self.0.brokers.lock().unpoisoned() = brokers
            .map(|broker| (*broker.node_id, host_port(&broker.host, broker.port)))
            .collect_tree();
        *self.0.leaderless.lock().unpoisoned() = leaderless(&response);
        Ok(response)
    }

    /// Like [`Cluster::metadata`], but retries with other brokers: a broker that has just
    /// started does not have the metadata yet.
    pub async fn metadata_with_retry(
        &self,
        topics: Option<&[&str]>,
    ) -> Result<MetadataResponse, ClientError> {
        self.retry(self.0.retry_timeout, || self.metadata(topics, false))
            .await
    }

    /// Leaders of a topic's partitions, by partition index; -1 for partitions without a leader.
    pub async fn leaders(&self, topic: &str, create: bool) -> Result<Vec<i32>, ClientError> {
        let response = self.metadata(Some(&[topic]), create).await?;
        let leaders = leaders_in(&response, topic)?;
        // This broker may be partitioned from the others and have old metadata.
        if leaders.contains(&-1) {
            self.prefer_another_broker();
        }
        Ok(leaders)
    }

    /// Like [`Cluster::leaders`], but retries until some broker has the metadata. Does not wait
    /// for leaders.
    pub async fn leaders_with_retry(&self, topic: &str) -> Result<Vec<i32>, ClientError> {
        leaders_in(&self.metadata_with_retry(Some(&[topic])).await?, topic)
    }

    /// Waits until every partition of a topic has a leader, and returns the leaders.
    pub async fn all_leaders(&self, topic: &str, create: bool) -> Result<Vec<i32>, ClientError> {
        self.wait_for_leaders(topic, create, Needed::All).await
    }

    /// Waits until the `needed` partitions have leaders. Returns the same as [`Cluster::leaders`].
    pub async fn wait_for_leaders(
        &self,
        topic: &str,
        create: bool,
        needed: Needed,
    ) -> Result<Vec<i32>, ClientError> {
        let attempt = || async {
            let leaders = self.leaders(topic, create).await?;
            match needed.missing(&leaders) {
                None => Ok(leaders),
                Some(partition) => Err(self.no_leader(topic, partition as i32)),
            }
        };
        self.retry(self.0.retry_timeout, attempt).await
    }

    /// Builds the error for a partition without a leader, with its offline replicas.
    pub(super) fn no_leader(&self, topic: &str, partition: i32) -> ClientError {
        let leaderless = self.0.leaderless.lock().unpoisoned();
        let mut known = leaderless.iter();
        let known = known.find(|(name, index, _)| name == topic && *index == partition);
        ClientError::NoLeader {
            topic: topic.to_owned(),
            partition,
            down: known.map_or_else(Vec::new, |(_, _, down)| down.clone()),
        }
    }

    /// Finds a group's coordinator and connects to it.
    pub async fn coordinator(&self, group: &str) -> Result<Connection, ClientError> {
        let about = || format!("coordinator of group {group}");
        self.find_coordinator(group, 0, about).await
    }

    /// Finds the transaction coordinator of a transactional id and connects to it.
    pub async fn transaction_coordinator(&self, id: &str) -> Result<Connection, ClientError> {
        let about = || format!("coordinator of transactional id {id}");
        self.find_coordinator(id, 1, about).await
    }

    async fn find_coordinator(
        &self,
        key: &str,
        key_type: i8,
        about: impl FnOnce() -> String,
    ) -> Result<Connection, ClientError> {
        let request = FindCoordinatorRequest::default()
            .with_key(str_bytes(key))
            .with_key_type(key_type);
        let response = self.call_briefly(&self.any().await?, &request).await?;
        let message = response.error_message.as_deref();
        check(response.error_code, about, message)?;
        self.connection(&host_port(&response.host, response.port))
            .await
    }

    /// Repeats `attempt` while it fails with a retriable error, for at most `within`.
    pub async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        within: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        let deadline = tokio::time::Instant::now() + within;
        let mut wait: Option<Wait> = None;
        loop {
            match attempt().await {
                Err(error) if error.is_retriable() => {
                    match &wait {
                        Some(wait) => wait.because(error.clone()),
                        None => wait = Some(self.0.waits.begin(error.clone())),
                    }
                    if tokio::time::Instant::now() + RETRY_PAUSE > deadline {
                        return Err(error);
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }
}

fn leaders_in(response: &MetadataResponse, topic: &str) -> Result<Vec<i32>, ClientError> {
    let found = response
        .topics
        .iter()
        .find(|found| name_str(found.name.as_ref()) == topic);
    let found = found.ok_or_else(|| ClientError::Refused {
        about: format!("topic {topic}"),
        topic: Some(topic.to_owned()),
        code: 3,
        message: None,
    })?;
    check_topic(found.error_code, topic, None)?;
    let mut leaders = vec![-1; found.partitions.len()];
    for partition in &found.partitions {
        if let Some(leader) = leaders.get_mut(partition.partition_index as usize) {
            *leader = *partition.leader_id;
        }
    }
    Ok(leaders)
}

fn leaderless(metadata: &MetadataResponse) -> Vec<(String, i32, Vec<i32>)> {
    let partitions = metadata.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| (name_str(topic.name.as_ref()), partition))
    });
    partitions
        .filter(|(_, partition)| *partition.leader_id < 0)
        .map(|(topic, partition)| {
            let down = partition.offline_replicas.iter().map(|id| **id).collect();
            (topic.to_owned(), partition.partition_index, down)
        })
        .collect()
}

/// Converts a topic name to the type that requests use.
pub fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Converts a string to the type that requests use.
pub fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn name_str(name: Option<&TopicName>) -> &str {
    name.map_or("", |name| name.as_str())
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub fn host_port(host: &str, port: i32) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests;
