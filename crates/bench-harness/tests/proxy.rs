//! Tests of the proxy, with a mock broker that responds to each frame and counts the requests that
//! take effect.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_bench::proxy::{Affected, Proxy, RequestFaults};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
const END_TXN: i16 = 26;
const TIMEOUT: Duration = Duration::from_secs(30);

/// How often each request took effect, by correlation id.
type Effects = Arc<Mutex<BTreeMap<i32, u32>>>;

/// Responds to each request with its correlation id.
async fn respond(mut client: TcpStream, effects: Effects) -> io::Result<()> {
    loop {
        let mut frame = vec![0; client.read_u32().await? as usize];
        client.read_exact(&mut frame).await?;
        let id = i32::from_be_bytes([frame[4], frame[5], frame[6], frame[7]]);
        *effects.lock().expect("no panic").entry(id).or_default() += 1;
        client.write_all(&4u32.to_be_bytes()).await?;
        client.write_all(&id.to_be_bytes()).await?;
    }
}

async fn start(faults: RequestFaults) -> (Proxy, Effects) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let broker = listener.local_addr().expect("an address").to_string();
    let effects = Effects::default();
    let counted = effects.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(respond(client, counted.clone()));
        }
    });
    let proxy = Proxy::start(broker, 1).await.expect("a port");
    proxy.set(faults);
    (proxy, effects)
}

/// Sends a request and returns the correlation id of the response.
async fn call(client: &mut TcpStream, api_key: i16, id: i32) -> io::Result<i32> {
    let mut frame = 8u32.to_be_bytes().to_vec();
    frame.extend(api_key.to_be_bytes());
    frame.extend([0, 9]);
    frame.extend(id.to_be_bytes());
    client.write_all(&frame).await?;
    let answered = async {
        assert_eq!(client.read_u32().await?, 4);
        client.read_i32().await
    };
    timeout(TIMEOUT, answered)
        .await
        .expect("a response or a disconnect")
}

#[tokio::test]
async fn a_request_with_a_dropped_response_takes_effect_and_can_be_retried() {
    let lost = RequestFaults {
        lost: 1.0,
        ..RequestFaults::default()
    };
    let (proxy, effects) = start(lost).await;
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    assert_eq!(
        call(&mut client, FETCH, 1).await.unwrap(),
        1,
        "not affected"
    );
    call(&mut client, END_TXN, 2)
        .await
        .expect_err("the connection ends");
    proxy.set(RequestFaults::default());
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    assert_eq!(call(&mut client, END_TXN, 2).await.unwrap(), 2);
    assert_eq!(
        *effects.lock().expect("no panic"),
        BTreeMap::from([(1, 1), (2, 2)])
    );
    let affected = Affected {
        lost: 1,
        ..Affected::default()
    };
    assert_eq!(proxy.affected(), affected);
}

#[tokio::test]
async fn a_duplicated_request_gets_one_response() {
    let twice = RequestFaults {
        twice: 1.0,
        ..RequestFaults::default()
    };
    let (proxy, effects) = start(twice).await;
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    for id in 1..=3 {
        assert_eq!(call(&mut client, PRODUCE, id).await.unwrap(), id);
    }
    assert_eq!(call(&mut client, FETCH, 4).await.unwrap(), 4);
    let expected = BTreeMap::from([(1, 2), (2, 2), (3, 2), (4, 1)]);
    assert_eq!(*effects.lock().expect("no panic"), expected);
    assert_eq!(proxy.affected().twice, 3);
}

#[tokio::test]
async fn a_delayed_request_arrives_and_stays_in_order() {
    let delayed = RequestFaults {
        delayed: 1.0,
        delay: Duration::from_millis(50),
        ..RequestFaults::default()
    };
    let (proxy, effects) = start(delayed).await;
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    for id in 1..=3 {
        assert_eq!(call(&mut client, PRODUCE, id).await.unwrap(), id);
    }
    assert_eq!(effects.lock().expect("no panic").len(), 3);
    assert_eq!(proxy.affected().delayed, 3);
}

#[tokio::test]
async fn requests_sent_before_the_client_disconnects_are_delivered() {
    let delayed = RequestFaults {
        delayed: 1.0,
        delay: Duration::from_millis(50),
        ..RequestFaults::default()
    };
    let (proxy, effects) = start(delayed).await;
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    for id in 1..=3 {
        timeout(Duration::from_millis(1), call(&mut client, END_TXN, id))
            .await
            .ok();
    }
    drop(client);
    let all = async {
        while effects.lock().expect("no panic").len() < 3 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, all).await.expect("all take effect");
}
