//! Checks the invariants of a coordinator's state after each command and each restore. Compiled
//! only for the unit tests and the simulation, because a check scans the whole state.

use std::collections::BTreeSet;

use drave_raft::Applied;

use crate::command::GroupCommand;
use crate::machine::{Outcome, State};
use crate::stored_group::GroupState;

/// Returns a function that panics unless a rule holds for this object.
pub(crate) fn rules(kind: &str, id: &str) -> impl Fn(bool, &str) {
    move |holds, rule| {
        #[cfg(test)]
        let holds = holds || crate::fuzz_tests::IS_FUZZING.get();
        assert!(holds, "{kind} {id:?} violates an invariant: {rule}");
    }
}

pub(crate) fn are_distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.into_iter().all(|item| seen.insert(item))
}

impl State {
    pub(crate) fn apply_and_check(&mut self, command: GroupCommand, entry: Applied) -> Outcome {
        if let GroupCommand::StoreTransaction(it) = &command {
            (self.transactions).check_transition(&it.transactional_id, &it.record);
        }
        // Below feature level 11, pending offsets do not name their transaction.
        let is_unnamed =
            matches!(&command, GroupCommand::CommitPendingOffsets(it) if it.revision.is_none());
        let group = command.group().map(str::to_owned);
        let group = group.filter(|id| !is_unnamed && self.are_transactions_open(id));
        let outcome = self.apply(command, entry.stamp);
        if let Some(id) = group {
            let are_open = self.are_transactions_open(&id);
            rules("group", &id)(are_open, "pending offsets belong to an open transaction");
        }
        // From 512 objects on, the scans are spaced out, so that a test does not become quadratic.
        let objects = (self.groups.len() + self.transactions.records().len()) as u64;
        if entry.index.is_multiple_of((objects / 256).pow(2).max(1)) {
            self.check_invariants();
        }
        outcome
    }

    fn are_transactions_open(&self, group: &str) -> bool {
        let stored = self.groups.get(group).into_iter();
        stored.flat_map(|it| it.pending.all()).all(|offset| {
            let key = crate::open_transactions::key(offset.producer_id, group);
            (self.open_transactions.get(&key)).is_some_and(|it| offset.producer_epoch <= it.0)
        })
    }

    pub(crate) fn check_invariants(&self) {
        for (id, group) in self.groups.iter() {
            group.check_invariants(id);
        }
        let is_counted = self.bytes() == self.count_bytes();
        rules("byte count of", "groups")(is_counted, "it is the sum over all groups");
        self.transactions.check_invariants();
    }
}

impl GroupState {
    fn check_invariants(&self, id: &str) {
        let check = rules("group", id);
        if let Some(record) = &self.classic.record {
            check(!self.consumer.exists(), "a group has one protocol");
            record.check_invariants(id);
        }
        self.consumer.check_invariants(id);
        let mut topics = self.offsets.topics.values();
        let has_offsets = topics.all(|it| !it.partitions.is_empty());
        check(has_offsets, "a listed topic has a committed offset");
        self.pending.check_invariants(check);
    }
}
