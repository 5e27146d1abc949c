//! Tests with brokers on loopback that have valid, invalid or no certificates.

use std::cell::RefCell;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use drave_raft::{Guest, Levels, NodeConfig, RaftNode, ReplicaId};
use drave_storage::MemoryDisk;
use drave_storage::memory::Sync;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::*;
use crate::ca::CertificateAuthority;

const SOON: Duration = Duration::from_secs(20);
const SERVICE: u8 = 200;

struct Keys {
    folder: tempfile::TempDir,
    authority: CertificateAuthority,
}

impl Keys {
    fn new() -> Keys {
        let keys = Keys {
            folder: tempfile::tempdir().unwrap(),
            authority: CertificateAuthority::new("test", 1).unwrap(),
        };
        keys.write("ca.pem", keys.authority.certificate());
        keys
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    }

    fn issue(&self, uri: String) -> String {
        self.authority.issue(&[], Some(uri), 1).unwrap()
    }

    /// Settings of a broker that has the certificate in `pem`.
    fn config(&self, broker: u32, pem: &str) -> Config {
        let file = self.write(&format!("broker-{broker}.pem"), pem);
        let trusted = self.folder.path().join("ca.pem").display().to_string();
        Config {
            node_id: broker,
            peer_ssl_keystore_location: Some(file),
            peer_ssl_truststore_location: Some(trusted),
            ..Config::default()
        }
    }

    fn good(&self, broker: u32) -> Config {
        self.config(broker, &self.issue(uri(broker, None)))
    }
}

fn tls(config: &Config) -> Option<Arc<dyn Security>> {
    let tls = PeerTls::of(config).unwrap();
    tls.map(|tls| -> Arc<dyn Security> { tls })
}

async fn bind() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn start(
    broker: u32,
    listener: TcpListener,
    peers: &[(u32, SocketAddr)],
    security: Option<Arc<dyn Security>>,
) -> Arc<RaftNode> {
    let config = NodeConfig {
        replica: ReplicaId {
            broker,
            directory: u128::from(broker),
        },
        directory: None,
        cluster_id: Some(7),
        peers: peers.iter().map(|(id, at)| (*id, (*at).into())).collect(),
        listener,
        peer_dead_after: Duration::from_secs(1),
        peers_max: 16,
        levels: Levels::default(),
        security,
    };
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    RaftNode::start(config, store).await.unwrap()
}

/// Starts broker 1 without peers.
async fn one(security: Option<Arc<dyn Security>>) -> (Arc<RaftNode>, SocketAddr) {
    let (listener, address) = bind().await;
    (start(1, listener, &[(1, address)], security).await, address)
}

/// Sends a request from broker 2 to broker 1, and returns the error.
async fn request_error(address: SocketAddr, security: Option<Arc<dyn Security>>) -> String {
    let guest = Guest {
        broker: 2,
        cluster_id: Some(7),
        levels: Levels::default(),
        security,
    };
    let one = (1, address.into());
    let response = guest.call(&one, SERVICE, Bytes::new()).await;
    response.map_or_else(|error| error.to_string(), |_| "responded".to_owned())
}

/// The requested service does not exist, but only an authenticated peer gets this error.
const AUTHENTICATED: &str = "the peer refused the request";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_needs_a_valid_certificate_for_its_broker_id_and_cluster() {
    let (keys, foreign) = (Keys::new(), Keys::new());
    let (_node, address) = one(tls(&keys.good(1))).await;
    assert_eq!(
        request_error(address, tls(&keys.good(2))).await,
        AUTHENTICATED
    );
    let cluster = BASE64_URL_SAFE_NO_PAD.encode(7u128.to_be_bytes());
    let here = keys.config(2, &keys.issue(uri(2, Some(&cluster))));
    assert_eq!(request_error(address, tls(&here)).await, AUTHENTICATED);

    let another = request_error(address, tls(&keys.good(3))).await;
    assert!(another.contains("certificate is for another"), "{another}");
    let cluster = BASE64_URL_SAFE_NO_PAD.encode(8u128.to_be_bytes());
    let elsewhere = keys.config(2, &keys.issue(uri(2, Some(&cluster))));
    let elsewhere = request_error(address, tls(&elsewhere)).await;
    assert!(
        elsewhere.contains("certificate is for another"),
        "{elsewhere}"
    );
    let plaintext = request_error(address, None).await;
    assert_ne!(plaintext, AUTHENTICATED);

    // A certificate that expired after its broker started.
    let config = keys.good(2);
    let expired = keys.write(
        "expired.pem",
        &keys.authority.issue(&[], Some(uri(2, None)), 0).unwrap(),
    );
    let identity = Keystore::file(expired).load().unwrap();
    let expired = PeerTls::of(&config).unwrap().unwrap();
    let stale = super::Keys::new(identity, expired.stores.trust().unwrap());
    expired.keys.store(Arc::new(stale.unwrap()));
    let expired = request_error(address, Some(expired)).await;
    assert!(expired.contains("CertificateExpired"), "{expired}");

    // Each side verifies the other independently.
    let untrusted = request_error(address, tls(&foreign.good(2))).await;
    assert!(untrusted.contains("unknown issuer"), "{untrusted}");
    let trusting = foreign.good(2);
    foreign.write(
        "ca.pem",
        &[
            keys.authority.certificate(),
            foreign.authority.certificate(),
        ]
        .concat(),
    );
    let refused = request_error(address, tls(&trusting)).await;
    assert!(refused.contains("UnknownCA"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_and_plaintext_brokers_interoperate_until_plaintext_is_refused() {
    let keys = Keys::new();
    let optional = |broker| Config {
        peer_ssl_optional: true,
        ..keys.good(broker)
    };
    for (first, second, is_let_in) in [
        (Some(optional(1)), None, true),
        (None, Some(optional(2)), true),
        (Some(optional(1)), Some(keys.good(2)), true),
        (Some(keys.good(1)), Some(optional(2)), true),
        (Some(keys.good(1)), None, false),
        (None, Some(keys.good(2)), false),
    ] {
        let (node, address) = one(first.as_ref().and_then(tls)).await;
        let response = request_error(address, second.as_ref().and_then(tls)).await;
        assert_eq!(
            response == AUTHENTICATED,
            is_let_in,
            "{first:?} {second:?}: {response}"
        );
        node.shutdown().await;
    }
}

/// Relays the next connection until it ends, and appends its traffic to `captured`.
async fn relay(
    proxy: &TcpListener,
    target: SocketAddr,
    captured: &RefCell<Vec<u8>>,
) -> std::io::Result<()> {
    let (mut near, _) = proxy.accept().await?;
    let mut far = TcpStream::connect(target).await?;
    loop {
        let (mut request, mut reply) = (Vec::new(), Vec::new());
        let read = tokio::select! {
            read = near.read_buf(&mut request) => read?,
            read = far.read_buf(&mut reply) => read?,
        };
        if read == 0 {
            return Ok(());
        }
        captured.borrow_mut().extend(request.iter().chain(&reply));
        far.write_all(&request).await?;
        near.write_all(&reply).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inter_broker_traffic_is_encrypted() {
    let keys = Keys::new();
    let ((one, at_one), (two, at_two)) = (bind().await, bind().await);
    let (proxy, at_proxy) = bind().await;
    // A broker dials the address from its peer's last handshake. Broker 2 therefore also has the
    // proxy as its own address, or broker 1 could bypass the proxy.
    let peers = [(1, at_one), (2, at_proxy)];
    let one = start(1, one, &peers, tls(&keys.good(1))).await;
    let two = start(2, two, &peers, tls(&keys.good(2))).await;
    let captured = RefCell::default();
    let relaying = async {
        loop {
            relay(&proxy, at_two, &captured).await.ok();
        }
    };
    let is_up = |node: &RaftNode| node.peers().iter().filter(|peer| peer.alive).count() == 2;
    let connected = async {
        while !(is_up(&one) && is_up(&two) && captured.borrow().len() >= 4096) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = relaying => {}
        connected = timeout(SOON, connected) => connected.expect("the brokers connect"),
    }
    let captured = captured.into_inner();
    assert_eq!(captured[0], 0x16, "the first byte is a TLS handshake");
    assert!(!captured.windows(8).any(|bytes| bytes == b"dravpeer"));
}

#[test]
fn a_changed_keystore_is_reloaded_unless_it_is_invalid() {
    let keys = Keys::new();
    let tls = PeerTls::of(&keys.good(1)).unwrap().unwrap();
    let used = || tls.keys.load().identity.chain()[0].clone();
    let first = used();
    for bad in [
        "no key",
        &keys.issue(uri(2, None)),
        &Keys::new().issue(uri(1, None)),
        &keys.authority.issue(&[], Some(uri(1, None)), 0).unwrap(),
    ] {
        keys.write("broker-1.pem", bad);
        tls.reload().unwrap();
        assert_eq!(used(), first);
    }
    keys.write("broker-1.pem", &keys.issue(uri(1, None)));
    tls.reload().unwrap();
    assert_ne!(used(), first);
}

#[test]
fn reload_applies_a_crl_despite_a_bad_keystore_and_keeps_the_brokers_ca() {
    let keys = Keys::new();
    let crl =
        |revoked: &[&str]| keys.write("crl.pem", &keys.authority.revoke(None, revoked, 1).unwrap());
    let config = Config {
        peer_ssl_crl_location: Some(crl(&[])),
        ..keys.good(1)
    };
    let tls = PeerTls::of(&config).unwrap().unwrap();
    let pem = keys.issue(uri(2, None));
    let two = Keystore::file(keys.write("two.pem", &pem)).load().unwrap();
    let verify = || two.verify(&tls.keys.load().trust, Purpose::Client);

    keys.write("ca.pem", Keys::new().authority.certificate());
    tls.reload().unwrap_err();
    verify().unwrap();

    keys.write("ca.pem", keys.authority.certificate());
    keys.write("broker-1.pem", "no key");
    crl(&[&pem]);
    tls.reload().unwrap();
    assert!(matches!(verify().unwrap_err().reason, Reason::Revoked(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_certificate_in_the_truststore_cannot_act_as_a_ca() {
    let keys = Keys::new();
    let (first, second) = (keys.issue(uri(1, None)), keys.issue(uri(2, None)));
    let third = keys.issue(uri(3, None));
    keys.write("ca.pem", &[&*first, &second, &third].concat());
    let (_node, address) = one(tls(&keys.config(1, &first))).await;
    let config = keys.config(2, &second);
    assert_eq!(request_error(address, tls(&config)).await, AUTHENTICATED);

    let (key, certificate) = third.split_at(third.find("-----BEGIN CERTIFICATE").unwrap());
    let third = CertificateAuthority::read(certificate.to_owned(), key).unwrap();
    let forged = keys.write(
        "forged.pem",
        &third.issue(&[], Some(uri(2, None)), 1).unwrap(),
    );
    let peer = PeerTls::of(&config).unwrap().unwrap();
    let forged = super::Keys::new(
        Keystore::file(forged).load().unwrap(),
        peer.stores.trust().unwrap(),
    );
    peer.keys.store(Arc::new(forged.unwrap()));
    let refused = request_error(address, Some(peer)).await;
    assert!(refused.contains("UnknownCA"), "{refused}");
}

#[test]
fn stores_that_peers_would_reject_fail_at_startup() {
    let keys = Keys::new();
    let refused =
        |config: &Config| format!("{:#}", PeerTls::of(config).map(drop).expect_err("refused"));
    let other = refused(&keys.config(1, &keys.issue(uri(2, None))));
    assert!(
        other.contains("not for broker 1") && other.contains("URI:drave:broker/1"),
        "{other}"
    );
    let expired = keys.authority.issue(&[], Some(uri(1, None)), 0).unwrap();
    let expired = refused(&keys.config(1, &expired));
    assert!(expired.contains("expired"), "{expired}");
    let foreign = refused(&keys.config(1, &Keys::new().issue(uri(1, None))));
    assert!(foreign.contains("unknown issuer"), "{foreign}");
    let config = keys.good(1);
    let file = config.peer_ssl_keystore_location.clone().unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    assert!(refused(&config).contains(&format!("chmod 600 {file}")));
}

#[test]
fn a_certificate_uri_identifies_a_broker_and_optionally_its_cluster() {
    let cluster = BASE64_URL_SAFE_NO_PAD.encode(7u128.to_be_bytes());
    for cluster_id in [None, Some(7)] {
        let written = uri(12, cluster_id.map(|_| cluster.as_str()));
        let broker = 12;
        assert_eq!(
            parse_uri(&written),
            Some(PeerIdentity { broker, cluster_id })
        );
    }
    for other in [
        "drave:broker/",
        "drave:broker/-1",
        "drave:broker/1/2",
        "drave:cluster/x/broker/1",
        "drave:broker/1 ",
        "https://drave/broker/1",
        "spiffe://broker/1",
    ] {
        assert_eq!(parse_uri(other), None, "{other}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_a_revoked_certificate_is_rejected_and_audited() {
    let keys = Keys::new();
    let two = keys.good(2);
    let revoked = fs::read_to_string(two.peer_ssl_keystore_location.as_ref().unwrap()).unwrap();
    let list = keys.authority.revoke(None, &[&revoked], 1).unwrap();
    let one = Config {
        peer_ssl_crl_location: Some(keys.write("revoked.pem", &list)),
        ..keys.good(1)
    };
    let security = PeerTls::of(&one).unwrap().unwrap();
    let audit = Recorder::new(1, true, false, Arc::new(|| 0));
    let mut auditing = Box::pin(security.audit_refusals(audit.clone()));
    let (_node, address) = super::tests::one(Some(security)).await;
    let refused = request_error(address, tls(&two)).await;
    assert!(refused.contains("CertificateRevoked"), "{refused}");
    assert_eq!(
        request_error(address, tls(&keys.good(2))).await,
        AUTHENTICATED
    );
    assert!(futures_util::FutureExt::now_or_never(&mut auditing).is_none());
    assert!(audit.has_any(), "the rejection is audited");

    // With the same CRL, the revoked broker cannot even start.
    let with_crl = Config {
        peer_ssl_crl_location: one.peer_ssl_crl_location,
        ..keys.config(2, &revoked)
    };
    assert!(PeerTls::of(&with_crl).is_err());
}

#[tokio::test]
async fn only_a_revocation_closes_a_connection_between_brokers_in_either_direction() {
    let (keys, next) = (Keys::new(), Keys::new());
    let crl = |revoked: &[&str]| keys.authority.revoke(None, revoked, 1).unwrap();
    let config = Config {
        peer_ssl_crl_location: Some(keys.write("crl.pem", &crl(&[]))),
        ..keys.good(1)
    };
    let one = PeerTls::of(&config).unwrap().unwrap();
    let pem = keys.issue(uri(2, None));
    let two = PeerTls::of(&keys.config(2, &pem)).unwrap().unwrap();
    let (listener, address) = bind().await;
    let connect = async |from: &PeerTls, to: &PeerTls| {
        let near = TcpStream::connect(address).await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        let (near, far) = tokio::join!(from.connect(near), to.accept(far));
        (near.unwrap().stream, far.unwrap().stream)
    };
    let (outgoing, incoming) = (connect(&one, &two).await, connect(&two, &one).await);
    let mut ends = [outgoing, (incoming.1, incoming.0)];

    let (old_ca, new_ca) = (keys.authority.certificate(), next.authority.certificate());
    for (file, text) in [
        ("crl.pem", &crl(&[&keys.issue(uri(2, None))])[..]),
        ("crl.pem", &crl(&[&pem])[..200]),
        ("crl.pem", &crl(&[])),
        ("broker-1.pem", &keys.issue(uri(1, None))),
        ("ca.pem", ""),
        ("ca.pem", &[old_ca, new_ca].concat()),
        ("broker-1.pem", &next.issue(uri(1, None))),
        ("ca.pem", new_ca),
    ] {
        keys.write(file, text);
        one.reload().unwrap();
        for (at_one, at_two) in &mut ends {
            at_two.write_u8(7).await.unwrap();
            assert_eq!(at_one.read_u8().await.unwrap(), 7, "{file}");
        }
    }
    keys.write("crl.pem", &crl(&[&pem]));
    one.reload().unwrap();
    for (at_one, at_two) in &mut ends {
        at_two.write_u8(7).await.unwrap();
        let error = at_one.read_u8().await.unwrap_err();
        assert!(error.to_string().contains("revoked"), "{error}");
    }
}
