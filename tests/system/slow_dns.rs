//! Brokers and commands whose lookups are slow or fail.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::{Cluster, drave, signal};
use crate::security::{fails, run, succeeds};

/// Returns a program that runs drave with `slow_dns.c`, and the file that makes its lookups fail.
pub(crate) fn with_slow_dns(dir: &Path) -> (PathBuf, PathBuf) {
    let [library, program, down] = ["dns.so", "slow-dns", "dns-down"].map(|it| dir.join(it));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/slow_dns.c");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", source, "-ldl", "-o"]);
    assert!(compiler.arg(&library).status().unwrap().success());
    let variables = format!("LD_PRELOAD={library:?} DNS_DOWN={down:?}");
    let script = format!("#!/bin/sh\n{variables} exec {:?} \"$@\"\n", drave());
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    (program, down)
}

fn by_name(addresses: &str) -> String {
    addresses.replace("127.0.0.1", "broker.test")
}

#[test]
fn brokers_connect_with_slow_dns_and_reconnect_without_dns() {
    let mut cluster = Cluster::prepared(2, &[]);
    let (program, down) = with_slow_dns(cluster.dir());
    for node in cluster.nodes_mut() {
        node.set_binary(&program);
        node.set_flag("peers", &by_name(&node.flag("peers")));
        node.set_flag("peer-advertise", &by_name(&node.peer()));
    }
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);

    fs::write(down, "").unwrap();
    signal("STOP", cluster.node(2).pid());
    eventually("a reconnect during the outage", || {
        let log = fs::read_to_string(cluster.node(1).log()).ok()?;
        log.find("the DNS lookup failed, using the last known addresses")
    });
    signal("CONT", cluster.node(2).pid());
    eventually("a write to both replicas", || {
        let response = kafka.produce("orders", 0, Batch::of(&[("k", "v")]).encode());
        (response.error_code == code::NONE).then_some(())
    });
}

#[test]
fn a_command_waits_for_slow_dns_and_names_a_failed_lookup() {
    let cluster = Cluster::start_with(1, &[]);
    let (program, down) = with_slow_dns(cluster.dir());
    let bootstrap = format!("--bootstrap={}", by_name(&cluster.bootstrap()));
    succeeds(&run(&program, &["topic", "list", &bootstrap], ""));
    fs::write(down, "").unwrap();
    let printed = fails(&run(
        &program,
        &["topic", "list", "--timeout=2", &bootstrap],
        "",
    ));
    assert!(printed.contains("DNS lookup"), "{printed}");
}
