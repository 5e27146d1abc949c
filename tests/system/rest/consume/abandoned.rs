//! Consumers that close their connection while they wait for records.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{all, start};
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::rest::{Http, one};

const POLL: &str = "GET /topics/orders/records?wait=50s HTTP/1.1\r\nHost: localhost\r\n\r\n";
/// Far less than the wait of [`POLL`].
const PROMPTLY: Duration = Duration::from_secs(20);

fn start_empty() -> Cluster {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    Http::to(&cluster, 1).page("");
    cluster
}

fn poll(cluster: &Cluster) -> Http {
    let mut http = Http::to(cluster, 1);
    http.write(POLL).unwrap();
    http
}

fn wait_for_consumers(cluster: &Cluster, count: f64) {
    eventually(&format!("{count} consumers"), || {
        (cluster.node(1).metric("drave_rest_consumers") == count).then_some(())
    });
}

#[test]
fn abandoned_polls_and_streams_free_their_slots() {
    let cluster = start_empty();
    let mut kept = poll(&cluster);
    let polls = [(); 4].map(|()| poll(&cluster));
    let streams = [(); 4].map(|()| Http::to(&cluster, 1).subscribe(""));
    wait_for_consumers(&cluster, 9.0);
    // A further request neither ends the wait nor loses a byte.
    kept.write(POLL).unwrap();
    let begun = Instant::now();
    drop((polls, streams));
    wait_for_consumers(&cluster, 1.0);
    assert!(begun.elapsed() < PROMPTLY, "{:?}", begun.elapsed());
    Http::to(&cluster, 1).written("orders", "json", &one(1));
    for _ in 0..2 {
        let (_, page) = kept.response().unwrap();
        assert_eq!(all(&page["records"], "value"), json!([1]));
    }
}

#[test]
fn a_half_closed_consumer_stops_waiting_but_gets_its_response() {
    let cluster = start_empty();
    let half_close = |http: &Http| http.socket.get_ref().shutdown(Shutdown::Write).unwrap();
    let mut stream = Http::to(&cluster, 1).subscribe("");
    assert_eq!(stream.event().unwrap().data, json!([]));
    half_close(&stream);
    let begun = Instant::now();
    while !stream.event_text().is_empty() {
        assert!(begun.elapsed() < PROMPTLY, "the stream continues");
    }
    for expected in [json!([]), json!([1])] {
        let (mut http, begun) = (poll(&cluster), Instant::now());
        half_close(&http);
        let (_, page) = http.response().unwrap();
        assert_eq!(all(&page["records"], "value"), expected);
        assert!(begun.elapsed() < PROMPTLY, "{:?}", begun.elapsed());
        Http::to(&cluster, 1).written("orders", "json", &one(1));
    }
}
