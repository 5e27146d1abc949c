//! Runs `drave bench durability` on a test's cluster, with a driver whose calls the test answers.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::{Cluster, drave, signal};

/// Writes its arguments to a file, and waits for a file with its exit status.
const DRIVER: &str = r#"#!/bin/sh
[ "$1" != check ] || exec printf '%s\n' kill stop pause reset 'isolate: no network'
call=$(dirname "$0")/calls/$$
echo "$1 $2" >"$call.new" && mv "$call.new" "$call.call"
for _ in $(seq 3000); do
  if [ -s "$call.status" ]; then exit "$(cat "$call.status")"; fi
  [ -d "${call%/*}" ] && sleep 0.1
done
exit 1
"#;
const TIMEOUT: Duration = Duration::from_secs(600);

/// One call of the driver.
pub struct Call<'a> {
    pub verb: &'a str,
    pub id: i32,
    pub benchmark_pid: u32,
    pub cluster: &'a mut Cluster,
}

impl Call<'_> {
    /// Does what a correct driver does, and returns its exit status.
    pub fn obey(&mut self) -> u8 {
        let node = self.cluster.node_mut(self.id);
        match self.verb {
            "kill" | "reset" | "begin" => node.kill(),
            "stop" => drop(node.terminate()),
            "start" | "end" if node.is_running() => {}
            "start" | "end" => node.start(),
            "pause" => signal("STOP", node.pid()),
            "resume" => signal("CONT", node.pid()),
            verb => panic!("unexpected verb {verb}"),
        }
        0
    }
}

/// A finished run.
#[derive(Debug)]
pub struct Driven {
    pub status: Option<i32>,
    /// The verb and the broker id of each call other than `check`.
    pub calls: Vec<(String, i32)>,
    pub errors: String,
    /// `report.json`, or null.
    pub report: Value,
}

impl Driven {
    pub fn verbs(&self) -> Vec<&str> {
        self.calls.iter().map(|it| it.0.as_str()).collect()
    }

    pub fn scenario(&self, number: usize) -> &Value {
        &self.report["targets"][0]["scenarios"][number]
    }
}

struct Benchmark(Child);

impl Drop for Benchmark {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs the benchmark in a folder with the program `./driver`. `answer` returns its exit status.
pub fn run(cluster: &mut Cluster, flags: &[&str], mut answer: impl FnMut(Call) -> u8) -> Driven {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("calls")).expect("a folder");
    fs::write(path("driver"), DRIVER).expect("the driver");
    fs::set_permissions(path("driver"), fs::Permissions::from_mode(0o755)).expect("the driver");
    let child = Command::new(drave())
        .args([
            "bench",
            "durability",
            "--report=.",
            "--bootstrap",
            &cluster.address(1),
        ])
        .args(flags)
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(path("errors")).expect("a file"))
        .spawn();
    let mut benchmark = Benchmark(child.expect("the built binary"));
    let (mut calls, began) = (Vec::new(), Instant::now());
    let errors = || fs::read_to_string(path("errors")).expect("the messages");
    let status = loop {
        if let Some(status) = benchmark.0.try_wait().expect("a status") {
            break status.code();
        }
        assert!(began.elapsed() < TIMEOUT, "{}", errors());
        let files = fs::read_dir(path("calls")).expect("the calls").flatten();
        for file in files
            .map(|it| it.path())
            .filter(|it| it.extension() == Some("call".as_ref()))
        {
            let text = fs::read_to_string(&file).expect("a call");
            fs::remove_file(&file).expect("a call");
            let (verb, id) = text.trim().split_once(' ').expect("two words");
            let (id, benchmark_pid) = (id.parse().expect("an id"), benchmark.0.id());
            calls.push((verb.to_owned(), id));
            let status = answer(Call {
                verb,
                id,
                benchmark_pid,
                cluster,
            });
            fs::write(file.with_extension("status"), status.to_string()).expect("the status");
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    let report = fs::read(path("report.json")).unwrap_or_default();
    let report = serde_json::from_slice(&report).unwrap_or_default();
    // Indented, because a line that begins with "skipped" marks a test as skipped.
    eprintln!("  {}", errors().replace('\n', "\n  "));
    Driven {
        status,
        calls,
        errors: errors(),
        report,
    }
}
