//! Transactional offset commits, and their completion when the transaction ends.
//!
//! Offsets are stored only after the transaction coordinator has verified that the group is part of
//! the open transaction. Otherwise no marker would ever complete them, and the group's consumers
//! would wait indefinitely.
//!
//! The transaction can end while the verification is in flight. A commit is therefore registered
//! before the verification, the end of the transaction revokes it, and a revoked commit is not
//! stored. The member can be fenced during the verification too, so it is checked afterwards.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use drave_base::planted_bugs::CHECK_COMMITTER_EARLY;
use drave_protocol::marker::Marker;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;

use super::Coordinator;
use crate::command::{CommitOffsets, CommitPendingOffsets, EndPendingOffsets, GroupCommand};
use crate::limits::FENCED_PRODUCERS_MAX;
use crate::machine::Outcome;
use crate::membership::{Committer, Identity};

/// Commits whose transactions are being verified.
#[derive(Default)]
pub(super) struct Confirmations {
    commits: Mutex<Vec<Weak<Confirmation>>>,
    epochs: Mutex<CoordinatorEpochs>,
}

/// For each recent producer, the highest transaction coordinator epoch seen in its markers. Not
/// replicated.
#[derive(Default)]
struct CoordinatorEpochs {
    recent: BTreeMap<i64, i32>,
    older: BTreeMap<i64, i32>,
}

impl CoordinatorEpochs {
    /// Records a marker's coordinator epoch. Returns `false` if that coordinator has been replaced.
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
    /// The term at registration. In a later term, another leader may have ended the transaction.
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
    /// Stores a transactional offset commit. `confirmed` verifies with the transaction coordinator
    /// that the group is a participant, and returns the transaction's revision.
    pub async fn commit_in_transaction(
        &self,
        identity: &Identity,
        supports_epochs: bool,
        mut pending: CommitPendingOffsets,
        confirmed: impl Future<Output = Result<u64, ResponseError>>,
    ) -> Result<(), ResponseError> {
        let commit = &mut pending.commit;
        let group = &commit.group.clone();
        let epoch = std::mem::replace(&mut commit.generation, CommitOffsets::CHECKED);
        let committer = Committer {
            identity,
            epoch,
            is_transactional: true,
            supports_epochs,
        };
        if commit.topics.is_empty() {
            return self.lock(group)?.check_commit(committer, &[]);
        }
        if CHECK_COMMITTER_EARLY.is_planted() {
            self.lock(group)?.check_commit(committer, &commit.topics)?;
        }
        self.check_voters()?;
        let term = self.serving()?.number;
        let bytes_max = self.limits.coordinator_bytes_max;
        if !self.state().can_store_pending(commit, bytes_max) {
            return Err(self.refuse_full(group, ResponseError::InvalidCommitOffsetSize));
        }
        let confirmation = self
            .confirmations
            .register(group, pending.producer_id, term);
        pending.revision = Some(confirmed.await?);
        let write = {
            let mut locked = self.lock(group)?;
            if confirmation.is_revoked.load(Ordering::Relaxed)
                || confirmation.term != locked.term.number
            {
                // The client retries, and the transaction coordinator then reports the outcome.
                return Err(ResponseError::CoordinatorLoadInProgress);
            }
            if !CHECK_COMMITTER_EARLY.is_planted() {
                locked.check_commit(committer, &pending.commit.topics)?;
            }
            locked.write(GroupCommand::CommitPendingOffsets(pending))
        };
        self.outcome(write).await.map(drop)
    }

    /// Commits or drops a producer's pending offsets in a group. Idempotent. Refuses the marker of
    /// an earlier transaction or of a former transaction coordinator.
    pub async fn end_offsets(
        &self,
        group: &str,
        marker: Marker,
        revision: Option<u64>,
    ) -> Result<(), ResponseError> {
        let end = GroupCommand::EndPendingOffsets(EndPendingOffsets {
            group: group.to_owned(),
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            revision,
            committed: marker.committed,
        });
        let write = {
            let mut term = self.serving()?;
            // An operator's marker has the highest revision, and must not fence a coordinator.
            let is_current = revision == Some(u64::MAX)
                || self.confirmations.epochs.lock().unpoisoned().admit(&marker);
            if !is_current && revision.is_none() {
                return Err(ResponseError::TransactionCoordinatorFenced);
            }
            self.confirmations.revoke(group, marker.producer_id);
            self.enqueue(&mut term, end)
        };
        match self.outcome(write).await? {
            Outcome::StaleRecord => Err(ResponseError::InvalidProducerEpoch),
            _ => Ok(()),
        }
    }
}
