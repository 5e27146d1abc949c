//! `drave group pause`, `resume` and `reset-offsets --live`.

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::member::{Member, TOPIC, start};
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::groups::{GROUP_RESOURCE, configure};
use crate::cluster::kafka::{code, eventually, text};
use crate::cluster::wire::Wire;
use crate::console::ask;
use crate::mirror::operator::wait_for_metadata;
use crate::share_groups::{ACCEPT, alter, another};

const NON_EMPTY_GROUP: i16 = 68;
const PAUSED: &str = "consumer.paused";

/// Starts a broker with 10 records in partition 0.
fn start_with_records() -> Cluster {
    let cluster = start(
        1,
        &[
            "--group-consumer-assignment-interval-ms=0",
            "--console-allow=configs",
        ],
    );
    wait_for_metadata(&cluster);
    let batch = Batch::of(&[("k", "v"); 10]).encode();
    assert_eq!(
        cluster.kafka().produce(TOPIC, 0, batch).error_code,
        code::NONE
    );
    cluster
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, status: i32, part: &str) {
    let output = cluster.cli(1, line);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(
        output.status.code() == Some(status) && printed.contains(part),
        "{line}: {printed}"
    );
}

/// Pauses a group through the console, and returns the HTTP status.
fn pause_in_console(cluster: &Cluster, group: &str) -> String {
    let patch = [
        "-X",
        "PATCH",
        "-H",
        "content-type: application/json",
        "-d",
        r#"{"paused":true}"#,
    ];
    ask(&cluster.node(1).http(), &format!("groups/{group}"), &patch).1
}

#[test]
fn only_a_share_group_can_be_paused_or_reset_while_it_runs() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    for group in ["classic", "consumer", "streams"] {
        assert_eq!(Member::new(&cluster, group, "a").join(), code::NONE);
        let reset = format!("group reset-offsets {group} --topic orders --to-earliest");
        for line in [
            format!("group pause {group}"),
            format!("group config {group} --config consumer.paused=true"),
            format!("{reset} --live"),
            reset,
        ] {
            expect(&cluster, &line, 1, "stop its consumers");
        }
        assert_eq!(pause_in_console(&cluster, group), "409");
        for value in [Some("false"), None] {
            assert_eq!(configure(&kafka, group, PAUSED, value), code::NONE);
        }
    }
    expect(&cluster, "group pause typo", 1, "no such group");
    let refused = configure(&kafka, "typo", PAUSED, Some("true"));
    assert_eq!(refused, code::INVALID_CONFIG);
}

#[test]
fn a_broker_without_a_replica_of_the_coordinator_pauses_a_share_group() {
    let cluster = start(4, &[]);
    wait_for_metadata(&cluster);
    assert_eq!(alter(&cluster.kafka(), "workers", TOPIC, 0), code::NONE);
    for id in 1..=4 {
        let mut wire = Wire::connect(&cluster.address(id)).expect("a connection");
        let config = AlterableConfig::default()
            .with_name(text(PAUSED))
            .with_value(Some(text("true")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text("workers"))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(true);
        let response = wire.call(1, &request).expect("a response");
        assert_eq!(response.responses[0].error_code, code::NONE, "broker {id}");
    }
}

#[test]
fn a_consumer_group_that_inherits_a_pause_admits_no_members_until_it_is_resumed() {
    for group in ["classic", "consumer"] {
        // The log suppresses repeated lines, so each group has its own broker.
        let cluster = start_with_records();
        assert_eq!(alter(&cluster.kafka(), group, TOPIC, 0), code::NONE);
        expect(&cluster, &format!("group pause {group}"), 0, "paused");
        expect(&cluster, &format!("group delete {group}"), 0, "deleted");
        expect(&cluster, "group list", 0, "Empty (paused)");
        let resume = format!("group resume {group}");
        expect(&cluster, &format!("group describe {group}"), 0, &resume);
        expect(&cluster, "doctor", 1, &resume);
        expect(&cluster, "cluster health", 0, "drave group resume");

        let mut member = Member::new(&cluster, group, "waits");
        let joining = std::thread::spawn(move || member.rebalance());
        super::wait_for_line(&cluster, &["refusing a group member"]);
        expect(&cluster, &format!("group describe {group}"), 0, "0 members");
        expect(&cluster, &resume, 0, "resumed");
        assert!(joining.join().unwrap());
    }
}

#[test]
fn a_paused_share_group_acquires_nothing_and_is_reset_after_its_acknowledgements() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 0), code::NONE);
    let mut member = another(&kafka, TOPIC, "member");
    assert_eq!(member.acquire(5_000), [(0, 9, 1)]);
    let http = cluster.node(1).http();
    assert_eq!(pause_in_console(&cluster, TOPIC), "200");
    assert_eq!(ask(&http, "groups", &[]).0["groups"][0]["paused"], true);
    expect(
        &cluster,
        "group describe orders",
        0,
        "orders-0 are not acknowledged",
    );
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 4), NON_EMPTY_GROUP);
    assert_eq!(member.acknowledge(&[(0, 9, &[ACCEPT])]), code::NONE);
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 4), code::NONE);
    assert_eq!(member.acquire(0), []);
    let metric = cluster
        .node(1)
        .metric("drave_group_paused{group=\"orders\"}");
    assert_eq!(metric, 1.0);
    expect(&cluster, "group delete orders", 1, "has members");
    expect(&cluster, "group resume orders", 0, "resumed");
    assert_eq!(member.acquire(5_000), [(4, 9, 1)]);
}

#[test]
fn a_share_group_that_a_mirror_selects_is_not_reset_while_it_runs() {
    let source = start_with_records();
    let copy = Cluster::start_with(1, &[]);
    wait_for_metadata(&copy);
    expect(
        &copy,
        &format!("mirror create old --from {}", source.bootstrap()),
        0,
        "old",
    );
    eventually("the mirrored topic", || {
        copy.cli(1, "topic describe orders")
            .status
            .success()
            .then_some(())
    });
    assert_eq!(Member::new(&copy, "share", "a").join(), code::NONE);
    expect(
        &copy,
        "group reset-offsets share --topic orders --to-latest --live",
        1,
        "mirror old selects",
    );
}
