//! How many requests a connection reads and starts while its earlier requests wait.

use super::*;

/// Sends the requests in the background, and returns the connection's reading half.
async fn send(
    server: &Server,
    api_key: i16,
    count: i32,
    bytes: usize,
) -> impl AsyncReadExt + Unpin + use<> {
    let (read, mut write) = TcpStream::connect(server.address())
        .await
        .unwrap()
        .into_split();
    let frames = Vec::from_iter((0..count).map(|id| frame(api_key, id, &vec![7; bytes]))).concat();
    tokio::spawn(async move { write.write_all(&frames).await });
    read
}

#[tokio::test]
async fn connections_read_a_few_mib_ahead_and_one_request_once_the_budget_is_crowded() {
    let (server, echo) = start(Options {
        in_flight_bytes_max: 11 << 20,
        ..options()
    })
    .await;
    let mut clients = Vec::new();
    for expected in [5, 6, 7] {
        clients.push(send(&server, PRODUCE, 10, 1_000_000).await);
        until(|| echo.dispatched.load(Ordering::SeqCst) >= expected).await;
        assert_eq!(dispatched_when_stalled(&echo).await, expected);
    }
}

#[tokio::test]
async fn a_small_request_is_served_while_large_requests_exhaust_the_budget() {
    let options = Options {
        in_flight_bytes_max: 1 << 20,
        connections_max: 10,
        connections_per_address_max: 10,
        ..options()
    };
    let (server, _) = start(options).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(send(&server, LIST_OFFSETS, 1, 1_000_000).await);
    }
    until(|| server.budget().in_use() == options.in_flight_bytes_max).await;
    let mut client = TcpStream::connect(server.address()).await.unwrap();
    client.write_all(&frame(METADATA, 2, b"x")).await.unwrap();
    let replied = tokio::time::timeout(SOON, reply(&mut client)).await;
    assert_eq!(replied.expect("a response").0, 2);
}

#[tokio::test]
async fn offset_lookups_overlap_as_far_as_the_budget_allows_and_complete_in_order() {
    for (in_flight_bytes_max, expected) in [(100 << 20, 2_000..=2_000), (1 << 20, 2..=200)] {
        let (server, echo) = start(Options {
            in_flight_bytes_max,
            ..options()
        })
        .await;
        let mut responses = send(&server, LIST_OFFSETS, 2_000, 0).await;
        let started = dispatched_when_stalled(&echo).await;
        assert!(
            expected.contains(&started),
            "{started} requests have started"
        );
        echo.gate.add_permits(2_000);
        for id in 0..2_000 {
            assert_eq!(responses.read_i32().await.unwrap(), 4);
            assert_eq!(responses.read_i32().await.unwrap(), id);
        }
    }
}

#[tokio::test]
async fn all_connections_share_one_limit_on_early_commits() {
    let (server, echo) = start(Options {
        in_flight_bytes_max: 100 << 20,
        ..options()
    })
    .await;
    let _first = send(&server, OFFSET_COMMIT, 1_000, 0).await;
    let _second = send(&server, OFFSET_COMMIT, 1_000, 0).await;
    assert_eq!(
        dispatched_when_stalled(&echo).await,
        2 + overlap::EARLY_COMMITS_MAX
    );
}

/// The test runs without sockets, so that a busy machine cannot make a sender slow.
#[tokio::test]
async fn large_produce_requests_are_read_whole_and_leave_memory_for_small_ones() {
    let budget = budget::Budget::new(
        4 << 20,
        drave_base::response_budget::ResponseBudget::new(usize::MAX),
    );
    let read = |bytes: usize, sent: usize| {
        let (budget, request) = (budget.clone(), frame(PRODUCE, 1, &vec![7; bytes]));
        tokio::spawn(async move {
            let (mut client, socket) = tokio::io::duplex(2 << 20);
            client
                .write_all(&request[..sent.min(request.len())])
                .await
                .unwrap();
            let mut frames =
                crate::frame::FrameReader::new(socket, budget, 1 << 20, Pace::default());
            frames.next(SOON, || false).await
        })
    };
    let silent = [(); 4].map(|()| read(1_000_000, 6));
    let large = [(); 20].map(|()| read(1_000_000, usize::MAX));
    let complete = || large.iter().filter(|it| it.is_finished()).count();
    until(|| complete() >= 3).await;
    let small = tokio::time::timeout(SOON, read(1_000, usize::MAX)).await;
    assert!(small.expect("memory is left").unwrap().is_ok());
    assert_eq!(complete(), 3);
    assert!(silent.iter().all(|it| !it.is_finished()));
}
