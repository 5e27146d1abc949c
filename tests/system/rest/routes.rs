//! The formats, partitions and results of the produce routes, and the metadata routes.

use std::collections::BTreeMap;
use std::thread;

use serde_json::{Value, json};

use super::{Http, JSON, assert_error, one, start, v2_type, v3_string, values};
use crate::clients::{compat, install};
use crate::cluster::Cluster;
use crate::security::{run, succeeds};

/// The records of a topic in kcat's format. A null is `NULL`.
fn consume(cluster: &Cluster, topic: &str, format: &str) -> String {
    let bootstrap = cluster.bootstrap();
    let options = ["-b", &bootstrap, "-CeqZ", "-t", topic, "-f", format];
    succeeds(&run("kcat", &options, ""))
}

#[test]
fn every_broker_writes_each_format_to_any_partition() {
    let cluster = start(3, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let spaced = r#"{"records": [{"key": "caf\u00e9", "value": {"b": 1.10, "a": [1, " "]}}]}"#;
    let response = Http::to(&cluster, 1).post("/topics/orders", &v2_type("json"), spaced);
    let offset = json!({ "partition": 0, "offset": 0, "error_code": null, "error": null });
    let body = json!({ "offsets": [offset], "key_schema_id": null, "value_schema_id": null });
    assert_eq!(response.unwrap(), (200, body));
    let headers = json!([{ "key": "h", "value": "dg==" }, { "key": "h", "value": null }]);
    let binary = json!({ "records": [{ "key": "aw", "value": "Ymlu", "headers": headers }] });
    Http::to(&cluster, 2).written("orders", "binary", &binary);
    let text = json!({ "records": [{ "value": "text" }, { "key": "k", "value": null }] });
    let response = Http::to(&cluster, 3).written("orders/partitions/0", "string", &text);
    assert_eq!(response["offsets"][1]["offset"], 3);
    assert_eq!(
        consume(&cluster, "orders", "%k|%s|%h\n"),
        "\"café\"|{\"b\":1.10,\"a\":[1,\" \"]}|\nk|bin|h=v,h=NULL\nNULL|text|\nk|NULL|\n"
    );
}

#[test]
fn a_key_goes_to_the_same_partition_as_with_the_java_producer() {
    let missing = install();
    assert!(!missing.contains_key("java"), "{missing:?}");
    let cluster = start(1, &[]);
    cluster.kafka().create("keys", 7, &[]);
    let keys: Vec<String> = (0..100)
        .map(|it| format!("{}{it}", "k".repeat(it % 9)))
        .collect();
    let lines: String = keys
        .iter()
        .map(|it| format!("{it}\t-\n\"{it}\"\t-\n"))
        .collect();
    let bootstrap = cluster.bootstrap();
    let tool = ["java-tool", "org.apache.kafka.tools.ConsoleProducer"];
    let options = ["--bootstrap-server", &bootstrap, "--topic", "keys"];
    let arguments = [
        &tool[..],
        &options,
        &["--reader-property", "parse.key=true"],
    ]
    .concat();
    succeeds(&run(compat("run"), &arguments, &lines));
    let consumed = consume(&cluster, "keys", "%k %p\n");
    let java: BTreeMap<&str, &str> = consumed
        .lines()
        .filter_map(|it| it.split_once(' '))
        .collect();
    let records: Vec<Value> = keys.iter().map(|key| json!({ "key": key })).collect();
    for (format, quote) in [("string", ""), ("json", "\"")] {
        let response =
            Http::to(&cluster, 1).written("keys", format, &json!({ "records": records }));
        for (index, key) in keys.iter().enumerate() {
            let partition = response["offsets"][index]["partition"].to_string();
            assert_eq!(partition, java[&*format!("{quote}{key}{quote}")], "{key}");
        }
    }
}

#[test]
fn an_invalid_record_fails_alone_and_an_invalid_request_writes_nothing() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    for (record, code, text) in [
        (
            json!({ "value": "?" }),
            400,
            "records[0]: value: invalid base64",
        ),
        (json!(["", "", 0, null]), 400, "expected an object"),
        (json!({ "value": 7 }), 400, "needs a JSON string"),
        (json!({ "valeu": "" }), 422, "unknown field `valeu`"),
        (json!({ "partition": 1 }), 40402, "Partition 1"),
        (json!({ "partition": -1 }), 40402, "Partition -1"),
    ] {
        let alone = json!({ "records": [record] });
        assert_error(http.produce("orders", "binary", &alone), code, text);
        let body = json!({ "records": [{}, record, {}] });
        let (status, body) = http.produce("orders", "binary", &body);
        assert_eq!(body["offsets"][1]["error_code"], code);
        assert!(body["offsets"][2]["offset"].is_i64(), "{body}");
        assert_error((status, body), 422, "only 2 of the records were written");
    }
    assert_eq!(cluster.kafka().end("orders", 0), 12);
    let empty = json!({ "records": [] });
    assert_error(http.produce("orders", "json", &empty), 422, "1 to 150000");
    assert_error(http.produce("other", "json", &one(1)), 40401, "other");
    assert_error(
        http.produce("__consumer_offsets", "json", &one(1)),
        40301,
        "only brokers",
    );
    let mut post = |path, media_type| http.post(path, media_type, "{").unwrap();
    let json = v2_type("json");
    assert_error(post("/topics/orders", &json), 400, "EOF");
    assert_error(post("/topics/orders", JSON), 415, "FORMAT");
    assert_error(
        post("/v3/clusters/x/topics/orders/records", JSON),
        404,
        "cluster id",
    );
    assert_error(post("/consumers/group", JSON), 404, "Kafka Bridge");
    assert_eq!(cluster.kafka().end("orders", 0), 12);
}

#[test]
fn concurrent_requests_share_batches_but_not_their_errors() {
    const REQUESTS: usize = 40;
    let cluster = start(1, &[]);
    let kafka = cluster.kafka();
    let configs = [("cleanup.policy", "compact"), ("max.message.bytes", "2000")];
    kafka.create("table", 1, &configs);
    let valid = json!({ "records": [{ "key": "k", "value": "v" }] });
    let large = json!({ "records": [{ "key": "k", "value": "v".repeat(2000) }] });
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                let mut http = Http::to(&cluster, 1);
                (0..REQUESTS).for_each(|_| drop(http.written("table", "string", &valid)));
            });
        }
        let mut http = Http::to(&cluster, 1);
        for invalid in [one("no key"), large].iter().cycle().take(REQUESTS) {
            let (status, body) = http.produce("table", "string", invalid);
            assert_eq!(
                (status, &body["offsets"][0]["error_code"]),
                (422, &json!(50002))
            );
        }
    });
    assert_eq!(kafka.end("table", 0), 12 * REQUESTS as i64);
    let bytes = kafka.fetch("table", 0, 0).records.unwrap().len();
    // The header of a batch has 61 bytes.
    assert!(bytes < 12 * REQUESTS * 61, "{bytes} bytes");
}

#[test]
fn the_condition_of_an_append_applies_only_to_its_own_request() {
    let cluster = start(1, &[]);
    (cluster.kafka()).create("account", 1, &[("conditional.append.enable", "true")]);
    // The value is "0".
    let headers = json!([{ "key": "drave.expected.offset", "value": "MA==" }]);
    let first = json!({ "records": [{ "value": "first", "headers": headers }] });
    let attempt = || Http::to(&cluster, 1).produce("account", "string", &first).1;
    let responses =
        thread::scope(|scope| [(); 8].map(|()| scope.spawn(attempt)).map(|it| it.join()));
    let mut codes = responses.map(|it| it.unwrap()["offsets"][0]["error_code"].as_u64());
    codes.sort_unstable();
    assert_eq!(codes[0], None);
    assert_eq!(codes[1..], [Some(50002); 7]);
    // The second entry expects the right offset, but depends on the first.
    let entry = |offset: &str| {
        let headers = json!([{ "name": "drave.expected.offset", "value": offset }]);
        json!({ "id": offset, "headers": headers })
    };
    let batch = json!({ "entries": [entry("MA=="), entry("MQ==")] }).to_string();
    let mut http = Http::to(&cluster, 1);
    let path = http.records_path("account") + ":batch";
    let (status, body) = http.post(&path, JSON, &batch).unwrap();
    assert_eq!((status, &body["successes"]), (422, &json!([])));
    assert_eq!(values(&cluster, "account"), [b"first"]);
}

#[test]
fn a_stream_reports_each_record_in_order_before_the_request_ends() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let first = json!({
        "key": { "type": "BINARY", "data": "aw==" },
        "value": { "type": "JSON", "data": { "a": "}" } },
        "headers": [{ "name": "h", "value": "dg==" }],
        "timestamp": "2021-02-05T20:14:42+01:00",
    });
    http.open_stream("orders", &first.to_string());
    let report = http.report().unwrap();
    let expected = json!({
        "error_code": 200, "cluster_id": report["cluster_id"], "topic_name": "orders",
        "partition_id": 0, "offset": 0, "timestamp": "2021-02-05T19:14:42.000Z",
        "key": { "type": "BINARY", "size": 1 }, "value": { "type": "JSON", "size": 9 },
    });
    assert_eq!(report, expected);
    let consumed = consume(&cluster, "orders", "%k %s %h %T");
    assert_eq!(consumed, r#"k {"a":"}"} h=v 1612552482000"#);

    let large = "x".repeat(500_000);
    let many: String = (0..300).map(|it| v3_string(&it.to_string())).collect();
    let rest = format!(
        r#"{{"partition_id": 9}} {{"value": nonsense}}{}{many}"#,
        v3_string(&large)
    );
    let (head, tail) = rest.split_at(rest.len() - 5);
    for chunk in [head, tail, ""] {
        http.chunk(chunk);
    }
    let reports: Vec<Value> = std::iter::from_fn(|| http.report()).collect();
    assert_eq!(reports[0]["error_code"], 40402);
    assert_eq!(reports[1]["error_code"], 400);
    let offsets: Vec<_> = reports[2..]
        .iter()
        .map(|it| it["offset"].as_i64())
        .collect();
    assert_eq!(offsets, (1..=301).map(Some).collect::<Vec<_>>());
    assert_eq!(values(&cluster, "orders")[301], b"299");

    http.open_stream("orders", &(v3_string("last") + r#"{"value": {"#));
    http.chunk("");
    assert_eq!(http.report().unwrap()["offset"], 302);
    assert_eq!(http.report().unwrap()["error_code"], 400);
    assert_eq!(http.report(), None);
}

#[test]
fn a_batch_has_a_result_for_each_id() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let path = http.records_path("orders") + ":batch";
    let entry = |id, kind| json!({ "id": id, "value": { "type": kind, "data": "?" } });
    let mut post = |entries: [Value; 2]| {
        let body = json!({ "entries": entries }).to_string();
        http.post(&path, JSON, &body).unwrap()
    };
    assert_error(
        post([entry("a", "JSON"), entry("a", "JSON")]),
        42208,
        "own id",
    );
    let (status, body) = post([entry("a", "BINARY"), entry("b", "STRING")]);
    assert_eq!(status, 422);
    let (success, failure) = (&body["successes"][0], &body["failures"][0]);
    assert_eq!(
        (&success["id"], &success["offset"]),
        (&json!("b"), &json!(0))
    );
    assert_eq!(
        (&failure["id"], &failure["error_code"]),
        (&json!("a"), &json!(400))
    );
    assert_eq!(post([entry("a", "STRING"), entry("b", "STRING")]).0, 207);
    assert_eq!(values(&cluster, "orders"), [b"?"; 3]);
}

#[test]
fn the_metadata_routes_describe_topics_offsets_and_brokers() {
    let cluster = start(3, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 2, &[("retention.ms", "123456789")]);
    let leader = kafka.wait_leader("orders", 1);
    let mut http = Http::to(&cluster, leader % 3 + 1);
    http.written("orders/partitions/1", "json", &one(1));
    assert_eq!(http.get("/topics"), (200, json!(["orders"])));
    assert_eq!(http.get("/brokers"), (200, json!({ "brokers": [1, 2, 3] })));
    let (_, topic) = http.get("/topics/orders");
    assert_eq!(topic["configs"]["retention.ms"], "123456789");
    let (_, partition) = http.get("/topics/orders/partitions/1");
    for described in [
        &topic["partitions"][1],
        &http.get("/topics/orders/partitions").1[1],
        &partition,
    ] {
        assert_eq!(described["partition"], 1);
        let replicas = described["replicas"].as_array().unwrap();
        let leading = replicas.iter().find(|it| it["leader"] == true).unwrap();
        assert_eq!(
            (replicas.len(), &leading["broker"]),
            (3, &described["leader"])
        );
    }
    let offsets = json!({ "beginning_offset": 0, "end_offset": 1 });
    assert_eq!(
        http.get("/topics/orders/partitions/1/offsets"),
        (200, offsets)
    );
    assert_error(
        http.get("/topics/orders/partitions/2/offsets"),
        40402,
        "Partition 2",
    );
    assert_error(http.get("/topics/other/partitions"), 40401, "other");
    let id = kafka.metadata(&[]).unwrap().cluster_id.unwrap();
    assert_eq!(
        http.get(&format!("/v3/clusters/{id}")).1["cluster_id"],
        id.as_str()
    );
}
