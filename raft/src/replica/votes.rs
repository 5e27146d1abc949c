//! [`Votes`]: the log end of each voter at the time that it voted for this replica, and whether
//! pre-votes for this replica count.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use drave_storage::Unpoisoned;

use crate::types::ReplicaId;

/// The last election in which this replica got a vote.
#[derive(Debug, Default)]
struct Election {
    term: u64,
    /// Index after the last entry in this replica's log at that time.
    end: u64,
    /// The replicas that granted their vote, each with the index after its last entry.
    granted: Vec<(ReplicaId, u64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Votes {
    election: Mutex<Election>,
    is_withdrawn: AtomicBool,
}

impl Votes {
    fn lock(&self) -> MutexGuard<'_, Election> {
        self.election.lock().unpoisoned()
    }

    pub(crate) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
    }

    /// Whether this replica has withdrawn its last campaign in favour of a better candidate.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Records a vote for this replica. `its_end` is the voter's log end, and `end` is this
    /// replica's.
    pub(crate) fn granted(&self, term: u64, end: u64, voter: ReplicaId, its_end: u64) {
        let mut election = self.lock();
        if election.term < term {
            *election = Election {
                term,
                end,
                granted: Vec::new(),
            };
        }
        if election.term == term {
            election.granted.push((voter, its_end));
        }
    }

    /// Like [`crate::Replica::first_underreplicated_index`], but for these voters.
    pub(crate) fn first_underreplicated_index(
        &self,
        term: u64,
        count: usize,
        voters: impl Iterator<Item = ReplicaId>,
    ) -> Option<u64> {
        let election = self.lock();
        if election.term != term {
            return None;
        }
        let end = |voter: ReplicaId| {
            let vote = election.granted.iter().find(|(it, _)| *it == voter);
            vote.map_or(election.end, |(_, end)| *end)
        };
        let common = common_end(voters.map(end).collect(), count);
        (common < election.end).then_some(common)
    }
}

/// The highest log end that `count` replicas have reached, or that all replicas have reached if
/// there are fewer than `count`.
pub(crate) fn common_end(mut ends: Vec<u64>, count: usize) -> u64 {
    ends.sort_unstable_by(|one, other| other.cmp(one));
    let last = count.min(ends.len()).checked_sub(1);
    last.map_or(0, |last| ends[last])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_log_end_is_the_highest_that_the_required_number_of_replicas_have_reached() {
        let ends = || vec![7, 9, 3];
        let common = [1, 2, 3, 4].map(|count| common_end(ends(), count));
        assert_eq!(common, [9, 7, 3, 3]);
        assert_eq!(common_end(Vec::new(), 2), 0);
    }

    #[test]
    fn entries_are_underreplicated_if_too_many_voters_lacked_them_at_the_election() {
        let replicas = [1, 2, 3].map(|broker| ReplicaId {
            broker,
            directory: 7,
        });
        let [own, other, silent] = replicas;
        let votes = Votes::default();
        let from =
            |term, count| votes.first_underreplicated_index(term, count, replicas.into_iter());
        assert_eq!(from(5, 3), None, "no votes");
        votes.granted(5, 9, other, 4);
        assert_eq!([1, 2, 3].map(|count| from(5, count)), [None, None, Some(4)]);
        votes.granted(5, 9, silent, 6);
        assert_eq!([2, 3].map(|count| from(5, count)), [Some(6), Some(4)]);
        votes.granted(6, 9, other, 9);
        votes.granted(5, 9, silent, 1);
        assert_eq!((from(5, 3), from(6, 3)), (None, None), "{own}");
    }
}
