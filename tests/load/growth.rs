//! A cluster grows from 3 brokers to 5 and shrinks again, and the produce latency is reported. A
//! second run kills the controller and a target broker meanwhile.
//!
//! `DRAVE_GROWTH_MIB` sets the amount of existing data, and `DRAVE_GROWTH_BYTES_PER_SECOND` the
//! produce rate.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::kafka::eventually;
use crate::cluster::latency::report_at_most;
use crate::cluster::replication::status;
use crate::cluster::{self, Cluster};
use crate::print_line;
use crate::reassignments::traffic::{Latencies, Traffic};

/// The topic with the existing data to move.
const KEPT: (&str, i32) = ("kept", 160);
/// The topic that producers write to.
const WRITTEN: (&str, i32) = ("written", 40);
/// The baseline is the lowest p99 of this many periods. One latency spike would otherwise raise the
/// baseline so far that any latency meets its target.
const QUIET_PERIODS: usize = 3;
const QUIET: Duration = Duration::from_secs(10);
/// How long a killed broker is down.
const DOWN: Duration = Duration::from_secs(3);
const MOVED_MAX: Duration = Duration::from_secs(900);
/// Maximum ratio of the moved bytes to the necessary minimum.
const MOVED_RATIO_MAX: f64 = 1.2;
/// The target for produce latency, as a multiple of its baseline. It requires idle cores. `SLACK`
/// adds one time slice of a busy CPU.
const RATIO_MAX: f64 = 2.0;
const SLACK: Duration = Duration::from_millis(5);

fn env_or(variable: &str, default: u64) -> u64 {
    let value = std::env::var(variable).ok();
    value.map_or(default, |value| value.parse().expect("a number"))
}

fn drave(bootstrap: &str, arguments: &[&str]) -> Child {
    let mut command = Command::new(cluster::drave());
    command.args(arguments).args(["--bootstrap", bootstrap]);
    let child = command.stdout(Stdio::piped()).spawn();
    child.expect("drave runs")
}

/// Returns the output of a command, which must succeed.
fn printed(child: Child) -> String {
    let output = child.wait_with_output().expect("its output");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Replica count of each broker.
fn replicas(cluster: &Cluster) -> Vec<u64> {
    let shown = eventually("the status", || status(&cluster.address(1)));
    let brokers = shown["brokers"].as_array().expect("brokers").iter();
    brokers
        .map(|it| it["replicas"].as_u64().expect("a number"))
        .collect()
}

/// Kills and restarts a target broker, and then the controller.
fn kill(cluster: &mut Cluster, moving: i32) {
    let controller = |cluster: &Cluster| {
        let shown = status(&cluster.address(moving))?;
        shown["controller_id"].as_i64()
    };
    std::thread::sleep(DOWN);
    cluster.node_mut(moving).kill();
    std::thread::sleep(DOWN);
    cluster.node_mut(moving).start();
    eventually("the broker to be back", || {
        let shown = status(&cluster.address(moving))?;
        let mut brokers = shown["brokers"].as_array()?.iter();
        let is_back = brokers.any(|it| it["id"] == moving && it["alive"] == true);
        is_back.then_some(())
    });
    let id = eventually("a controller", || controller(cluster)) as i32;
    cluster.node_mut(id).kill();
    std::thread::sleep(DOWN);
    cluster.node_mut(id).start();
}

fn grow_and_shrink(kills: bool) {
    let _alone = crate::lock_machine();
    let mut cluster = Cluster::start();
    let bootstrap = cluster.bootstrap();
    let kafka = cluster.kafka();
    printed(drave(&bootstrap, &["cluster", "balance", "--pause"]));
    for (topic, partitions) in [KEPT, WRITTEN] {
        kafka.create(topic, partitions, &[("retention.ms", "-1")]);
    }
    let kept = env_or("DRAVE_GROWTH_MIB", 2_048) << 20;
    let records = (kept / 1_000).to_string();
    let fill = ["bench", "produce", KEPT.0, "--record-bytes", "1000"];
    printed(drave(
        &bootstrap,
        &[&fill[..], &["--records", &records]].concat(),
    ));

    let rate = env_or("DRAVE_GROWTH_BYTES_PER_SECOND", 2_000_000);
    let traffic = Traffic::start(&bootstrap, WRITTEN.0, rate);
    let periods = (0..QUIET_PERIODS).map(|_| {
        std::thread::sleep(QUIET);
        traffic.latencies()
    });
    let quiet = periods.min_by_key(Latencies::p99).expect("a period");
    print_line(&format!("growth: three brokers: {quiet}"));
    let target = quiet.p99().mul_f64(RATIO_MAX) + SLACK;
    let check = |when: &str, began: Instant| {
        let now = traffic.latencies();
        let ratio = now.p99().as_secs_f64() / quiet.p99().as_secs_f64();
        let took = began.elapsed();
        print_line(&format!(
            "growth: {when} in {took:.0?}: {now}, p99 {ratio:.1}×"
        ));
        if !kills {
            report_at_most(&format!("p99 latency, {when}"), now.p99(), target);
        }
    };

    for _ in 0..2 {
        cluster.add(1);
    }
    let began = Instant::now();
    let balance = ["cluster", "balance", "--output", "json"];
    let balancing = drave(&bootstrap, &balance);
    if kills {
        kill(&mut cluster, 4);
    }
    let moved: Value = serde_json::from_str(&printed(balancing)).expect("json");
    let all = PARTITIONS * 3;
    let share = replicas(&cluster);
    assert_eq!(share.iter().sum::<u64>(), all, "{share:?}");
    assert!(
        share.iter().all(|it| it.abs_diff(all / 5) <= 1),
        "{share:?}"
    );
    check("grown to five", began);
    // At least 2/5 of all replica data (3 copies) must move to the 2 new brokers.
    let least = kept as f64 * 3.0 * 2.0 / 5.0;
    let ratio = moved["bytes"].as_f64().expect("bytes") / least;
    print_line(&format!("growth: {ratio:.2} times the least was moved"));
    assert!(ratio < MOVED_RATIO_MAX, "{moved}");

    let began = Instant::now();
    for id in [5, 4] {
        let removing = drave(&bootstrap, &["cluster", "remove", &id.to_string()]);
        if kills {
            // This broker receives replicas from the removed broker.
            kill(&mut cluster, id - 1);
        }
        let deadline = Instant::now() + MOVED_MAX;
        while replicas(&cluster).get(id as usize - 1) != Some(&0) {
            assert!(Instant::now() < deadline, "broker {id} is not empty");
            std::thread::sleep(Duration::from_millis(200));
        }
        cluster.node_mut(id).terminate();
        printed(removing);
    }
    check("shrunk to three", began);
    let written = traffic.stop();
    written.check(&bootstrap, WRITTEN.0);
    print_line(&format!("growth: sent again: {:?}", written.retries));
}

const PARTITIONS: u64 = (KEPT.1 + WRITTEN.1) as u64;

#[test]
fn brokers_are_added_and_removed_under_load() {
    grow_and_shrink(false);
}

#[test]
fn brokers_are_added_and_removed_while_other_brokers_are_killed() {
    grow_and_shrink(true);
}
