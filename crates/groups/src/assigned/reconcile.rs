//! Reconciles one member's assignment with its target.
//!
//! The member first revokes the partitions that it loses. It gets a new partition once no other
//! member owns that partition.
//!
//! A Streams client closes a task that is missing from its assignment, which discards its in-memory
//! stores. A task therefore changes its role within a member in one step: a standby stays until the
//! active task is free, and an active task becomes a standby in the response that revokes it.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::partitions::Partitions;
use super::stored::Member;
use crate::streams::tasks::{in_other_role, is_active};

/// Returns the member's state after its next step. `owned` is the set of partitions that the member
/// reports as owned. `is_free` returns whether no other member may read a partition.
pub(super) fn step(
    member: &Member,
    group_epoch: i32,
    owned: Option<&Partitions>,
    is_free: impl Fn(Uuid, i32) -> bool,
) -> Member {
    let still_owns = |given_up: &Partitions, kept: &Partitions| match owned {
        // The member may have missed the response that changed a task's role.
        Some(owned) => {
            owned.overlaps(given_up) || owned.overlaps(&other_roles(member, given_up).without(kept))
        }
        None => !given_up.is_empty(),
    };
    if still_owns(&member.revoking, &member.assigned) {
        return member.clone();
    }
    let changing = other_roles(member, &member.target).shared_with(&member.assigned);
    let mut kept = member.assigned.shared_with(&member.target);
    kept.extend(changing.iter().map(|(topic, at)| {
        let standby = if is_active(topic) {
            in_other_role(topic)
        } else {
            topic
        };
        (standby, at)
    }));
    let revoking = member.assigned.without(&kept);
    if still_owns(&revoking, &kept) {
        // The member stays in its epoch until it has revoked these partitions.
        return Member {
            assigned: kept,
            revoking,
            ..member.clone()
        };
    }
    let missing = member.target.without(&kept);
    let granted = missing.iter().filter(|(topic, at)| is_free(*topic, *at));
    let granted: Partitions = granted.collect();
    let mut assigned = kept.without(&other_roles(member, &granted));
    assigned.extend(granted.iter());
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

/// Returns a streams member's tasks with the active and standby roles swapped. The partitions of
/// other members have no roles.
fn other_roles(member: &Member, tasks: &Partitions) -> Partitions {
    if member.streams.is_none() {
        return Partitions::default();
    }
    tasks
        .iter()
        .map(|(id, at)| (in_other_role(id), at))
        .collect()
}

/// Whether the member may still own all of `owned`. An active task includes its former standby.
pub(super) fn may_own(member: &Member, owned: &Partitions) -> bool {
    let others = owned.without(&member.assigned);
    others.is_within(&other_roles(member, &member.assigned))
        && others.iter().all(|(id, _)| !is_active(id))
}

/// Whether the member's assignment has converged to its target.
pub(super) fn is_reconciled(member: &Member, group_epoch: i32) -> bool {
    member.epoch == group_epoch && member.revoking.is_empty() && member.assigned == member.target
}
