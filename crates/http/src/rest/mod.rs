//! HTTP produce: the produce and metadata routes of Confluent's REST Proxy, on `rest.listen`.
//!
//! The broker that receives a request authorizes it and charges its quotas (`session`). It decodes
//! the records (`v2`, `v3`), encodes them with their `schemas`, and queues them by partition
//! (`batcher`). Each batch goes to the partition's leader, which may be another broker.
//!
//! The status of a response follows from the results of all its records (`outcome`).

mod batcher;
mod consume;
mod delivery;
mod error;
mod json_text;
mod metadata;
mod outcome;
mod record;
mod schemas;
mod session;
mod stream;
mod unsent_reports;
mod v2;
mod v3;

use std::sync::Arc;

use axum::http::Method;
use axum::response::Response;
use drave_broker::broker::Broker;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

use self::error::{Error, Result, code};
use self::session::{Rest, Session};
use crate::api_listener::{Api, Exchange, Listener};
use crate::http_server::access::Access;

/// Serves HTTP produce until [`Broker::http_stopping`], and then finishes its requests.
pub fn serve(
    broker: &Arc<Broker>,
    socket: TcpListener,
    connections_max: usize,
    access: Access,
) -> JoinHandle<()> {
    let rest = Arc::new(Rest::new(broker, access.with_tokens(), connections_max));
    let listener = Listener::new(connections_max);
    let (counted, batcher) = (listener.clone(), Arc::downgrade(&rest.batcher));
    broker.collectors.register(move |metrics| {
        metrics.rest.listener = counted.metrics();
        if let Some(batcher) = batcher.upgrade() {
            batcher.measure(&mut metrics.rest);
        }
    });
    let served = listener.serve(broker, socket, rest.access.tls.clone(), rest.clone());
    tokio::spawn(async move {
        let mut beside = JoinSet::new();
        beside.spawn(async move { rest.batcher.delivery.prepare().await });
        served.await;
    })
}

impl Api for Rest {
    fn handle(self: Arc<Self>, exchange: &mut Exchange) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            if let Some(response) = consume::handle(&self, exchange).await {
                return response;
            }
            let session = match Session::open(self, &exchange.head.headers, &exchange.client).await
            {
                Ok(session) => session,
                Err(refusal) => return *refusal,
            };
            let routed = session.metered(route(&session, exchange)).await;
            routed.unwrap_or_else(|error| error.response())
        })
    }
}

async fn route(session: &Session, exchange: &mut Exchange) -> Result<Response> {
    let (uri, method) = (exchange.head.uri.clone(), exchange.head.method.clone());
    let path: Vec<&str> = uri.path().split('/').filter(|it| !it.is_empty()).collect();
    let method = if method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    match (method, &path[..]) {
        ("POST", ["topics", topic]) => v2::produce(session, exchange, topic, None).await,
        ("POST", ["topics", topic, "partitions", partition]) => {
            v2::produce(session, exchange, topic, Some(index(partition)?)).await
        }
        ("POST", ["v3", "clusters", cluster, "topics", topic, records])
            if matches!(*records, "records" | "records:batch" | "records%3Abatch") =>
        {
            let cluster = session.cluster(Some(cluster))?;
            if *records == "records" {
                stream::produce(session, exchange, cluster, topic).await
            } else {
                v3::batch(session, exchange, &cluster, topic).await
            }
        }
        ("GET", []) => Ok(error::respond(error::V2_JSON, "{}")),
        ("GET", ["topics"]) => metadata::topics(session, &exchange.slot).await,
        ("GET", ["topics", topic]) => metadata::topic(session, &exchange.slot, topic).await,
        ("GET", ["topics", topic, "partitions"]) => {
            metadata::partitions(session, &exchange.slot, topic).await
        }
        ("GET", ["topics", topic, "partitions", partition]) => {
            metadata::partition(session, topic, index(partition)?)
        }
        ("GET", ["topics", topic, "partitions", partition, "offsets"]) => {
            metadata::offsets(session, topic, index(partition)?).await
        }
        ("GET", ["brokers"]) => Ok(metadata::brokers(session)),
        ("GET", ["v3", "clusters"]) => metadata::clusters(session, &exchange.head, None),
        ("GET", ["v3", "clusters", id]) => metadata::clusters(session, &exchange.head, Some(id)),
        (_, ["consumers", ..]) => Err(Error::new(
            code::NOT_FOUND,
            "drave has no consumer groups over HTTP: use GET /topics/T/records, a Kafka client, \
             or Strimzi's Kafka Bridge",
        )),
        _ => Err(Error::new(
            code::NOT_FOUND,
            "no such route: drave serves only the REST Proxy's routes for producing and metadata",
        )),
    }
}

fn index(partition: &str) -> Result<i32> {
    let invalid = |_| Error::new(code::NOT_FOUND, "the partition in the path is not a number");
    partition.parse().map_err(invalid)
}
