//! [`Acknowledgements`]: what each follower has stored in this leader's term. A later conflict with
//! one of those entries proves that the follower's disk has lost synced writes.
//!
//! A follower syncs an entry before it acknowledges it, and only the leader of a later term can
//! replace the entry. The follower then responds with that term, and not with a conflict. These
//! rules exclude the other causes of a conflict:
//!
//! - Responses can overtake each other. An acknowledgement counts only if it had arrived before the
//!   conflicting append was sent.
//! - A follower may truncate its log to install a snapshot, and crash before the snapshot is durable.
//!   An acknowledgement counts only if it reaches every snapshot that was sent to the follower.
//! - Only a follower's own responses are recorded, and none that this leader replays or invents.

use std::collections::BTreeMap;
use std::sync::Mutex;

use drave_storage::Unpoisoned;

use crate::openraft::entry::EntryId;
use crate::types::ReplicaId;

/// The acknowledgements of one group. They outlast parking.
#[derive(Default)]
pub(crate) struct Acknowledgements(Mutex<Term>);

/// The latest term in which this replica has led.
#[derive(Default)]
struct Term {
    number: u64,
    followers: BTreeMap<ReplicaId, Follower>,
}

#[derive(Default)]
struct Follower {
    stored: Option<EntryId>,
    /// The last entry of the latest snapshot that was sent.
    snapshot: Option<EntryId>,
}

/// An append or a snapshot, and the follower's acknowledgement at the time that it was sent.
#[derive(Clone, Copy)]
pub(crate) struct Sent {
    term: u64,
    to: ReplicaId,
    stored: Option<EntryId>,
}

impl Acknowledgements {
    /// Must be called before an append is queued.
    pub(crate) fn begin_append(&self, term: u64, to: ReplicaId) -> Sent {
        let stored = self.with_follower(term, to, |it| it.stored).flatten();
        Sent { term, to, stored }
    }

    /// Must be called before a snapshot that ends with `last` is queued.
    pub(crate) fn begin_snapshot(&self, term: u64, to: ReplicaId, last: Option<EntryId>) -> Sent {
        self.with_follower(term, to, |it| it.snapshot = it.snapshot.max(last));
        self.begin_append(term, to)
    }

    /// Records that the follower has stored the log up to `last`.
    pub(crate) fn record(&self, sent: Sent, last: Option<EntryId>) {
        self.with_follower(sent.term, sent.to, |it| it.stored = it.stored.max(last));
    }

    /// Whether the follower had acknowledged `missing`, which it now lacks.
    pub(crate) fn is_lost(&self, sent: Sent, missing: EntryId) -> bool {
        let snapshot = self.with_follower(sent.term, sent.to, |it| it.snapshot);
        let (Some(stored), Some(snapshot)) = (sent.stored, snapshot) else {
            return false;
        };
        missing <= stored && missing.index() <= stored.index() && snapshot <= Some(stored)
    }

    /// Returns `None` if this replica has led a later term since.
    fn with_follower<T>(
        &self,
        term: u64,
        follower: ReplicaId,
        access: impl FnOnce(&mut Follower) -> T,
    ) -> Option<T> {
        let mut latest = self.0.lock().unpoisoned();
        if latest.number < term {
            latest.number = term;
            latest.followers.clear();
        }
        (latest.number == term).then(|| access(latest.followers.entry(follower).or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openraft::entry::entry_id;

    const FOLLOWER: ReplicaId = ReplicaId {
        broker: 2,
        directory: 7,
    };

    /// The follower has acknowledged index 10 in term 3.
    fn acknowledged() -> Acknowledgements {
        let all = Acknowledgements::default();
        all.record(all.begin_append(3, FOLLOWER), Some(entry_id(3, 10)));
        all
    }

    #[test]
    fn only_a_conflict_with_an_acknowledged_entry_proves_a_loss() {
        let all = acknowledged();
        all.record(all.begin_append(3, FOLLOWER), Some(entry_id(2, 4)));
        let sent = all.begin_append(3, FOLLOWER);
        let is_lost = [9, 10, 11].map(|index| all.is_lost(sent, entry_id(3, index)));
        assert_eq!(is_lost, [true, true, false]);
        let successor = all.begin_append(3, FOLLOWER.arrived_at(5));
        assert!(!all.is_lost(successor, entry_id(3, 9)));
    }

    #[test]
    fn a_conflict_that_a_later_acknowledgement_has_overtaken_proves_nothing() {
        let all = acknowledged();
        let early = all.begin_append(3, FOLLOWER);
        all.record(all.begin_append(3, FOLLOWER), Some(entry_id(3, 20)));
        assert!(!all.is_lost(early, entry_id(3, 15)));
    }

    #[test]
    fn an_acknowledgement_counts_only_in_its_term() {
        let all = acknowledged();
        let late = all.begin_append(3, FOLLOWER);
        all.begin_append(5, FOLLOWER);
        all.record(late, Some(entry_id(3, 12)));
        assert!(!all.is_lost(all.begin_append(5, FOLLOWER), entry_id(3, 9)));
    }

    #[test]
    fn a_follower_may_lack_acknowledged_entries_until_it_has_installed_a_snapshot() {
        let all = acknowledged();
        let heartbeat = all.begin_append(3, FOLLOWER);
        let last = Some(entry_id(3, 50));
        let snapshot = all.begin_snapshot(3, FOLLOWER, last);
        assert!(!all.is_lost(heartbeat, entry_id(3, 10)));
        all.record(snapshot, last);
        assert!(all.is_lost(all.begin_append(3, FOLLOWER), entry_id(3, 50)));
    }
}
