//! Uneven cleaners. Each step of a pass or a copy takes time, so that reads, deletions and faults
//! fall into the middle of them. The slowest cleaner also stalls, for several times the
//! `delete.retention.ms` of the simulated topics.
//!
//! All cleaners run at full speed while the clients do not write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::cleaner_steps::{self, Step};
use tracing::info;

use super::cluster::Cluster;
use super::trace::now_ms;

/// The longest step of a pass on the slowest node, and on the other nodes.
const SLOW_STEP_MS_MAX: u64 = 20;
const FAST_STEP_MS_MAX: u64 = 2;
/// Until the faults end, the slowest cleaner stalls at one step in N.
const STALLED_STEPS: u64 = 200;
const STALL_MS: std::ops::Range<u64> = 1_000..5_000;
/// The longest step of a copy, without its request.
const COPY_STEP_MS_MAX: u64 = 20;

/// The speeds of the cleaners of a cluster. They are preserved across crashes.
pub(crate) struct Cleaners {
    cluster: Arc<Cluster>,
    slowest: usize,
    /// The time before which each node takes no step of a pass.
    stalled_until_ms: Vec<AtomicU64>,
    /// The node that has taken the last step of a copy.
    copier: Mutex<Option<usize>>,
}

impl Cleaners {
    /// Chooses the slowest node, and delays the steps of all nodes.
    pub(crate) fn inject(cluster: &Arc<Cluster>) -> Arc<Cleaners> {
        let nodes = cluster.shape.nodes;
        let cleaners = Arc::new(Cleaners {
            cluster: Arc::clone(cluster),
            slowest: cluster.random(0..nodes as u64) as usize,
            stalled_until_ms: (0..nodes).map(|_| AtomicU64::new(0)).collect(),
            copier: Mutex::default(),
        });
        let shared = Arc::clone(&cleaners);
        cleaner_steps::inject(move |broker, step| shared.delay(broker as usize - 1, step));
        cleaners
    }

    /// Keeps a node from taking the next step of a pass for `ms`.
    pub(crate) fn stall(&self, node: usize, ms: u64) {
        info!(target: "simulation", node, ms, "stalled cleaner");
        self.stalled_until_ms[node].fetch_max(now_ms() + ms, Ordering::Relaxed);
    }

    /// Returns a node that has taken a step of a copy since the last call.
    pub(crate) fn take_copier(&self) -> Option<usize> {
        self.copier.lock().unwrap().take()
    }

    /// Makes the replicas wait for their cleaner thread, as a large partition would.
    pub(crate) fn occupy_threads(&self) {
        let slowest = self.slowest;
        let shared = Arc::clone(&self.cluster);
        let set = self
            .cluster
            .local_clients
            .set(Box::new(move |node, broker| {
                let cluster = Arc::clone(&shared);
                let (busy_ms, idle_ms) = if node == slowest {
                    (5_000, 500)
                } else {
                    (1_000, 3_000)
                };
                tokio::spawn(async move {
                    while cluster.is_writing() {
                        tokio::time::sleep(cluster.random_ms(1, idle_ms)).await;
                        broker.occupy_cleaner(cluster.random_ms(1, busy_ms)).await;
                    }
                });
            }));
        assert!(set.is_ok());
    }

    fn delay(&self, node: usize, step: Step) -> Duration {
        if !self.cluster.is_writing() {
            return Duration::ZERO;
        }
        match step {
            Step::Pass => self.pass_delay(node),
            Step::Copy => {
                *self.copier.lock().unwrap() = Some(node);
                self.cluster.random_ms(0, COPY_STEP_MS_MAX)
            }
        }
    }

    fn pass_delay(&self, node: usize) -> Duration {
        let is_slowest = node == self.slowest;
        if is_slowest && self.cluster.fails(STALLED_STEPS) {
            self.stall(node, self.cluster.random(STALL_MS));
        }
        let step_ms_max = if is_slowest {
            SLOW_STEP_MS_MAX
        } else {
            FAST_STEP_MS_MAX
        };
        let until_ms = self.stalled_until_ms[node].load(Ordering::Relaxed);
        let stall = Duration::from_millis(until_ms.saturating_sub(now_ms()));
        stall + self.cluster.random_ms(0, step_ms_max)
    }
}
