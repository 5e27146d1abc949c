//! The records of a page, and their formats.

use kafka_protocol::records::Compression;
use serde_json::{Value, json};

use super::{all, start};
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::raw_batch::{RawBatch, RawRecord};
use crate::cluster::registry::avro_record;
use crate::cluster::transactions::{Producer, Protocol};
use crate::console::ask;
use crate::recover::write;
use crate::rest::{Http, assert_error};

#[test]
fn a_read_starts_anywhere_in_a_batch_of_any_compression() {
    use Compression::{Gzip, Lz4, Snappy, Zstd};
    let cluster = start(1, &[]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[("retention.ms", "-1")]);
    for (at, compression) in (0..).zip([Compression::None, Gzip, Snappy, Lz4, Zstd]) {
        let records = [2 * at, 2 * at + 1].map(|it: i64| RawRecord::of(it.to_string()));
        let mut batch = RawBatch::of(&records).compressed(compression);
        batch.timestamp = 1000 * (at + 1);
        assert_eq!(kafka.produce("orders", 0, batch.encode()).error_code, 0);
    }
    let mut next = "from=beginning".to_owned();
    for value in 0..10 {
        let page = http.page(&format!("{next}&max_bytes=1"));
        assert_eq!(page.0, json!([value]));
        next = page.1;
    }
    assert_eq!(http.page(&format!("{next}&wait=50ms")), (json!([]), next));
    assert_eq!(
        cluster.node(1).metric("drave_rest_consumed_records_total"),
        10.0
    );
    for (from, first) in [
        ("7", 7),
        ("-1", 9),
        ("end", 10),
        ("1970-01-01T00:00:03Z", 4),
        ("1970-01-01T02:00:03+02:00", 4),
    ] {
        assert_eq!(
            http.page(&format!("from={from}")).0,
            json!(Vec::from_iter(first..10))
        );
    }
    for (query, code, text) in [
        ("from=11", 41001, "ends at 10"),
        ("from=9223372036854775807", 41001, "ends at 10"),
        ("from=soon", 400, "from"),
        ("wait=long", 400, "wait"),
        ("curser=x", 400, "curser"),
        ("cursor=", 400, "invalid cursor"),
        ("format=xml", 400, "xml"),
        ("partition=-1", 40402, "Partition -1"),
    ] {
        assert_error(http.fetch(query), code, text);
    }
    assert_error(http.get("/topics/missing/records"), 40401, "missing");
}

#[test]
fn a_record_falls_back_to_text_or_base64_and_cannot_forge_an_event() {
    let cluster = start(1, &[]);
    let mut http = Http::to(&cluster, 1);
    cluster.kafka().create("orders", 1, &[]);
    let deep = "[".repeat(200) + &"]".repeat(200);
    let values: [&[u8]; 5] = [
        b"{\"a\":\r\n\n1}",
        b"x\n\nid: 1",
        b"\xff",
        b"",
        deep.as_bytes(),
    ];
    let batch = RawBatch::of(&values.map(RawRecord::of));
    cluster.kafka().produce("orders", 0, batch.encode());
    let headers = json!([{ "key": "h", "value": "/w==" }, { "key": "h", "value": null }]);
    http.written(
        "orders",
        "string",
        &json!({ "records": [{ "key": "7", "headers": headers }] }),
    );

    let records = http.fetch("key_format=string").1["records"].take();
    let values = json!([{ "a": 1 }, "x\n\nid: 1", "/w==", "", deep, null]);
    assert_eq!(all(&records, "value"), values);
    assert_eq!(
        all(&records, "value_format"),
        json!(["json", "string", "binary", "string", "string", null])
    );
    assert_eq!(records[0]["timestamp"], batch.timestamp);
    assert_eq!(
        (&records[5]["key"], &records[5]["headers"]),
        (&json!("7"), &headers)
    );
    assert_eq!(Http::to(&cluster, 1).subscribe("").streamed(), values);
}

#[test]
fn json_that_a_strict_parser_refuses_or_reads_as_infinite_is_text() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let digits = "9".repeat(400);
    let texts = [
        "12e4567",
        r#"{"a": [0, -1E+999 ]}"#,
        &digits,
        r#"["\ud83d"]"#,
        r#"{"\ude00":1}"#,
    ];
    let values = [
        "1e308",
        "[1e-999]",
        r#"["1e999", "\ud83d\ude00", "\\ud83d"]"#,
    ];
    for text in texts.iter().chain(&values) {
        write(&cluster.kafka(), "orders", 0, text);
    }
    let parsed = values.map(|it| serde_json::from_str(it).unwrap());
    let expected = [&texts.map(|it| json!(it))[..], &parsed].concat();
    assert_eq!(Http::to(&cluster, 1).page("").0, json!(expected));
}

#[test]
fn a_number_that_a_double_would_change_is_text() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    // Each text, and its formats as a key and as a value.
    let cases = [
        ("1234567890123456789", "string", "string"),
        ("-9007199254740993", "string", "string"),
        ("0.12345678901234567891", "string", "string"),
        ("1e-999", "string", "string"),
        ("1234567890123456800", "string", "json"),
        ("12e3", "string", "json"),
        ("1.10", "string", "json"),
        ("1.0E-5", "string", "json"),
        ("9007199254740991", "json", "json"),
        ("0.30000000000000004", "json", "json"),
        ("-700", "json", "json"),
        ("0", "json", "json"),
    ];
    let records = cases.map(|it| json!({ "key": it.0, "value": it.0 }));
    http.written("orders", "string", &json!({ "records": records }));
    let records = http.fetch("").1["records"].take();
    assert_eq!(all(&records, "key_format"), json!(cases.map(|it| it.1)));
    assert_eq!(all(&records, "value_format"), json!(cases.map(|it| it.2)));
    assert_eq!(records[0]["key"], cases[0].0);
}

#[test]
fn a_compressed_record_can_be_as_large_as_max_message_bytes() {
    let cluster = start(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[("max.message.bytes", "22020096")]);
    kafka.create("default", 1, &[]);
    let batch = |mib: usize| {
        let spaces = RawRecord::of(vec![b' '; mib << 20]);
        let batch = RawBatch::of(&[spaces, RawRecord::of("next")]);
        batch.compressed(Compression::Zstd).encode()
    };
    for (topic, mib, expected) in [
        ("default", 20, code::MESSAGE_TOO_LARGE),
        ("orders", 22, code::MESSAGE_TOO_LARGE),
        ("orders", 20, code::NONE),
    ] {
        assert_eq!(kafka.produce(topic, 0, batch(mib)).error_code, expected);
    }
    assert_eq!(Http::to(&cluster, 1).page("from=1").0, json!(["next"]));
}

#[test]
fn a_read_starts_at_the_timestamp_of_a_record() {
    let cluster = start(1, &[]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[("retention.ms", "-1")]);
    for value in 0..3 {
        let mut batch = RawBatch::of(&[RawRecord::of(value.to_string())]);
        batch.timestamp = 1_700_000_000_000 + value;
        assert_eq!(kafka.produce("orders", 0, batch.encode()).error_code, 0);
    }
    let timestamp = http.fetch("").1["records"][1]["timestamp"].take();
    assert_eq!(http.page(&format!("from={timestamp}")).0, json!([1, 2]));
}

#[test]
fn redpandas_route_returns_an_array_in_the_accepted_format() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 2, &[]);
    for (partition, value) in [(0, "0"), (1, "1"), (1, "[2]")] {
        write(&cluster.kafka(), "orders", partition, value);
    }
    for (format, value) in [("json", json!([2])), ("binary", json!("WzJd"))] {
        let mut http = Http::to(&cluster, 1);
        http.headers += &format!("Accept: application/vnd.kafka.{format}.v2+json\r\n");
        let (_, records) =
            http.get("/topics/orders/partitions/1/records?offset=1&timeout=1000&max_bytes=100000");
        let fields = ["topic", "partition", "offset", "value"].map(|it| all(&records, it));
        assert_eq!(json!(fields), json!([["orders"], [1], [1], [value]]));
    }
}

#[test]
fn records_are_decoded_with_their_schemas() {
    let cluster = start(1, &[]);
    let mut http = Http::to(&cluster, 1);
    for (format, schema, value) in [
        ("avro", r#"["null","int"]"#, json!({ "int": 7 })),
        (
            "protobuf",
            r#"syntax = "proto3"; message M { int32 a = 1; }"#,
            json!({ "a": 7 }),
        ),
        ("jsonschema", r#"{"type":"object"}"#, json!({ "a": 7 })),
    ] {
        cluster.kafka().create(format, 1, &[]);
        let body = json!({ "value_schema": schema, "records": [{ "value": value }] });
        let id = http.written(format, format, &body)["value_schema_id"].take();
        let corrupt = RawRecord::of([0, 0, 0, 0, id.as_u64().unwrap() as u8, 0xff]);
        cluster
            .kafka()
            .produce(format, 0, RawBatch::of(&[corrupt]).encode());
        let records = http.get(&format!("/topics/{format}/records")).1["records"].take();
        assert_eq!(records[0]["value"], value);
        assert_eq!(records[0]["value_schema"], json!({ "id": id }));
        assert_eq!(all(&records, "value_format"), json!(["json", "binary"]));
        assert!(records[1]["value_error"].is_string());
    }
}

#[test]
fn no_reader_decodes_a_key_or_a_value_with_an_unrelated_schema() {
    /// As a Java `long`, this number looks like schema 1 with the Avro integer -865730.
    const LONG: [u8; 8] = 25_417_577_i64.to_be_bytes();
    /// The integer 3 with schema 1, which belongs to another topic.
    const FOREIGN: &[u8] = b"\0\0\0\0\x01\x06";
    /// The same with schema 2, whose subject is a record name, and with schema 3 of `orders-key`.
    const SHARED: &[u8] = b"\0\0\0\0\x02\x06";
    const OWN_KEY: &[u8] = b"\0\0\0\0\x03\x06";
    const SHARED_LONG: [u8; 8] = (25_417_577_i64 + (1 << 24)).to_be_bytes();
    let cluster = start(1, &[]);
    let address = cluster.node(1).flag("schema-registry-listen");
    let external = start(
        1,
        &[&format!("--console-schema-registry-url=http://{address}")],
    );
    for subject in ["invoices-value", "Invoice", "orders-key"] {
        let schema = avro_record(&subject.replace('-', "_"), &["a"]);
        cluster.registry(1).register(subject, &schema);
    }
    let records = [&LONG[..], &SHARED_LONG, FOREIGN, SHARED, OWN_KEY].map(|bytes| RawRecord {
        key: Some(bytes.to_vec()),
        ..RawRecord::of(bytes)
    });
    let has_schema = |it: &Value| it.to_string().replace('\\', "").contains(r#"{"a":"#);
    // The offsets of the decoded keys, and those of the decoded values.
    let decoded = |records: &Value| {
        ["key", "value"].map(|it| Vec::from_iter((0..5).filter(|at| has_schema(&records[*at][it]))))
    };
    for cluster in [&cluster, &external] {
        cluster.kafka().create("orders", 1, &[]);
        let batch = RawBatch::of(&records).encode();
        assert_eq!(cluster.kafka().produce("orders", 0, batch).error_code, 0);
        let search = "topics/orders/records?from=beginning";
        let shown = eventually("the console's records", || {
            let shown = ask(&cluster.node(1).http(), search, &[]).0["records"].take();
            shown[4].is_object().then_some(shown)
        });
        assert_eq!(decoded(&shown), [[4], [3]], "{shown}");
    }
    for query in ["", "notation=plain"] {
        let page = Http::to(&cluster, 1).fetch(query).1["records"].take();
        assert_eq!(decoded(&page), [[4], [3]], "{page}");
        assert_eq!(page[0]["key"], "AAAAAAGD12k=");
        assert_eq!(page[0]["key_error"], Value::Null);
        let reason = page[2]["value_error"].as_str().unwrap();
        assert!(reason.contains("orders-value"), "{reason}");
    }
    let consume = |part: &str| {
        let command = "consume orders --from beginning --max-messages 5 --output json --decode";
        let output = cluster.cli(1, &format!("{command}{part}"));
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let printed: Value = lines.map(Result::unwrap).collect();
        (output.status.success(), decoded(&printed))
    };
    assert_eq!(consume(""), (false, [vec![4], vec![3]]));
    assert_eq!(consume("=value"), (true, [vec![], vec![0, 1, 2, 3, 4]]));
}

#[test]
fn the_plain_notation_returns_a_decimal_as_a_number() {
    let cluster = start(1, &[]);
    let mut http = Http::to(&cluster, 1);
    cluster.kafka().create("orders", 1, &[]);
    let schema = r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#;
    let body = json!({ "value_schema": schema, "records": [{ "value": 123.45 }] });
    http.written("orders", "avro", &body);
    assert_eq!(http.page("notation=plain").0, json!([123.45]));
}

#[test]
fn only_committed_records_are_read_and_the_cursor_passes_markers() {
    let cluster = start(1, &[]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, "id", 600_000);
    // Several reads find only aborted records.
    for _ in 0..3 {
        assert_eq!(producer.produce("orders", 0, &"x".repeat(600_000)), 0);
    }
    assert_eq!(
        (producer.end(false), producer.produce("orders", 0, "open")),
        (0, 0)
    );
    write(&kafka, "orders", 0, "later");
    let cursors = ["from=beginning", "from=end"].map(|it| http.page(it));
    assert_eq!(producer.end(true), 0);
    for (values, next) in cursors {
        assert_eq!(values, json!([]));
        assert_eq!(
            http.page(&format!("{next}&wait=50s")).0,
            json!(["open", "later"])
        );
    }
    let (values, next) = http.page("from=0");
    assert_eq!(values, json!(["open", "later"]));
    assert_eq!(kafka.delete_before("orders", 7), (0, 7));
    assert_eq!(http.page(&next).0, json!([]));
}

#[test]
fn a_batch_that_cannot_be_decompressed_is_a_permanent_error() {
    const GZIP: i16 = 1;
    let cluster = start(1, &["--record-validation-enable=false"]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[("conditional.append.enable", "false")]);
    write(&kafka, "orders", 0, "valid");
    let mut batch = Batch::of(&[("k", "not gzip")]);
    batch.attributes = GZIP;
    assert_eq!(kafka.produce("orders", 0, batch.encode()).error_code, 0);
    let (values, next) = http.page("");
    assert_eq!(values, json!(["valid"]));
    assert_error(http.fetch(&next), 422, "offset 1 of orders-0");
}
