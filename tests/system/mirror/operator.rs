//! Runs `drave mirror` commands for one mirror, and waits for what `describe` shows.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use drave_api::mirror::{Description, PartitionStatus, ProblemKind};
use drave_metadata::state::feature_level::BASELINE;
use drave_metadata::state::mirrors::Phase;
use kafka_protocol::messages::ApiVersionsRequest;

use crate::cluster::kafka::eventually;
use crate::cluster::{self, Cluster};

const NAME: &str = "old";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts `drave` with arguments that are separated by spaces.
pub(crate) fn spawn(bootstrap: &str, arguments: &str) -> Child {
    Command::new(cluster::drave())
        .args(arguments.split_whitespace())
        .env("DRAVE_BOOTSTRAP", bootstrap)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Asserts a command's exit status. Returns its standard output and standard error.
#[track_caller]
pub(crate) fn finish(command: Child, succeeds: bool) -> String {
    let output = command.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{text}");
    assert!(
        !text.contains("Usage:") && !text.contains("panicked"),
        "{text}"
    );
    println!("{text}");
    text
}

/// Runs a command that must succeed.
#[track_caller]
pub(crate) fn drave(cluster: &Cluster, arguments: &str) -> String {
    finish(spawn(&cluster.bootstrap(), arguments), true)
}

/// Waits until a starting cluster has its metadata, which has at least the baseline feature level.
pub(crate) fn wait_for_metadata(cluster: &Cluster) {
    let level = BASELINE.0 as i16;
    eventually("the cluster's metadata", || {
        let request = ApiVersionsRequest::default()
            .with_client_software_name("test".into())
            .with_client_software_version("1".into());
        let features = cluster.kafka().any(3, &request).ok()?.finalized_features;
        features
            .into_iter()
            .find(|it| it.name.as_str() == "drave.version" && it.max_version_level >= level)
    });
}

/// The only mirror of a cluster.
pub(crate) struct Mirror {
    bootstrap: String,
}

impl Mirror {
    #[track_caller]
    pub(crate) fn create(destination: &Cluster, from: &str, flags: &str) -> Mirror {
        let mirror = Mirror::of(destination);
        mirror.run(&format!("create --from {from} {flags}"));
        mirror
    }

    /// Creates a mirror that has a problem from the start.
    #[track_caller]
    pub(super) fn create_failing(destination: &Cluster, from: &str, flags: &str) -> Mirror {
        let mirror = Mirror::of(destination);
        mirror.fails_with(4, &format!("create --from {from} {flags}"));
        mirror
    }

    fn of(destination: &Cluster) -> Mirror {
        wait_for_metadata(destination);
        Mirror {
            bootstrap: destination.bootstrap(),
        }
    }

    /// Starts a subcommand with its flags.
    pub(super) fn spawn(&self, command: &str) -> Child {
        spawn(&self.bootstrap, &format!("mirror {command} {NAME}"))
    }

    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        finish(self.spawn(command), true)
    }

    /// Runs a subcommand that must fail.
    #[track_caller]
    pub(super) fn fails(&self, command: &str) -> String {
        finish(self.spawn(command), false)
    }

    /// Runs a subcommand that must exit with this status.
    #[track_caller]
    pub(super) fn fails_with(&self, status: i32, command: &str) -> String {
        let output = self.spawn(command).wait_with_output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{text}");
        text
    }

    /// Repeats `describe` until `check` returns a value. A timeout prints the last description.
    #[track_caller]
    pub(super) fn wait<T>(&self, check: impl Fn(&Description) -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self
                .spawn("describe --output json")
                .wait_with_output()
                .unwrap();
            let description = serde_json::from_slice(&output.stdout).ok();
            if let Some(value) = description.as_ref().and_then(&check) {
                return value;
            }
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(Instant::now() < deadline, "timed out: {text}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Waits until the mirror reports a problem whose message contains this text.
    pub(super) fn wait_problem_message(&self, text: &str) {
        self.wait(|it| it.problems.iter().position(|it| it.message.contains(text)));
    }

    /// Returns the lost and repeated records of a group, or without one those of the topics.
    pub(super) fn counts(&self, group: Option<&str>) -> (u64, u64) {
        let account = self.wait(|mirror| {
            let is_led = mirror
                .topics
                .iter()
                .all(|it| !it.partitions.contains(&None));
            is_led.then(|| mirror.account.clone())
        });
        let rows = account
            .rows()
            .iter()
            .filter(|it| it.group.as_deref() == group);
        rows.fold((0, 0), |sum, it| (sum.0 + it.lost, sum.1 + it.repeated))
    }

    /// Waits for a status of partition 0.
    #[track_caller]
    pub(super) fn wait_status(
        &self,
        topic: &str,
        check: impl Fn(&PartitionStatus) -> bool,
    ) -> PartitionStatus {
        self.wait(|mirror| {
            let topic = mirror.topics.iter().find(|it| it.name == topic)?;
            topic.partitions[0].clone().filter(&check)
        })
    }

    /// Waits until partition 0 ends at `end`, without lag or problems, and counts as caught up.
    #[track_caller]
    pub(crate) fn wait_copied(&self, topic: &str, end: i64) {
        self.wait_status(topic, |it| {
            (it.end_offset, it.lag_records, &it.problem) == (end, Some(0), &None)
        });
        self.wait(|it| {
            it.topics
                .iter()
                .position(|it| it.name == topic && !it.state.is_first(0))
        });
    }

    /// Waits for a problem of partition 0. Returns its message.
    #[track_caller]
    pub(super) fn wait_problem(&self, topic: &str, kind: ProblemKind) -> String {
        let status = self.wait_status(topic, |it| {
            it.problem.as_ref().is_some_and(|it| it.kind == kind)
        });
        let problem = status.problem.unwrap();
        assert!(!problem.remedy.is_empty());
        problem.message
    }

    #[track_caller]
    pub(super) fn wait_phase(&self, topic: &str, phase: Phase) {
        self.wait(|mirror| {
            mirror
                .topics
                .iter()
                .position(|it| it.name == topic && it.phase == phase)
        });
    }

    /// Waits until the controller next finishes copying topics, configs and group offsets.
    #[track_caller]
    pub(crate) fn wait_synced(&self) {
        let started = Instant::now();
        eventually("the next synchronization", || {
            let elapsed = started.elapsed();
            std::thread::sleep(Duration::from_millis(100));
            (Duration::from_millis(self.wait(|it| it.synced_ms_ago)) < elapsed).then_some(())
        });
    }
}
