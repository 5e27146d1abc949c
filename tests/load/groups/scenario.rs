//! One group on three brokers: members join, converge on an assignment, and leave.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drave_client::{ClientError, Cluster as Brokers};
use serde_json::Value;
use tokio::runtime;
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};

use super::claims::Claims;
use super::kinds::Kind;
use super::storm::Storm;
use super::{PARTITIONS, TOPIC};
use crate::cluster::groups::{coordinator, wait_for_feature};
use crate::cluster::latency::report_at_most;
use crate::cluster::{Cluster, drave};
use crate::print_line;

const GROUP: &str = "crowd";
const GIVE_UP: Duration = Duration::from_secs(120);
/// How long a killed broker is down.
const DOWN: Duration = Duration::from_secs(2);

/// Time limit from the last membership change to an even assignment. Far above the measured time.
const SETTLED_MAX: Duration = Duration::from_secs(30);
/// Limit on the memory growth of all three brokers for one group.
const MORE_BYTES_MAX: u64 = 1 << 30;

pub(super) struct Gathering {
    pub(super) kind: Kind,
    /// Number of concurrent members.
    pub(super) members: usize,
    /// How long members join and leave before the membership is stable.
    pub(super) lasts: Duration,
    pub(super) session_timeout: Duration,
    /// Number of coordinator kills while members join and leave.
    pub(super) kills: u32,
}

impl Gathering {
    pub(super) fn run(&self) {
        let _alone = crate::lock_machine();
        let mut cluster = self.start();
        let bytes_before = resident_bytes(&cluster);
        let (over, is_over) = watch::channel(false);
        let storm = Arc::new(Storm {
            kind: self.kind,
            brokers: Brokers::new(&cluster.bootstrap(), "load"),
            group: GROUP.to_owned(),
            session_timeout: self.session_timeout,
            claims: Mutex::new(Claims::new(self.kind == Kind::Share, self.session_timeout)),
            ends_at: (Instant::now() + self.lasts).into(),
            is_over,
            members: AtomicU64::new(0),
        });
        let mut runtime = runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build();
        let (settled, cores, bytes) = runtime.expect("a runtime").block_on(async {
            let mut places = JoinSet::new();
            for seed in 0..self.members as u64 {
                let storm = storm.clone();
                places.spawn(async move { storm.churn(seed).await });
            }
            for _ in 0..self.kills {
                tokio::time::sleep(self.lasts / (self.kills + 1) - DOWN).await;
                block_in_place(|| kill_coordinator(&mut cluster));
            }
            let (cpu_before, began) = (cpu_seconds(&cluster), Instant::now());
            let settled = self.settle(&cluster, &storm, &mut places).await;
            let cores = (cpu_seconds(&cluster) - cpu_before) / began.elapsed().as_secs_f64();
            let bytes = resident_bytes(&cluster);
            over.send(true).expect("members wait for it");
            while let Some(place) = places.join_next().await {
                place.expect("no member fails").expect("no error");
            }
            (settled, cores, bytes)
        });
        // Some members may have failed to reach the coordinator to leave.
        let emptied = Instant::now();
        while describe(&cluster) != ("Empty".to_owned(), 0, 0) {
            assert!(emptied.elapsed() < GIVE_UP, "never empty");
            std::thread::sleep(Duration::from_millis(100));
        }
        let more_bytes = bytes.saturating_sub(bytes_before);
        print_line(&format!(
            "{:?}: {} members in {:.0?} read {} partitions; settled {settled:.2?} after the last change; all three brokers took {cores:.2} cores and {} MiB more",
            self.kind,
            storm.members.load(Ordering::Relaxed),
            self.lasts,
            storm.claims.lock().expect("no panic").count,
            more_bytes >> 20,
        ));
        report_at_most("the last rebalance", settled, SETTLED_MAX);
        assert!(more_bytes <= MORE_BYTES_MAX, "{more_bytes} bytes more");
    }

    fn start(&self) -> Cluster {
        let timeout_ms = self.session_timeout.as_millis();
        let consumer = format!("--group-consumer-session-timeout-ms={timeout_ms}");
        let share = format!("--group-share-session-timeout-ms={timeout_ms}");
        let streams = format!("--group-streams-session-timeout-ms={timeout_ms}");
        // All members have the same address, and two connections each.
        let connections = "--max-connections-per-ip=10000";
        let cluster = Cluster::start_with(3, &[&consumer, &share, &streams, connections]);
        let kafka = cluster.kafka();
        for feature in ["group.version", "share.version", "streams.version"] {
            wait_for_feature(&kafka, feature);
        }
        kafka.create(TOPIC, PARTITIONS as i32, &[]);
        cluster
    }

    /// Waits until the members and the coordinator report an even assignment. Returns the time
    /// since the last membership change.
    async fn settle(
        &self,
        cluster: &Cluster,
        storm: &Storm,
        places: &mut JoinSet<Result<(), ClientError>>,
    ) -> Duration {
        let settled = ("Stable".to_owned(), self.members, PARTITIONS);
        tokio::time::sleep_until(storm.ends_at).await;
        loop {
            if let Some(ended) = places.try_join_next() {
                panic!("a member ended: {ended:?}");
            }
            let are_balanced = storm
                .claims
                .lock()
                .expect("no panic")
                .are_balanced(self.members, PARTITIONS);
            if are_balanced && block_in_place(|| describe(cluster)) == settled {
                return storm.claims.lock().expect("no panic").changed_at.elapsed();
            }
            assert!(storm.ends_at.elapsed() < GIVE_UP, "never settled");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn kill_coordinator(cluster: &mut Cluster) {
    let (id, _) = coordinator(&cluster.kafka(), GROUP).expect("a coordinator");
    cluster.node_mut(id).kill();
    std::thread::sleep(DOWN);
    cluster.node_mut(id).start();
}

/// Returns the group's state, member count and number of owned partitions from `drave group
/// describe`.
fn describe(cluster: &Cluster) -> (String, usize, usize) {
    let described = Command::new(drave())
        .args(["group", "describe", GROUP, "--output=json"])
        .env("DRAVE_BOOTSTRAP", cluster.bootstrap())
        .output()
        .expect("the command runs");
    let errors = String::from_utf8_lossy(&described.stderr);
    assert!(described.status.success(), "{errors}");
    let group: Value = serde_json::from_slice(&described.stdout).expect("JSON");
    let state = group["state"].as_str().expect("a state");
    let members = group["members"].as_u64().expect("a number");
    let partitions = group["offsets"].as_array().expect("a list");
    let owned = partitions.iter().filter(|line| !line["owner"].is_null());
    (state.to_owned(), members as usize, owned.count())
}

/// Total CPU time of the brokers.
fn cpu_seconds(cluster: &Cluster) -> f64 {
    (1..=3).map(|id| cluster.node(id).cpu_seconds()).sum()
}

fn resident_bytes(cluster: &Cluster) -> u64 {
    (1..=3).map(|id| cluster.node(id).resident_bytes()).sum()
}
