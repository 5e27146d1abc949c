//! Tests with real sockets on loopback addresses, and lookups that the test answers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};

use tokio::net::{TcpListener, TcpSocket};

use super::*;

/// Longer than any test.
const LIMIT: Duration = Duration::from_secs(3_600);
const SOON: Duration = Duration::from_secs(60);

/// A name server that is silent until the test responds.
struct Dns {
    resolver: Arc<Resolver>,
    responses: mpsc::Sender<io::Result<Vec<SocketAddr>>>,
    lookups: Arc<AtomicUsize>,
}

impl Dns {
    fn new() -> Dns {
        let (responses, queue) = mpsc::channel();
        let (queue, lookups) = (Mutex::new(queue), Arc::new(AtomicUsize::new(0)));
        let counted = lookups.clone();
        let resolver = Resolver::new(move |_| {
            counted.fetch_add(1, Ordering::SeqCst);
            queue.lock().unwrap().recv().map_err(io::Error::other)?
        });
        Dns {
            resolver,
            responses,
            lookups,
        }
    }

    fn respond(&self, hosts: &[u8]) {
        let addresses = hosts.iter().map(|host| loopback(*host, 0));
        self.responses.send(Ok(addresses.collect())).unwrap();
    }

    fn fail(&self) {
        let error = io::Error::other("no such name");
        self.responses.send(Err(error)).unwrap();
    }

    async fn connect(&self, port: u16) -> Result<SocketAddr, ConnectError> {
        let address = format!("broker.test:{port}");
        let connected = timeout(SOON, connect_with(&self.resolver, &address, LIMIT)).await;
        Ok(connected.unwrap()?.0.peer_addr().unwrap())
    }
}

fn loopback(host: u8, port: u16) -> SocketAddr {
    ([127, 0, 0, host], port).into()
}

fn bind(host: u8, port: u16) -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(loopback(host, port)).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

fn listen(host: u8, port: u16) -> (TcpListener, u16) {
    let (socket, port) = bind(host, port);
    (socket.listen(1_024).unwrap(), port)
}

/// Linux drops the connection attempts at a full backlog, as a firewall does.
async fn filter(host: u8, port: u16) -> (TcpListener, TcpStream) {
    let listener = bind(host, port).0.listen(0).unwrap();
    let queued = TcpStream::connect(listener.local_addr().unwrap()).await;
    (listener, queued.unwrap())
}

#[tokio::test]
async fn the_last_address_is_used_while_dns_fails_or_is_silent() {
    let (dns, (_listener, port)) = (Dns::new(), listen(1, 0));
    dns.respond(&[1]);
    dns.fail();
    for _ in 0..20 {
        assert_eq!(dns.connect(port).await.unwrap(), loopback(1, port));
    }
    assert!(dns.lookups.load(Ordering::SeqCst) <= 3);
}

#[tokio::test]
async fn a_late_response_replaces_an_address_that_still_accepts_connections() {
    let (dns, (_old, port)) = (Dns::new(), listen(1, 0));
    let _new = listen(2, port);
    dns.respond(&[1]);
    for _ in 0..2 {
        assert_eq!(dns.connect(port).await.unwrap(), loopback(1, port));
    }
    dns.respond(&[2]);
    let followed = async {
        while dns.connect(port).await.unwrap() != loopback(2, port) {
            sleep(HEAD_START).await;
        }
    };
    timeout(SOON, followed).await.unwrap();
}

#[tokio::test]
async fn a_lookup_continues_after_its_caller_has_given_up() {
    let (dns, (_listener, port)) = (Dns::new(), listen(1, 0));
    assert!(timeout(HEAD_START, dns.connect(port)).await.is_err());
    dns.respond(&[1]);
    assert_eq!(dns.connect(port).await.unwrap(), loopback(1, port));
}

#[tokio::test]
async fn a_working_address_wins_the_race_against_filtered_and_refusing_ones() {
    let (dns, (_listener, port)) = (Dns::new(), listen(1, 0));
    let (_filtered, _refusing) = (filter(2, port).await, bind(3, port));
    dns.respond(&[2, 3, 1]);
    assert_eq!(dns.connect(port).await.unwrap(), loopback(1, port));
}

#[tokio::test]
async fn each_address_comes_first_in_turn_whatever_the_order_of_the_name_server() {
    let sorted = [[1, 2, 3], [1, 2, 3], [1, 2, 3]];
    let rotated = [[1, 2, 3], [3, 1, 2], [2, 3, 1]];
    for responses in [sorted, rotated] {
        let dns = Dns::new();
        for (first, hosts) in (1..).zip(responses) {
            dns.respond(&hosts);
            let addresses = dns.resolver.resolve("broker.test").await.unwrap();
            assert_eq!(addresses[0], loopback(first, 0), "{responses:?}");
        }
    }
}

#[tokio::test]
async fn the_preferred_family_stays_first() {
    let ipv6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 0));
    let resolver = Resolver::new(move |_| Ok(vec![ipv6, loopback(1, 0)]));
    for _ in 0..2 {
        assert_eq!(resolver.resolve("broker.test").await.unwrap()[0], ipv6);
    }
}

#[tokio::test]
async fn an_error_names_the_step_and_each_address() {
    let (dns, (_refusing, port)) = (Dns::new(), bind(1, 0));
    dns.fail();
    let error = dns.connect(port).await.unwrap_err();
    assert_eq!(error.to_string(), "DNS lookup: no such name");

    let (_filtered, address) = (filter(2, port).await, format!("broker.test:{port}"));
    dns.respond(&[1, 2]);
    let failed = connect_with(&dns.resolver, &address, Duration::from_secs(1)).await;
    let error = io::Error::from(failed.unwrap_err());
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    let expected = format!(
        "TCP connection: 127.0.0.1:{port}: Connection refused (os error 111); \
         127.0.0.2:{port}: timed out"
    );
    assert_eq!(error.to_string(), expected);
}

#[tokio::test]
async fn unknown_names_are_evicted_first_and_then_the_oldest_name() {
    let dns = Dns::new();
    let resolves = async |name: usize, hosts: &[u8]| {
        if hosts.is_empty() {
            dns.fail();
        } else {
            dns.respond(hosts);
        }
        dns.resolver.resolve(&format!("{name}.test")).await.is_ok()
    };
    for name in 0..resolver::NAMES_MAX {
        assert!(resolves(name, &[1]).await);
    }
    for name in [2_000, 2_001, 0] {
        assert!(!resolves(name, &[]).await, "{name}");
    }
    assert!(resolves(1, &[]).await);
}
