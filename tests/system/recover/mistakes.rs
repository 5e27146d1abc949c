//! A seeded operator makes mistakes with the real commands, while lost brokers boot at any time.
//! In the end, the operator follows the runbook and the error messages, and then does chores on the
//! recovered cluster, which must [keep serving](routine).
//!
//! No acknowledged record may be lost, and no offset may have two records. The known limit is a
//! broker that has never reached a recovered one, so clients leave such brokers alone. A seed fixes
//! the steps, but not their timing. `RECOVERY_SEEDS=0..100` selects other seeds, and
//! `RECOVERY_JOBS` the number of seeds that run at once.

mod advice;
mod healthy;
mod oracle;
mod routine;
mod script;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use self::oracle::{Oracle, TOPIC};
use self::routine::Routine;
use self::script::{Form, Script, Step};
use super::{create, recover, text, wait_held, write};
use crate::cluster::kafka::eventually;
use crate::cluster::{Cluster, drave, signal};
use crate::security::succeeds;
use crate::steps::StartBrokers;

const SEEDS: [u64; 3] = [0, 1, 2];
/// A seed waits for timeouts most of the time.
const JOBS_PER_CORE: usize = 3;
/// The ballast would be most of each copy of a data directory.
const FLAGS: &[&str] = &["--coordinator-groups=1", "--disk-ballast-enable=false"];
/// How long clients try after each start. No check depends on their success.
const TRAFFIC: Duration = Duration::from_secs(3);
/// The same, while most brokers are up and none has acknowledged a record yet.
const FIRST_TRAFFIC: Duration = Duration::from_secs(15);

struct Run {
    cluster: Cluster,
    script: Script,
    all: Vec<i32>,
    partitions: i32,
    oracle: Oracle,
    hung: BTreeSet<i32>,
    /// The brokers that have applied a plan, or have reached a survivor that is in this set.
    informed: BTreeSet<i32>,
    /// Those of them that were not refused. The operator never calls their disks lost.
    members: BTreeSet<i32>,
    /// The lost brokers whose original disks are gone.
    replaced: BTreeSet<i32>,
}

/// Prints a line with the name of its seed, because several seeds run at once.
fn note(line: impl Display) {
    println!("{}: {line}", thread::current().name().unwrap_or_default());
}

/// Starts a cluster in which every replica has a record. Also returns the number of partitions.
fn prepare(brokers: usize) -> (Cluster, Oracle, i32) {
    let cluster = Cluster::start_with(brokers as u16, FLAGS);
    let placements = match brokers {
        3 => vec![vec![1, 2, 3]],
        _ => vec![vec![1, 2, 4], vec![1, 2, 5], vec![3, 4, 5]],
    };
    let (kafka, mut oracle) = (cluster.kafka(), Oracle::default());
    create(&kafka, TOPIC, &placements);
    for (partition, _) in (0..).zip(&placements) {
        write(&kafka, TOPIC, partition, "before");
        oracle.observe(partition, 0, b"before");
    }
    for (partition, replicas) in (0..).zip(&placements) {
        (replicas.iter()).for_each(|id| wait_held(&cluster, *id, TOPIC, partition, 1));
    }
    (cluster, oracle, placements.len() as i32)
}

impl Run {
    fn new(script: Script) -> Run {
        let all: Vec<i32> = (1..)
            .take(script.survivors.len() + script.lost.len())
            .collect();
        let (cluster, oracle, partitions) = prepare(all.len());
        Run {
            cluster,
            script,
            all,
            partitions,
            oracle,
            hung: BTreeSet::new(),
            informed: BTreeSet::new(),
            members: BTreeSet::new(),
            replaced: BTreeSet::new(),
        }
    }

    fn play(&mut self) {
        if self.script.has_drill {
            self.stop_and_report();
            self.cluster.start_all_and_wait();
        }
        for id in self.script.lost.clone() {
            if self.script.hangs {
                signal("STOP", self.cluster.node(id).pid());
                self.hung.insert(id);
            } else {
                self.stop(id);
            }
        }
        for step in self.script.steps.clone() {
            note(format!("{step:?}"));
            match step {
                Step::Stop(brokers) => brokers.iter().for_each(|id| self.stop(*id)),
                Step::Start(brokers) => self.start(&brokers),
                Step::ReplaceDisk(id) if self.members.contains(&id) => {}
                Step::ReplaceDisk(id) => self.replace_disk(id),
                Step::Resume if self.oracle.acknowledged > 0 => {}
                Step::Resume => self.resume(),
                Step::Report(id) => self.report(id),
                Step::Recover(id, form) => self.recover(id, form),
                Step::Interrupt(id, form) => self.interrupt(id, form),
            }
        }
    }

    fn is_up(&mut self, id: i32) -> bool {
        let node = self.cluster.node_mut(id);
        node.is_running() && node.exit_status().is_none() && !self.hung.contains(&id)
    }

    fn log(&self, id: i32) -> String {
        advice::log(self.cluster.node(id))
    }

    fn stop(&mut self, id: i32) {
        self.hung.remove(&id);
        self.cluster.node_mut(id).kill();
    }

    fn start(&mut self, brokers: &[i32]) {
        let logged: Vec<_> = self
            .all
            .iter()
            .map(|id| (*id, self.log(*id).len()))
            .collect();
        let started: Vec<i32> = brokers
            .iter()
            .copied()
            .filter(|id| !self.is_up(*id))
            .collect();
        for &id in &started {
            if self.hung.remove(&id) {
                signal("CONT", self.cluster.node(id).pid());
            } else {
                self.stop(id);
                self.cluster.node_mut(id).start();
            }
        }
        let mut sources = self.script.survivors.clone();
        sources.retain(|id| self.informed.contains(id));
        for source in sources {
            for &(id, logged) in &logged {
                let is_new = started.contains(&id) || (started.contains(&source) && self.is_up(id));
                if is_new && !self.informed.contains(&id) {
                    self.wait_for_contact(id, source, logged);
                }
            }
        }
        self.send_traffic();
    }

    fn wait_for_contact(&mut self, id: i32, source: i32, logged: usize) {
        let connected = format!("connected to peer peer={source}/");
        eventually(&format!("broker {id} to reach broker {source}"), || {
            if self.log(id)[logged..].contains(&connected) {
                self.members.insert(id);
            } else if self.is_up(id) {
                return (!self.is_up(source)).then_some(());
            }
            self.informed.insert(id);
            Some(())
        });
    }

    fn send_traffic(&mut self) {
        let (began, mut limit) = (Instant::now(), TRAFFIC);
        let mut left: Vec<i32> = (0..self.partitions).collect();
        let mut brokers = self.informed.clone();
        while !left.is_empty() && !brokers.is_empty() && began.elapsed() < limit {
            sleep(Duration::from_millis(200));
            brokers.retain(|id| self.is_up(*id));
            left.retain(|partition| {
                let addresses = brokers.iter().map(|id| self.cluster.address(*id));
                let outcomes = addresses.map(|it| self.oracle.probe(&it, *partition));
                outcomes.filter(|it| matches!(it, Ok(true))).count() == 0
            });
            let is_starting =
                brokers.len() * 2 > self.all.len() && left.len() == self.partitions as usize;
            limit = if is_starting { FIRST_TRAFFIC } else { TRAFFIC };
        }
    }

    fn replace_disk(&mut self, id: i32) {
        self.stop(id);
        self.informed.remove(&id);
        self.replaced.insert(id);
        let data = self.cluster.node(id).data();
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(data).unwrap();
    }

    /// Exchanges a broker's disk with its spare, which is empty at first.
    fn swap_disk(&mut self, id: i32) {
        self.stop(id);
        self.informed.remove(&id);
        let data = self.cluster.node(id).data();
        let [spare, moved] = ["spare", "moved"].map(|it| data.with_extension(it));
        fs::create_dir_all(&spare).unwrap();
        for (from, to) in [(&data, &moved), (&spare, &data), (&moved, &spare)] {
            fs::rename(from, to).unwrap();
        }
    }

    fn resume(&mut self) {
        let (all, survivors) = (self.all.clone(), self.script.survivors.clone());
        let mut lost = self.script.lost.clone();
        lost.retain(|id| !self.members.contains(id) && !self.replaced.contains(id));
        lost.iter().for_each(|id| self.swap_disk(*id));
        self.finish_recovery();
        self.informed.extend(&all);
        self.members.extend(&all);
        self.send_traffic();
        assert!(self.oracle.acknowledged > 0, "no record is at stake");

        lost.iter().for_each(|id| self.swap_disk(*id));
        self.start(&lost);
        all.iter().for_each(|id| self.stop(*id));
        survivors
            .iter()
            .for_each(|id| self.recover(*id, Form::WithReports));
        self.start(&lost);
        lost.iter().for_each(|id| self.swap_disk(*id));
        self.informed.extend(&all);
    }

    fn finish_recovery(&mut self) {
        // A survivor that has run with the lost brokers may notice its divergence only now.
        if let Err(line) = self.follow_runbook() {
            assert!(line.contains("the cluster has lost"), "{line}");
            self.follow_runbook().expect("the brokers form one cluster");
        }
    }

    fn report_path(&self, id: i32) -> PathBuf {
        self.cluster.dir().join(format!("broker-{id}.json"))
    }

    fn report(&mut self, id: i32) {
        if !self.is_up(id) && !self.hung.contains(&id) {
            let report = super::report(self.cluster.node(id), &["--new-disk"]);
            fs::write(self.report_path(id), report).unwrap();
        }
    }

    fn stop_and_report(&mut self) {
        self.all.clone().into_iter().for_each(|id| self.stop(id));
        self.all.clone().into_iter().for_each(|id| self.report(id));
    }

    fn reports(&self) -> Vec<String> {
        let paths = self.all.iter().map(|id| self.report_path(*id));
        let existing = paths.filter(|path| path.exists());
        existing.map(|path| path.display().to_string()).collect()
    }

    fn command(&self, id: i32, form: Form) -> Command {
        let mut command = Command::new(drave());
        command
            .args(["recover", "--yes"])
            .args(self.cluster.node(id).flags());
        let lost = self
            .script
            .lost
            .iter()
            .filter(|id| !self.members.contains(id));
        command.args(lost.map(|id| format!("--lost={id}")));
        if form == Form::WithReports {
            command.args(self.reports());
        }
        command
    }

    fn recover(&mut self, id: i32, form: Form) {
        let printed = text(&self.command(id, form).output().unwrap());
        note(format!(
            "    {}",
            printed.lines().last().unwrap_or_default()
        ));
        assert!(!printed.contains("panicked"), "{printed}");
        let is_outdated = |id: &&i32| printed.contains(&format!("broker {id} is outdated"));
        if let Some(outdated) = self.all.iter().find(is_outdated) {
            fs::remove_file(self.report_path(*outdated)).unwrap();
            self.recover(id, form);
        } else if printed.contains("done: ") {
            self.informed.insert(id);
            self.members.insert(id);
        }
    }

    fn interrupt(&self, id: i32, form: Form) {
        let mut command = self.command(id, form);
        let mut process = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mark = self.cluster.node(id).data().join(".recovered");
        while process.try_wait().unwrap().is_none() && !mark.exists() {
            sleep(Duration::from_millis(1));
        }
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Follows the runbook without a mistake. Fails with the last log line of a broker that exits.
    fn follow_runbook(&mut self) -> Result<(), String> {
        self.stop_and_report();
        let reports = self.reports();
        let mut arguments: Vec<&str> = reports.iter().map(String::as_str).collect();
        let survivor = self.script.survivors[0];
        for id in self.script.lost.clone() {
            let printed = text(&recover(self.cluster.node(survivor), &arguments));
            if printed.contains(&format!("directory of broker {id} lost")) {
                self.replace_disk(id);
                self.report(id);
            }
        }
        arguments.push("--yes");
        let nodes = self.cluster.nodes_mut().iter();
        let plans: Vec<String> = nodes.map(|it| succeeds(&recover(it, &arguments))).collect();
        note(format!("the runbook: {}", plans[0]));
        self.cluster.start_brokers(self.all.clone());
        eventually("a healthy cluster", || {
            sleep(Duration::from_millis(500));
            let is_healthy = self
                .cluster
                .cli(survivor, "cluster health")
                .status
                .success();
            match self.all.clone().into_iter().find(|id| !self.is_up(*id)) {
                Some(id) => Some(Err(advice::last_line(self.cluster.node(id)))),
                None => is_healthy.then_some(Ok(())),
            }
        })
    }
}

fn run_seed(seed: u64) {
    let (script, began) = (Script::of(seed), Instant::now());
    let (drill, hangs) = (script.has_drill, script.hangs);
    note(format!("earlier reports {drill}, hung brokers {hangs}"));
    let mut run = Run::new(script);
    run.play();
    run.finish_recovery();
    let kafka = run.cluster.kafka();
    for partition in 0..run.partitions {
        run.oracle.check(&kafka, partition);
        write(&kafka, TOPIC, partition, "after");
    }
    note(format!("recovered after {:.0?}", began.elapsed()));
    let mut routine = Routine::new(run.cluster, run.oracle, run.partitions);
    routine.perform(&run.script.chores);
    routine.finish();
    note(format!("passed after {:.0?}", began.elapsed()));
}

/// Runs a seed on a thread of its own. Returns how to repeat a failure, and its message.
fn failure_of(seed: u64) -> Option<String> {
    let thread = thread::Builder::new().name(format!("seed {seed}"));
    let panic = thread.spawn(move || run_seed(seed)).unwrap().join().err()?;
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(panic.downcast_ref::<&str>().copied());
    let (end, message) = (seed + 1, message.unwrap_or_default());
    Some(format!("RECOVERY_SEEDS={seed}..{end}: {message}"))
}

#[test]
fn an_operator_who_makes_mistakes_loses_no_record_and_stops_no_healthy_cluster() {
    let given = std::env::var("RECOVERY_SEEDS").map(|range| {
        let (first, end) = range.split_once("..").expect("FIRST..END");
        (first.parse::<u64>().unwrap()..end.parse().unwrap()).collect()
    });
    let seeds = Mutex::new(given.unwrap_or(SEEDS.to_vec()).into_iter());
    let jobs = match std::env::var("RECOVERY_JOBS") {
        Ok(jobs) => jobs.parse().expect("a number"),
        Err(_) => thread::available_parallelism().unwrap().get() * JOBS_PER_CORE,
    };
    assert!(jobs > 0, "RECOVERY_JOBS must be at least 1");
    let next = || seeds.lock().unwrap().next();
    let work = || Vec::from_iter(std::iter::from_fn(next).filter_map(failure_of));
    let failures: Vec<String> = thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let failures = workers.into_iter().flat_map(|it| it.join().unwrap());
        failures.collect()
    });
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
