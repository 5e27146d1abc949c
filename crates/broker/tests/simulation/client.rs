//! The client side of the protocol. Sends requests to a partition leader or a coordinator, and
//! retries until the response is final. Occasionally a client times out early, and retries while
//! the broker is still handling the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, MetadataRequest, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{
    Decodable, HeaderVersion, Request, StrBytes, encode_request_header_into_buffer,
};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use super::cluster::{CLIENT_PORT, Cluster, TopicPartition, read_frame, write_frame};

/// One in this many requests is abandoned immediately.
const IMPATIENT: u64 = 40;
const METADATA_VERSION: i16 = 9;
const FIND_COORDINATOR_VERSION: i16 = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum To {
    Any,
    Leader(TopicPartition),
    GroupCoordinator(String),
    TransactionCoordinator(String),
}

pub(crate) struct FinalResponse<T> {
    pub(crate) response: T,
    pub(crate) error: Option<ResponseError>,
    /// Whether the request was retried, so that an earlier attempt may have been handled too.
    pub(crate) is_repeated: bool,
}

impl<T> FinalResponse<T> {
    pub(crate) fn into_result(self) -> Result<T, ResponseError> {
        self.error.map_or(Ok(self.response), Err)
    }
}

pub(crate) struct Client {
    pub(crate) cluster: Arc<Cluster>,
    /// If set, a fixed request timeout instead of a random one.
    pub(crate) request_timeout: Option<Duration>,
    connections: BTreeMap<usize, TcpStream>,
    known: BTreeMap<To, usize>,
    correlation_id: i32,
}

pub(crate) fn topic_name(topic: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(topic))
}

pub(crate) fn metadata_request(topic: &'static str) -> MetadataRequest {
    let named = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![named]))
}

impl Client {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Client {
        Client {
            cluster: cluster.clone(),
            request_timeout: None,
            connections: BTreeMap::new(),
            known: BTreeMap::new(),
            correlation_id: 0,
        }
    }

    /// Retries a request until its response is final. `code` extracts a response's error code.
    pub(crate) async fn request<R: Request>(
        &mut self,
        to: To,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> FinalResponse<R::Response> {
        let mut is_repeated = false;
        loop {
            if let Some(node) = self.find(&to).await
                && let Some(response) = self.call(node, version, request).await
            {
                let error = ResponseError::try_from_code(code(&response));
                if !error.is_some_and(is_worth_a_retry) {
                    return FinalResponse {
                        response,
                        error,
                        is_repeated,
                    };
                }
            }
            is_repeated = true;
            self.known.remove(&to);
            sleep(self.cluster.random_ms(10, 300)).await;
        }
    }

    /// Sends a request once to its destination. Returns `None` if the destination is unknown or
    /// does not respond.
    pub(crate) async fn try_once<R: Request>(
        &mut self,
        to: &To,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let node = self.find(to).await?;
        let response = self.call(node, version, request).await;
        if response.is_none() {
            self.forget(to);
        }
        response
    }

    /// Makes the next request look up its destination again.
    pub(crate) fn forget(&mut self, to: &To) {
        self.known.remove(to);
    }

    /// Sends a request once. Returns `None` without a response: the broker may have handled it, or
    /// may still do so.
    pub(crate) async fn call<R: Request>(
        &mut self,
        node: usize,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        self.correlation_id += 1;
        let frame = encode(request, version, self.correlation_id);
        let patience = match self.cluster.random(0..IMPATIENT) {
            0 => Duration::from_millis(self.cluster.shape.latency_ms),
            _ => self.cluster.random_ms(500, 6_000),
        };
        let patience = self.request_timeout.unwrap_or(patience);
        let exchanged = timeout(patience, self.exchange(node, &frame)).await;
        let Ok(Ok(response)) = exchanged else {
            self.connections.remove(&node);
            return None;
        };
        Some(decode::<R>(response, version))
    }

    async fn exchange(&mut self, node: usize, frame: &[u8]) -> anyhow::Result<Bytes> {
        let is_up = *self.cluster.outage() != Some(node);
        let mut connection = match self.connections.remove(&node).filter(|_| is_up) {
            Some(connection) => connection,
            None => connect(&self.cluster, node).await?,
        };
        write_frame(&mut connection, frame).await?;
        let response = read_frame(&mut connection).await?;
        self.connections.insert(node, connection);
        Ok(response)
    }

    /// Looks up the destination's node through any broker. Returns `None` if it is unavailable.
    pub(crate) async fn find(&mut self, to: &To) -> Option<usize> {
        if let Some(known) = self.known.get(to) {
            return Some(*known);
        }
        let any = self.cluster.random(0..self.cluster.shape.nodes as u64) as usize;
        let broker = match to {
            To::Any => return Some(any),
            To::Leader(place) => self.leader(any, *place).await,
            To::GroupCoordinator(id) => self.coordinator(any, 0, id).await,
            To::TransactionCoordinator(id) => self.coordinator(any, 1, id).await,
        };
        let node = usize::try_from(broker?.checked_sub(1)?).ok()?;
        self.known.insert(to.clone(), node);
        Some(node)
    }

    async fn leader(&mut self, via: usize, (topic, partition): TopicPartition) -> Option<i32> {
        let request = metadata_request(topic);
        let response = self.call(via, METADATA_VERSION, &request).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let found = partitions.find(|found| found.partition_index == partition)?;
        Some(found.leader_id.0)
    }

    async fn coordinator(&mut self, via: usize, kind: i8, id: &str) -> Option<i32> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(kind)
            .with_coordinator_keys(vec![StrBytes::from_string(id.to_owned())]);
        let response = (self.call(via, FIND_COORDINATOR_VERSION, &request)).await?;
        let found = response.coordinators.first()?;
        let error = ResponseError::try_from_code(found.error_code);
        if let Some(error) = error.filter(|error| !is_worth_a_retry(*error)) {
            let what = format!("FindCoordinator failed for {id}: {error}");
            self.cluster.oracle().violated(what);
        }
        Some(found.node_id.0)
    }
}

pub(crate) async fn connect(cluster: &Cluster, node: usize) -> anyhow::Result<TcpStream> {
    // A simulated host that is down does not refuse connections, it only lets them time out.
    let is_down = *cluster.outage() == Some(node);
    anyhow::ensure!(!is_down, "connection refused");
    let addresses = cluster.addresses.get().expect("every node has a name");
    Ok(TcpStream::connect((addresses[node], CLIENT_PORT)).await?)
}

pub(crate) fn encode<R: Request>(request: &R, version: i16, correlation_id: i32) -> Bytes {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id);
    let mut frame = BytesMut::new();
    encode_request_header_into_buffer(&mut frame, &header).expect("a header");
    request.encode(&mut frame, version).expect("a request");
    frame.freeze()
}

pub(crate) fn decode<R: Request>(mut response: Bytes, version: i16) -> R::Response {
    let header_version = R::Response::header_version(version);
    ResponseHeader::decode(&mut response, header_version).expect("a header");
    R::Response::decode(&mut response, version).expect("a response")
}

pub(crate) fn is_worth_a_retry(error: ResponseError) -> bool {
    error.is_retriable() || error == ResponseError::ConcurrentTransactions
}
