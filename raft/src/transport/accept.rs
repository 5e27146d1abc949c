//! Accepts and runs connections from peers.
//!
//! One acceptor task owns the tasks of all accepted connections. Until the remote side is accepted
//! as a peer, only its hello and its first frame are read. At most [`PEER_HANDSHAKES_MAX`]
//! connections are in that state at once.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OnceCell, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::admission::Direction;
use super::connection::Evicted;
use super::generations::until_changed;
use super::handshake::{HANDSHAKE_TIMEOUT_MAX, HandshakeError, Hello, respond};
use super::secured::Channel;
use super::sockets::{TcpListener, TcpStream};
use super::{Shared, connection, lock};
use crate::limits::{HANDSHAKE_FAULTS_LOGGED_MAX, PEER_HANDSHAKES_MAX};

/// The same fault of the same host is logged again only after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Recently logged errors, by host and reason.
type Logged = Mutex<HashMap<(IpAddr, String), Instant>>;

/// Connections in their handshake, the oldest first.
///
/// At the limit, a new connection evicts the oldest. A peer completes its handshake in one round
/// trip, so idle connections can't lock it out.
#[derive(Default)]
struct Handshakes(VecDeque<watch::Sender<bool>>);

impl Handshakes {
    /// Adds a connection. Waits until the evicted connection is closed, so that a flood cannot
    /// exhaust the file descriptors.
    async fn add(&mut self, handshakes_max: usize) -> Evicted {
        self.0.retain(|handshake| !handshake.is_closed());
        while self.0.len() >= handshakes_max.max(1)
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.send_replace(true);
            oldest.closed().await;
        }
        let (sender, evicted) = watch::channel(false);
        self.0.push_back(sender);
        Evicted(evicted)
    }
}

pub(crate) async fn run(shared: Arc<Shared>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let mut handshakes = Handshakes::default();
    let logged = Arc::new(Logged::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
                if should_log(&logged, unknown, error.to_string()) {
                    warn!(%error, "failed to accept a peer connection");
                }
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let handshakes_max = shared.config.peers_max.min(PEER_HANDSHAKES_MAX);
        let mut evicted = handshakes.add(handshakes_max).await;
        let (shared, logged) = (shared.clone(), logged.clone());
        connections.spawn(async move {
            let changes = shared.fence.subscribe();
            let outcome = tokio::select! {
                outcome = run_handshake(&shared, stream) => outcome,
                () = evicted.wait() => Err((None, HandshakeError::Evicted)),
            };
            match outcome {
                Ok((channel, hello)) => {
                    let connection = serve(&shared, channel, hello, evicted, &logged, address);
                    until_changed(changes, connection).await;
                }
                Err((hello, error)) => {
                    report_refusal(&shared, address, &error);
                    log_fault(&logged, address, hello, &error);
                }
            }
        });
        while connections.try_join_next().is_some() {}
    }
}

type Fault = (Option<Hello>, HandshakeError);

#[expect(clippy::result_large_err, reason = "`Ok` also has a `Hello`")]
async fn run_handshake(shared: &Shared, stream: TcpStream) -> Result<(Channel, Hello), Fault> {
    let greeting = async {
        let accepted = Channel::accept(stream, shared.config.security.as_ref()).await;
        let mut channel = accepted.map_err(|error| (None, error.into()))?;
        let responding = OnceCell::new();
        let check = |hello| async {
            let hello: Hello = hello;
            responding.get_or_init(|| shared.responding.read()).await;
            match shared.admit(&hello, Direction::Incoming).await {
                Err(HandshakeError::RefusedHere(refusal)) => Ok(Some(refusal)),
                admitted => admitted.map(|()| None),
            }
        };
        let hello = respond(&mut channel, shared.hello(0), check).await?;
        Ok((channel, hello))
    };
    let greeted = timeout(shared.extended(HANDSHAKE_TIMEOUT_MAX), greeting).await;
    greeted.unwrap_or(Err((None, HandshakeError::TimedOut)))
}

async fn serve(
    shared: &Shared,
    channel: Channel,
    hello: Hello,
    evicted: Evicted,
    logged: &Logged,
    address: SocketAddr,
) {
    let broker = hello.identity.replica.broker;
    if shared.peer(broker).is_none() && shared.peers.load().len() >= shared.config.peers_max {
        if should_log(logged, address, "too many brokers".to_owned()) {
            warn!(%address, broker, "rejected a peer, the limit on known brokers is reached");
        }
        return;
    }
    let peer = shared.peer_or_insert(broker);
    connection::run_incoming(shared, &peer, channel, hello, evicted).await;
}

/// Returns whether to log a fault. New faults are suppressed once too many are tracked, so that a
/// host that invents identities can't flood the log.
fn should_log(logged: &Logged, address: SocketAddr, fault: String) -> bool {
    let mut logged = lock(logged);
    let now = Instant::now();
    let key = (address.ip(), fault);
    if logged.get(&key).is_some_and(|at| now - *at < LOG_INTERVAL) {
        return false;
    }
    logged.retain(|_, at| now - *at < LOG_INTERVAL);
    let has_space = logged.len() < HANDSHAKE_FAULTS_LOGGED_MAX;
    if has_space {
        logged.insert(key, now);
    }
    has_space
}

/// Reports a refused connection to the application. A broken connection is not reported.
fn report_refusal(shared: &Shared, address: SocketAddr, error: &HandshakeError) {
    let is_refused = matches!(
        error,
        HandshakeError::RefusedHere(_) | HandshakeError::Insecure(_) | HandshakeError::Magic
    );
    if let Some(security) = shared.config.security.as_ref().filter(|_| is_refused) {
        security.refused(address.ip(), &error.to_string());
    }
}

fn log_fault(logged: &Logged, address: SocketAddr, hello: Option<Hello>, error: &HandshakeError) {
    let replica = hello.as_ref().map(|hello| hello.identity.replica);
    if !should_log(logged, address, format!("{replica:?} {error}")) {
        return;
    }
    match (hello, error) {
        (Some(hello), HandshakeError::RefusedHere(refusal)) => {
            let (peer, version) = (hello.identity.replica, hello.version);
            warn!(%address, %peer, version, reason = ?refusal, "rejected a peer");
        }
        (_, HandshakeError::Magic) => {
            warn!(%address, "rejected a connection that does not use the plaintext peer protocol");
        }
        (_, HandshakeError::Insecure(_)) => warn!(%address, %error, "rejected a peer"),
        _ => debug!(%address, %error, "handshake failed on an incoming peer connection"),
    }
}
