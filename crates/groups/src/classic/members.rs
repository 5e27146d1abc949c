//! The members of a classic group, with running totals so that a join does not scan thousands of
//! members.
//!
//! Invariant: the totals match the member records, which only this module changes.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use bytes::Bytes;
use drave_primitives::CollectTree;

use super::subscription;
use crate::command::MemberRecord;
use crate::live_group::{Millis, Token};

#[derive(Clone, Debug)]
pub(super) struct Member {
    record: MemberRecord,
    /// The member is not part of a generation yet.
    pub(super) new: bool,
    /// The session deadline, which each request extends.
    pub(super) deadline: Millis,
    pub(super) join_waiter: Option<Token>,
    pub(super) sync_waiter: Option<Token>,
    /// The member has sent SyncGroup in this generation.
    pub(super) synced: bool,
}

impl Member {
    pub(super) fn new(record: MemberRecord, deadline: Millis) -> Member {
        Member {
            record,
            new: true,
            deadline,
            join_waiter: None,
            sync_waiter: None,
            synced: false,
        }
    }

    pub(super) fn record(&self) -> &MemberRecord {
        &self.record
    }

    fn protocols(&self) -> BTreeSet<&str> {
        let protocols = self.record.protocols.iter();
        protocols.map(|(name, _)| name.as_str()).collect_tree()
    }
}

#[derive(Debug, Default)]
pub(super) struct Members {
    by_id: BTreeMap<String, Member>,
    /// Total size of the member records.
    bytes: usize,
    /// The part of `bytes` that assignments take.
    assignment_bytes: usize,
    /// Number of members that support a protocol, by its name.
    supporters: BTreeMap<String, usize>,
    /// The topics of all subscriptions, parsed on first use after a change.
    topics: OnceCell<Option<BTreeSet<String>>>,
}

impl Deref for Members {
    type Target = BTreeMap<String, Member>;

    fn deref(&self) -> &BTreeMap<String, Member> {
        &self.by_id
    }
}

impl Members {
    /// Adds a member whose id is not in use.
    pub(super) fn insert(&mut self, member: Member) {
        self.topics.take();
        self.bytes += member.record.bytes();
        self.assignment_bytes += member.record.assignment.len();
        for name in member.protocols() {
            match self.supporters.get_mut(name) {
                Some(count) => *count += 1,
                None => drop(self.supporters.insert(name.to_owned(), 1)),
            }
        }
        let other = self.by_id.insert(member.record.id.clone(), member);
        assert!(other.is_none(), "two members have the same id");
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        self.topics.take();
        self.bytes -= member.record.bytes();
        self.assignment_bytes -= member.record.assignment.len();
        for name in member.protocols() {
            let count = self.supporters.get_mut(name);
            let count = count.expect("the protocols of every member are counted");
            *count -= 1;
            if *count == 0 {
                self.supporters.remove(name);
            }
        }
        Some(member)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.by_id.values_mut()
    }

    /// Changes a member's record, which may include its id.
    pub(super) fn change(&mut self, id: &str, change: impl FnOnce(&mut MemberRecord)) {
        if let Some(mut member) = self.remove(id) {
            change(&mut member.record);
            self.insert(member);
        }
    }

    /// Sets the assignments by member id. Members that are not listed get an empty assignment.
    pub(super) fn assign(&mut self, mut assignments: BTreeMap<String, Bytes>) {
        for (id, member) in &mut self.by_id {
            let assignment = assignments.remove(id).unwrap_or_default();
            let before = std::mem::replace(&mut member.record.assignment, assignment);
            let now = member.record.assignment.len();
            self.bytes = self.bytes - before.len() + now;
            self.assignment_bytes = self.assignment_bytes - before.len() + now;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Total size of the other members' records, excluding assignments.
    pub(super) fn bytes_excluding(&self, id: &str) -> usize {
        let own = self.by_id.get(id).map(|member| &member.record);
        let own = own.map_or(0, |record| record.bytes() - record.assignment.len());
        self.bytes - self.assignment_bytes - own
    }

    /// The subscribed topics; `None` if a subscription is unparsable.
    pub(super) fn topics(&self) -> Option<&BTreeSet<String>> {
        let protocols = self.by_id.values().flat_map(|it| &it.record.protocols);
        let topics = self.topics.get_or_init(|| subscription::topics(protocols));
        topics.as_ref()
    }

    /// Whether all members support a protocol.
    pub(super) fn all_support(&self, protocol: &str) -> bool {
        self.supporters.get(protocol).copied().unwrap_or(0) == self.by_id.len()
    }

    /// Whether all other members support at least one of these protocols.
    pub(super) fn others_support_any(
        &self,
        protocols: &[(String, Bytes)],
        besides: Option<&str>,
    ) -> bool {
        let besides = besides.and_then(|id| self.by_id.get(id));
        let own = besides.map(Member::protocols).unwrap_or_default();
        let others = self.by_id.len() - usize::from(besides.is_some());
        protocols.iter().any(|(name, _)| {
            let supporters = self.supporters.get(name).copied().unwrap_or(0);
            supporters - usize::from(own.contains(name.as_str())) == others
        })
    }
}
