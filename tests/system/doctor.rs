//! `drave doctor` recommends a fix for each setup that has one mistake.

use std::time::{Duration, Instant};

use crate::cluster::{self, Cluster, Node, kafka::eventually};
use crate::security::{Secured, run, succeeds};

/// Returns the final advice of `drave doctor`, and its exit code.
fn advice(arguments: &[&str]) -> (String, Option<i32>) {
    let output = run(cluster::drave(), &[&["doctor"], arguments].concat(), "");
    let text = String::from_utf8(output.stdout).unwrap();
    let last = text.trim_end().lines().last().unwrap_or_default();
    (last.to_owned(), output.status.code())
}

/// The advice for each broken setup, with placeholders for addresses.
struct Sentences {
    found: String,
    words: Vec<(String, &'static str)>,
}

impl Sentences {
    fn add(&mut self, setup: &str, arguments: &[&str]) {
        let expected = GOLDEN
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{setup}: ")));
        let ask = || {
            let (mut printed, code) = advice(arguments);
            assert_eq!(
                code,
                Some(i32::from(printed != "No problems found.")),
                "{printed}"
            );
            for (address, word) in &self.words {
                printed = printed.replace(address, word);
            }
            let words: Vec<&str> = printed.split(' ').collect();
            let is_size = |at: &usize| words.get(at + 1).is_some_and(|unit| *unit == "MiB");
            let words = (0..words.len()).map(|at| if is_size(&at) { "N" } else { words[at] });
            words.collect::<Vec<_>>().join(" ")
        };
        // Brokers that were just started are still coming up.
        let end = Instant::now() + Duration::from_secs(30);
        let mut printed = ask();
        while Some(&*printed) != expected && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(300));
            printed = ask();
        }
        self.found += &format!("{setup}: {printed}\n");
    }
}

const GOLDEN: &str = include_str!("doctor.txt");

/// Restarts a broker with another setting.
fn restart(node: &mut Node, flag: &str, value: &str) {
    node.kill();
    node.set_flag(flag, value);
    node.start();
}

#[test]
fn doctor_recommends_a_fix_for_each_broken_setup() {
    let mut cluster = Cluster::start();
    let first = cluster.node(1).address();
    let other = Cluster::start_with(1, &[]);
    let id = || {
        let status = run(
            cluster::drave(),
            &[
                "cluster",
                "status",
                "--output",
                "json",
                "--bootstrap",
                &other.address(1),
            ],
            "",
        );
        let status: serde_json::Value = serde_json::from_slice(&status.stdout).ok()?;
        Some(status["cluster_id"].as_str()?.to_owned()).filter(|id| id.len() == 22)
    };
    let words = vec![
        (eventually("the other cluster", id), "ID"),
        (cluster.node(1).http(), "BROKER-1-HTTP"),
        (cluster.node(1).peer(), "BROKER-1-PEERS"),
        (first.clone(), "BROKER-1"),
        (other.address(1), "OTHER-CLUSTER"),
    ];
    let found = String::new();
    let mut sentences = Sentences { found, words };
    let at_first = ["--bootstrap", &*first];
    let folder = tempfile::tempdir().unwrap();
    let with_tls = folder.path().join("tls.conf").display().to_string();
    std::fs::write(&with_tls, "security.protocol=SSL\n").unwrap();

    sentences.add("a healthy cluster", &at_first);
    for (setup, address) in [
        ("the port for browsers", &*cluster.node(1).http()),
        ("the port for brokers", &cluster.node(1).peer()),
        ("nobody there", "127.0.0.1:1"),
    ] {
        sentences.add(setup, &["--bootstrap", address]);
    }
    let tls = ["--bootstrap", &*first, "--command-config", &with_tls];
    sentences.add("TLS to a port without", &tls);
    let (printed, _) = advice(&["--bootstrap", "no.such.name.invalid:9092"]);
    assert!(printed.contains("cannot be resolved"), "{printed}");

    // The most common mistake is a wrong advertised address.
    let own = cluster.node(2).address();
    for (setup, message) in [
        ("ports swapped", &*first),
        ("advertised nowhere", "127.0.0.1:1"),
        ("advertised elsewhere", &other.address(1)),
    ] {
        restart(cluster.node_mut(2), "advertise", message);
        sentences.add(setup, &at_first);
    }
    cluster.node_mut(2).set_clock_ahead("+3d");
    restart(cluster.node_mut(2), "advertise", &own);
    sentences.add("clock three days ahead", &at_first);
    cluster.node_mut(2).set_clock_ahead("+0");
    let all = (1_u64 << 50).to_string();
    restart(cluster.node_mut(2), "disk-reserve-bytes", &all);
    sentences.add("disk full", &at_first);

    let few = Cluster::start_with_open_files(1, &[], 1_024);
    sentences.add("few open files", &["--bootstrap", &few.address(1)]);
    let secrets = folder.path().display().to_string();
    for arguments in [
        &["cert", "ca", "--out", &secrets][..],
        &[
            "cert",
            "broker",
            "--ca",
            &secrets,
            "--id",
            "1",
            "--name",
            "kafka-1.example.com",
        ],
    ] {
        succeeds(&run(cluster::drave(), arguments, ""));
    }
    let key = format!("--ssl-keystore-location={secrets}/broker-1.pem");
    let mut other = other;
    let node = other.node_mut(1);
    node.set_flag("ssl-keystore-location", key.split_once('=').unwrap().1);
    restart(node, "listener-security-protocol", "SSL");
    let trusting = format!("security.protocol=SSL\nssl.ca.location={secrets}/ca.pem\n");
    std::fs::write(&with_tls, trusting).unwrap();
    let address = other.address(1);
    let tls = ["--bootstrap", &*address, "--command-config", &with_tls];
    sentences.add("certificate for another name", &tls);
    assert_eq!(sentences.found, GOLDEN);
}

#[test]
fn a_bundle_has_diagnostics_of_every_broker_and_can_be_anonymized() {
    let cluster = Cluster::start();
    let bootstrap = cluster.bootstrap();
    let drave = |arguments: &[&str], input: &str| {
        let arguments = [arguments, &["--bootstrap", &bootstrap]].concat();
        run(cluster::drave(), &arguments, input)
    };
    succeeds(&drave(&["topic", "create", "salaries"], ""));
    succeeds(&drave(&["produce", "salaries"], "much\n"));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("b.tar.gz").display().to_string();
    let read = |arguments: &[&str]| {
        drave(&[&["doctor", "--bundle", &file], arguments].concat(), "");
        let archive = ["-xzOf", &file, "--wildcards"];
        let files = succeeds(&run("tar", &["-tzf", &file], ""));
        let text = |name: &str| succeeds(&run("tar", &[&archive[..], &[name]].concat(), ""));
        (files, text("drave/broker-2/metrics.txt"), text("drave/*"))
    };
    let (files, metrics, all) = read(&[]);
    for id in 1..=3 {
        for name in [
            "settings.toml",
            "log.txt",
            "metrics.txt",
            "raft.txt",
            "round-trips.txt",
            "threads.txt",
            "profile.txt",
        ] {
            assert!(
                files.contains(&format!("drave/broker-{id}/{name}")),
                "{files}"
            );
        }
    }
    assert!(metrics.contains("topic=\"salaries\"") && all.contains("salaries-0: GroupStatus"));
    assert!(!all.contains("much"), "the bundle has no records");
    assert!(!all.contains("unexpected SASL handshake"), "it only asks");
    let (_, metrics, all) = read(&["--anonymize"]);
    assert!(metrics.contains("topic=\"topic-"), "{metrics}");
    assert!(
        !all.contains("salaries") && !all.contains("127.0.0.1"),
        "{all}"
    );
}

#[test]
fn doctor_diagnoses_tls_and_authentication_problems() {
    let cluster = Secured::up_with(&[]);
    let bootstrap = ["--bootstrap", &*cluster.bootstrap];
    let file = |name: &str, text: &str| {
        let file = cluster.file(name);
        std::fs::write(&file, text).unwrap();
        file.display().to_string()
    };
    let ca = cluster.file("ca.pem").display().to_string();
    let login = "sasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password=wrong\n";
    let (printed, _) = advice(&bootstrap);
    assert!(printed.contains("requires TLS"), "{printed}");
    for (name, text, expected) in [
        (
            "1",
            format!("security.protocol=SSL\nssl.ca.location={ca}"),
            "requires authentication",
        ),
        (
            "2",
            "security.protocol=SSL".to_owned(),
            "signed by an untrusted ca",
        ),
        (
            "3",
            format!("security.protocol=SASL_SSL\nssl.ca.location={ca}\n{login}"),
            "check the username and password",
        ),
    ] {
        let config = file(name, &text);
        let (printed, code) = advice(&[&bootstrap[..], &["--command-config", &config]].concat());
        let printed = printed.to_lowercase();
        assert!(printed.contains(expected) && code == Some(1), "{printed}");
    }
}

#[test]
fn a_failed_command_prints_a_hint() {
    let mut cluster = Cluster::start_with(1, &[]);
    let address = cluster.address(1);
    let hint = |arguments: &[&str]| {
        let more = ["--timeout", "3", "--bootstrap", &address];
        let output = run(cluster::drave(), &[arguments, &more].concat(), "a record\n");
        let printed = String::from_utf8(output.stderr).unwrap();
        let hints: Vec<_> = printed
            .lines()
            .filter_map(|it| it.strip_prefix("hint: "))
            .collect();
        assert!(!output.status.success() && hints.len() <= 1, "{printed}");
        hints.concat()
    };
    cluster.kafka().create("orders", 1, &[]);
    for command in [
        &["consume"][..],
        &["topic", "describe"],
        &["topic", "delete"],
        &["producers"],
    ] {
        let printed = hint(&[command, &["odrers"]].concat());
        assert_eq!(printed, "did you mean `orders`?", "{command:?}");
    }
    assert_eq!(hint(&["topic", "describe", "payments"]), "");
    let printed = hint(&["topic", "alter", "orders", "--config", "retention.m=5"]);
    assert_eq!(printed, "did you mean `retention.ms`?");
    let printed = hint(&["cluster", "config", "--config", "balancer.enabel=false"]);
    assert_eq!(printed, "did you mean `balancer.enable`?");

    cluster.node_mut(1).kill();
    let (advice, _) = advice(&["--bootstrap", &address]);
    for command in [
        ["produce", "orders"],
        ["consume", "orders"],
        ["topic", "list"],
    ] {
        let printed = format!("{}.", hint(&command));
        assert!(
            printed.eq_ignore_ascii_case(&advice),
            "{command:?}: {printed}"
        );
    }
}
