//! Decides a replica's next compaction step. Pure.

use std::collections::BTreeMap;

use drave_raft::ReplicaId;

use crate::state::compaction::rounds::Rounds;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// As the leader, order a round if one is due.
    Order,
    /// Run this round.
    Run(u64),
    /// Copy the prefix of another replica, instead of running several rounds.
    Skip,
    /// As the leader, check whether the other replicas have finished this round.
    Confirm(u64),
    /// Switch readers to the next prefix.
    Replace,
    /// As a follower with a full disk, check with the leader whether the next prefix is confirmed.
    AdoptEarly,
    /// The next prefix differs from the majority's: replace it with a copy.
    Discard,
}

/// Returns the next step of a replica whose current prefix is from round `prefix`. `next` is the
/// round and digest of its next prefix, if any. No skip begins before `skip_min` is confirmed.
pub(super) fn next_step(
    rounds: &Rounds,
    prefix: u64,
    next: Option<(u64, u64)>,
    leads: bool,
    skip_min: u64,
) -> Option<Step> {
    let Some((round, digest)) = next else {
        if rounds.last_confirmed() >= skip_min.max(prefix + 2) {
            return Some(Step::Skip);
        } else if rounds.last() > prefix {
            return Some(Step::Run(prefix + 1));
        }
        // Earlier versions could replace the prefix at startup, before its round was confirmed.
        return (leads && rounds.unconfirmed() == Some(prefix)).then_some(Step::Confirm(prefix));
    };
    match rounds.digest(round) {
        Some(confirmed) if confirmed == digest => Some(Step::Replace),
        Some(_) => Some(Step::Discard),
        // This round was confirmed before its successor was ordered. A result that differs from the
        // majority's is replaced by a skip, or detected in a later round.
        None if round < rounds.last() => Some(Step::Replace),
        None => (leads && rounds.unconfirmed() == Some(round)).then_some(Step::Confirm(round)),
    }
}

/// Returns the digest on which a majority of the voters agrees, if any.
pub(super) fn digest_of_majority(
    digests: &[(ReplicaId, u64)],
    voters: &[ReplicaId],
) -> Option<u64> {
    let mut counts = BTreeMap::<u64, usize>::new();
    for (_, digest) in digests
        .iter()
        .filter(|(replica, _)| voters.contains(replica))
    {
        *counts.entry(*digest).or_default() += 1;
    }
    let found = counts
        .into_iter()
        .find(|(_, count)| count * 2 > voters.len());
    found.map(|(digest, _)| digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::compaction::round::Order;
    use crate::state::log::position::{Offset, Position};

    /// State in which round `last` is ordered, and confirmed with digest 7 unless it is `open`.
    fn rounds(last: u64, open: bool) -> Rounds {
        let mut rounds = Rounds::default();
        for round in 1..=last {
            let end = Position {
                base_offset: Offset(round as i64),
                ..Position::default()
            };
            let order = Order {
                round,
                end,
                ..Order::default()
            };
            assert!(rounds.order(&order, 100));
            if !open || round < last {
                assert!(rounds.confirm(round, 7));
            }
        }
        rounds
    }

    #[test]
    fn a_replica_runs_its_rounds_in_order_and_waits_for_a_majority() {
        let step = |rounds: Rounds, prefix, next| next_step(&rounds, prefix, next, false, 0);
        assert_eq!(step(rounds(0, false), 0, None), None);
        assert_eq!(step(rounds(1, true), 0, None), Some(Step::Run(1)));
        assert_eq!(step(rounds(1, true), 0, Some((1, 7))), None);
        assert_eq!(step(rounds(1, false), 0, Some((1, 7))), Some(Step::Replace));
        assert_eq!(step(rounds(1, false), 0, Some((1, 8))), Some(Step::Discard));
        assert_eq!(step(rounds(1, false), 1, None), None);
        let late = rounds(3, true);
        assert_eq!(step(late, 0, None), Some(Step::Skip));
        assert_eq!(next_step(&late, 0, None, false, 3), Some(Step::Run(1)));
        assert_eq!(step(late, 1, Some((2, 8))), Some(Step::Discard));
        assert_eq!(step(late, 0, Some((1, 7))), Some(Step::Replace));
        assert_eq!(step(late, 1, None), Some(Step::Run(2)));
        // After a restart, the log may not have been applied that far.
        assert_eq!(step(rounds(2, true), 2, Some((3, 7))), None);
    }

    #[test]
    fn a_leader_that_already_serves_an_unconfirmed_round_confirms_it() {
        let step = |open, leads| next_step(&rounds(2, open), 2, None, leads, 0);
        assert_eq!(step(true, true), Some(Step::Confirm(2)));
        assert_eq!(step(true, false), None);
        assert_eq!(step(false, true), None);
    }

    #[test]
    fn the_leader_confirms_a_round_only_when_a_majority_of_voters_agrees() {
        let decided = next_step(&rounds(1, true), 0, Some((1, 7)), true, 0);
        assert_eq!(decided, Some(Step::Confirm(1)));
        let replica = |broker| ReplicaId {
            broker,
            directory: 1,
        };
        let voters = [1, 2, 3].map(replica);
        let majority = |digests: &[(u32, u64)]| {
            let digests = digests
                .iter()
                .map(|(broker, digest)| (replica(*broker), *digest));
            digest_of_majority(&digests.collect::<Vec<_>>(), &voters)
        };
        assert_eq!(majority(&[(1, 7)]), None);
        assert_eq!(majority(&[(1, 7), (2, 8)]), None);
        assert_eq!(
            majority(&[(1, 7), (4, 7)]),
            None,
            "a learner does not count"
        );
        assert_eq!(majority(&[(1, 7), (2, 8), (3, 8)]), Some(8));
    }
}
