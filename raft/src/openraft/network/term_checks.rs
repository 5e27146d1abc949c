//! Confirms a leader's term with a majority, without using a Raft instance on either side.
//!
//! The leader sends an append that names no entry and no commit index. A follower accepts it only
//! while it has not voted in a later term. The responses of a majority therefore prove that no
//! other leader had been elected when the check began. No disk is involved, and no replica is woken
//! or kept from being parked.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::codec;
use crate::replica::inner::ReplicaInner;
use crate::replication::messages::{self, Append, AppendReply, RaftVote, TermCheck};
use crate::types::{Leadership, ReplicaId};

/// A check first asks only as many followers as it needs. It asks the others after this time.
const ASK_ALL_AFTER: Duration = Duration::from_millis(250);
/// Round trips that differ by less than this count as equal.
const ROUND_TRIP_TOLERANCE: Duration = Duration::from_millis(2);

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

    /// Asks a follower whether it has this leader's log up to `index`. Neither replica is woken if
    /// the follower is parked at that index.
    pub(crate) async fn check_log(
        &self,
        follower: ReplicaId,
        index: u64,
        timeout: Duration,
    ) -> bool {
        let Some(outline) = self.network.log.leader_outline(self.replica) else {
            return false;
        };
        // A busy leader may have purged the entry. A later entry implies it.
        let Some(id) = outline.id_at(index.max(*outline.indexes.start())) else {
            return false;
        };
        let append = Append {
            vote: outline.vote,
            prev_log_id: Some(id),
            entries: Vec::new(),
            leader_commit: None,
        };
        let reply = self.notify(follower, append, timeout).await;
        matches!(reply, Some(AppendReply::Stored(_)))
    }

    /// Asks a majority whether it accepts this replica as the leader of `term`.
    pub(crate) async fn check_term(&self, term: u64, timeout: Duration) -> TermCheck {
        let (sets, began) = (self.raft.voter_sets(), Instant::now());
        let check = |follower: ReplicaId| async move {
            let append = term_check(Leadership {
                term,
                leader: self.replica,
            });
            let left = timeout.saturating_sub(began.elapsed());
            (follower, self.notify(follower, append, left).await)
        };
        let mut followers = BTreeSet::from_iter(sets.iter().flatten().copied());
        followers.remove(&self.replica);
        let (flow, mut spare) = (&self.network.flow, Vec::from_iter(followers));
        let near = flow.majority_round_trip(&self.network.voters.load()) + ROUND_TRIP_TOLERANCE;
        // The best followers come last. A starting broker first opens the groups that peers
        // request, so an equally near broker with a longer uptime is better.
        spare.sort_by_cached_key(|it| {
            let distance = Reverse(flow.peer(it.broker).round_trip().max(near));
            (
                flow.is_healthy(it.broker),
                distance,
                flow.uptime_of(it.broker),
            )
        });
        let first = spare.split_off(spare.len() / 2);
        let mut replies = FuturesUnordered::from_iter(first.into_iter().map(check));
        let ask_all_at = began + ASK_ALL_AFTER.min(timeout / 2);
        let mut accepted = BTreeSet::from([self.replica]);
        while (sets.iter()).any(|set| set.intersection(&accepted).count() <= set.len() / 2) {
            let reply = tokio::select! {
                biased;
                reply = replies.next() => reply,
                () = sleep_until(ask_all_at), if !spare.is_empty() => None,
            };
            match reply {
                Some((follower, Some(AppendReply::Stored(_)))) => drop(accepted.insert(follower)),
                Some((_, Some(AppendReply::HigherVote(_)))) => return TermCheck::Superseded,
                None if spare.is_empty() => return TermCheck::NoMajority,
                _ => replies.extend(spare.drain(..).map(check)),
            }
        }
        // This replica counts only if it has not voted for a successor itself.
        let own = RaftVote::new_committed(term, self.replica);
        if self.network.log.has_vote(&own) && self.raft.voter_sets() == sets {
            TermCheck::Confirmed
        } else {
            TermCheck::Superseded
        }
    }

    /// Whether `append` is a term check that this follower accepts.
    pub(crate) fn accepts_term_check(&self, append: &Append) -> bool {
        let is_check = append.entries.is_empty()
            && append.prev_log_id.is_none()
            && append.leader_commit.is_none();
        is_check && self.network.log.has_vote(&append.vote)
    }
}
