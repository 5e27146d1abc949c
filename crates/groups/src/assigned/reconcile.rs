//! Reconciles one member's assignment with its target.
//!
//! The member first revokes the partitions that it loses. It gets a new partition once no other
//! member owns that partition.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::partitions::Partitions;
use super::stored::Member;

/// Returns the member's state after its next step. `owned` is the set of partitions that the member
/// reports as owned. `is_free` returns whether no other member may read a partition.
pub(super) fn step(
    member: &Member,
    group_epoch: i32,
    owned: Option<&Partitions>,
    is_free: impl Fn(Uuid, i32) -> bool,
) -> Member {
    let still_owns = |given_up: &Partitions| match owned {
        Some(owned) => owned.overlaps(given_up),
        None => !given_up.is_empty(),
    };
    if still_owns(&member.revoking) {
        return member.clone();
    }
    let kept = member.assigned.shared_with(&member.target);
    let revoking = member.assigned.without(&member.target);
    if still_owns(&revoking) {
        // The member stays in its epoch until it has revoked these partitions.
        return Member {
            assigned: kept,
            revoking,
            ..member.clone()
        };
    }
    let mut assigned = kept;
    let missing = member.target.without(&assigned);
    assigned.extend(missing.iter().filter(|(topic, at)| is_free(*topic, *at)));
    let mut assigned_at: BTreeMap<i32, Partitions> = BTreeMap::new();
    for (topic, at) in assigned.iter() {
        let since = member
            .owned_since(topic, at)
            .filter(|_| member.assigned.contains(topic, at));
        assigned_at
            .entry(since.unwrap_or(group_epoch))
            .or_default()
            .insert(topic, at);
    }
    let previous_epoch = if member.epoch == group_epoch {
        member.previous_epoch
    } else {
        member.epoch
    };
    Member {
        epoch: group_epoch,
        previous_epoch,
        assigned,
        assigned_at,
        revoking: Partitions::default(),
        ..member.clone()
    }
}

/// Whether the member's assignment has converged to its target.
pub(super) fn is_reconciled(member: &Member, group_epoch: i32) -> bool {
    member.epoch == group_epoch && member.revoking.is_empty() && member.assigned == member.target
}
