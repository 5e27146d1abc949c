//! State that a leader keeps for one term: live groups, waiting requests and deadlines.

use std::collections::{BTreeSet, HashMap};

use tokio::sync::oneshot;

use crate::assigned::AssignedGroup;
use crate::classic::ClassicGroup;
use crate::live_group::{LiveGroup, Millis, Token};

/// State of one term. Each type of live group has a field, and an [`AsMut`] through which the coordinator
/// accesses it.
#[derive(Default)]
pub(super) struct Term {
    /// Raft term; `None` while this replica does not lead.
    pub(super) number: Option<u64>,
    pub(super) classic: LiveGroups<ClassicGroup>,
    pub(super) consumer: LiveGroups<AssignedGroup>,
}

impl AsMut<LiveGroups<ClassicGroup>> for Term {
    fn as_mut(&mut self) -> &mut LiveGroups<ClassicGroup> {
        &mut self.classic
    }
}

impl AsMut<LiveGroups<AssignedGroup>> for Term {
    fn as_mut(&mut self) -> &mut LiveGroups<AssignedGroup> {
        &mut self.consumer
    }
}

impl Term {
    /// The earliest deadline of all groups.
    pub(super) fn next_deadline(&self) -> Option<Millis> {
        let deadlines = [self.classic.next_deadline(), self.consumer.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Estimated memory of the members of all groups, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.classic.bytes() + self.consumer.bytes()
    }
}

/// Live groups of one type, by id.
pub(super) struct LiveGroups<K: LiveGroup> {
    groups: HashMap<String, K>,
    waiting: HashMap<Token, oneshot::Sender<K::Answer>>,
    last_token: Token,
    /// The next deadline of each group that has one.
    deadlines: BTreeSet<(Millis, String)>,
    deadline_of: HashMap<String, Millis>,
    /// Estimated memory of the members, by group; `bytes` is the sum.
    bytes_of: HashMap<String, usize>,
    bytes: usize,
}

impl<K: LiveGroup> Default for LiveGroups<K> {
    fn default() -> LiveGroups<K> {
        LiveGroups {
            groups: HashMap::new(),
            waiting: HashMap::new(),
            last_token: 0,
            deadlines: BTreeSet::new(),
            deadline_of: HashMap::new(),
            bytes_of: HashMap::new(),
            bytes: 0,
        }
    }
}

impl<K: LiveGroup> LiveGroups<K> {
    pub(super) fn get(&self, id: &str) -> Option<&K> {
        self.groups.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut K> {
        self.groups.get_mut(id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        self.groups.keys()
    }

    /// Estimated memory of the members of all groups, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a group. Returns whether its deadline is the earliest.
    pub(super) fn insert(&mut self, id: &str, group: K) -> bool {
        self.groups.insert(id.to_owned(), group);
        self.reschedule(id)
    }

    /// Drops the group if it is idle, and otherwise updates its memory usage and its deadline.
    /// Returns whether that deadline is the earliest.
    pub(super) fn settle(&mut self, id: &str) -> bool {
        if self.groups.get(id).is_some_and(LiveGroup::is_idle) {
            self.groups.remove(id);
        }
        self.reschedule(id)
    }

    /// Drops a group, whatever its state.
    pub(super) fn remove(&mut self, id: &str) {
        self.groups.remove(id);
        self.reschedule(id);
    }

    /// Drops all idle groups.
    pub(super) fn drop_idle(&mut self) {
        self.groups.retain(|_, group| !group.is_idle());
    }

    /// Registers a request that waits for its response.
    pub(super) fn wait(&mut self) -> (Token, oneshot::Receiver<K::Answer>) {
        let (sender, receiver) = oneshot::channel();
        self.last_token += 1;
        self.waiting.insert(self.last_token, sender);
        (self.last_token, receiver)
    }

    pub(super) fn answer(&mut self, token: Token, answer: K::Answer) {
        if let Some(waiting) = self.waiting.remove(&token) {
            // Fails if the client has disconnected.
            drop(waiting.send(answer));
        }
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns a group whose deadline has passed, and removes the deadline.
    pub(super) fn take_due(&mut self, now: Millis) -> Option<String> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, id) = self.deadlines.pop_first()?;
        self.deadline_of.remove(&id);
        Some(id)
    }

    /// Updates the estimated memory of a group.
    fn count_bytes(&mut self, id: &str) {
        let bytes = self.groups.get(id).map_or(0, LiveGroup::bytes);
        let before = match bytes {
            0 => self.bytes_of.remove(id),
            _ => self.bytes_of.insert(id.to_owned(), bytes),
        };
        let before = before.unwrap_or(0);
        assert!(
            self.bytes >= before,
            "the byte count of all groups is less than that of one group"
        );
        self.bytes = self.bytes - before + bytes;
    }

    fn reschedule(&mut self, id: &str) -> bool {
        self.count_bytes(id);
        if let Some(old) = self.deadline_of.remove(id) {
            let removed = self.deadlines.remove(&(old, id.to_owned()));
            assert!(
                removed,
                "a group's deadline is missing from the set of deadlines"
            );
        }
        let Some(at) = self.groups.get(id).and_then(LiveGroup::next_deadline) else {
            return false;
        };
        self.deadlines.insert((at, id.to_owned()));
        self.deadline_of.insert(id.to_owned(), at);
        self.deadlines.first().is_some_and(|(_, first)| first == id)
    }
}
