//! Fuzz tests: arbitrary bytes on the HTTP port get a response or a closed connection, and never
//! cause a panic.

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::Router;
use axum::http::HeaderMap;
use axum::routing::any;
use drave_corpus::fuzz;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::access::credentials;
use super::{Access, Client, Health, protocol, routes};

const CASES: u64 = 5_000;
/// Larger than any input, so that writes never block.
const PIPE_BYTES: usize = 1 << 16;

#[test]
fn mutated_http_requests_never_panic_the_server() {
    let good = [
        "GET /health HTTP/1.1\r\nHost: localhost:9644\r\n\r\n",
        "GET /metrics?by=topic HTTP/1.1\r\nHost: [::1]\r\nAccept: application/openmetrics-text;q=0.5\r\n\r\n",
        "POST /user HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YWxpY2U6c2VjcmV0\r\nContent-Length: 4\r\n\r\nabcd",
        "PUT /user HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    ];
    let good = good.map(|text| text.as_bytes().to_vec());
    let health = Health {
        ready: true,
        node_id: 7,
        cluster_id: None,
        controller_id: None,
        metadata_age_ms: None,
        brokers_alive: Vec::new(),
        brokers_dead: Vec::new(),
        degraded: Vec::new(),
        refuses_records: Vec::new(),
        warnings: Vec::new(),
        reasons: Vec::new(),
    };
    let user = async |headers: HeaderMap, body: String| {
        let user = credentials(&headers).map(|(user, _)| user);
        user.unwrap_or_default() + &body
    };
    let router = routes(
        Arc::new(move |_| health.clone()),
        Arc::new(|_, _| Box::pin(async { Some(String::new()) })),
        Router::new().route("/user", any(user)),
        Access::default(),
    );
    let client = Client {
        address: Ipv4Addr::LOCALHOST.into(),
        principal: None,
    };
    let service = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: axum::http::Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        service.call(request)
    });
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().build().unwrap();
    let responded = |bytes: &[u8]| {
        runtime.block_on(async {
            let (mut near, far) = duplex(PIPE_BYTES);
            near.write_all(bytes).await.unwrap();
            near.shutdown().await.unwrap();
            // The server must still respond after the client has closed its side.
            let mut http = protocol();
            http.half_close(true);
            let served = http.serve_connection(TokioIo::new(far), &service);
            let mut response = Vec::new();
            let (_, read) = tokio::join!(served, near.read_to_end(&mut response));
            read.unwrap();
            response
        })
    };
    for request in &good {
        assert!(responded(request).starts_with(b"HTTP/1.1 200"));
    }
    fuzz("HTTP", &good, CASES, |bytes| {
        let response = responded(bytes);
        assert!(response.is_empty() || response.starts_with(b"HTTP/1."));
    });
}
