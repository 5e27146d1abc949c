//! What HTTP clients get while brokers stop and start.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use serde_json::json;

use super::faults::Stop;
use super::{Http, JSON, one, start, v2_type, v3_string, values};
use crate::cluster::kafka::eventually;
use crate::cluster::signal;

#[test]
fn restarts_and_failures_of_other_brokers_cost_a_client_nothing() {
    const WRITERS: usize = 6;
    let mut cluster = start(3, &[]);
    cluster.kafka().create("logs", WRITERS as i32, &[]);
    let (written, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let write = |mut http: Http, partition: usize| {
        for offset in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let response = http.written(&format!("logs/partitions/{partition}"), "json", &one(1));
            assert_eq!(response["offsets"][0]["offset"], offset);
            written.fetch_add(1, Ordering::Relaxed);
        }
    };
    let progress = || {
        let goal = written.load(Ordering::Relaxed) + 60;
        eventually("more records", || {
            (written.load(Ordering::Relaxed) > goal).then_some(())
        });
    };
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        for partition in 0..WRITERS {
            let http = Http::to(&cluster, 1);
            scope.spawn(move || write(http, partition));
        }
        for (id, name) in [(2, "KILL"), (3, "TERM"), (2, "TERM")] {
            progress();
            signal(name, cluster.node(id).pid());
            cluster.node_mut(id).wait();
            progress();
            cluster.node_mut(id).start();
            cluster.wait_ready();
        }
    });
}

#[test]
fn a_stopping_broker_finishes_its_requests_and_a_starting_broker_makes_them_wait() {
    let mut cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let mut stream = Http::to(&cluster, 1);
    stream.open_stream("logs", &v3_string("a"));
    let begin = |flag: &str, path: &str, media_type: &str, body: String| {
        let mut http = Http::connect(&cluster.node(1).flag(flag)).unwrap();
        let framing = format!("Content-Length: {}\r\nExpect: 100-continue", body.len());
        http.begin(path, media_type, &framing).unwrap();
        assert_eq!(http.head().unwrap().0, 100);
        (http, body)
    };
    let schema = json!({ "schema": "\"int\"" }).to_string();
    let requests = [
        begin(
            "rest-listen",
            "/topics/logs",
            &v2_type("string"),
            one("b").to_string(),
        ),
        begin(
            "schema-registry-listen",
            "/subjects/a/versions",
            JSON,
            schema,
        ),
    ];
    let address = cluster.node(1).flag("rest-listen");
    signal("TERM", cluster.node(1).pid());
    eventually("a closed listener", || Http::connect(&address).err());
    for (mut http, body) in requests {
        http.write(&body).unwrap();
        assert_eq!(http.line().unwrap(), "HTTP/1.1 200 OK");
        assert!(std::iter::from_fn(|| http.line().ok()).any(|it| it == "connection: close"));
    }
    assert_eq!(stream.report().unwrap()["offset"], 0);
    let end = "the stream ends after record 1: the broker is shutting down";
    assert_eq!(stream.report().unwrap()["message"], end);
    assert_eq!(stream.report(), None);
    assert!(cluster.node_mut(1).wait().success());

    cluster.node_mut(1).start();
    let mut http = eventually("a connection", || Http::connect(&address).ok());
    http.written("logs", "string", &one("c"));
    assert_eq!(values(&cluster, "logs"), [b"a", b"b", b"c"]);
}
