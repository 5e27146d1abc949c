//! Transactional offset commits, and their completion when the transaction ends.
//!
//! Offsets are stored only after the transaction coordinator has verified that the group is part of
//! the open transaction. Otherwise no marker would ever complete them, and the group's consumers
//! would wait indefinitely.
//!
//! The transaction can end while the verification is in flight. A commit is therefore registered
//! before the verification, the end of the transaction revokes it, and a revoked commit is not
//! stored.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use drave_base::limits::FENCED_PRODUCERS_MAX;
use drave_protocol::marker::Marker;
use drave_raft::ProposeError;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;

use super::{Coordinator, STORE_TIMEOUT};
use crate::classic::Identity;
use crate::command::{CommitPendingOffsets, EndPendingOffsets, GroupCommand};
use crate::machine::Outcome;

/// Commits whose transactions are being confirmed.
#[derive(Default)]
pub(super) struct Confirmations {
    commits: Mutex<Vec<Weak<Confirmation>>>,
    /// Held from the look at a confirmation until its commit is submitted. The log then has the commit before the
    /// end of the transaction, or not at all.
    submitting: tokio::sync::Mutex<CoordinatorEpochs>,
}

/// The highest epoch of a transaction coordinator that has ended each producer's transactions here.
/// It is not replicated, and covers the most recent producers.
#[derive(Default)]
struct CoordinatorEpochs {
    recent: BTreeMap<i64, i32>,
    older: BTreeMap<i64, i32>,
}

impl CoordinatorEpochs {
    /// Notes the epoch of a marker. Returns `false` if its coordinator has been replaced.
    fn admit(&mut self, marker: &Marker) -> bool {
        let id = marker.producer_id;
        let known = self.recent.get(&id).or_else(|| self.older.get(&id));
        if known.is_some_and(|known| *known > marker.coordinator_epoch) {
            return false;
        }
        if self.recent.len() >= FENCED_PRODUCERS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(id, marker.coordinator_epoch);
        true
    }
}

struct Confirmation {
    group: String,
    producer_id: i64,
    /// Another leader may have ended the transaction since.
    term: Option<u64>,
    /// The transaction has ended.
    is_revoked: AtomicBool,
}

impl Confirmations {
    fn register(&self, group: &str, producer_id: i64, term: Option<u64>) -> Arc<Confirmation> {
        let confirmation = Arc::new(Confirmation {
            group: group.to_owned(),
            producer_id,
            term,
            is_revoked: AtomicBool::new(false),
        });
        let mut commits = self.commits.lock().unpoisoned();
        commits.retain(|commit| commit.strong_count() > 0);
        commits.push(Arc::downgrade(&confirmation));
        confirmation
    }

    fn revoke(&self, group: &str, producer_id: i64) {
        let commits = self.commits.lock().unpoisoned();
        for commit in commits.iter().filter_map(Weak::upgrade) {
            if commit.group == group && commit.producer_id == producer_id {
                commit.is_revoked.store(true, Ordering::Relaxed);
            }
        }
    }
}

impl Coordinator {
    /// Stores offsets that a group commits in a transaction. `confirmed` asks the transaction's coordinator whether
    /// the group takes part in it, and returns the transaction's revision.
    pub async fn commit_in_transaction(
        &self,
        identity: &Identity,
        mut pending: CommitPendingOffsets,
        confirmed: impl Future<Output = Result<Option<u64>, ResponseError>>,
    ) -> Result<(), ResponseError> {
        let commit = &mut pending.commit;
        let (group, generation) = (&commit.group.clone(), commit.generation);
        commit.generation = self.check_committer(
            group,
            identity,
            generation,
            true,
            &commit.topics,
            |classic| classic.check_transactional_commit(identity, generation),
        )?;
        if commit.topics.is_empty() {
            return Ok(());
        }
        let bytes_max = self.limits.coordinator_bytes_max;
        if !self.state().has_room_for_pending(commit, bytes_max) {
            return Err(self.refuse_full(group, ResponseError::InvalidCommitOffsetSize));
        }
        let term = self.group.ready_term();
        let confirmation = self
            .confirmations
            .register(group, pending.producer_id, term);
        pending.revision = confirmed.await?;
        let command = GroupCommand::CommitPendingOffsets(pending);
        let holds = |_: &mut CoordinatorEpochs| {
            let holds = !confirmation.is_revoked.load(Ordering::Relaxed)
                && confirmation.term == self.group.ready_term();
            // The client repeats its request, and hears from the transaction's coordinator how it ended.
            holds
                .then_some(())
                .ok_or(ResponseError::CoordinatorLoadInProgress)
        };
        match self.propose_in_order(command, holds).await? {
            Outcome::StaleGeneration => Err(self.late_commit(group)),
            _ => Ok(()),
        }
    }

    /// Ends a producer's transaction in a group: its offsets become the group's committed ones, or are dropped. Can
    /// be repeated. Refuses the marker of an earlier transaction or of a former transaction coordinator.
    pub async fn end_offsets(
        &self,
        group: &str,
        marker: Marker,
        revision: Option<u64>,
    ) -> Result<(), ResponseError> {
        drop(self.serving()?);
        self.confirmations.revoke(group, marker.producer_id);
        let end = GroupCommand::EndPendingOffsets(EndPendingOffsets {
            group: group.to_owned(),
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            revision,
            committed: marker.committed,
        });
        let is_current = |epochs: &mut CoordinatorEpochs| {
            ((revision.is_some() || epochs.admit(&marker)).then_some(()))
                .ok_or(ResponseError::TransactionCoordinatorFenced)
        };
        match self.propose_in_order(end, is_current).await? {
            Outcome::StaleRecord => Err(ResponseError::InvalidProducerEpoch),
            _ => Ok(()),
        }
    }

    /// Proposes a command about a transaction if `check` passes. No other such command is submitted in between.
    async fn propose_in_order(
        &self,
        command: GroupCommand,
        check: impl FnOnce(&mut CoordinatorEpochs) -> Result<(), ResponseError>,
    ) -> Result<Outcome, ResponseError> {
        let proposed = async {
            let mut submitting = self.confirmations.submitting.lock().await;
            check(&mut submitting)?;
            let submitted = self.group.submit(command).await;
            drop(submitting);
            let proposed = match submitted {
                Ok(submitted) => submitted.await,
                Err(error) => Err(error),
            };
            proposed
                .map(|proposed| proposed.reply)
                .map_err(|error| self.refusal(&error))
        };
        tokio::time::timeout(STORE_TIMEOUT, proposed)
            .await
            .unwrap_or_else(|_| Err(self.refusal(&ProposeError::Unknown)))
    }
}
