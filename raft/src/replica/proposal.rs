//! Tracks a proposed command through openraft, and reports its outcome.

use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::futures::OwnedNotified;
use tokio::sync::oneshot;

use crate::openraft::config::Types;
use crate::openraft::instance::Instance;
use crate::openraft::{ClientWriteError, ClientWriteResult};
use crate::replica::inner::ReplicaInner;
use crate::types::ProposeError;

/// A committed and applied command.
pub struct Proposed<R> {
    /// Index of its entry.
    pub index: u64,
    /// Term of its entry.
    pub term: u64,
    /// Reply of the state machine.
    pub reply: R,
}

/// A submitted command. Resolves when it is committed by a durable quorum and applied here, or when
/// the outcome can't be known.
pub struct PendingProposal<R> {
    pub(crate) outcome: oneshot::Receiver<ClientWriteResult<Types>>,
    /// Resolves when this leader loses its quorum, or cannot follow its successor.
    pub(crate) lost_quorum: Pin<Box<OwnedNotified>>,
    pub(crate) group: std::sync::Arc<ReplicaInner>,
    /// Keeps the replica from being parked.
    pub(crate) _instance: std::sync::Arc<Instance>,
    pub(crate) reply: PhantomData<fn() -> R>,
}

impl<R> PendingProposal<R> {
    /// Waits until a command that was submitted in `term` is applied or refused, or until a later
    /// term has a leader. Unlike the outcome, this continues to wait without a quorum.
    pub async fn settled(self, term: u64) {
        if self.outcome.is_terminated() {
            return;
        }
        let mut leadership = self.group.leadership.watch();
        tokio::select! {
            biased;
            _ = self.outcome => {}
            _ = leadership.wait_for(|known| known.is_some_and(|it| it.term > term)) => {}
            () = self.group.closed() => {}
        }
    }
}

impl<R: 'static> Future for PendingProposal<R> {
    type Output = Result<Proposed<R>, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = match Pin::new(&mut self.outcome).poll(context) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => {
                std::task::ready!(self.lost_quorum.as_mut().poll(context));
                return Poll::Ready(Err(ProposeError::Unknown));
            }
        };
        Poll::Ready(match outcome {
            Ok(Ok(response)) => {
                // `Group` has checked the type of the state machine.
                let reply = response.data.downcast();
                Ok(Proposed {
                    index: response.log_id.index(),
                    term: response.log_id.committed_leader_id().term,
                    reply: *reply.expect("the reply has the state machine's reply type"),
                })
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(self.group.not_leader()),
            Ok(Err(_)) => Err(ProposeError::Unknown),
            Err(_) => Err(ProposeError::Closed),
        })
    }
}
