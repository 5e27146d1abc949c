//! Compares the copies of one Raft group. Pure.
//!
//! If all copies share one history, Raft's election rule selects the most up-to-date log. If the
//! cluster ran after an earlier restore, the histories may have diverged: each of two copies can
//! have committed entries that the other lacks. The copy of the broker that the operator prefers is
//! then kept, or else the copy with more such entries.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use drave_metadata::state::image::{METADATA_GROUP, PARTITION_GROUP_MIN};
use drave_raft::quorum_loss::TERMS_AHEAD;

use super::report::ReplicaReport;

/// The copies of a group, by broker id.
pub(super) type Copies<'a> = BTreeMap<u32, &'a ReplicaReport>;

/// Data that is lost when copies are discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Loss {
    /// Whether the entries may include records, committed offsets or outcomes of transactions.
    pub(super) has_client_data: bool,
    /// Brokers that hold all of the data or a prefix of it. The first broker holds all of it.
    pub(super) brokers: Vec<u32>,
    /// Number of lost committed entries.
    pub(super) entries: u64,
    /// Records in those entries; `None` if the group is not a partition, or they can't be counted.
    pub(super) records: Option<i64>,
}

/// Returns the index after the last entry that is common to both copies; `None` if their logs do
/// not overlap.
///
/// Brokers that were started from old copies [reuse terms](super::term_openings), so equal terms at
/// one index do not prove that the logs are equal up to it.
pub(super) fn fork_of(copy: &ReplicaReport, other: &ReplicaReport) -> Option<u64> {
    let differs = |index: &u64| {
        let terms = (copy.term_history.term_at(*index)).zip(other.term_history.term_at(*index));
        terms.is_some_and(|(term, other_term)| {
            let commands = (copy.first_commands.get(&term)).zip(other.first_commands.get(&term));
            term != other_term
                || commands.is_some_and(|(one, another)| one != another)
                || copy.openings.differ(&other.openings, term)
        })
    };
    let terms = copy
        .term_history
        .terms()
        .iter()
        .chain(other.term_history.terms());
    let differing = terms.map(|(_, start)| *start).filter(differs);
    differing
        .chain(copy.term_history.fork(&other.term_history))
        .min()
}

/// Returns the number of committed entries in `copy` that `other` lacks.
fn surplus(copy: &ReplicaReport, other: &ReplicaReport) -> u64 {
    // If the logs do not overlap, `other` lacks at least the entries after its end.
    let fork = fork_of(copy, other).unwrap_or(other.term_history.end());
    // An election proves that the entries which it replaces were not committed. A recovery does
    // not, and a replica that was killed may not know its last commits.
    let mut terms = other.term_history.terms().windows(2);
    if terms.any(|it| it[1].1 == fork && it[1].0.saturating_sub(it[0].0) >= TERMS_AHEAD) {
        return copy.term_history.end().saturating_sub(fork);
    }
    copy.committed_end.saturating_sub(fork)
}

/// Whether `copy` may have writes of clients that `other` lacks. The metadata does not count,
/// because each start of a broker changes it.
fn has_client_data_beyond(copy: &ReplicaReport, other: &ReplicaReport) -> bool {
    let fork = fork_of(copy, other).unwrap_or(0);
    if copy.group >= PARTITION_GROUP_MIN {
        return records_after(copy, other, fork) != Some(0);
    }
    let mut later = copy.term_history.terms().iter().filter(|it| it.1 >= fork);
    copy.group != METADATA_GROUP.0
        && (copy.last_ms > other.last_ms || later.any(|it| copy.first_commands.contains_key(&it.0)))
}

/// Whether two copies have diverged, and clients have since written only to `other`. Elections add
/// entries too, so `copy` may still be the longer log.
fn has_only_elections(copy: &ReplicaReport, other: &ReplicaReport) -> bool {
    surplus(other, copy) > 0
        && has_client_data_beyond(other, copy)
        && !has_client_data_beyond(copy, other)
}

/// Returns the broker whose copy is kept; `None` if there is no copy.
///
/// Each copy in turn narrows the candidates to the copies that can replace it, if there are any.
/// The preferred copy goes first, then the copies with the most committed entries. Raft's election
/// rule chooses among the remaining candidates, and the highest `rank` among equal ones.
pub(super) fn furthest<R: Ord>(
    copies: &Copies<'_>,
    prefer: Option<u32>,
    rank: impl Fn(u32) -> R,
) -> Option<u32> {
    let reach = |id: &u32| copies[id].reach();
    let mut candidates: Vec<u32> = copies.keys().copied().collect();
    let mut by_priority = candidates.clone();
    let is_idle = |id: &u32| copies.values().any(|it| has_only_elections(copies[id], it));
    by_priority.sort_by_key(|id| {
        let extent = (copies[id].committed_end, reach(id));
        Reverse((prefer == Some(*id), !is_idle(id), extent))
    });
    for id in &by_priority {
        let can_replace =
            |other: &u32| surplus(copies[id], copies[other]) == 0 && reach(other) >= reach(id);
        if candidates.iter().any(can_replace) {
            candidates.retain(can_replace);
        }
    }
    let candidates = candidates.into_iter();
    candidates.max_by_key(|id| (reach(id), rank(*id), prefer == Some(*id)))
}

/// Returns the committed data of `copies` that `best` lacks.
pub(super) fn losses(copies: &Copies<'_>, best: &ReplicaReport) -> Vec<Loss> {
    let mut losing: Vec<_> = (copies.iter())
        .map(|(broker, copy)| (*broker, *copy, surplus(copy, best)))
        .filter(|(_, _, entries)| *entries > 0)
        .collect();
    losing.sort_by_key(|(_, _, entries)| Reverse(*entries));
    let mut losses: Vec<Loss> = Vec::new();
    for (broker, copy, entries) in losing {
        let has_all = |loss: &&mut Loss| surplus(copy, copies[&loss.brokers[0]]) == 0;
        match losses.iter_mut().find(has_all) {
            Some(loss) => loss.brokers.push(broker),
            None => losses.push(Loss {
                has_client_data: has_client_data_beyond(copy, best),
                brokers: vec![broker],
                entries,
                records: records_after(copy, best, fork_of(copy, best).unwrap_or(0))
                    .filter(|_| copy.group >= PARTITION_GROUP_MIN),
            }),
        }
    }
    losses
}

/// Returns the number of records in `copy` from the index `fork` onward. One of the two logs starts
/// a term or ends at `fork`, so the report of that log has the offset.
fn records_after(copy: &ReplicaReport, other: &ReplicaReport, fork: u64) -> Option<i64> {
    let from = copy.offset_at(fork).or_else(|| other.offset_at(fork))?;
    Some(copy.end_offset()? - from)
}
