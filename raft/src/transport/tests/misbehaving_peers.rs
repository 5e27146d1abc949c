//! Transport tests in which the remote side is foreign, misbehaving, unresponsive or slow.

use std::future::ready;

use drave_storage::generation::{DirectoryKey, Generation, Recovery};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::frames::Heartbeat;
use super::super::handshake::{
    HandshakeError, HandshakeRefusal, Hello, HelloGeneration, PROTOCOL_VERSION, initiate, respond,
};
use super::super::reader::FrameReader;
use super::super::secured::Channel;
use super::*;
use crate::limits::OUTBOX_BYTES_MAX;

/// The hello that `broker` sends to reach the broker `subject`.
fn hello(broker: u32, incarnation: u64, subject: u32) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        cluster_id: Some(1),
        identity: Identity {
            replica: replica(broker),
            incarnation,
        },
        subject,
        predecessors: Vec::new(),
        step_counts: Vec::new(),
        levels: Levels::default(),
        address: None,
        generation: Default::default(),
    }
}

/// Starts node 1. The test acts as its peer 2.
async fn node_one(dead_after: Duration) -> (Node, SocketAddr, TcpListener) {
    let ((one, at_one), (two, at_two)) = (bind().await, bind().await);
    let config = TransportConfig {
        dead_after,
        ..config(1, &[(1, at_one), (2, at_two)])
    };
    (Node::start(config, one).await, at_one, two)
}

fn plain(channel: Channel) -> TcpStream {
    match channel {
        Channel::Plain(stream) => stream,
        Channel::Secured(_) => unreachable!("nothing is secured here"),
    }
}

/// Accepts node 1's connection as broker 2, and sends a heartbeat to prove the connection.
async fn accept(listener: &TcpListener, incarnation: u64) -> TcpStream {
    let (stream, _) = listener.accept().await.expect("dialed");
    let mut channel = Channel::Plain(stream);
    let hello = respond(&mut channel, hello(2, incarnation, 0), |_| ready(Ok(None))).await;
    assert_eq!(hello.expect("a good hello").identity.replica, replica(1));
    let mut stream = plain(channel);
    beat(&mut stream, incarnation).await;
    stream
}

/// Accepts all of node 1's connections as broker 2, until the runtime stops.
fn keep_accepting(listener: TcpListener, incarnation: u64) {
    tokio::spawn(async move {
        loop {
            is_closed(&mut accept(&listener, incarnation).await).await;
        }
    });
}

async fn greet(address: SocketAddr, hello: &Hello) -> Result<TcpStream, HandshakeError> {
    let mut channel = Channel::Plain(TcpStream::connect(address).await?);
    initiate(&mut channel, hello).await?;
    Ok(plain(channel))
}

/// Dials node 1, and sends a heartbeat to prove liveness.
async fn dial(address: SocketAddr, hello: Hello) -> Result<TcpStream, HandshakeError> {
    let mut stream = greet(address, &hello).await?;
    beat(&mut stream, hello.identity.incarnation).await;
    Ok(stream)
}

async fn beat(stream: &mut TcpStream, incarnation: u64) {
    let frame = Frame::heartbeat(&Heartbeat {
        report: Bytes::new(),
        reaches: Arc::default(),
        incarnation,
        sync_age_ms: 33,
        wall_clock_ms: 0,
    });
    let mut bytes = bytes::BytesMut::new();
    frame.put_head(&mut bytes);
    bytes.extend_from_slice(&frame.message.header);
    stream.write_all(&bytes).await.expect("written");
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    let mut bytes = [0; 4096];
    let closed = async { while matches!(stream.read(&mut bytes).await, Ok(1..)) {} };
    timeout(SOON, closed).await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incompatible_peers_are_refused_with_a_reason() {
    let (mut one, address, listener) = node_one(SOON).await;
    keep_accepting(listener, 5);
    let good = hello(2, 5, 1);
    let odd = [
        (
            Hello {
                cluster_id: Some(9),
                ..good.clone()
            },
            HandshakeRefusal::OtherCluster,
        ),
        (
            Hello {
                subject: 3,
                ..good.clone()
            },
            HandshakeRefusal::WrongBroker,
        ),
        (hello(1, 5, 1), HandshakeRefusal::OwnId),
    ];
    for (hello, reason) in odd {
        match dial(address, hello).await {
            Err(HandshakeError::RefusedByPeer(refusal)) => assert_eq!(refusal, reason),
            other => panic!("{reason:?}: {other:?}"),
        }
    }
    // A dialer of another version can read the response's magic, version and refusal code.
    let mut stream = TcpStream::connect(address).await.expect("connects");
    stream
        .write_all(b"dravpeer\x00\x03")
        .await
        .expect("written");
    stream.write_all(&[7; 300]).await.expect("written");
    let mut response = [0; 60];
    stream.read_exact(&mut response).await.expect("a response");
    assert_eq!(&response[..10], b"dravpeer\x00\x02");
    assert_eq!(
        response[56..],
        (HandshakeRefusal::UnknownVersion as u32).to_be_bytes()
    );
    assert!(one.events.try_recv().is_err(), "a peer was accepted");
    // A node without a cluster id is accepted, and so is a node of the same cluster.
    let stream = dial(
        address,
        Hello {
            cluster_id: None,
            ..good
        },
    )
    .await
    .expect("accepted");
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(2),
            incarnation: 5
        }
    );
    // A second process with the same broker id is refused while the first is alive.
    let mut elsewhere = hello(2, 6, 1);
    elsewhere.identity.replica.directory += 1;
    for (hello, reason) in [
        (hello(2, 6, 1), HandshakeRefusal::InUse),
        (elsewhere, HandshakeRefusal::Duplicate),
    ] {
        match dial(address, hello).await {
            Err(HandshakeError::RefusedByPeer(refusal)) => assert_eq!(refusal, reason),
            other => panic!("{other:?}"),
        }
    }
    drop(stream);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_are_limited_and_do_not_lock_out_peers() {
    let (mut one, address, listener) = node_one(Duration::from_secs(5)).await;
    keep_accepting(listener, 5);
    let began = Instant::now();
    let mut silent_peers = Vec::new();
    for broker in 0..40 {
        // Every second connection completes the handshake, and then sends nothing.
        let silent_peer = match broker % 2 {
            0 => greet(address, &hello(2, 9, 1)).await.expect("accepted"),
            _ => TcpStream::connect(address).await.expect("connects"),
        };
        silent_peers.push(silent_peer);
    }
    let peer = dial(address, hello(2, 5, 1)).await.expect("accepted");
    let up = PeerEvent::Up {
        peer: replica(2),
        incarnation: 5,
    };
    assert_eq!(one.next_event().await, up);
    for silent_peer in &mut silent_peers[..20] {
        assert!(is_closed(silent_peer).await);
    }
    let took = began.elapsed();
    // Only eviction closes these connections before the handshake timeout, which a loaded machine
    // can exceed.
    if std::env::var_os("DRAVE_TEST_LONG").is_some() {
        let limit = super::super::handshake::HANDSHAKE_TIMEOUT;
        assert!(took < limit, "{took:?}");
    }
    drop(peer);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dialed_peer_with_the_wrong_cluster_or_broker_id_is_rejected() {
    let (mut one, address, listener) = node_one(DEAD_AFTER).await;
    let (other_cluster, other_broker) = (Some(9), 3);
    for response in [
        Hello {
            cluster_id: other_cluster,
            ..hello(2, 5, 0)
        },
        hello(other_broker, 5, 0),
        Hello {
            version: 3,
            ..hello(2, 5, 0)
        },
    ] {
        let (mut stream, _) = listener.accept().await.expect("dialed");
        let mut hello = [0; 60];
        stream.read_exact(&mut hello).await.expect("a hello");
        stream.write_all(&response.encode()).await.expect("written");
        assert!(is_closed(&mut stream).await);
    }
    assert!(one.events.try_recv().is_err(), "a peer was accepted");
    let stream = accept(&listener, 5).await;
    let _dialed = dial(address, hello(2, 5, 1)).await.expect("accepted");
    assert!(matches!(one.next_event().await, PeerEvent::Up { .. }));
    drop(stream);
}

/// Opens a directory as soon as the last task of its former node has released it.
fn opened(path: &std::path::Path, broker: u32) -> DataDirectory {
    let since = Instant::now();
    loop {
        match DataDirectory::open_or_format(path, broker) {
            Ok(directory) => return directory,
            Err(error) => assert!(since.elapsed() < SOON, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_rejects_an_outdated_copy_of_a_known_data_directory() {
    let (ours, theirs) = (tempfile::tempdir(), tempfile::tempdir());
    let (ours, theirs) = (ours.expect("a folder"), theirs.expect("a folder"));
    let open = |path: &std::path::Path, broker| Arc::new(opened(path, broker));
    let (one, two) = (open(ours.path(), 1), open(theirs.path(), 2));
    two.start_incarnation().expect("begun");
    let identity = theirs.path().join("identity.json");
    let copy = std::fs::read(&identity).expect("an identity");
    let ((listener, at_one), (other, at_two)) = (bind().await, bind().await);
    let peers = [(1, at_one), (2, at_two)];
    let on = |directory: &Arc<DataDirectory>, broker| {
        let begun = directory.start_incarnation().expect("begun");
        TransportConfig {
            incarnation: begun.current(),
            directory: Some(directory.clone()),
            ..config(broker, &peers)
        }
    };
    let mut node = Node::start(on(&one, 1), listener).await;
    let original = Node::start(on(&two, 2), other).await;
    assert!(matches!(node.next_event().await, PeerEvent::Up { .. }));
    assert!(!*original.transport.watch_outdated().borrow());
    original.transport.shutdown().await;
    assert!(matches!(node.next_event().await, PeerEvent::Down { .. }));

    drop((original, two));
    std::fs::write(&identity, copy).expect("restored");
    let two = open(theirs.path(), 2);
    let other = TcpListener::bind(at_two).await.expect("binds again");
    let copy = Node::start(on(&two, 2), other).await;
    let mut outdated = copy.transport.watch_outdated();
    let notified = timeout(SOON, outdated.wait_for(|outdated| *outdated)).await;
    assert!(notified.expect("in time").is_ok());
    assert!(node.events.try_recv().is_err() && !node.transport.is_alive(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_known_broker_of_the_same_cluster_can_fence_a_directory() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = Arc::new(opened(folder.path(), 1));
    let (listener, address) = bind().await;
    let config = TransportConfig {
        directory: Some(directory.clone()),
        ..config(1, &[(1, address)])
    };
    let _node = Node::start(config, listener).await;
    // This generation is larger than a hello.
    let lost = (1..500).map(|id| DirectoryKey::new(id, replica(id).directory));
    let recovery = Recovery {
        lost: lost.collect(),
        ..Recovery::default()
    };
    greet(address, &hello(500, 1, 1)).await.expect("accepted");
    for (broker, cluster_id, subject, fence) in [
        (500, None, 1, None),
        (500, Some(2), 1, None),
        (500, Some(1), 3, None),
        (501, Some(1), 1, None),
        (500, Some(1), 1, Some(Fence::Lost)),
    ] {
        let hello = Hello {
            cluster_id,
            generation: HelloGeneration::Known(Generation([recovery.clone()].into())),
            ..hello(broker, 1, subject)
        };
        assert!(greet(address, &hello).await.is_err());
        assert_eq!(directory.generation().fence, fence);
        assert_eq!(directory.generation().generation, Generation::default());
    }
    assert!(greet(address, &hello(2, 1, 1)).await.is_err(), "fenced");
}

#[tokio::test]
async fn a_broker_that_exits_when_it_is_fenced_has_sent_its_response() {
    let (listener, address) = bind().await;
    let listener = listener.into_std().expect("a socket");
    let process = std::thread::spawn(move || {
        let folder = tempfile::tempdir().expect("a folder");
        let config = TransportConfig {
            directory: Some(Arc::new(opened(folder.path(), 1))),
            ..config(1, &[(1, address)])
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let listener = TcpListener::from_std(listener).expect("a listener");
            let node = Node::start(config, listener).await;
            timeout(SOON, node.transport.fenced()).await
        })
    });
    greet(address, &hello(2, 1, 1)).await.expect("accepted");
    let recovery = Recovery {
        lost: [DirectoryKey::new(1, replica(1).directory)].into(),
        ..Recovery::default()
    };
    let hello = Hello {
        generation: HelloGeneration::Known(Generation([recovery].into())),
        ..hello(2, 1, 1)
    };
    match greet(address, &hello).await {
        Err(HandshakeError::RefusedByPeer(HandshakeRefusal::Generation)) => {}
        other => panic!("{other:?}"),
    }
    assert_eq!(process.join().expect("no panic"), Ok(Fence::Lost));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_frames_close_only_their_own_connection() {
    let (one, two, peers) = pair().await;
    let address = peers[0].1;
    for garbage in [
        &b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"[..],
        &[0; 100],
        &[255; 100],
    ] {
        let mut stream = TcpStream::connect(address).await.expect("connects");
        stream.write_all(garbage).await.expect("written");
        assert!(is_closed(&mut stream).await);
    }
    let lengths = [0u32, 23, u32::MAX, (64 << 20) + 1];
    for (broker, length) in lengths.into_iter().enumerate() {
        let mut stream = dial(address, hello(10 + broker as u32, 5, 1))
            .await
            .expect("accepted");
        stream
            .write_all(&length.to_be_bytes())
            .await
            .expect("written");
        stream.write_all(&[1; 40]).await.ok();
        assert!(is_closed(&mut stream).await, "length {length}");
    }
    // A frame of a type that a dialer never sends, and a heartbeat of another process.
    let mut stream = dial(address, hello(20, 5, 1)).await.expect("accepted");
    stream
        .write_all(&[&[0, 0, 0, 24, 2][..], &[0; 23]].concat())
        .await
        .expect("written");
    assert!(is_closed(&mut stream).await);
    let mut stream = dial(address, hello(20, 5, 1)).await.expect("accepted");
    beat(&mut stream, 6).await;
    assert!(is_closed(&mut stream).await);
    let reply = two
        .transport
        .request(1, message(KIND_ECHO, 1, "fine"), SOON)
        .await;
    assert_eq!(
        reply.expect("a reply").payload,
        vec![Bytes::from_static(b"fine")]
    );
    assert!(one.transport.is_alive(2) && two.transport.is_alive(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_peer_is_down_after_the_timeout_and_its_requests_fail() {
    let (dead_after, since) = (Duration::from_secs(3), Instant::now());
    let (mut one, address, listener) = node_one(dead_after).await;
    let stream = accept(&listener, 5).await;
    let _dialed = dial(address, hello(2, 5, 1)).await.expect("accepted");
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(2),
            incarnation: 5
        }
    );
    let request = one.transport.request(2, message(KIND_ECHO, 1, "x"), SOON);
    assert_eq!(
        one.next_event().await,
        PeerEvent::Down {
            broker: 2,
            peer: Some(replica(2))
        }
    );
    let took = since.elapsed();
    assert!(took >= dead_after && took < 5 * dead_after, "{took:?}");
    assert_eq!(request.await, Err(TransportError::Lost));
    assert!(!one.transport.is_alive(2));
    drop(stream);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_process_of_a_peer_is_reported_as_a_restart() {
    let (mut one, address, listener) = node_one(Duration::from_secs(5)).await;
    let first = accept(&listener, 5).await;
    let _dialed = dial(address, hello(2, 5, 1)).await.expect("accepted");
    assert_eq!(
        one.next_event().await,
        PeerEvent::Up {
            peer: replica(2),
            incarnation: 5
        }
    );
    drop(first);
    let _second = accept(&listener, 6).await;
    // The node refuses the new process until it has processed the reply on its own connection.
    let _dialed = timeout(SOON, async {
        loop {
            match dial(address, hello(2, 6, 1)).await {
                Err(HandshakeError::RefusedByPeer(HandshakeRefusal::InUse)) => {
                    sleep(Duration::from_millis(5)).await;
                }
                dialed => break dialed.expect("accepted"),
            }
        }
    })
    .await
    .expect("the new process is accepted");
    let restarted = PeerEvent::Restarted {
        peer: replica(2),
        incarnation: 6,
    };
    assert_eq!(one.next_event().await, restarted);
    timeout(SOON, async {
        while one.transport.peers()[1].sync_age_ms != 33 {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .expect("the heartbeat is taken");
    assert_eq!(one.transport.peers()[1].incarnation, 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_queue_refuses_bulk_frames_and_control_frames_overtake_them() {
    let (mut one, address, listener) = node_one(SOON).await;
    let stream = accept(&listener, 5).await;
    let _dialed = dial(address, hello(2, 5, 1)).await.expect("accepted");
    one.next_event().await;
    connected(&one, 2).await;
    let chunk = Bytes::from(vec![1u8; 1 << 20]);
    let mut bulk = 0;
    while one
        .transport
        .notify(2, message(KIND_ECHO, bulk, chunk.clone()))
    {
        bulk += 1;
        assert!(bulk < 1000, "the queue is bounded");
    }
    assert!(bulk as usize >= (OUTBOX_BYTES_MAX >> 20) - 1);
    let refused = one
        .transport
        .request(2, message(KIND_ECHO, 0, chunk.clone()), SOON)
        .await;
    assert_eq!(refused, Err(TransportError::Full));
    for group in 5000..5003 {
        assert!(
            one.transport
                .notify(2, message(BULK_KIND_MIN - 1, group, ""))
        );
    }
    let large = message(KIND_ECHO, 0, vec![0; 8 << 20]);
    let ready = one.transport.request_bulk(2, large, None, SOON);
    let mut ready = std::pin::pin!(ready);
    assert!(
        timeout(Duration::from_millis(300), ready.as_mut())
            .await
            .is_err(),
        "the queue is still full"
    );
    let (read, _write) = stream.into_split();
    let mut reader = FrameReader::new(read);
    let mut groups = Vec::new();
    while groups.len() < bulk as usize + 3 {
        let frame = timeout(SOON, reader.next(&|| ())).await.expect("in time");
        let frame = frame.expect("a frame").expect("no EOF");
        if frame.frame_type == FrameType::Notify {
            groups.push(frame.message.group);
        }
    }
    drop(timeout(SOON, ready).await.expect("the queue has space"));
    let (control, rest): (Vec<u64>, Vec<u64>) = groups.iter().partition(|group| **group >= 5000);
    assert_eq!(control, [5000, 5001, 5002]);
    assert!(rest.is_sorted() && rest.len() == bulk as usize);
    let last = groups
        .iter()
        .rposition(|group| *group >= 5000)
        .expect("arrived");
    assert!(
        last < groups.len() / 2,
        "control frames came after {last} others"
    );
    assert!(one.transport.notify(2, message(KIND_ECHO, 0, chunk)));
}

/// The levels of a binary that runs only at level 5.
const ONLY_5: Levels = Levels { min: 5, max: 5 };

/// Starts node 2 with these levels, in a cluster at `level`. Returns both addresses, and node 1's
/// listener.
async fn node_two(levels: Levels, level: u16) -> (Node, Vec<(u32, SocketAddr)>, TcpListener) {
    let ((one, at_one), (two, at_two)) = (bind().await, bind().await);
    let peers = vec![(1, at_one), (2, at_two)];
    let config = TransportConfig {
        levels,
        ..config(2, &peers)
    };
    let two = Node::start(config, two).await;
    two.transport.set_level(level);
    (two, peers, one)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_peer_below_the_lowest_level_counts_as_older() {
    for (levels, level, is_older) in [
        (Levels { min: 1, max: 4 }, 4, true),
        (Levels { min: 1, max: 4 }, 0, true),
        (Levels { min: 1, max: 5 }, 4, true),
        (Levels { min: 1, max: 5 }, 5, false),
        (ONLY_5, 0, false),
        (Levels { min: 5, max: 6 }, 6, false),
    ] {
        let (_two, peers, listener) = node_two(levels, level).await;
        let guest = crate::Guest {
            broker: 1,
            cluster_id: Some(1),
            levels: ONLY_5,
            security: None,
        };
        let found = guest.is_older(&(2, peers[1].1.into())).await;
        assert_eq!(found, is_older, "{levels:?} at level {level}");
        if is_older {
            let config = TransportConfig {
                levels: ONLY_5,
                ..config(1, &peers)
            };
            let one = Node::start(config, listener).await;
            assert_eq!(timeout(SOON, one.transport.older_peer()).await, Ok(2));
            assert!(!one.transport.is_alive(2));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_below_its_lowest_level_gives_way_to_an_older_binary_that_dials_it() {
    let (two, peers, _silent) = node_two(ONLY_5, 0).await;
    let older = Hello {
        levels: Levels { min: 1, max: 4 },
        ..hello(1, 5, 2)
    };
    let outcome = greet(peers[1].1, &older).await;
    assert!(matches!(outcome, Err(HandshakeError::Io(_))), "{outcome:?}");
    assert_eq!(timeout(SOON, two.transport.older_peer()).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_at_its_lowest_level_refuses_an_older_binary_and_keeps_running() {
    let (two, peers, listener) = node_two(ONLY_5, 5).await;
    let config = TransportConfig {
        levels: Levels { min: 1, max: 4 },
        ..config(1, &peers)
    };
    let one = Node::start(config, listener).await;
    let rejected = timeout(SOON, async {
        while one.transport.rejected_by().is_none_or(|by| by.is_empty()) {
            sleep(Duration::from_millis(5)).await;
        }
    });
    rejected.await.expect("a refusal");
    assert!(!two.transport.is_alive(1));
    assert_eq!(*two.transport.shared.older_peer.borrow(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_gets_a_response_and_is_not_considered_alive() {
    let (one, address, listener) = node_one(SOON).await;
    let guest = crate::Guest {
        broker: 2,
        cluster_id: Some(1),
        levels: Levels { min: 1, max: 2 },
        security: None,
    };
    let one_at = (1, address.into());
    let call = || guest.call(&one_at, 7, Bytes::from_static(b"?"));
    assert_eq!(call().await.expect("a reply"), "?");
    assert_eq!(*lock(&one.recorder.seen), [7]);
    assert!(!one.transport.is_alive(2));
    assert_eq!(one.transport.replica_of(2), None);
    one.transport.set_level(2);
    assert_eq!(call().await.expect("a reply"), "?");
    let old = crate::Guest {
        levels: Levels::default(),
        ..guest.clone()
    };
    let refused = old.call(&one_at, 7, Bytes::new()).await;
    let refused = refused.expect_err("unsupported level").to_string();
    assert!(refused.contains("feature level"), "{refused}");
    one.transport.set_level(1);
    // A guest is refused while another process runs with its broker id.
    let _running = (
        accept(&listener, 5).await,
        dial(address, hello(2, 5, 1)).await,
    );
    let refused = timeout(SOON, async {
        loop {
            match call().await {
                Ok(_) => sleep(Duration::from_millis(10)).await,
                Err(error) => return error.to_string(),
            }
        }
    });
    let refused = refused.await.expect("refused");
    assert!(refused.contains("another process"), "{refused}");
    one.transport.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_connects_although_each_of_its_handshakes_is_slow() {
    let delay = super::super::handshake::HANDSHAKE_TIMEOUT * 5 / 4;
    let (one, address, listener) = node_one(SOON).await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                sleep(delay).await;
                let mut channel = Channel::Plain(stream);
                drop(respond(&mut channel, hello(2, 5, 0), |_| ready(Ok(None))).await);
                is_closed(&mut plain(channel)).await;
            });
        }
    });
    let mut channel = Channel::Plain(TcpStream::connect(address).await.expect("connects"));
    sleep(delay).await;
    let greeted = initiate(&mut channel, &hello(2, 5, 1)).await;
    greeted.expect("node 1 waits for the hello");
    let dialed = timeout(SOON, connected(&one, 2)).await;
    dialed.expect("node 1 waits for the response");
}
