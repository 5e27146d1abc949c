//! The audit log: events are recorded in a topic that only brokers can write to.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::security::{Secured, fails, run, succeeds};

/// Reads the whole audit log with `drave consume`. Returns `None` if the connection timed out.
fn read(cluster: &Secured) -> Option<Vec<Value>> {
    let all = [
        "consume",
        "__audit",
        "--from",
        "beginning",
        "--timeout-ms",
        "3000",
    ];
    let output = cluster.drave(&all, "");
    if !output.status.success() && fails(&output).contains("gave up after") {
        return None;
    }
    let printed = succeeds(&output);
    let parse = |line| serde_json::from_str(line).unwrap();
    Some(printed.lines().map(parse).collect())
}

/// Waits for a record with all of these fields.
pub(crate) fn wait_for(cluster: &Secured, fields: Value) -> Value {
    let end = Instant::now() + Duration::from_secs(120);
    loop {
        let records = read(cluster).unwrap_or_default();
        let is_wanted = |record: &&Value| {
            let mut wanted = fields.as_object().unwrap().iter();
            wanted.all(|(name, value)| record[name] == *value)
        };
        if let Some(found) = records.iter().find(is_wanted) {
            return found.clone();
        }
        assert!(Instant::now() < end, "no {fields} in {records:#?}");
    }
}

#[test]
fn authentications_denials_and_changes_are_recorded_in_a_read_only_audit_log() {
    let cluster = Secured::up();
    succeeds(&cluster.drave(&["topic", "create", "orders", "--partitions", "3"], ""));
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonder, land=\n"));
    let as_alice = |password: &str, arguments: &[&str], input: &str| {
        let password = format!("sasl.password={password}");
        let user = ["-X", "sasl.username=alice", "-X", &password];
        cluster.kcat(&[arguments, &user].concat(), input)
    };
    fails(&as_alice("wrong", &["-L"], ""));
    fails(&as_alice(
        "wonder, land=",
        &["-P", "-t", "orders"],
        "hello\n",
    ));
    let retention = [
        "topic",
        "alter",
        "orders",
        "--config",
        "retention.ms=86400000",
    ];
    succeeds(&cluster.drave(&retention, ""));

    let created = wait_for(
        &cluster,
        serde_json::json!({ "event": "change", "api": "CreateTopics", "resource": "orders" }),
    );
    assert_eq!(created["principal"], "User:admin");
    assert_eq!(created["client"], "127.0.0.1");
    assert_eq!(created["after"]["partitions"], 3);
    assert_eq!(created["allowed_by"], "super user");
    assert_eq!(created["result"], "NONE");
    let altered = wait_for(
        &cluster,
        serde_json::json!({ "event": "change", "resource": "orders", "api": "IncrementalAlterConfigs" }),
    );
    assert_eq!(altered["after"]["retention.ms"], "86400000");
    wait_for(
        &cluster,
        serde_json::json!({ "event": "change", "resource_type": "USER", "resource": "alice" }),
    );
    // Automatic topic creation is audited too.
    succeeds(&cluster.kcat(&["-P", "-t", "by-use"], "hello\n"));
    let used = wait_for(
        &cluster,
        serde_json::json!({ "event": "change", "api": "Metadata", "resource": "by-use" }),
    );
    assert_eq!(used["principal"], "User:admin");
    let refused = serde_json::json!({ "event": "login_refused", "principal": "User:alice" });
    wait_for(&cluster, refused);
    let login = serde_json::json!({ "event": "login", "principal": "User:alice" });
    wait_for(&cluster, login);
    let denied = wait_for(
        &cluster,
        serde_json::json!({ "event": "denied", "principal": "User:alice", "resource_type": "TOPIC" }),
    );
    assert_eq!(denied["resource"], "orders");

    // An allowed change is recorded with the ACL that allowed it.
    let right = [
        "acl",
        "allow",
        "alice",
        "describe,alter-configs",
        "topic:orders",
    ];
    succeeds(&cluster.drave(&right, ""));
    let admins = std::fs::read_to_string(cluster.file("librdkafka.conf")).unwrap();
    let lines = admins.lines().filter(|line| !line.starts_with("sasl."));
    let own = "sasl.mechanism=PLAIN\nsasl.username=alice\nsasl.password=wonder, land=\n";
    let alices = format!("{}\n{own}", lines.collect::<Vec<_>>().join("\n"));
    std::fs::write(cluster.file("alice.conf"), alices).unwrap();
    let alices = cluster.file("alice.conf").display().to_string();
    let alter = [
        "topic",
        "alter",
        "orders",
        "--config",
        "retention.bytes=1000000",
    ];
    let connect = [
        "--bootstrap",
        &cluster.bootstrap,
        "--command-config",
        &alices,
    ];
    succeeds(&run(
        crate::cluster::drave(),
        &[&alter[..], &connect].concat(),
        "",
    ));
    let altered = wait_for(
        &cluster,
        serde_json::json!({ "event": "change", "resource": "orders", "principal": "User:alice" }),
    );
    let acl = "ALLOW ALTER_CONFIGS on TOPIC LITERAL orders to User:alice from *";
    assert_eq!(altered["allowed_by"], acl);

    // A client impersonates a broker.
    let first = cluster.bootstrap.split(',').next().unwrap();
    let (host, port) = first.rsplit_once(':').unwrap();
    let peers = format!("{host}:{}", port.parse::<u16>().unwrap() + 1);
    let mut stranger = TcpStream::connect(peers).unwrap();
    stranger
        .write_all(b"dravpeer, let me in, I am broker 2")
        .unwrap();
    wait_for(&cluster, serde_json::json!({ "event": "peer_refused" }));

    // No client can forge, delete or change audit records.
    fails(&cluster.kcat(&["-P", "-t", "__audit"], "nothing happened\n"));
    for change in [
        &["topic", "delete", "__audit"][..],
        &["topic", "alter", "__audit", "--partitions", "2"],
        &[
            "topic",
            "alter",
            "__audit",
            "--config",
            "cleanup.policy=compact",
        ],
    ] {
        let message = fails(&cluster.drave(change, ""));
        assert!(message.contains("__audit"), "{message}");
    }
    let shorter = [
        "topic",
        "alter",
        "__audit",
        "--config",
        "retention.ms=86400000",
    ];
    succeeds(&cluster.drave(&shorter, ""));
    // Reading the audit log requires an ACL.
    let reading = ["-C", "-e", "-q", "-t", "__audit", "-o", "beginning"];
    fails(&as_alice("wonder, land=", &reading, ""));
    succeeds(&cluster.drave(&["acl", "allow", "alice", "read", "topic:__audit"], ""));
    let printed = succeeds(&as_alice("wonder, land=", &reading, ""));
    assert!(!printed.contains("nothing happened"), "{printed}");
    let admin = std::fs::read_to_string(cluster.file("../security/admin.password")).unwrap();
    for secret in ["wonder, land=", admin.trim_end()] {
        assert!(!printed.contains(secret), "{secret} in {printed}");
    }
}

#[test]
fn the_reject_failure_policy_refuses_changes_that_cannot_be_audited() {
    // The disk counts as full, so metadata changes still succeed, but records are refused.
    let full = "DRAVE_DISK_RESERVE_BYTES=1000000000000000";
    let cluster = Secured::up_with(&[full]);
    succeeds(&cluster.drave(&["topic", "create", "unrecorded"], ""));
    let (data, drave) = (cluster.data(), crate::cluster::drave());
    succeeds(&run(drave, &["down", "--data", &data], ""));
    cluster.up_again(&[full, "DRAVE_AUDIT_FAILURE_POLICY=reject"]);
    let refused = fails(&cluster.drave(&["topic", "create", "orders"], ""));
    assert!(refused.contains("audit.failure.policy"), "{refused}");
    let listed = succeeds(&cluster.drave(&["topic", "list"], ""));
    assert!(
        listed.contains("unrecorded") && !listed.contains("orders"),
        "{listed}"
    );

    succeeds(&run(drave, &["down", "--data", &data], ""));
    cluster.up_again(&["DRAVE_AUDIT_FAILURE_POLICY=reject"]);
    succeeds(&cluster.drave(&["topic", "create", "orders"], ""));
    let requested = serde_json::json!({ "event": "change_requested", "resource": "orders" });
    wait_for(&cluster, requested);
}
