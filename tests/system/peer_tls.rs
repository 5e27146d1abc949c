//! TLS between brokers: enabling and disabling it, and renewing and revoking certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::cluster::kafka::eventually;
use crate::cluster::ledger::{Writers, check, wait_in_sync};
use crate::cluster::{Cluster, Node, drave, signal};
use crate::steps::StartBrokers;

const TOPIC: &str = "written";
const KEY: &str = "peer-ssl-keystore-location";
const TRUSTED: &str = "peer-ssl-truststore-location";
const OPTIONAL: &str = "peer-ssl-optional";

fn cert(arguments: &[&str]) -> Output {
    let mut command = Command::new(drave());
    command
        .arg("cert")
        .args(arguments)
        .output()
        .expect("drave runs")
}

fn made(arguments: &[&str]) {
    let output = cert(arguments);
    assert!(output.status.success(), "{output:?}");
}

/// Creates a CA, and a certificate for each of three brokers.
fn certificates(folder: &Path) {
    let folder = folder.display().to_string();
    made(&["ca", "--out", &folder]);
    for id in ["1", "2", "3"] {
        made(&["broker", "--ca", &folder, "--id", id, "--name", "localhost"]);
    }
}

/// Changes the settings of each broker and restarts it.
fn roll(cluster: &mut Cluster, change: impl Fn(&mut Node)) {
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        change(cluster.node_mut(id));
        cluster.start_and_wait([id]);
        wait_in_sync(&cluster.addresses(), &[TOPIC]);
    }
}

fn log(cluster: &Cluster, id: i32) -> String {
    fs::read_to_string(cluster.node(id).log()).expect("a log")
}

/// Waits until the connections between brokers are all plaintext or all encrypted.
fn wait_plaintext(cluster: &Cluster, connections: u32) {
    for id in 1..=3 {
        for other in (1..=3).filter(|other| *other != id) {
            let message =
                format!("drave_peer_plaintext_connections{{broker=\"{other}\"}} {connections}\n");
            eventually(&format!("{message:?} of broker {id}"), || {
                cluster.node(id).metrics().contains(&message).then_some(())
            });
        }
    }
}

#[test]
fn rolling_restarts_enable_and_disable_peer_tls_without_losing_records() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let folder = cluster.dir().join("certs");
    certificates(&folder);
    kafka.create(TOPIC, 3, &[]);
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(2));
    (0..3).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));

    let file = |name: &str| folder.join(name).display().to_string();
    roll(&mut cluster, |node| {
        node.set_flag(KEY, &file(&format!("broker-{}.pem", node.id)));
        node.set_flag(TRUSTED, &file("ca.pem"));
        node.set_flag(OPTIONAL, "true");
    });
    wait_plaintext(&cluster, 0);
    roll(&mut cluster, |node| node.remove_flag(OPTIONAL));
    wait_plaintext(&cluster, 0);

    // A broker that has lost its TLS settings cannot join.
    cluster.node_mut(3).kill();
    let flags = [KEY, TRUSTED].map(|name| (name, cluster.node(3).flag(name)));
    for (name, _) in &flags {
        cluster.node_mut(3).remove_flag(name);
    }
    cluster.node_mut(3).start();
    eventually("plaintext to be refused", || {
        log(&cluster, 1)
            .contains("the peer uses plaintext")
            .then_some(())
    });
    cluster.node_mut(3).kill();
    for (name, value) in &flags {
        cluster.node_mut(3).set_flag(name, value);
    }
    cluster.start_and_wait([3]);
    wait_in_sync(&cluster.addresses(), &[TOPIC]);

    roll(&mut cluster, |node| node.set_flag(OPTIONAL, "true"));
    roll(&mut cluster, |node| {
        for name in [KEY, TRUSTED, OPTIONAL] {
            node.remove_flag(name);
        }
    });
    wait_plaintext(&cluster, 2);
    assert!(check(&kafka, TOPIC, &writers.stop()) > 0);
}

#[test]
fn a_revocation_cuts_off_a_running_broker_unless_it_has_a_new_certificate() {
    let folder = tempfile::tempdir().expect("a folder");
    certificates(folder.path());
    let file = |name: &str| folder.path().join(name).display().to_string();
    let change = |command, name| made(&[command, "--ca", &file(""), &file(name)]);
    made(&["revoke", "--ca", &file("")]);
    let mut cluster = Cluster::prepared(3, &[]);
    for node in cluster.nodes_mut() {
        node.set_flag(KEY, &file(&format!("broker-{}.pem", node.id)));
        node.set_flag(TRUSTED, &file("ca.pem"));
        node.set_flag("peer-ssl-crl-location", &file("revoked.pem"));
    }
    let cluster = cluster.start_all();
    cluster.kafka().create(TOPIC, 3, &[]);
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(2));
    (0..3).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));
    let reload = || {
        for id in 1..=3 {
            let reloads = || {
                log(&cluster, id)
                    .matches("reloaded the inter-broker")
                    .count()
            };
            let before = reloads();
            signal("HUP", cluster.node(id).pid());
            eventually("a reload", || (reloads() > before).then_some(()));
        }
    };
    let wait_dead = |dead: &str| {
        let expected = format!("\"brokers_dead\":[{dead}]");
        let has_it = |id| cluster.node(id).get("/health").contains(&expected);
        eventually(&expected, || (has_it(1) && has_it(2)).then_some(()));
        writers.wait_acked(10);
    };
    let has_closed = |id| log(&cluster, id).contains("connections of a revoked or untrusted");

    fs::copy(file("broker-2.pem"), file("old-2.pem")).expect("a copy");
    change("renew", "broker-2.pem");
    reload();
    assert!(!(1..=3).any(has_closed));

    change("revoke", "broker-3.pem");
    reload();
    wait_dead("3");
    fs::remove_file(file("broker-3.pem")).expect("removed");
    let broker = ["broker", "--id", "3", "--name", "localhost", "--ca"];
    made(&[&broker[..], &[&file("")]].concat());
    reload();
    wait_dead("");

    // Broker 2 is still connected to broker 1 with its old certificate, and must reconnect.
    change("revoke", "old-2.pem");
    reload();
    wait_dead("");
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    assert!(check(&cluster.kafka(), TOPIC, &writers.stop()) > 0);
}

#[test]
fn a_removed_ca_cuts_off_only_the_brokers_that_have_no_new_certificate() {
    let folder = tempfile::tempdir().expect("a folder");
    certificates(folder.path());
    certificates(&folder.path().join("next"));
    let file = |name: &str| folder.path().join(name).display().to_string();
    let cas = ["ca.pem", "next/ca.pem"].map(|it| fs::read(file(it)).expect("a CA"));
    fs::write(file("trusted.pem"), cas.concat()).expect("written");
    let mut cluster = Cluster::prepared(3, &[]);
    for node in cluster.nodes_mut() {
        node.set_flag(KEY, &file(&format!("broker-{}.pem", node.id)));
        node.set_flag(TRUSTED, &file("trusted.pem"));
    }
    let cluster = cluster.start_all();
    cluster.kafka().create(TOPIC, 3, &[]);
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(2));
    (0..3).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));

    for name in ["broker-1.pem", "broker-2.pem"] {
        fs::rename(file(&format!("next/{name}")), file(name)).expect("renamed");
    }
    fs::rename(file("next/ca.pem"), file("trusted.pem")).expect("renamed");
    (1..=3).for_each(|id| signal("HUP", cluster.node(id).pid()));
    eventually("only broker 3 to be cut off", || {
        let mut healths = (1..=2).map(|id| cluster.node(id).get("/health"));
        healths
            .all(|it| it.contains("\"brokers_dead\":[3]"))
            .then_some(())
    });
    writers.wait_acked(10);
    assert!(check(&cluster.kafka(), TOPIC, &writers.stop()) > 0);
}

#[test]
fn certificate_files_are_private_and_never_overwritten() {
    let folder = tempfile::tempdir().expect("a folder");
    certificates(folder.path());
    let files = ["ca.pem", "ca.key", "broker-1.pem"].map(|name| folder.path().join(name));
    let read = |file: &PathBuf| fs::read_to_string(file).expect("a file");
    let before = files.each_ref().map(read);
    for file in &files {
        use std::os::unix::fs::PermissionsExt;
        let mode = fs::metadata(file).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{}", file.display());
    }
    let directory = folder.path().display().to_string();
    for again in [
        &["ca", "--out", &directory][..],
        &["broker", "--ca", &directory, "--id", "1"],
    ] {
        let refused = cert(again);
        let message = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(
            !refused.status.success() && message.contains("File exists"),
            "{message}"
        );
    }
    assert_eq!(files.each_ref().map(read), before);
}

#[test]
fn a_renewed_certificate_keeps_its_subject_and_alternative_names() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().display().to_string();
    made(&["ca", "--out", &directory]);
    let names = ["kafka-1.example.com", "10.0.0.1", "fd00::1"].map(|name| ["--name", name]);
    let broker = ["broker", "--ca", &directory, "--id", "1", "--days", "2"];
    made(&[&broker, &names.concat()[..]].concat());
    made(&["client", "--ca", &directory, "--name", "alice"]);

    let files = ["broker-1.pem", "alice.pem"].map(|name| format!("{directory}/{name}"));
    let shown = |file: &str, what: &[&str]| {
        let shown = Command::new("openssl")
            .args(["x509", "-noout", "-in", file])
            .args(what)
            .output()
            .expect("openssl");
        assert!(shown.status.success(), "{shown:?}");
        String::from_utf8(shown.stdout).expect("text")
    };
    let named = |file: &String| {
        let extensions = "subjectAltName,extendedKeyUsage";
        shown(file, &["-subject", "-ext", extensions])
    };
    let read = |file: &String| fs::read_to_string(file).expect("a file");
    let before = files.each_ref().map(named);
    let keys = files.each_ref().map(read);
    made(&["renew", "--ca", &directory, &files[0], &files[1]]);
    assert_eq!(files.each_ref().map(named), before);
    assert!(before[0].contains("URI:drave:broker/1"), "{}", before[0]);
    // No file is replaced if any of the certificates cannot be renewed.
    let renewed = files.each_ref().map(read);
    let authority = format!("{directory}/ca.pem");
    made(&["revoke", "--ca", &directory, &files[1]]);
    for other in [&authority, &files[1]] {
        let refused = cert(&["renew", "--ca", &directory, &files[0], other]);
        assert!(!refused.status.success(), "{refused:?}");
    }
    assert_eq!(files.each_ref().map(read), renewed);
    for (file, key) in files.iter().zip(&keys) {
        let first = |pem: &str| pem.split("-----END").next().map(str::to_owned);
        assert_ne!(first(&read(file)), first(key), "another key");
        // The certificate is valid for at least 10 months, but not for a second year.
        for (seconds, is_enough) in [(26_000_000, true), (32_000_000, false)] {
            let check = ["-noout", "-in", file, "-checkend", &seconds.to_string()];
            let checked = Command::new("openssl").arg("x509").args(check).output();
            assert_eq!(checked.expect("openssl").status.success(), is_enough);
        }
    }
}
