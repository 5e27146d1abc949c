//! The limits on bodies, connections and queued records.

use std::thread;

use serde_json::json;

use super::{Http, JSON, assert_error, one, start, v2_type, v3_string};
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::cluster::ports::free_ports;

const BODY_BYTES: usize = 8 << 20;

#[test]
fn a_body_past_the_limit_is_refused_before_it_is_sent() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let (path, json) = ("/topics/orders", v2_type("json"));
    for expect in ["", "\r\nExpect: 100-continue"] {
        let mut http = Http::to(&cluster, 1);
        let framing = format!("Content-Length: {}{expect}", BODY_BYTES + 1);
        http.begin(path, &json, &framing).unwrap();
        assert_error(http.response().unwrap(), 413, "8 MiB");
    }
    let huge = "x".repeat(BODY_BYTES);
    let mut http = Http::to(&cluster, 1);
    assert_error(http.produce("orders", "json", &one(&*huge)), 413, "8 MiB");

    let mut http = Http::to(&cluster, 1);
    (http.begin(path, &json, "Transfer-Encoding: chunked")).unwrap();
    http.chunk(&one(&*huge).to_string());
    assert_error(http.response().unwrap(), 413, "8 MiB");

    let mut http = Http::to(&cluster, 1);
    let many = |count| json!({ "records": vec![json!({ "value": "x".repeat(200) }); count] });
    let too_many = json!({ "records": vec![json!({}); 150_001] });
    assert_error(http.produce("orders", "json", &too_many), 422, "150000");
    // These records exceed the topic's batch size.
    let response = http.written("orders", "json", &many(10_000));
    assert_eq!(response["offsets"][9_999]["offset"], 9_999);

    http.open_stream("orders", &v3_string("small"));
    assert_eq!(http.report().unwrap()["error_code"], 200);
    // This record never ends.
    http.chunk("{\"");
    (0..8).for_each(|_| http.chunk(&huge));
    assert_eq!(http.report().unwrap()["error_code"], 413);
    assert_eq!(http.report(), None);
}

#[test]
fn bodies_without_a_declared_size_are_charged_as_they_arrive() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let body = one("x".repeat(100_000)).to_string();
    let begin = |_| {
        let mut http = Http::to(&cluster, 1);
        (http.begin(
            "/topics/orders",
            &v2_type("json"),
            "Transfer-Encoding: chunked",
        ))
        .unwrap();
        http.chunk(&body);
        http
    };
    let uploads: Vec<Http> = (0..20).map(begin).collect();
    for mut http in uploads {
        http.chunk("");
        assert_eq!(http.response().unwrap().0, 200);
    }
}

#[test]
fn defaults_and_headers_cannot_multiply_the_size_of_a_request() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let field = json!({ "name": "a", "type": "string", "default": "x".repeat(60_000) });
    let schema = json!({ "type": "record", "name": "Order", "fields": [field] }).to_string();
    let id = cluster.registry(1).register("orders-value", &schema);
    let mut http = Http::to(&cluster, 1);
    let v2 =
        |count| json!({ "value_schema_id": id, "records": vec![json!({ "value": {} }); count] });
    http.written("orders", "avro", &v2(10));
    assert_error(
        http.produce("orders", "avro", &v2(500)),
        413,
        "fewer records",
    );
    let entry = |id: usize| json!({ "id": id.to_string(), "value": { "data": {} } });
    let batch = json!({ "entries": (0..500).map(entry).collect::<Vec<_>>() }).to_string();
    let path = http.records_path("orders") + ":batch";
    assert_error(
        http.post(&path, JSON, &batch).unwrap(),
        413,
        "fewer records",
    );
    let headers = json!({ "records": [{ "headers": vec![json!({ "key": "" }); 1_001] }] });
    assert_error(
        http.produce("orders", "json", &headers),
        422,
        "more than 1000",
    );
    assert_eq!(cluster.kafka().end("orders", 0), 10);
}

#[test]
fn a_client_that_expects_100_continue_gets_it() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let path = http.records_path("orders");
    let framing = "Transfer-Encoding: chunked\r\nExpect: 100-continue";
    http.begin(&path, JSON, framing).unwrap();
    assert_eq!(http.head().unwrap().0, 100);
    http.chunk(&v3_string("a"));
    assert_eq!(http.head().unwrap().0, 200);
    assert_eq!(http.report().unwrap()["offset"], 0);
}

#[test]
fn stalled_connections_do_not_lock_clients_out() {
    const OPEN_FILES: u32 = 512;
    let flag = format!("--rest-listen=127.0.0.1:{}", free_ports(1)[0]);
    let cluster = Cluster::start_with_open_files(1, &[&flag], OPEN_FILES);
    cluster.kafka().create("orders", 1, &[]);
    let stall = |_| {
        let mut http = Http::to(&cluster, 1);
        (http.begin("/topics/orders", &v2_type("json"), "Content-Length: 9")).unwrap();
        http
    };
    let stalled: Vec<Http> = (0..OPEN_FILES / 4).map(stall).collect();
    Http::to(&cluster, 1).written("orders", "json", &one(1));
    let open = cluster.node(1).metric("drave_rest_connections");
    assert!(open <= f64::from(OPEN_FILES / 16), "{open} connections");
    drop(stalled);
}

#[test]
fn requests_without_a_quorum_wait_within_the_memory_budget_or_are_refused_whole() {
    const BUDGET_BYTES: f64 = (32 << 20) as f64;
    let mut cluster = start(3, &["--memory-max-bytes=268435456"]);
    cluster.kafka().create("orders", 1, &[]);
    Http::to(&cluster, 1).written("orders", "json", &one(1));
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    let body = json!({ "records": vec![json!({ "value": "x".repeat(300_000) }); 3] });
    let queued = |cluster: &Cluster| cluster.node(1).metric("drave_rest_queued_bytes");
    let responses = thread::scope(|scope| {
        let clients = [(); 48].map(|()| {
            let (mut http, body) = (Http::to(&cluster, 1), &body);
            scope.spawn(move || http.produce("orders", "string", body))
        });
        eventually("a refusal", || clients.iter().find(|it| it.is_finished()));
        assert!(queued(&cluster) <= BUDGET_BYTES / 2.0);
        cluster.node_mut(2).start();
        clients.map(|it| it.join().unwrap())
    });
    let (written, refused): (Vec<_>, Vec<_>) = responses.into_iter().partition(|it| it.0 == 200);
    assert!(written.len() >= 16, "{refused:?}");
    for response in refused {
        assert_error(response, 503, "too many");
    }
    assert_eq!(
        cluster.kafka().end("orders", 0),
        1 + 3 * written.len() as i64
    );
    eventually("a free budget", || (queued(&cluster) == 0.0).then_some(()));
}
