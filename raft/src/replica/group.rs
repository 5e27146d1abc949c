//! [`Group`]: a replica that is typed by its state machine, so that commands can be proposed to it.

use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Responder;
use crate::limits::COMMAND_BYTES_MAX;
use crate::machine::state_machine::{COMMAND_TAG_MIN, Command, StateMachine};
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

    /// Submits a command. Commands are appended in the order of these calls. Await the result for
    /// the outcome.
    pub async fn submit(
        &self,
        command: M::Command,
    ) -> Result<PendingProposal<M::Reply>, ProposeError> {
        let inner = &self.replica.inner;
        if inner.is_closed() {
            return Err(ProposeError::Closed);
        }
        // Registered before the quorum is checked, so that no loss in between is missed.
        let mut lost_quorum = Box::pin(inner.leadership.lost_quorum());
        if !inner.leadership.may_write() {
            let actions = inner.step(Event::Write);
            if actions.contains(&Action::RefuseWrite) {
                return Err(inner.not_leader());
            }
            tokio::select! {
                confirmed = inner.confirm_quorum() => confirmed?,
                () = &mut lost_quorum => return Err(ProposeError::NotLeader { leadership: None }),
            }
        }
        let (tag, payload) = command.encode();
        assert!(tag >= COMMAND_TAG_MIN, "tag {tag} is reserved for Raft");
        if payload.len() > COMMAND_BYTES_MAX {
            // No later entry could be committed behind it.
            return Err(ProposeError::TooLarge);
        }
        let command = RawCommand {
            tag,
            stamp: inner.clock.now_ms(),
            payload,
        };
        if inner.purged_by_owner {
            inner.pace.note_served();
        }
        let submitted = Instant::now();
        let (responder, outcome) = Responder::new();
        match inner
            .raft
            .core
            .client_write_ff(command, Some(responder))
            .await
        {
            Ok(()) => Ok(PendingProposal {
                outcome,
                lost_quorum,
                group: inner.clone(),
                submitted,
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
        tokio::time::timeout(timeout, outcome)
            .await
            .unwrap_or(Err(ProposeError::Unknown))
    }
}
