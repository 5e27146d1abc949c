//! The reasons for rebalances in the log, the metrics, `drave group describe` and the console.

mod member;
mod patterns;
mod pause;
mod redirects;
mod settings;

use serde_json::Value;

use self::member::{Member, PROTOCOLS, consumer_group, start};
use crate::cluster::Cluster;
use crate::cluster::kafka::{code, eventually};
use crate::console::ask;

fn rebalances(cluster: &Cluster, via: i32, group: &str) -> Vec<Value> {
    let output = cluster.cli(via, &format!("group describe {group} --output json"));
    let group: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    group["rebalances"].as_array().expect("rebalances").clone()
}

/// Waits for a log line that has all these parts.
fn wait_for_line(cluster: &Cluster, parts: &[&str]) {
    eventually(&format!("a log line with {parts:?}"), || {
        let log = std::fs::read_to_string(cluster.node(1).log()).ok()?;
        let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
        log.lines().any(has_all).then_some(())
    });
}

#[test]
fn an_eviction_is_logged_counted_and_described_in_every_protocol() {
    let mut flags = vec!["--group-min-session-timeout-ms=1".to_owned()];
    for protocol in &PROTOCOLS[1..] {
        for setting in ["session-timeout-ms=500", "heartbeat-interval-ms=100"] {
            flags.extend(["", "min-"].map(|min| format!("--group-{protocol}-{min}{setting}")));
        }
    }
    let cluster = start(1, &Vec::from_iter(flags.iter().map(String::as_str)));
    for protocol in PROTOCOLS {
        let mut member = Member::new(&cluster, protocol, "worker-17");
        member.session_ms = 500;
        assert_eq!(member.join(), code::NONE, "{protocol}");
        let (group, id) = (format!("group={protocol:?}"), &member.id);
        wait_for_line(&cluster, &["rebalance", &group, id, "member_joined"]);
        wait_for_line(&cluster, &["evicted", &group, id, "session_timeout"]);
        for (name, reason) in [
            ("rebalances", "member_joined"),
            ("rebalances", "session_timeout"),
            ("evictions", "session_timeout"),
        ] {
            let series =
                format!("drave_group_{name}_total{{protocol={protocol:?},reason={reason:?}}}");
            assert_eq!(cluster.node(1).metric(&series), 1.0, "{series}");
        }
        let listed = rebalances(&cluster, 1, protocol);
        let reasons = Vec::from_iter(listed.iter().map(|it| &it["reason"]));
        assert_eq!(reasons, ["session_timeout", "member_joined"]);
        assert_eq!(listed[0]["member_id"], *id);
        assert_eq!(listed[0]["client_id"], "worker-17");
    }
    let standard = consumer_group(&cluster.kafka(), "consumer");
    assert!(standard.unknown_tagged_fields.is_empty());
}

#[test]
fn a_client_reason_is_truncated_and_escaped_and_is_deleted_with_its_group() {
    let cluster = start(1, &[]);
    let mut member = Member::new(&cluster, "classic", "worker");
    assert_eq!(member.join_classic(&"é".repeat(5_000)), code::NONE);
    member.leave("closed\n\u{1b}[2J");
    let escaped = r"closed\n\u{1b}[2J";
    wait_for_line(&cluster, &["member_left", escaped]);
    let listed = rebalances(&cluster, 1, "classic");
    assert_eq!(listed[1]["client_reason"], "é".repeat(127) + "…");
    let table = String::from_utf8(cluster.cli(1, "group describe classic").stdout).unwrap();
    assert!(table.contains(escaped) && table.contains(" UTC"), "{table}");

    assert!(cluster.cli(1, "group delete classic").status.success());
    assert_eq!(Member::new(&cluster, "classic", "new").join(), code::NONE);
    assert_eq!(rebalances(&cluster, 1, "classic").len(), 1);
}

#[test]
fn every_broker_shows_the_rebalances_unless_an_acl_hides_the_group() {
    let cluster = start(
        3,
        &["--authorizer=on", "--allow-everyone-if-no-acl-found=true"],
    );
    let shown = |via, group: &str| {
        let table = cluster.cli(via, &format!("group describe {group}")).stdout;
        let (page, _) = ask(&cluster.node(via).http(), &format!("groups/{group}"), &[]);
        [String::from_utf8(table).unwrap(), page.to_string()].map(|it| it.contains("member_left"))
    };
    for (group, hidden) in [("classic", "group:classic"), ("consumer", "topic:orders")] {
        if group == "consumer" {
            assert_eq!(Member::new(&cluster, group, "stays").join(), code::NONE);
        }
        // The history is lost if the new cluster still moves the coordinator.
        eventually("every broker to show the rebalance", || {
            let mut member = Member::new(&cluster, group, "leaves");
            assert_eq!(member.join(), code::NONE);
            member.leave("");
            (1..=3)
                .all(|via| shown(via, group) == [true; 2])
                .then_some(())
        });
        let denied = cluster.cli(1, &format!("acl deny ANONYMOUS describe {hidden}"));
        assert!(denied.status.success(), "{denied:?}");
        eventually("the ACL to hide the rebalance", || {
            (shown(1, group) == [false; 2]).then_some(())
        });
    }
}
