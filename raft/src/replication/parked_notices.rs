//! The commit notices of a parked leader, which it sends without a Raft instance.
//!
//! A notice is an append without entries. A follower accepts it only while it has seen no higher
//! term, so the responses of a majority also confirm the leadership for a read barrier.

use std::time::Duration;

use drave_storage::GroupId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::codec;
use crate::replica::openraft_group::OpenraftGroup;
use crate::replication::messages::{self, AppendReply};
use crate::transport::Transport;
use crate::types::ReplicaId;

/// Sends the notices of one replica.
pub(crate) struct ParkedNotices<'a> {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) raft: &'a OpenraftGroup,
    pub(crate) transport: &'a Transport,
}

impl ParkedNotices<'_> {
    /// Sends a notice. Returns `None` without a response, or if the replica is not a parked leader.
    pub(crate) async fn send(&self, follower: ReplicaId, timeout: Duration) -> Option<AppendReply> {
        let notice = self.raft.instance.parked_notice()?;
        let message = messages::encode_append(self.group.0, follower, notice);
        let response = self.transport.request(follower.broker, message, timeout);
        codec::decode_message(&response.await.ok()?.header).ok()
    }

    /// Returns whether the replica is a parked leader of `term`, and a majority accepts its notice.
    /// A parked leader has applied its whole log.
    pub(crate) async fn confirm(&self, term: u64, timeout: Duration) -> bool {
        let leads = || {
            let notice = self.raft.instance.parked_notice();
            notice.is_some_and(|notice| notice.vote.leader_id.term == term)
        };
        if !leads() {
            return false;
        }
        let sets = self.raft.voter_sets();
        let [voters] = &sets[..] else { return false };
        let followers = voters.iter().filter(|voter| **voter != self.replica);
        let mut replies = FuturesUnordered::from_iter(followers.map(|it| self.send(*it, timeout)));
        let mut accepted = usize::from(voters.contains(&self.replica));
        while accepted <= voters.len() / 2 {
            match replies.next().await {
                Some(Some(AppendReply::Stored(_))) => accepted += 1,
                Some(Some(AppendReply::Conflict(_)) | None) => {}
                Some(Some(AppendReply::HigherVote(_))) | None => return false,
            }
        }
        // The replica may have been woken meanwhile, with other voters or in another term.
        leads() && self.raft.voter_sets() == sets
    }
}
