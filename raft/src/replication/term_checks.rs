//! Confirms a leader's term with a majority, without using a Raft instance on either side.
//!
//! The leader sends an append that names no entry and no commit index. A follower accepts it only
//! while it has not voted in a later term. The responses of a majority therefore prove that no
//! other leader had been elected when the check began. No disk is involved, and no replica is woken
//! or kept from being parked.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::codec;
use crate::replica::inner::ReplicaInner;
use crate::replication::messages::{self, Append, AppendReply, RaftVote};
use crate::types::{Leadership, ReplicaId};

/// The append with which `own` checks its term.
pub(super) fn term_check(own: Leadership) -> Append {
    Append {
        vote: RaftVote::new_committed(own.term, own.leader),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

impl ReplicaInner {
    /// Sends an append outside of openraft. Returns `None` without a response.
    pub(crate) async fn notify(
        &self,
        follower: ReplicaId,
        append: Append,
        timeout: Duration,
    ) -> Option<AppendReply> {
        let message = messages::encode_append(self.id.0, follower, append);
        let response = self.transport.request(follower.broker, message, timeout);
        codec::decode_message(&response.await.ok()?.header).ok()
    }

    /// Returns whether a majority accepts this replica as the leader of `term`.
    pub(crate) async fn check_term(&self, term: u64, timeout: Duration) -> bool {
        let sets = self.raft.voter_sets();
        let check = |follower: ReplicaId| async move {
            let append = term_check(Leadership {
                term,
                leader: self.replica,
            });
            (follower, self.notify(follower, append, timeout).await)
        };
        let mut followers = BTreeSet::from_iter(sets.iter().flatten().copied());
        followers.remove(&self.replica);
        let mut replies = FuturesUnordered::from_iter(followers.into_iter().map(check));
        let mut accepted = BTreeSet::from([self.replica]);
        while (sets.iter()).any(|set| set.intersection(&accepted).count() <= set.len() / 2) {
            match replies.next().await {
                Some((follower, Some(AppendReply::Stored(_)))) => drop(accepted.insert(follower)),
                Some((_, Some(AppendReply::Conflict(_)) | None)) => {}
                Some((_, Some(AppendReply::HigherVote(_)))) | None => return false,
            }
        }
        // This replica counts only if it has not voted for a successor itself.
        let own = RaftVote::new_committed(term, self.replica);
        self.network.log.has_vote(&own) && self.raft.voter_sets() == sets
    }

    /// Whether `append` is a term check that this follower accepts.
    pub(crate) fn accepts_term_check(&self, append: &Append) -> bool {
        let is_check = append.entries.is_empty()
            && append.prev_log_id.is_none()
            && append.leader_commit.is_none();
        is_check && self.network.log.has_vote(&append.vote)
    }
}
