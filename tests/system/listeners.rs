//! Multiple client listeners, and their use to secure a running cluster without downtime.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest};

use crate::cluster::kafka::{Kafka, code, eventually, text};
use crate::cluster::ports::free_ports;
use crate::cluster::{Cluster, Node, drave};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 6;
const PASSWORD: &str = "correct horse";
/// Pause between two records of a producer.
const PAUSE: Duration = Duration::from_millis(5);

/// Files for a secured listener and for its clients.
struct Secrets(tempfile::TempDir);

impl Secrets {
    fn create() -> Secrets {
        let folder = tempfile::tempdir().unwrap();
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let certificate = issued.cert.pem();
        let key = issued.signing_key.serialize_pem();
        let authority = folder.path().join("ca.pem").display().to_string();
        for (name, content) in [
            ("ca.pem", certificate.clone()),
            ("broker.pem", key + &certificate),
            ("admin.password", PASSWORD.to_owned()),
            (
                "client.conf",
                format!(
                    "security.protocol=SASL_SSL\nssl.ca.location={authority}\nsasl.mechanisms=SCRAM-SHA-512\n\
                     sasl.username=admin\nsasl.password={PASSWORD}\n"
                ),
            ),
        ] {
            let file = folder.path().join(name);
            fs::write(&file, content).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        }
        Secrets(folder)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}

/// Client settings for one listener of each broker.
#[derive(Clone)]
struct Listener {
    bootstrap: String,
    /// The client config file; `None` for a plaintext listener.
    config: Option<String>,
}

impl Listener {
    /// Waits until the cluster is fully replicated, as an operator does between two restarts.
    fn wait_healthy(&self) {
        eventually("the cluster to be healthy", || {
            let mut health = Command::new(drave());
            health.args(["cluster", "health", "--bootstrap", &self.bootstrap]);
            if let Some(config) = &self.config {
                health.args(["--command-config", config]);
            }
            health.output().unwrap().status.success().then_some(())
        });
    }

    fn kcat(&self) -> Command {
        let mut kcat = Command::new("kcat");
        // Without -E, kcat exits when all brokers are briefly unreachable.
        kcat.args(["-E", "-b", &self.bootstrap]);
        if let Some(config) = &self.config {
            kcat.args(["-F", config]);
        }
        kcat
    }
}

/// A consumer in its own group that reads from the beginning. Killed on drop.
struct Reader {
    command: Command,
    process: Child,
    read: PathBuf,
    log: PathBuf,
}

impl Reader {
    fn start(name: &str, listener: &Listener, folder: &Path) -> Reader {
        let read = folder.join(name);
        let group = [
            "-u",
            "-dcgrp",
            "-X",
            "auto.offset.reset=earliest",
            "-G",
            name,
            TOPIC,
        ];
        let mut kcat = listener.kcat();
        kcat.args(group).stdout(File::create(&read).unwrap());
        let log = read.with_extension("log");
        let process = kcat.stderr(File::create(&log).unwrap()).spawn().unwrap();
        Reader {
            command: kcat,
            process,
            read,
            log,
        }
    }

    /// Waits for the first record. Starts kcat again if it has failed to join for one of the two
    /// reasons in docs/TROUBLESHOOTING.md.
    fn wait_joined(&mut self) {
        eventually("a consumer's first record", || {
            if fs::metadata(&self.read).unwrap().len() > 0 {
                return Some(());
            }
            self.process.try_wait().unwrap()?;
            let log = fs::read_to_string(&self.log).unwrap();
            let error = log.lines().rfind(|it| it.starts_with("% ERROR")).unwrap();
            let has_moved =
                error.contains("committed offsets") && error.ends_with("Not coordinator");
            let was_disconnected =
                error.contains("Subscribed topic") && log.contains("no usable brokers");
            assert!(has_moved || was_disconnected, "{error}");
            self.process = self.command.spawn().unwrap();
            None
        });
    }

    /// Waits until the consumer has read these records.
    fn wait(&mut self, written: &[&Written]) {
        eventually("a consumer to have all records", || {
            assert_eq!(self.process.try_wait().unwrap(), None, "kcat has exited");
            let read = fs::read_to_string(&self.read).unwrap();
            let read = counts(read.lines());
            let mut expected = written.iter().flat_map(|it| it.records());
            expected
                .all(|record| read.contains_key(&*record))
                .then_some(())
        });
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.process.kill().ok();
        let status = self.process.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines = Vec::from_iter(log.lines());
            let end = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("---- the end of {} ({status:?})\n{end}", self.log.display());
        }
    }
}

/// A producer that runs until it is stopped.
struct Writer {
    stop: Arc<AtomicBool>,
    running: JoinHandle<Written>,
}

/// The records that a producer has written, all acknowledged.
struct Written {
    name: &'static str,
    count: usize,
}

impl Writer {
    fn start(name: &'static str, listener: &Listener, folder: &Path) -> Writer {
        let log = folder.join(format!("{name}.log"));
        let mut process = listener.kcat();
        process.stderr(File::create(&log).unwrap());
        process.args(["-P", "-t", TOPIC, "-X", "enable.idempotence=true"]);
        let mut process = process.stdin(Stdio::piped()).spawn().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let running = std::thread::spawn(move || {
            let mut input = process.stdin.take().unwrap();
            let mut count = 0;
            while !stopped.load(Ordering::Relaxed) {
                writeln!(input, "{name} {count}").unwrap();
                count += 1;
                std::thread::sleep(PAUSE);
            }
            drop(input);
            let ended = process.wait().unwrap();
            assert!(ended.success(), "{}", fs::read_to_string(log).unwrap());
            Written { name, count }
        });
        Writer { stop, running }
    }

    /// Stops the producer and waits until all its records are acknowledged.
    fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.running.join().unwrap()
    }
}

impl Written {
    fn records(&self) -> impl Iterator<Item = String> {
        (0..self.count).map(|number| format!("{} {number}", self.name))
    }
}

fn counts<'a>(records: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for record in records {
        *counts.entry(record).or_default() += 1;
    }
    counts
}

/// Performs a rolling restart, applying `change` to each broker's flags.
fn roll(
    cluster: &mut Cluster,
    ids: RangeInclusive<i32>,
    healthy: &Listener,
    change: impl Fn(&mut Node),
) {
    for id in ids {
        let node = cluster.node_mut(id);
        change(node);
        node.terminate();
        node.start();
        healthy.wait_healthy();
    }
}

/// Checks that every record is in the log exactly once.
fn check(kafka: &Kafka, written: &[&Written]) {
    let records = (0..PARTITIONS).flat_map(|partition| kafka.read_all(TOPIC, partition));
    let records = records.map(|record| String::from_utf8(record.value).unwrap());
    let records: Vec<String> = records.collect();
    let found = counts(records.iter().map(String::as_str));
    assert!(
        found.values().all(|count| *count == 1),
        "a record is there twice"
    );
    assert_eq!(
        found.len(),
        written.iter().map(|it| it.count).sum::<usize>()
    );
    for record in written.iter().flat_map(|it| it.records()) {
        assert!(
            found.contains_key(&*record),
            "{record} was acknowledged and is lost"
        );
    }
}

#[test]
fn security_is_enabled_and_disabled_without_downtime() {
    let secrets = Secrets::create();
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    let ports = free_ports(3);
    let secured_at = |id: i32| format!("127.0.0.1:{}", ports[id as usize - 1]);
    let plain = Listener {
        bootstrap: cluster.bootstrap(),
        config: None,
    };
    let secured = Listener {
        bootstrap: (1..=3).map(secured_at).collect::<Vec<_>>().join(","),
        config: Some(secrets.path("client.conf")),
    };
    let listen = |node: &mut Node, listeners: &str| {
        node.remove_flag("listen");
        node.remove_flag("advertise");
        node.set_flag("listeners", listeners);
        node.set_flag("ssl-keystore-location", &secrets.path("broker.pem"));
        node.set_flag("sasl-admin-password-file", &secrets.path("admin.password"));
    };
    let both = |node: &mut Node| {
        let (plain, secured) = (node.address(), secured_at(node.id));
        listen(node, &format!("PLAINTEXT://{plain},SASL_SSL://{secured}"));
        // Unauthenticated clients would have no permissions if ACLs were enforced.
        node.set_flag("authorizer", "audit");
    };
    let only_secured = |node: &mut Node| {
        listen(node, &format!("SASL_SSL://{}", secured_at(node.id)));
        node.remove_flag("authorizer");
    };
    let only_plain = |node: &mut Node| {
        for flag in [
            "listeners",
            "ssl-keystore-location",
            "sasl-admin-password-file",
            "authorizer",
        ] {
            node.remove_flag(flag);
        }
        node.set_flag("listen", &node.address());
    };

    let folder = secrets.0.path();
    let writer = Writer::start("plain", &plain, folder);
    let mut reader = Reader::start("plain-readers", &plain, folder);
    reader.wait_joined();
    roll(&mut cluster, 1..=1, &plain, both);
    // Clients may switch before all brokers have the new listener, and then wait for the remaining
    // brokers.
    let secured_writer = Writer::start("secured", &secured, folder);
    let mut secured_reader = Reader::start("secured-readers", &secured, folder);
    roll(&mut cluster, 2..=3, &plain, both);
    secured_reader.wait_joined();
    let before = writer.stop();
    reader.wait(&[&before]);
    drop(reader);
    roll(&mut cluster, 1..=3, &secured, only_secured);
    assert!(
        kafka.metadata(&[]).is_err(),
        "the plain listeners are closed"
    );

    roll(&mut cluster, 1..=3, &secured, both);
    let writer = Writer::start("plain again", &plain, folder);
    let mut reader = Reader::start("plain-readers-again", &plain, folder);
    reader.wait_joined();
    let between = secured_writer.stop();
    secured_reader.wait(&[&before, &between]);
    drop(secured_reader);
    roll(&mut cluster, 1..=3, &plain, only_plain);
    let after = writer.stop();
    let written = [&before, &between, &after];
    reader.wait(&written);
    check(&kafka, &written);
}

#[test]
fn clients_get_the_advertised_addresses_of_their_own_listener() {
    let mut cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create(TOPIC, 1, &[]);
    let node = cluster.node_mut(1);
    let inside = node.address();
    let outside = format!("127.0.0.1:{}", free_ports(1)[0]);
    node.remove_flag("listen");
    node.remove_flag("advertise");
    node.set_flag(
        "listeners",
        &format!("INSIDE://{inside},OUTSIDE://{outside}"),
    );
    let protocols = "INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT";
    node.set_flag("listener-security-protocol-map", protocols);
    node.terminate();
    node.start();
    cluster.wait_ready();
    for address in [inside, outside] {
        let kafka = Kafka::new(&address);
        let at = |host: &str, port: i32| assert_eq!(format!("{host}:{port}"), address);
        let metadata = kafka.metadata(&[TOPIC]).unwrap();
        at(&metadata.brokers[0].host, metadata.brokers[0].port);
        let described = kafka.any(1, &DescribeClusterRequest::default().with_endpoint_type(1));
        let described = described.unwrap().brokers.remove(0);
        at(&described.host, described.port);
        let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![text("group")]);
        let coordinator = eventually("a coordinator", || {
            let found = kafka.any(4, &find).ok()?.coordinators.remove(0);
            (found.error_code == code::NONE).then_some(found)
        });
        at(&coordinator.host, coordinator.port);
    }
}
