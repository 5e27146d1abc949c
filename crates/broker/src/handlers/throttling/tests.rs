//! Tests of client quotas, on a server with real sockets.

use std::future::ready;

use bytes::Bytes;
use drave_auth::quotas::quota;
use drave_auth::sasl::Rule;
use drave_config::Config;
use drave_kafka_server::listener::{Access, Server};
use drave_kafka_server::{Options, bind};
use drave_metadata::state::clients::{Entity, IP, user};
use drave_protocol::header;
use drave_protocol::produce::ProduceResponse;
use imbl::OrdMap;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use kafka_protocol::protocol::Encodable;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::*;

const VERSION: i16 = 9;

/// Responds to Produce requests as if they had no partitions.
struct Accepting;

impl Dispatch for Accepting {
    fn dispatch(&self, _: &Arc<Connection>, request: Request) -> Dispatched {
        let api = drave_protocol::control::api(&request.header);
        let mut writer = header::response(api, &request.header);
        ProduceResponse::default().encode(&mut writer, request.header.api_version);
        let chunks = writer.into_chunks();
        Dispatched::Running(Box::pin(ready(Ok(Some(Response { chunks })))))
    }
}

fn quotas(entity: Entity, name: &'static str, value: f64) -> Arc<ClientQuotas> {
    let quotas = ClientQuotas::default();
    let quota = OrdMap::unit(entity, [(name, value)].into());
    quotas.set(quota, Default::default());
    Arc::new(quotas)
}

fn start(quotas: Arc<ClientQuotas>) -> Server {
    let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let handlers = Arc::new(Throttling {
        handlers: Accepting,
        quotas,
    });
    let access = Access {
        tls: None,
        login: Rule::Disabled,
        listener: Arc::default(),
    };
    let options = Options::of(&Config::default());
    Server::start(
        vec![(listener, access)],
        handlers,
        options,
        drave_base::response_budget::ResponseBudget::new(usize::MAX),
    )
    .unwrap()
}

/// A request with a body of the given size.
fn produce(bytes: usize) -> Vec<u8> {
    let request = ProduceRequest::default()
        .with_transactional_id(Some(TransactionalId("x".repeat(bytes).into())))
        .with_acks(1)
        .with_timeout_ms(9);
    let mut body = Vec::new();
    request.encode(&mut body, VERSION).unwrap();
    body.truncate(bytes);
    let mut frame = (11 + bytes as i32).to_be_bytes().to_vec();
    frame.extend((ApiKey::Produce as i16).to_be_bytes());
    frame.extend(VERSION.to_be_bytes());
    // Correlation id 7, no client id, no tagged fields.
    frame.extend([0, 0, 0, 7, 0xff, 0xff, 0]);
    frame.extend(body);
    frame
}

async fn throttle_time(client: &mut TcpStream) -> i32 {
    let bytes = client.read_i32().await.unwrap();
    let mut response = vec![0; bytes as usize];
    client.read_exact(&mut response).await.unwrap();
    let body = Bytes::from(response).slice(5..);
    let response = ProduceResponse::decode(&body, VERSION).unwrap();
    response.throttle_time_ms
}

#[tokio::test]
async fn the_throttle_time_in_a_response_matches_the_mute_duration() {
    let quotas = quotas(user("ANONYMOUS"), quota::PRODUCER, 1_000.0);
    let server = start(quotas.clone());
    let connect = || TcpStream::connect(server.address());
    let (mut client, mut other) = (connect().await.unwrap(), connect().await.unwrap());
    let begun = Instant::now();
    client.write_all(&produce(14_000)).await.unwrap();
    let responded = timeout(Duration::from_millis(3_500), throttle_time(&mut client));
    let ms = responded.await.expect("the response is not delayed");
    assert_eq!(ms, 4_000);
    other.write_all(&produce(10)).await.unwrap();
    assert!(
        throttle_time(&mut other).await > 0,
        "connections share the quota"
    );
    client.write_all(&produce(10)).await.unwrap();
    throttle_time(&mut client).await;
    // The previous request may have been read before the connection was muted, so send another.
    client.write_all(&produce(10)).await.unwrap();
    throttle_time(&mut client).await;
    assert!(begun.elapsed() >= Duration::from_millis(3_900));
    let throttled = quotas.throttled.by_user();
    assert_eq!(&*throttled[0].user, "ANONYMOUS");
    server.stop().await;
}

#[tokio::test]
async fn connections_above_the_ip_rate_quota_are_closed_after_a_delay() {
    let server = start(quotas(
        [(IP.to_owned(), None)].into(),
        quota::CONNECTION,
        0.2,
    ));
    for _ in 0..2 {
        let mut client = TcpStream::connect(server.address()).await.unwrap();
        client.write_all(&produce(10)).await.unwrap();
        assert_eq!(throttle_time(&mut client).await, 0);
    }
    let begun = Instant::now();
    let mut refused = TcpStream::connect(server.address()).await.unwrap();
    assert_eq!(refused.read(&mut [0]).await.unwrap(), 0);
    assert!(begun.elapsed() >= Duration::from_millis(900));
    server.stop().await;
}

#[tokio::test]
async fn a_raised_or_removed_quota_unmutes_the_connection() {
    let raised = OrdMap::unit(user("ANONYMOUS"), [(quota::PRODUCER, 100.0)].into());
    for changed in [raised, OrdMap::new()] {
        let quotas = quotas(user("ANONYMOUS"), quota::PRODUCER, 1.0);
        let server = start(quotas.clone());
        let mut client = TcpStream::connect(server.address()).await.unwrap();
        client.write_all(&produce(14_000)).await.unwrap();
        assert!(throttle_time(&mut client).await > 3_600_000);
        quotas.set(changed, Default::default());
        // The read of the first request may have begun before the connection was muted.
        for _ in 0..2 {
            client.write_all(&produce(10)).await.unwrap();
            let response = timeout(Duration::from_secs(30), throttle_time(&mut client));
            assert_eq!(response.await, Ok(0));
        }
        server.stop().await;
    }
}
