//! Signals stop a command at any point, and a waiting command prints why it waits.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::{Reader, drave, stdout_of, unique};
use crate::cluster;
use crate::cluster::kafka::eventually;
use crate::cluster::latency::report_at_most;
use crate::cluster::ports::free_ports;

const RESPONSE_MAX: Duration = Duration::from_secs(2);

fn wait_for_message(reader: &Reader, prefix: &str) {
    eventually(prefix, || reader.text("err").contains(prefix).then_some(()));
}

fn exit_status(reader: &mut Reader) -> ExitStatus {
    eventually("the command to exit", || reader.child.try_wait().unwrap())
}

#[test]
fn a_signal_stops_consume_while_it_waits_for_an_unknown_topic() {
    for group in [&[][..], &["--group", "mistyped"][..]] {
        let consume = ["consume", "no-such-topic", "--timeout", "3600"];
        let mut reader = Reader::start(&[&consume[..], group].concat());
        wait_for_message(&reader, "waiting: ");
        let sent = Instant::now();
        cluster::signal("TERM", reader.child.id());
        assert_eq!(exit_status(&mut reader).signal(), Some(15));
        report_at_most("the exit", sent.elapsed(), RESPONSE_MAX);
    }
}

#[test]
fn a_signal_stops_consume_while_its_output_is_blocked() {
    let topic = unique("blocked");
    stdout_of(&["topic", "create", &topic, "-p", "1"], b"");
    // The record is larger than a pipe's buffer.
    stdout_of(&["produce", &topic, "--whole"], &vec![b'x'; 900_000]);
    let mut consume = drave(&["consume", &topic, "--from-beginning"]);
    let mut reader = Reader {
        child: consume.stdout(Stdio::piped()).spawn().unwrap(),
        folder: tempfile::tempdir().unwrap(),
    };
    let pipe = reader.child.stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0; 1]).unwrap();
    cluster::signal("INT", reader.child.id());
    assert_eq!(exit_status(&mut reader).code(), Some(130));
}

#[test]
fn a_signal_stops_a_command_that_runs_as_pid_1() {
    let namespace = ["--user", "--map-root-user", "--pid", "--kill-child"];
    let probe = Command::new("unshare").args(namespace).arg("true").output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return cluster::skipped("signals to process 1", "unshare cannot create namespaces");
    }
    let folder = tempfile::tempdir().unwrap();
    let child = Command::new("unshare")
        .args(namespace)
        .arg(cluster::drave())
        .args(["consume", "no-such-topic", "--timeout", "3600"])
        .env("DRAVE_BOOTSTRAP", cluster::shared().bootstrap())
        .stderr(File::create(folder.path().join("err")).unwrap())
        .spawn()
        .unwrap();
    let id = child.id();
    let mut reader = Reader { child, folder };
    wait_for_message(&reader, "waiting: ");
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    cluster::signal("TERM", children.trim().parse().unwrap());
    assert_eq!(exit_status(&mut reader).code(), Some(143));
}

#[test]
fn a_refused_connection_shows_its_hint_while_the_command_keeps_waiting() {
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let started = Instant::now();
    let mut reader = Reader::start(&["topic", "list", "-b", &address, "--timeout", "3600"]);
    wait_for_message(&reader, "hint: ");
    report_at_most("the hint", started.elapsed(), RESPONSE_MAX);
    assert!(reader.child.try_wait().unwrap().is_none());
}
