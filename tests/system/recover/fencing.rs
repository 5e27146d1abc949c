//! A recovery starts a generation, which fences lost directories and brokers with another plan.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use super::{create, destroy, follow_runbook, recover, report, wait_healthy, wait_held, write};
use crate::cluster::corruption::copy;
use crate::cluster::kafka::Kafka;
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::cluster::{Cluster, Node, drave, skipped};
use crate::security::{fails, succeeds};
use crate::steps::StartBrokers;
use crate::upgrade::earlier;

const TOPIC: &str = "orders";
const FLAGS: &[&str] = &["--coordinator-groups=1"];
const LOST: &str = "has declared this directory lost";
const OUTDATED: &str = "is older than the state that other brokers have seen";

fn with_a_record(cluster: Cluster) -> Cluster {
    let (kafka, all) = (cluster.kafka(), 1..=cluster.addresses().len() as i32);
    create(&kafka, TOPIC, &[all.clone().collect()]);
    write(&kafka, TOPIC, 0, "before");
    all.for_each(|id| wait_held(&cluster, id, TOPIC, 0, 1));
    cluster
}

fn kill_all(cluster: &mut Cluster) {
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
}

fn log(node: &Node) -> String {
    fs::read_to_string(node.log()).unwrap()
}

#[track_caller]
fn assert_exits(cluster: &mut Cluster, id: i32, words: &str) {
    assert_eq!(cluster.node_mut(id).wait().code(), Some(1));
    let log = log(cluster.node(id));
    let last = log.lines().last().unwrap();
    assert!(last.contains(words), "{last}");
}

#[track_caller]
fn assert_refused(output: &Output, words: &str) {
    let printed = fails(output);
    assert!(printed.contains(words), "{printed}");
}

fn subcommand(node: &Node, name: &str, more: &[&str]) {
    let mut command = Command::new(drave());
    command.args(["recover", name, "--yes"]).args(node.flags());
    succeeds(&command.args(more).output().unwrap());
}

fn save_report(cluster: &Cluster, id: i32) -> String {
    let path = cluster.dir().join(format!("broker-{id}.json"));
    fs::write(&path, report(cluster.node(id), &["--new-disk"])).unwrap();
    path.display().to_string()
}

fn save_volume(cluster: &Cluster, id: i32, name: &str) {
    let data = cluster.node(id).data();
    copy(&data, &data.with_extension(name));
}

fn use_volume(cluster: &Cluster, id: i32, name: &str) {
    let data = cluster.node(id).data();
    if data.exists() {
        fs::remove_dir_all(&data).unwrap();
    }
    copy(&data.with_extension(name), &data);
}

/// The distinct values in the topic, because a write is repeated if its response is lost.
fn values(cluster: &Cluster, via: i32) -> Vec<String> {
    let kafka = Kafka::new(&cluster.address(via));
    kafka.wait_leaders(TOPIC, 1);
    let records = kafka.read_all(TOPIC, 0).into_iter();
    let mut values: Vec<_> = records
        .map(|it| String::from_utf8(it.value).unwrap())
        .collect();
    values.dedup();
    values
}

/// Recovers on broker 1, which has missed a record, and starts that broker.
fn recover_on_broker_1(cluster: &mut Cluster) {
    cluster.node_mut(1).kill();
    write(&cluster.kafka(), TOPIC, 0, "missed");
    kill_all(cluster);
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    cluster.start_brokers([1]);
    assert_eq!(values(cluster, 1), ["before"]);
}

#[test]
fn lost_brokers_stay_fenced_and_keep_their_records() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    recover_on_broker_1(&mut cluster);
    for _with_and_without_the_survivor in 0..2 {
        cluster.start_brokers([2, 3]);
        (2..=3).for_each(|id| assert_exits(&mut cluster, id, LOST));
        cluster.node_mut(1).kill();
    }
    let alone = recover(cluster.node(2), &["--lost=1,3", "--yes"]);
    assert_refused(&alone, "directory of broker 2 lost");

    let mut survivor = Command::new(drave());
    survivor.args(["recover", "quarantine", "--yes"]);
    survivor.args(cluster.node(1).flags());
    assert_refused(&survivor.output().unwrap(), "the only voter");
    subcommand(cluster.node(2), "quarantine", &[]);
    cluster.start_brokers([1, 2]);
    write(&cluster.kafka(), TOPIC, 0, "after");
    assert_eq!(values(&cluster, 1), ["before", "after"]);

    kill_all(&mut cluster);
    subcommand(cluster.node(3), "new-cluster", &[]);
    succeeds(&recover(cluster.node(3), &["--lost=1,2", "--yes"]));
    cluster.start_brokers([3]);
    assert_eq!(values(&cluster, 3), ["before", "missed"]);
}

#[test]
fn a_restore_readmits_fenced_directories() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    recover_on_broker_1(&mut cluster);
    cluster.start_brokers([2]);
    assert_exits(&mut cluster, 2, LOST);
    kill_all(&mut cluster);
    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    (1..=3).for_each(|id| subcommand(cluster.node(id), "restore", &[&a, &b, &c, "--prefer=2"]));
    cluster.start_brokers(1..=3);
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 1), ["before", "missed"]);
}

#[test]
fn a_restore_can_be_made_up_on_a_broker_while_the_others_run() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    wait_healthy(&cluster);
    kill_all(&mut cluster);
    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    (1..=2).for_each(|id| subcommand(cluster.node(id), "restore", &[&a, &b, &c]));
    cluster.start_brokers([1, 2]);
    // Their copies are as good as the third, which the plan keeps.
    Kafka::new(&cluster.address(1)).wait_leaders(TOPIC, 1);
    subcommand(cluster.node(3), "restore", &[&a, &b, &c]);
    cluster.start_brokers([3]);
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 1), ["before"]);
}

#[test]
fn a_broker_that_was_restored_from_an_older_backup_fences_the_lost_majority() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    kill_all(&mut cluster);
    save_volume(&cluster, 1, "backup");
    cluster.start_all_and_wait();
    kill_all(&mut cluster);
    use_volume(&cluster, 1, "backup");
    let report = save_report(&cluster, 1);
    subcommand(cluster.node(1), "restore", &[&report, "--without=2,3"]);
    cluster.start_brokers([1]);
    assert_eq!(values(&cluster, 1), ["before"]);
    cluster.start_brokers([2, 3]);
    (2..=3).for_each(|id| assert_exits(&mut cluster, id, LOST));
    assert_eq!(values(&cluster, 1), ["before"]);
}

#[test]
fn a_former_volume_that_is_not_outdated_does_not_stop_a_restored_majority() {
    // The former volume is the survivor's, or a replacement that the restored brokers never saw.
    for former in [1, 2] {
        let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
        kill_all(&mut cluster);
        (2..=3).for_each(|id| save_volume(&cluster, id, "backup"));
        destroy(&mut cluster, &[2, 3]);
        succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
        cluster.start_brokers([1, 2]);
        write(&cluster.kafka(), TOPIC, 0, "abandoned");
        kill_all(&mut cluster);
        save_volume(&cluster, former, "former");
        destroy(&mut cluster, &[1]);
        (2..=3).for_each(|id| use_volume(&cluster, id, "backup"));
        let [b, c] = [2, 3].map(|id| save_report(&cluster, id));
        (2..=3).for_each(|id| subcommand(cluster.node(id), "restore", &[&b, &c, "--without=1"]));
        cluster.start_brokers(1..=3);
        wait_healthy(&cluster);

        cluster.node_mut(former).kill();
        use_volume(&cluster, former, "former");
        cluster.start_brokers([former]);
        assert_exits(&mut cluster, former, "follow different plans");
        write(&Kafka::new(&cluster.address(3)), TOPIC, 0, "after");
        assert_eq!(values(&cluster, 3), ["before", "after"]);
    }
}

#[test]
fn a_volume_from_another_history_exits_and_stops_no_majority() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    kill_all(&mut cluster);
    (1..=3).for_each(|id| save_volume(&cluster, id, "fork"));
    cluster.start_all_and_wait();
    kill_all(&mut cluster);
    save_volume(&cluster, 3, "abandoned");
    (1..=3).for_each(|id| use_volume(&cluster, id, "fork"));
    cluster.start_all_and_wait();

    // Each side now has incarnations of the other side that it lacks.
    cluster.node_mut(3).kill();
    use_volume(&cluster, 3, "abandoned");
    cluster.node_mut(3).set_flag("on-corruption", "stop");
    cluster.start_brokers([3]);
    assert_exits(&mut cluster, 3, OUTDATED);
    write(&Kafka::new(&cluster.address(1)), TOPIC, 0, "after");
    for id in [1, 2] {
        assert!(cluster.node_mut(id).terminate().success());
    }
    destroy(&mut cluster, &[3]);
    cluster.start_all_and_wait();
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 3), ["before", "after"]);
}

/// Returns a running cluster that was restored from backups. Each broker has a `former` volume,
/// which has run since its backup.
fn restored_from_backups() -> Cluster {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    kill_all(&mut cluster);
    (1..=3).for_each(|id| save_volume(&cluster, id, "backup"));
    cluster.start_all_and_wait();
    wait_healthy(&cluster);
    kill_all(&mut cluster);
    for id in 1..=3 {
        save_volume(&cluster, id, "former");
        use_volume(&cluster, id, "backup");
    }
    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    (1..=3).for_each(|id| subcommand(cluster.node(id), "restore", &[&a, &b, &c]));
    cluster.start_all_and_wait();
    wait_healthy(&cluster);
    cluster
}

#[test]
fn a_restored_majority_declares_a_former_volume_outdated() {
    let mut cluster = restored_from_backups();
    cluster.node_mut(3).kill();
    use_volume(&cluster, 3, "former");
    cluster.node_mut(3).set_flag("on-corruption", "stop");
    cluster.start_brokers([3]);
    assert_exits(&mut cluster, 3, OUTDATED);
    write(&Kafka::new(&cluster.address(1)), TOPIC, 0, "after");
}

#[test]
fn one_restored_volume_fences_a_former_majority_without_discarding_its_data() {
    // The brokers cannot tell whether the restore was real, or a test without `new-cluster`.
    let mut cluster = restored_from_backups();
    kill_all(&mut cluster);
    (2..=3).for_each(|id| use_volume(&cluster, id, "former"));
    cluster.start_brokers([2, 3]);
    write(&Kafka::new(&cluster.address(2)), TOPIC, 0, "after");
    cluster.start_brokers([1]);
    (2..=3).for_each(|id| assert_exits(&mut cluster, id, "follow different plans"));
    assert!(cluster.node_mut(1).exit_status().is_none());

    // It was a test, so the operator follows the message with the real volume of broker 1.
    kill_all(&mut cluster);
    use_volume(&cluster, 1, "former");
    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    for id in 1..=3 {
        succeeds(&recover(cluster.node(id), &[&a, &b, &c, "--yes"]));
    }
    cluster.start_brokers(1..=3);
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 1), ["before", "after"]);
}

#[test]
fn a_replacement_fences_a_broker_that_the_survivor_never_knew() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    cluster.node_mut(1).kill();
    let unknown = cluster.start_new(2);
    assert_eq!(values(&cluster, unknown), ["before"]);
    recover_on_broker_1(&mut cluster);
    destroy(&mut cluster, &[2]);
    cluster.start_brokers([2]);
    write(&cluster.kafka(), TOPIC, 0, "after");
    cluster.node_mut(1).kill();
    cluster.start_brokers([unknown]);
    assert_exits(&mut cluster, unknown, LOST);
}

#[test]
fn a_lost_broker_stores_its_fence_on_a_full_disk() {
    let flags = [FLAGS[0], "--disk-reserve-bytes=16777216"];
    let Some((cluster, disk)) = small_disk::prepare(3, 2, FileSystem::Tmpfs(256 * MIB), &flags)
    else {
        return;
    };
    let (mut cluster, disk) = (with_a_record(cluster.start_all()), disk);
    [1, 3]
        .into_iter()
        .for_each(|id| cluster.node_mut(id).kill());
    crate::cluster::signal("STOP", cluster.node(2).pid());
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    cluster.start_brokers([1]);
    disk.fill_completely();
    crate::cluster::signal("CONT", cluster.node(2).pid());
    assert_exits(&mut cluster, 2, LOST);
    cluster.node_mut(1).kill();
    cluster.start_brokers([2]);
    assert_exits(&mut cluster, 2, LOST);
}

#[test]
fn outdated_reports_are_refused_and_an_omitted_step_can_be_made_up() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    kill_all(&mut cluster);
    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    let all = [&a, &b, &c, "--lost=2,3", "--yes"];
    assert_refused(&recover(cluster.node(1), &all), "has a report with data");
    cluster.start_all_and_wait();
    kill_all(&mut cluster);
    destroy(&mut cluster, &[2, 3]);
    save_report(&cluster, 1);
    assert_refused(&recover(cluster.node(1), &all), "broker 2 is outdated");

    (2..=3).for_each(|id| drop(save_report(&cluster, id)));
    (1..=2).for_each(|id| drop(succeeds(&recover(cluster.node(id), &all))));
    cluster.start_brokers(1..=3);
    assert_exits(&mut cluster, 3, "Run the same command on this broker");
    succeeds(&recover(cluster.node(3), &all));
    cluster.start_brokers([3]);
    wait_healthy(&cluster);
}

#[test]
fn brokers_with_different_plans_stop_and_are_reconciled_without_a_loss() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    destroy(&mut cluster, &[3]);
    cluster.node_mut(1).kill();
    let early = recover(
        cluster.node(1),
        &[&save_report(&cluster, 1), "--lost=3", "--yes"],
    );
    assert_refused(&early, "running without a report on broker 2");
    cluster.node_mut(2).kill();
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    succeeds(&recover(cluster.node(2), &["--lost=1,3", "--yes"]));
    cluster.start_brokers([1, 3]);
    write(&cluster.kafka(), TOPIC, 0, "after");
    kill_all(&mut cluster);
    cluster.start_brokers([2]);
    assert_eq!(values(&cluster, 2), ["before"]);
    cluster.start_brokers([1]);
    (1..=2).for_each(|id| assert_exits(&mut cluster, id, "follow different plans"));

    let [a, b, c] = [1, 2, 3].map(|id| save_report(&cluster, id));
    (1..=3).for_each(|id| drop(succeeds(&recover(cluster.node(id), &[&a, &b, &c, "--yes"]))));
    cluster.start_brokers(1..=3);
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 2), ["before", "after"]);

    // A further disaster starts the next generation.
    wait_held(&cluster, 2, TOPIC, 0, 2);
    kill_all(&mut cluster);
    destroy(&mut cluster, &[1, 3]);
    follow_runbook(&mut cluster, &[1, 3]);
    wait_healthy(&cluster);
    assert_eq!(values(&cluster, 1), ["before", "after"]);
}

#[test]
fn a_drill_on_a_copy_does_not_fence_the_original_cluster() {
    let mut cluster = with_a_record(Cluster::start_with(3, FLAGS));
    kill_all(&mut cluster);
    let disks = cluster.dir().join("copies");
    copy(&cluster.node(1).data(), &disks.join("1"));
    let mut drill = Cluster::on_copies(1, &disks);
    drill
        .node_mut(1)
        .set_flag("peers", &cluster.node(1).flag("peers"));
    succeeds(&recover(drill.node(1), &["--lost=2,3", "--yes"]));
    cluster.start_all_and_wait();
    drill.start_brokers([1]);
    for _before_and_after_a_restart in 0..2 {
        assert_exits(&mut drill, 1, "`drave recover new-cluster`");
        drill.start_brokers([1]);
    }
    drill.node_mut(1).wait();
    drill.node_mut(1).remove_flag("peers");
    subcommand(drill.node(1), "new-cluster", &[]);
    drill.start_brokers([1]);
    assert_eq!(values(&drill, 1), ["before"]);
    kill_all(&mut cluster);
    drop(drill);
    cluster.start_all_and_wait();
    write(&cluster.kafka(), TOPIC, 0, "after");
}

fn restart_with(cluster: &mut Cluster, id: i32, binary: &Path) {
    cluster.node_mut(id).kill();
    cluster.node_mut(id).set_binary(binary);
    cluster.start_and_wait([id]);
}

#[test]
fn a_recovery_during_an_upgrade_fences_old_versions_and_allows_a_rollback() {
    let Some(earlier) = earlier() else {
        return skipped(
            "a recovery during an upgrade",
            "TEST_EARLIER names no program",
        );
    };
    let mut cluster = with_a_record(Cluster::start_binary(&earlier, 3));
    cluster.node_mut(1).set_binary(drave());
    recover_on_broker_1(&mut cluster);
    for id in [2, 3] {
        cluster.node_mut(id).set_flag("on-corruption", "stop");
        cluster.start_brokers([id]);
        assert_exits(&mut cluster, id, "has declared this directory lost");
    }
    destroy(&mut cluster, &[2, 3]);
    cluster.start_and_wait([2, 3]);
    wait_healthy(&cluster);
    for (id, binary) in [(2, drave()), (1, &earlier), (3, drave()), (1, drave())] {
        restart_with(&mut cluster, id, binary);
    }
    write(&cluster.kafka(), TOPIC, 0, "after");
    assert_eq!(values(&cluster, 1), ["before", "after"]);
}
