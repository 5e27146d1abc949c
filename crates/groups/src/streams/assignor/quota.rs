//! Decides which members can take or must give up a task, so that their counts differ by at most
//! one.
//!
//! Every member gets the same quota, and some get one task of the remainder. The remainder is not
//! allotted in advance, so it can go to the members that have the state of a task that moves.

pub(super) struct Quota {
    counts: Vec<usize>,
    quota: usize,
    remainder: usize,
    /// The number of members with more tasks than the quota. In the end it equals the remainder.
    above_quota: usize,
}

impl Quota {
    /// `owners` has an item for each task.
    pub(super) fn new(members: usize, owners: &[Option<usize>]) -> Quota {
        let mut quota = Quota {
            counts: vec![0; members],
            quota: owners.len() / members,
            remainder: owners.len() % members,
            above_quota: 0,
        };
        owners.iter().flatten().for_each(|it| quota.add(*it));
        quota
    }

    pub(super) fn has_capacity(&self, member: usize) -> bool {
        self.counts[member] < self.quota + usize::from(self.above_quota < self.remainder)
    }

    pub(super) fn has_excess(&self, member: usize) -> bool {
        self.counts[member] > self.quota + usize::from(self.above_quota <= self.remainder)
    }

    pub(super) fn add(&mut self, member: usize) {
        self.above_quota += usize::from(self.counts[member] == self.quota);
        self.counts[member] += 1;
    }

    pub(super) fn remove(&mut self, member: usize) {
        self.counts[member] -= 1;
        self.above_quota -= usize::from(self.counts[member] == self.quota);
    }
}
