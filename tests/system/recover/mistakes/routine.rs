//! Carries out chores on a healthy cluster, and checks that the cluster keeps serving.
//!
//! No broker on its current volume may exit or be quarantined, every partition must accept records
//! after each chore, and the advice that the operator follows must lead back to a healthy cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::advice::{self, WayBack, last_line, log};
use super::oracle::{Oracle, TOPIC};
use super::script::{Change, Chore, Live};
use super::{FLAGS, note};
use crate::cluster::corruption::copy;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::{Cluster, Node, drave, signal};
use crate::recover::{create, held_records, recover, report, text, write};
use crate::security::succeeds;

/// The time in which a copy must notice its original, give up its quarantine, and exit.
const COPY_EXITS: Duration = Duration::from_secs(60);
/// The time in which a running copy dials each broker several times.
const COPY_DIALS: Duration = Duration::from_secs(4);
const QUARANTINED: &str = "quarantined the data directory";

pub(super) struct Routine {
    cluster: Cluster,
    oracle: Oracle,
    all: Vec<i32>,
    partitions: i32,
    /// The current chore, for failure messages.
    chore: Option<Chore>,
    /// The broker that has booted on a former volume. Only that broker may exit.
    stale: Option<i32>,
    /// The spare machines of the last drill, which the operator forgets to shut down.
    drill: Option<Cluster>,
    /// Faults that do not stop the run, so that they hide no outage.
    faults: Vec<String>,
}

impl Routine {
    pub(super) fn new(cluster: Cluster, oracle: Oracle, partitions: i32) -> Routine {
        let mut routine = Routine {
            all: (1..).take(cluster.addresses().len()).collect(),
            cluster,
            oracle,
            partitions,
            chore: None,
            stale: None,
            drill: None,
            faults: Vec::new(),
        };
        routine.wait_healthy();
        routine
    }

    /// Returns the brokers that have quarantined their former volumes without the operator.
    pub(super) fn perform(&mut self, chores: &[Chore]) -> Vec<i32> {
        let mut quarantined = Vec::new();
        for &chore in chores {
            note(format!("{chore:?}"));
            self.chore = Some(chore);
            let before: Vec<usize> = self.all.iter().map(|id| self.quarantines(*id)).collect();
            match chore {
                Chore::Restart(id) => self.restart(id),
                Chore::BootFormerVolume(id) => self.boot_former_volume(id),
                Chore::Drill { of, live, peers } => self.drill(of, live, peers),
                Chore::ReplaceDisk { of, first, offline } => self.replace_disk(of, first, offline),
                Chore::Restore {
                    tried_on,
                    late,
                    change,
                } => self.restore_backups(tried_on, late, change),
            }
            self.wait_healthy();
            self.serve();
            for (&id, before) in self.all.iter().zip(before) {
                if self.quarantines(id) > before {
                    let is_stale = chore == Chore::BootFormerVolume(id);
                    assert!(
                        is_stale,
                        "{chore:?} has quarantined the healthy broker {id}"
                    );
                    quarantined.push(id);
                }
            }
        }
        quarantined
    }

    /// Checks every acknowledged record, and every exit message since the cluster was formed.
    pub(super) fn finish(mut self) {
        let kafka = self.cluster.kafka();
        (0..self.partitions).for_each(|partition| self.oracle.check(&kafka, partition));
        let mut nodes = self.cluster.nodes_mut().iter();
        if let Some(message) = nodes.find_map(advice::dead_end) {
            self.fault(format!("an exit message names no way back: {message}"));
        }
        assert!(self.faults.is_empty(), "{}", self.faults.join("; "));
        note(format!("{} records are kept", self.oracle.acknowledged));
    }

    fn fault(&mut self, fault: String) {
        note(&fault);
        self.faults.push(fault);
    }

    fn others(&self, id: i32) -> Vec<i32> {
        self.all.iter().copied().filter(|it| *it != id).collect()
    }

    fn volume(&self, id: i32, name: &str) -> PathBuf {
        self.cluster.node(id).data().with_extension(name)
    }

    fn quarantines(&self, id: i32) -> usize {
        log(self.cluster.node(id)).matches(QUARANTINED).count()
    }

    fn fail(&self, id: i32) -> ! {
        let (chore, message) = (self.chore, last_line(self.cluster.node(id)));
        panic!("the healthy broker {id} has exited during {chore:?}: {message}");
    }

    fn assert_running(&mut self) {
        for id in self.all.clone() {
            if self.stale != Some(id) && self.cluster.node_mut(id).exit_status().is_some() {
                self.fail(id);
            }
        }
    }

    /// Waits for a condition, and fails as soon as a healthy broker exits.
    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Routine) -> bool) {
        eventually(&format!("{what} during {:?}", self.chore), || {
            let is_done = holds(self);
            self.assert_running();
            if !is_done {
                sleep(Duration::from_millis(200));
            }
            is_done.then_some(())
        });
    }

    /// Stops those of the brokers that run.
    fn stop(&mut self, brokers: &[i32]) {
        for &id in brokers {
            self.assert_running();
            let node = self.cluster.node_mut(id);
            if node.is_running() && !node.terminate().success() {
                self.fail(id);
            }
        }
    }

    fn cut_power(&mut self) {
        self.assert_running();
        self.cluster.nodes_mut().iter_mut().for_each(Node::kill);
    }

    /// Starts the stopped brokers, and waits until every broker lists all brokers.
    fn start_all(&mut self) {
        let nodes = self.cluster.nodes_mut().iter_mut();
        nodes.filter(|it| !it.is_running()).for_each(Node::start);
        for address in self.cluster.addresses() {
            self.until("every broker to be ready", |it| {
                let metadata = Kafka::new(&address).metadata(&[]);
                metadata.is_ok_and(|metadata| metadata.brokers.len() == it.all.len())
            });
        }
    }

    fn wait_healthy(&mut self) {
        self.start_all();
        self.until("a healthy cluster", |it| {
            it.cluster.cli(1, "cluster health").status.success()
        });
    }

    /// Waits until the brokers on their current volumes acknowledge a record of each partition.
    fn serve(&mut self) {
        let mut brokers = self.all.clone();
        brokers.retain(|id| self.stale != Some(*id) && self.cluster.node(*id).is_running());
        let addresses: Vec<String> = brokers.iter().map(|id| self.cluster.address(*id)).collect();
        for partition in 0..self.partitions {
            self.until("an acknowledged record", |it| {
                let mut outcomes = addresses.iter().map(|to| it.oracle.probe(to, partition));
                outcomes.any(|outcome| matches!(outcome, Ok(true)))
            });
        }
    }

    fn has_records(&self, cluster: &Cluster, id: i32) -> bool {
        Kafka::new(&cluster.address(id)).metadata(&[]).is_ok()
            && (0..self.partitions).any(|it| held_records(cluster, id, TOPIC, it) > 0)
    }

    fn restart(&mut self, id: i32) {
        self.stop(&[id]);
        if self.is_copy_running() {
            sleep(COPY_DIALS);
        }
        self.serve();
    }

    fn is_copy_running(&mut self) -> bool {
        let mut nodes = self.drill.iter_mut().flat_map(Cluster::nodes_mut);
        nodes.any(|it| it.is_running() && it.exit_status().is_none())
    }

    fn drill(&mut self, id: i32, live: Live, has_peers: bool) {
        self.drill = None;
        self.until("a replica with records", |it| {
            it.has_records(&it.cluster, id)
        });
        let mut spare = Cluster::prepared(self.all.len() as u16, FLAGS);
        let (original, address) = (self.cluster.node(id), spare.node(id).peer());
        signal("STOP", original.pid());
        copy(&original.data(), &spare.node(id).data());
        signal("CONT", original.pid());
        if has_peers {
            let peers = original.flag("peers").replace(&original.peer(), &address);
            spare.node_mut(id).set_flag("peers", &peers);
        } else {
            spare.node_mut(id).remove_flag("peers");
        }

        let others = self.others(id);
        let hung = others.iter().filter(|_| live == Live::Hung);
        let hung: Vec<u32> = hung.map(|it| self.cluster.node(*it).pid()).collect();
        hung.iter().for_each(|pid| signal("STOP", *pid));
        match live {
            Live::Responding | Live::Hung => {}
            Live::OthersStopped => self.stop(&others),
            Live::AllStopped => self.cut_power(),
        }
        let restored = restore_alone(&spare, id, &others);
        hung.iter().for_each(|pid| signal("CONT", *pid));
        // From here on, the original is connected. Otherwise its copy is like a real survivor.
        self.wait_healthy();
        self.serve();

        if restored.status.success() {
            if live == Live::Responding {
                self.fault("`recover restore` has left out brokers that respond".to_owned());
            }
            spare.node_mut(id).start();
            self.drill = Some(spare);
            self.wait_for_copy_to_exit(id);
        } else {
            let printed = text(&restored);
            assert!(printed.contains("nothing was changed"), "{printed}");
            // A real disaster looks like stopped brokers, so the command must work then.
            assert!(matches!(live, Live::Responding | Live::Hung), "{printed}");
            self.clone_instead(spare, id);
        }
    }

    fn wait_for_copy_to_exit(&mut self, id: i32) {
        let began = Instant::now();
        self.until("the copy to exit", |it| {
            !it.is_copy_running() || began.elapsed() > COPY_EXITS
        });
        let node = self.drill.as_ref().unwrap().node(id);
        let log = log(node);
        assert!(log.contains("starting"), "the copy has never run: {log}");
        if let Some(message) = advice::dead_end(node) {
            self.fault(format!("the copy's exit names no way back: {message}"));
        }
        if self.is_copy_running() {
            let chore = self.chore;
            self.fault(format!("a copy runs beside its original after {chore:?}"));
        }
    }

    /// Follows "Clone a cluster" in the manual, which must work beside the live brokers.
    fn clone_instead(&mut self, mut spare: Cluster, id: i32) {
        let peers = format!("{id}@{}", spare.node(id).peer());
        spare.node_mut(id).set_flag("peers", &peers);
        succeeds(&run(spare.node(id), &["new-cluster"], &[]));
        succeeds(&restore_alone(&spare, id, &self.others(id)));
        spare.node_mut(id).start();
        self.until("the clone to have records", |it| it.has_records(&spare, id));
        self.drill = Some(spare);
    }

    fn replace_disk(&mut self, id: i32, first: i32, offline: bool) {
        let (kafka, others) = (self.cluster.kafka(), self.others(id));
        // The partitions of `small` lose their quorums with the disk, and `single` its only copy.
        let placements: Vec<Vec<i32>> = others.iter().map(|other| vec![*other, id]).collect();
        let [small, single, newer] =
            ["small", "single", "newer"].map(|it| format!("{it}{}", self.oracle.acknowledged));
        create(&kafka, &single, &[vec![id]]);
        write(&kafka, &single, 0, "before");
        create(&kafka, &small, &placements);
        (0..placements.len() as i32).for_each(|it| write(&kafka, &small, it, "before"));

        self.cluster.node_mut(id).kill();
        replace(&self.cluster.node(id).data(), &self.volume(id, "former"));
        self.start_all();
        self.until("the new disk to have records", |it| {
            it.has_records(&it.cluster, id)
        });
        create(&kafka, &newer, &[vec![id]]);
        write(&kafka, &newer, 0, "only on the new disk");
        kafka.wait_leaders(&newer, 1);

        let mut order = self.all.clone();
        order.sort_by_key(|it| (*it != first, *it == id));
        // A command may refuse while other brokers are stopped. The operator then tries again.
        let refused = self.recover_in_turn(&order, id, offline);
        self.recover_in_turn(&refused, id, false);

        self.until("the advice to bring back all leaders", |_| {
            (kafka.leaders(&small)).is_ok_and(|it| it.len() == placements.len())
        });
        self.serve();
        for partition in 0..others.len() as i32 {
            write(&kafka, &small, partition, "after");
            assert_eq!(kafka.read_all(&small, partition)[0].value, b"before");
        }
        write(&kafka, &single, 0, "after");
        let kept = kafka.read_all(&newer, 0);
        assert!(!kept.is_empty(), "the record on the new disk is lost");
        kafka.delete(&small);
        kafka.delete(&single);
        kafka.delete(&newer);
    }

    /// Runs `drave recover --lost` on each broker, and starts the broker when the command says so,
    /// or at the end if `offline` is set. Returns the brokers on which the command has failed.
    fn recover_in_turn(&mut self, brokers: &[i32], lost: i32, mut offline: bool) -> Vec<i32> {
        let mut refused = Vec::new();
        for (turn, &id) in brokers.iter().enumerate() {
            self.stop(if offline {
                &brokers[turn..]
            } else {
                &brokers[turn..=turn]
            });
            let output = recover(self.cluster.node(id), &[&format!("--lost={lost}"), "--yes"]);
            offline |= advice::says_to_wait(&noted(&output));
            if !output.status.success() {
                refused.push(id);
            }
            if !offline {
                self.start_all();
            }
        }
        self.start_all();
        refused
    }

    fn restore_backups(&mut self, tried_on: Option<i32>, late: bool, change: Option<Change>) {
        self.cut_power();
        for &id in &self.all {
            copy(&self.cluster.node(id).data(), &self.volume(id, "backup"));
        }
        let mut added = None;
        if late || change.is_some() {
            // No client writes, because a restore may lose the records after the backup.
            self.start_all();
            match change {
                Some(Change::NewDisk(id)) => self.rebuild_on_a_new_disk(id),
                Some(Change::NewBroker) => added = Some(self.add_broker()),
                None => {}
            }
            self.cut_power();
        }
        if let Some(id) = tried_on {
            let lost = format!("--lost={}", list(&self.others(id)));
            succeeds(&recover(self.cluster.node(id), &[&lost, "--yes"]));
        }
        for &id in &self.all {
            let data = self.cluster.node(id).data();
            replace(&data, &self.volume(id, "former"));
            replace(&self.volume(id, "backup"), &data);
        }
        self.run_with_all_reports(&["restore"]);
        if let Some(spare) = added {
            self.boot_added_broker(spare);
        }
    }

    fn rebuild_on_a_new_disk(&mut self, id: i32) {
        self.cluster.node_mut(id).kill();
        fs::remove_dir_all(self.cluster.node(id).data()).unwrap();
        self.wait_healthy();
    }

    fn added_id(&self) -> i32 {
        self.all.len() as i32 + 1
    }

    /// Lets the last broker of a spare cluster join this cluster, and then kills it.
    fn add_broker(&mut self) -> Cluster {
        let id = self.added_id();
        let mut spare = Cluster::prepared(id as u16, FLAGS);
        let node = spare.node_mut(id);
        let peers = self.cluster.node(1).flag("peers");
        node.set_flag("peers", &format!("{peers},{id}@{}", node.peer()));
        node.start();
        self.until("the added broker to see every broker", |_| {
            let metadata = Kafka::new(&node.address()).metadata(&[]);
            metadata.is_ok_and(|it| it.brokers.len() == id as usize)
        });
        node.kill();
        spare
    }

    fn boot_added_broker(&mut self, mut spare: Cluster) {
        self.wait_healthy();
        let node = spare.node_mut(self.added_id());
        node.start();
        self.until("the added broker to exit", |_| node.exit_status().is_some());
        let message = last_line(node);
        assert_eq!(
            advice::way_back(&message),
            Some(WayBack::Quarantine),
            "{message}"
        );
    }

    fn run_with_all_reports(&mut self, command: &[&str]) {
        self.cut_power();
        let reports = self.all.iter().map(|id| save_report(&self.cluster, *id));
        let reports: Vec<String> = reports.collect();
        for &id in &self.all {
            succeeds(&run(self.cluster.node(id), command, &reports));
        }
    }

    fn boot_former_volume(&mut self, id: i32) {
        let (data, former) = (self.cluster.node(id).data(), self.volume(id, "former"));
        let quarantines = self.quarantines(id);
        self.stop(&[id]);
        replace(&former, &data);
        self.stale = Some(id);
        self.cluster.node_mut(id).start();
        self.until("the former volume to be refused", |it| {
            it.cluster.node_mut(id).exit_status().is_some() || it.quarantines(id) > quarantines
        });
        self.serve();
        if self.quarantines(id) == quarantines {
            self.cluster.node_mut(id).kill();
            self.follow_exit_message(id);
        }
        self.stale = None;
    }

    fn follow_exit_message(&mut self, id: i32) {
        let node = self.cluster.node(id);
        let mut message = last_line(node);
        note(&message);
        if advice::way_back(&message) == Some(WayBack::Quarantine) {
            let output = run(node, &["quarantine"], &[]);
            if output.status.success() {
                return;
            }
            // The refusal has advice of its own.
            message = noted(&output).replace("recover quarantine", "");
        }
        match advice::way_back(&message) {
            Some(WayBack::Rename) => replace(&node.data(), &self.volume(id, "renamed")),
            Some(WayBack::Restore) => {
                let prefer = format!("--prefer={}", self.others(id)[0]);
                self.run_with_all_reports(&["restore", &prefer]);
            }
            Some(WayBack::Recover) => self.run_with_all_reports(&[]),
            _ => panic!("broker {id} names no way back from its former volume: {message}"),
        }
    }
}

/// Moves a directory, and deletes the one that is in its way.
fn replace(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    fs::rename(from, to).unwrap();
}

fn list(brokers: &[i32]) -> String {
    let brokers: Vec<String> = brokers.iter().map(i32::to_string).collect();
    brokers.join(",")
}

/// Prints the last line of a command's output, and returns the whole output.
fn noted(output: &Output) -> String {
    let printed = text(output);
    note(format!(
        "    {}",
        printed.lines().last().unwrap_or_default()
    ));
    assert!(!printed.contains("panicked"), "{printed}");
    printed
}

/// Runs `drave recover`, or a subcommand of it, and confirms the question.
fn run(node: &Node, command: &[&str], reports: &[String]) -> Output {
    let mut drave = Command::new(drave());
    drave.arg("recover").args(command).arg("--yes");
    drave.args(node.flags()).args(reports).output().unwrap()
}

fn save_report(cluster: &Cluster, id: i32) -> String {
    let path = cluster.dir().join(format!("broker-{id}.json"));
    fs::write(&path, report(cluster.node(id), &[])).unwrap();
    path.display().to_string()
}

fn restore_alone(spare: &Cluster, id: i32, without: &[i32]) -> Output {
    let without = format!("--without={}", list(without));
    let reports = [save_report(spare, id)];
    let output = run(spare.node(id), &["restore", &without], &reports);
    noted(&output);
    output
}
