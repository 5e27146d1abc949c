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
    let mut producers = Vec::new();
    for _ in 0..8 {
        producers.push(send(&server, PRODUCE, 1, 1_000_000).await);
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
