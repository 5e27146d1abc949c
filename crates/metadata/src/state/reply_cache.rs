//! [`ReplyCache`]: the replies to the newest client requests, so that each is applied once.
//!
//! A broker retries a request whose response is lost, and a stalled connection can deliver the
//! first attempt much later. Applying either copy again would undo the changes made in between.
//!
//! The cache is bounded. A request that is older than its oldest entry is refused, because the
//! request may have been applied and evicted.

use imbl::Vector;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state::command::{Refusal, Reply, RequestId};

// Both limits affect the replicated state, so changing them needs a new feature level.
/// The oldest replies are evicted while the total number of outcomes exceeds this.
const OUTCOMES_KEPT: usize = 4_096;
/// Minimum number of replies to keep, regardless of their number of outcomes.
const REPLIES_KEPT: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct CachedReply {
    request: Uuid,
    index: u64,
    reply: Reply,
}

/// The replies to recent requests. Part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(crate) struct ReplyCache {
    /// The cached replies, oldest first.
    replies: Vector<CachedReply>,
    outcomes: usize,
    /// Log index of the newest reply that was dropped.
    forgotten_index: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored(u64, Vec<CachedReply>);

impl From<ReplyCache> for Stored {
    fn from(cache: ReplyCache) -> Stored {
        Stored(cache.forgotten_index, cache.replies.into_iter().collect())
    }
}

impl From<Stored> for ReplyCache {
    fn from(Stored(forgotten_index, replies): Stored) -> ReplyCache {
        ReplyCache {
            outcomes: replies.iter().map(|it| it.reply.outcomes()).sum(),
            replies: replies.into(),
            forgotten_index,
        }
    }
}

/// The reply to a request that may have been applied before.
pub(crate) fn unknown_outcome() -> Reply {
    let message = "the controller cannot tell the outcome of an earlier attempt of the request";
    Reply::Refused(Refusal::new(ResponseError::RequestTimedOut, message))
}

impl ReplyCache {
    /// Returns the cached reply, a refusal if it may have been evicted, or `None` if `request` is
    /// new.
    pub(crate) fn reply(&self, request: RequestId) -> Option<Reply> {
        let newest_first = self.replies.iter().rev();
        let mut since_sent = newest_first.take_while(|it| it.index > request.sent_after);
        match since_sent.find(|it| it.request == request.id) {
            Some(cached) => Some(cached.reply.clone()),
            None => (request.sent_after < self.forgotten_index).then(unknown_outcome),
        }
    }

    pub(crate) fn add(&mut self, request: RequestId, index: u64, reply: Reply) {
        self.outcomes += reply.outcomes();
        let request = request.id;
        self.replies.push_back(CachedReply {
            request,
            index,
            reply,
        });
        while self.outcomes > OUTCOMES_KEPT
            && self.replies.len() > REPLIES_KEPT
            && let Some(oldest) = self.replies.pop_front()
        {
            self.outcomes -= oldest.reply.outcomes();
            self.forgotten_index = oldest.index;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: u64, sent_after: u64) -> RequestId {
        let id = Uuid::from_u128(id.into());
        RequestId { id, sent_after }
    }

    #[test]
    fn a_request_whose_reply_may_have_been_evicted_is_refused() {
        let mut cache = ReplyCache::default();
        for index in 1..=OUTCOMES_KEPT as u64 + 1 {
            assert_eq!(cache.reply(request(index, index - 1)), None);
            cache.add(request(index, index - 1), index, Reply::Done);
        }
        assert_eq!(cache.reply(request(1, 0)), Some(unknown_outcome()));
        assert_eq!(cache.reply(request(2, 0)), Some(Reply::Done));
        assert_eq!(cache.reply(request(2, 1)), Some(Reply::Done));
        assert_eq!(cache.reply(request(0, 1)), None);
        assert_eq!(ReplyCache::from(Stored::from(cache.clone())), cache);
    }
}
