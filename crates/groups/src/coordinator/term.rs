//! State that a leader keeps for one term: live groups, waiting requests, deadlines and the queue
//! of commands.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use drave_raft::{PendingProposal, ProposeError};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::command::GroupCommand;
use crate::group::{Group, Response};
use crate::live_group::{LiveGroup, Millis, Token};
use crate::machine::Outcome;
use crate::rebalances::history::Histories;

pub(super) type Submitted = Result<PendingProposal<Outcome>, ProposeError>;

/// A validated command that has not been submitted to Raft yet.
pub(super) struct Queued {
    pub command: GroupCommand,
    pub deadline: Instant,
    pub submitted: oneshot::Sender<Submitted>,
}

#[derive(Default)]
pub(super) struct Term {
    /// Raft term; `None` while this replica does not lead.
    pub(super) number: Option<u64>,
    /// Commands in the order in which they were validated. Add to it with [`Term::push`].
    pub(super) queue: Vec<Queued>,
    pub(super) rebalances: Histories,
    /// The groups that [`super::empty_groups`] has marked, and that were not written since.
    pub(super) marked_for_deletion: BTreeSet<String>,
    groups: HashMap<String, Entry>,
    /// The next deadline of each group that has one.
    deadlines: BTreeSet<(Millis, String)>,
    /// Sum of [`Entry::bytes`].
    bytes: usize,
    /// The serial number is not reset between terms.
    last_serial: u64,
}

/// A live group with the requests and writes that wait for it.
pub(super) struct Entry {
    pub group: Group,
    /// Distinguishes the entry from earlier ones with the same group id.
    pub serial: u64,
    /// Number of protocol changes.
    pub conversions: u64,
    /// Membership records in flight. Until they complete, the stored state is outdated.
    pub writes: usize,
    waiting: BTreeMap<Token, oneshot::Sender<Response>>,
    last_token: Token,
    deadline: Option<Millis>,
    bytes: usize,
}

impl Entry {
    /// Whether the entry can be dropped, and later restored from the stored state.
    pub(super) fn is_idle(&self) -> bool {
        self.writes == 0 && self.group.is_idle()
    }

    /// Registers a request that waits for its response.
    pub(super) fn wait(&mut self) -> (Token, oneshot::Receiver<Response>) {
        let (sender, receiver) = oneshot::channel();
        self.last_token += 1;
        self.waiting.insert(self.last_token, sender);
        (self.last_token, receiver)
    }

    pub(super) fn respond(&mut self, token: Token, response: Response) {
        if let Some(waiting) = self.waiting.remove(&token) {
            // Fails if the client has disconnected.
            drop(waiting.send(response));
        }
    }

    /// Changes the group's protocol. Requests that still wait get a retriable error.
    pub(super) fn convert(&mut self, mut group: Group) {
        group.continue_after(self.group.revision());
        self.group = group;
        self.conversions += 1;
        self.waiting.clear();
    }
}

impl Term {
    /// Drops all state. Requests that still wait get NOT_COORDINATOR.
    pub(super) fn reset(&mut self, number: Option<u64>) {
        *self = Term {
            number,
            last_serial: self.last_serial,
            ..Term::default()
        };
    }

    /// Queues a command, which cancels a planned deletion of its group.
    pub(super) fn push(&mut self, queued: Queued) {
        if let Some(group) = queued.command.group() {
            self.marked_for_deletion.remove(group);
        }
        self.queue.push(queued);
    }

    pub(super) fn get(&self, id: &str) -> Option<&Entry> {
        self.groups.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Entry> {
        self.groups.get_mut(id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        self.groups.keys()
    }

    /// Estimated memory of the members of all groups, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a group that is not live. Returns whether its deadline is the earliest.
    pub(super) fn insert(&mut self, id: &str, group: Group) -> bool {
        self.last_serial += 1;
        let entry = Entry {
            group,
            serial: self.last_serial,
            conversions: 0,
            writes: 0,
            waiting: BTreeMap::new(),
            last_token: 0,
            deadline: None,
            bytes: 0,
        };
        let before = self.groups.insert(id.to_owned(), entry);
        assert!(before.is_none(), "a group id has two live groups");
        self.reschedule(id)
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some((id, entry)) = self.groups.remove_entry(id) {
            self.bytes -= entry.bytes;
            if let Some(at) = entry.deadline {
                self.deadlines.remove(&(at, id));
            }
        }
    }

    /// The earliest deadline, and the id of its group.
    pub(super) fn next_deadline(&self) -> Option<(Millis, String)> {
        self.deadlines.first().cloned()
    }

    /// Updates a group's memory usage and deadline. Returns whether that deadline is the earliest.
    pub(super) fn reschedule(&mut self, id: &str) -> bool {
        let Some(entry) = self.groups.get_mut(id) else {
            return false;
        };
        let before = std::mem::replace(&mut entry.bytes, entry.group.bytes());
        self.bytes = self.bytes - before + entry.bytes;
        if let Some(old) = std::mem::replace(&mut entry.deadline, entry.group.next_deadline()) {
            self.deadlines.remove(&(old, id.to_owned()));
        }
        self.deadlines
            .extend(entry.deadline.map(|at| (at, id.to_owned())));
        self.deadlines.first().is_some_and(|(_, first)| first == id)
    }
}
