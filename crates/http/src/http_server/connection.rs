//! Accepts and serves the connections of an HTTP listener, with or without TLS.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use axum::response::Response;
use drave_auth::tls::Tls;
use drave_base::limits::ACCEPT_RETRY_MS;
use drave_base::log_message_rate;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::connection_limits::{Connections, Slot};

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

/// Serves each connection for at most `lifetime_max`. Owns the tasks of all connections, so they
/// end when the future is dropped.
pub(crate) async fn serve_all(
    listener: TcpListener,
    connections: Arc<Connections>,
    http: http1::Builder,
    tls: Option<Arc<Tls>>,
    lifetime_max: Duration,
    handler: impl Fn(Arc<Slot>) -> Handler,
) {
    let mut tasks = JoinSet::new();
    loop {
        let (stream, address) = tokio::select! {
            accepted = accept(&listener) => accepted,
            Some(_) = tasks.join_next() => continue,
        };
        // Fails only if the client has already disconnected.
        stream.set_nodelay(true).ok();
        let slot = Arc::new(connections.admit(address));
        // A socket is closed when its task has ended.
        while tasks.len() >= connections.limit && tasks.join_next().await.is_some() {}
        let handler = handler(slot.clone());
        let served = serve(http.clone(), tls.clone(), (stream, address), handler);
        tasks.spawn(async move {
            tokio::select! {
                _ = timeout(lifetime_max, served) => {}
                () = slot.closed() => {}
            }
        });
    }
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

/// Serves a connection until it closes.
async fn serve(
    http: http1::Builder,
    tls: Option<Arc<Tls>>,
    (stream, address): (TcpStream, IpAddr),
    handler: Handler,
) {
    let service = |principal: Option<Arc<str>>| {
        let client = Client { address, principal };
        service_fn(move |request: Request<Incoming>| handler(client.clone(), request))
    };
    let served = match tls {
        None => {
            let stream = TokioIo::new(stream);
            http.serve_connection(stream, service(None)).await
        }
        Some(tls) => match tls.accept_http(stream).await {
            Ok(stream) => {
                let service = service(tls.principal(&stream).ok().flatten());
                http.serve_connection(TokioIo::new(stream), service).await
            }
            Err(error) => {
                debug!(%error, "tls handshake with an http client failed");
                return;
            }
        },
    };
    if let Err(error) = served {
        debug!(%error, "an http connection failed");
    }
}
