//! [`Permits`]: the last permit of a partition, and the times at which tombstones expire.
//!
//! A permit is *settled* once every member of the group has completed it. No replica serves the
//! values that its tombstones have replaced from then on, so `delete.retention.ms` begins to count.

use serde::{Deserialize, Serialize};

use super::permit::{Expired, Permit};

/// The most deadlines that a partition keeps. Part of the format: all replicas must agree on it.
const DEADLINES_MAX: usize = 16;

/// The leader's statement that all members have completed a permit. Persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settlement {
    /// The term in which the leader asked the members. Another leader may have added members.
    pub term: u64,
    /// The number of the permit.
    pub number: u64,
    pub deadline: Deadline,
}

/// The time at which the tombstones and markers of a settled permit expire. Persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    pub at_ms: i64,
    pub expires: Expired,
}

/// Persisted in checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permits {
    /// Its number is 0 before the first permit.
    last: Permit,
    /// The number of the last settled permit.
    settled: u64,
    /// The deadlines after the time of the last permit, in the order of their settlements.
    deadlines: Vec<Deadline>,
}

impl Permits {
    /// The last permit, if there is one.
    pub fn last(&self) -> Option<Permit> {
        Some(self.last).filter(|last| last.number > 0)
    }

    /// The number of the last permit that all members have completed, or 0.
    pub fn settled(&self) -> u64 {
        self.settled
    }

    /// What a permit at `now_ms` may remove.
    pub(crate) fn expired_at(&self, now_ms: i64) -> Expired {
        let passed = self.deadlines.iter().filter(|it| it.at_ms <= now_ms);
        passed.fold(self.last.expired, |all, it| all.union(it.expires))
    }

    /// Stores the next permit.
    pub(crate) fn add(&mut self, permit: Permit) {
        self.deadlines
            .retain(|it| it.expires.union(permit.expired) != permit.expired);
        self.last = permit;
    }

    /// Applies a settlement from an entry of `term`. Returns `false` if it is outdated.
    pub(crate) fn settle(&mut self, settlement: Settlement, term: u64) -> bool {
        let is_next = (self.settled + 1..=self.last.number).contains(&settlement.number);
        if !is_next || settlement.term != term {
            return false;
        }
        self.settled = settlement.number;
        self.deadlines.push(settlement.deadline);
        if self.deadlines.len() > DEADLINES_MAX {
            self.drop_deadline();
        }
        true
    }

    /// Drops the deadline whose neighbors are closest. Its tombstones then expire with the next
    /// deadline, which is at most about 1/8 of `delete.retention.ms` later.
    fn drop_deadline(&mut self) {
        let gaps = self.deadlines.windows(3);
        let gaps = gaps.map(|it| it[2].at_ms.abs_diff(it[0].at_ms));
        if let Some((_, place)) = gaps.zip(1..).min() {
            self.deadlines.remove(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// Adds a permit that ends at its time, and settles it at once.
    fn permit_and_settle(permits: &mut Permits, now_ms: i64) -> Expired {
        let number = permits.last.number + 1;
        let expired = permits.expired_at(now_ms);
        permits.add(Permit {
            number,
            now_ms,
            expired,
            ..Permit::default()
        });
        let deadline = Deadline {
            at_ms: now_ms + DAY_MS,
            expires: Expired {
                end_offset: now_ms,
                delete_horizon: now_ms + DAY_MS,
            },
        };
        let settlement = Settlement {
            term: 1,
            number,
            deadline,
        };
        assert!(!permits.settle(settlement, 2), "from another term");
        assert!(permits.settle(settlement, 1));
        assert!(!permits.settle(settlement, 1), "repeated");
        expired
    }

    #[test]
    fn tombstones_expire_at_the_deadline_of_their_settlement() {
        let mut permits = Permits::default();
        permit_and_settle(&mut permits, 5);
        permit_and_settle(&mut permits, 9);
        let ends = [4, 5, 8, 9].map(|ms| permits.expired_at(DAY_MS + ms).end_offset);
        assert_eq!(ends, [0, 5, 5, 9]);
    }

    #[test]
    fn frequent_settlements_delay_an_expiry_by_little_and_never_advance_it() {
        let mut permits = Permits::default();
        for now_ms in (15_000..4 * DAY_MS).step_by(15_000) {
            let age_ms = now_ms - permit_and_settle(&mut permits, now_ms).end_offset;
            assert!(permits.deadlines.len() <= DEADLINES_MAX);
            assert!(age_ms >= DAY_MS.min(now_ms), "at {now_ms}");
            assert!(age_ms <= DAY_MS + DAY_MS / 7, "at {now_ms}: {age_ms}");
        }
    }
}
