//! Appends group commands to the log in the order in which they were validated.
//!
//! A request is validated against the live group and queues its command without releasing the
//! term's lock. One task submits the queue. A valid commit therefore precedes the record that
//! fences its member, and the member's successor gets a response only after that record.

use std::sync::Arc;

use drave_raft::ProposeError;
use kafka_protocol::ResponseError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::term::{Queued, Submitted, Term};
use super::{Coordinator, STORE_TIMEOUT};
use crate::command::GroupCommand;
use crate::machine::Outcome;

/// A queued command, for [`Coordinator::outcome`].
#[must_use]
pub(super) struct Write {
    deadline: Instant,
    submitted: oneshot::Receiver<Submitted>,
}

impl Coordinator {
    pub(super) fn enqueue(&self, term: &mut Term, command: GroupCommand) -> Write {
        let deadline = Instant::now() + STORE_TIMEOUT;
        let (submitted, receiver) = oneshot::channel();
        term.push(Queued {
            command,
            deadline,
            submitted,
        });
        self.queued.notify_one();
        Write {
            deadline,
            submitted: receiver,
        }
    }

    /// Waits until the command is committed and applied.
    pub(super) async fn outcome(&self, write: Write) -> Result<Outcome, ResponseError> {
        let applied = async {
            let submitted = write.submitted.await;
            submitted.unwrap_or(Err(ProposeError::Closed))?.await
        };
        let applied = timeout_at(write.deadline, applied).await;
        match applied.unwrap_or(Err(ProposeError::Unknown)) {
            Ok(applied) => Ok(applied.reply),
            Err(error) => Err(self.refusal(&error)),
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn submit_queue(self: Arc<Self>) {
        loop {
            self.queued.notified().await;
            let (number, queue) = {
                let mut term = self.lock_term();
                (term.number, std::mem::take(&mut term.queue))
            };
            for queued in queue {
                // A validation applies only to the term in which it was made.
                if self.group.ready_term() != number {
                    break;
                }
                let submitted = timeout_at(queued.deadline, self.group.submit(queued.command));
                let submitted = submitted.await.unwrap_or(Err(ProposeError::Unknown));
                // Fails if the client has disconnected.
                drop(queued.submitted.send(submitted));
            }
        }
    }
}
