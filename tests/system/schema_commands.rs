//! `drave schema`, and the schema options of `drave produce` and `drave consume`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Output;

use serde_json::{Value, json};

use crate::cluster::kafka::eventually;
use crate::cluster::registry::avro_record;
use crate::cluster::{self, Cluster};
use crate::security::{Secured, fails, run, succeeds};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"total","type":"int"}]}"#;

/// Runs a command whose arguments have no spaces.
fn drave(cluster: &Cluster, line: &str, input: &str) -> Output {
    let line = format!("{line} --bootstrap {}", cluster.bootstrap());
    let arguments: Vec<&str> = line.split(' ').collect();
    run(cluster::drave(), &arguments, input)
}

fn printed_json(cluster: &Cluster, line: &str, input: &str) -> Value {
    let printed = succeeds(&drave(cluster, &format!("{line} --output json"), input));
    serde_json::from_str(&printed).unwrap()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|it| text.contains(it)), "{text}");
}

#[test]
fn a_subject_is_registered_read_configured_and_deleted() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let json = |line: &str, input: &str| printed_json(&cluster, line, input);
    let register = "schema register a/orders-value -";
    let first = json(register, &avro_record("Order", &["a"]));
    assert_eq!(
        (&first["version"], &first["new"]),
        (&json!(1), &json!(true))
    );
    assert_eq!(json(register, &avro_record("Order", &["a"]))["new"], false);
    let second = json(register, &avro_record("Order", &["a", "b"]));
    let row = json!({
        "subject": "a/orders-value", "version": 2, "id": second["id"], "type": "AVRO",
        "deleted": false,
    });
    assert_eq!(json("schema list *orders*", ""), json!([row]));
    assert_eq!(json("schema list other", ""), json!([]));
    let by_version = json("schema get a/orders-value --subject-version 1", "");
    let by_id = format!("schema get --id {}", first["id"]);
    let by_id = succeeds(&drave(&cluster, &by_id, ""));
    assert_eq!(by_version["schema"], by_id.trim_end());
    let missing = fails(&drave(&cluster, "schema get a/orders", ""));
    assert_has(&missing, &["did you mean `a/orders-value`?", "404"]);

    for (options, value, source) in [
        ("--compatibility full", "FULL", "subject"),
        ("--reset", "BACKWARD", "global"),
    ] {
        let shown = json(&format!("schema config a/orders-value {options}"), "");
        let level = json!({ "name": "compatibilityLevel", "value": value, "source": source });
        assert!(shown.as_array().unwrap().contains(&level), "{shown}");
    }
    json("schema config --mode readonly", "");
    fails(&drave(&cluster, register, &avro_record("Order", &["c"])));
    json("schema config --mode readwrite", "");

    let deleted = || {
        let rows = json("schema list --deleted", "");
        let rows = rows.as_array().unwrap().iter();
        rows.map(|it| it["deleted"] == true).collect::<Vec<_>>()
    };
    json("schema delete a/orders-value --permanent --dry-run", "");
    assert_eq!(deleted(), [false, false]);
    json("schema delete a/orders-value --subject-version 1", "");
    assert_eq!(deleted(), [true, false]);
    let removed = json("schema delete a/orders-value --permanent", "");
    assert_eq!(removed["versions"], json!([1, 2]));
    assert!(deleted().is_empty());
}

#[test]
fn a_deletion_through_an_alias_is_refused() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let registry = cluster.registry(1);
    registry.register("orders", ORDER);
    let alias = json!({ "alias": "orders" });
    assert_eq!(registry.call("PUT", "/config/old", &alias).0, 200);
    for options in ["--yes", "--yes --permanent", "--yes --subject-version 1"] {
        let output = drave(&cluster, &format!("schema delete old {options}"), "");
        assert_has(&fails(&output), &["old is an alias", "orders"]);
    }
    assert_eq!(registry.get("/subjects/orders/versions").1, json!([1]));
}

#[test]
fn an_incompatible_change_is_explained_by_its_field_and_fails() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let first = drave(&cluster, "schema check orders-value -", ORDER);
    succeeds(&first);
    assert_has(&String::from_utf8_lossy(&first.stderr), &["no versions"]);
    let invalid = r#"{"type":"record","name":"Order"}"#;
    fails(&drave(&cluster, "schema check orders-value -", invalid));
    succeeds(&drave(&cluster, "schema register orders-value -", ORDER));
    let widened = ORDER.replace("int", "long");
    succeeds(&drave(&cluster, "schema check orders-value -", &widened));

    let changed = ORDER.replace("int", "string");
    for command in ["check", "register"] {
        let line = format!("schema {command} orders-value -");
        let output = drave(&cluster, &line, &changed);
        assert_eq!(output.status.code(), Some(1));
        let explanation = String::from_utf8_lossy(&output.stdout);
        assert_has(&explanation, &["cannot read data of version 1", "total"]);
        assert_has(&fails(&output), &["incompatible", "BACKWARD"]);
    }
    printed_json(&cluster, "schema config --compatibility FORWARD", "");
    let line = "schema check orders-value - --output json";
    let output = drave(&cluster, line, &widened);
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(!output.status.success() && printed["compatible"] == false);
    assert_eq!(printed["reasons"][0]["direction"], "forward");
    assert_has(printed["reasons"][0]["path"].as_str().unwrap(), &["total"]);
}

#[test]
fn json_lines_are_encoded_and_decoded_with_schema_files_as_editors_save_them() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let register = |subject: &str, name: &str, bytes: &[u8], options: &str| {
        let file = cluster.dir().join(name);
        fs::write(&file, bytes).unwrap();
        let line = format!("schema register {subject} {}{options}", file.display());
        printed_json(&cluster, &line, "")["id"].as_u64().unwrap()
    };
    let utf16 = format!("\u{feff}{ORDER}\r\n");
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let id = register("avro", "order.json", &utf16, "");
    let item = "\u{feff}syntax = \"proto3\";\r\nmessage Item { int32 n = 1; }\r\n";
    register("item", "item.proto", item.as_bytes(), "");
    let cart = b"syntax = \"proto3\"; import \"item.proto\"; message A {} \
                 message Cart { Item item = 1; }";
    register("cart", "cart.txt", cart, " --reference item.proto=item:1");
    register("orders-key", "key.json", br#"{"type":"integer"}"#, "");

    cluster.kafka().create("orders", 1, &[]);
    let produce = "produce orders --value-subject avro";
    let lines = "{\"total\":3}\r\n\r\n{\"total\":\"x\"}\r\n{\"total\":5}\r\n";
    let error = fails(&drave(&cluster, produce, lines));
    assert_has(&error, &["line 3", "total", "1 record written"]);
    let wire = [0, 0, 0, 0, u8::try_from(id).unwrap(), 6];
    assert_eq!(cluster.kafka().read_all("orders", 0)[0].value, wire);
    let produce = "produce orders --value-subject cart --value-message Cart \
                   --key-subject orders-key --key-separator =";
    succeeds(&drave(&cluster, produce, "7={\"item\":{\"n\":2}}\n"));
    succeeds(&drave(&cluster, "produce orders", "plain\n"));
    let consume = "consume orders --from beginning --decode --print-key --max-messages";
    let decoded = "<no key>\t{\"total\":3}\n7\t{\"item\":{\"n\":2}}\n<no key>\tplain\n";
    let printed = succeeds(&drave(&cluster, &format!("{consume} 3"), ""));
    assert_eq!(printed, decoded);

    succeeds(&drave(&cluster, "produce orders", "\0\0\0\0cunknown\n"));
    let output = drave(&cluster, &format!("{consume} 4"), "");
    assert_has(&fails(&output), &["value at offset 3 of orders-0", "404"]);
    assert!(output.stdout.ends_with(b"\0cunknown\n"));
}

#[test]
fn import_and_export_keep_ids_and_refuse_conflicts() {
    let [old, new] = [(); 2].map(|()| Cluster::start_with_registry(1, &[]));
    let (source, target) = (old.registry(1), new.registry(1));
    source.register("b", &avro_record("B", &[]));
    let id = source.register("a", ORDER);
    assert_eq!(source.call("DELETE", "/subjects/b", &Value::Null).0, 200);
    let import = format!("schema import --from {}", source.url());
    let planned = printed_json(&new, &format!("{import} --dry-run"), "");
    assert_eq!(planned["copied"], 2);
    assert_eq!(target.get("/subjects?deleted=true").1, json!([]));
    let report = printed_json(&new, &import, "");
    assert_eq!(
        (&report["copied"], &report["deleted"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(target.get("/subjects").1, json!(["a"]));
    assert_eq!(target.get("/subjects/a/versions/1").1["id"], id);

    let added = target.register("c", &avro_record("C", &[]));
    let export = format!("schema export --to {}", source.url());
    assert_eq!(printed_json(&new, &export, "")["copied"], 1);
    assert_eq!(source.get("/subjects/c/versions/1").1["id"], added);

    source.register("d", &avro_record("D", &[]));
    target.register("d", &avro_record("E", &[]));
    assert_has(&fails(&drave(&new, &import, "")), &["conflict", "of d"]);
    assert_eq!(target.get("/mode").1["mode"], "READWRITE");
}

/// Refuses one request with 401, and returns its URL and the thread that yields its headers.
fn refusing_registry() -> (String, std::thread::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serving = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let lines = BufReader::new(&socket).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let response = b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n";
        socket.write_all(response).unwrap();
        head.join("\n")
    });
    (url, serving)
}

fn registry_url(cluster: &Secured) -> String {
    let (_, port) = cluster.bootstrap.rsplit_once(':').unwrap();
    format!("https://127.0.0.1:{}", port.parse::<u16>().unwrap() + 3)
}

#[test]
fn an_import_fails_if_the_source_hides_subjects_from_its_user() {
    let source = Secured::up();
    for (subject, schema) in [("orders-value", ORDER), ("salaries-value", "\"int\"")] {
        eventually("a registration", || {
            let output = source.drave(&["schema", "register", subject, "-"], schema);
            output.status.success().then_some(())
        });
    }
    succeeds(&source.drave(&["user", "add", "alice"], "wonderland\n"));
    for resource in ["cluster", "topic:orders"] {
        succeeds(&source.drave(&["acl", "allow", "alice", "describe", resource], ""));
    }
    let target = Cluster::start_with_registry(1, &[]);
    let config = target.dir().join("source.properties");
    let text = format!(
        "basic.auth.user.info=alice:wonderland\nschema.registry.ssl.ca.location={}",
        source.file("ca.pem").display()
    );
    fs::write(&config, text).unwrap();
    let import = format!(
        "schema import --from {} --from-config {}",
        registry_url(&source),
        config.display()
    );
    for line in [format!("{import} --dry-run"), import.clone()] {
        assert_has(
            &fails(&drave(&target, &line, "")),
            &["hides subjects", "incomplete"],
        );
    }
    assert_eq!(
        target.registry(1).get("/subjects").1,
        json!(["orders-value"])
    );
    succeeds(&source.drave(&["acl", "allow", "alice", "describe", "topic:salaries"], ""));
    assert_eq!(printed_json(&target, &import, "")["copied"], 1);
}

#[test]
fn produce_and_consume_refuse_a_conversion_that_changes_the_meaning() {
    let cluster = Cluster::start_with_registry(1, &[]);
    cluster.kafka().create("events", 1, &[]);
    let register = |subject: &str, schema: &str| {
        let line = format!("schema register {subject} -");
        printed_json(&cluster, &line, schema)["id"]
            .as_u64()
            .unwrap()
    };
    let id = register("proto", "syntax = \"proto3\"; message A { bytes raw = 1; }");
    // Field 2 is not in the schema.
    let record = format!("\0\0\0\0{}\0\x10\x07", char::from(id as u8));
    succeeds(&drave(&cluster, "produce events --whole", &record));
    let error = fails(&drave(&cluster, "consume events -e --decode", ""));
    assert_has(&error, &["unknown fields"]);

    register(
        "time",
        r#"["null",{"type":"long","logicalType":"timestamp-millis"},"double"]"#,
    );
    for (subject, refused, accepted, cause) in [
        ("time", "1797530400", "1797530400000", "seconds"),
        ("proto", r#"{"raw":"abcd"}"#, r#"{"raw":"a b"}"#, "base64"),
    ] {
        let produce = format!("produce events --value-subject {subject}");
        assert_has(
            &fails(&drave(&cluster, &produce, refused)),
            &[cause, "--notation"],
        );
        succeeds(&drave(&cluster, &produce, accepted));
        succeeds(&drave(
            &cluster,
            &format!("{produce} --notation plain"),
            refused,
        ));
    }

    for (mode, is_accepted) in [("WRITE", false), ("READ", true)] {
        let rule = json!({ "name": "a", "kind": "CONDITION", "mode": mode, "type": "CEL" });
        let contract = json!({ "schema": "\"int\"", "ruleSet": { "domainRules": [rule] } });
        let path = format!("/subjects/{mode}/versions");
        assert_eq!(cluster.registry(1).call("POST", &path, &contract).0, 200);
        let output = drave(
            &cluster,
            &format!("produce events --value-subject {mode}"),
            "1",
        );
        assert_eq!(output.status.success(), is_accepted, "{output:?}");
    }
}

#[test]
fn the_connections_user_and_ca_apply_only_to_the_clusters_own_registry() {
    let cluster = Secured::up();
    let register = ["schema", "register", "orders-value", "-"];
    eventually("a registration", || {
        let output = cluster.drave(&register, ORDER);
        output.status.success().then_some(())
    });
    let listed = succeeds(&cluster.drave(&["schema", "list"], ""));
    assert_has(&listed, &["orders-value"]);

    let (url, serving) = refusing_registry();
    let error = fails(&cluster.drave(&["schema", "import", "--from", &url], ""));
    assert_has(&error, &["source", "401"]);
    assert!(!serving.join().unwrap().contains("authorization"));

    for command in [["schema", "list"], ["schema", "config"]] {
        let (url, serving) = refusing_registry();
        let output = cluster.drave(&[&command[..], &["--schema-registry", &url]].concat(), "");
        assert!(!serving.join().unwrap().contains("authorization"));
        assert_has(&fails(&output), &["401", "--schema-registry-config"]);
    }
    succeeds(&cluster.drave(
        &[
            "schema",
            "list",
            "--schema-registry",
            &registry_url(&cluster),
        ],
        "",
    ));

    let config = tempfile::NamedTempFile::new().unwrap();
    fs::write(&config, "basic.auth.user.info=a:b\n").unwrap();
    let (url, serving) = refusing_registry();
    let file = config.path().to_str().unwrap();
    fails(&cluster.drave(&["schema", "export", "--to", &url, "--to-config", file], ""));
    assert_has(&serving.join().unwrap(), &["authorization: Basic YTpi"]);
}

#[test]
fn a_cluster_without_a_registry_listener_needs_a_url() {
    let plain = Cluster::start_with(1, &[]);
    let error = fails(&drave(&plain, "schema list", ""));
    assert_has(&error, &["schema.registry.listen", "--schema-registry"]);
    let other = Cluster::start_with_registry(1, &[]);
    other.registry(1).register("orders-value", ORDER);
    let line = format!("schema list --schema-registry {}", other.registry(1).url());
    assert_has(&succeeds(&drave(&plain, &line, "")), &["orders-value"]);
}
