//! [`Pauses`]: pauses the windows for new records, for followers that are as fast as a saturated
//! majority.
//!
//! [`SharedDisks`] keeps such a follower from falling behind, and [`Headroom`] lets it catch up
//! after it has. This file takes their measurements, and applies their decisions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::bottleneck::Bottleneck;
use super::headroom::{Headroom, Sample, Traffic};
use super::peer::Class;
use super::shared_disks::{SaturatedDisk, SharedDisks};
use super::{Flow, Peers};
use crate::planted_bugs;

#[derive(Default)]
pub(super) struct Pauses {
    headroom: Headroom,
    shared_disks: SharedDisks,
    total_time: Duration,
}

impl Pauses {
    /// Pauses or resumes each window for the next step.
    pub(super) fn step(&mut self, flow: &Flow, step: Duration, peers: &Peers) {
        let mut samples = window_samples(flow, peers);
        let mut disks = saturated_disks(flow, peers);
        // A pause would delay the leadership transfers of a stopping node.
        if flow.is_stopping.load(Ordering::Relaxed) || planted_bugs::OUTRUN_FOLLOWERS.is_planted() {
            samples.clear();
            disks.clear();
        }
        self.headroom
            .step(step, shared_clock(flow, peers), &samples);
        let waits_for_disk = self.shared_disks.step(step, &disks);
        let pauses_proposals = waits_for_disk || self.headroom.pauses(flow.broker);
        flow.proposals.set_paused(pauses_proposals);
        for (broker, peer) in peers {
            peer.window(Class::Live)
                .set_paused(self.headroom.pauses(*broker));
        }
        if self.headroom.is_pause() {
            flow.pausing.notify_waiters();
        }
        if waits_for_disk || self.headroom.is_pause() {
            self.total_time += step;
        }
    }

    /// Whether this node leaves headroom because its own partitions are behind on `broker`.
    pub(super) fn leaves_headroom_for(&self, broker: u32) -> bool {
        self.headroom.helps(broker)
    }

    /// The time in which any window was paused.
    pub(super) fn total_time(&self) -> Duration {
        self.total_time
    }
}

fn window_samples(flow: &Flow, peers: &Peers) -> Vec<Sample> {
    let mut samples = vec![Sample {
        broker: flow.broker,
        is_full: flow.proposals.has_waiters(),
        traffic: Traffic::default(),
    }];
    for (broker, peer) in peers {
        let traffic = peer.take_traffic();
        if flow.is_healthy(*broker) {
            samples.push(Sample {
                broker: *broker,
                is_full: peer.window(Class::Live).has_waiters(),
                traffic,
            });
        }
    }
    samples
}

fn saturated_disks(flow: &Flow, peers: &Peers) -> Vec<SaturatedDisk> {
    let mut disks = Vec::new();
    for (&broker, peer) in peers {
        // Appends can also wait for a slow link to a disk that other leaders saturate.
        if let Some(disk) = peer.saturated_disk(broker)
            && flow.is_healthy(broker)
            && flow.bottleneck(broker) == Bottleneck::Disk
        {
            disks.push(disk);
        }
    }
    if flow.disk.is_saturated() && flow.proposals.has_waiters() {
        disks.push(SaturatedDisk {
            broker: flow.broker,
            bytes_per_second: flow.disk.times().bytes_per_second,
            is_late: false,
        });
    }
    disks
}

/// A clock on which all connected brokers agree: the uptime of the one with the lowest id.
fn shared_clock(flow: &Flow, peers: &Peers) -> Duration {
    let now = flow.started.elapsed();
    let lowest = peers.range(..flow.broker).find(|(_, peer)| peer.is_alive());
    lowest.map_or(now, |(_, peer)| peer.echo(now))
}
