//! [`SharedDisks`]: keeps a follower in sync whose disk is as fast as the majority's, but has more
//! leaders.
//!
//! Each of these leaders could saturate a majority without the follower, which would then fall
//! behind although no disk is slow. Large proposals therefore wait while that follower's window is
//! full, as they wait for the leader's own disk.
//!
//! Only a saturated disk shows its capacity. Proposals therefore never wait for a follower unless
//! the majority's disks are saturated too, and never for a slower disk or for a link.

use std::collections::BTreeMap;
use std::time::Duration;

/// A disk with this share of another disk's capacity is as fast.
const EQUAL_SHARE: f64 = 0.8;
/// The waits can end the majority's saturation, so its capacity is remembered for this long.
const CAPACITY_HOLD: Duration = Duration::from_secs(2);

/// A saturated disk for which this node's writes wait. Its broker is in sync.
#[derive(Clone, Copy, Debug)]
pub(super) struct SaturatedDisk {
    pub(super) broker: u32,
    pub(super) bytes_per_second: u64,
    /// Whether the broker is a follower that has begun to fall behind.
    pub(super) is_late: bool,
}

#[derive(Debug)]
struct Capacity {
    bytes_per_second: u64,
    age: Duration,
}

/// Decides whether proposals wait for a follower's disk. Time advances in explicit steps.
#[derive(Debug, Default)]
pub(super) struct SharedDisks {
    /// The recently saturated disks of brokers that are not late.
    majority: BTreeMap<u32, Capacity>,
}

impl SharedDisks {
    /// Returns whether large proposals wait during the next step.
    pub(super) fn step(&mut self, step: Duration, disks: &[SaturatedDisk]) -> bool {
        self.majority.retain(|_, capacity| {
            capacity.age += step;
            capacity.age < CAPACITY_HOLD
        });
        for disk in disks {
            if disk.is_late {
                // Otherwise a slow disk would be compared with its own earlier sample.
                self.majority.remove(&disk.broker);
            } else {
                let capacity = Capacity {
                    bytes_per_second: disk.bytes_per_second,
                    age: Duration::ZERO,
                };
                self.majority.insert(disk.broker, capacity);
            }
        }
        let Some(capacity) = self.majority.values().map(|it| it.bytes_per_second).max() else {
            return false;
        };
        let mut late = disks.iter().filter(|disk| disk.is_late);
        late.any(|disk| disk.bytes_per_second as f64 >= EQUAL_SHARE * capacity as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const LEADER: SaturatedDisk = SaturatedDisk {
        broker: 1,
        bytes_per_second: 100,
        is_late: false,
    };

    fn late(bytes_per_second: u64) -> SaturatedDisk {
        SaturatedDisk {
            broker: 3,
            bytes_per_second,
            is_late: true,
        }
    }

    #[test]
    fn proposals_wait_only_for_a_late_disk_that_is_as_fast_as_the_majority() {
        let mut disks = SharedDisks::default();
        assert!(!disks.step(STEP, &[LEADER]));
        assert!(!disks.step(STEP, &[LEADER, late(70)]));
        assert!(disks.step(STEP, &[LEADER, late(90)]));
    }

    #[test]
    fn the_waits_end_unless_the_majority_is_saturated_again() {
        let mut disks = SharedDisks::default();
        assert!(!disks.step(STEP, &[late(100)]));
        assert!(disks.step(STEP, &[LEADER, late(100)]));
        assert!(disks.step(STEP, &[late(100)]));
        assert!(!disks.step(CAPACITY_HOLD, &[late(100)]));
    }

    #[test]
    fn a_slow_disk_is_not_compared_with_itself() {
        let mut disks = SharedDisks::default();
        let in_time = SaturatedDisk {
            is_late: false,
            ..late(10)
        };
        assert!(!disks.step(STEP, &[in_time]));
        assert!(!disks.step(STEP, &[late(10)]));
    }
}
