//! A wrong deployment names its cause and its remedy.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use crate::cluster::kafka::eventually;
use crate::cluster::ports::free_ports;
use crate::cluster::{Cluster, Node, drave};
use crate::security::{fails, run, succeeds};

/// drave takes this for a host name. The resolver maps it to 127.0.1.1, as it does with a Debian
/// machine's own name, but needs no entry in /etc/hosts.
const OWN_NAME: &str = "0x7f000101";

fn warnings(output: &Output) -> String {
    succeeds(output);
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the warnings of `drave config check`, which connects to none of the addresses.
fn check(settings: &str) -> String {
    let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
    fs::write(&file, settings).unwrap();
    let path = file.path().to_str().unwrap();
    warnings(&run(drave(), &["config", "check", path], ""))
}

#[track_caller]
fn assert_mentions(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in: {text}");
    }
}

fn wait_for_warning(node: &Node, part: &str) {
    eventually(part, || {
        let log = fs::read_to_string(node.log()).ok()?;
        let is_logged = log
            .lines()
            .any(|it| it.contains("WARN") && it.contains(part));
        is_logged.then_some(())
    });
}

#[test]
fn health_and_doctor_report_separate_clusters() {
    let (first, mut second) = (Cluster::start_with(1, &[]), Cluster::start_with(1, &[]));
    let both = format!("{},{}", first.address(1), second.address(1));
    for (command, status) in [(&["cluster", "health"][..], 2), (&["doctor"][..], 1)] {
        let arguments = [command, &["--bootstrap", both.as_str()]].concat();
        let output = run(drave(), &arguments, "");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_mentions(&printed, &["separate clusters", "set the same peers"]);
        assert_eq!(output.status.code(), Some(status), "{printed}");
    }

    second.node_mut(1).kill();
    let alias = first.address(1).replace("127.0.0.1", "localhost");
    let all = format!("{both},{alias}");
    eventually("health despite a dead address and an alias", || {
        let output = run(drave(), &["cluster", "health", "--bootstrap", &all], "");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(!printed.contains("separate clusters"), "{printed}");
        output.status.success().then_some(())
    });
}

#[test]
fn a_host_name_that_binds_loopback_is_reported() {
    let peers = format!("peers = '1@{OWN_NAME}:9093,2@192.0.2.2:9093'");
    assert_mentions(
        &check(&format!("{peers}\npeer_listen = '{OWN_NAME}:9093'")),
        &[
            "peer_listen binds the loopback address 127.0.1.1",
            "0.0.0.0:9093",
            "/etc/hosts",
        ],
    );
    assert_mentions(&check(&peers), &["binds the loopback address 127.0.0.1"]);

    let mut cluster = Cluster::prepared(1, &[]);
    let node = cluster.node_mut(1);
    node.set_flag("listen", &format!("{OWN_NAME}:{}", free_ports(1)[0]));
    node.start();
    wait_for_warning(node, "binds the loopback address 127.0.1.1");
}

#[test]
fn an_ipv4_listener_on_a_host_with_only_ipv6_is_reported() {
    for own in ["[2001:db8::1]", OWN_NAME] {
        let printed = check(&format!(
            "peer_listen = '0.0.0.0:9093'\npeers = '1@{own}:9093,2@[2001:db8::2]:9093'\n\
             listen = '0.0.0.0:9092'\nadvertise = '[2001:db8::1]:9092'"
        ));
        assert_mentions(&printed, &["only IPv6", "[::]:9093", "[::]:9092"]);
    }
}

#[test]
fn reachable_and_deliberately_local_listeners_are_not_reported() {
    for settings in [
        "listen = 'localhost:9092'\npeers = '1@localhost:9093,2@localhost:9193'",
        "listen = '0.0.0.0:9092'\nadvertise = 'localhost:9092'",
        "listeners = 'PLAINTEXT://:9092'",
        "peer_listen = '0.0.0.0:9093'\npeers = '1@192.0.2.1:9093,2@[2001:db8::2]:9093'",
        "peer_listen = '[::]:9093'\npeers = '1@[2001:db8::1]:9093,2@[2001:db8::2]:9093'",
        "peer_advertise = '192.0.2.1:9093'\npeers = '1@192.0.2.1:9093,2@192.0.2.2:9093'",
    ] {
        let printed = check(settings);
        assert!(!printed.contains("binds"), "{settings}: {printed}");
    }
}

#[test]
fn data_on_tmpfs_is_reported_and_the_broker_starts() {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let data = folder.path().join("data").display().to_string();
    let printed = check(&format!("data = '{data}'"));
    assert_mentions(&printed, &["is on tmpfs", "a directory on a disk"]);

    let mut cluster = Cluster::prepared(1, &["--disk-ballast-enable=false"]);
    cluster.node_mut(1).set_flag("data", &data);
    let cluster = cluster.start_all();
    wait_for_warning(cluster.node(1), "is on tmpfs");
}

#[test]
fn an_unwritable_data_directory_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let disk = folder.path().join("store");
    fs::create_dir(&disk).unwrap();
    fs::set_permissions(&disk, fs::Permissions::from_mode(0o500)).unwrap();
    let file = folder.path().join("node.toml").display().to_string();
    let unprivileged = |arguments: &[&str]| {
        let mut line = vec!["60"];
        if rustix::process::geteuid().is_root() {
            line.extend(["setpriv", "--bounding-set=-dac_override", "--inh-caps=-all"]);
        }
        line.push(drave().to_str().unwrap());
        run("timeout", &[&line[..], arguments].concat(), "")
    };
    for data in [disk.join("data"), disk] {
        let ports = free_ports(3);
        let settings = format!(
            "data = {data:?}\nlisten = '127.0.0.1:{}'\npeer_listen = '127.0.0.1:{}'\n\
             http_listen = '127.0.0.1:{}'",
            ports[0], ports[1], ports[2]
        );
        fs::write(&file, settings).unwrap();
        let expected = [data.to_str().unwrap(), "Permission denied", "chown"];
        let checked = unprivileged(&["config", "check", file.as_str()]);
        assert_mentions(&warnings(&checked), &expected);
        let started = unprivileged(&["server", "--config", file.as_str()]);
        assert_mentions(&fails(&started), &expected);
    }

    // Only the store is not writable, as after `chown` without `-R`.
    fs::write(&file, format!("data = {:?}", folder.path())).unwrap();
    let checked = unprivileged(&["config", "check", file.as_str()]);
    assert_mentions(&warnings(&checked), &["/store: Permission denied"]);
}

#[test]
fn a_link_to_an_absent_disk_is_reported() {
    let mut cluster = Cluster::prepared(1, &[]);
    let link = cluster.dir().join("link");
    std::os::unix::fs::symlink("absent", &link).unwrap();
    let expected = ["is a link without a target", "mounted"];
    assert_mentions(&check(&format!("data = {link:?}")), &expected);
    let node = cluster.node_mut(1);
    node.set_flag("data", link.to_str().unwrap());
    node.start();
    assert_eq!(node.wait().code(), Some(1));
    assert_mentions(&fs::read_to_string(node.log()).unwrap(), &expected);
}

#[test]
fn a_cluster_id_file_that_cannot_reveal_a_missing_disk_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    for (file, is_wrong) in [
        (data.join("id"), true),
        ("/dev/null/id".into(), true),
        (folder.path().to_owned(), true),
        (folder.path().join("new/id"), false),
        ("".into(), false),
    ] {
        let printed = check(&format!("data = {data:?}\ncluster.id.file = {file:?}"));
        assert_eq!(printed.contains("no new cluster"), is_wrong, "{printed}");
    }
}

#[test]
fn settings_whose_neglect_could_lose_records_are_refused() {
    let file = tempfile::NamedTempFile::with_suffix(".properties").unwrap();
    let path = file.path().to_str().unwrap();
    for (settings, remedy) in [
        ("log.cleaner.enable=false", "change the cleanup.policy"),
        ("log.message.timestamp.difference.max.ms=1", "before.max.ms"),
        ("offsets.topic.replication.factor=5", "default.replication"),
        ("log.retention.ms=-1\nlog_retention_ms=2", "remove one"),
    ] {
        fs::write(&file, settings).unwrap();
        let checked = run(drave(), &["config", "check", path], "");
        assert_mentions(&fails(&checked), &[remedy]);
    }
    let harmless = "log.cleaner.enable=true\noffsets.topic.replication.factor=1";
    fs::write(&file, harmless).unwrap();
    succeeds(&run(drave(), &["config", "check", path], ""));
}
