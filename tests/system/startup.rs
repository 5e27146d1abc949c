//! A broker that can't start prints a one-line error, exits with a nonzero status, and changes no
//! data. A stopped broker serves its data again after the next start.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kafka_protocol::messages::DescribeClusterRequest;

use super::topics::configs::alter;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::latency::assert_failover;
use crate::cluster::replication::directory_id;
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::steps::{ProduceOk, StartBrokers};

/// Starts a broker that must fail; returns the last line of its standard error.
fn refused(args: &[String]) -> String {
    let mut process = Command::new(cluster::drave())
        .arg("server")
        .args(args)
        .env("DRAVE_CLUSTER_ID_FILE", "")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the built binary starts");
    let deadline = Instant::now() + Duration::from_secs(20);
    let status = loop {
        if let Some(status) = process.try_wait().expect("its status") {
            break status;
        }
        if Instant::now() > deadline {
            process.kill().ok();
            process.wait().ok();
            panic!("drave server {args:?} runs on");
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let mut printed = String::new();
    std::io::Read::read_to_string(
        &mut process.stderr.take().expect("standard error"),
        &mut printed,
    )
    .expect("text");
    assert!(!status.success(), "drave server {args:?}: exit code 0");
    assert!(status.code().is_some(), "drave server {args:?}: {status}");
    assert!(!printed.contains("panicked at"), "{printed}");
    // There may be log lines before; the last line has the whole error.
    let last = printed
        .trim_end()
        .lines()
        .last()
        .unwrap_or_default()
        .to_owned();
    assert!(!last.is_empty(), "drave server {args:?} prints nothing");
    last
}

fn strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

/// Every file below a folder with its content.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().expect("a file type").is_dir() {
            found.extend(contents(&entry.path()))
        } else {
            drop(found.insert(entry.path(), fs::read(entry.path()).expect("a file")))
        }
    }
    found
}

/// Returns the flags for a standalone broker on free ports, with its data in `dir`.
fn alone(dir: &Path) -> Vec<String> {
    let ports = cluster::ports::free_ports(3);
    vec![
        "--node-id=1".to_owned(),
        format!("--listen=127.0.0.1:{}", ports[0]),
        format!("--peer-listen=127.0.0.1:{}", ports[1]),
        format!("--http-listen=127.0.0.1:{}", ports[2]),
        "--cluster-id-file=".to_owned(),
        format!("--data={}", dir.join("data").display()),
    ]
}

#[test]
fn systemd_restarts_a_broker_after_a_port_conflict_but_not_an_invalid_setting() {
    let unit = include_str!("../../packages/system/drave.service");
    let directive = |name: &str| {
        let value = unit.lines().find_map(|line| line.strip_prefix(name));
        value.expect("a directive of the unit")
    };
    let variable = directive("Environment=").split_once('=');
    let is_retried = |status: i32| {
        let mut final_statuses = directive("RestartPreventExitStatus=").split(' ');
        !final_statuses.any(|it| it == status.to_string())
    };
    let dir = tempfile::tempdir().expect("a folder");
    let status = |flag: &str, variable: Option<(&str, &str)>| {
        let mut flags = alone(dir.path());
        let name = flag.split_inclusive('=').next().expect("a name");
        flags.retain(|it| !it.starts_with(name));
        let mut server = Command::new(cluster::drave());
        server.arg("server").args(flags).arg(flag).envs(variable);
        let output = server.output().expect("the built binary starts");
        output.status.code().expect("an exit status")
    };
    let garbled = dir.path().join("node.toml");
    fs::write(&garbled, "node_id = = 1\n").expect("written");
    let garbled = format!("--config={}", garbled.display());
    for invalid in [&*garbled, "--num-partitions=many", "--log=verbose"] {
        assert!(!is_retried(status(invalid, variable)), "{invalid}");
        assert_eq!(status(invalid, None), 1, "{invalid}");
    }
    assert!(!is_retried(status("--no-such-flag=1", variable)));
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let in_use = format!("--listen={}", taken.local_addr().expect("its address"));
    assert!(is_retried(status(&in_use, variable)));
}

#[test]
fn an_invalid_config_gets_a_one_line_error_and_creates_no_files() {
    let dir = tempfile::tempdir().expect("a folder");
    let data = dir.path().join("data");
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let data_line = format!("data = \"{}\"\n", data.display());
    let unknown = file(
        "unknown.toml",
        &format!("{data_line}node_id = 1\nno_such_key = 5\n"),
    );
    let wrong = file("wrong.toml", &format!("{data_line}node_id = \"one\"\n"));
    let garbled = file("garbled.toml", "node_id = = 1\n");
    let binary = dir.path().join("binary.toml");
    fs::write(&binary, [0xff, 0xfe, 0x00]).expect("written");
    let missing = dir.path().join("missing.toml").display().to_string();
    let folder = dir.path().display().to_string();
    let config = |path: &str| strings(&["--config", path]);
    let data_flag = format!("--data={}", data.display());
    let cases = [
        (config(&unknown), "no_such_key"),
        (config(&wrong), "node_id"),
        (config(&garbled), "garbled.toml"),
        (config(&binary.display().to_string()), "binary.toml"),
        (config(&missing), "missing.toml"),
        (config(&folder), &folder),
        (strings(&["--no-such-flag", &data_flag]), "no-such-flag"),
        (strings(&["--listen=nowhere", &data_flag]), "listen"),
        (
            strings(&[
                "--node-id=9",
                "--peers=1@127.0.0.1:1,2@127.0.0.1:2",
                &data_flag,
            ]),
            "9",
        ),
    ];
    for (args, expected) in cases {
        let line = refused_flags(&args);
        assert!(
            line.contains(expected),
            "drave server {args:?} prints {line:?}, not {expected:?}"
        );
        assert!(
            !data.exists(),
            "drave server {args:?} made its data directory"
        );
    }
}

/// Like [`refused`], but for invalid flags, whose error has more than one line.
fn refused_flags(args: &[String]) -> String {
    if args[0].starts_with("--no-such") || args[0].starts_with("--listen") {
        let output = Command::new(cluster::drave())
            .arg("server")
            .args(args)
            .output()
            .expect("the built binary starts");
        assert!(!output.status.success());
        return String::from_utf8(output.stderr).expect("text");
    }
    refused(args)
}

#[test]
fn a_port_in_use_is_named_in_the_error() {
    let dir = tempfile::tempdir().expect("a folder");
    for flag in ["--listen", "--peer-listen", "--http-listen"] {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("its address").to_string();
        let mut args = alone(dir.path());
        args.retain(|arg| !arg.starts_with(&format!("{flag}=")));
        args.push(format!("{flag}={address}"));
        let line = refused(&args);
        assert!(line.contains(&address), "{flag}: {line:?}");
    }
}

#[test]
fn a_broker_with_the_id_of_a_running_broker_is_refused() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().expect("a folder");
    // A duplicate broker id occurs if a replaced machine is switched on again, or a configuration
    // is copied.
    let mut args = alone(dir.path());
    args[0] = "--node-id=3".to_owned();
    args.push(format!("--peers={}", cluster.node(3).flag("peers")));
    let line = refused(&args);
    assert!(
        line.contains("another broker 3 is already running"),
        "{line:?}"
    );

    // The same applies with an old configuration that has a peer's former address.
    let gone = TcpListener::bind("127.0.0.1:0").expect("a port");
    let gone = gone.local_addr().expect("its address");
    let peers = cluster.node(3).flag("peers");
    let peers = peers.split(',').map(|peer| match peer.strip_prefix("2@") {
        Some(_) => format!("2@{gone}"),
        None => peer.to_owned(),
    });
    args.pop();
    args.push(format!("--peers={}", peers.collect::<Vec<_>>().join(",")));
    let line = refused(&args);
    assert!(line.contains("according to broker 1: stop"), "{line:?}");
    let health = Kafka::new(&cluster.bootstrap()).metadata(&[]);
    assert_eq!(health.expect("a response").brokers.len(), 3);
}

#[test]
fn peers_refuse_a_broker_with_the_data_directory_of_another_cluster() {
    let mut stranger = Cluster::start_with(1, &[]);
    assert!(stranger.node_mut(1).terminate().success());
    let mut cluster = Cluster::start();
    // Broker 1 restarts with the other cluster's directory.
    assert!(cluster.node_mut(1).terminate().success());
    let mut args = cluster.node(1).flags().to_vec();
    let own = format!("--data={}", cluster.node(1).data().display());
    let data = stranger.node(1).data();
    for arg in &mut args {
        if *arg == own {
            *arg = format!("--data={}", data.display());
        }
    }
    assert!(args.iter().any(|arg| arg.contains("--data=")), "{args:?}");
    let line = refused(&args);
    assert!(
        line.contains("another cluster") && line.contains(&data.display().to_string()),
        "{line:?}"
    );
    cluster.start_and_wait([1]);
    stranger.start_and_wait([1]);
}

#[test]
fn a_data_directory_of_another_node_or_cluster_is_refused_and_left_unchanged() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("kept", 1, &[]);
    kafka.produce_ok("kept", 0, Batch::of(&[("k", "v")]).encode());
    let data = cluster.node(1).data();

    // The directory is refused while its owner runs.
    let mut args = alone(Path::new("/nonexistent"));
    args.pop();
    args.push(format!("--data={}", data.display()));
    let line = refused(&args);
    assert!(line.contains(&data.display().to_string()), "{line:?}");

    assert!(cluster.node_mut(1).terminate().success());
    let before = contents(&data);
    assert!(!before.is_empty());
    let ports = cluster::ports::free_ports(3);
    let another = strings(&[
        "--node-id=2",
        &format!("--listen=127.0.0.1:{}", ports[0]),
        &format!("--peer-listen=127.0.0.1:{}", ports[1]),
        &format!("--http-listen=127.0.0.1:{}", ports[2]),
        &format!("--data={}", data.display()),
    ]);
    let line = refused(&another);
    assert!(
        line.contains(&data.display().to_string()) && line.contains('1') && line.contains('2'),
        "{line:?}"
    );
    assert!(contents(&data) == before, "the data directory was touched");

    // A folder that is not a data directory is refused too.
    let dir = tempfile::tempdir().expect("a folder");
    fs::create_dir(dir.path().join("data")).expect("a folder");
    fs::write(dir.path().join("data/letter.txt"), "dear").expect("written");
    refused(&alone(dir.path()));
    assert_eq!(
        contents(&dir.path().join("data")).len(),
        1,
        "something was added to a folder that isn't ours"
    );

    cluster.start_and_wait([1]);
    cluster.kafka().wait_leaders("kept", 1);
    assert_eq!(cluster.kafka().read_all("kept", 0).len(), 1);
}

#[test]
fn a_broker_starts_after_a_kill_at_any_point_of_its_first_start() {
    let dir = tempfile::tempdir().expect("a folder");
    // The files of a new data directory, in order of creation.
    let moments = [
        "lock",
        "identity.json",
        "store",
        "store/rocksdb",
        "store/rocksdb/IDENTITY",
        "store/rocksdb/CURRENT",
        "store/rocksdb/000004.log",
        "store/rocksdb/OPTIONS-000007",
        "store/journal",
        "store/synced",
        "store/journal/000000.journal",
    ];
    for (number, moment) in moments.iter().cycle().take(27).enumerate() {
        let dir = dir.path().join(number.to_string());
        let args = alone(&dir);
        let start = || {
            let mut command = Command::new(cluster::drave());
            command.arg("server").args(&args).stdin(Stdio::null());
            let silent = command.stdout(Stdio::null()).stderr(Stdio::null());
            silent.spawn().expect("the built binary starts")
        };
        let mut process = start();
        let file = dir.join("data").join(moment);
        let deadline = Instant::now() + Duration::from_secs(5);
        while !file.exists() && Instant::now() < deadline {
            std::thread::yield_now();
        }
        process.kill().expect("killed");
        process.wait().expect("ended");
        let mut process = start();
        let address = args[1].strip_prefix("--listen=").expect("an address");
        let ready = eventually("the broker to serve or to exit", || {
            let ended = process.try_wait().expect("a status").is_some();
            let ready = || Kafka::new(address).metadata(&[]).is_ok();
            (ended || ready()).then_some(!ended)
        });
        process.kill().expect("killed");
        process.wait().expect("ended");
        assert!(
            ready,
            "killed when there was {moment}, it does not start again"
        );
    }
}

/// Simulates a brief failure of network storage. The next start reads the disk again.
#[test]
fn an_io_error_fails_the_startup_without_replacing_the_data_directory() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("kept", 1, &[]);
    kafka.produce("kept", 0, Batch::of(&[("k", "v")]).encode());
    assert!(cluster.node_mut(3).terminate().success());
    let data = cluster.node(3).data();
    let before = directory_id(&data);
    let logs = contents(&data)
        .into_keys()
        .filter(|path| path.extension().is_some_and(|it| it == "journal"));
    let log = logs.max().expect("a file of the journal");
    let kept = log.with_extension("kept");
    fs::rename(&log, &kept).expect("renamed");
    // The first page of this file is never mapped, so reading it causes an I/O error.
    std::os::unix::fs::symlink("/proc/self/mem", &log).expect("linked");
    cluster.node_mut(3).start();
    assert_eq!(cluster.node_mut(3).wait().code(), Some(1));
    let printed = fs::read_to_string(cluster.node(3).log()).expect("a log");
    let last = printed.lines().last().expect("a line");
    assert!(last.contains("Input/output error"), "{last}");
    fs::remove_file(&log).expect("removed");
    fs::rename(&kept, &log).expect("renamed");
    cluster.start_and_wait([3]);
    assert_eq!(directory_id(&data), before);
}

#[test]
fn a_cluster_keeps_all_its_data_across_a_clean_shutdown() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let id = kafka.create("kept", 4, &[("max.message.bytes", "7000")]);
    let (producer_id, epoch) = kafka.producer_id().expect("a producer id");
    let batch = |sequence| {
        Batch::of(&[("a", "1"), ("b", "2")])
            .by(producer_id, epoch, sequence)
            .encode()
    };
    for partition in 0..4 {
        for n in 0..10 {
            assert_eq!(
                kafka.produce("kept", partition, batch(n * 2)).base_offset,
                i64::from(n) * 2
            );
        }
    }
    for round in 1..=2 {
        // Stop all brokers at the same time, as Ctrl-C does.
        let pids: Vec<_> = (1..=3).map(|id| cluster.node(id).pid()).collect();
        pids.iter().for_each(|pid| cluster::signal("TERM", *pid));
        for node in cluster.nodes_mut() {
            let status = node.wait();
            assert!(
                status.success(),
                "round {round}: broker {} ends with {status}",
                node.id
            );
        }
        cluster.start_all_and_wait();
        assert_eq!(kafka.wait_leaders("kept", 4), id);
        for partition in 0..4 {
            assert_eq!(kafka.read_all("kept", partition).len(), 20);
            assert_eq!(
                kafka.produce("kept", partition, batch(18)).base_offset,
                18,
                "a repeat is known for what it is"
            );
        }
        let large = Batch::of(&[("k", &"x".repeat(8_000))]).encode();
        assert_eq!(
            kafka.produce("kept", 0, large).error_code,
            code::MESSAGE_TOO_LARGE
        );
    }
    let (again, _) = kafka.producer_id().expect("a producer id");
    assert_ne!(again, producer_id, "producer ids are given once");
}

#[test]
fn a_stopping_broker_transfers_its_leaderships_immediately() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("handed", 12, &[]);
    let leaders = kafka.leaders("handed").expect("leaders");
    let led: Vec<_> = leaders
        .iter()
        .filter(|(_, leader)| **leader == 1)
        .map(|(partition, _)| *partition)
        .collect();
    assert!(
        !led.is_empty(),
        "twelve partitions over three brokers: {leaders:?}"
    );
    let started = Instant::now();
    assert!(cluster.node_mut(1).terminate().success());
    assert_failover("shutdown", started.elapsed(), Duration::from_secs(10));
    let others = Kafka::new(&format!("{},{}", cluster.address(2), cluster.address(3)));
    let stopped = Instant::now();
    for partition in &led {
        others.produce_ok("handed", *partition, Batch::of(&[("k", "v")]).encode());
    }
    assert_failover(
        "writing to the transferred partitions",
        stopped.elapsed(),
        Duration::from_secs(2),
    );
}

#[test]
fn a_topic_that_is_created_while_a_new_cluster_forms_has_all_its_replicas() {
    let mut cluster = Cluster::start();
    for _ in 0..3 {
        for node in cluster.nodes_mut() {
            node.kill();
            fs::remove_dir_all(node.data()).expect("removed");
        }
        cluster.nodes_mut().iter_mut().for_each(|node| node.start());
        let deadline = Instant::now() + Duration::from_secs(60);
        while std::net::TcpStream::connect(cluster.address(1)).is_err() {
            assert!(Instant::now() < deadline, "broker 1 does not listen");
            std::thread::sleep(Duration::from_millis(2));
        }
        let kafka = Kafka::new(&cluster.address(1));
        let (error, message) = kafka.try_create("early", 1, -1, &[]);
        assert_eq!(error, code::NONE, "{message}");
        let topics = kafka.metadata(&["early"]).expect("a response").topics;
        assert_eq!(topics[0].partitions[0].replica_nodes.len(), 3);
    }
}

/// librdkafka forgets all brokers that a response omits, and stops sending requests if none is
/// left.
#[test]
fn a_starting_broker_delays_clients_and_never_returns_an_empty_broker_list() {
    const TOPIC: &str = "known";
    let mut cluster = Cluster::start();
    cluster.kafka().create(TOPIC, 1, &[]);
    cluster.nodes_mut().iter_mut().for_each(cluster::Node::kill);
    cluster.node_mut(1).start();
    let started = Kafka::new(&cluster.address(1));
    eventually("a broker that listens", || {
        Wire::connect(&cluster.address(1)).ok()
    });
    let alone = started.metadata(&[TOPIC]);
    assert!(alone.is_err(), "it knows nothing yet: {alone:?}");
    let alone = started.any(0, &DescribeClusterRequest::default());
    assert!(alone.is_err(), "it knows nothing yet: {alone:?}");

    std::thread::scope(|scope| {
        let altered = scope.spawn(|| alter(&started, TOPIC, "retention.ms", "3600000"));
        let described = scope.spawn(|| eventually("metadata", || started.metadata(&[TOPIC]).ok()));
        cluster.node_mut(2).start();
        let described = described.join().expect("metadata");
        assert!(!described.brokers.is_empty(), "{described:?}");
        let (error, message) = altered.join().expect("a response");
        assert_eq!(error, code::NONE, "{message}");
    });
}
