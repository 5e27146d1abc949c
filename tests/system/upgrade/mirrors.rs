//! A mirror of the previous release keeps copying during an upgrade, and its topics are promoted
//! before, during and after it.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{earlier, upgrade};
use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::{Cluster, drave, skipped};
use crate::mirror::append;
use crate::steps::StartBrokers;

/// In the order of their promotions. Each topic has a group with its name.
const TOPICS: [&str; 4] = ["before", "mixed", "upgraded", "finalized"];

#[track_caller]
fn mirror(program: &Path, cluster: &Cluster, arguments: &str) -> Value {
    let output = Command::new(program)
        .args(format!("mirror {arguments} old --output json").split(' '))
        // This broker is upgraded first. It serves only the command of its own version.
        .env("DRAVE_BOOTSTRAP", cluster.address(1))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[track_caller]
fn promote(program: &Path, cluster: &Cluster, topic: &str) -> Value {
    let arguments = format!("promote --quiet-period 0 --topics {topic}");
    let printed = mirror(program, cluster, &arguments);
    assert_eq!(printed["promoted"], json!([topic]));
    printed
}

fn write(kafka: &Kafka, topic: &str) -> i64 {
    append(kafka, topic, Batch::of(&[("key", topic)]).encode())
}

/// Writes and consumes a record in each source topic, and waits for the copies of the commits.
fn advance(theirs: &Kafka, ours: &Kafka, topics: &[&str]) {
    for topic in topics {
        commit(theirs, topic, topic, write(theirs, topic) + 1, "");
    }
    for topic in topics {
        eventually(&format!("the copy of {topic}"), || {
            (committed(ours, topic, topic).0 == theirs.end(topic, 0)).then_some(())
        });
    }
}

#[track_caller]
fn assert_has_fields(now: &Value, before: &Value) {
    for field in before.as_object().expect("an object").keys() {
        assert!(now.get(field).is_some(), "{field} is missing in {now}");
    }
}

#[test]
fn a_running_mirror_continues_through_an_upgrade_and_is_promoted() {
    let Some(earlier) = earlier() else {
        return skipped(
            "the upgrade of a mirror",
            "TEST_EARLIER is not set: see scripts/earlier",
        );
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    let source = Cluster::start_with(1, &[]);
    let (theirs, ours) = (source.kafka(), cluster.kafka());
    for topic in TOPICS {
        theirs.create(topic, 1, &[]);
    }
    eventually("the earlier version's feature level", || {
        let status = upgrade(&cluster, "status");
        (status["level"] == status["highest"]).then_some(())
    });
    mirror(
        &earlier,
        &cluster,
        &format!("create --from {}", source.bootstrap()),
    );
    let described = mirror(&earlier, &cluster, "describe --wait");
    advance(&theirs, &ours, &TOPICS);
    let promoted = promote(&earlier, &cluster, TOPICS[0]);

    let mut following = &TOPICS[1..];
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        cluster.node_mut(id).set_binary(drave());
        cluster.start_and_wait([id]);
        wait_in_sync(&cluster.addresses(), &TOPICS);
        advance(&theirs, &ours, following);
        if id == 2 {
            promote(drave(), &cluster, TOPICS[1]);
            following = &TOPICS[2..];
        }
    }
    promote(drave(), &cluster, TOPICS[2]);
    upgrade(&cluster, "finalize");
    advance(&theirs, &ours, &TOPICS[3..]);
    assert_has_fields(&mirror(drave(), &cluster, "describe --wait"), &described);
    let last = promote(drave(), &cluster, TOPICS[3]);
    assert_has_fields(&last, &promoted);
    assert_eq!(last["account"], json!([]));

    for topic in TOPICS {
        let [expected, found] = [&theirs, &ours].map(|kafka| {
            Vec::from_iter(
                kafka
                    .read_all(topic, 0)
                    .into_iter()
                    .map(|it| (it.offset, it.value)),
            )
        });
        assert_eq!(found, expected, "{topic}");
        assert_eq!(write(&ours, topic), committed(&ours, topic, topic).0);
    }
}
