//! Requests to object stores and their token services, with bounded responses.
//!
//! All stores of the process share one limit on connections. A request owns its connection, so a
//! cancelled call closes the socket and frees its payload.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use drave_base::http_client::{Client, Pool, Transport};
use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use drave_tls::{Connector, Trust, Truststore};
use hyper::body::{Body, Incoming};
use hyper::{HeaderMap, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::failure::Failure;
use super::listing;
use crate::StoreError;
use crate::limits::{PAGE_BYTES_MAX, descriptors_max};
use crate::threads::Threads;

/// S3 closes a connection after about 20 s without a request.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// A permit for each connection in use.
static BUSY: LazyLock<Semaphore> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile).current;
    Semaphore::new(descriptors_max(limit.map_or(usize::MAX, |it| it as usize)))
});
/// Idle and busy connections together stay within the permits of [`BUSY`].
static IDLE: Pool = Pool::new(IDLE_MAX);
static SYSTEM_TRUST: LazyLock<Connector> = LazyLock::new(|| Connector::trusting(Trust::system()));

pub(super) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// The body. Empty if it exceeds the limit.
    pub parts: Vec<Bytes>,
    host: String,
}

impl Response {
    /// Returns a single-part body, or `None` if it exceeds the limit.
    pub(super) fn body(&self) -> Option<&Bytes> {
        self.parts.first()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The provider's error code. The rest of the body can repeat the request's secrets.
    pub(super) fn code(&self) -> Option<&str> {
        let in_body = || {
            let text = str::from_utf8(self.body()?).ok()?;
            let (_, rest) = text
                .split_once("<Code>")
                .or(text.split_once("\"error\":\""))?;
            rest.split(['<', '"']).next()
        };
        let code = self.header("x-ms-error-code").or_else(in_body);
        code.filter(|it| {
            it.len() <= 64
                && it
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || it == b'_')
        })
    }

    /// Describes an unexpected status.
    pub(super) fn failure(&self) -> Failure {
        Failure::of_status(&self.host, self.status, self.code())
    }
}

#[derive(Clone)]
pub(super) struct Http {
    id: u64,
    transport: Transport,
    pub threads: Threads,
}

impl Http {
    /// Creates a client. Blocks while it reads the CA certificates.
    pub(super) fn new(ca_file: Option<&str>, threads: Threads) -> Result<Http, StoreError> {
        let tls = match ca_file.map(|file| Trust::load(&Truststore::file(file), None)) {
            Some(Ok(trust)) => Connector::trusting(trust),
            Some(Err(error)) => {
                return Err(StoreError::Invalid(format!(
                    "remote.log.storage.ca.file: {error}"
                )));
            }
            None => SYSTEM_TRUST.clone(),
        };
        let transport =
            Transport::new(Some(tls)).map_err(|it| StoreError::Invalid(it.to_string()))?;
        Ok(Http {
            id: rand::random(),
            transport,
            threads,
        })
    }

    /// Sends a request once. The body is split into parts of `lengths_max`. There is no deadline,
    /// but the request fails if the server sends nothing for `stall_max`.
    pub(super) async fn send(
        &self,
        request: HttpRequest,
        lengths_max: &[usize],
        stall_max: Duration,
    ) -> Result<Response, Failure> {
        let uri = request.uri().clone();
        let host = uri.authority().map_or("", |it| it.as_str());
        let broken = |error: &dyn std::error::Error| {
            Failure::transient(format!("{host}: {}", error.source().unwrap_or(error)))
        };
        let _permit = BUSY.acquire().await;
        let origin = format!("{} {:?} {host}", self.id, uri.scheme_str());
        let mut client = IDLE.take(&origin).unwrap_or_else(|| {
            IDLE.evict_above(BUSY.available_permits());
            Client::new(&self.transport)
        });
        let has_payload = request.body().content_length() > 0;
        let (head, body) = timeout(stall_max, client.send(request))
            .await
            .map_err(|it| broken(&it))?
            .map_err(|it| Failure::transient(it.to_string()))?
            .into_parts();
        let lengths_max = if head.status.is_success() {
            lengths_max
        } else {
            &[REMOTE_TEXT_BYTES_MAX]
        };
        let parts = collect(body, lengths_max, stall_max)
            .await
            .map_err(|it| broken(&it))?;
        // Don't reuse the connection after a server error, because a new one may reach another
        // server. Don't reuse it after a rejected upload, because it may still hold the payload.
        if head.status.is_success() || !(head.status.is_server_error() || has_payload) {
            IDLE.put(origin, client);
        }
        Ok(Response {
            status: head.status,
            headers: head.headers,
            parts,
            host: host.to_owned(),
        })
    }

    /// Sends a token request or a listing request on behalf of the `object_store` library.
    async fn send_for_library(&self, mut request: HttpRequest) -> Result<Bytes, Failure> {
        let path = request.uri().path();
        // The library copies these responses into its next request, and panics on invalid
        // characters.
        let is_word = path.ends_with("/api/token") || path.ends_with("/security-credentials/");
        if !request.method().is_safe() {
            let length = request.body().content_length();
            request
                .headers_mut()
                .insert("content-length", length.into());
        }
        let response = self.send(request, &[PAGE_BYTES_MAX], Duration::MAX).await?;
        if !response.status.is_success() {
            return Err(response.failure());
        }
        let body = response.body().map(|it| it.slice_ref(it.trim_ascii()));
        let is_letter = |it: &u8| it.is_ascii_alphanumeric() || b"+=,.@_-/".contains(it);
        let body = body.filter(|it| !is_word || (it.len() <= 4096 && it.iter().all(is_letter)));
        body.ok_or_else(|| {
            Failure::transient(format!("{} sent an invalid response", response.host))
        })
    }
}

/// Reads the body into consecutive parts. Returns no parts as soon as the body is known to exceed
/// their total length.
async fn collect(
    mut body: Incoming,
    lengths_max: &[usize],
    stall_max: Duration,
) -> io::Result<Vec<Bytes>> {
    let announced = body.size_hint().lower();
    if announced > lengths_max.iter().sum::<usize>() as u64 {
        return Ok(Vec::new());
    }
    let buffer = |length: &usize| Vec::with_capacity((announced as usize).min(*length));
    let mut parts: Vec<Vec<u8>> = lengths_max.iter().map(buffer).collect();
    while let Some(frame) = timeout(
        stall_max,
        poll_fn(|context| Pin::new(&mut body).poll_frame(context)),
    )
    .await?
    {
        let data = frame
            .map_err(io::Error::other)?
            .into_data()
            .unwrap_or_default();
        let mut rest = &data[..];
        for (part, length_max) in parts.iter_mut().zip(lengths_max) {
            let taken;
            (taken, rest) = rest.split_at(rest.len().min(length_max - part.len()));
            part.extend_from_slice(taken);
        }
        if !rest.is_empty() {
            return Ok(Vec::new());
        }
    }
    Ok(parts.into_iter().map(Bytes::from).collect())
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Http")
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    /// The library neither retries nor logs an error of the kind `Unknown`.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let body = self.send_for_library(request).await;
        match body.and_then(|it| Ok(listing::prepare(it)?)) {
            Ok(body) => Ok(HttpResponse::new(body.into())),
            Err(failure) => Err(HttpError::new(HttpErrorKind::Unknown, failure)),
        }
    }
}
