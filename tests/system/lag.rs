//! Consumer lag in `/metrics`, the console and `drave group describe`, also if the coordinator has
//! no replica of the consumed partitions.

use serde_json::{Value, json};

use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::groups::commit;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{self, Cluster};
use crate::console::ask;
use crate::security::{run, succeeds};
use crate::steps::ProduceOk;

const HOUR_S: f64 = 3_600.0;

#[test]
fn lag_is_reported_and_charted_regardless_of_replica_placement() {
    let mut cluster = Cluster::start();
    let bootstrap = cluster.bootstrap();
    let drave = |arguments: &str, input: &str| {
        let arguments: Vec<&str> =
            (arguments.split(' ').chain(["--bootstrap", &bootstrap])).collect();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    // Each broker has one partition with 10 records that are 1 hour old.
    drave(
        "topic create orders --partitions 3 --replication-factor 1",
        "",
    );
    let record = |at: i32| {
        let timestamp = now_ms() - 3_600_000;
        format!(
            "{}\n",
            json!({ "value": "v", "partition": at % 3, "timestamp": timestamp })
        )
    };
    drave(
        "produce orders --input json",
        &(0..30).map(record).collect::<String>(),
    );
    drave("group reset-offsets slow --topic orders --to-offset 4", "");
    drave("group reset-offsets quick --topic orders --to-latest", "");
    let is_an_hour = |seconds: f64| (HOUR_S..HOUR_S + 300.0).contains(&seconds);

    let metrics: String = (1..=3).map(|id| cluster.node(id).metrics()).collect();
    let values = |name: &str| -> Vec<f64> {
        let series = format!("drave_group_{name}{{group=\"slow\"");
        let lines = metrics.lines().filter(|line| line.starts_with(&series));
        let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap());
        values.collect()
    };
    assert_eq!(values("lag_records"), [6.0; 3]);
    let seconds = values("lag_seconds");
    assert!(
        seconds.len() == 3 && seconds.iter().copied().all(is_an_hour),
        "{seconds:?}"
    );

    let has_lag = |it: &Value, lag: i64| {
        it["lag"] == lag && it["lag_seconds"].as_f64().is_some_and(is_an_hour)
    };
    let http = cluster.node(1).http();
    let (group, _) = ask(&http, "groups/slow?per_page=2&page=1", &[]);
    let shown = group["offsets"].as_array().unwrap();
    assert!(has_lag(&group, 18) && group["all"] == 3, "{group}");
    assert!(shown.len() == 1 && has_lag(&shown[0], 6), "{group}");
    let listed = eventually("the list, the furthest behind first", || {
        let (listed, _) = ask(&http, "groups?sort=lag_seconds&descending=true", &[]);
        let groups = &listed["groups"];
        (has_lag(&groups[0], 18) && groups[1]["lag"] == 0).then(|| groups[0].clone())
    });

    // The chart continues on the new coordinator, without the partition of the killed broker.
    let coordinator = listed["coordinator"].as_i64().unwrap() as i32;
    let http = cluster.node(coordinator % 3 + 1).http();
    let newest = |path: &str, lag: i64| {
        let (response, _) = ask(&http, path, &[]);
        let first = &response["groups"][0];
        let samples = first["samples"].as_array()?;
        (first["group"] == "slow" && samples.len() > 1 && has_lag(samples.last()?, lag))
            .then_some(())
    };
    eventually("a curve", || newest("lag", 18));
    cluster.node_mut(coordinator).kill();
    eventually("a curve from another broker", || {
        newest("groups/slow/lag", 12)
    });
}

/// The lag of `group`, which reads one partition, in the metrics, the console and the CLI.
fn reported_lags(cluster: &Cluster, group: &str) -> [(Option<f64>, Option<f64>); 3] {
    let metrics: String = (1..=3).map(|id| cluster.node(id).metrics()).collect();
    let metric = |unit: &str| {
        let series = format!("drave_group_lag_{unit}{{group=\"{group}\"");
        let line = metrics.lines().find(|line| line.starts_with(&series))?;
        line.rsplit(' ').next()?.parse().ok()
    };
    let of_json = |described: Value| {
        let line = &described["offsets"][0];
        (line["lag"].as_f64(), line["lag_seconds"].as_f64())
    };
    let bootstrap = format!("--bootstrap={}", cluster.bootstrap());
    let arguments = ["group", "describe", group, "--output=json", &bootstrap];
    let printed = succeeds(&run(cluster::drave(), &arguments, ""));
    [
        (metric("records"), metric("seconds")),
        of_json(ask(&cluster.node(1).http(), &format!("groups/{group}"), &[]).0),
        of_json(serde_json::from_str(&printed).expect("JSON")),
    ]
}

/// Waits until all three report `records`, and a lag in seconds that `accepts` accepts.
pub(crate) fn expect_lag(
    cluster: &Cluster,
    group: &str,
    records: u32,
    accepts: impl Fn(f64) -> bool,
) {
    let mut previous = None;
    eventually(&format!("a lag of {records} records everywhere"), || {
        let lags = reported_lags(cluster, group);
        let shown = lags.map(|(records, seconds)| (records, seconds.map(&accepts)));
        if previous.replace(shown) != Some(shown) {
            println!("metrics, console, CLI: {lags:?}");
        }
        (shown == [(Some(records.into()), Some(true)); 3]).then_some(())
    });
}

fn hours(count: u32) -> impl Fn(f64) -> bool {
    move |seconds| (seconds / HOUR_S) as u32 == count && seconds > 0.0
}

fn write(kafka: &Kafka, topic: &str, hours_ago: i64) {
    let mut batch = Batch::of(&[("k", "a"), ("k", "b")]);
    batch.base_timestamp -= hours_ago * 3_600_000 + 1_000;
    kafka.produce_ok(topic, 0, batch.encode());
}

#[test]
fn markers_and_aborted_records_do_not_count_for_the_lag_in_seconds() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::Two, "writer", 600_000);
    assert_eq!(producer.produce("orders", 0, "committed"), code::NONE);
    assert_eq!(producer.end(true), code::NONE);
    commit(&kafka, "orders", "billing", 1, "");
    expect_lag(&cluster, "billing", 1, |seconds| seconds == 0.0);

    // The records of an open transaction are unread until it is aborted.
    for _ in 0..20 {
        assert_eq!(producer.produce("orders", 0, "aborted"), code::NONE);
    }
    expect_lag(&cluster, "billing", 21, hours(0));
    assert_eq!(producer.end(false), code::NONE);
    expect_lag(&cluster, "billing", 22, |seconds| seconds == 0.0);

    write(&kafka, "orders", 2);
    expect_lag(&cluster, "billing", 24, hours(2));
}

#[test]
fn deleted_records_do_not_count_as_lag() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    for hours_ago in [3, 2, 1] {
        write(&kafka, "orders", hours_ago);
    }
    commit(&kafka, "orders", "billing", 1, "");
    expect_lag(&cluster, "billing", 5, hours(3));
    assert_eq!(kafka.delete_before("orders", 3), (code::NONE, 3));
    expect_lag(&cluster, "billing", 3, hours(2));
    assert_eq!(kafka.delete_before("orders", -1), (code::NONE, 6));
    expect_lag(&cluster, "billing", 0, |seconds| seconds == 0.0);
}

#[test]
fn the_lag_in_seconds_uses_the_log_append_time() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[("message.timestamp.type", "LogAppendTime")]);
    write(&kafka, "orders", 5);
    commit(&kafka, "orders", "billing", 0, "");
    expect_lag(&cluster, "billing", 2, hours(0));
}
