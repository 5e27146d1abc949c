//! This version stays out of a running cluster below its lowest feature level, and says how to
//! upgrade that cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use drave_api::Query;
use drave_api::broker::Report;

use super::before_levels::{TRIMMED, assert_all_data, unpacked};
use super::{TOPIC, earlier, level, roll, unpack, upgrade};
use crate::cluster::corruption::files;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, Node, drave, skipped};
use crate::steps::StartBrokers;

const BOTH_WAYS: [&str; 2] = ["stop all brokers", "rolling upgrade to drave 0.7.0"];

fn contents(data: &Path) -> BTreeMap<PathBuf, u32> {
    let mut checksums = BTreeMap::new();
    for path in files(data) {
        let bytes = fs::read(&path).expect("a readable file");
        checksums.insert(path, crc_fast::crc32_iscsi(&bytes));
    }
    checksums
}

#[track_caller]
fn assert_mentions(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in: {text}");
    }
}

/// Returns the last line of the broker's log.
#[track_caller]
fn assert_exits(node: &mut Node) -> String {
    assert_eq!(node.wait().code(), Some(1));
    let log = fs::read_to_string(node.log()).expect("a log");
    let error = log.lines().last().expect("an error");
    assert_mentions(error, &BOTH_WAYS);
    error.to_owned()
}

/// Starts three brokers of the previous release on old directories, without finalizing.
fn unfinalized(earlier: &Path) -> Cluster {
    let mut cluster = unpacked();
    for node in cluster.nodes_mut() {
        node.set_binary(earlier);
    }
    let cluster = cluster.start_all();
    wait_in_sync(&cluster.addresses(), &[TOPIC, TRIMMED]);
    assert_eq!(level(&cluster), 1);
    cluster
}

#[test]
fn a_broker_beside_an_unfinalized_cluster_changes_nothing_and_joins_it_after_finalizing() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = unfinalized(&earlier);
    let node = cluster.node_mut(3);
    assert!(node.terminate().success());
    let before = contents(&node.data());
    node.set_binary(drave());
    node.start();
    assert_mentions(&assert_exits(node), &["brokers 1, 2", "unchanged"]);
    assert_eq!(contents(&node.data()), before);

    // The directory knows the other brokers, even if `peers` does not list them.
    let peers = node.flag("peers");
    node.set_flag("peers", &format!("3@{}", node.peer()));
    node.start();
    assert_mentions(&assert_exits(node), &["brokers 1, 2", "unchanged"]);
    assert_eq!(contents(&node.data()), before);
    node.set_flag("peers", &peers);

    // A broker without a directory gets none.
    let aside = node.data().with_extension("aside");
    fs::rename(node.data(), &aside).expect("moved");
    node.start();
    assert_exits(node);
    assert!(!node.data().exists());
    fs::rename(&aside, node.data()).expect("moved back");

    node.set_binary(&earlier);
    cluster.start_and_wait([3]);
    assert_eq!(level(&cluster), 1);
    upgrade(&cluster, "finalize");
    for id in 1..=3 {
        let identity = cluster.node(id).data().join("identity.json");
        eventually("the level to be stored", || {
            let stored = fs::read_to_string(&identity).ok()?;
            stored.contains("\"feature_level\": 15").then_some(())
        });
    }
    roll(&mut cluster, drave(), &[TOPIC, TRIMMED]);
    assert_all_data(&cluster.kafka());
}

#[test]
fn an_unfinalized_broker_that_starts_late_follows_the_upgraded_majority() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = unpacked();
    cluster.start_brokers([1, 2]);
    assert_all_data(&Kafka::new(&cluster.bootstrap_without(3)));
    cluster.node_mut(3).set_binary(&earlier);
    cluster.start_and_wait([3]);
    wait_in_sync(&cluster.addresses(), &[TOPIC, TRIMMED]);
    assert_all_data(&cluster.kafka());
}

#[test]
fn a_broker_exits_if_brokers_of_the_previous_release_form_a_cluster_below_its_level() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = Cluster::prepared(4, &[]);
    for id in 1..=3 {
        cluster.node_mut(id).set_binary(&earlier);
    }
    // Broker 4 has no vote. It connects before the others know a level.
    cluster.start_brokers([4, 1, 2]);
    let log = cluster.node(4).log();
    eventually("two connections", || {
        let log = fs::read_to_string(&log).ok()?;
        (log.matches("connected to peer").count() >= 2).then_some(())
    });
    cluster.start_brokers([3]);
    assert_exits(cluster.node_mut(4));
}

#[test]
fn an_old_directory_serves_nothing_without_a_controller() {
    let mut cluster = unpacked();
    cluster.start_brokers([1]);
    let log = cluster.node(1).log();
    eventually("the broker to miss a controller", || {
        let log = fs::read_to_string(&log).ok()?;
        log.contains("no controller").then_some(())
    });
    let open_partitions = |cluster: &Cluster| {
        let metrics = cluster.node(1).metrics();
        metrics.matches("drave_partition_log_end_offset{").count()
    };
    assert_eq!(open_partitions(&cluster), 0);
    // The directory could have ACLs, which the broker does not know yet.
    let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
    let report = wire.call(1, &Query::from(Report).to_request());
    assert!(!report.is_ok_and(|it| it.error_code == code::NONE));
    cluster.start_and_wait([2, 3]);
    assert_all_data(&cluster.kafka());
    eventually("open partitions", || {
        (open_partitions(&cluster) == 3).then_some(())
    });
}

#[test]
fn config_check_says_that_the_first_start_on_an_old_directory_ends_rollbacks() {
    for (level, is_old) in [(1, true), (14, true), (15, false), (16, false)] {
        let mut cluster = Cluster::prepared(1, &[]);
        let archive = PathBuf::from(format!("tests/levels/{level}.tar.gz"));
        unpack(&archive, cluster.node_mut(1));
        let data = cluster.node(1).data();
        let before = contents(&data);
        let file = cluster.dir().join("node.toml");
        fs::write(&file, format!("data = {data:?}\n")).expect("written");
        let output = Command::new(drave())
            .args(["config", "check"])
            .arg(file)
            .env("DRAVE_CLUSTER_ID_FILE", "")
            .output()
            .expect("the command runs");
        assert!(output.status.success(), "{output:?}");
        let warnings = String::from_utf8_lossy(&output.stderr);
        for way in BOTH_WAYS.into_iter().chain(["cannot be rolled back"]) {
            assert_eq!(warnings.contains(way), is_old, "{level}: {warnings}");
        }
        assert_eq!(contents(&data), before);
    }
}
