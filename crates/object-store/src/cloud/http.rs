//! The HTTP/1.1 client for object stores and their token services. It uses no proxy and follows no
//! redirects.
//!
//! All stores of the process share one limit on connections. The task that sends a request drives
//! its connection, so a cancelled call closes the socket and frees its payload at once.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::{Pin, pin};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use drave_tls::{Connector, Trust, Truststore};
use futures_util::FutureExt;
use futures_util::future::{Fuse, FusedFuture};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::failure::Failure;
use super::listing::mask_odd_keys;
use crate::StoreError;
use crate::limits::{CONNECTION_BUFFER_BYTES_MAX, PAGE_BYTES_MAX, descriptors_max};
use crate::threads::Threads;

/// For each address of a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// S3 closes a connection after about 20 s without a request.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// A permit for each connection in use.
static BUSY: LazyLock<Semaphore> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile).current;
    Semaphore::new(descriptors_max(limit.map_or(usize::MAX, |it| it as usize)))
});
/// The oldest is first. Together with those in use, they stay within the permits of [`BUSY`].
static IDLE: Mutex<Vec<Connection>> = Mutex::new(Vec::new());
static SYSTEM_TRUST: LazyLock<Connector> = LazyLock::new(|| Connector::trusting(Trust::system()));

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}
type Driver = http1::Connection<TokioIo<Box<dyn Socket>>, HttpRequestBody>;

struct Connection {
    /// The client's id, the scheme and the host.
    origin: String,
    sender: http1::SendRequest<HttpRequestBody>,
    driver: Pin<Box<Fuse<Driver>>>,
    used_at: Instant,
}

/// A complete response.
pub(super) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// The body. Empty if it exceeds the limit.
    pub parts: Vec<Bytes>,
    host: String,
}

impl Response {
    /// A body of one part. `None` if it exceeds the limit.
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

/// The client of one store.
#[derive(Clone)]
pub(super) struct Http {
    id: u64,
    tls: Connector,
    pub threads: Threads,
}

impl Http {
    /// Blocks on local files.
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
        Ok(Http {
            id: rand::random(),
            tls,
            threads,
        })
    }

    /// Sends a request once. The body is split into parts of `lengths_max`. There is no deadline,
    /// but the request fails if the server sends nothing for `stall_max`.
    pub(super) async fn send(
        &self,
        mut request: HttpRequest,
        lengths_max: &[usize],
        stall_max: Duration,
    ) -> Result<Response, Failure> {
        let uri = request.uri().clone();
        let host = uri.authority().map_or("", |it| it.as_str());
        let broken = |error: &dyn std::error::Error| {
            Failure::transient(format!("{host}: {}", error.source().unwrap_or(error)))
        };
        *request.uri_mut() = uri
            .path_and_query()
            .cloned()
            .map(Uri::from)
            .unwrap_or_default();
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_str(host).map_err(|it| broken(&it))?);
        headers.insert(USER_AGENT, HeaderValue::from_static("drave"));

        let _permit = BUSY.acquire().await;
        let origin = format!("{} {:?} {host}", self.id, uri.scheme_str());
        let mut connection = match take_idle(&origin) {
            Some(connection) => connection,
            None => self.open(&uri, origin).await.map_err(|error| {
                Failure::transient(format!("cannot connect to {host}: {error}"))
            })?,
        };
        let pending = connection.sender.send_request(request);
        let mut response = pin!(async {
            let (head, body) = timeout(stall_max, pending)
                .await?
                .map_err(io::Error::other)?
                .into_parts();
            let lengths_max = if head.status.is_success() {
                lengths_max
            } else {
                &[REMOTE_TEXT_BYTES_MAX]
            };
            io::Result::Ok(Response {
                status: head.status,
                headers: head.headers,
                parts: collect(body, lengths_max, stall_max).await?,
                host: host.to_owned(),
            })
        });
        let response = poll_fn(|context| {
            // A failure of the connection also fails the response.
            drop(connection.driver.poll_unpin(context));
            response.poll_unpin(context)
        });
        let response = response.await.map_err(|it| broken(&it))?;
        // After a server error, a new connection may reach another server.
        if !response.status.is_server_error() && connection.is_reusable() {
            connection.used_at = Instant::now();
            IDLE.lock().push(connection);
        }
        Ok(response)
    }

    async fn open(&self, uri: &Uri, origin: String) -> io::Result<Connection> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_plain = uri.scheme_str() == Some("http");
        let name = (
            host.to_owned(),
            uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 }),
        );
        let addresses = self.threads.run(move || name.to_socket_addrs()).await;
        let stream = connect_any(addresses.map_err(io::Error::other)??.collect()).await?;
        stream.set_nodelay(true)?;
        let socket: Box<dyn Socket> = if is_plain {
            Box::new(stream)
        } else {
            Box::new(self.tls.connect(host, stream).await?)
        };
        let (sender, driver) = http1::Builder::new()
            .max_buf_size(CONNECTION_BUFFER_BYTES_MAX)
            .writev(true)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(io::Error::other)?;
        Ok(Connection {
            origin,
            sender,
            driver: Box::pin(driver.fuse()),
            used_at: Instant::now(),
        })
    }

    /// Sends a request of the library: for a token, or for a page of a listing.
    async fn send_for_library(&self, mut request: HttpRequest) -> Result<Bytes, Failure> {
        let path = request.uri().path();
        // The library puts these responses into its next request, and panics if they don't fit.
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

impl Connection {
    /// Whether the last exchange is complete, and the server has not closed the connection.
    fn is_reusable(&mut self) -> bool {
        tokio::task::unconstrained(&mut self.driver).now_or_never();
        !self.driver.is_terminated() && self.sender.is_ready()
    }
}

/// Takes the newest idle connection to `origin`, or frees a descriptor for a new connection.
fn take_idle(origin: &str) -> Option<Connection> {
    let mut idle = IDLE.lock();
    idle.retain(|it| it.used_at.elapsed() < IDLE_MAX);
    while let Some(position) = idle.iter().rposition(|it| it.origin == origin) {
        let mut connection = idle.remove(position);
        if connection.is_reusable() {
            return Some(connection);
        }
    }
    if idle.len() > BUSY.available_permits() {
        idle.remove(0);
    }
    None
}

async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the host has no address");
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = error,
            Err(elapsed) => last = elapsed.into(),
        }
    }
    Err(last)
}

/// Fills one part after the other. Returns none as soon as the body is known to exceed them.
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
        match self.send_for_library(request).await {
            Ok(body) => Ok(HttpResponse::new(mask_odd_keys(body).into())),
            Err(failure) => Err(HttpError::new(HttpErrorKind::Unknown, failure)),
        }
    }
}
