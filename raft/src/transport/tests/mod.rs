//! Transport tests with real sockets on loopback. The tests in this file connect two complete
//! transports.

mod histories;
mod misbehaving_peers;

use std::net::{Ipv4Addr, SocketAddr};

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::*;
use crate::openraft::runtime::scheduler::Kind;

const KIND_ECHO: u8 = 20;
const KIND_SHUFFLE: u8 = 21;
const KIND_DROP: u8 = 22;
const KIND_KEEP: u8 = 23;
const SOON: Duration = Duration::from_secs(20);
/// Long enough that a descheduled thread does not cause a heartbeat timeout.
const DEAD_AFTER: Duration = Duration::from_secs(5);

/// A peer's application, which responds by message kind and records its events.
struct Recorder {
    events: mpsc::UnboundedSender<PeerEvent>,
    seen: Mutex<Vec<u64>>,
    kept: Mutex<Vec<ReplySender>>,
}

impl Inbound for Recorder {
    fn on_request(&self, _from: ReplicaId, message: Message, reply: ReplySender) {
        lock(&self.seen).push(message.group);
        match message.kind {
            KIND_DROP => drop(reply),
            KIND_KEEP => lock(&self.kept).push(reply),
            KIND_SHUFFLE => {
                tokio::spawn(async move {
                    sleep(Duration::from_millis(message.group * 7 % 5)).await;
                    reply.send(message);
                });
            }
            _ => reply.send(message),
        }
    }

    fn on_peer(&self, event: PeerEvent) {
        self.events.send(event).ok();
    }

    fn on_resync_needed(&self, _: u32) {}
}

struct Node {
    transport: Arc<Transport>,
    recorder: Arc<Recorder>,
    events: mpsc::UnboundedReceiver<PeerEvent>,
}

impl Node {
    #[expect(clippy::disallowed_methods, reason = "a test counts few events")]
    async fn start(config: TransportConfig, listener: TcpListener) -> Node {
        let (sender, events) = mpsc::unbounded_channel();
        let (seen, kept) = (Mutex::default(), Mutex::default());
        let recorder = Arc::new(Recorder {
            events: sender,
            seen,
            kept,
        });
        let age = Arc::new(|| 7);
        let transport = Transport::new(config, age, recorder.clone());
        transport.start(listener).expect("starts");
        Node {
            transport,
            recorder,
            events,
        }
    }

    async fn next_event(&mut self) -> PeerEvent {
        let event = timeout(SOON, self.events.recv()).await.expect("an event");
        event.expect("the transport runs")
    }
}

fn replica(broker: u32) -> ReplicaId {
    ReplicaId {
        broker,
        directory: u128::from(broker) << 100,
    }
}

fn config(broker: u32, peers: &[(u32, SocketAddr)]) -> TransportConfig {
    TransportConfig {
        local: replica(broker),
        incarnation: 1000 + u64::from(broker),
        directory: None,
        cluster_id: Some(1),
        peers: peers.iter().map(|(id, at)| (*id, (*at).into())).collect(),
        dead_after: DEAD_AFTER,
        heartbeat_every: Duration::from_millis(100),
        peers_max: 16,
        levels: Levels::default(),
        security: None,
    }
}

async fn bind() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("binds");
    let address = listener.local_addr().expect("bound");
    (listener, address)
}

/// Starts two nodes, and waits until each sees the other as up.
async fn pair() -> (Node, Node, Vec<(u32, SocketAddr)>) {
    let ((one, at_one), (two, at_two)) = (bind().await, bind().await);
    let peers = vec![(1, at_one), (2, at_two)];
    let mut one = Node::start(config(1, &peers), one).await;
    let mut two = Node::start(config(2, &peers), two).await;
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(2),
            incarnation: 1002
        }
    );
    assert_eq!(
        two.next_event().await,
        PeerEvent::Up {
            peer: replica(1),
            incarnation: 1001
        }
    );
    connected(&one, 2).await;
    connected(&two, 1).await;
    (one, two, peers)
}

async fn connected(node: &Node, to: u32) {
    timeout(SOON, async {
        while node
            .transport
            .shared
            .peer(to)
            .is_none_or(|peer| peer.outgoing.load().is_none())
        {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .expect("connects");
}

fn message(kind: u8, group: u64, payload: impl Into<Bytes>) -> Message {
    let header = Bytes::copy_from_slice(&group.to_be_bytes());
    Message {
        kind,
        group,
        header,
        payload: vec![payload.into()],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_arrive_in_order_and_replies_are_matched_in_any_order() {
    let (one, two, _) = pair().await;
    let mut replies = Vec::new();
    for group in 0..20_000 {
        let kind = if group % 3 == 0 {
            KIND_SHUFFLE
        } else {
            KIND_ECHO
        };
        let payload = vec![group as u8; (group % 2000) as usize + 1];
        let request = message(kind, group, payload);
        replies.push((request.clone(), one.transport.request(2, request, SOON)));
    }
    for (request, reply) in replies {
        assert_eq!(reply.await.expect("a reply"), request);
    }
    assert_eq!(*lock(&two.recorder.seen), (0..20_000).collect::<Vec<_>>());
    one.transport.shutdown().await;
    two.transport.shutdown().await;
}

#[tokio::test]
async fn writers_queued_behind_a_stuck_driver_still_send() {
    let (one, _two, _) = pair().await;
    // Wait until both connections are attached and the run queue is idle.
    sleep(Duration::from_millis(250)).await;
    let shared = &one.transport.shared;
    let incoming = shared.peer(2).and_then(|peer| peer.incoming());
    let heartbeat = shared.heartbeat_to(2, shared.reached());
    // This job's owner becomes the driver, and is not polled again.
    let never = std::future::pending::<()>();
    let mut stuck = Box::pin(shared.scheduler.run(Kind::Replica, never));
    assert!((&mut stuck).now_or_never().is_none());
    if let Some(link) = incoming {
        link.outbox.push_heartbeat(heartbeat);
    }
    let reply = one.transport.request(2, message(KIND_ECHO, 1, ""), SOON);
    reply.await.expect("a reply");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_senders_keep_their_own_order() {
    let (one, two, _) = pair().await;
    let mut senders = JoinSet::new();
    for sender in 0..8u64 {
        let transport = one.transport.clone();
        senders.spawn(async move {
            let mut replies = Vec::new();
            for count in 0..2_000 {
                let request = message(KIND_ECHO, sender << 32 | count, vec![1; 100]);
                replies.push(transport.request(2, request, SOON));
            }
            for reply in replies {
                reply.await.expect("a reply");
            }
        });
    }
    senders.join_all().await;
    let seen = lock(&two.recorder.seen).clone();
    for sender in 0..8 {
        let own: Vec<_> = seen.iter().filter(|id| **id >> 32 == sender).collect();
        assert!(own.len() == 2_000 && own.is_sorted(), "sender {sender}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_payload_of_many_slices_arrives_intact() {
    let (one, two, _) = pair().await;
    let mut pieces = Vec::new();
    for (number, size) in [1, 511, 512, 513, 0, 65_536, 40_000, 21_000_000, 3]
        .iter()
        .enumerate()
    {
        let piece: Vec<u8> = (0..*size).map(|at| (at * 31 + number * 7) as u8).collect();
        pieces.push(Bytes::from(piece));
    }
    let sent = Message {
        payload: pieces.clone(),
        ..message(KIND_ECHO, 5, "")
    };
    let reply = one.transport.request(2, sent, SOON).await.expect("a reply");
    assert_eq!(reply.payload.len(), 1);
    assert!(reply.payload[0] == pieces.concat(), "bytes differ");
    assert!(one.transport.notify(2, message(KIND_ECHO, 6, "one way")));
    let barrier = one.transport.request(2, message(KIND_ECHO, 7, ""), SOON);
    assert_eq!(barrier.await.expect("a reply").payload, Vec::<Bytes>::new());
    assert_eq!(*lock(&two.recorder.seen), vec![5, 6, 7]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_refused_if_its_reply_is_dropped_and_times_out_if_it_is_held() {
    let (one, two, _) = pair().await;
    let dropped = one
        .transport
        .request(2, message(KIND_DROP, 1, ""), SOON)
        .await;
    assert_eq!(dropped, Err(TransportError::Refused));
    let started = Instant::now();
    let kept = one
        .transport
        .request(2, message(KIND_KEEP, 2, ""), Duration::from_millis(200));
    assert_eq!(kept.await, Err(TransportError::TimedOut));
    assert!(started.elapsed() >= Duration::from_millis(200));
    let kept = one.transport.request(2, message(KIND_KEEP, 3, ""), SOON);
    timeout(SOON, async {
        while lock(&two.recorder.kept).len() < 2 {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .expect("both requests arrive");
    two.transport.shutdown().await;
    assert_eq!(kept.await, Err(TransportError::Lost));
    assert_eq!(
        one.transport
            .request(9, message(KIND_ECHO, 4, ""), SOON)
            .await,
        Err(TransportError::Unreachable)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_peers_reports_only_itself_as_alive() {
    let (listener, address) = bind().await;
    let node = Node::start(config(1, &[(1, address)]), listener).await;
    assert!(node.transport.is_alive(1) && !node.transport.is_alive(2));
    assert_eq!(node.transport.replica_of(1), Some(replica(1)));
    let statuses = node.transport.peers();
    assert_eq!(*node.transport.watch_peers().borrow(), statuses);
    assert_eq!(statuses.len(), 1);
    assert!(statuses[0].alive && statuses[0].sync_age_ms == 7);
    node.transport.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exited_peer_is_down_at_once_and_up_again_after_a_restart() {
    let (mut one, two, peers) = pair().await;
    let mut watch = one.transport.watch_peers();
    watch.mark_unchanged();
    let started = Instant::now();
    two.transport.shutdown().await;
    assert_eq!(
        one.next_event().await,
        PeerEvent::Down {
            broker: 2,
            peer: Some(replica(2))
        }
    );
    let took = started.elapsed();
    // The peer is down well before the heartbeat timeout.
    assert!(took < DEAD_AFTER * 3 / 5, "{took:?}");
    if std::env::var_os("DRAVE_TEST_LONG").is_some() {
        assert!(took < Duration::from_millis(600), "{took:?}");
    }
    assert!(!one.transport.is_alive(2));
    timeout(SOON, watch.changed())
        .await
        .expect("notified")
        .expect("open");
    let listener = TcpListener::bind(peers[1].1).await.expect("binds again");
    let again = TransportConfig {
        incarnation: 77,
        ..config(2, &peers)
    };
    let two = Node::start(again, listener).await;
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(2),
            incarnation: 77
        }
    );
    assert!(one.transport.is_alive(2));
    assert_eq!(one.transport.replica_of(2), Some(replica(2)));
    connected(&one, 2).await;
    let reply = one
        .transport
        .request(2, message(KIND_ECHO, 1, "x"), SOON)
        .await;
    assert!(reply.is_ok());
    two.transport.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unconfigured_broker_can_connect_and_send_requests() {
    let (listener, address) = bind().await;
    let mut one = Node::start(config(1, &[(1, address)]), listener).await;
    let (listener, own) = bind().await;
    let mut four = Node::start(config(4, &[(1, address), (4, own)]), listener).await;
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(4),
            incarnation: 1004
        }
    );
    assert_eq!(
        four.next_event().await,
        PeerEvent::Up {
            peer: replica(1),
            incarnation: 1001
        }
    );
    connected(&four, 1).await;
    sleep(DEAD_AFTER + Duration::from_millis(500)).await;
    assert!(four.events.try_recv().is_err() && four.transport.is_alive(1));
    assert!(one.events.try_recv().is_err() && one.transport.is_alive(4));
    let reply = four
        .transport
        .request(1, message(KIND_ECHO, 3, "x"), SOON)
        .await;
    assert!(reply.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_peer_is_dialed_at_the_address_from_its_handshake() {
    let (mut one, two, peers) = pair().await;
    two.transport.shutdown().await;
    assert!(matches!(one.next_event().await, PeerEvent::Down { .. }));
    let (listener, elsewhere) = bind().await;
    let moved = TransportConfig {
        incarnation: 78,
        ..config(2, &[peers[0], (2, elsewhere)])
    };
    let two = Node::start(moved, listener).await;
    assert!(matches!(one.next_event().await, PeerEvent::Up { .. }));
    connected(&one, 2).await;
    // A registered address has a lower priority.
    let registered = vec![(2, HostPort::from(peers[1].1))];
    one.transport.set_registered(registered);
    let reply = (one.transport).request(2, message(KIND_ECHO, 1, "x"), SOON);
    assert!(reply.await.is_ok());
    assert!(!one.transport.forget(2), "the peer is alive");
    two.transport.shutdown().await;
    assert!(matches!(one.next_event().await, PeerEvent::Down { .. }));
    assert!(one.transport.forget(2));
    assert_eq!(one.transport.peers().len(), 1);
    // A forgotten peer is not banned, and may reconnect.
    let listener = TcpListener::bind(elsewhere).await.expect("binds again");
    let back = Node::start(config(2, &[peers[0], (2, elsewhere)]), listener).await;
    assert!(matches!(one.next_event().await, PeerEvent::Up { .. }));
    connected(&one, 2).await;
    drop(back);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_the_cluster_id_closes_connections_to_other_clusters() {
    let ((one, at_one), (two, at_two)) = (bind().await, bind().await);
    let peers = [(1, at_one), (2, at_two)];
    let unformed = TransportConfig {
        cluster_id: None,
        ..config(1, &peers)
    };
    let mut one = Node::start(unformed, one).await;
    let two = Node::start(config(2, &peers), two).await;
    one.next_event().await;
    connected(&one, 2).await;
    one.transport.set_cluster_id(2);
    assert_eq!(
        one.next_event().await,
        PeerEvent::Down {
            broker: 2,
            peer: Some(replica(2))
        }
    );
    let refused = one
        .transport
        .request(2, message(KIND_ECHO, 1, ""), SOON)
        .await;
    assert_eq!(refused, Err(TransportError::Unreachable));
    drop(two);
}

#[test]
fn nodes_that_stall_together_do_not_declare_each_other_down() {
    let listeners: Vec<_> = (0..2)
        .map(|_| {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("binds");
            listener.set_nonblocking(true).expect("a socket");
            listener
        })
        .collect();
    let addresses = listeners
        .iter()
        .map(|listener| listener.local_addr().expect("bound"));
    let peers: Vec<_> = (1..).zip(addresses).collect();
    let both = tokio::sync::Barrier::new(2);
    // The first node wakes well before the second, which then appears silent for too long.
    let stalls = [400, 600].map(|ms| DEAD_AFTER + Duration::from_millis(ms));
    std::thread::scope(|threads| {
        for ((broker, listener), stall) in (1..).zip(listeners).zip(stalls) {
            let (peers, both) = (&peers, &both);
            threads.spawn(move || {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = runtime.enable_all().build().expect("a runtime");
                runtime.block_on(async {
                    let listener = TcpListener::from_std(listener).expect("a listener");
                    let mut node = Node::start(config(broker, peers), listener).await;
                    let up = timeout(SOON, node.events.recv()).await;
                    let dialed = timeout(SOON / 2, connected(&node, 3 - broker)).await;
                    both.wait().await;
                    std::thread::sleep(stall);
                    // Sleep for longer than the grace period that peers get after a local stall.
                    sleep(DEAD_AFTER / 2 + Duration::from_millis(200)).await;
                    let alarm = node.events.try_recv().ok();
                    both.wait().await;
                    assert!(matches!(up, Ok(Some(PeerEvent::Up { .. }))));
                    assert!(dialed.is_ok());
                    assert_eq!(alarm, None);
                });
            });
        }
    });
}
