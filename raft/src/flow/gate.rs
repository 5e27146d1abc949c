//! [`Gate`]: makes a replication stream wait for credit before it reads the log.
//!
//! openraft reads entries while the network client polls the stream of requests, and does not tell
//! the log reader their destination. The client therefore polls that stream inside
//! [`Gate::enter`], and the reader finds the gate with [`Gate::current`].

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use drave_storage::{Entry, GroupId, SharedLog, Unpoisoned};
use tokio::sync::Notify;

use super::Flow;
use super::peer::{Class, PeerFlow};
use super::throttle::Tokens;
use super::window::{Contents, Credit};
use crate::limits::{APPEND_BYTES_MAX, LIVE_ALLOWANCE_BYTES_MAX};
use crate::machine::state_machine::COMMAND_TAG_MIN;
use crate::types::ReplicaId;

tokio::task_local! {
    static CURRENT: Arc<Gate>;
}

/// The voters of a group's effective membership.
#[derive(Default)]
pub(crate) struct Voters {
    voters: ArcSwap<Vec<ReplicaId>>,
    changed: Notify,
}

impl Voters {
    pub(crate) fn load(&self) -> Guard<Arc<Vec<ReplicaId>>> {
        self.voters.load()
    }

    pub(crate) fn set(&self, voters: &[ReplicaId]) {
        if **self.load() != voters {
            self.voters.store(voters.to_vec().into());
            self.changed.notify_waiters();
        }
    }
}

/// The path from a leader to one of its followers.
pub(crate) struct Route {
    pub(crate) flow: Arc<Flow>,
    pub(crate) peer: Arc<PeerFlow>,
    pub(crate) group: GroupId,
    pub(crate) target: ReplicaId,
    pub(crate) voters: Arc<Voters>,
    /// Whether the log holds records. If not, all its appends use the control class.
    pub(crate) has_records: bool,
}

impl Route {
    fn is_learner(&self) -> bool {
        !self.voters.load().contains(&self.target)
    }

    /// Returns the traffic class for committed entries that the follower lacks.
    pub(crate) fn backlog_class(&self) -> Class {
        if !self.has_records {
            return Class::Control;
        }
        let voters = self.voters.load();
        // Another voter on the follower's broker is a replica whose disk was lost.
        let others = voters.iter().filter(|it| it.broker != self.target.broker);
        let healthy = others.filter(|it| self.flow.is_healthy(it.broker)).count();
        if voters.contains(&self.target) && healthy <= voters.len() / 2 {
            // Nothing is committed until this follower has caught up.
            Class::Live
        } else if healthy == voters.len() && self.flow.has_producers() {
            Class::Reassignment
        } else {
            Class::Recovery
        }
    }
}

/// A read that openraft requests for a follower.
pub(crate) struct Read<'a> {
    pub(crate) log: &'a SharedLog,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Whether the entry at `from` is committed.
    pub(crate) is_committed: bool,
    /// Bytes that were appended to the log since it was opened.
    pub(crate) appended_bytes: u64,
}

impl Read<'_> {
    /// Returns the append's size and whether it contains commands, if its entries are cached.
    fn peek(&self, bytes_max: usize) -> Option<(usize, bool)> {
        let entries = self.log.read_tail(self.from, self.to, bytes_max)?;
        let has_commands = entries.iter().any(|entry| entry.tag >= COMMAND_TAG_MIN);
        Some((entries.iter().map(Entry::weight).sum(), has_commands))
    }
}

/// The permission to read one append.
pub(crate) struct Admitted {
    pub(crate) bytes_max: usize,
    class: Class,
    credit: Credit,
    tokens: Option<Tokens>,
}

#[derive(Default)]
struct State {
    /// [`Read::appended_bytes`] of the last read.
    appended_bytes: Option<u64>,
    /// Committed bytes that may be sent as live traffic. The stream earns 1.5 times what producers
    /// append, so a replica catches up even while the lower classes get only their minimum share.
    allowance_bytes: usize,
    /// The credit of the entries that were read and not sent yet.
    credit: Option<Credit>,
    has_skipped: bool,
}

pub(crate) struct Gate {
    route: Arc<Route>,
    /// Entries before this index are not read, because the follower may already have them.
    skips_before: u64,
    state: Mutex<State>,
}

impl Gate {
    pub(crate) fn new(route: Arc<Route>, skips_before: u64) -> Arc<Gate> {
        Arc::new(Gate {
            route,
            skips_before,
            state: Mutex::default(),
        })
    }

    /// Runs `poll` with this gate as the current gate.
    pub(crate) fn enter<T>(self: &Arc<Self>, poll: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), poll)
    }

    pub(crate) fn current() -> Option<Arc<Gate>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Whether a read was skipped. That read never completes, so the stream must be dropped.
    pub(crate) fn has_skipped(&self) -> bool {
        self.lock().has_skipped
    }

    /// Waits until the entries may be read.
    pub(crate) async fn admit(&self, read: Read<'_>) -> Admitted {
        if read.from < self.skips_before {
            self.lock().has_skipped = true;
            return std::future::pending().await;
        }
        // A change of the voters or of their health can change the class, and lift the throttle.
        loop {
            let route = &self.route;
            let (voters, health) = (
                route.voters.changed.notified(),
                route.flow.health_changed.notified(),
            );
            tokio::select! {
                biased;
                admitted = self.admit_in_class(&read) => return admitted,
                () = voters => {}
                () = health => {}
            }
        }
    }

    async fn admit_in_class(&self, read: &Read<'_>) -> Admitted {
        let route = &self.route;
        let mut class = self.class_of(read);
        let mut tokens = None;
        if route.has_records && route.is_learner() {
            let bytes = route.peer.window(class).append_bytes();
            let bytes = read.peek(bytes).map_or(bytes, |(cached, _)| cached);
            let replica = (route.group, route.target.broker);
            tokens = Some(Box::pin(route.flow.throttles.admit(replica, bytes)).await);
        }
        let mut bytes_max = tokens.as_ref().map_or(APPEND_BYTES_MAX, |it| it.bytes);
        let credit = match route.peer.window(class).try_acquire(None) {
            Some(credit) => credit,
            None => {
                let cached = read.peek(route.peer.window(class).append_bytes().min(bytes_max));
                if let Some((bytes, false)) = cached {
                    (class, bytes_max) = (Class::Control, bytes);
                }
                let bytes = cached.map(|(bytes, _)| bytes);
                let contents = self.contents_of(read);
                route.peer.window(class).acquire_for(bytes, contents).await
            }
        };
        Admitted {
            bytes_max: bytes_max.min(credit.append_bytes()),
            class,
            credit,
            tokens,
        }
    }

    fn contents_of(&self, read: &Read<'_>) -> Contents {
        if !read.is_committed {
            Contents::New
        } else if self.route.backlog_class() == Class::Live {
            Contents::BlockingBacklog
        } else {
            Contents::Backlog
        }
    }

    fn class_of(&self, read: &Read<'_>) -> Class {
        if !self.route.has_records {
            return Class::Control;
        }
        let allowance = {
            let mut state = self.lock();
            let before = state.appended_bytes.replace(read.appended_bytes);
            let appended = before.map_or(0, |before| read.appended_bytes - before) as usize;
            state.allowance_bytes =
                LIVE_ALLOWANCE_BYTES_MAX.min(state.allowance_bytes + appended + appended / 2);
            state.allowance_bytes
        };
        let is_covered = || {
            let bytes = self.route.peer.window(Class::Live).append_bytes();
            bytes <= allowance || read.peek(bytes).is_some_and(|it| it.0 <= allowance)
        };
        if !read.is_committed || (allowance > 0 && is_covered()) {
            Class::Live
        } else {
            self.route.backlog_class()
        }
    }

    /// Charges the `bytes` that were read, and keeps their credit for [`Gate::take_credit`]. The
    /// first entry was committed `lag` ago.
    pub(crate) async fn charge(&self, mut admitted: Admitted, bytes: usize, lag: Duration) {
        admitted.credit.resize(bytes);
        if let Some(tokens) = admitted.tokens {
            tokens.settle(bytes);
        }
        if admitted.class.is_spaced() {
            Box::pin(admitted.credit.wait_for_spacing()).await;
        }
        if admitted.class != Class::Control && !self.route.is_learner() {
            self.route.peer.record_append(bytes, lag);
        }
        let mut state = self.lock();
        if admitted.class == Class::Live {
            state.allowance_bytes = state.allowance_bytes.saturating_sub(bytes);
        }
        state.credit = (bytes > 0).then_some(admitted.credit);
    }

    /// Takes the credit of the most recently read entries.
    pub(crate) fn take_credit(&self) -> Option<Credit> {
        self.lock().credit.take()
    }
}
