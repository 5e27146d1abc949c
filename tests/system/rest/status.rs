//! A 2xx status means that every record was written, and a 5xx status that a retry can help.

use std::io::ErrorKind;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Http, JSON, assert_error, start, v3_string, values};
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::security::succeeds;

#[test]
fn a_record_without_a_key_fails_alone_on_a_compacted_topic() {
    let cluster = start(1, &[]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    // The second case has more invalid records than one refusal names.
    for (topic, period) in [("few", 1_000), ("many", 2)] {
        kafka.create(topic, 1, &[("cleanup.policy", "compact")]);
        let keys = Vec::from_iter((0..2_000).map(|it| (it % period != 1).then_some(it)));
        let records = Vec::from_iter(keys.iter().map(|key| json!({ "key": key, "value": 0 })));
        let (status, body) = http.produce(topic, "json", &json!({ "records": records }));
        assert_eq!(status, 422);
        let mut written = 0;
        for (key, result) in keys.iter().zip(body["offsets"].as_array().unwrap()) {
            match key {
                Some(_) => assert_eq!(result["offset"], written, "{result}"),
                None => assert_eq!(result["error_code"], 50002),
            }
            written += i64::from(key.is_some());
        }
        assert_eq!(kafka.end(topic, 0), written);
    }
}

#[test]
fn a_record_that_is_too_large_costs_no_other_record_and_fails_each_route() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let large = "x".repeat(2 << 20);
    let lines = ["a", &large, "b"];
    let records = json!({ "records": lines.map(|it| json!({ "value": it })) });
    for path in ["logs", "logs/partitions/0"] {
        let response = http.produce(path, "string", &records);
        assert_error(response, 422, "only 2 of the records were written");
    }
    let path = http.records_path("logs");
    let entry = |it: &str| json!({ "id": it[..1], "value": { "type": "STRING", "data": it } });
    let batch = json!({ "entries": lines.map(entry) }).to_string();
    let response = http.post(&format!("{path}:batch"), JSON, &batch).unwrap();
    assert_error(response, 422, "max.message.bytes");
    // The second record also exceeds the limit of the listener.
    for (large, code) in [(large.clone(), 50002), ("}\"".repeat(3 << 20), 413)] {
        let stream = ["a", &large, "b"].map(v3_string).concat();
        http.send(&path, JSON, stream.as_bytes()).unwrap();
        assert_eq!(http.head().unwrap().0, 422);
        let codes = std::iter::from_fn(|| http.report()).map(|it| it["error_code"].clone());
        assert_eq!(codes.collect::<Value>(), json!([200, code, 200]));
    }
    assert_eq!(values(&cluster, "logs"), [b"a", b"b"].repeat(5));
}

#[test]
fn an_upload_that_stalls_gets_no_status_before_its_last_record() {
    let cluster = start(1, &[]);
    cluster.kafka().create("logs", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let path = http.records_path("logs");
    let [valid, invalid] = [v3_string("a"), r#"{"valeu": 1}"#.to_owned()];
    let length = format!("Content-Length: {}", valid.len() + invalid.len());
    http.begin(&path, JSON, &length).unwrap();
    http.write(&valid).unwrap();
    let socket = http.socket.get_ref().try_clone().unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(4)))
        .unwrap();
    assert_eq!(http.head().unwrap_err().kind(), ErrorKind::WouldBlock);
    socket.set_read_timeout(Some(super::READ_TIMEOUT)).unwrap();
    http.write(&invalid).unwrap();
    assert_eq!(http.head().unwrap().0, 422);
}

#[test]
fn no_record_is_written_beside_a_condition_that_fails_or_cannot_be_checked() {
    let cluster = start(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("unset", 1, &[]);
    kafka.create("enabled", 1, &[("conditional.append.enable", "true")]);
    kafka.create("disabled", 1, &[("conditional.append.enable", "false")]);
    let mut http = Http::to(&cluster, 1);
    // The value is "7".
    let headers = json!([{ "name": "drave.expected.offset", "value": "Nw==" }]);
    let body = json!({ "records": [{ "headers": headers }, {}] });
    let remedy = "does not set conditional.append.enable";
    assert_error(http.produce("unset", "json", &body), 422, remedy);
    let path = http.records_path("unset");
    let entries = json!([{ "id": "a", "headers": headers }, { "id": "b" }]);
    let batch = json!({ "entries": entries }).to_string();
    let response = http.post(&format!("{path}:batch"), JSON, &batch).unwrap();
    assert_error(response, 422, remedy);
    http.open_stream("unset", &json!({ "headers": headers }).to_string());
    assert_eq!(http.report().unwrap()["error_code"], 50002);

    let mut http = Http::to(&cluster, 1);
    let invalid = json!({ "records": [{ "headers": headers, "value": "?" }, {}] });
    assert_error(http.produce("enabled", "binary", &invalid), 400, "base64");
    assert_eq!(["unset", "enabled"].map(|it| kafka.end(it, 0)), [0, 0]);
    http.written("disabled", "json", &body);
}

#[test]
fn a_refused_conditional_batch_is_an_error_even_if_another_partition_was_written() {
    let cluster = start(1, &[]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("conditional.append.enable", "true"),
    ];
    cluster.kafka().create("accounts", 2, &configs);
    let record = |partition: i32, key: Value| json!({ "partition": partition, "key": key });
    let records = [
        record(0, json!(1)),
        record(1, json!(2)),
        record(1, Value::Null),
    ];
    let response =
        Http::to(&cluster, 1).produce("accounts", "json", &json!({ "records": records }));
    assert_error(response, 422, "only 1 of the records");
    assert_eq!([0, 1].map(|it| cluster.kafka().end("accounts", it)), [1, 0]);
}

#[test]
fn a_stream_with_a_conflict_or_an_invalid_record_has_a_status_that_is_not_retried() {
    let cluster = start(1, &[]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("conditional.append.enable", "true"),
    ];
    cluster.kafka().create("accounts", 1, &configs);
    let key = json!({ "type": "STRING", "data": "k" });
    // The value is "0".
    let headers = json!([{ "name": "drave.expected.offset", "value": "MA==" }]);
    let conflict = json!({ "key": key, "headers": headers }).to_string();
    for refused in [v3_string("no key"), conflict] {
        let mut http = Http::to(&cluster, 1);
        let path = http.records_path("accounts");
        let body = json!({ "key": key }).to_string() + &refused;
        http.send(&path, JSON, body.as_bytes()).unwrap();
        assert_eq!(http.head().unwrap().0, 422, "{refused}");
    }
    assert_eq!(cluster.kafka().end("accounts", 0), 2);
}

/// Uploads two records, and runs a command between them. Returns the status.
fn interrupted_upload(cluster: &Cluster, topic: &str, command: &str) -> u16 {
    let (kafka, mut http, record) = (cluster.kafka(), Http::to(cluster, 1), v3_string("a"));
    kafka.create(topic, 1, &[]);
    let path = http.records_path(topic);
    let length = format!("Content-Length: {}", 2 * record.len());
    http.begin(&path, JSON, &length).unwrap();
    http.write(&record).unwrap();
    eventually("the first record", || {
        (kafka.end(topic, 0) == 1).then_some(())
    });
    succeeds(&cluster.cli(1, command));
    let path = format!("/topics/{topic}/partitions");
    eventually("the change to apply", || {
        (Http::to(cluster, 1).get(&path).0 != 200).then_some(())
    });
    http.write(&record).unwrap();
    let status = http.head().unwrap().0;
    assert_eq!(http.report().unwrap()["error_code"], 200);
    assert_ne!(http.report().unwrap()["error_code"], 200);
    status
}

#[test]
fn an_upload_that_loses_its_topic_or_its_acl_has_an_error_status() {
    let cluster = start(
        1,
        &["--authorizer=on", "--allow-everyone-if-no-acl-found=true"],
    );
    for (topic, command) in [
        ("deleted", "topic delete deleted --yes"),
        ("denied", "acl deny ANONYMOUS write topic:denied"),
    ] {
        assert_eq!(interrupted_upload(&cluster, topic, command), 422, "{topic}");
    }
}
