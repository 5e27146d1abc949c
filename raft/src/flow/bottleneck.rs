//! [`Bottleneck`]: what limits the replication to a follower that is behind.
//!
//! The windows grow until appends queue somewhere, so the bottleneck is the place where an append
//! spends its time. The leader measures the latency of the whole append, and the follower's
//! heartbeats report the part of its disk. One observation can be wrong: use the majority of many.

use std::time::Duration;

use super::Flow;
use super::disk::DiskTimes;
use super::peer::Class;

/// Faster appends have not queued anywhere. Every window allows a longer queue.
const QUEUED_LATENCY: Duration = Duration::from_millis(5);

/// What limits the replication to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The follower's disk.
    Disk,
    /// The network between the leader and the follower.
    Link,
    /// The operator's replication throttle.
    Throttle,
    /// No append waits for the follower. The leader's reads or its CPU may be too slow.
    Leader,
}

impl Bottleneck {
    /// All variants.
    pub const ALL: [Bottleneck; 4] = [Self::Disk, Self::Link, Self::Throttle, Self::Leader];

    /// The value of a label or a log field.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Link => "link",
            Self::Throttle => "throttle",
            Self::Leader => "leader",
        }
    }

    /// `latency` is that of an append, and `round_trip` that of the unloaded link.
    fn of(latency: Duration, round_trip: Duration, disk: &DiskTimes) -> Bottleneck {
        if latency < QUEUED_LATENCY {
            return Self::Leader;
        }
        // The disk's latency is a peak, which a single slow sync can cause. A saturated disk is
        // also busy at every moment.
        let is_busy = !disk.waiting.is_zero();
        let explains_queue = disk.latency >= latency.saturating_sub(round_trip) * 3 / 4;
        // On a long link, a window can reach its memory limit before anything queues.
        let is_significant = disk.latency >= round_trip / 4;
        if is_busy && explains_queue && is_significant {
            Self::Disk
        } else {
            Self::Link
        }
    }
}

impl Flow {
    /// See [`crate::RaftNode::bottleneck`].
    pub(crate) fn bottleneck(&self, broker: u32) -> Bottleneck {
        let peer = self.peer(broker);
        let classes = [Class::Live, Class::Recovery, Class::Reassignment].into_iter();
        let latencies = classes.filter_map(|class| peer.window(class).latency_in_flight());
        let latency = latencies.max().unwrap_or_default();
        let disk = peer.report().unwrap_or_default().disk;
        Bottleneck::of(latency, peer.round_trip(), &disk)
    }
}

#[cfg(test)]
mod tests {
    use super::Bottleneck::{Disk, Leader, Link};
    use super::*;

    #[test]
    fn the_bottleneck_is_where_an_append_spends_its_time() {
        // Milliseconds of the append, the round trip, the current sync and the disk's peak.
        let cases = [
            ("a saturated disk", [100, 1, 20, 110], Disk),
            ("a saturated disk far away", [130, 100, 10, 35], Disk),
            ("slow syncs", [500, 1, 150, 600], Disk),
            ("a saturated link, a busy disk", [100, 1, 1, 10], Link),
            ("a saturated link, one slow sync", [15, 1, 0, 40], Link),
            ("a full window on a long link", [102, 100, 1, 3], Link),
            ("no queue", [2, 1, 1, 3], Leader),
        ];
        for (case, times, expected) in cases {
            let [append, round_trip, waiting, latency] = times.map(Duration::from_millis);
            let disk = DiskTimes {
                waiting,
                latency,
                ..DiskTimes::default()
            };
            assert_eq!(
                Bottleneck::of(append, round_trip, &disk),
                expected,
                "{case}"
            );
        }
    }
}
