//! Consumer lag in `/metrics` and the console, also if the coordinator has no replica of the
//! consumed partitions.

use serde_json::{Value, json};

use crate::cluster::batch::now_ms;
use crate::cluster::{self, Cluster, kafka::eventually};
use crate::console::ask;
use crate::security::{run, succeeds};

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
