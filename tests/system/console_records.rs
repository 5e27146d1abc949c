//! The console's API for exporting and producing records, and for previewed offset resets.

use serde_json::{Value, json};

use crate::cluster::registry::avro_record;
use crate::cluster::{Cluster, drave};
use crate::console::ask;
use crate::security::{run, succeeds};

const ALLOW: &str = "--console-allow=produce,offsets";

fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with_registry(1, flags);
    cluster.kafka().create("orders", 1, &[]);
    cluster
}

fn command(cluster: &Cluster, line: &str, input: &str) -> String {
    let line = format!("{line} --bootstrap {}", cluster.bootstrap());
    succeeds(&run(drave(), &Vec::from_iter(line.split(' ')), input))
}

fn post(cluster: &Cluster, path: &str, body: &str) -> (Value, String) {
    let options = ["-H", "content-type: application/json", "-d", body];
    ask(&cluster.node(1).http(), path, &options)
}

#[test]
fn an_export_has_the_stored_bytes_in_offset_order_and_skips_no_record() {
    let cluster = start(&[]);
    let schema = avro_record("Order", &["a"]);
    assert_eq!(cluster.registry(1).register("orders-value", &schema), 1);
    let records = [
        json!({ "value": "\0\0\0\0\x01\x06" }),
        json!({ "key": { "base64": "/w==" }, "value": null, "headers": [["a", null], ["a", ""]] }),
        // Its escapes exceed the size of a response.
        json!({ "value": "\0".repeat(200_000) }),
        json!({ "value": "" }),
    ];
    let input = json!(records).to_string();
    command(&cluster, "produce orders --input json", &input);
    let consume = "consume orders --from beginning --max-messages 4 --output json";
    let consumed = command(&cluster, consume, "");
    let lines = Vec::from_iter(consumed.split_inclusive('\n'));

    let (http, path) = (cluster.node(1).http(), "topics/orders/export?partition=0");
    let export = |offsets: &str| {
        let url = format!("{http}/api/v1/{path}&offsets={offsets}");
        succeeds(&run("curl", &["-sS", "--fail", &url], ""))
    };
    assert_eq!(export("3,2,1,0"), lines[..3].concat());
    assert_eq!(export("3,1,9"), [lines[1], lines[3]].concat());
    for (offsets, status) in [("4", "404"), ("-1,0", "404"), ("", "400"), ("1,x", "400")] {
        let (response, found) = ask(&http, &format!("{path}&offsets={offsets}"), &[]);
        assert_eq!(found, status, "{offsets}: {response}");
    }
}

#[test]
fn a_produced_record_is_encoded_with_either_registry_or_refused() {
    let built_in = start(&[ALLOW]);
    let schema = avro_record("Order", &["a"]);
    assert_eq!(built_in.registry(1).register("order", &schema), 1);
    let rule =
        json!({ "name": "pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT" });
    let secret = json!({ "schema": schema, "ruleSet": { "domainRules": [rule] } });
    let path = "/subjects/secret/versions";
    assert_eq!(built_in.registry(1).call("POST", path, &secret).0, 200);
    let address = built_in.node(1).flag("schema-registry-listen");
    let url = format!("--console-schema-registry-url=http://{address}");
    let external = start(&[ALLOW, &url]);
    let order = r#"{"key":"k","value":"{\"a\":3}"}"#;
    let tombstone = r#"{"key":"{\"a\":1}","value":null}"#;
    let with_id = r#"{"value":"{\"a\":3}","headers":{"__value_schema_id":"x"}}"#;
    for cluster in [&built_in, &external] {
        for (query, body, status) in [
            ("value_subject=order", r#"{"value":"text"}"#, "400"),
            ("value_subject=order", with_id, "400"),
            ("value_subject=secret", order, "400"),
            ("value_subject=none", order, "404"),
            ("subject=order", order, "400"),
            ("value_subject=order", order, "200"),
            ("key_subject=order&value_subject=order", tombstone, "200"),
        ] {
            let (response, found) = post(cluster, &format!("topics/orders/records?{query}"), body);
            assert_eq!(found, status, "{query} {body}: {response}");
        }
        let stored = |offset: u8| {
            let path = format!("topics/orders/export?partition=0&offsets={offset}");
            let (line, _) = ask(&cluster.node(1).http(), &path, &[]);
            json!([line["key"], line["value"]])
        };
        assert_eq!(stored(0), json!(["k", "\0\0\0\0\x01\x06"]));
        assert_eq!(stored(1), json!(["\0\0\0\0\x01\x02", null]));
    }
}

#[test]
fn a_reset_commits_the_previewed_offsets_although_the_log_has_grown() {
    let cluster = start(&[ALLOW]);
    let reset = |body: &str| post(&cluster, "groups/billing/offsets", body);
    command(&cluster, "produce orders", "a\nb\n");
    let (preview, _) = reset(r#"{"topic":"orders:0","to":"end","dry_run":true}"#);
    assert_eq!(preview["offsets"][0]["after"], 2, "{preview}");
    command(&cluster, "produce orders", "c\n");
    assert_eq!(reset(r#"{"offsets":{"orders":{"0":2}}}"#).0, preview);
    for body in [
        "{}",
        r#"{"offsets":{}}"#,
        r#"{"offsets":{"orders":{"7":0}}}"#,
        r#"{"offsets":{"orders":{"0":0}},"to":"end"}"#,
    ] {
        let (response, status) = reset(body);
        assert!(status.starts_with('4'), "{body}: {status} {response}");
    }
    let (group, _) = ask(&cluster.node(1).http(), "groups/billing", &[]);
    assert_eq!(group["offsets"][0]["committed"], 2, "{group}");
}
