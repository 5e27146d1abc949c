//! A test cluster and its remote storage bucket.

use std::fs;
use std::time::{Duration, Instant};

use drave_api::remote::Status;
use serde::de::DeserializeOwned;

use super::bucket::Bucket;
use super::topic::Topic;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::{Cluster, signal};
use crate::mirror::operator::{drave, finish, spawn, wait_for_metadata};
use crate::topics::configs::alter_brokers;

/// The collector runs throughout each test, so that a wrong deletion fails a later read. Without a
/// history, it also deletes the objects of deleted records at once.
const FLAGS: &[&str] = &[
    "--log-cleaner-backoff-ms=100",
    "--log-retention-check-interval-ms=200",
    "--remote-log-manager-task-interval-ms=50",
    "--remote-log-collector-interval-ms=500",
    "--remote-backup-interval-ms=1000",
    "--remote-backup-history-ms=0",
];
/// Disables the backup, which uploads all records regardless of their topic's configs.
pub(super) const NO_BACKUP: &str = "--remote-backup-enable=false";
/// Postpones the collector, which would upload the records of lost objects again.
pub(super) const NO_COLLECTOR: &str = "--remote-log-collector-interval-ms=3600000";
pub(super) const ACLS: &[&str] = &["--authorizer=on", "--super-users=User:ANONYMOUS"];
pub(super) const URL_FLAG: &str = "remote-log-storage-url";

pub(super) struct Site {
    pub cluster: Cluster,
    pub kafka: Kafka,
    pub bucket: Bucket,
}

impl Site {
    /// Starts one broker with an empty bucket.
    pub(super) fn start(flags: &[&str]) -> Site {
        let mut site = Site::prepared(1, flags);
        site.restart();
        site
    }

    /// Configures brokers without starting them.
    pub(super) fn prepared(brokers: u16, flags: &[&str]) -> Site {
        Site::of(Cluster::prepared(brokers, &[]), flags)
    }

    /// Configures a cluster with an empty bucket, effective from its next start.
    pub(super) fn of(cluster: Cluster, flags: &[&str]) -> Site {
        let bucket = Bucket::create(cluster.dir());
        let mut site = Site {
            kafka: cluster.kafka(),
            cluster,
            bucket,
        };
        site.set_flag(URL_FLAG, &site.bucket.url());
        for flag in [FLAGS, flags].concat() {
            let (name, value) = flag.trim_start_matches('-').split_once('=').unwrap();
            site.set_flag(name, value);
        }
        site
    }

    /// Starts one broker that is configured with the bucket of another cluster.
    pub(super) fn start_on(bucket: &Bucket) -> Site {
        let mut site = Site::prepared(1, &[]);
        site.bucket = bucket.clone();
        site.set_flag(URL_FLAG, &bucket.url());
        site.restart();
        site
    }

    pub(super) fn set_flag(&mut self, name: &str, value: &str) {
        for node in self.cluster.nodes_mut() {
            node.set_flag(name, value);
        }
    }

    pub(super) fn kill(&mut self) {
        self.cluster.nodes_mut().iter_mut().for_each(|it| it.kill());
    }

    /// Kills and starts all brokers, which also empties their caches.
    pub(super) fn restart(&mut self) {
        self.kill();
        self.cluster
            .nodes_mut()
            .iter_mut()
            .for_each(|it| it.start());
        self.cluster.wait_ready();
        wait_for_metadata(&self.cluster);
    }

    /// Pauses broker 1 while `change` runs, so that the broker sees the change as atomic.
    pub(super) fn change_bucket(&self, change: impl FnOnce(&Bucket)) {
        signal("STOP", self.cluster.node(1).pid());
        change(&self.bucket);
        signal("CONT", self.cluster.node(1).pid());
    }

    pub(super) fn topic(&self, name: &'static str) -> Topic {
        Topic::of(&self.cluster, name)
    }

    /// Creates a topic with one partition.
    pub(super) fn create(&self, name: &'static str, configs: &[(&str, &str)]) -> Topic {
        self.kafka.create(name, 1, configs);
        self.topic(name)
    }

    /// Creates a tiered topic with one partition.
    pub(super) fn tiered(&self, name: &'static str, configs: &[(&str, &str)]) -> Topic {
        self.create(
            name,
            &[&[("remote.storage.enable", "true")], configs].concat(),
        )
    }

    /// Adds a user with an ACL and a quota.
    pub(super) fn add_alice(&self) {
        let password = self.cluster.dir().join("password");
        fs::write(&password, "a-long-password").unwrap();
        self.run(&format!(
            "user add alice --password-file {}",
            password.display()
        ));
        self.run("acl allow alice write topic:tiered");
        self.run("quota set user:alice producer_byte_rate=1048576");
    }

    /// Alters a config of all brokers.
    #[track_caller]
    pub(super) fn set(&self, name: &str, value: &str) {
        let (error, message) = alter_brokers(&self.kafka, name, value);
        assert_eq!(error, code::NONE, "{message}");
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub(super) fn run(&self, arguments: &str) -> String {
        drave(&self.cluster, arguments)
    }

    /// Runs a command that must fail.
    #[track_caller]
    pub(super) fn fails(&self, arguments: &str) -> String {
        finish(spawn(&self.cluster.bootstrap(), arguments), false)
    }

    /// The JSON output of a command, whatever its exit status.
    pub(super) fn json<T: DeserializeOwned>(&self, arguments: &str) -> serde_json::Result<T> {
        let command = spawn(
            &self.cluster.bootstrap(),
            &format!("{arguments} --output json"),
        );
        let output = command.wait_with_output().unwrap();
        print!("{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout)
    }

    /// Waits until the reported lag shows that the backup contains all data written before this
    /// call.
    pub(super) fn wait_backup(&self) {
        let started = Instant::now();
        eventually("a complete backup", || {
            std::thread::sleep(Duration::from_millis(200));
            let elapsed = started.elapsed();
            let backup = self.json::<Status>("remote status").ok()?.backup?;
            (backup.exists && Duration::from_millis(backup.lag_ms + 2) < elapsed).then_some(())
        });
    }

    /// Waits for an upload and a retention check, before a test asserts that they had no effect.
    pub(super) fn wait_round(&self) {
        let canary = self.tiered("canary", &[]);
        canary.write(1);
        canary.evict();
        self.kafka.delete(canary.name);
    }

    /// Waits until broker 1 has logged a line with all these parts.
    pub(super) fn wait_logged(&self, parts: &[&str]) {
        eventually(&format!("a log line with {parts:?}"), || {
            let log = fs::read_to_string(self.cluster.node(1).log()).ok()?;
            log.lines()
                .position(|line| parts.iter().all(|it| line.contains(it)))
        });
    }
}
