//! The space that a file system reserves for root does not count as used.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use drave_api::upgrade_fields::health::BrokerHealth;
use drave_storage::DiskSpace;
use kafka_protocol::messages::DescribeClusterRequest;

use crate::cluster::kafka::eventually;
use crate::cluster::{self, Cluster};

/// Delays each measurement of a file system by 1 s. With `-D`, the traced program keeps the pid.
const SLOW_STATFS: &str =
    "strace -D -f --seccomp-bpf -o /dev/null -e trace=statfs -e inject=statfs:delay_exit=1000000";

#[test]
fn the_first_report_of_a_broker_includes_the_reserved_space() {
    let mut cluster = Cluster::prepared(1, &[]);
    if DiskSpace::privileged_bytes(cluster.dir()).expect("a disk") == 0 {
        return cluster::skipped("reserved space", "the file system reserves no space");
    }
    let can_trace = format!("{SLOW_STATFS} grep -q 'TracerPid:.[1-9]' /proc/self/status");
    let traced = Command::new("sh").args(["-c", &can_trace]).output();
    if !traced.expect("a shell").status.success() {
        return cluster::skipped("reserved space", "strace cannot trace a process");
    }
    let wrapper = cluster.dir().join("slow-statfs");
    let binary = cluster::drave().display();
    let script = format!("#!/bin/sh\nexec {SLOW_STATFS} '{binary}' \"$@\"\n");
    fs::write(&wrapper, script).expect("a script");
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).expect("a script");
    cluster.node_mut(1).set_binary(&wrapper);
    cluster.node_mut(1).start();

    let kafka = cluster.kafka();
    let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
    let first = eventually("the broker's placement state", || {
        let fields = kafka.any(2, &request).ok()?.unknown_tagged_fields;
        BrokerHealth::decode(&fields).expect("a complete report")
    });
    assert_ne!(first.placement.privileged_bytes, 0);
}
