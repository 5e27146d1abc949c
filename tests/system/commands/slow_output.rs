//! `drave consume --group` with an output that blocks or closes, and beside other members.

use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::Reader;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::raw_batch::{RawBatch, RawRecord};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{self, Cluster};
use crate::security::{run, succeeds};

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The records of one partition are more than a pipe holds.
const RECORDS: usize = 4_000;
const LINE_BYTES: usize = 100;

/// A broker with the topic `jobs`, which the group `workers` reads.
struct Jobs {
    cluster: Cluster,
    lines: Vec<String>,
}

impl Jobs {
    fn new(partitions: usize) -> Jobs {
        Jobs::with_records(partitions, partitions * RECORDS)
    }

    fn with_records(partitions: usize, records: usize) -> Jobs {
        let session = SESSION_TIMEOUT.as_millis();
        let session = format!("--group-consumer-session-timeout-ms={session}");
        let cluster = Cluster::start_with(
            1,
            &[&session, "--group-consumer-heartbeat-interval-ms=1000"],
        );
        cluster
            .kafka()
            .create("jobs", partitions as i32, &[("retention.ms", "-1")]);
        let lines = Vec::from_iter((0..records).map(|it| format!("{it:099}")));
        let jobs = Jobs { cluster, lines };
        for (partition, lines) in jobs.lines.chunks(RECORDS).enumerate() {
            jobs.run(&format!("produce jobs -p {partition}"), &lines.join("\n"));
        }
        let features = || jobs.run("cluster features --output json", "");
        eventually("the consumer protocol", || {
            let features: Vec<serde_json::Value> = serde_json::from_str(&features()).unwrap();
            let is_enabled =
                |it: &serde_json::Value| it["name"] == "group.version" && it["level"] == 1;
            features.iter().any(is_enabled).then_some(())
        });
        jobs
    }

    fn run(&self, line: &str, input: &str) -> String {
        let line = format!("{line} -b {}", self.cluster.bootstrap());
        succeeds(&run(
            cluster::drave(),
            &Vec::from_iter(line.split(' ')),
            input,
        ))
    }

    /// Starts a member whose output blocks until the test reads it.
    fn member(&self, options: &[&str]) -> Reader {
        self.member_with_output(options, Stdio::piped())
    }

    fn member_with_output(&self, options: &[&str], output: Stdio) -> Reader {
        let folder = tempfile::tempdir().unwrap();
        let child = Command::new(cluster::drave())
            .args(["consume", "jobs", "-g", "workers", "--from-beginning"])
            .args(options)
            .env("DRAVE_BOOTSTRAP", self.cluster.bootstrap())
            .stdout(output)
            .stderr(File::create(folder.path().join("err")).unwrap())
            .spawn()
            .unwrap();
        let member = Reader { child, folder };
        eventually("the join", || {
            member.text("err").contains("reading: ").then_some(())
        });
        member
    }

    fn committed(&self) -> usize {
        let group = self.run("group describe workers --output json", "");
        let group: serde_json::Value = serde_json::from_str(&group).unwrap();
        let offsets = group["offsets"].as_array().unwrap().iter();
        offsets
            .filter_map(|it| it["committed"].as_u64())
            .sum::<u64>() as usize
    }

    fn assert_printed_once_and_committed(&self, printed: &str) {
        let mut lines = Vec::from_iter(printed.lines());
        lines.sort_unstable();
        assert!(lines == self.lines, "{} lines", lines.len());
        assert_eq!(self.committed(), self.lines.len());
    }
}

/// Reads the first line, after which the member fills the pipe.
fn first_line(member: &mut Reader) -> String {
    let mut line = vec![0; LINE_BYTES];
    member
        .child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut line)
        .unwrap();
    String::from_utf8(line).unwrap()
}

/// Returns the rest of the output, after the exit with this status.
fn finish(member: &mut Reader, status: i32) -> String {
    let printed = member.child.stdout.take().map(std::io::read_to_string);
    let found = member.child.wait().unwrap().code();
    assert_eq!(found, Some(status), "{}", member.text("err"));
    printed.map_or_else(String::new, Result::unwrap)
}

#[test]
fn a_member_commits_and_stays_in_its_group_while_its_output_blocks() {
    let jobs = Jobs::new(1);
    let mut member = jobs.member(&["-e"]);
    let first = first_line(&mut member);
    std::thread::sleep(SESSION_TIMEOUT + Duration::from_secs(2));
    let committed = jobs.committed();
    assert!((1..RECORDS).contains(&committed), "{committed}");
    jobs.assert_printed_once_and_committed(&(first + &finish(&mut member, 0)));
    assert_eq!(member.text("err"), "reading: jobs 0\n");
}

#[test]
fn a_closed_pipe_commits_only_what_was_read_and_fails_a_member_that_must_reach_the_end() {
    let jobs = Jobs::new(1);
    for (options, status) in [(&["-e"][..], 1), (&[], 0)] {
        let before = if status == 1 { 0 } else { jobs.committed() };
        let mut member = jobs.member(options);
        assert_eq!(first_line(&mut member).trim_end(), jobs.lines[before]);
        drop(member.child.stdout.take());
        finish(&mut member, status);
        assert_eq!(jobs.committed(), before + 1);
    }
}

#[test]
fn a_member_whose_output_fits_into_the_pipe_waits_for_its_reader() {
    let jobs = Jobs::with_records(1, 10);
    let mut member = jobs.member(&["-e"]);
    first_line(&mut member);
    eventually("a commit", || (jobs.committed() > 0).then_some(()));
    drop(member.child.stdout.take());
    finish(&mut member, 1);
    assert_eq!(jobs.committed(), 1);
}

#[test]
fn a_member_that_writes_to_a_socket_commits_only_what_was_read() {
    let jobs = Jobs::with_records(1, 10);
    let start = || {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let output = Stdio::from(OwnedFd::from(theirs));
        (ours, jobs.member_with_output(&["-e"], output))
    };
    let (mut socket, mut member) = start();
    socket.read_exact(&mut [0]).unwrap();
    drop(socket);
    assert_eq!(member.child.wait().unwrap().code(), Some(1));
    assert_eq!(jobs.committed(), 0);

    let (mut socket, mut member) = start();
    let mut printed = String::new();
    socket.read_to_string(&mut printed).unwrap();
    assert!(member.child.wait().unwrap().success());
    jobs.assert_printed_once_and_committed(&printed);
}

#[test]
fn a_signal_commits_exactly_the_records_that_were_written() {
    let jobs = Jobs::new(1);
    let mut member = jobs.member(&["-e"]);
    let mut printed = first_line(&mut member);
    cluster::signal("INT", member.child.id());
    // Read slowly, so that the output is incomplete however late the signal is noticed.
    let mut line = [0; LINE_BYTES];
    while member
        .child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut line)
        .is_ok()
    {
        printed += std::str::from_utf8(&line).unwrap();
        std::thread::sleep(Duration::from_millis(3));
    }
    finish(&mut member, 1);
    assert_eq!(jobs.committed(), printed.lines().count());
    jobs.assert_printed_once_and_committed(&(printed + &finish(&mut jobs.member(&["-e"]), 0)));
}

#[test]
fn members_that_rebalance_during_a_blocked_write_print_each_record_once() {
    let jobs = Jobs::new(2);
    let mut one = jobs.member(&["-e"]);
    let first = first_line(&mut one);
    let mut other = jobs.member(&["-e"]);
    std::thread::sleep(SESSION_TIMEOUT + Duration::from_secs(2));
    let printed = std::thread::scope(|scope| {
        let of_other = scope.spawn(|| finish(&mut other, 0));
        let of_one = finish(&mut one, 0);
        assert_eq!(jobs.committed(), 2 * RECORDS);
        first + &of_one + &of_other.join().unwrap()
    });
    assert!(other.text("err").contains("reading: jobs "));
    jobs.assert_printed_once_and_committed(&printed);
}

#[test]
fn a_member_fails_beside_a_blocked_member_and_takes_over_from_a_dead_one() {
    let jobs = Jobs::new(1);
    let mut owner = jobs.member(&[]);
    first_line(&mut owner);
    let mut impatient = jobs.member(&["-e", "--timeout-ms", "500"]);
    assert_eq!(finish(&mut impatient, 1), "");
    assert!(impatient.text("err").contains("jobs-0 is not assigned"));
    drop(owner);
    let committed = jobs.committed();
    let printed = finish(&mut jobs.member(&["-e"]), 0);
    assert_eq!(printed.lines().count(), RECORDS - committed);
    assert_eq!(jobs.committed(), RECORDS);
}

#[test]
fn a_short_timeout_outlasts_the_commit_interval_of_another_member() {
    let jobs = Jobs::new(1);
    let mut owner = jobs.member(&["-e"]);
    let first = first_line(&mut owner);
    let mut other = jobs.member(&["-e", "--timeout-ms", "500"]);
    std::thread::sleep(Duration::from_secs(2));
    let printed = first + &finish(&mut owner, 0) + &finish(&mut other, 0);
    jobs.assert_printed_once_and_committed(&printed);
}

/// Returns a member that has committed a record with timestamp 1, but not the transaction marker
/// after that record. The member's output blocks in an aborted record with timestamp 3.
fn blocked_at_a_marker(jobs: &Jobs) -> Reader {
    let kafka = jobs.cluster.kafka();
    let mut producer = Producer::start(&kafka, Protocol::One, "jobs", 600_000);
    for (bytes, timestamp, commit) in [(3_000, 1, true), (200_000, 3, false)] {
        let mut batch = RawBatch::of(&[RawRecord::of("x".repeat(bytes))]);
        batch.timestamp = timestamp;
        assert_eq!(producer.produce_raw("jobs", batch), code::NONE);
        assert_eq!(producer.end(commit), code::NONE);
    }
    eventually("both markers", || (kafka.end("jobs", 0) == 4).then_some(()));
    let mut owner = jobs.member(&["--uncommitted"]);
    let pipe = owner.child.stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0; 3_001]).unwrap();
    eventually("the commit", || (jobs.committed() == 1).then_some(()));
    owner
}

#[test]
fn a_member_does_not_wait_for_the_commit_of_markers_or_aborted_records() {
    let jobs = Jobs::with_records(1, 0);
    let _owner = blocked_at_a_marker(&jobs);
    for range in [["-e", "--committed-only"], ["--until=e@3", "--uncommitted"]] {
        let mut other = jobs.member(&[range, ["--timeout-ms", "500"]].concat());
        assert_eq!(finish(&mut other, 0), "");
    }
}

#[test]
fn the_time_of_a_marker_does_not_end_the_wait_for_another_member() {
    let jobs = Jobs::with_records(1, 0);
    let _owner = blocked_at_a_marker(&jobs);
    let mut other = jobs.member(&["--until", "e@4", "--uncommitted"]);
    eventually("the wait", || {
        assert_eq!(other.child.try_wait().unwrap(), None);
        other.text("err").contains("to commit jobs-0").then_some(())
    });
}

#[test]
fn an_offset_beyond_the_log_does_not_end_the_wait_for_another_member() {
    let jobs = Jobs::with_records(1, 0);
    let _owner = blocked_at_a_marker(&jobs);
    let kafka = jobs.cluster.kafka();
    let mut producer = Producer::start(&kafka, Protocol::One, "reset", 600_000);
    assert_eq!(producer.commit_offset("workers", "jobs", 500), code::NONE);
    assert_eq!(producer.end(true), code::NONE);
    eventually("the commit", || (jobs.committed() == 500).then_some(()));
    let mut other = jobs.member(&["-e"]);
    eventually("the wait", || {
        assert_eq!(other.child.try_wait().unwrap(), None);
        other.text("err").contains("to commit jobs-0").then_some(())
    });
}

#[test]
fn a_removed_member_fails_if_its_last_commit_is_refused() {
    let jobs = Jobs::new(1);
    // The only record to print is larger than a pipe's buffer.
    let mut member = jobs.member(&["--max-messages", "1", "-f", &"%s".repeat(2_000)]);
    first_line(&mut member);
    cluster::signal("STOP", member.child.id());
    eventually("the session timeout", || {
        let group = jobs.run("group describe workers", "");
        group.contains("Empty").then_some(())
    });
    cluster::signal("CONT", member.child.id());
    finish(&mut member, 1);
    assert!(member.text("err").contains("were not committed"));
}
