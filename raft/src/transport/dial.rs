//! Dials the peers, runs the outgoing connections, and reconnects after a failure.
//!
//! There is one dialer task per peer, and one task that starts the dialers. A peer's process is
//! considered to have exited if its connections are closed and two dials have been refused. The
//! backoff between dials starts at 50 ms.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use drave_primitives::HostPort;
use drave_storage::generation::Fence;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::admission::Direction;
use super::generations::until_changed;
use super::handshake::{
    HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_MAX, HandshakeError, HandshakeRefusal, Hello, exchange,
};
use super::peer::{Peer, Rejected, Standing};
use super::secured::Channel;
use super::sockets::connect;
use super::{Shared, connection, lock};

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After a connection that lasted this long, the peer is dialed again without a pause.
const LASTING_CONNECTION: Duration = Duration::from_millis(500);
/// The same failure is logged again only after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// After several liveness timeouts plus this time, peers know that this node's previous process is
/// dead. Any other process with the same directory id must then be running on a copy.
const PREDECESSOR_GONE: Duration = Duration::from_secs(5);

/// Starts a dialer for every peer, including peers discovered later. The transport owns these
/// tasks, and waits for them to exit.
pub(crate) async fn run(shared: Arc<Shared>, tasks: Weak<Mutex<JoinSet<()>>>) {
    while let Some(tasks) = tasks.upgrade() {
        for peer in shared.peers.load().values() {
            if !peer.dialed.swap(true, Ordering::AcqRel) {
                lock(&tasks).spawn(keep_dialing(shared.clone(), peer.clone()));
            }
        }
        // Reap the dialers of forgotten peers.
        while lock(&tasks).try_join_next().is_some() {}
        drop(tasks);
        shared.new_peer.notified().await;
    }
}

/// The dialer task of one peer. Exits when the peer is forgotten.
async fn keep_dialing(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut pause = PAUSE_MIN;
    let mut failures = 0;
    let mut limit = HANDSHAKE_TIMEOUT;
    let mut logged: Option<(String, Instant)> = None;
    // The peer may still consider this node's previous process alive, and refuse the new process
    // for a while.
    let mut in_use: Option<(HandshakeRefusal, Instant)> = None;
    while !peer.is_forgotten() {
        let Some((address, is_likely)) = peer.address(failures) else {
            peer.tried.store(true, Ordering::Release);
            peer.redial.notified().await;
            continue;
        };
        let changes = shared.fence.subscribe();
        let dialed = dial(&shared, &peer, &address, limit).await;
        limit = match dialed {
            Err(HandshakeError::TimedOut) => (limit * 2).min(HANDSHAKE_TIMEOUT_MAX),
            // An outdated address must not reset the limit of the address that is slow.
            Err(_) if !is_likely => limit,
            _ => HANDSHAKE_TIMEOUT,
        };
        match dialed {
            Ok(_) => *lock(&peer.standing) = Standing::Admitted,
            Err(HandshakeError::RefusedHere(_) | HandshakeError::RefusedByPeer(_))
                if *lock(&peer.standing) != Standing::Admitted => {}
            Err(_) => *lock(&peer.standing) = Standing::Unknown,
        }
        // A starting node checks this as soon as it has tried every peer.
        if matches!(dialed, Err(HandshakeError::OlderPeer)) {
            shared.older_peer.send_replace(Some(peer.broker));
        }
        // Compare at once. A peer with another plan exits, and the next dial forgets its standing.
        if !peer.tried.swap(true, Ordering::AcqRel) {
            shared.compare_sides().await;
        }
        match dialed {
            Ok((channel, hello)) => {
                failures = 0;
                logged = None;
                in_use = None;
                *lock(&peer.rejected) = None;
                let secured = channel.is_secured();
                info!(peer = %hello.identity.replica, secured, "connected to peer");
                let since = Instant::now();
                let connection = connection::run_outgoing(&shared, &peer, channel, hello);
                until_changed(changes, connection).await;
                if since.elapsed() >= LASTING_CONNECTION {
                    pause = PAUSE_MIN;
                    continue;
                }
            }
            Err(error) => {
                failures = failures.saturating_add(1);
                if is_likely && matches!(&error, HandshakeError::Io(io) if is_refusal(io)) {
                    peer.refused.fetch_add(1, Ordering::AcqRel);
                    shared.recheck.notify_one();
                }
                note_refusal(&shared, &peer, &error, &mut in_use).await;
                let reason = error.to_string();
                let again = logged
                    .as_ref()
                    .is_none_or(|(last, at)| *last != reason || at.elapsed() >= LOG_INTERVAL);
                if again {
                    log_failure(peer.broker, &address, &error);
                    logged = Some((reason, Instant::now()));
                }
            }
        }
        tokio::select! {
            () = sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
            () = peer.redial.notified() => {
                pause = PAUSE_MIN;
                failures = 0;
            }
        }
    }
}

/// Classifies a handshake refusal: the cluster may reject this node, or know another process on its
/// data directory. `in_use` records when the peer first reported that this node's id is in use.
async fn note_refusal(
    shared: &Shared,
    peer: &Peer,
    error: &HandshakeError,
    in_use: &mut Option<(HandshakeRefusal, Instant)>,
) {
    let (refusal, by_peer) = match error {
        HandshakeError::RefusedByPeer(refusal) => (*refusal, true),
        HandshakeError::RefusedHere(refusal) => (*refusal, false),
        _ => return,
    };
    // A different broker at the peer's former address is no evidence about this node.
    if refusal == HandshakeRefusal::WrongBroker {
        return;
    }
    let is_taken = [HandshakeRefusal::InUse, HandshakeRefusal::Duplicate].contains(&refusal);
    *in_use = match *in_use {
        _ if !by_peer || !is_taken => None,
        Some((known, since)) if known == refusal => Some((known, since)),
        _ => Some((refusal, Instant::now())),
    };
    let grace = shared.extended(PREDECESSOR_GONE + 3 * shared.config.dead_after);
    let is_in_use = in_use.is_some_and(|(_, since)| since.elapsed() > grace);
    *lock(&peer.rejected) = match refusal {
        HandshakeRefusal::OldBinary if by_peer => Some(Rejected::OldBinary),
        HandshakeRefusal::OtherCluster => Some(Rejected::OtherCluster),
        HandshakeRefusal::Duplicate if is_in_use => Some(Rejected::IdInUse),
        _ => None,
    };
    if refusal == HandshakeRefusal::InUse && is_in_use {
        shared.store_fence(Fence::Copy, peer.broker).await;
    }
}

async fn dial(
    shared: &Shared,
    peer: &Peer,
    address: &HostPort,
    limit: Duration,
) -> Result<(Channel, Hello), HandshakeError> {
    let handshake = async |stream| {
        let mut channel = Channel::secure(stream, address, shared.config.security.as_ref()).await?;
        let hello = exchange(&mut channel, &shared.hello(peer.broker)).await?;
        shared.admit(&hello, Direction::Outgoing).await?;
        Ok((channel, hello))
    };
    // A proxy, or a machine that has lost its power, may never close the connection. A long
    // handshake therefore ends if the peer moves, connects, or responds on a new connection.
    let superseded = async {
        let state = || (peer.address(0), peer.incoming().map(|link| link.identity));
        let (before, period) = (state(), || sleep(shared.extended(HANDSHAKE_TIMEOUT)));
        period().await;
        while state() == before {
            let fresh = async {
                match handshake(connect(address).await.ok()?).await {
                    Err(HandshakeError::Io(_)) => None,
                    response => Some(response),
                }
            };
            tokio::select! {
                biased;
                Some(response) = fresh => return response,
                () = period() => {}
            }
        }
        Err(HandshakeError::TimedOut)
    };
    let stream = connect(address).await?;
    tokio::select! {
        biased;
        outcome = handshake(stream) => outcome,
        () = sleep(shared.extended(limit)) => Err(HandshakeError::TimedOut),
        outcome = superseded => outcome,
    }
}

fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}

fn log_failure(broker: u32, address: &HostPort, error: &HandshakeError) {
    match error {
        HandshakeError::Io(_) | HandshakeError::TimedOut => {
            info!(broker, %address, %error, "peer can't be reached");
        }
        _ => warn!(broker, %address, %error, "handshake with peer failed"),
    }
}
