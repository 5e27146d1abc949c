//! The console's JSON API: any broker shows the whole cluster, filtered by the user's permissions.

use std::process::Output;

use serde_json::{Value, json};

use crate::cluster::batch::now_ms;
use crate::cluster::reassignments::throttle;
use crate::cluster::{self, Cluster, kafka::eventually};
use crate::reassignments::{FILLED, fill};
use crate::security::{Secured, run, succeeds};

pub(crate) fn ask(address: &str, path: &str, more: &[&str]) -> (Value, String) {
    let url = format!("{address}/api/v1/{path}");
    let output: Output = run(
        "curl",
        &[&["-s", "-w", "\n%{http_code}", &url], more].concat(),
        "",
    );
    let response = succeeds(&output);
    let (body, status) = response.rsplit_once('\n').unwrap();
    (
        serde_json::from_str(body).unwrap_or_default(),
        status.to_owned(),
    )
}

fn records(response: &Value) -> Vec<&str> {
    let records = response["records"].as_array().unwrap().iter();
    records.map(|it| it["value"].as_str().unwrap()).collect()
}

#[test]
fn every_broker_shows_the_records_and_groups_of_the_whole_cluster() {
    let cluster = Cluster::start();
    let bootstrap = ["--bootstrap", &cluster.bootstrap()];
    let drave = |arguments: &[&str], input: &str| {
        succeeds(&run(
            cluster::drave(),
            &[arguments, &bootstrap].concat(),
            input,
        ))
    };
    drave(&["topic", "create", "orders", "--partitions", "6"], "");
    let lines: String = (0..500).map(|at| format!("k{at}:order {at}\n")).collect();
    drave(&["produce", "orders", "--key-separator", ":"], &lines);
    let read = ["consume", "orders", "--group", "billing/ü"];
    drave(
        &[&read[..], &["--from-beginning", "--max-messages", "500"]].concat(),
        "",
    );

    for id in 1..=3 {
        let http = cluster.node(id).http();
        // Paging returns each record once.
        let mut found = Vec::new();
        let mut path = "topics/orders/records?from=beginning&value=order&count=180".to_owned();
        loop {
            let (response, status) = ask(&http, &path, &[]);
            assert_eq!(status, "200", "{response}");
            found.extend(records(&response).into_iter().map(str::to_owned));
            if response["done"] == true {
                break;
            }
            let next = response["next"].as_str().unwrap();
            path = format!("topics/orders/records?value=order&count=180&next={next}");
        }
        found.sort();
        found.dedup();
        assert_eq!(found.len(), 500);

        let (newest, _) = ask(&http, "topics/orders/records?count=500", &[]);
        let times = newest["records"].as_array().unwrap().iter();
        let times: Vec<i64> = times.map(|it| it["timestamp"].as_i64().unwrap()).collect();
        assert!(times.len() == 500 && times.is_sorted_by(|a, b| a >= b));

        let (group, _) = ask(&http, "groups/billing%2F%C3%BC", &[]);
        assert_eq!(group["offsets"].as_array().unwrap().len(), 6, "{group}");
        let (state, _) = ask(&http, "cluster", &[]);
        assert_eq!(state["cluster"]["brokers"].as_array().unwrap().len(), 3);
    }
    let http = cluster.node(1).http();
    for (path, status) in [
        ("topics/none", "404"),
        ("groups/none", "404"),
        ("topics/orders/records?from=never", "400"),
        ("topics/orders/records?next=up,9.9", "400"),
        ("topics/orders/records/0/999999", "404"),
        ("topics?page=-1", "400"),
        ("topics/orders/records?valeu=a", "400"),
        ("brokers/9", "404"),
        ("brokers/x", "400"),
        ("none", "404"),
    ] {
        assert_eq!(ask(&http, path, &[]).1, status, "{path}");
    }
    // A foreign Origin or Host header is refused.
    for header in [
        "Origin: http://elsewhere.example",
        "Host: elsewhere.example",
    ] {
        assert_eq!(ask(&http, "cluster", &["-H", header]).1, "403", "{header}");
    }
    let metrics = cluster.node(1).metrics();
    for header in ["origin", "host"] {
        let counted = format!("drave_console_refusals_total{{header=\"{header}\"}} 1\n");
        assert!(metrics.contains(&counted), "{counted}");
    }

    // Partitions are paginated, and configs include their source.
    let (topic, _) = ask(&http, "topics/orders?sort=bytes&per_page=4", &[]);
    let sizes = topic["partitions"].as_array().unwrap().iter();
    let sizes: Vec<u64> = sizes.map(|it| it["bytes"].as_u64().unwrap()).collect();
    assert!(
        topic["all"] == 6 && sizes.len() == 4 && sizes[0] > 0 && sizes.is_sorted(),
        "{topic}"
    );
    drave(
        &[
            "topic",
            "alter",
            "orders",
            "--config",
            "retention.ms=86400000",
        ],
        "",
    );
    let configs = eventually("the setting", || {
        let (configs, _) = ask(&http, "topics/orders/configs", &[]);
        (configs["configs"][0]["source"] == "topic").then_some(configs)
    });
    let mut defaults = configs["defaults"].as_array().unwrap().iter();
    assert!(defaults.any(|it| it["name"] == "cleanup.policy" && it["value"] == "delete"));
}

#[test]
fn the_console_shows_a_user_only_the_resources_that_acls_allow() {
    let cluster = Secured::up_with(&[]);
    succeeds(&cluster.drave(&["topic", "create", "orders", "secrets"], ""));
    succeeds(&cluster.drave(&["produce", "secrets"], "hidden\n"));
    succeeds(&cluster.drave(&["produce", "orders"], "seen\n"));
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonderland\n"));
    let port: u16 = (cluster.bootstrap.rsplit_once(':').unwrap().1.parse()).unwrap();
    let ca = cluster.file("ca.pem").display().to_string();
    // The third broker forwards requests to other leaders on behalf of alice.
    let http = format!("https://localhost:{}", port + 22);
    let as_alice = |path: &str| ask(&http, path, &["--cacert", &ca, "-u", "alice:wonderland"]);
    assert_eq!(ask(&http, "topics", &["--cacert", &ca]).1, "401");
    assert_eq!(
        ask(&http, "topics", &["--cacert", &ca, "-u", "alice:x"]).1,
        "401"
    );
    assert_eq!(as_alice("topics").0["all"], 0);
    succeeds(&cluster.drave(&["acl", "allow", "alice", "read", "topic:orders"], ""));
    eventually("her topic", || {
        (as_alice("topics").0["all"] == 1).then_some(())
    });
    let (seen, _) = as_alice("topics/orders/records");
    assert_eq!(records(&seen), ["seen"]);
    let (hidden, status) = as_alice("topics/secrets/records");
    assert!(status != "200" && hidden["records"].is_null(), "{hidden}");

    // The charts omit groups that alice may not describe.
    let reset = [
        "group",
        "reset-offsets",
        "spies",
        "--topic",
        "secrets",
        "--to-earliest",
    ];
    succeeds(&cluster.drave(&reset, ""));
    succeeds(&cluster.drave(&["user", "add", "bob"], "builder\n"));
    for rule in [
        ["allow", "bob", "describe", "cluster"],
        ["allow", "bob", "describe", "topic:*"],
    ] {
        succeeds(&cluster.drave(&[&["acl"], &rule[..]].concat(), ""));
    }
    let as_bob = |path: &str| ask(&http, path, &["--cacert", &ca, "-u", "bob:builder"]).0;
    eventually("the curve", || {
        (as_bob("lag")["groups"][0]["group"] == "spies").then_some(())
    });
    assert_eq!(as_alice("lag").0["groups"], Value::Array(Vec::new()));
    assert_eq!(as_alice("groups/spies/lag").1, "403");

    // While a topic is hidden from alice, she shares no cached response with other users.
    for rule in [
        ["deny", "alice", "describe", "topic:secrets"],
        ["allow", "alice", "describe", "topic:*"],
        ["allow", "alice", "describe", "cluster"],
    ] {
        succeeds(&cluster.drave(&[&["acl"], &rule[..]].concat(), ""));
    }
    eventually("alice's permissions", || {
        (as_alice("history").1 == "200").then_some(())
    });
    for _ in 0..5 {
        assert_eq!(as_bob("topics?contains=secrets")["found"], 1);
        assert_eq!(as_alice("topics?contains=secrets").0["found"], 0);
        assert_eq!(as_bob("cluster")["user"], "User:bob");
    }
}

#[test]
fn the_console_performs_only_enabled_actions_as_the_requesting_user() {
    let cluster =
        Secured::up_with(&["DRAVE_CONSOLE_ALLOW=topics,produce,configs,offsets,reassignments"]);
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonderland\n"));
    let port: u16 = (cluster.bootstrap.rsplit_once(':').unwrap().1.parse()).unwrap();
    let ca = cluster.file("ca.pem").display().to_string();
    let http = format!("https://localhost:{}", port + 22);
    let send = |method: &str, path: &str, body: &str, more: &[&str]| {
        let json = ["-H", "content-type: application/json"];
        let login = [
            "--cacert",
            &ca,
            "-u",
            "alice:wonderland",
            "-X",
            method,
            "-d",
            body,
        ];
        ask(&http, path, &[&login[..], &json, more].concat())
    };
    let change = |method: &str, path: &str, body: &str| send(method, path, body, &[]);
    let made = r#"{"name":"acme.orders","partitions":3,"configs":{"retention.ms":"3600000"}}"#;
    let (refused, status) = change("POST", "topics", made);
    assert_eq!(status, "403", "{refused}");
    for right in [
        [
            "create,describe,describe-configs,alter,alter-configs,write,read,delete",
            "topic:acme.*",
        ],
        ["read,describe", "group:acme.*"],
    ] {
        succeeds(&cluster.drave(&["acl", "allow", "alice", right[0], right[1]], ""));
    }
    let created = || (change("POST", "topics", made).1 == "200").then_some(());
    eventually("her topic", created);
    assert_eq!(change("POST", "topics", made).1, "409");
    let (written, _) = change(
        "POST",
        "topics/acme.orders/records",
        r#"{"partition":1,"key":"k","value":"v"}"#,
    );
    assert_eq!(
        (&written["partition"], &written["offset"]),
        (&1.into(), &0.into()),
        "{written}"
    );
    assert_eq!(
        change(
            "PATCH",
            "topics/acme.orders",
            r#"{"partitions":4,"configs":{"retention.ms":null}}"#
        )
        .1,
        "200"
    );
    let (described, _) = change("GET", "topics/acme.orders", "");
    assert_eq!(described["partitions"].as_array().unwrap().len(), 4);
    assert!(
        described["configs"].as_object().unwrap().is_empty(),
        "{described}"
    );

    let group = |body: &str| change("POST", "groups/acme.billing/offsets", body);
    let (reset, status) = group(r#"{"topic":"acme.orders","to":"end"}"#);
    assert_eq!(status, "200", "{reset}");
    let of_1 = &reset["offsets"].as_array().unwrap()[1];
    assert_eq!((&of_1["partition"], &of_1["after"]), (&1.into(), &1.into()));

    for (method, path, body, status) in [
        (
            "PATCH",
            "topics/acme.orders",
            r#"{"partitions":2,"configs":{"retention.ms":"5"}}"#,
            "400",
        ),
        (
            "PATCH",
            "topics/acme.orders",
            r#"{"configs":{"retention.ms":"long"}}"#,
            "400",
        ),
        ("PATCH", "topics/acme.orders", r#"{"partition":9}"#, "422"),
        (
            "PATCH",
            "brokers",
            r#"{"configs":{"log.cleaner.threads":"2"}}"#,
            "403",
        ),
        ("POST", "topics", r#"{"name":"others"}"#, "403"),
        (
            "POST",
            "groups/acme.billing/offsets",
            r#"{"to":"soon"}"#,
            "400",
        ),
        ("DELETE", "topics/acme.none", "", "404"),
    ] {
        let (response, found) = change(method, path, body);
        assert_eq!(found, status, "{method} {path} {body}: {response}");
    }
    let (described, _) = change("GET", "topics/acme.orders", "");
    assert!(
        !described.to_string().contains("\"5\""),
        "half of a change was made: {described}"
    );
    // A cross-site form cannot send JSON, and reveals its origin.
    let form = ["-H", "content-type: text/plain"];
    let plain = ["--cacert", &*ca, "-u", "alice:wonderland", "-d", made];
    assert_eq!(ask(&http, "topics", &[&plain[..], &form].concat()).1, "415");
    let foreign = ["-H", "Origin: https://elsewhere.example"];
    assert_eq!(send("DELETE", "topics/acme.orders", "", &foreign).1, "403");
    assert_eq!(change("DELETE", "topics/acme.orders", "").1, "200");
    let audit = [
        "consume",
        "__audit",
        "--from",
        "beginning",
        "--timeout-ms",
        "5000",
    ];
    let audit = succeeds(&cluster.drave(&audit, ""));
    let is_hers = |line: &&str| line.contains("DeleteTopics") && line.contains("User:alice");
    assert!(audit.lines().any(|line| is_hers(&line)), "{audit}");
    let login = |line: &&str| line.contains("HTTP Basic") && line.contains("\"login\"");
    assert!(audit.lines().any(|line| login(&line)), "{audit}");
}

#[test]
fn the_console_is_read_only_by_default() {
    let cluster = Cluster::start_with(1, &[]);
    let http = cluster.node(1).http();
    let json = [
        "-H",
        "content-type: application/json",
        "-d",
        "{\"name\":\"x\"}",
    ];
    let (refused, status) = ask(&http, "topics", &json);
    assert_eq!(status, "403");
    assert!(
        refused["error"].as_str().unwrap().contains("console.allow"),
        "{refused}"
    );
    assert_eq!(
        ask(&http, "cluster", &[]).0["allows"],
        serde_json::json!([])
    );
}

#[test]
fn a_search_returns_newest_first_and_handles_offline_and_new_partitions() {
    let mut cluster = Cluster::start();
    let bootstrap = cluster.bootstrap();
    let drave = |arguments: &str, input: &str| {
        let arguments: Vec<&str> =
            (arguments.split(' ').chain(["--bootstrap", &bootstrap])).collect();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    let write = |records: &[(i32, i64, &str)]| {
        let line = |(partition, second, value): &(i32, i64, &str)| {
            let timestamp = now_ms() - 60_000 + second * 1_000;
            format!(
                "{}\n",
                json!({ "partition": partition, "timestamp": timestamp, "value": value })
            )
        };
        drave(
            "produce t --input json",
            &records.iter().map(line).collect::<String>(),
        );
    };
    drave("topic create t --partitions 3 --replication-factor 1", "");
    let mut all = vec![(0, 1, "old hit"), (1, 20, "new hit")];
    all.extend([(1, 40, "other"); 500]);
    write(&all);
    let dead = cluster.kafka().leaders("t").unwrap()[&2];
    let http = cluster.node(dead % 3 + 1).http();
    let (found, _) = ask(&http, "topics/t/records?value=hit&count=1", &[]);
    assert_eq!(records(&found), ["new hit"]);

    let (tail, _) = ask(&http, "topics/t/records?from=end", &[]);
    drave("topic alter t --partitions 4", "");
    write(&[(3, 50, "in a new one")]);
    let path = format!("topics/t/records?next={}", tail["next"].as_str().unwrap());
    eventually("the record", || {
        let (found, status) = ask(&http, &path, &[]);
        (status == "200" && records(&found) == ["in a new one"]).then_some(())
    });

    cluster.node_mut(dead).kill();
    let found = eventually("the other partitions", || {
        let (found, _) = ask(&http, "topics/t/records?value=hit", &[]);
        (found["unavailable"][0] == 2).then_some(found)
    });
    assert_eq!(records(&found), ["new hit", "old hit"]);
    for (path, status) in [
        ("?partition=0", "200"),
        ("?partition=2", "503"),
        ("/2/0", "503"),
        ("?partition=9", "404"),
    ] {
        assert_eq!(
            ask(&http, &format!("topics/t/records{path}"), &[]).1,
            status,
            "{path}"
        );
    }
}

#[test]
fn a_reassignment_reports_its_copied_bytes() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    assert_eq!(kafka.try_create(FILLED, 1, 1, &[]).0, 0);
    kafka.wait_leaders(FILLED, 1);
    fill(&kafka, 0, 40);
    throttle(&kafka, FILLED, 500_000);
    let to = (kafka.leaders(FILLED).unwrap()[&0] % 3 + 1).to_string();
    let begin = [
        "topic",
        "reassign",
        FILLED,
        "--no-wait",
        "--replicas",
        &to,
        "--bootstrap",
        &cluster.bootstrap(),
    ];
    succeeds(&run(cluster::drave(), &begin, ""));
    eventually("a part of it", || {
        let (moves, _) = ask(&cluster.node(1).http(), "moves", &[]);
        let bytes = |field: &str| moves["moving"][FILLED][0][field].as_u64();
        (1..bytes("total_bytes")?)
            .contains(&bytes("copied_bytes")?)
            .then_some(())
    });
}
