//! The console with the built-in registry: decoded records, subjects, versions and diffs.

use serde_json::{Value, json};

use crate::cluster::kafka::eventually;
use crate::cluster::registry::avro_record;
use crate::cluster::{Cluster, drave};
use crate::console::ask;
use crate::security::{Secured, run, succeeds};

/// Repeats a request until it succeeds.
fn get(http: &str, path: &str) -> Value {
    eventually(path, || {
        let (response, status) = ask(http, path, &[]);
        (status == "200").then_some(response)
    })
}

/// A line for `drave produce`: an Avro record with one integer, 3, under a schema id below 128.
fn encoded(id: u8) -> String {
    format!("\0\0\0\0{}\x06\n", char::from(id))
}

#[test]
fn only_records_with_a_registered_id_are_decoded() {
    let cluster = Cluster::start_with_registry(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let produce = ["produce", "orders", "--bootstrap", &cluster.bootstrap()];
    succeeds(&run(drave(), &produce, &(encoded(1) + &encoded(99))));
    let http = cluster.node(1).http();
    let record = |offset: u8| get(&http, &format!("topics/orders/records/0/{offset}"));
    let raw = [record(0), record(1)];
    assert!(raw.iter().all(|it| it.get("value_schema").is_none()));

    let schema = avro_record("Order", &["a"]);
    assert_eq!(cluster.registry(1).register("orders-value", &schema), 1);
    let decoded = eventually("the decoded record", || {
        Some(record(0)).filter(|it| it["value"] == r#"{"a":3}"#)
    });
    assert_eq!(decoded["value_schema"], json!({ "id": 1 }));
    assert_eq!(record(1), raw[1]);
    let search = "topics/orders/records?from=beginning&expression=value.a%3D%3D3";
    assert_eq!(get(&http, search)["records"][0]["offset"], 0);
}

#[test]
fn a_text_search_matches_the_displayed_keys_and_values() {
    let cluster = Cluster::start_with_registry(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let schema = avro_record("Order", &["a"]);
    for subject in ["orders-key", "orders-value"] {
        cluster.registry(1).register(subject, &schema);
    }
    let bootstrap = cluster.bootstrap();
    let produce = ["produce", "orders", "--bootstrap", &bootstrap];
    let subjects = "--key-subject orders-key --value-subject orders-value --key-separator =";
    let encode: Vec<&str> = produce.into_iter().chain(subjects.split(' ')).collect();
    let lines = "{\"a\":16396}={\"a\":77}\n{\"a\":77}={\"a\":16396}\n";
    succeeds(&run(drave(), &encode, lines));
    succeeds(&run(drave(), &produce, "text 16396\n\0\0\0\0\x01corrupt\n"));

    let http = cluster.node(1).http();
    // The offsets of the matches, and the number of records that could not be searched.
    let search = |filter: &str| {
        let path = format!("topics/orders/records?from=beginning&{filter}");
        let found = eventually(&path, || {
            Some(get(&http, &path)).filter(|it| it["done"] == true)
        });
        let records = found["records"].as_array().unwrap().iter();
        let offsets: Vec<&Value> = records.map(|it| &it["offset"]).collect();
        json!([offsets, found["unread"]["count"]])
    };
    assert_eq!(search("value=16396"), json!([[1, 2], 1]));
    assert_eq!(search("key=16396"), json!([[0], null]));
    assert_eq!(search("value=corrupt"), json!([[3], null]));
}

#[test]
fn subjects_are_listed_and_their_versions_are_shown_and_compared() {
    let cluster = Cluster::start_with_registry(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let (registry, http) = (cluster.registry(1), cluster.node(1).http());
    let first = registry.register("orders-value", &avro_record("Order", &["a"]));
    let second = registry.register("orders-value", &avro_record("Order", &["a", "b"]));
    let references = json!([{ "name": "Order", "subject": "orders-value", "version": 1 }]);
    let cart = r#"{"type":"record","name":"Cart","fields":[{"name":"o","type":"Order"}]}"#;
    let cart = json!({ "schema": cart, "references": references });
    assert_eq!(
        registry
            .call("POST", "/subjects/a%2Fcart/versions", &cart)
            .0,
        200
    );

    let orders = json!([
        { "subject": "orders-value", "topic": "orders", "latest": 2, "type": "AVRO" },
    ]);
    let page = json!({ "subjects": orders, "all": 2, "found": 2 });
    assert_eq!(get(&http, "subjects?per_page=1&page=1"), page);
    assert_eq!(get(&http, "subjects?per_page=1&descending=true"), page);
    assert_eq!(get(&http, "subjects?contains=DERS")["subjects"], orders);
    let of_topic = get(&http, "topics/orders/subjects");
    assert_eq!(of_topic["subjects"], json!(["orders-value"]));

    let subject = get(&http, "subjects/orders-value");
    assert_eq!(subject["compatibility"], "BACKWARD");
    let versions = json!([
        { "version": 2, "id": second, "type": "AVRO", "previous": 1 },
        { "version": 1, "id": first, "type": "AVRO", "previous": null },
    ]);
    assert_eq!(subject["versions"], versions);
    let version = get(&http, "subjects/a%2Fcart/versions/1");
    assert_eq!(version["references"], references);
    let text = version["schema"].as_str().unwrap();
    assert!(text.contains("\n  \"name\": \"Cart\""), "{text}");

    let diff = get(&http, "subjects/orders-value/diff?from=1&to=2");
    let lines = diff["lines"].as_array().unwrap();
    assert!(lines.iter().all(|it| it["change"] != "removed"), "{diff}");
    let field = (lines.iter()).find(|it| it["text"].as_str().unwrap().contains("\"b\""));
    assert_eq!(field.unwrap()["change"], "added");
    for (path, status) in [
        ("subjects/none", "404"),
        ("subjects/orders-value/versions/3", "404"),
        ("subjects/orders-value/versions/0", "400"),
        ("subjects/orders-value/diff?from=1", "400"),
        ("subjects/orders-value/diff?from=1&to=9", "404"),
        ("subjects/orders-value?page=18446744073709551615", "200"),
    ] {
        assert_eq!(ask(&http, path, &[]).1, status, "{path}");
    }
}

#[test]
fn a_user_sees_no_schema_that_only_another_user_may_read() {
    let cluster = Secured::up_with(&[]);
    succeeds(&cluster.drave(&["topic", "create", "orders", "--partitions", "1"], ""));
    let schema = avro_record("Secret", &["salary"]);
    succeeds(&cluster.drave(&["schema", "register", "secrets-value", "-"], &schema));
    let header = json!({ "__value_schema_id": "\0\0\0\0\x01" });
    let line = json!({ "value": "\x06", "headers": header }).to_string();
    succeeds(&cluster.drave(&["produce", "orders", "--input=json"], &line));
    for (user, topics) in [("alice", "topic:orders"), ("bob", "topic:*")] {
        succeeds(&cluster.drave(&["user", "add", user], "wonderland\n"));
        succeeds(&cluster.drave(&["acl", "allow", user, "read", topics], ""));
    }
    let port: u16 = (cluster.bootstrap.rsplit_once(':').unwrap().1.parse()).unwrap();
    let http = format!("https://localhost:{}", port + 2);
    let ca = cluster.file("ca.pem").display().to_string();
    let ask_as = |user: &str, path: &str| {
        let login = format!("{user}:wonderland");
        ask(&http, path, &["--cacert", &ca, "-u", &login])
    };

    // Bob reads first, so that a shared cache would already contain the schema and the subject.
    let record = "topics/orders/records/0/0";
    eventually("the record and the subject for bob", || {
        let is_decoded = ask_as("bob", record).0["value"] == r#"{"salary":3}"#;
        (is_decoded && ask_as("bob", "subjects").0["all"] == 1).then_some(())
    });
    assert_eq!(ask_as("alice", "subjects").0["all"], 0);
    let (raw, status) = ask_as("alice", record);
    assert!(
        status == "200" && !raw.to_string().contains("salary"),
        "{raw}"
    );
    assert!(raw["value_schema"]["problem"].is_string(), "{raw}");
    for path in [
        "subjects/secrets-value",
        "subjects/secrets-value/versions/1",
        "subjects/secrets-value/diff?from=1&to=1",
        "topics/secrets/subjects",
    ] {
        assert_eq!(ask_as("alice", path).1, "403", "{path}");
        assert_eq!(ask_as("bob", path).1, "200", "{path}");
    }
}

#[test]
fn a_message_that_imports_a_library_of_options_is_decoded_with_either_registry() {
    let memory = "--memory-max-bytes=536870912";
    let cluster = Cluster::start_with_registry(1, &[memory]);
    let register = |subject: &str, text: &str, references: Value| {
        let body = json!({ "schemaType": "PROTOBUF", "schema": text, "references": references });
        let path = format!("/subjects/{subject}/versions");
        assert_eq!(cluster.registry(1).call("POST", &path, &body).0, 200);
    };
    // Like protovalidate, the library consists mostly of expressions.
    let rules = format!("option (rule) = \"{}\";", "a == b, ".repeat(8_000));
    register("rules", &rules, json!([]));
    let order = "import \"rules.proto\"; message Order { optional int32 a = 1; }";
    let references = json!([{ "name": "rules.proto", "subject": "rules", "version": 1 }]);
    register("orders-value", order, references);

    let address = cluster.node(1).flag("schema-registry-listen");
    let external = format!("--console-schema-registry-url=http://{address}");
    for cluster in [
        &cluster,
        &Cluster::start_with_registry(1, &[memory, &external]),
    ] {
        cluster.kafka().create("orders", 1, &[]);
        let produce = ["produce", "orders", "--bootstrap", &cluster.bootstrap()];
        succeeds(&run(drave(), &produce, "\0\0\0\0\x02\0\x08\x03\n"));
        let record = get(&cluster.node(1).http(), "topics/orders/records/0/0");
        assert_eq!(record["value"], r#"{"a":3}"#, "{record}");
    }
}
