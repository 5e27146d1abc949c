//! A client that owns its connection, so that callers can bound descriptors and memory.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use drave_primitives::Unpoisoned;
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::client::legacy;
use tokio::task::JoinHandle;

use super::transport::Transport;
use crate::limits::HTTP_CLIENT_BUFFER_BYTES_MAX;

/// Time limit for the connection to become idle after a response.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);

/// A request got no response. The message has no path and no credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RequestError(String);

/// Sends one request at a time to one server, and keeps the connection open in between. Dropping
/// the client closes the connection and frees an unsent body, even if the server has stalled.
pub struct Client {
    inner: legacy::Client<Transport, Body>,
    transport: Transport,
    tasks: Arc<Mutex<Tasks>>,
}

impl Client {
    /// Connects on first use.
    pub fn new(transport: &Transport) -> Client {
        let tasks = Arc::default();
        let inner = legacy::Client::builder(Executor(Arc::downgrade(&tasks)))
            .pool_max_idle_per_host(1)
            .http1_max_buf_size(HTTP_CLIENT_BUFFER_BYTES_MAX)
            .http1_writev(true)
            .build(transport.clone());
        Client {
            inner,
            transport: transport.clone(),
            tasks,
        }
    }

    /// Sends a request with an absolute URL once, without a time limit.
    pub async fn send<B>(&mut self, request: Request<B>) -> Result<Response<Incoming>, RequestError>
    where
        B: hyper::body::Body<Data = bytes::Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        let mut request = request.map(Body::new);
        let url = request.uri().clone();
        let authority = url.authority().map_or("", |it| it.as_str());
        let host = authority.rsplit('@').next().unwrap_or_default();
        let headers = request.headers_mut();
        // A signature covers the host as written, even with a default port.
        headers.extend(HeaderValue::from_str(host).map(|it| (HOST, it)));
        // Some firewalls in front of identity providers refuse requests without a user agent.
        headers.insert(USER_AGENT, HeaderValue::from_static("drave"));
        headers.extend(
            self.transport
                .proxy_authorization(&url)
                .map(|it| (PROXY_AUTHORIZATION, it)),
        );
        self.settle().await;
        self.inner.request(request).await.map_err(|error| {
            let mut cause: &dyn Error = &error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            let action = if error.is_connect() {
                "cannot connect to "
            } else {
                ""
            };
            let proxy = self.transport.proxy_address(&url);
            let proxy = proxy
                .map(|it| format!(" through the proxy {it}"))
                .unwrap_or_default();
            RequestError(format!("{action}{host}{proxy}: {cause}"))
        })
    }

    /// Waits for the task that returns the connection to hyper-util's pool after a response. A
    /// request sent before that task finishes would open another connection.
    async fn settle(&mut self) {
        let settled = poll_fn(|context| {
            let tasks = &mut self.tasks.lock().unpoisoned().0;
            tasks.retain_mut(|task| Pin::new(task).poll(context).is_pending());
            if tasks.len() > 1 {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        });
        if tokio::time::timeout(SETTLE_TIMEOUT, settled).await.is_err() {
            *self = Client::new(&self.transport);
        }
    }
}

#[derive(Default)]
struct Tasks(Vec<JoinHandle<()>>);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

#[derive(Clone)]
struct Executor(Weak<Mutex<Tasks>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        if let Some(tasks) = self.0.upgrade() {
            let task = tokio::spawn(task);
            tasks.lock().unpoisoned().0.push(task);
        }
    }
}
