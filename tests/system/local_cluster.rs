//! The README's commands: a local cluster of real brokers, and the client commands against it.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drave_client::{
    Cluster, Consumer, ConsumerConfig, EARLIEST, Producer, ProducerConfig, list_offsets, records,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cli;
use crate::cluster::{self, local::LocalCluster, ports::free_ports_in_a_row};

/// A local cluster, stopped on drop.
struct Local(LocalCluster);

impl std::ops::Deref for Local {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.0
    }
}

impl Local {
    fn new() -> Local {
        Local(LocalCluster::prepared())
    }

    /// Starts three brokers in the background and waits until they are ready.
    fn up(&self) {
        let port = self.base_port.to_string();
        let arguments = [
            "up",
            "--nodes",
            "3",
            "--base-port",
            &port,
            "--data",
            &self.data(),
        ];
        let printed = succeeds(&drave(&[&arguments[..], &["--detach"]].concat(), ""));
        assert!(printed.contains(&self.bootstrap()), "no address: {printed}");
    }

    fn down(&self) {
        succeeds(&drave(&["down", "--data", &self.data()], ""));
    }

    /// Runs a client command with lines as its input.
    fn client(&self, arguments: &[&str], input: &str) -> Output {
        drave(
            &[arguments, &["--bootstrap", &self.bootstrap()]].concat(),
            input,
        )
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.client(&[arguments, &["--output", "json"]].concat(), "");
        serde_json::from_str(&succeeds(&output)).unwrap()
    }

    /// Pids of the brokers, by id.
    fn pids(&self) -> Vec<i32> {
        let file = Path::new(&self.data()).join("cluster.json");
        let noted: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let processes = noted["processes"].as_array().unwrap().iter();
        processes
            .map(|process| process["pid"].as_i64().unwrap() as i32)
            .collect()
    }

    fn kill(&self, broker: usize) {
        signal(self.pids()[broker - 1], Signal::KILL);
    }
}

fn drave(arguments: &[&str], input: &str) -> Output {
    let mut command = Command::new(cluster::drave());
    command.args(arguments);
    cli::run_with_input(command, input.as_bytes())
}

/// Standard output of a command that must have succeeded.
fn succeeds(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {errors}", output.status);
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Asserts that a command failed, and returns its single line of standard error.
fn fails(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert_eq!(errors.lines().count(), 1, "one clear line: {errors}");
    assert!(errors.starts_with("error: "), "{errors}");
    errors
}

fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_quick_start_works_and_a_restart_keeps_its_data() {
    let local = Local::new();
    local.up();
    succeeds(&local.client(&["topic", "create", "orders", "--partitions", "6"], ""));
    let lines: String = (0..2_000)
        .map(|number| format!("k{}:{number}\n", number % 50))
        .collect();
    succeeds(&local.client(&["produce", "orders", "--key-separator", ":"], &lines));

    let all = [
        "consume",
        "orders",
        "--from-beginning",
        "--max-messages",
        "2000",
        "--print-key",
    ];
    let read = succeeds(&local.client(&all, ""));
    let mut last: BTreeMap<&str, i32> = BTreeMap::new();
    for line in read.lines() {
        let (key, value) = line.split_once('\t').unwrap();
        let value = value.parse().unwrap();
        assert!(
            last.insert(key, value).is_none_or(|before| before < value),
            "order of {key}"
        );
    }
    assert_eq!((read.lines().count(), last.len()), (2_000, 50));

    let group = [
        "consume",
        "orders",
        "--from-beginning",
        "--group",
        "g",
        "--max-messages",
        "700",
    ];
    assert_eq!(succeeds(&local.client(&group, "")).lines().count(), 700);
    let status = local.json(&["cluster", "status"]);
    assert_eq!(
        (
            status["brokers"].as_array().unwrap().len(),
            &status["partitions"]
        ),
        (3, &6.into())
    );
    assert_eq!(local.json(&["topic", "list"])[0]["name"], "orders");
    let printed = fails(&local.client(&["topic", "create", "orders"], ""));
    assert!(printed.contains("TOPIC_ALREADY_EXISTS"), "{printed}");
    let printed = fails(&drave(
        &["up", "--data", &local.data(), "--base-port", "1"],
        "",
    ));
    assert!(printed.contains("is in use"), "{printed}");

    local.down();
    assert!(fails(&drave(&["down", "--data", &local.data()], "")).contains("no cluster is"));
    let printed = fails(&drave(&["up", "--data", &local.data(), "--nodes", "1"], ""));
    assert!(
        printed.contains("a cluster of 3 nodes, but --nodes is 1"),
        "{printed}"
    );

    local.up();
    let group = [
        "consume",
        "orders",
        "--group",
        "g",
        "--max-messages",
        "1300",
    ];
    assert_eq!(succeeds(&local.client(&group, "")).lines().count(), 1_300);
    assert_eq!(succeeds(&local.client(&all, "")).lines().count(), 2_000);
    succeeds(&local.client(&["topic", "delete", "orders"], ""));
    assert_eq!(local.json(&["topic", "list"]).as_array().unwrap().len(), 0);
}

fn supervised(local: &Local) -> Child {
    let printed = Path::new(&local.data()).with_extension("out");
    let supervisor = Command::new(cluster::drave())
        .args(["up", "--nodes", "3", "--data", &local.data()])
        .args(["--base-port", &local.base_port.to_string()])
        .stdin(Stdio::null())
        .stdout(std::fs::File::create(&printed).unwrap())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // Until the supervisor prints this message, it gives up if a broker exits.
    wait_until("three brokers", || {
        let printed = std::fs::read_to_string(&printed).unwrap();
        printed.contains("Press Ctrl-C to stop")
    });
    supervisor
}

#[test]
fn every_coordinator_has_a_leader_when_up_returns() {
    let local = Local::new();
    // The first start creates the coordinators, and the others elect their leaders again.
    for _ in 0..3 {
        local.up();
        let status = local.json(&["cluster", "status"]);
        assert!(status["coordinator_groups"].as_u64() > Some(0), "{status}");
        assert_eq!(status["coordinators_without_leader"], 0, "{status}");
        local.down();
    }
}

#[test]
fn ctrl_c_or_killing_the_supervisor_stops_every_broker() {
    let local = Local::new();
    for (kill, code) in [(Signal::INT, Some(0)), (Signal::KILL, None)] {
        let mut supervisor = supervised(&local);
        let pids = local.pids();
        signal(supervisor.id() as i32, kill);
        assert_eq!(supervisor.wait().unwrap().code(), code);
        wait_until("the brokers' end", || {
            !pids.iter().any(|pid| is_alive(*pid))
        });
    }
}

#[test]
fn a_killed_broker_is_restarted() {
    let local = Local::new();
    let mut supervisor = supervised(&local);
    let before = local.pids();
    local.kill(2);
    wait_until("another process", || local.pids()[1] != before[1]);
    wait_until("three brokers up", || {
        let status = local.json(&["cluster", "status"]);
        let brokers = status["brokers"].as_array().unwrap();
        brokers
            .iter()
            .filter(|broker| broker["alive"] == true)
            .count()
            == 3
    });
    signal(supervisor.id() as i32, Signal::TERM);
    assert_eq!(supervisor.wait().unwrap().code(), Some(0));
}

#[test]
fn up_restarts_only_the_dead_brokers() {
    let local = Local::new();
    local.up();
    let before = local.pids();
    local.kill(2);
    wait_until("the broker's end", || !is_alive(before[1]));
    let again = drave(&["up", "--data", &local.data()], "");
    succeeds(&again);
    let message = String::from_utf8_lossy(&again.stderr);
    assert!(message.contains("starting node 2"), "{message}");
    let now = local.pids();
    assert_eq!((now[0], now[2]), (before[0], before[2]));
    assert!(now[1] != before[1] && now.iter().all(|pid| is_alive(*pid)));
    let printed = fails(&drave(&["up", "--data", &local.data()], ""));
    assert!(printed.contains("is in use"), "{printed}");
}

#[test]
fn up_makes_a_running_supervisor_restart_a_dead_broker() {
    let local = Local::new();
    let mut supervisor = supervised(&local);
    let before = local.pids();
    // A broker that fails this soon after its start is not restarted automatically.
    signal(before[1], Signal::ALARM);
    wait_until("the broker's end", || !is_alive(before[1]));
    succeeds(&drave(&["up", "--data", &local.data()], ""));
    let now = local.pids();
    assert!(now[1] != before[1] && is_alive(now[1]));
    signal(supervisor.id() as i32, Signal::TERM);
    assert_eq!(supervisor.wait().unwrap().code(), Some(0));
    wait_until("the brokers' end", || !now.iter().any(|pid| is_alive(*pid)));
}

/// Runs the README's third step at a low rate, with the cluster's own ports and directory.
fn test_durability(local: &Local, flags: &[&str]) -> Output {
    let data = local.data();
    let report = format!("--report={data}/report");
    let command = ["bench", "durability", "--driver=up", "--data", &data];
    let load = [
        "--rate=100",
        "--share-consumers=0",
        "--transformers=0",
        &report,
    ];
    local.client(&[&command[..], &load, flags].concat(), "")
}

#[test]
fn the_driver_of_a_supervised_cluster_kills_a_broker_and_ends_with_a_plain_verdict() {
    let local = Local::new();
    let mut supervisor = supervised(&local);
    succeeds(&local.client(&["topic", "create", "orders"], ""));
    let before = local.pids();
    let output = test_durability(&local, &["--scenario=kill-leader"]);
    let printed = succeeds(&output);
    let starts = [
        "drave at 127.0.0.1:",
        "  written  ",
        "  faults   kill -9 of broker ",
        "  lost     no acknowledged record",
        "  paused   ",
        "verdict: passed",
        "report: ",
    ];
    let lines = Vec::from_iter(printed.lines().filter(|it| !it.is_empty()));
    assert_eq!(lines.len(), starts.len(), "{printed}");
    for (line, start) in lines.iter().zip(starts) {
        assert!(line.starts_with(start), "{printed}");
    }
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(messages.starts_with("plan: run kill-leader"), "{messages}");
    let last = messages.lines().last().unwrap();
    assert!(last.starts_with("not tested: a crash of all"), "{messages}");
    let after = local.pids();
    assert_eq!(after.iter().filter(|it| before.contains(it)).count(), 2);
    signal(supervisor.id() as i32, Signal::TERM);
    assert_eq!(supervisor.wait().unwrap().code(), Some(0));
}

mod faults {
    use super::*;

    #[test]
    fn the_driver_kills_no_detached_broker_and_touches_no_other_cluster() {
        let local = Local::new();
        local.up();
        let other = cluster::Cluster::start_with(1, &[]);
        let flags = ["--driver=up", "--dry-run", "--data", &local.data()];
        let report = format!("--report={}/report", local.data());
        let target = ["--bootstrap", &other.address(1), &report];
        let refused = drave(
            &[&["bench", "durability"][..], &flags, &target].concat(),
            "",
        );
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(
            errors.contains("does not belong to the cluster"),
            "{errors}"
        );
        let before = local.pids();
        let refused = test_durability(&local, &["--scenario=kill-leader"]);
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(errors.contains("without --detach"), "{errors}");
        assert_eq!((refused.status.code(), local.pids()), (Some(3), before));
    }

    #[test]
    fn the_driver_asks_before_it_stops_a_topic_and_restarts_all_brokers() {
        let local = Local::new();
        let mut supervisor = supervised(&local);
        let before = local.pids();
        succeeds(&test_durability(&local, &["--scenario=kill-all"]));
        let after = local.pids();
        assert!(after.iter().all(|it| is_alive(*it) && !before.contains(it)));
        succeeds(&local.client(&["topic", "create", "single", "-r", "1"], ""));
        let refused = test_durability(&local, &["--scenario=kill-leader"]);
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(errors.contains("pass --yes"), "{errors}");
        signal(supervisor.id() as i32, Signal::TERM);
        assert_eq!(supervisor.wait().unwrap().code(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drave_produce_writes_each_record_once_and_in_order_across_a_leader_kill() {
    const RECORDS: usize = 30_000;
    let local = Local::new();
    local.up();
    succeeds(&local.client(&["topic", "create", "orders", "--partitions", "3"], ""));
    let brokers: Vec<String> = (0..3)
        .map(|node| format!("127.0.0.1:{}", local.base_port + node * 10))
        .collect();
    let cluster = Cluster::new(&brokers.join(","), "test");
    let failure = Arc::new(Mutex::new(None));
    let noted = failure.clone();
    let config = ProducerConfig {
        batch_bytes: 4096,
        ..ProducerConfig::default()
    };
    let producer = Producer::new(cluster.clone(), "orders", config, move |batch| {
        if let Err(error) = batch.outcome {
            noted.lock().unwrap().get_or_insert(error);
        }
    });
    let producer = producer.await.unwrap();
    for number in 0..RECORDS {
        if number == RECORDS / 3 {
            let leader = cluster.leaders("orders", false).await.unwrap()[0];
            local.kill(leader as usize);
        }
        let value = number.to_string();
        producer
            .send(number % 3, None, Some(value.as_bytes()))
            .await
            .unwrap();
        if number % 100 == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    producer.flush().await.unwrap();
    assert!(failure.lock().unwrap().is_none(), "{failure:?}");

    let from = list_offsets(&cluster, "orders", EARLIEST).await.unwrap();
    let consumer = Consumer::start(cluster, "orders", &from, ConsumerConfig::default());
    let mut consumer = consumer.await.unwrap();
    let mut next = [0, 1, 2];
    let mut read = 0;
    while read < RECORDS {
        let fetched = tokio::time::timeout(Duration::from_secs(30), consumer.next()).await;
        let fetched = fetched.expect("records in time").unwrap().unwrap();
        for record in fetched
            .batches
            .iter()
            .flat_map(|batch| records(batch).unwrap())
        {
            let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            let expected = &mut next[fetched.partition as usize];
            assert_eq!(
                value,
                expected.to_string(),
                "partition {}",
                fetched.partition
            );
            *expected += 3;
            read += 1;
        }
    }
}

#[test]
fn a_detached_cluster_keeps_running_when_its_output_is_not_read() {
    let local = Local::new();
    let port = local.base_port.to_string();
    let mut process = Command::new(cluster::drave())
        .args(["up", "--detach", "--base-port", &port])
        .args(["--data", &local.data()])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    drop(process.stdout.take());
    assert!(process.wait().unwrap().success());
    succeeds(&local.client(&["topic", "create", "orders"], ""));
}

/// In a container, the session leader can be outside the PID namespace. The session id is then 0.
#[test]
fn a_detached_cluster_starts_in_a_pid_namespace() {
    let in_namespace = |script: &str, arguments: &[&str]| {
        Command::new("unshare")
            .args(["--map-root-user", "--pid", "--fork", "--mount-proc"])
            .args(["sh", "-c", script])
            .args(arguments)
            .output()
    };
    if !in_namespace("true", &[]).is_ok_and(|output| output.status.success()) {
        return cluster::skipped("a PID namespace", "unshare is missing or not permitted");
    }
    let folder = tempfile::tempdir().unwrap();
    let arguments = [
        cluster::drave().display().to_string(),
        folder.path().display().to_string(),
        free_ports_in_a_row(5).to_string(),
    ];
    let script = r#""$0" up --detach --data "$1" --base-port "$2" && "$0" down --data "$1""#;
    let output = in_namespace(script, &arguments.each_ref().map(String::as_str)).unwrap();
    assert!(succeeds(&output).contains("drave is up"));
}

#[test]
fn up_checks_its_remote_storage_and_keeps_it_for_later_starts() {
    let local = Local::new();
    let (data, port) = (local.data(), local.base_port.to_string());
    let up = |more: &[&str]| {
        let arguments = ["up", "--detach", "--data", &data, "--base-port", &port];
        drave(&[&arguments[..], more].concat(), "")
    };
    let refused = |url: &str, reason: &str| {
        let output = up(&["--remote", url]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(reason),
            "{error}"
        );
    };
    let parent = format!("file://{}", local.folder.path().display());
    refused("file://bucket", "absolute path");
    refused("file:///dev/null/bucket", "cannot create");
    succeeds(&up(&["--remote", &format!("{parent}/new/bucket")]));
    local.down();
    refused(&parent, "copy all objects");
    succeeds(&up(&[]));
    let create = [
        "topic",
        "create",
        "t",
        "--config=remote.storage.enable=true",
    ];
    succeeds(&local.client(&create, ""));
}
