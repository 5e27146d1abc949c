//! Groups and transactional ids have separate memory budgets, and all state budgets are reported.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

use crate::cluster::Cluster;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{code, eventually, text};
use crate::cluster::transactions::{Producer, Protocol};

#[test]
fn idle_transactional_ids_do_not_use_the_budget_of_groups() {
    let flags = [
        ["--coordinator-groups", "1"],
        ["--group-coordinator-state-max-bytes", "65536"],
        ["--transaction-coordinator-state-max-bytes", "100000"],
    ];
    let cluster = Cluster::start_with(1, flags.as_flattened());
    let kafka = cluster.kafka();
    kafka.create("t", 1, &[]);
    let mut existing = Producer::start(&kafka, Protocol::Two, "existing", 60_000);
    let codes = ["a", "b", "c", "d", "e"].map(|letter| {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(&letter.repeat(30_000)))))
            .with_transaction_timeout_ms(60_000);
        kafka.any(4, &request).expect("a response").error_code
    });
    assert_eq!(codes, [0, 0, 0, 0, ResponseError::PolicyViolation.code()]);
    commit(&kafka, "t", "plain", 1, "");
    assert_eq!(existing.commit_offset("transactional", "t", 2), code::NONE);
    assert_eq!(existing.end(true), code::NONE);
    assert_eq!(committed(&kafka, "t", "plain").0, 1);
    assert_eq!(committed(&kafka, "t", "transactional").0, 2);
}

#[test]
fn a_nearly_full_state_budget_is_a_warning_that_blocks_no_restart() {
    let flags = [
        "--coordinator-groups=1",
        "--group-coordinator-state-max-bytes=65536",
        "--transaction-coordinator-state-max-bytes=100000",
        "--partitions-max=10",
        "--producers-per-partition-max=16",
        "--producers-max=17",
    ];
    let cluster = Cluster::start_with(1, &flags);
    let (kafka, node) = (cluster.kafka(), cluster.node(1));
    let printed = |command| {
        let succeeded = || Some(cluster.cli(1, command)).filter(|it| it.status.success());
        String::from_utf8(eventually(command, succeeded).stdout).unwrap()
    };
    let usage = |name| {
        node.metric(&format!(
            "drave_state_budget_usage_ratio{{budget=\"{name}\"}}"
        ))
    };
    kafka.create("t", 8, &[]);
    assert_eq!(printed("cluster health"), "healthy\n");

    kafka.create("ninth", 1, &[]);
    for number in 0..14 {
        let id = format!("{number:6000}");
        let mut producer = Producer::start(&kafka, Protocol::Two, &id, 60_000);
        assert_eq!(producer.produce("t", 0, "v"), code::NONE);
        assert_eq!(producer.end(true), code::NONE);
        commit(&kafka, "t", &number.to_string(), 1, &"m".repeat(3_900));
    }
    let full = [
        "groups",
        "partition_producers",
        "partitions",
        "producers",
        "transactional_ids",
    ];
    for name in full {
        eventually(name, || (usage(name) > 0.8).then_some(()));
    }
    let ready = node.get("/health?in-sync");
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    for report in [printed("cluster health"), printed("doctor"), ready] {
        let warnings = report.split("the state budget ").skip(1);
        let names = Vec::from_iter(warnings.filter_map(|it| it.split(' ').next()));
        assert_eq!(names, full, "{report}");
    }
    assert_eq!((usage("partitions"), usage("acls")), (0.9, 0.0));
    kafka.delete("ninth");
    assert!(!printed("cluster health").contains("budget partitions"));
}
