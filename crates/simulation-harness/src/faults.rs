//! The faults of a run, chosen by the seed.
//!
//! Held messages arrive late, as with TCP after a network outage. Dropped messages are lost
//! together with their connection: the simulated TCP never retransmits, so such a partition lasts
//! longer than the peer timeout. A crash preserves all writes, synced or not. A power cut preserves
//! only some unsynced writes, and does not notify peers that the connections are closed. A paused
//! process resumes later with its state intact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;
use turmoil::Sim;

use super::nodes::{Nodes, name};

/// Maximum time for which a node is down or a disk is slow.
const DOWN_MS_MAX: u64 = 2_500;
const HELD_MS_MAX: u64 = 3_000;
/// Peers time out after 1 s of silence, or 1.5 s after a stall.
const DROPPED_MS: std::ops::RangeInclusive<u64> = 2_500..=4_000;
/// A process that is paused for longer than the peer timeout loses its leaderships.
const PAUSED_MS_MAX: u64 = 4_000;
const SLOW_SYNC_MS: std::ops::RangeInclusive<u64> = 50..=700;
const SLOW_BYTES_PER_SECOND: u64 = 250_000;
/// Most hangs last long enough for the node to give up its leaderships.
const HUNG_MS: std::ops::RangeInclusive<u64> = 4_000..=10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    /// Messages are delayed.
    Held,
    /// Messages are lost in both directions.
    Dropped,
    /// Messages from this node to the other are lost.
    DroppedFrom(usize),
}

/// Injects and repairs the faults of a cluster.
pub struct Faults {
    nodes: Arc<Nodes>,
    rng: StdRng,
    next_ms: u64,
    until_ms: u64,
    /// Faulty links by node pair, lower index first, each with its fault and the fault's end time.
    links: BTreeMap<(usize, usize), (Cut, u64)>,
    /// Nodes that are down, with their restart times.
    down: BTreeMap<usize, u64>,
    /// Nodes whose process is paused, with the end time of each pause.
    paused: BTreeMap<usize, u64>,
    /// Nodes with a slow disk, with the end time of each slowdown.
    slow: BTreeMap<usize, u64>,
    /// Nodes whose power will be cut, with the time of each cut.
    failing: Option<(Vec<usize>, u64)>,
    /// The nodes in `down` that are stopping gracefully, and may still be running.
    stopping: BTreeSet<usize>,
    count: usize,
}

impl Faults {
    /// The first fault begins within 2 s, and the last one before `until_ms`.
    pub fn new(nodes: Arc<Nodes>, seed: u64, until_ms: u64) -> Faults {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xfa17);
        let next_ms = rng.random_range(0..=2_000);
        Faults {
            nodes,
            rng,
            next_ms,
            until_ms,
            links: BTreeMap::new(),
            down: BTreeMap::new(),
            paused: BTreeMap::new(),
            slow: BTreeMap::new(),
            failing: None,
            stopping: BTreeSet::new(),
            count: 0,
        }
    }

    /// Number of faults so far.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Clears the expired faults, and injects the next fault if it is due.
    pub fn step(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        self.clear_expired(sim, now_ms);
        if let Some((nodes, _)) = self.failing.take_if(|(_, at)| *at <= now_ms) {
            let end = now_ms + self.rng.random_range(5..=DOWN_MS_MAX);
            self.power_cut(sim, &nodes, now_ms, end);
        }
        if now_ms >= self.next_ms && now_ms < self.until_ms {
            self.next_ms = now_ms + self.rng.random_range(50..=self.nodes.shape.fault_pause_ms);
            self.count += 1;
            self.begin(sim, now_ms);
        }
    }

    /// Clears every fault that has expired at `now_ms`. `u64::MAX` clears all faults.
    pub fn clear_expired(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let over = self.links.iter().filter(|(_, (_, end))| *end <= now_ms);
        let over: Vec<_> = over.map(|(link, (cut, _))| (*link, *cut)).collect();
        for ((a, b), cut) in over {
            info!(target: "simulation", a, b, "link repaired");
            self.links.remove(&(a, b));
            match cut {
                Cut::Held => sim.release(name(a), name(b)),
                Cut::Dropped | Cut::DroppedFrom(_) => sim.repair(name(a), name(b)),
            }
        }
        while let Some((&node, _)) = self.down.iter().find(|(_, end)| **end <= now_ms) {
            info!(target: "simulation", node, "started again");
            self.down.remove(&node);
            if self.stopping.remove(&node) {
                self.kill(sim, node, usize::MAX);
            }
            sim.bounce(name(node));
        }
        while let Some((&node, _)) = self.paused.iter().find(|(_, end)| **end <= now_ms) {
            self.resume(node);
        }
        while let Some((&node, _)) = self.slow.iter().find(|(_, end)| **end <= now_ms) {
            self.slow.remove(&node);
            *self.nodes.disk_speed(node) = self.nodes.shape.disk_speed();
        }
    }

    fn begin(&mut self, sim: &mut Sim<'_>, now_ms: u64) {
        let node = self.rng.random_range(0..self.nodes.shape.nodes);
        let down_ms = now_ms + self.rng.random_range(5..=DOWN_MS_MAX);
        if self.rng.random_range(0..8) == 0 {
            let end = now_ms + self.rng.random_range(5..=PAUSED_MS_MAX);
            return self.pause(node, end);
        }
        match self.rng.random_range(0..100) {
            0..12 => {
                let other = (node + self.rng.random_range(1..self.nodes.shape.nodes))
                    % self.nodes.shape.nodes;
                let end = now_ms + self.rng.random_range(20..=HELD_MS_MAX);
                self.cut(sim, node, other, Cut::Held, end);
            }
            12..27 => {
                let end = now_ms + self.rng.random_range(20..=HELD_MS_MAX);
                self.hold_messages(sim, node, end);
            }
            27..51 => {
                let end = now_ms + self.rng.random_range(DROPPED_MS);
                let cut = match self.rng.random_range(0..3) {
                    // Too little time remains for a partition that drops messages.
                    _ if end > self.until_ms => |_, _| Cut::Held,
                    0 => |_, _| Cut::Dropped,
                    1 => |node, _| Cut::DroppedFrom(node),
                    _ => |_, other| Cut::DroppedFrom(other),
                };
                self.isolate(sim, node, |other| cut(node, other), end);
            }
            51..61 => self.crash(sim, node, down_ms),
            61..65 => self.stop(node, down_ms),
            65..74 => self.power_cut(sim, &[node], now_ms, down_ms),
            74..82 => self.fail_together(now_ms, node, self.nodes.shape.nodes / 2 + 1),
            82..90 => self.fail_together(now_ms, node, self.nodes.shape.nodes),
            90..94 => {
                let end = now_ms + self.rng.random_range(HUNG_MS);
                info!(target: "simulation", node, end, "hung disk");
                self.nodes.disk_speed(node).is_hung = true;
                self.slow.insert(node, end);
            }
            _ => {
                let takes = self.rng.random_range(SLOW_SYNC_MS);
                self.slow_down(node, takes, down_ms);
            }
        }
    }

    fn slow_down(&mut self, node: usize, takes: u64, end: u64) {
        info!(target: "simulation", node, takes, "slow disk");
        let mut speed = self.nodes.disk_speed(node);
        speed.sync_ms = (0, takes);
        speed.bytes_per_second = SLOW_BYTES_PER_SECOND;
        let known = self.slow.entry(node).or_default();
        *known = if speed.is_hung { end.max(*known) } else { end };
    }

    /// Schedules a power cut of several nodes while they have many unsynced writes.
    fn fail_together(&mut self, now_ms: u64, first: usize, count: usize) {
        let nodes = (0..count).map(|step| (first + step) % self.nodes.shape.nodes);
        let at = now_ms + self.rng.random_range(20..=400);
        self.failing = Some((nodes.collect(), at));
        let takes = self.rng.random_range(SLOW_SYNC_MS);
        for node in 0..self.nodes.shape.nodes {
            self.slow_down(node, takes, at);
        }
    }

    fn cut(&mut self, sim: &mut Sim<'_>, a: usize, b: usize, cut: Cut, end: u64) {
        let link = (a.min(b), a.max(b));
        if self.links.contains_key(&link) {
            return;
        }
        info!(target: "simulation", a, b, ?cut, end, "link cut");
        self.links.insert(link, (cut, end));
        match cut {
            Cut::Held => sim.hold(name(a), name(b)),
            Cut::Dropped => sim.partition(name(a), name(b)),
            Cut::DroppedFrom(from) => sim.partition_oneway(name(from), name(a + b - from)),
        }
    }

    fn isolate(&mut self, sim: &mut Sim<'_>, node: usize, cut: impl Fn(usize) -> Cut, end: u64) {
        for other in (0..self.nodes.shape.nodes).filter(|other| *other != node) {
            self.cut(sim, node, other, cut(other), end);
        }
    }

    /// Isolates a node until `end`. Its messages arrive afterwards.
    pub fn hold_messages(&mut self, sim: &mut Sim<'_>, node: usize, end: u64) {
        self.isolate(sim, node, |_| Cut::Held, end);
    }

    pub fn pause(&mut self, node: usize, end: u64) {
        if self.down.contains_key(&node) || self.paused.contains_key(&node) {
            return;
        }
        info!(target: "simulation", node, end, "paused");
        self.paused.insert(node, end);
        self.nodes.node(node).process.stop();
    }

    fn resume(&mut self, node: usize) {
        if self.paused.remove(&node).is_some() {
            info!(target: "simulation", node, "resumed");
            self.nodes.node(node).process.resume();
        }
    }

    /// Crashes the process. The operating system keeps its writes, and closes its connections.
    pub fn crash(&mut self, sim: &mut Sim<'_>, node: usize, end: u64) {
        if self.down.contains_key(&node) {
            return;
        }
        info!(target: "simulation", node, end, "crash");
        self.down.insert(node, end);
        self.kill(sim, node, usize::MAX);
    }

    /// Requests a graceful stop. The process is killed later.
    fn stop(&mut self, node: usize, end: u64) {
        if self.down.contains_key(&node) {
            return;
        }
        info!(target: "simulation", node, end, "stop");
        self.down.insert(node, end);
        self.stopping.insert(node);
        // A process that has not started yet misses the notification.
        self.nodes.node(node).stop.notify_waiters();
    }

    /// Kills the process. Only the first `kept` unsynced writes survive.
    fn kill(&mut self, sim: &mut Sim<'_>, node: usize, kept: usize) {
        self.resume(node);
        sim.crash(name(node));
        let mut disk = self.nodes.node(node).disk.lock().unwrap();
        let left = disk.after_crash(kept);
        *disk = Arc::new(left);
    }

    /// Cuts the power of these nodes until about `end`.
    pub fn power_cut(&mut self, sim: &mut Sim<'_>, nodes: &[usize], now_ms: u64, end: u64) {
        for &node in nodes {
            // Messages in flight are lost, and no connection is closed.
            for other in (0..self.nodes.shape.nodes).filter(|other| *other != node) {
                let link = (node.min(other), node.max(other));
                let later = self
                    .links
                    .get(&link)
                    .map_or(end, |(_, known)| end.max(*known));
                self.links.insert(link, (Cut::Dropped, later));
                sim.partition(name(node), name(other));
            }
        }
        for &node in nodes {
            let end = end + self.rng.random_range(0..=200);
            self.down.insert(node, end);
            self.stopping.remove(&node);
            let unsynced = self.nodes.node(node).disk.lock().unwrap().unsynced_count();
            let kept = self.rng.random_range(0..=unsynced);
            info!(target: "simulation", node, now_ms, unsynced, kept, end, "power cut");
            self.kill(sim, node, kept);
        }
    }
}
