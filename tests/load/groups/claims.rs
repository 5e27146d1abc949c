//! Tracks partition ownership from the members' point of view.
//!
//! A claim's age is the time since the member sent the last heartbeat that confirmed the claim.
//! While the age is below the session timeout, the coordinator can't have assigned the partition to
//! another member, however slow the machine is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub(super) struct Claims {
    /// Whether several members may read the same partition.
    is_shared: bool,
    /// How long a claim stays valid after a heartbeat.
    valid: Duration,
    /// Expiry time and claimed partitions of each member.
    members: BTreeMap<u64, (Instant, BTreeSet<i32>)>,
    /// Number of claims that were confirmed for the first time.
    pub(super) count: usize,
    /// When a member last joined, left, or was removed.
    pub(super) changed_at: Instant,
}

impl Claims {
    pub(super) fn new(is_shared: bool, session_timeout: Duration) -> Claims {
        Claims {
            is_shared,
            // Half the session timeout, because the client does not report a failed heartbeat that
            // it will retry.
            valid: session_timeout / 2,
            members: BTreeMap::new(),
            count: 0,
            changed_at: Instant::now(),
        }
    }

    /// Records that a heartbeat sent at `sent` confirmed the member's partitions.
    pub(super) fn confirm(&mut self, member: u64, partitions: &BTreeSet<i32>, sent: Instant) {
        let (now, until) = (Instant::now(), sent + self.valid);
        self.members.retain(|_, (until, _)| *until > now);
        if until <= now {
            return;
        }
        if self
            .members
            .insert(member, (until, partitions.clone()))
            .is_none()
        {
            self.count += partitions.len();
        }
        if self.is_shared {
            return;
        }
        for (other, (_, others)) in &self.members {
            let both: Vec<_> = others.intersection(partitions).collect();
            assert!(
                *other == member || both.is_empty(),
                "members {other} and {member} both read partitions {both:?}"
            );
        }
    }

    /// Drops all claims of a member.
    pub(super) fn release(&mut self, member: u64) {
        self.members.remove(&member);
    }

    /// Records a membership change that takes effect within `after`.
    pub(super) fn note_change(&mut self, after: Duration) {
        self.changed_at = self.changed_at.max(Instant::now() + after);
    }

    /// Whether `partitions` partitions are evenly assigned to `members` members.
    pub(super) fn are_balanced(&self, members: usize, partitions: usize) -> bool {
        let claimed = self.members.values().map(|(_, claimed)| claimed);
        let all: BTreeSet<i32> = claimed.clone().flatten().copied().collect();
        let (fewest, most) = (partitions / members, partitions.div_ceil(members));
        let mut sizes = claimed.map(BTreeSet::len);
        self.members.len() == members
            && all.len() == partitions
            && sizes.all(|size| (fewest..=most).contains(&size))
    }
}
