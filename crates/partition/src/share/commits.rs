//! Commits share-partition state changes. Concurrently queued changes go into one Raft entry.
//!
//! A task exists only while there is work. If the outcome of a proposal is unknown, the task
//! retries until the outcome is known or the leader epoch ends. A record is not delivered while its
//! state is undecided.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_base::limits::SHARE_ENTRY_UPDATES_MAX;
use drave_raft::{Group, ProposeError};
use drave_storage::Unpoisoned;
use tokio::sync::oneshot;

use super::stored::{ShareChange, ShareUpdate};
use super::{ShareError, Sharing};
use crate::command::Command;
use crate::machine::{PartitionMachine, Reply};

/// Time-out of one proposal, and of whoever waits for a commit.
const TIMEOUT: Duration = Duration::from_secs(10);

struct Queued {
    update: ShareUpdate,
    /// Whose acquisitions the update changes.
    sharing: Option<Arc<Sharing>>,
    reply: oneshot::Sender<Result<(), ShareError>>,
}

#[derive(Default)]
struct Queue {
    updates: VecDeque<Queued>,
    is_running: bool,
}

/// The changes of one partition that wait for their commit.
pub(super) struct Commits {
    group: Group<PartitionMachine>,
    queue: Mutex<Queue>,
}

/// A change on its way.
pub struct Pending(Option<oneshot::Receiver<Result<(), ShareError>>>);

impl Pending {
    /// There was nothing to change.
    pub(super) fn done() -> Pending {
        Pending(None)
    }

    /// Waits until the change is committed.
    pub async fn wait(self) -> Result<(), ShareError> {
        let Some(reply) = self.0 else { return Ok(()) };
        match tokio::time::timeout(TIMEOUT, reply).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(ShareError::NotLeader),
            Err(_) => Err(ShareError::TimedOut),
        }
    }
}

impl Commits {
    pub(super) fn new(group: Group<PartitionMachine>) -> Arc<Commits> {
        Arc::new(Commits {
            group,
            queue: Mutex::default(),
        })
    }

    /// Queues a change. It is committed whether or not anybody awaits the result.
    pub(super) fn submit(
        self: &Arc<Self>,
        update: ShareUpdate,
        sharing: Option<Arc<Sharing>>,
    ) -> Pending {
        let (reply, outcome) = oneshot::channel();
        let mut queue = self.queue.lock().unpoisoned();
        queue.updates.push_back(Queued {
            update,
            sharing,
            reply,
        });
        if !std::mem::replace(&mut queue.is_running, true) {
            tokio::spawn(Arc::clone(self).run());
        }
        Pending(Some(outcome))
    }

    async fn run(self: Arc<Self>) {
        while let Some(batch) = self.next() {
            let updates = batch.iter().map(|queued| queued.update.clone()).collect();
            let outcomes = self.commit(updates).await;
            for (place, queued) in batch.into_iter().enumerate() {
                let outcome = match &outcomes {
                    Ok(outcomes) => queued.committed(outcomes.get(place) == Some(&true)),
                    Err(error) => {
                        queued.sharing.iter().for_each(|sharing| sharing.end());
                        Err(*error)
                    }
                };
                // The client may have disconnected.
                queued.reply.send(outcome).ok();
            }
        }
    }

    /// Takes what goes into the next entry; `None` ends the task.
    fn next(&self) -> Option<Vec<Queued>> {
        let mut queue = self.queue.lock().unpoisoned();
        let count = queue.updates.len().min(SHARE_ENTRY_UPDATES_MAX);
        queue.is_running = count > 0;
        (count > 0).then(|| queue.updates.drain(..count).collect())
    }

    async fn commit(&self, updates: Vec<ShareUpdate>) -> Result<Vec<bool>, ShareError> {
        let term = self.group.ready_term().ok_or(ShareError::NotLeader)?;
        loop {
            let command = Command::Share(updates.clone());
            match self.group.propose(command, TIMEOUT).await {
                Ok(proposed) => match proposed.reply {
                    Reply::Shared(outcomes) => return Ok(outcomes),
                    _ => unreachable!("a share command returns an outcome for each change"),
                },
                Err(ProposeError::Unknown) if self.group.ready_term() == Some(term) => {}
                Err(_) => return Err(ShareError::NotLeader),
            }
        }
    }
}

impl Queued {
    fn committed(&self, is_applied: bool) -> Result<(), ShareError> {
        if let (Some(sharing), ShareChange::Store { revision, records }) =
            (&self.sharing, &self.update.change)
        {
            sharing.committed(*revision, records);
        }
        match (&self.update.change, is_applied) {
            (_, true) => Ok(()),
            (ShareChange::Store { .. }, false) => Err(ShareError::Outdated),
            (_, false) => Err(ShareError::TooManyGroups),
        }
    }
}
