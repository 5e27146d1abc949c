//! `drave up --temporary`. [`Temporary`] shows how a Rust test starts its own broker.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{drave, signal};

/// A temporary cluster, which is removed on drop.
struct Temporary {
    process: Child,
    addresses: Value,
}

impl Temporary {
    fn start() -> Temporary {
        Temporary::of(Command::new(drave()).args(["up", "--temporary"]))
    }

    fn of(command: &mut Command) -> Temporary {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.as_mut().unwrap());
        output.read_line(&mut line).unwrap();
        let addresses = serde_json::from_str(&line).expect("a line of JSON");
        Temporary { process, addresses }
    }

    fn get(&self, key: &str) -> &str {
        self.addresses[key].as_str().unwrap()
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Temporary {
    /// Runs a shell script with drave as `$0`, and the cluster's address in its environment.
    fn run(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).arg(drave());
        shell.env("BOOTSTRAP", self.get("bootstrap_servers"));
        let output = shell.env("DATA", self.get("data")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn is_removed(&self) -> bool {
        let mut brokers = self.get("bootstrap_servers").split(',');
        !Path::new(self.get("data")).exists() && brokers.all(|it| TcpStream::connect(it).is_err())
    }

    fn wait_until_removed(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !self.is_removed() {
            assert!(Instant::now() < deadline, "{} remains", self.addresses);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn a_temporary_broker_is_small_serves_a_group_and_is_removed_before_its_command_exits() {
    let (mut broker, other) = (Temporary::start(), Temporary::start());
    assert_ne!(
        broker.get("bootstrap_servers"),
        other.get("bootstrap_servers")
    );
    let bytes = broker.run(r#"du -sB1 "$DATA" | cut -f1"#);
    assert!(bytes.trim().parse::<u64>().unwrap() < 20_000_000, "{bytes}");
    let consumed = broker.run(
        "echo hello | kcat -b $BOOTSTRAP -t orders -P
         kcat -b $BOOTSTRAP -G readers -X auto.offset.reset=earliest -c 1 -q orders",
    );
    assert_eq!(consumed, "hello\n");
    signal("TERM", broker.process.id());
    assert!(broker.process.wait().unwrap().success());
    assert!(broker.is_removed() && !other.is_removed());
}

#[test]
fn a_temporary_cluster_restarts_a_broker_on_request_and_is_removed_after_its_command_is_killed() {
    let arguments = ["up", "--temporary", "--nodes", "3"];
    let mut cluster = Temporary::of(Command::new(drave()).args(arguments));
    assert_eq!(cluster.get("bootstrap_servers").split(',').count(), 3);
    cluster.run(
        r#"pid=$(sed -n 's/.*"pid": \([0-9]*\).*/\1/p' "$DATA/cluster.json" | tail -n 1)
           kill -9 $pid
           while grep -qs 'State:.[^Z]' /proc/$pid/status; do sleep 0.02; done
           "$0" up --data "$DATA""#,
    );
    cluster.process.kill().unwrap();
    cluster.wait_until_removed();
}

#[test]
fn a_temporary_broker_lives_as_long_as_the_parent_of_its_command() {
    for script in [
        r#""$0" up --temporary; exit"#,
        r#"addresses=$("$0" up --temporary --detach --owner $$ 2>&1 | cat); echo "$addresses"; read -r _"#,
    ] {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(drave());
        let mut broker = Temporary::of(shell.stdin(Stdio::piped()));
        broker.run(r#""$0" topic create orders --bootstrap $BOOTSTRAP"#);
        broker.process.kill().unwrap();
        broker.wait_until_removed();
    }
}

#[test]
fn a_failed_start_names_its_cause_and_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(drave());
    command.args(["up", "--temporary"]);
    command.env("TMPDIR", folder.path());
    let output = command.env("DRAVE_PACK_INTERVAL_MS", "x").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && output.stdout.is_empty());
    assert!(errors.contains("DRAVE_PACK_INTERVAL_MS"), "{errors}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}
