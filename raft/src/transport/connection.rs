//! Runs one established connection, outgoing or incoming.
//!
//! The read loop runs in the dialer's task or in the task of the accepted connection. That task
//! owns a writer task and, for an outgoing connection, the request timer. When any of them stops,
//! the connection is closed and its pending requests fail. The same happens when the task is
//! aborted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::frames::{Frame, FrameType, WireError};
use super::handshake::{GUEST_TIMEOUT, HANDSHAKE_TIMEOUT, Hello, Identity};
use super::link::{Incoming, Outgoing};
use super::outbox::Outbox;
use super::peer::Peer;
use super::pending::Pending;
use super::reader::FrameReader;
use super::secured::Channel;
use super::{Message, Shared, TransportError};
use crate::limits::OUTBOX_BYTES_MAX;
use crate::openraft::runtime::scheduler::Kind;
use crate::types::ReplicaId;

/// Resolves when a connection in its handshake is evicted by a newer connection.
pub(crate) struct Evicted(pub(super) watch::Receiver<bool>);

impl Evicted {
    /// Waits for the eviction. The acceptor then waits until this value is dropped.
    pub(super) async fn wait(&mut self) {
        drop(self.0.wait_for(|is_evicted| *is_evicted).await);
    }
}

/// Replies to one request. Dropping it without a reply rejects the request.
pub struct ReplySender {
    /// Connection and request id; `None` after the reply is sent, and for notifications.
    to: Option<(Arc<Outbox>, u64)>,
}

impl ReplySender {
    /// Queues the reply. Does nothing for a notification, or if the connection is closed.
    pub fn send(mut self, message: Message) {
        let Some((outbox, id)) = self.to.take() else {
            return;
        };
        let control = message.payload.is_empty();
        let frame = Frame {
            frame_type: FrameType::Reply,
            id,
            message,
        };
        if outbox.push(frame, control) == Err(TransportError::Full) {
            warn!("reply exceeds the limit of the peer's send queue, request refused");
            refuse(&outbox, id);
        }
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        if let Some((outbox, id)) = self.to.take() {
            refuse(&outbox, id);
        }
    }
}

fn refuse(outbox: &Outbox, id: u64) {
    let frame = Frame {
        frame_type: FrameType::Refused,
        id,
        message: Message::default(),
    };
    if outbox.push(frame, true) == Err(TransportError::Full) {
        // The peer cannot be notified, so close the connection to end its wait.
        outbox.close();
    }
}

/// Detaches and closes the connection when its task ends.
struct AttachedOutgoing<'a>(&'a Peer, Arc<Outgoing>);

impl Drop for AttachedOutgoing<'_> {
    fn drop(&mut self) {
        self.0.detach_outgoing(&self.1);
        self.1.close();
    }
}

struct AttachedIncoming<'a>(&'a Peer, Arc<Incoming>);

impl Drop for AttachedIncoming<'_> {
    fn drop(&mut self) {
        self.0.detach_incoming(&self.1);
        self.1.outbox.close();
    }
}

/// Runs a dialed connection until it ends.
pub(crate) async fn run_outgoing(shared: &Shared, peer: &Peer, channel: Channel, hello: Hello) {
    match channel {
        Channel::Plain(stream) => {
            run_outgoing_split(shared, peer, stream.into_split(), false, hello).await;
        }
        Channel::Secured(secured) => {
            run_outgoing_split(shared, peer, split(secured.stream), true, hello).await;
        }
    }
}

async fn run_outgoing_split(
    shared: &Shared,
    peer: &Peer,
    (read, write): (
        impl AsyncRead + Unpin,
        impl AsyncWrite + Send + Unpin + 'static,
    ),
    is_secured: bool,
    hello: Hello,
) {
    let (identity, cluster_id) = (hello.identity, hello.cluster_id);
    let connected = Instant::now();
    let link = Arc::new(Outgoing {
        identity,
        cluster_id,
        is_secured,
        received_ms: shared.now_ms().into(),
        is_proven: false.into(),
        outbox: Outbox::default(),
        pending: Pending::new(),
    });
    // The peer attaches the connection when it receives the first heartbeat.
    link.outbox
        .push_heartbeat(shared.heartbeat_to(peer.broker, shared.reached()));
    let epoch = peer.attach_outgoing(&link, shared.now_ms());
    peer.on_handshake(hello.address, hello.levels);
    let attached = AttachedOutgoing(peer, link.clone());
    shared.recheck_cluster(peer);
    shared.recheck.notify_one();
    // Announcements that were queued for an earlier connection may be lost.
    shared.inbound.on_resync_needed(peer.broker);
    let mut tasks = JoinSet::new();
    tasks.spawn(shared.scheduler.run(Kind::Writer, {
        let link = link.clone();
        async move { WireError::Io(link.outbox.write_to(write).await) }
    }));
    tasks.spawn({
        let link = link.clone();
        async move {
            link.pending.run_timer().await;
            unreachable!("the timer runs until it is aborted")
        }
    });
    let on_bytes = || {
        let now_ms = shared.now_ms();
        link.received_ms.store(now_ms, Ordering::Relaxed);
        peer.on_traffic(epoch, now_ms);
    };
    let mut reader = FrameReader::new(read);
    let read_replies = async {
        while let Some(frame) = reader.next(&on_bytes).await? {
            match frame.frame_type {
                FrameType::Reply => link.pending.resolve(frame.id, Ok(frame.message)),
                FrameType::Refused => {
                    link.pending.resolve(frame.id, Err(TransportError::Refused));
                }
                FrameType::Heartbeat => {
                    take_heartbeat(shared, peer, identity, &frame)?;
                    if !link.is_proven.swap(true, Ordering::AcqRel) {
                        shared.recheck.notify_one();
                    }
                }
                other => return Err(WireError::WrongSide(other)),
            }
        }
        Ok(())
    };
    let end = tokio::select! {
        end = read_replies => end,
        Some(Ok(error)) = tasks.join_next() => Err(error),
        () = link.outbox.closed() => Ok(()),
    };
    log_end(identity, end);
    if !link.is_proven.load(Ordering::Acquire) && connected.elapsed() >= shared.dead_after() {
        peer.on_probe_lost(shared.now_ms());
    }
    drop(attached);
    shared.recheck.notify_one();
}

/// Runs an accepted connection until it closes. If the first frame is a request instead of a
/// heartbeat, the peer is a guest ([`crate::guest`]).
pub(crate) async fn run_incoming(
    shared: &Shared,
    peer: &Peer,
    channel: Channel,
    hello: Hello,
    evicted: Evicted,
) {
    match channel {
        Channel::Plain(stream) => {
            run_incoming_split(shared, peer, stream.into_split(), false, hello, evicted).await;
        }
        Channel::Secured(secured) => {
            run_incoming_split(shared, peer, split(secured.stream), true, hello, evicted).await;
        }
    }
}

async fn run_incoming_split(
    shared: &Shared,
    peer: &Peer,
    (read, write): (
        impl AsyncRead + Unpin,
        impl AsyncWrite + Send + Unpin + 'static,
    ),
    is_secured: bool,
    hello: Hello,
    mut evicted: Evicted,
) {
    let (identity, cluster_id) = (hello.identity, hello.cluster_id);
    let mut reader = FrameReader::new(read);
    // A hello may be stale after a long wait in the listen backlog. The peer sends its first frame
    // after this node's response, so that frame is recent.
    let first = tokio::time::timeout(shared.extended(HANDSHAKE_TIMEOUT), reader.next(&|| ()));
    let first = tokio::select! {
        first = first => first,
        () = evicted.wait() => return,
    };
    let first = match first {
        Ok(Ok(Some(frame))) if frame.frame_type == FrameType::Request => {
            let served = serve_guest(shared, identity.replica, frame, reader, write);
            return tokio::select! {
                () = served => {}
                () = evicted.wait() => {}
            };
        }
        Ok(Ok(Some(frame))) => take_heartbeat(shared, peer, identity, &frame),
        Ok(Ok(None)) | Err(_) => return,
        Ok(Err(error)) => Err(error),
    };
    if first.is_err() {
        return log_end(identity, first);
    }
    drop(evicted);
    let outbox = Arc::new(Outbox::default());
    let link = Arc::new(Incoming {
        identity,
        cluster_id,
        is_secured,
        received_ms: shared.now_ms().into(),
        outbox: outbox.clone(),
    });
    // The peer waits for this heartbeat before it considers this node alive.
    outbox.push_heartbeat(shared.heartbeat_to(peer.broker, shared.reached()));
    peer.on_handshake(hello.address, hello.levels);
    let epoch = peer.attach_incoming(&link, shared.now_ms());
    let attached = AttachedIncoming(peer, link.clone());
    shared.recheck_cluster(peer);
    shared.recheck.notify_one();
    let mut tasks = JoinSet::new();
    tasks.spawn(shared.scheduler.run(Kind::Writer, {
        let outbox = outbox.clone();
        async move { WireError::Io(outbox.write_to(write).await) }
    }));
    let on_bytes = || {
        let now_ms = shared.now_ms();
        link.received_ms.store(now_ms, Ordering::Relaxed);
        peer.on_traffic(epoch, now_ms);
    };
    let read_requests = async {
        while let Some(frame) = reader.next(&on_bytes).await? {
            let to = match frame.frame_type {
                FrameType::Request => Some((outbox.clone(), frame.id)),
                FrameType::Notify => None,
                FrameType::Heartbeat => {
                    take_heartbeat(shared, peer, identity, &frame)?;
                    continue;
                }
                other => return Err(WireError::WrongSide(other)),
            };
            shared
                .inbound
                .on_request(identity.replica, frame.message, ReplySender { to });
            // Stop reading requests while the replies to earlier ones fill half of the outbox.
            outbox.wait_for_space(OUTBOX_BYTES_MAX / 2).await;
        }
        Ok(())
    };
    let end = tokio::select! {
        end = read_requests => end,
        Some(Ok(error)) = tasks.join_next() => Err(error),
        () = outbox.closed() => Ok(()),
    };
    log_end(identity, end);
    drop(attached);
    shared.recheck.notify_one();
}

/// Serves a guest's single request, and waits until the guest has disconnected.
async fn serve_guest(
    shared: &Shared,
    from: ReplicaId,
    request: Frame,
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    write: impl AsyncWrite + Unpin,
) {
    let outbox = Arc::new(Outbox::default());
    let to = Some((outbox.clone(), request.id));
    let reply = ReplySender { to };
    shared.inbound.on_request(from, request.message, reply);
    tokio::select! {
        _ = outbox.write_to(write) => {}
        _ = reader.next(&|| ()) => {}
        () = tokio::time::sleep(GUEST_TIMEOUT) => {}
    }
}

fn take_heartbeat(
    shared: &Shared,
    peer: &Peer,
    identity: Identity,
    frame: &Frame,
) -> Result<(), WireError> {
    if frame.frame_type != FrameType::Heartbeat {
        return Err(WireError::WrongSide(frame.frame_type));
    }
    let heartbeat = frame.as_heartbeat()?;
    if heartbeat.incarnation != identity.incarnation {
        let (found, expected) = (heartbeat.incarnation, identity.incarnation);
        return Err(WireError::Incarnation { found, expected });
    }
    (shared.inbound).on_report(peer.broker, heartbeat.incarnation, &heartbeat.report);
    peer.on_heartbeat(heartbeat, &shared.clock);
    Ok(())
}

fn log_end(identity: Identity, end: Result<(), WireError>) {
    match end {
        Ok(()) => tracing::debug!(peer = %identity.replica, "peer connection closed"),
        Err(WireError::Io(error)) => {
            tracing::debug!(peer = %identity.replica, %error, "peer connection failed");
        }
        Err(error) => {
            warn!(peer = %identity.replica, %error, "malformed frame from peer, connection closed");
        }
    }
}
