//! [`Group`]: a replica that is typed by its state machine, so that commands can be proposed to it.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::flow::window::Credit;
use crate::limits::{COMMAND_BYTES_MAX, CONTROL_COMMAND_BYTES_MAX};
use crate::machine::state_machine::{COMMAND_TAG_MIN, Command, StateMachine};
use crate::openraft::config::Responder;
use crate::openraft::entry::CommittedLeaderId;
use crate::replica::handle::Replica;
use crate::replica::leadership::{Action, Event};
use crate::replica::proposal::{PendingProposal, Proposed};
use crate::types::{ProposeError, RawCommand};

/// A replica of a group whose state machine is an `M`; cheap to clone.
pub struct Group<M> {
    replica: Replica,
    machine: PhantomData<fn(M)>,
}

impl<M> Clone for Group<M> {
    fn clone(&self) -> Self {
        Group {
            replica: self.replica.clone(),
            machine: PhantomData,
        }
    }
}

impl<M> Deref for Group<M> {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.replica
    }
}

impl<M: StateMachine> Group<M> {
    /// Panics unless `replica` was opened with an `M`.
    pub(crate) fn of(replica: Replica) -> Group<M> {
        let opened_with = replica.inner.machine;
        assert_eq!(
            opened_with,
            std::any::TypeId::of::<M>(),
            "{} has another state machine",
            replica.id()
        );
        Group {
            replica,
            machine: PhantomData,
        }
    }

    /// Runs `task` with the replica's own tasks, so that its proposals and their outcomes wake no
    /// other task. It must not run long computations.
    pub fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.replica.inner.tasks.spawn(task);
    }

    /// Returns the network round-trip time of a commit, excluding queueing and disk latency.
    pub fn commit_round_trip(&self) -> Duration {
        let network = &self.replica.inner.network;
        network.flow.majority_round_trip(&network.voters.load())
    }

    /// When the waiting writes of all groups last advanced, at the disk or link of a healthy voter.
    /// A group that commits nothing meanwhile may only be waiting for its share. `None` without a
    /// healthy majority.
    pub fn queue_advanced_at(&self) -> Option<tokio::time::Instant> {
        let network = &self.replica.inner.network;
        network.flow.queue_advanced_at(&network.voters.load())
    }

    /// Waits for credit to write about `bytes` of records to this node's disk. Fails if the
    /// leadership changes meanwhile.
    pub async fn admit(&self, bytes: usize) -> Result<Credit, ProposeError> {
        let inner = &self.replica.inner;
        let term = self.ready_term();
        let changed = async {
            let mut leadership = self.watch_leadership();
            while self.ready_term() == term && term.is_some() {
                tokio::select! {
                    _ = leadership.changed() => {}
                    () = inner.closed() => {}
                }
            }
        };
        tokio::select! {
            biased;
            credit = inner.network.flow.admit_proposal(bytes) => {
                let is_same = term.is_none() || self.ready_term() == term;
                is_same.then_some(credit).ok_or_else(|| inner.not_leader())
            }
            () = changed => Err(inner.not_leader()),
        }
    }

    /// Submits a command. Commands are appended in the order in which these calls return. Await the
    /// result for the outcome. In a group with records, a large command first waits for credit.
    pub async fn submit(
        &self,
        command: M::Command,
    ) -> Result<PendingProposal<M::Reply>, ProposeError> {
        self.submit_in_term(command, None).await
    }

    /// Like [`Group::submit`]. With a `term`, the command is appended in that term or not at all.
    pub async fn submit_in_term(
        &self,
        command: M::Command,
        term: Option<u64>,
    ) -> Result<PendingProposal<M::Reply>, ProposeError> {
        let (tag, payload) = command.encode();
        let mut credit = None;
        if self.replica.inner.purged_by_owner && payload.len() > CONTROL_COMMAND_BYTES_MAX {
            credit = Some(Box::pin(self.admit(payload.len())).await?);
        }
        self.submit_encoded(tag, payload, credit, term).await
    }

    /// Like [`Group::submit`], but with the credit from [`Group::admit`].
    pub async fn submit_admitted(
        &self,
        command: M::Command,
        mut credit: Credit,
    ) -> Result<PendingProposal<M::Reply>, ProposeError> {
        let (tag, payload) = command.encode();
        credit.resize(payload.len());
        self.submit_encoded(tag, payload, Some(credit), None).await
    }

    async fn submit_encoded(
        &self,
        tag: u8,
        payload: Bytes,
        mut credit: Option<Credit>,
        term: Option<u64>,
    ) -> Result<PendingProposal<M::Reply>, ProposeError> {
        let inner = &self.replica.inner;
        if inner.is_closed() {
            return Err(ProposeError::Closed);
        }
        if credit.is_some() {
            let voters = inner.network.voters.load();
            inner.network.flow.count_proposal(payload.len(), &voters);
        }
        // Registered before the quorum is checked, so that no loss in between is missed.
        let lost_quorum = Box::pin(inner.leadership.lost_quorum());
        if self.ready_term().is_none() {
            let actions = inner.step(Event::Write);
            if actions.contains(&Action::RefuseWrite) {
                return Err(inner.not_leader());
            }
            if actions.contains(&Action::CheckQuorum) {
                // Release the credit, so that other groups do not wait for this quorum check.
                credit = None;
                inner.confirm_quorum().await?;
            }
        }
        assert!(tag >= COMMAND_TAG_MIN, "tag {tag} is reserved for Raft");
        if payload.len() > COMMAND_BYTES_MAX {
            // An unsendable entry would block all later commits.
            return Err(ProposeError::TooLarge);
        }
        if self.lacks_voters() && !<M::Command as Command>::is_maintenance(tag) {
            return Err(ProposeError::LacksVoters);
        }
        let instance = (inner.raft.instance.wake().await).ok_or(ProposeError::Closed)?;
        instance.note_command();
        let command = RawCommand {
            tag,
            stamp: inner.clock.now_ms(),
            payload,
            credit: credit.map(Arc::new),
        };
        let (responder, outcome) = Responder::new();
        let mut write = instance.write(command).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(CommittedLeaderId::new(term));
        }
        let written = write.await;
        match written {
            Ok(()) => Ok(PendingProposal {
                outcome,
                lost_quorum,
                group: inner.clone(),
                _instance: instance,
                reply: PhantomData,
            }),
            Err(_) => Err(ProposeError::Closed),
        }
    }

    /// Submits a command, and waits until it is committed by a durable quorum and applied here.
    pub async fn propose(
        &self,
        command: M::Command,
        timeout: Duration,
    ) -> Result<Proposed<M::Reply>, ProposeError> {
        let outcome = async { self.submit(command).await?.await };
        tokio::time::timeout(self.inner.transport.extended(timeout), outcome)
            .await
            .unwrap_or(Err(ProposeError::Unknown))
    }
}
