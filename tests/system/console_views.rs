//! The console's API for record and member counts, a topic's groups, transactions, ACLs and users.

use serde_json::{Value, json};

use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{self, Cluster};
use crate::console::ask;
use crate::security::{Secured, run, succeeds};

/// Selects fields from each row of a list. A missing list has no rows.
fn rows(list: &Value, fields: &[&str]) -> Value {
    let select = |row: &Value| -> Value { fields.iter().map(|it| row[*it].clone()).collect() };
    list.as_array().into_iter().flatten().map(select).collect()
}

#[test]
fn a_topic_reports_its_record_count_and_the_lag_of_its_groups() {
    let cluster = Cluster::start();
    let bootstrap = ["--bootstrap", &cluster.bootstrap()];
    let drave = |arguments: &[&str], input: &str| {
        let arguments = [arguments, &bootstrap].concat();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    drave(
        &["topic", "create", "orders", "other", "--partitions", "3"],
        "",
    );
    drave(&["produce", "orders"], &"order\n".repeat(30));
    drave(&["produce", "other"], &"other\n".repeat(7));
    for (group, topic, to) in [
        ("behind/ü", "orders", "--to-earliest"),
        ("behind/ü", "other", "--to-earliest"),
        ("current", "orders", "--to-latest"),
        ("unrelated", "other", "--to-earliest"),
    ] {
        drave(&["group", "reset-offsets", group, "--topic", topic, to], "");
    }
    for id in 1..=3 {
        let http = cluster.node(id).http();
        eventually("the lag in this topic only", || {
            let (found, _) = ask(&http, "topics/orders/groups", &[]);
            let lags = rows(&found["groups"], &["group", "lag", "partitions"]);
            let expected = json!([["behind/ü", 30, 3], ["current", 0, 3]]);
            (lags == expected && found["lacks"].is_null()).then_some(())
        });
    }
    let http = cluster.node(1).http();
    let (page, _) = ask(&http, "topics/orders/groups?sort=lag&per_page=1", &[]);
    assert_eq!(rows(&page["groups"], &["group"]), json!([["current"]]));
    assert_eq!(ask(&http, "topics/none/groups", &[]).1, "404");

    // The totals cover all partitions, not only the requested page.
    let totals = |count: i64| {
        eventually("the record count", || {
            let (topic, _) = ask(&http, "topics/orders?per_page=1", &[]);
            let is_current = topic["records"] == count && topic["next_offsets_sum"] == count;
            topic["sampled_ms"].as_i64().filter(|_| is_current)
        })
    };
    let before_ms = totals(30);
    drave(&["produce", "orders"], "one more\n");
    assert!(totals(31) > before_ms);
    for id in 1..=3 {
        eventually("the record counts in the list", || {
            let (found, _) = ask(&cluster.node(id).http(), "topics?contains=er", &[]);
            let counts = rows(&found["topics"], &["name", "records"]);
            let expected = json!([["__consumer_offsets", null], ["orders", 31], ["other", 7]]);
            let others = found["all"].as_u64()? - found["internal"].as_u64()?;
            (counts == expected && others == 2).then_some(())
        });
    }

    let (acls, _) = ask(&http, "acls", &[]);
    assert!(acls["authorizer"] == "off" && acls["all"] == 0, "{acls}");
}

#[test]
fn a_listed_record_count_excludes_trimmed_records_and_is_unknown_without_a_leader() {
    let mut cluster = Cluster::start();
    let (bootstrap, http) = (cluster.bootstrap(), cluster.node(1).http());
    let drave = |command: &str, input: &str| {
        let command = format!("{command} --bootstrap {bootstrap}");
        let arguments: Vec<&str> = command.split(' ').collect();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    let wait_for = |expected: Value| {
        eventually("the record counts", || {
            let (found, _) = ask(&http, "topics?contains=counted", &[]);
            (rows(&found["topics"], &["records"]) == expected).then_some(())
        });
    };
    drave("topic create counted-a -p 1 -r 3", "");
    // Each broker has the only replica of a partition.
    drave("topic create counted-b -p 6 -r 1", "");
    drave("produce counted-a", &"order\n".repeat(10));
    drave("topic trim counted-a --before-offset 4 --yes", "");
    wait_for(json!([[6], [0]]));
    cluster.node_mut(3).kill();
    wait_for(json!([[6], [null]]));
}

#[test]
fn the_group_lists_count_members() {
    let cluster = Cluster::start();
    let bootstrap = cluster.bootstrap();
    cluster.kafka().create("orders", 1, &[]);
    for group in ["idle", "reading"] {
        let reset = format!("group reset-offsets {group} --topic orders --to-earliest");
        let arguments: Vec<&str> = reset.split(' ').chain(["-b", &bootstrap]).collect();
        succeeds(&run(cluster::drave(), &arguments, ""));
    }
    let consume = [
        "consume", "orders", "-g", "reading", "-n", "1", "-b", &bootstrap,
    ];
    std::thread::scope(|scope| {
        // The consumer is a member until it has read a record, or until its timeout.
        let consume = [&consume[..], &["--timeout-ms", "120000"]].concat();
        scope.spawn(move || succeeds(&run(cluster::drave(), &consume, "")));
        for (id, path) in [(1, "groups"), (2, "groups"), (3, "topics/orders/groups")] {
            eventually("the member counts", || {
                let (found, _) = ask(&cluster.node(id).http(), path, &[]);
                let counts = rows(&found["groups"], &["group", "members"]);
                (counts == json!([["idle", 0], ["reading", 1]])).then_some(())
            });
        }
        let produce = ["produce", "orders", "-b", &bootstrap];
        succeeds(&run(cluster::drave(), &produce, "last\n"));
    });
}

#[test]
fn open_transactions_are_listed_and_records_show_their_outcome() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let produce = ["produce", "orders", "--bootstrap", &cluster.bootstrap()];
    succeeds(&run(cluster::drave(), &produce, "plain\n"));
    let mut finished = Producer::start(&kafka, Protocol::One, "finished", 600_000);
    for (value, commit) in [("dropped", false), ("kept", true)] {
        assert_eq!(finished.produce("orders", 0, value), code::NONE);
        assert_eq!(finished.end(commit), code::NONE);
    }
    let mut open = Producer::start(&kafka, Protocol::One, "<open>", 600_000);
    assert_eq!(open.produce("orders", 0, "undecided"), code::NONE);

    let wait_for = |http: &str, transactions: Value, last_outcome: &str| {
        eventually("the open transactions", || {
            let (found, _) = ask(http, "transactions", &[]);
            let fields = ["transactional_id", "state", "topics", "partitions"];
            let is_complete = found["all"].is_number() && found["lacks"].is_null();
            (is_complete && rows(&found["transactions"], &fields) == transactions).then_some(())
        });
        let expected = json!([
            ["plain", null],
            ["dropped", "aborted"],
            ["kept", "committed"],
            ["undecided", last_outcome],
        ]);
        eventually("the outcomes", || {
            let (found, _) = ask(http, "topics/orders/records?from=beginning", &[]);
            (rows(&found["records"], &["value", "transaction"]) == expected).then_some(())
        });
    };
    for id in 1..=3 {
        let listed = json!([["<open>", "Ongoing", ["orders"], 1]]);
        wait_for(&cluster.node(id).http(), listed, "pending");
    }
    let http = cluster.node(1).http();
    let (found, _) = ask(&http, "transactions?contains=open", &[]);
    let row = &found["transactions"][0];
    assert!(row["open_seconds"].is_number(), "{found}");
    assert_eq!(row["timeout_ms"], 600_000);
    eventually("the outcome in a search and in a single record", || {
        let (newest, _) = ask(&http, "topics/orders/records?value=dropped", &[]);
        let (single, _) = ask(&http, "topics/orders/records/0/1", &[]);
        let both = [&newest["records"][0], &single];
        (both.iter().all(|it| it["transaction"] == "aborted")).then_some(())
    });

    assert_eq!(open.end(false), code::NONE);
    wait_for(&http, json!([]), "aborted");
}

#[test]
fn acls_users_and_topic_groups_are_filtered_by_the_viewers_permissions() {
    let cluster = Secured::up();
    let drave = |command: &str, input: &str| {
        let arguments: Vec<&str> = command.split(' ').collect();
        succeeds(&cluster.drave(&arguments, input))
    };
    for user in ["alice", "bob", "carol"] {
        drave(&format!("user add {user}"), "wonderland\n");
    }
    let added = drave("acl allow alice describe topic:orders", "");
    assert_eq!(added.trim(), "added 1 ACL");
    for command in [
        "topic create orders secrets",
        "group reset-offsets billing --topic orders --to-earliest",
        "group reset-offsets spies --topic orders --to-earliest",
        "acl allow alice describe group:billing",
        "acl allow bob describe cluster",
        "acl allow bob describe topic:*",
        "acl allow bob describe group:*",
        "acl allow carol describe cluster",
        "acl allow carol describe topic:*",
    ] {
        drave(command, "");
    }
    let port: u16 = (cluster.bootstrap.rsplit_once(':').unwrap().1.parse()).unwrap();
    let http = format!("https://localhost:{}", port + 22);
    let ca = cluster.file("ca.pem").display().to_string();
    let get = |user: &str, path: &str| {
        let login = format!("{user}:wonderland");
        ask(&http, path, &["--cacert", &ca, "-u", &login])
    };
    let acls = eventually("all ACLs", || {
        let (acls, _) = get("bob", "acls?contains=billing");
        (acls["all"] == 7).then_some(acls)
    });
    let expected = json!([{
        "principal": "User:alice",
        "permission": "ALLOW",
        "operation": "DESCRIBE",
        "resource_type": "GROUP",
        "pattern_type": "LITERAL",
        "resource_name": "billing",
        "host": "*",
    }]);
    assert_eq!(acls["acls"], expected);
    assert_eq!(get("bob", "acls?contains=User:alice").0["found"], 2);
    let mechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512"];
    assert_eq!(
        get("bob", "users?contains=alice").0["users"],
        json!([{ "name": "alice", "mechanisms": mechanisms }])
    );
    for path in ["acls", "users", "topics/secrets/groups"] {
        assert_eq!(get("bob", path).1, "200", "{path}");
        assert_eq!(get("alice", path).1, "403", "{path}");
        assert_eq!(ask(&http, path, &["--cacert", &ca]).1, "401", "{path}");
    }

    // Carol may describe the cluster and all topics, but must not get Bob's cached response.
    let groups = |user: &str| {
        let (found, status) = get(user, "topics/orders/groups");
        (status == "200" && found["lacks"].is_null()).then(|| rows(&found["groups"], &["group"]))
    };
    for (user, expected) in [
        ("bob", json!([["billing"], ["spies"]])),
        ("carol", json!([])),
        ("alice", json!([["billing"]])),
    ] {
        assert_eq!(
            eventually("the groups", || groups(user)),
            expected,
            "{user}"
        );
    }
    // Carol may list the groups, but not describe them.
    for (user, members) in [("bob", json!(0)), ("carol", Value::Null)] {
        eventually("the member counts", || {
            let counts = rows(&get(user, "groups").0["groups"], &["group", "members"]);
            (counts == json!([["billing", members], ["spies", members]])).then_some(())
        });
    }
}

#[test]
fn a_transaction_is_listed_only_with_describe_on_its_id() {
    let cluster = Cluster::start_with(
        1,
        &["--authorizer=on", "--allow-everyone-if-no-acl-found=true"],
    );
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    for id in ["hidden", "visible"] {
        let mut producer = Producer::start(&kafka, Protocol::One, id, 600_000);
        assert_eq!(producer.produce("orders", 0, id), code::NONE);
    }
    let http = cluster.node(1).http();
    let wait_for = |expected: Value| {
        eventually("the transactions", || {
            let (found, _) = ask(&http, "transactions?sort=transactional_id", &[]);
            let fields = ["transactional_id", "topics"];
            (rows(&found["transactions"], &fields) == expected).then_some(())
        });
    };
    wait_for(json!([["hidden", ["orders"]], ["visible", ["orders"]]]));
    let bootstrap = cluster.bootstrap();
    let deny = ["acl", "deny", "ANONYMOUS", "describe"];
    for resource in ["transactional-id:hidden", "topic:orders"] {
        let arguments = [&deny[..], &[resource, "--bootstrap", &bootstrap]].concat();
        succeeds(&run(cluster::drave(), &arguments, ""));
    }
    wait_for(json!([["visible", []]]));
}
