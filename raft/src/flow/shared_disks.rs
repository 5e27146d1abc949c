//! [`SharedDisks`]: keeps a follower in sync whose disk is as fast as the majority's, but has more
//! leaders.
//!
//! Each of these leaders could saturate a majority without the follower, which would then fall
//! behind although no disk is slow. Large proposals therefore wait while that follower's window is
//! full, as they wait for the leader's own disk.
//!
//! Only a saturated disk shows its capacity. Proposals therefore never wait for a follower unless
//! the majority's disks are saturated too, and never for a slower disk or for a link.

use std::time::Duration;

/// A disk with this share of another disk's capacity is as fast.
const EQUAL_SHARE: f64 = 0.8;
/// The waits can end the majority's saturation, so its capacity is remembered for this long.
const CAPACITY_HOLD: Duration = Duration::from_secs(2);

/// A saturated disk for which this node's writes wait.
#[derive(Clone, Copy, Debug)]
pub(super) enum SaturatedDisk {
    /// This node's disk, or that of a follower that is in time.
    Majority { bytes_per_second: u64 },
    /// The disk of a follower that is in sync, but has begun to fall behind.
    Late { bytes_per_second: u64 },
}

/// Decides whether proposals wait for a follower's disk. Time advances in explicit steps.
#[derive(Debug, Default)]
pub(super) struct SharedDisks {
    /// The rate of the fastest saturated disk of the majority.
    capacity: u64,
    /// The time for which `capacity` remains valid.
    valid_for: Duration,
}

impl SharedDisks {
    /// Returns whether large proposals wait during the next step.
    pub(super) fn step(&mut self, step: Duration, disks: &[SaturatedDisk]) -> bool {
        let mut majority = None;
        let mut late = None;
        for disk in disks {
            match *disk {
                SaturatedDisk::Majority { bytes_per_second } => {
                    majority = majority.max(Some(bytes_per_second));
                }
                SaturatedDisk::Late { bytes_per_second } => late = late.max(Some(bytes_per_second)),
            }
        }
        self.valid_for = self.valid_for.saturating_sub(step);
        if let Some(capacity) = majority {
            self.capacity = capacity;
            self.valid_for = CAPACITY_HOLD;
        }
        let is_equal = |rate: u64| rate as f64 >= EQUAL_SHARE * self.capacity as f64;
        !self.valid_for.is_zero() && late.is_some_and(is_equal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const MAJORITY: SaturatedDisk = SaturatedDisk::Majority {
        bytes_per_second: 100,
    };

    fn late(bytes_per_second: u64) -> SaturatedDisk {
        SaturatedDisk::Late { bytes_per_second }
    }

    #[test]
    fn proposals_wait_only_for_a_late_disk_that_is_as_fast_as_the_majority() {
        let mut disks = SharedDisks::default();
        assert!(!disks.step(STEP, &[MAJORITY]));
        assert!(!disks.step(STEP, &[MAJORITY, late(70)]));
        assert!(disks.step(STEP, &[MAJORITY, late(90)]));
    }

    #[test]
    fn the_waits_end_unless_the_majority_is_saturated_again() {
        let mut disks = SharedDisks::default();
        assert!(!disks.step(STEP, &[late(100)]));
        assert!(disks.step(STEP, &[MAJORITY, late(100)]));
        assert!(disks.step(STEP, &[late(100)]));
        assert!(!disks.step(CAPACITY_HOLD, &[late(100)]));
    }
}
