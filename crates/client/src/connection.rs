//! A connection to one broker: requests are pipelined, responses come in order.
//!
//! Two tasks own the socket. One takes requests from a bounded queue and writes them; the other
//! reads responses and passes each to the oldest pending request. When either fails, all
//! pending requests fail at once, and the socket is closed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use drave_primitives::Unpoisoned;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::error::ClientError;
use super::response_guard::decode;
use super::security::{Security, handshake_failed};
use super::socket::{InFlight, Outgoing, Socket, lost, serve};
use super::waits::{Wait, Waits};

/// How long a caller waits for the TCP connection, and for each step of the handshake.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests that may queue for the socket before `send` waits.
const REQUESTS_QUEUED_MAX: usize = 64;
/// Maximum version to use for each API key, if lower than the codec's maximum. Higher versions
/// identify topics by id, or batch several groups, keys or transactions in one request, or add
/// fields that this client does not use.
const VERSIONS_MAX: &[(ApiKey, i16)] = &[
    (ApiKey::Produce, 12),
    (ApiKey::Fetch, 12),
    (ApiKey::ListOffsets, 10),
    (ApiKey::OffsetCommit, 9),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::ApiVersions, 4),
    (ApiKey::InitProducerId, 4),
    (ApiKey::AddPartitionsToTxn, 3),
    (ApiKey::TxnOffsetCommit, 5),
    (ApiKey::DescribeLogDirs, 4),
    (ApiKey::DeleteGroups, 2),
    (ApiKey::ShareFetch, 1),
    (ApiKey::ShareAcknowledge, 1),
    (ApiKey::AddRaftVoter, 0),
];
/// Finalized feature: the version of the transaction protocol (KIP-890).
const TRANSACTION_VERSION: &str = "transaction.version";

/// A connection to one broker. Clones share the socket.
#[derive(Clone)]
pub struct Connection(Arc<Inner>);

struct Inner {
    address: String,
    client_id: StrBytes,
    correlation_id: AtomicI32,
    outgoing: mpsc::Sender<Outgoing>,
    waiting: Arc<InFlight>,
    supported: Supported,
    waits: Arc<Waits>,
    /// When to replace the connection: shortly before the SASL session expires.
    replace_at: Mutex<Option<Instant>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.waiting.dropped.notify_one();
    }
}

#[derive(Default)]
struct Supported {
    /// Lowest and highest version by API key.
    versions: HashMap<i16, (i16, i16)>,
    /// Levels of the finalized features by name.
    features: HashMap<String, i16>,
}

/// A request that was sent and awaits its response.
pub struct PendingResponse<R> {
    response: oneshot::Receiver<Result<Bytes, ClientError>>,
    /// Keeps the connection open until the response arrives.
    connection: Connection,
    version: i16,
    kind: std::marker::PhantomData<R>,
}

impl<R: Decodable + HeaderVersion> PendingResponse<R> {
    /// Waits for the response. A timeout closes the connection.
    pub async fn answer(self, timeout: Duration) -> Result<R, ClientError> {
        let bytes = self.connection.0.answer(self.response, timeout).await?;
        let integers_max = self.connection.0.integers_max();
        decode(&bytes, self.version, integers_max)
            .map_err(|reason| ClientError::malformed(self.connection.address(), reason))
    }
}

impl Connection {
    /// Secures the socket to `HOST:PORT` and requests the versions that the broker supports. Names
    /// each step of the handshake in `step`; the caller limits their time.
    pub(super) async fn open(
        address: &str,
        socket: Socket,
        client_id: &str,
        security: &Security,
        waits: Arc<Waits>,
        step: watch::Sender<&'static str>,
    ) -> Result<Connection, ClientError> {
        let (outgoing, queue) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let waiting = Arc::new(InFlight::new(security.restrictions.clone()));
        match socket {
            Socket::Dialed(stream) => serve(tokio::io::split(stream), queue, &waiting, address),
            Socket::Tcp(socket) => {
                step.send_replace("TLS handshake");
                let secured = security.secure(address, socket).await;
                match secured.map_err(|error| handshake_failed(address, &error))? {
                    Err(plain) => serve(plain.into_split(), queue, &waiting, address),
                    Ok(tls) => serve(tokio::io::split(tls), queue, &waiting, address),
                }
            }
        }
        let mut inner = Inner {
            address: address.to_owned(),
            client_id: StrBytes::from_string(client_id.to_owned()),
            correlation_id: AtomicI32::new(0),
            outgoing,
            waiting,
            supported: Supported::default(),
            waits,
            replace_at: Mutex::new(None),
        };
        step.send_replace("ApiVersions request");
        inner.supported = inner.request_versions().await?;
        Ok(Connection(Arc::new(inner)))
    }

    /// Address of the broker, `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Whether the connection is closed or has failed.
    pub fn is_lost(&self) -> bool {
        self.0.waiting.requests.lock().unpoisoned().is_err()
    }

    /// Records the lifetime of the SASL session, after which the broker closes the connection.
    pub(super) fn begin_session(&self, lifetime: Duration) {
        *self.0.replace_at.lock().unpoisoned() = Instant::now().checked_add(lifetime.mul_f64(0.85));
    }

    /// Whether the connection is open, and its SASL session is not about to expire. A connection
    /// with pending requests is kept, because requests on a new one could overtake them.
    pub fn is_reusable(&self) -> bool {
        let is_expiring =
            (self.0.replace_at.lock().unpoisoned()).is_some_and(|at| at <= Instant::now());
        let is_queued = self.0.outgoing.capacity() < REQUESTS_QUEUED_MAX;
        let requests = self.0.waiting.requests.lock().unpoisoned();
        (requests.as_ref()).is_ok_and(|sent| !is_expiring || is_queued || !sent.is_empty())
    }

    /// Highest version of a request that client and broker support.
    pub fn version<R: Request>(&self) -> Result<i16, ClientError> {
        let cap = VERSIONS_MAX.iter().find(|(key, _)| *key as i16 == R::KEY);
        let max = cap.map_or(R::VERSIONS.max, |(_, max)| (*max).min(R::VERSIONS.max));
        let (broker_min, broker_max) = self
            .0
            .supported
            .versions
            .get(&R::KEY)
            .copied()
            .ok_or(ClientError::Unsupported(R::KEY))?;
        let version = max.min(broker_max);
        if version >= broker_min.max(R::VERSIONS.min) {
            Ok(version)
        } else {
            Err(ClientError::Unsupported(R::KEY))
        }
    }

    /// Whether the broker supports this version of a request.
    pub fn supports<R: Request>(&self, version: i16) -> bool {
        let range = self.0.supported.versions.get(&R::KEY);
        range.is_some_and(|(min, max)| (*min..=*max).contains(&version))
    }

    /// Whether the broker supports any version of a request.
    pub(super) fn has<R: Request>(&self) -> bool {
        self.version::<R>().is_ok()
    }

    /// The finalized level of a feature; 0 if the broker does not report it.
    pub(super) fn feature(&self, name: &str) -> i16 {
        let level = self.0.supported.features.get(name);
        level.copied().unwrap_or(0)
    }

    pub(super) fn transaction_version(&self) -> i16 {
        self.feature(TRANSACTION_VERSION)
    }

    /// Sends a request and waits for the response.
    pub async fn call<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        self.call_up_to(request, i16::MAX, timeout).await
    }

    /// Like [`Connection::call`], with no higher version than `version_max`.
    pub(super) async fn call_up_to<R: Request>(
        &self,
        request: &R,
        version_max: i16,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let _wait = self.0.wait_for_response(R::KEY);
        let version = self.version::<R>()?.min(version_max);
        self.send_version(request, version)
            .await?
            .answer(timeout)
            .await
    }

    /// Sends a request without waiting for the response; several may be pending.
    pub async fn send<R: Request>(
        &self,
        request: &R,
    ) -> Result<PendingResponse<R::Response>, ClientError> {
        self.send_version(request, self.version::<R>()?).await
    }

    /// Like [`Connection::send`], with a version that the broker [supports](Connection::supports).
    pub async fn send_version<R: Request>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<PendingResponse<R::Response>, ClientError> {
        let correlation_id = self.next_correlation_id();
        let frame = self.0.frame(request, version, correlation_id)?;
        let response = self.0.enqueue(vec![frame], correlation_id).await?;
        Ok(self.pending(response, version))
    }

    /// Correlation id for a request that the caller encodes.
    pub(super) fn next_correlation_id(&self) -> i32 {
        self.0.correlation_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Client id for the header of a request that the caller encodes.
    pub(super) fn client_id(&self) -> &str {
        self.0.client_id.as_str()
    }

    /// Sends an encoded request; `chunks` are written in order, after the length prefix.
    pub(super) async fn send_encoded<R: Decodable + HeaderVersion>(
        &self,
        mut chunks: Vec<Bytes>,
        version: i16,
        correlation_id: i32,
    ) -> Result<PendingResponse<R>, ClientError> {
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        chunks.insert(0, Bytes::copy_from_slice(&(bytes as u32).to_be_bytes()));
        let response = self.0.enqueue(chunks, correlation_id).await?;
        Ok(self.pending(response, version))
    }

    /// Sends an encoded request that gets no response (`acks=0`).
    pub(super) async fn send_without_response(
        &self,
        mut chunks: Vec<Bytes>,
    ) -> Result<(), ClientError> {
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        chunks.insert(0, Bytes::copy_from_slice(&(bytes as u32).to_be_bytes()));
        let outgoing = Outgoing {
            chunks,
            correlation_id: 0,
            response: None,
        };
        self.0
            .outgoing
            .send(outgoing)
            .await
            .map_err(|_| self.0.failure())
    }

    fn pending<R>(
        &self,
        response: oneshot::Receiver<Result<Bytes, ClientError>>,
        version: i16,
    ) -> PendingResponse<R> {
        let connection = self.clone();
        PendingResponse {
            response,
            connection,
            version,
            kind: std::marker::PhantomData,
        }
    }
}

impl Inner {
    fn integers_max(&self) -> usize {
        self.waiting
            .restrictions
            .as_ref()
            .map_or(usize::MAX, |it| it.integers_max())
    }

    fn frame<R: Encodable + Request>(
        &self,
        request: &R,
        version: i16,
        correlation_id: i32,
    ) -> Result<Bytes, ClientError> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let mut frame = BytesMut::new();
        frame.put_u32(0);
        header
            .encode(&mut frame, R::header_version(version))
            .and_then(|()| request.encode(&mut frame, version))
            .map_err(|error| {
                ClientError::malformed(
                    &self.address,
                    format!("cannot encode the request: {error:#}"),
                )
            })?;
        let bytes = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&bytes.to_be_bytes());
        Ok(frame.freeze())
    }

    fn enqueue(
        &self,
        chunks: Vec<Bytes>,
        correlation_id: i32,
    ) -> BoxFuture<'_, Result<oneshot::Receiver<Result<Bytes, ClientError>>, ClientError>> {
        let (response, receiver) = oneshot::channel();
        let outgoing = Outgoing {
            chunks,
            correlation_id,
            response: Some(response),
        };
        Box::pin(async move {
            let sent = self.outgoing.send(outgoing).await;
            sent.map_err(|_| self.failure())?;
            Ok(receiver)
        })
    }

    /// Waits for the bytes of a response.
    fn answer(
        &self,
        response: oneshot::Receiver<Result<Bytes, ClientError>>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let response = tokio::time::timeout(timeout, response).await;
            let response = response.map_err(|_| {
                // Later responses would queue behind this one.
                let error = ClientError::TimedOut(self.address.clone());
                self.waiting.fail(error.clone());
                error
            })?;
            response.unwrap_or_else(|_| Err(self.failure()))
        })
    }

    fn wait_for_response(&self, api_key: i16) -> Wait {
        let address = &self.address;
        self.waits.begin(match ApiKey::try_from(api_key) {
            Ok(api) => format!("{address} has not responded to {api:?} yet"),
            Err(()) => format!("{address} has not responded yet"),
        })
    }

    fn failure(&self) -> ClientError {
        match &*self.waiting.requests.lock().unpoisoned() {
            Err(error) => error.clone(),
            Ok(_) => lost(&self.address, &std::io::Error::other("closed")),
        }
    }

    /// Tries version 3 first; brokers older than Kafka 2.4 need version 0.
    async fn request_versions(&self) -> Result<Supported, ClientError> {
        for version in [3, 0] {
            let request = ApiVersionsRequest::default()
                .with_client_software_name(StrBytes::from_static_str("drave"))
                .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
            let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed);
            let frame = self.frame(&request, version, correlation_id)?;
            let response = self.enqueue(vec![frame], correlation_id).await?;
            let bytes = response.await.unwrap_or_else(|_| Err(self.failure()))?;
            // A broker that does not support the requested version responds with version 0 and
            // UNSUPPORTED_VERSION.
            let refused = bytes.len() >= 6 && bytes[4..6] == 35i16.to_be_bytes();
            let decoded = decode::<ApiVersionsResponse>(
                &bytes,
                if refused { 0 } else { version },
                self.integers_max(),
            );
            let response =
                decoded.map_err(|reason| ClientError::malformed(&self.address, reason))?;
            if response.error_code == 0 {
                let keys = response.api_keys.iter();
                let features = response.finalized_features.iter();
                return Ok(Supported {
                    versions: keys
                        .map(|key| (key.api_key, (key.min_version, key.max_version)))
                        .collect(),
                    features: features
                        .map(|it| (it.name.to_string(), it.max_version_level))
                        .collect(),
                });
            }
        }
        Err(ClientError::Unsupported(ApiVersionsRequest::KEY))
    }
}

pub(super) fn unreachable(address: &str, reason: impl ToString) -> ClientError {
    ClientError::Unreachable {
        address: address.to_owned(),
        reason: reason.to_string(),
        tls: None,
    }
}
