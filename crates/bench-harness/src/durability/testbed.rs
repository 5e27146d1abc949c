//! The interface between a scenario and the cluster under test: the brokers, the faults so far, and
//! methods to inject new faults.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::history::{Bound, Fault, Rollback};
use anyhow::{Context, ensure};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::time::{Instant, sleep};

use super::brokers::Brokers;
use super::clock::Clock;
use super::producers::Counters;
use super::progress::Progress;
use drave_client::Cluster;

/// Time limit for the replicas to catch up after a fault.
const SYNC_TIMEOUT: Duration = Duration::from_secs(180);
/// Time limit for the election of a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// A cluster under load, in which a scenario injects faults.
pub(super) struct Testbed<'a> {
    pub(super) brokers: &'a mut Brokers,
    /// A client whose connections are not shared with other clients.
    pub(super) cluster: Cluster,
    pub(super) topic: &'a str,
    pub(super) clock: Clock,
    /// Chooses brokers and pauses.
    pub(super) rng: StdRng,
    pub(super) progress: &'a Progress,
    pub(super) counters: &'a Counters,
    pub(super) faults: Vec<Fault>,
    /// Availability that the checker will require.
    pub(super) bounds: Vec<Bound>,
    /// Notes for the report.
    pub(super) notes: Vec<String>,
    pub(super) flipped: Vec<FlippedBit>,
    /// The interval that was lost because the cluster was restored to an earlier state.
    pub(super) rollback: Option<Rollback>,
}

/// A flipped bit in a file of a stopped broker.
pub(super) struct FlippedBit {
    pub(super) broker: u32,
    /// Path below the broker's data directory.
    file: PathBuf,
    /// Position of the changed byte.
    at: usize,
    /// Length of the broker's log file when the bit was flipped.
    log_bytes: usize,
}

impl Testbed<'_> {
    /// Records the beginning of a fault, which lasts until [`Testbed::end_fault`].
    pub(super) fn begin_fault(&mut self, name: String) {
        self.progress.fault(&name);
        let now = self.clock.now_us();
        self.faults.push(Fault {
            name,
            from_us: now,
            until_us: now,
        });
    }

    /// Ends the current fault without waiting, and begins the next.
    pub(super) fn next_fault(&mut self, name: String) {
        if let Some(fault) = self.faults.last_mut() {
            fault.until_us = self.clock.now_us();
        }
        self.begin_fault(name);
    }

    /// Waits until all replicas are in sync, and records the end of the fault.
    pub(super) async fn end_fault(&mut self) -> anyhow::Result<()> {
        self.wait_in_sync().await?;
        if let Some(fault) = self.faults.last_mut() {
            fault.until_us = self.clock.now_us();
        }
        self.progress.fault("");
        Ok(())
    }

    /// Returns the leader of partition 0; waits for one if necessary.
    pub(super) async fn leader(&self) -> anyhow::Result<u32> {
        self.leader_of(<[i32]>::first).await
    }

    /// Returns the leader of the last partition. In a new drave cluster the leader of partition
    /// 0 is also the controller; with several partitions, this is another broker.
    pub(super) async fn last_leader(&self) -> anyhow::Result<u32> {
        self.leader_of(<[i32]>::last).await
    }

    async fn leader_of(&self, choose: fn(&[i32]) -> Option<&i32>) -> anyhow::Result<u32> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Ok(leaders) = self.cluster.leaders(self.topic, false).await
                && let Some(leader) = choose(&leaders).filter(|leader| **leader > 0)
            {
                return Ok(*leader as u32);
            }
            ensure!(Instant::now() < deadline, "a partition has no leader");
            sleep(PAUSE).await;
        }
    }

    /// Leaders of all partitions.
    pub(super) async fn leaders(&self) -> anyhow::Result<Vec<u32>> {
        self.leader().await?;
        let leaders = self.cluster.leaders(self.topic, false).await?;
        let there = leaders.into_iter().filter_map(|id| u32::try_from(id).ok());
        Ok(there.collect())
    }

    /// The brokers that have replicas.
    pub(super) async fn replicas(&self) -> anyhow::Result<BTreeSet<u32>> {
        let metadata = self
            .cluster
            .metadata_with_retry(Some(&[self.topic]))
            .await?;
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let replicas = partitions.flat_map(|partition| &partition.replica_nodes);
        Ok(replicas.map(|id| id.0 as u32).collect())
    }

    /// Returns the controller; waits for one if necessary.
    pub(super) async fn controller(&self) -> anyhow::Result<u32> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Ok(metadata) = self.cluster.metadata(None, false).await
                && let Ok(controller @ 1..) = u32::try_from(metadata.controller_id.0)
            {
                return Ok(controller);
            }
            ensure!(Instant::now() < deadline, "there is no controller");
            sleep(PAUSE).await;
        }
    }

    /// A broker that does not lead partition 0.
    pub(super) async fn follower(&mut self) -> anyhow::Result<u32> {
        let leader = self.leader().await?;
        let others: Vec<u32> = self.brokers.ids().filter(|id| *id != leader).collect();
        others
            .choose(&mut self.rng)
            .copied()
            .context("the cluster has no other broker")
    }

    /// All brokers in random order.
    pub(super) fn shuffled(&mut self) -> Vec<u32> {
        let mut all: Vec<u32> = self.brokers.ids().collect();
        all.shuffle(&mut self.rng);
        all
    }

    /// Waits for a random time between these limits, in milliseconds.
    pub(super) async fn pause(&mut self, from_ms: u64, to_ms: u64) {
        let pause = self.rng.random_range(from_ms..=to_ms);
        sleep(Duration::from_millis(pause)).await;
    }

    /// Waits until every partition has a leader and all replicas are in sync.
    pub(super) async fn wait_in_sync(&self) -> anyhow::Result<()> {
        wait_in_sync(&self.cluster, self.topic).await
    }

    /// Flips one bit in each of up to three files of a stopped broker.
    pub(super) fn flip_bits(&mut self, id: u32) -> anyhow::Result<()> {
        let mut files = Vec::new();
        list(self.brokers.data_dir(id), &mut files)
            .context("cannot list the broker's data files")?;
        files.sort();
        files.shuffle(&mut self.rng);
        for path in files.iter().take(3) {
            let mut bytes = std::fs::read(path)?;
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8u32);
            std::fs::write(path, bytes).with_context(|| format!("{}", path.display()))?;
            let name = path.strip_prefix(self.brokers.data_dir(id)).unwrap_or(path);
            self.flipped.push(FlippedBit {
                broker: id,
                file: name.to_owned(),
                at,
                log_bytes: self.brokers.log(id).len(),
            });
        }
        Ok(())
    }

    /// Restarts the brokers that exited because they detected a flipped bit late, while too few
    /// other brokers were up to repair it. Returns whether any was restarted. Each bit is detected
    /// only once.
    pub(super) fn restart_corrupted(&mut self) -> anyhow::Result<bool> {
        let mut has_corruption = false;
        for id in self.brokers.ids() {
            let may_be_corrupt = self.flipped.iter().any(|bit| bit.broker == id);
            if may_be_corrupt && let Some(why) = self.brokers.exit_reason(id) {
                self.notes.push(format!(
                    "broker {id} detected corruption while another broker was down, {why}"
                ));
                self.brokers.start_process(id)?;
                has_corruption = true;
            }
        }
        Ok(has_corruption)
    }

    /// Adds a note for each flipped bit, with the broker's log line about the file.
    pub(super) fn note_flipped_bits(&mut self) {
        for bit in std::mem::take(&mut self.flipped) {
            let (broker, file, at) = (bit.broker, bit.file.display(), bit.at);
            let logged = match bit.log_line(&self.brokers.log(broker)) {
                Some(line) => format!("the broker logged: {line}"),
                None => "the broker logged nothing about it".to_owned(),
            };
            self.notes.push(format!(
                "broker {broker}: a bit was flipped in {file} at byte {at}; {logged}"
            ));
        }
    }
}

impl FlippedBit {
    /// Finds the first line about the file that the broker logged after the bit was flipped.
    fn log_line(&self, log: &str) -> Option<String> {
        let name = self.file.file_name()?.to_string_lossy().into_owned();
        let since = log.get(self.log_bytes..)?;
        let line = since.lines().find(|line| line.contains(&name))?;
        Some(line.trim().to_owned())
    }
}

/// Waits until all partitions of `topic` and the internal topics have a leader and a full ISR.
pub(super) async fn wait_in_sync(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    wait_topics_in_sync(cluster, |name| name == topic).await
}

/// Waits until all topics whose names `is_wanted` accepts have leaders and are in sync.
pub(super) async fn wait_topics_in_sync(
    cluster: &Cluster,
    is_wanted: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    let first_behind = |topic: &MetadataResponseTopic| {
        let name = topic.name.as_ref()?.as_str();
        let behind = topic.partitions.iter().find(|partition| {
            *partition.leader_id < 0 || partition.isr_nodes.len() < partition.replica_nodes.len()
        })?;
        let in_sync: Vec<i32> = behind.isr_nodes.iter().map(|id| id.0).collect();
        (topic.is_internal || is_wanted(name))
            .then(|| format!("{name}-{} has the ISR {in_sync:?}", behind.partition_index))
    };
    loop {
        let behind = match cluster.metadata(None, false).await {
            Ok(metadata) => metadata.topics.iter().find_map(first_behind),
            Err(error) => Some(error.to_string()),
        };
        let Some(behind) = behind else {
            return Ok(());
        };
        ensure!(
            Instant::now() < deadline,
            "replicas are not in sync after {} s: {behind}",
            SYNC_TIMEOUT.as_secs()
        );
        sleep(PAUSE).await;
    }
}

/// Lists all non-empty files in a folder and its subfolders.
fn list(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            list(&entry.path(), files)?;
        } else if metadata.is_file() && metadata.len() > 0 {
            files.push(entry.path());
        }
    }
    Ok(())
}
