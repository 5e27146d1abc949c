//! Requests as log shippers, scripts and HTTP libraries send them.

use std::io::Write;
use std::net::Shutdown;

use flate2::write::GzEncoder;
use serde_json::json;

use super::{Http, JSON, assert_error, one, start, v2_type, v3_string, values};

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn a_full_chunk_of_fluent_bit_is_accepted() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let line = json!({ "value": { "@timestamp": 1_769_860_800.5, "log": "short line" } });
    let chunk = json!({ "records": vec![line; 70_000] });
    Http::to(&cluster, 1).written("logs", "json", &chunk);
    assert_eq!(cluster.kafka().end("logs", 0), 70_000);
}

#[test]
fn a_byte_order_mark_a_quoted_partition_and_the_root_are_accepted() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 2, &[]);
    let mut http = Http::to(&cluster, 1);
    assert_eq!(http.get("/"), (200, json!({})));
    let body = "\u{feff}{\"records\":[{\"value\":1,\"partition\":\"1\"}]}";
    let (status, body) = http.post("/topics/logs", &v2_type("json"), body).unwrap();
    assert_eq!((status, &body["offsets"][0]["partition"]), (200, &json!(1)));
    let named = json!({ "records": [{ "partition": "first" }] });
    assert_error(http.produce("logs", "json", &named), 422, "an integer");
    http.open_stream("logs", "\u{feff}{\"partition_id\":\"1\"}");
    assert_eq!(http.report().unwrap()["offset"], 1);
}

#[test]
fn gzip_is_accepted_up_to_the_limit_of_its_expanded_size() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let send = |path: &str, media_type: &str, encoding: &str, body: &[u8]| {
        let mut http = Http::to(&cluster, 1);
        http.headers += &format!("Content-Encoding: {encoding}\r\n");
        http.send(path, media_type, body).unwrap();
        http
    };
    let post = |encoding, body: &[u8]| {
        (send("/topics/logs", &v2_type("string"), encoding, body).response()).unwrap()
    };
    let body = one("a").to_string();
    let padded = |bytes: usize| gzip(&(body.clone() + &" ".repeat(bytes - body.len())));
    assert_eq!(post("gzip", &padded(8 << 20)).0, 200);
    assert_error(post("gzip", &padded((8 << 20) + 1)), 413, "8 MiB");
    assert_error(post("gzip", &gzip(&body)[..20]), 400, "not valid gzip");
    assert_error(post("zstd", b"?"), 415, "use gzip");
    assert_error(post("identity", &gzip(&body)), 400, "Content-Encoding");
    assert_error(post("identity", b"\xff\xfe{\0"), 400, "UTF-16");
    assert_eq!(post("UTF-8", body.as_bytes()).0, 200);
    let path = Http::to(&cluster, 1).records_path("logs");
    let mut stream = send(&path, JSON, "gzip", &gzip(&v3_string("b").repeat(2)));
    assert_eq!(stream.head().unwrap().0, 200);
    assert_eq!(values(&cluster, "logs"), [b"a", b"a", b"b", b"b"]);
}

#[test]
fn a_half_closed_connection_gets_its_response() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    for offset in 0..10 {
        let (mut http, body) = (Http::to(&cluster, 1), one(1).to_string());
        (http.send("/topics/logs", &v2_type("json"), body.as_bytes())).unwrap();
        http.socket.get_ref().shutdown(Shutdown::Write).unwrap();
        assert_eq!(http.response().unwrap().1["offsets"][0]["offset"], offset);
    }
}

#[test]
fn a_client_can_send_a_long_stream_before_it_reads() {
    const RECORDS: usize = 120_000;
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let (path, body) = (
        http.records_path("logs"),
        v3_string(&"x".repeat(200)).repeat(RECORDS),
    );
    http.send(&path, JSON, body.as_bytes()).unwrap();
    assert_eq!(http.head().unwrap().0, 200);
    let offsets = std::iter::from_fn(|| http.report()).map(|it| it["offset"].as_u64());
    assert!(offsets.eq((0..RECORDS as u64).map(Some)));
}

#[test]
fn a_stream_that_writes_nothing_or_ends_early_has_an_error_status() {
    let cluster = start(1, &[]);
    (cluster.kafka()).create("table", 1, &[("cleanup.policy", "compact")]);
    let mut http = Http::to(&cluster, 1);
    let path = http.records_path("table");
    (http.send(&path, JSON, v3_string("no key").as_bytes())).unwrap();
    assert_eq!(http.head().unwrap().0, 422);
    assert_eq!(http.report().unwrap()["error_code"], 50002);
    assert_eq!(http.report(), None);
    let keyed = r#"{"key": {"type": "JSON", "data": 1}}"#;
    (http.send(&path, JSON, format!("{keyed},{keyed}").as_bytes())).unwrap();
    assert_eq!(http.head().unwrap().0, 422);
}
