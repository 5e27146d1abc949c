//! Deleted records leave the files of every broker within the erasure lag.

use std::fs;
use std::process::Command;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::eventually;
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::replication::wait_fully_replicated;
use crate::steps::{ProduceOk, StartBrokers};

pub(crate) const SHORT_LAG: (&str, &str) = ("erasure.lag.ms", "10000");

/// Whether any file of a broker has a value that [`produce`] has written with this `word`.
pub(crate) fn has(cluster: &Cluster, id: i32, word: &str) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["-rqsaF", "--exclude=ballast", "--exclude=startup-reserve"]);
    grep.arg(format!("<{word}>")).arg(cluster.node(id).data());
    grep.status().unwrap().success()
}

/// Writes one value that is stored in the index, and one that is stored in the journal.
pub(crate) fn produce(cluster: &Cluster, topic: &str, word: &str) {
    for (key, count) in [("small", 1), ("large", 500)] {
        let batch = Batch::of(&[(key, &format!("<{word}>").repeat(count))]).encode();
        cluster.kafka().produce_ok(topic, 0, batch);
    }
}

/// The exit status and the output of `drave cluster erasure`.
pub(crate) fn report(cluster: &Cluster) -> (Option<i32>, String) {
    let output = cluster.cli(1, "cluster erasure");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text)
}

pub(crate) fn wait_erased(cluster: &Cluster, id: i32, words: &[&str]) {
    for word in words {
        let what = format!("broker {id} to erase {word}");
        eventually(&what, || (!has(cluster, id, word)).then_some(()));
    }
}

#[test]
fn deleted_records_leave_parked_returning_and_reassigned_replicas() {
    let flags = [
        "--replica-park-after-ms=200",
        "--pack-interval-ms=100",
        "--log-cleaner-backoff-ms=100",
    ];
    let mut cluster = Cluster::start_with(3, &flags);
    let kafka = cluster.kafka();
    let compacted = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "500"),
        SHORT_LAG,
    ];
    let topics: [(&str, &[(&str, &str)]); 4] = [
        ("compacted", &compacted),
        ("trimmed", &[]),
        ("dropped", &[SHORT_LAG]),
        ("moved", &[SHORT_LAG]),
    ];
    for (topic, configs) in topics {
        kafka.create(topic, 1, configs);
        produce(&cluster, topic, topic);
    }
    produce(&cluster, "trimmed", "kept");
    wait_fully_replicated(&cluster, 3);
    for (topic, _) in topics {
        eventually(topic, || {
            (1..=3).all(|id| has(&cluster, id, topic)).then_some(())
        });
    }
    start_reassignment(&kafka, "moved", 1, &[1]);
    wait_reassigned(&kafka, "moved");
    assert!(cluster.node_mut(3).terminate().success());
    produce(&cluster, "compacted", "newer");
    kafka.delete("dropped");
    assert_eq!(kafka.delete_before("trimmed", 2), (0, 2));
    let shortened = cluster.cli(1, "topic alter trimmed --config erasure.lag.ms=10000");
    assert!(shortened.status.success(), "{shortened:?}");

    let deleted = ["compacted", "trimmed", "dropped"];
    (1..=2).for_each(|id| wait_erased(&cluster, id, &deleted));
    assert!(
        report(&cluster).1.contains("broker 3 "),
        "{:?}",
        report(&cluster)
    );
    cluster.start_and_wait([3]);
    wait_erased(&cluster, 3, &deleted);
    (2..=3).for_each(|id| wait_erased(&cluster, id, &["moved"]));
    for id in 1..=3 {
        let oldest = || cluster.node(id).metric("drave_erasure_oldest_seconds");
        eventually("no pending erasure", || (oldest() == 0.0).then_some(()));
        assert!(has(&cluster, id, "kept") && has(&cluster, id, "newer"));
    }
    eventually("all brokers to be in sync", || {
        (report(&cluster).0 == Some(0)).then_some(())
    });
    let verified = cluster.cli(1, "cluster verify");
    assert!(verified.status.success(), "{verified:?}");
}

#[test]
fn a_topic_describes_its_implied_erasure_lag_which_is_at_least_one_day() {
    let cluster = Cluster::start_with(1, &[]);
    for (lag, expected) in [
        ("1", "86400000"),
        ("50000000", "100000000"),
        ("2000000000", "2419200000"),
    ] {
        let configs = [
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", lag),
        ];
        cluster.kafka().create(lag, 1, &configs);
        let resource = DescribeConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(lag.into())
            .with_configuration_keys(Some(vec!["erasure.lag.ms".into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = cluster.kafka().any(4, &request).unwrap();
        let config = &response.results[0].configs[0];
        assert_eq!(
            (config.value.as_deref(), config.config_source),
            (Some(expected), 5)
        );
    }
}

#[test]
fn a_deletion_keeps_its_time_across_a_restart_and_quarantined_data_is_overdue() {
    let mut cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    produce(&cluster, "orders", "old");
    assert_eq!(cluster.kafka().delete_before("orders", 1), (0, 1));
    let pending = |cluster: &Cluster| {
        let printed = cluster.cli(1, "cluster erasure --output json").stdout;
        Some(String::from_utf8(printed).unwrap()).filter(|it| it.contains("orders-0"))
    };
    // Until the store has learned of the deletion, each report has the current time.
    let before = eventually("a stored deletion time", || {
        pending(&cluster).filter(|it| pending(&cluster).as_ref() == Some(it))
    });
    assert!(cluster.node_mut(1).terminate().success());
    cluster.start_and_wait([1]);
    assert_eq!(pending(&cluster), Some(before));

    let quarantined = cluster.node(1).data().join("damaged-1000000000");
    fs::create_dir(&quarantined).unwrap();
    let (_, text) = eventually("a missed deadline", || {
        Some(report(&cluster)).filter(|it| it.0 == Some(3))
    });
    assert!(
        text.contains("damaged-1000000000") && quarantined.exists(),
        "{text}"
    );
    assert!(cluster.node(1).metric("drave_erasure_overdue_seconds") > 0.0);
}

#[test]
fn a_deleted_record_in_a_retained_batch_is_reported_until_the_batch_is_erased() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[SHORT_LAG]);
    let batch = Batch::of(&[("a", "<deleted>"), ("b", "<kept>")]).encode();
    kafka.produce_ok("orders", 0, batch);
    assert_eq!(kafka.delete_before("orders", 1), (0, 1));
    let text = eventually("a missed deadline", || {
        let (status, text) = report(&cluster);
        assert!(text.contains("orders-0"), "reported as erased: {text}");
        (status == Some(3)).then_some(text)
    });
    assert!(text.contains("needs a trim to offset 2"), "{text}");
    assert_eq!(kafka.delete_before("orders", 2), (0, 2));
    eventually("no pending erasure", || {
        (!report(&cluster).1.contains("orders-0")).then_some(())
    });
    assert!(!has(&cluster, 1, "deleted"));
}

#[test]
fn the_erasure_of_a_deleted_topic_is_due_after_a_day_by_default() {
    let cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("dropped", 1, &[]);
    produce(&cluster, "dropped", "dropped");
    cluster.kafka().delete("dropped");
    eventually("a deadline of 1 day", || {
        let output = cluster.cli(1, "cluster erasure --output json");
        let brokers: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        let deletion = &brokers[0]["erasure"]["most_urgent"];
        let lag_ms = deletion["deadline_ms"].as_i64()? - deletion["deleted_at_ms"].as_i64()?;
        (lag_ms == 24 * 3_600_000).then_some(())
    });
}

#[test]
fn a_replica_without_a_leader_is_not_reported_as_erased() {
    let mut cluster = Cluster::start_with(3, &[]);
    cluster.kafka().create("orders", 1, &[]);
    for id in 2..=3 {
        assert!(cluster.node_mut(id).terminate().success());
    }
    eventually("a warning", || {
        report(&cluster)
            .1
            .contains("broker 1 is not in sync")
            .then_some(())
    });
}

#[test]
fn a_deletion_is_reported_right_after_a_crash() {
    let mut cluster = Cluster::start_with(3, &["--replica-park-after-ms=200"]);
    cluster.kafka().create("orders", 1, &[]);
    produce(&cluster, "orders", "old");
    assert_eq!(cluster.kafka().delete_before("orders", 1), (0, 1));
    let pending = |cluster: &Cluster| {
        let (status, text) = report(cluster);
        (status == Some(0)).then(|| text.matches("orders-0").count())
    };
    eventually("three pending erasures", || {
        pending(&cluster).filter(|it| *it == 3)
    });
    for id in 2..=3 {
        cluster.node_mut(id).kill();
        cluster.start_and_wait([id]);
        assert_eq!(
            eventually("all brokers to be in sync", || pending(&cluster)),
            3
        );
    }
}
