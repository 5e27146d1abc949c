//! The state of the listener, and the authenticated caller of a request with its ACLs and quotas.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use drave_auth::authorizer::{Resource, broker_principal};
use drave_auth::quotas::{self, Cached};
use drave_broker::broker::Broker;
use drave_broker::envelope::{self, Sender};
use drave_client::Cluster;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::names::kafka_uuid;
use drave_partition::registry::TopicHandle;

use super::batcher::{Batcher, Gap, Pending};
use super::consume::shared::Readers;
use super::delivery::POLL;
use super::error::{Error, Result, code};
use super::json_text::mark_length;
use super::record::Record;
use super::schemas::Schemas;
use crate::api_listener::{Exchange, Slot, authenticate};
use crate::http_server::access::{Access, Caller};
use crate::http_server::connection::Client;
use crate::limits::{API_SMALL_BODY_BYTES_MAX, REST_REQUEST_BYTES_MAX};

/// The client id of all requests, for quotas.
const CLIENT_ID: &str = "drave-rest";
/// The longest delay of a throttled request. A request that would wait longer is refused.
const THROTTLE_MAX: Duration = Duration::from_secs(2);
/// How long a request waits for a broker that is behind the cluster's metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits for a condition on the broker's metadata. Returns whether the condition holds.
async fn wait_for_metadata(broker: &Broker, condition: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !condition() {
        if begun.elapsed() > METADATA_TIMEOUT || *broker.http_stopping.borrow() {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

/// The state that all requests share.
pub(super) struct Rest {
    pub broker: Arc<Broker>,
    pub access: Access,
    pub batcher: Arc<Batcher>,
    pub schemas: Schemas,
    pub readers: Arc<Readers>,
    /// Has this broker's principal, so a request must be authorized first.
    pub cluster: Cluster,
}

impl Rest {
    pub(super) fn new(broker: &Arc<Broker>, access: Access, connections_max: usize) -> Rest {
        let sender = Sender {
            principal: broker_principal(broker.config.node_id),
            address: Ipv4Addr::LOCALHOST.into(),
            client_id: CLIENT_ID,
        };
        Rest {
            broker: broker.clone(),
            access,
            batcher: Batcher::new(broker),
            schemas: Schemas::new(broker),
            readers: Readers::new(broker, connections_max),
            cluster: envelope::cluster_for(broker, sender),
        }
    }
}

/// The caller of one request, or of one record of a stream.
pub(super) struct Session {
    pub rest: Arc<Rest>,
    pub caller: Caller,
    pub quotas: Option<Arc<quotas::Client>>,
}

impl Session {
    pub(super) async fn open(
        rest: Arc<Rest>,
        headers: &HeaderMap,
        client: &Client,
    ) -> std::result::Result<Session, Box<Response>> {
        let broker = &*rest.broker;
        let error = |status: StatusCode, reason: &str| {
            Error::new(status.as_u16().into(), reason).response()
        };
        // Until then, the broker may have stale users, ACLs and topics.
        if !wait_for_metadata(broker, || broker.metadata.has_caught_up()).await {
            let reason = "the broker has not caught up with the cluster's metadata";
            return Err(error(StatusCode::SERVICE_UNAVAILABLE, reason).into());
        }
        let setting = "rest.security.protocol";
        let caller =
            authenticate((broker, &rest.access), (headers, client), setting, error).await?;
        let cached = Cached::default();
        let quotas = broker.quotas.are_set(&cached).then(|| {
            let user = caller.principal.strip_prefix("User:");
            let roles = caller
                .permissions
                .subject()
                .map_or(&[][..], |it| &it.roles[..]);
            (broker.quotas).client(
                &cached,
                (user.unwrap_or(&caller.principal), roles),
                CLIENT_ID,
            )
        });
        Ok(Session {
            quotas: quotas.flatten(),
            rest,
            caller,
        })
    }

    /// Runs `work`, and charges its thread time to the request quota.
    pub(super) async fn metered<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let polled = poll_fn(|context| {
            let begun = self.quotas.as_ref().map(|it| (it, Instant::now()));
            let polled = work.as_mut().poll(context);
            if let Some((quotas, begun)) = begun {
                quotas.work(begun.elapsed(), begun);
            }
            polled
        });
        polled.await
    }

    /// Charges the time of work on another thread to the request quota.
    pub(super) fn meter(&self) -> Box<dyn Fn(Duration) + Send> {
        let quotas = self.quotas.clone();
        Box::new(move |time| {
            if let Some(quotas) = &quotas {
                quotas.work(time, Instant::now());
            }
        })
    }

    /// Waits until the caller is within its quotas. Fails after a shorter wait if that is far off.
    pub(super) async fn throttle(&self) -> Result<()> {
        let Some(quotas) = &self.quotas else {
            return Ok(());
        };
        let now = Instant::now();
        let mut delay = (quotas.produce(0, now)).or_longer(quotas.work(Duration::ZERO, now));
        if delay.time.is_zero() {
            return Ok(());
        }
        let is_far_off = delay.time > THROTTLE_MAX;
        delay.time = delay.time.min(THROTTLE_MAX);
        (self.rest.broker.quotas.throttled).count(&quotas.user, delay);
        tokio::time::sleep(delay.time).await;
        if is_far_off {
            let message = format!("the quota {} is exceeded: retry later", delay.quota);
            return Err(Error::new(code::THROTTLED, message));
        }
        Ok(())
    }

    fn authorize(&self, operation: Operation, topic: &str) -> Result<()> {
        if (self.caller.permissions).authorize(operation, Resource::Topic(topic)) {
            return Ok(());
        }
        let (principal, operation) = (&self.caller.principal, operation.name());
        let message = format_args!("{principal} is denied {operation} on topic {topic}");
        Err(Error::new(code::NOT_AUTHORIZED, message))
    }

    /// Finds a topic. A caller without the permission does not learn whether the topic exists.
    pub(super) fn topic(&self, operation: Operation, name: &str) -> Result<Arc<TopicHandle>> {
        self.authorize(operation, name)?;
        let broker = &self.rest.broker;
        let topics = broker.partitions.registry();
        let internal = topics.internal().filter(|it| it.topic.name == name);
        match topics.by_name(name).or(internal) {
            Some(topic) if operation == Operation::Write && topic.is_protected => {
                let message = format_args!("only brokers may write to topic {name}");
                Err(Error::new(code::NOT_AUTHORIZED, message))
            }
            Some(topic) => Ok(topic.clone()),
            None if broker.metadata.is_current()
                && broker.metadata.image().topic(name).is_none() =>
            {
                let message = format_args!("Topic {name} not found.");
                Err(Error::new(code::TOPIC_NOT_FOUND, message))
            }
            None => Err(Error::new(
                code::UNAVAILABLE,
                "this broker is behind the cluster's metadata, and the topic may exist: retry",
            )),
        }
    }

    /// Returns the cluster id, which must be the `requested` one.
    pub(super) fn cluster(&self, requested: Option<&str>) -> Result<String> {
        let id = self.rest.broker.raft.cluster_id();
        let id =
            id.ok_or_else(|| Error::new(code::UNAVAILABLE, "the cluster is not formed yet"))?;
        let id = kafka_uuid(uuid::Uuid::from_u128(id));
        if requested.is_some_and(|it| it != id) {
            let message = "the cluster id in the path is not this cluster's: see /v3/clusters";
            return Err(Error::new(code::NOT_FOUND, message));
        }
        Ok(id)
    }

    /// Runs work that is proportional to `bytes`, on a blocking thread unless it is small.
    pub(super) async fn decode<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if bytes <= API_SMALL_BODY_BYTES_MAX {
            return work();
        }
        let meter = self.meter();
        let timed = move || {
            let begun = Instant::now();
            let done = work();
            meter(begun.elapsed());
            done
        };
        let done = self.rest.broker.partitions.run_cpu_bound(timed).await;
        done.ok_or_else(Error::stopping)?
    }

    /// The checks of a produce request before its body is read.
    pub(super) async fn admit_producer(&self, topic: &str) -> Result<()> {
        let find = || self.topic(Operation::Write, topic);
        match find() {
            Ok(_) => {}
            Err(error) if error.is_retriable() => {
                let is_decided = || !find().is_err_and(|it| it.is_retriable());
                wait_for_metadata(&self.rest.broker, is_decided).await;
                find()?;
            }
            Err(error) => return Err(error),
        }
        self.throttle().await
    }

    /// Queues records, and charges them to the produce quota. The body may have arrived slowly, so
    /// the caller is authorized again.
    pub(super) async fn submit(
        &self,
        slot: &Slot,
        topic: &str,
        records: Vec<Record>,
        gap: Option<Gap>,
    ) -> Result<Vec<Pending>> {
        let broker = &self.rest.broker;
        let is_deleted = |it| !(broker.accounts).credential_exists(&broker.metadata.image(), it);
        if self.caller.basis.as_ref().is_some_and(is_deleted) {
            return Err(Error::new(code::NOT_AUTHORIZED, "the user was deleted"));
        }
        let topic = self.topic(Operation::Write, topic)?;
        let bytes = records.iter().map(Record::bytes).sum();
        slot.begin_wait();
        let batcher = &self.rest.batcher;
        let pending = batcher.submit(&topic, records, gap, slot.empty_charge());
        let pending = pending.await?;
        slot.note_activity();
        if let Some(quotas) = &self.quotas {
            quotas.produce(bytes, Instant::now());
        }
        Ok(pending)
    }
}

/// Reads the body of a produce request. From then on, the client waits for the broker.
pub(super) async fn read_json(exchange: &mut Exchange) -> Result<Bytes> {
    let body = exchange.read_body(REST_REQUEST_BYTES_MAX).await?;
    exchange.slot.begin_wait();
    Ok(body.slice(mark_length(&body)?..))
}

/// The media type of a request's body, in lower case and without parameters.
pub(super) fn media_type(headers: &HeaderMap) -> String {
    let header = headers.get(CONTENT_TYPE);
    let header = header.and_then(|it| it.to_str().ok()).unwrap_or_default();
    let name = header.split_once(';').map_or(header, |(name, _)| name);
    name.trim().to_ascii_lowercase()
}
