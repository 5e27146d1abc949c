//! Status 200 means that every valid record was written.

use serde_json::{Value, json};

use super::{Http, JSON, assert_error, start, v3_string};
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
        assert_eq!(status, 200);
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
    assert_error(response, 50003, "incomplete");
    assert_eq!([0, 1].map(|it| cluster.kafka().end("accounts", it)), [1, 0]);
}

#[test]
fn a_conditional_stream_fails_after_a_conflict_but_not_after_an_invalid_record() {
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
    for (refused, status) in [(v3_string("no key"), 200), (conflict, 500)] {
        let mut http = Http::to(&cluster, 1);
        let path = http.records_path("accounts");
        let body = json!({ "key": key }).to_string() + &refused;
        http.send(&path, JSON, body.as_bytes()).unwrap();
        assert_eq!(http.head().unwrap().0, status, "{refused}");
    }
    assert_eq!(cluster.kafka().end("accounts", 0), 2);
}

/// Uploads two records, and runs a command between them. Returns the status.
fn interrupted_upload(cluster: &Cluster, topic: &str, command: &str) -> u16 {
    let (kafka, mut http, record) = (cluster.kafka(), Http::to(cluster, 1), v3_string("a"));
    kafka.create(topic, 1, &[]);
    let (path, padding) = (http.records_path(topic), 10_000);
    let length = format!("Content-Length: {}", 2 * record.len() + padding);
    http.begin(&path, JSON, &length).unwrap();
    http.write(&record).unwrap();
    let mut sent = 0;
    std::thread::scope(|scope| {
        let change = scope.spawn(|| {
            eventually("the first record", || {
                (kafka.end(topic, 0) == 1).then_some(())
            });
            succeeds(&cluster.cli(1, command));
            let path = format!("/topics/{topic}/partitions");
            eventually("the change to apply", || {
                (Http::to(cluster, 1).get(&path).0 != 200).then_some(())
            });
        });
        // After a pause in the body, the response would begin early.
        while !change.is_finished() {
            http.write(" ").unwrap();
            sent += 1;
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    });
    http.write(&(record + &" ".repeat(padding - sent))).unwrap();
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
        assert_eq!(interrupted_upload(&cluster, topic, command), 500, "{topic}");
    }
}
