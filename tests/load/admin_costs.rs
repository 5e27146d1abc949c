//! Times the admin operations in a cluster with 2,000 topics and ACLs, and in one with 20,000.
//!
//! A cluster holds at most 10,000 credentials and quotas together, so there are a fifth as many
//! users, each with a quota and a tenant. `DRAVE_ADMIN_OBJECTS` sets the smaller number of topics.

mod requests;

use std::process::Command;
use std::time::{Duration, Instant};

use self::requests::{Admin, BROKER, TOPIC, topic};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::print_line;

const OBJECTS: usize = 2_000;
const FACTOR: usize = 10;
const OBJECTS_PER_USER: usize = 5;
const OBJECTS_PER_REQUEST: usize = 1_000;
/// Each user is a separate commit, so several connections create them.
const CONNECTIONS: usize = 16;
/// Runs of an operation on one object, and of an operation on all. The fastest run is reported.
const RUNS_ON_ONE: usize = 30;
const RUNS_ON_ALL: usize = 3;
const FLAGS: [&str; 4] = [
    "--authorizer=on",
    "--super-users=User:ANONYMOUS",
    "--balancer-enable=false",
    "--partitions-max=1000000",
];

/// The limit on an operation's time in the larger cluster: a multiple of its time in the smaller
/// cluster, plus an allowance for noise.
#[derive(Clone, Copy)]
struct Limit(u32, Duration);

const CONSTANT: Limit = Limit(4, Duration::from_micros(200));
/// Includes the work that a broker does periodically for all partitions.
const CONSTANT_CPU: Limit = Limit(2, Duration::from_millis(4));
/// A quadratic cost would have the factor 100.
const LINEAR: Limit = Limit(35, Duration::from_millis(50));

struct Row {
    name: String,
    limit: Limit,
    time: Duration,
}

struct Lab {
    cluster: Cluster,
    admin: Admin,
    objects: usize,
    rows: Vec<Row>,
}

fn connect(cluster: &Cluster) -> Admin {
    let mut wire = Wire::connect(&cluster.address(1)).expect("the broker");
    wire.set_timeout(Duration::from_secs(120))
        .expect("a timeout");
    Admin(wire)
}

impl Lab {
    /// Starts a broker with all objects, and two empty brokers.
    fn start(objects: usize) -> Lab {
        let mut cluster = Cluster::start_with(1, &FLAGS);
        for _ in 0..2 {
            let id = cluster.add(1);
            let added = cluster.node_mut(id);
            assert!(added.terminate().success());
            added.set_flag("super-users", "User:ANONYMOUS");
            added.start();
            cluster.wait_ready();
        }
        let mut admin = connect(&cluster);
        for first in (0..objects).step_by(OBJECTS_PER_REQUEST) {
            let numbers = first..objects.min(first + OBJECTS_PER_REQUEST);
            admin.create_topics(numbers.clone(), false);
            admin.create_acls(numbers);
        }
        std::thread::scope(|scope| {
            for first in 0..CONNECTIONS {
                let mut admin = connect(&cluster);
                scope.spawn(move || {
                    for number in (first..objects / OBJECTS_PER_USER).step_by(CONNECTIONS) {
                        admin.create_user(number);
                        admin.set_quota(number);
                        admin.create_tenant(number);
                    }
                });
            }
        });
        Lab {
            cluster,
            admin,
            objects,
            rows: Vec::new(),
        }
    }

    fn record(&mut self, name: &str, limit: Limit, time: Option<Duration>) {
        let (name, time) = (name.to_owned(), time.expect("at least one run"));
        self.rows.push(Row { name, limit, time });
    }

    fn fastest(&mut self, runs: usize, mut run: impl FnMut(&mut Admin, usize)) -> Option<Duration> {
        let times = (0..runs).map(|number| {
            let began = Instant::now();
            run(&mut self.admin, number);
            began.elapsed()
        });
        times.min()
    }

    /// Times an operation on one object. `run` gets the number of the run.
    fn on_one(&mut self, name: &str, run: impl FnMut(&mut Admin, usize)) {
        let time = self.fastest(RUNS_ON_ONE, run);
        self.record(name, CONSTANT, time);
    }

    fn on_all(&mut self, name: &str, mut run: impl FnMut(&mut Admin)) {
        let time = self.fastest(RUNS_ON_ALL, |admin, _| run(admin));
        self.record(name, LINEAR, time);
    }

    /// Times a command. `#` stands for the number of the run.
    fn command(&mut self, line: &str, limit: Limit) {
        let bootstrap = self.cluster.address(1);
        let time = self.fastest(RUNS_ON_ALL, |_, number| {
            let line = line.replace('#', &number.to_string());
            let mut command = Command::new(cluster::drave());
            command
                .args(line.split(' '))
                .args(["--bootstrap", &bootstrap]);
            let output = command.output().expect("drave runs");
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{line}: {errors}");
        });
        self.record(&format!("drave {line}"), limit, time);
    }

    /// Measures the broker's CPU time for a config change, including the tasks that react to it.
    fn cpu_per_change(&mut self, name: &str) {
        const CHANGES: u32 = 40;
        let rounds = (0..RUNS_ON_ALL).map(|_| {
            let before = self.cluster.node(1).cpu_seconds();
            for change in 0..CHANGES {
                let value = (1_000_000_000 + change).to_string();
                self.admin
                    .set_config((TOPIC, &topic(0)), "retention.ms", &value);
                std::thread::sleep(Duration::from_millis(20));
            }
            Duration::from_secs_f64(self.cluster.node(1).cpu_seconds() - before) / CHANGES
        });
        let least = rounds.min();
        self.record(name, CONSTANT_CPU, least);
    }

    fn topics(&mut self) {
        let all = self.objects;
        let new = |run| all + run..all + run + 1;
        self.on_one("CreateTopics, validate only", |it, run| {
            it.create_topics(new(run), true)
        });
        self.on_one("CreateTopics", |it, run| it.create_topics(new(run), false));
        self.on_one("CreatePartitions", |it, run| it.add_partition(all + run));
        self.on_one("DeleteTopics", |it, run| it.delete_topic(all + run));
        self.on_one("Metadata", |it, run| assert_eq!(it.metadata(Some(run)), 1));
        self.on_one("DescribeTopicPartitions, one page", Admin::describe_page);
        self.on_one("DescribeLogDirs", |it, run| it.describe_log_dirs(Some(run)));
        self.on_one("DescribeConfigs", |it, run| {
            it.describe_configs(run..run + 1)
        });
        self.on_one("IncrementalAlterConfigs", |it, run| {
            it.set_config((TOPIC, &topic(run)), "retention.ms", "-1");
        });
        self.on_one("ElectLeaders", |it, run| it.elect_leaders(Some(run)));
        self.on_all("CreateTopics, validate a tenth", |it| {
            it.create_topics(all..all + all / 10, true)
        });
        self.on_all("Metadata, all", |it| assert!(it.metadata(None) >= all));
        self.on_all("DescribeLogDirs, all", |it| it.describe_log_dirs(None));
        self.on_all("DescribeConfigs, all", |it| it.describe_configs(0..all));
        self.on_all("ListConfigResources", Admin::list_config_resources);
        self.on_all("ElectLeaders, all", |it| it.elect_leaders(None));
    }

    fn security(&mut self) {
        let all = self.objects;
        let new = |run| all + run..all + run + 1;
        self.on_one("CreateAcls", |it, run| it.create_acls(new(run)));
        self.on_one("DeleteAcls", |it, run| it.delete_acls(new(run)));
        self.on_one("DescribeAcls of a topic", |it, run| {
            assert_eq!(it.describe_acls(Some(run), None), 1)
        });
        self.on_one("DescribeAcls of a user", |it, run| {
            assert_eq!(it.describe_acls(None, Some(run)), 1)
        });
        self.on_one("AlterUserScramCredentials, set", |it, run| {
            it.create_user(all + run)
        });
        self.on_one("AlterUserScramCredentials, delete", |it, run| {
            it.delete_user(all + run)
        });
        self.on_one("DescribeUserScramCredentials", |it, run| {
            it.describe_users(Some(run))
        });
        self.on_one("AlterClientQuotas", |it, run| it.set_quota(all + run));
        self.on_one("DescribeClientQuotas", |it, run| {
            it.describe_quotas(Some(run))
        });
        self.on_one("IncrementalAlterConfigs of a tenant", |it, run| {
            it.create_tenant(all + run)
        });
        self.on_all("DescribeAcls, all", |it| {
            assert_eq!(it.describe_acls(None, None), all)
        });
        self.on_all("DeleteAcls and CreateAcls, 1%", |it| {
            it.delete_acls(0..all / 100);
            it.create_acls(0..all / 100);
        });
        self.on_all("DescribeUserScramCredentials, all", |it| {
            it.describe_users(None)
        });
        self.on_all("DescribeClientQuotas, all", |it| it.describe_quotas(None));
    }

    fn commands(&mut self) {
        for line in [
            "topic describe topic-#",
            "topic config topic-#",
            "topic sizes topic-#",
            "user delete user-#",
            "quota delete user:user-#",
            "tenant remove tenant-#",
        ] {
            self.command(line, CONSTANT);
        }
        for line in [
            "topic list",
            "topic list topic-*",
            "topic sizes",
            "acl list",
            "user list",
            "quota list",
            "tenant list",
            "cluster status",
            "cluster balance --dry-run",
        ] {
            self.command(line, LINEAR);
        }
    }

    /// The target broker is stopped, so no reassignment completes.
    fn reassignments(&mut self) {
        let all = self.objects;
        self.cpu_per_change("CPU per config change");
        self.cluster.node_mut(2).kill();
        self.admin
            .set_config((BROKER, ""), "leader.replication.throttled.rate", "1000000");
        for first in (1 + RUNS_ON_ONE..all).step_by(OBJECTS_PER_REQUEST) {
            self.admin
                .reassign(first..all.min(first + OBJECTS_PER_REQUEST));
        }
        self.on_one("AlterPartitionReassignments", |it, run| {
            it.reassign(run + 1..run + 2)
        });
        self.on_one("ListPartitionReassignments", |it, run| {
            it.list_reassignments(Some(run + 1))
        });
        self.on_all("ListPartitionReassignments, all", |it| {
            it.list_reassignments(None)
        });
        self.cpu_per_change("CPU per config change, while reassigning");
    }
}

fn measure(objects: usize) -> Vec<Row> {
    let mut lab = Lab::start(objects);
    lab.topics();
    lab.security();
    lab.commands();
    lab.reassignments();
    lab.rows
}

#[test]
fn operations_on_one_object_take_constant_time_and_operations_on_all_take_linear_time() {
    let _alone = crate::lock_machine();
    let given = std::env::var("DRAVE_ADMIN_OBJECTS").ok();
    let few = given.map_or(OBJECTS, |given| given.parse().expect("a number"));
    let many = few * FACTOR;
    let (small, large) = (measure(few), measure(many));
    print_line(&format!(
        "{:<44}{few:>10}{many:>10}  growth",
        "milliseconds, by topics and ACLs"
    ));
    let mut too_slow = Vec::new();
    for (small, large) in small.iter().zip(&large) {
        let [before, after] = [small, large].map(|it| it.time.as_secs_f64() * 1e3);
        let (name, growth) = (&small.name, after / before);
        print_line(&format!(
            "{name:<44}{before:>10.2}{after:>10.2}{growth:>8.1}"
        ));
        let Limit(factor, allowance) = small.limit;
        if large.time > small.time * factor + allowance {
            too_slow.push(name);
        }
    }
    assert!(too_slow.is_empty(), "these grow too fast: {too_slow:#?}");
}
