//! A broker keeps responding whatever its ports receive: malformed HTTP, malformed TLS or other
//! bytes. drave's decoders have their own fuzz tests; this test covers the libraries' decoders in
//! the shipped binary.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::wire::frame;
use crate::fixture::Site;
use crate::{lock_machine, print_line};

/// Total fuzzing time across all ports.
const DURATION: Duration = Duration::from_secs(60);
const CLIENTS: usize = 4;
const GROWTH_MAX: u64 = 128 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

const HTTP: &str = "GET /metrics?a=b%20c HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic YWRtaW46YWRtaW4=\r\n\
                    Accept: application/openmetrics-text; version=1.0.0, text/plain;q=0.5\r\nTransfer-Encoding: chunked\r\n\
                    Expect: 100-continue\r\nConnection: keep-alive\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
/// Fragments to insert at random positions.
const PIECES: [&[u8]; 12] = [
    b"\r\n",
    b"\r",
    b"\n",
    b"\0",
    b":",
    b" ",
    b"\xff\xff\xff\xff",
    b"\x7f\xff\xff\xff",
    b"HTTP/9.9",
    b"Content-Length: -1\r\n",
    b"Content-Length: 99999999999999999999\r\n",
    b"%",
];

/// The ClientHello of a client that supports every TLS version.
fn client_hello() -> Vec<u8> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let mut client = rustls::ClientConnection::new(config.into(), name).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    hello
}

/// Mutates `good` deterministically, with `number` as the seed.
fn edited(good: &[u8], number: usize) -> Vec<u8> {
    let mut state = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut below = |limit: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % limit as u64) as usize
    };
    let mut bytes = good.to_vec();
    for _ in 0..=below(4) {
        let at = below(bytes.len().max(1));
        match below(4) {
            0 => bytes.truncate(at),
            1 => drop(bytes.splice(at..at, PIECES[below(PIECES.len())].iter().copied())),
            2 => drop(bytes.splice(at..at, vec![b'a'; below(20_000)])),
            _ => bytes
                .iter_mut()
                .skip(at)
                .take(1)
                .for_each(|byte| *byte = below(256) as u8),
        }
    }
    bytes
}

/// Sends bytes and waits for a moment.
fn send(address: &str, bytes: &[u8]) {
    let exchange = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(bytes)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        stream.read(&mut [0; 4_096])
    };
    // A refusal is expected.
    exchange().ok();
}

#[test]
fn a_broker_survives_arbitrary_bytes_on_every_port() {
    let _alone = lock_machine();
    let mut site = Site::start(1, &[]);
    let node = site.cluster.node(1);
    let ports = [
        (node.http(), HTTP.as_bytes().to_vec()),
        (site.tls[0].clone(), client_hello()),
        (node.peer(), client_hello()),
        (node.address(), frame(17, 1, 1, b"\0\x05PLAIN")),
        (site.open[0].clone(), frame(3, 1, 1, b"\0\0\0\x01\0\x01a")),
    ];
    let before = node.resident_bytes();
    let (began, sent) = (Instant::now(), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                while began.elapsed() < DURATION {
                    let number = sent.fetch_add(1, Ordering::Relaxed);
                    let (address, good) = &ports[number % ports.len()];
                    send(address, &edited(good, number));
                }
            });
        }
    });
    let sent = sent.into_inner();
    let growth = site.cluster.node(1).resident_bytes().saturating_sub(before);
    print_line(&format!(
        "heads: {sent} edited beginnings at {} ports, {:.0} a second; memory +{} MiB",
        ports.len(),
        sent as f64 / began.elapsed().as_secs_f64(),
        growth >> 20
    ));
    assert!(
        site.cluster.node_mut(1).exit_status().is_none(),
        "the broker ended"
    );
    let log = std::fs::read_to_string(site.cluster.node(1).log()).unwrap();
    assert!(!log.contains("panicked"), "a task of the broker panicked");
    assert!(growth <= GROWTH_MAX, "memory grows by {} MiB", growth >> 20);
    assert!(
        site.cluster.node(1).metrics().contains("drave_"),
        "HTTP is served"
    );
    site.admin().create("afterwards", 1);
}
