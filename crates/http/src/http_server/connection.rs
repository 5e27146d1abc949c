//! Accepts and serves the connections of an HTTP listener, with or without TLS.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request};
use axum::response::Response;
use drave_auth::tls::Tls;
use drave_base::limits::ACCEPT_RETRY_MS;
use drave_base::log_message_rate;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, join, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::connection_limits::{Connections, Slot};
use super::input::Input;

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct Client {
    pub address: IpAddr,
    /// The principal from the client certificate, including its type.
    pub principal: Option<Arc<str>>,
}

/// A pending response.
pub(crate) type Responding = BoxFuture<'static, Result<Response, Infallible>>;
/// Handles the requests of a connection.
pub(crate) type Handler = Arc<dyn Fn(Client, Request<Incoming>) -> Responding + Send + Sync>;

/// Becomes true when the listener must stop.
pub(crate) type Stopping = watch::Receiver<bool>;

/// How long a stopping listener keeps an idle connection. A busy client sends its next request in
/// that time, and learns from the response that the connection ends.
const IDLE_GRACE: Duration = Duration::from_secs(1);

async fn stopped(mut stopping: Stopping) {
    drop(stopping.wait_for(|it| *it).await);
}

/// Serves each connection for at most `lifetime_max`. Returns when the listener has stopped and has
/// finished its requests. Owns the tasks of all connections, so they end when the future is dropped.
pub(crate) async fn serve_all(
    (listener, stopping): (TcpListener, Stopping),
    connections: Arc<Connections>,
    http: http1::Builder,
    tls: Option<Arc<Tls>>,
    lifetime_max: Duration,
    handler: impl Fn(Arc<Slot>) -> Handler,
) {
    let start = |(stream, address): (TcpStream, IpAddr)| {
        // Fails only if the client has already disconnected.
        stream.set_nodelay(true).ok();
        let slot = Arc::new(connections.admit(address));
        let (handler, stopping) = (handler(slot.clone()), stopping.clone());
        let served = serve(
            http.clone(),
            tls.clone(),
            (stream, address, slot.clone()),
            handler,
            stopping,
        );
        async move {
            tokio::select! {
                _ = timeout(lifetime_max, served) => {}
                () = slot.closed() => {}
            }
        }
    };
    let mut tasks = JoinSet::new();
    loop {
        let connection = tokio::select! {
            accepted = accept(&listener) => start(accepted),
            Some(_) = tasks.join_next() => continue,
            () = stopped(stopping.clone()) => break,
        };
        // A socket is closed when its task has ended.
        while tasks.len() >= connections.limit && tasks.join_next().await.is_some() {}
        tasks.spawn(connection);
    }
    for accepted in close(listener, connections.limit.saturating_sub(tasks.len())) {
        tasks.spawn(start(accepted));
    }
    while tasks.join_next().await.is_some() {}
}

/// Closes a listener. Returns the connections in its backlog, which the kernel would reset.
fn close(listener: TcpListener, count_max: usize) -> Vec<(TcpStream, IpAddr)> {
    let listener = listener.into_std();
    let next = || {
        let (stream, peer) = listener.as_ref().ok()?.accept().ok()?;
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, peer.ip()))
    };
    std::iter::from_fn(next).take(count_max).collect()
}

/// Waits for the next connection. Cancel-safe.
async fn accept(listener: &TcpListener) -> (TcpStream, IpAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => return (stream, peer.ip()),
            Err(error) => {
                if let Some(withheld) = log_message_rate::pass("http client not accepted") {
                    warn!(%error, withheld, "cannot accept an http connection");
                }
                sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
            }
        }
    }
}

/// Serves a connection until it closes, or until its certificate is revoked or no longer trusted.
async fn serve(
    http: http1::Builder,
    tls: Option<Arc<Tls>>,
    (stream, address, slot): (TcpStream, IpAddr, Arc<Slot>),
    handler: Handler,
    stopping: Stopping,
) {
    let client = |principal| Client { address, principal };
    let Some(tls) = tls else {
        return serve_requests(http, (stream, &slot), client(None), handler, stopping).await;
    };
    match tls.accept_http(stream).await {
        Ok(stream) => {
            let client = client(tls.principal(&stream).ok().flatten());
            tokio::select! {
                biased;
                () = tls.revocation(&stream) => {}
                () = serve_requests(http, (stream, &slot), client, handler, stopping) => {}
            }
        }
        Err(error) => debug!(%error, "tls handshake with an http client failed"),
    }
}

async fn serve_requests(
    http: http1::Builder,
    (stream, slot): (impl AsyncRead + AsyncWrite + Unpin, &Slot),
    client: Client,
    handler: Handler,
    stopping: Stopping,
) {
    let stop = stopped(stopping.clone());
    let service = service_fn(move |request: Request<Incoming>| {
        let stopping = stopping.clone();
        handler(client.clone(), request).map_ok(move |mut response| {
            if *stopping.borrow() {
                (response.headers_mut()).insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    });
    let (input, output) = split(stream);
    let input = Input::new(input);
    let input_end = poll_fn(|context| match slot.has_input_ended.receiver_count() {
        0 => Poll::Pending,
        _ => input.poll_end(context),
    });
    let report_input_end = input_end.map(|()| slot.has_input_ended.send_replace(true));
    let mut connection = pin!(http.serve_connection(TokioIo::new(join(&input, output)), service));
    let served = tokio::select! {
        biased;
        served = connection.as_mut() => served,
        // Polled after the handler, which may have begun to wait.
        never = report_input_end.then(|_| pending()) => never,
        () = stop.then(|()| sleep(IDLE_GRACE)) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        debug!(%error, "an http connection failed");
    }
}
