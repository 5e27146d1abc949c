//! Delays commit notices, so that the next append can replace them.
//!
//! A *commit notice* is an append without entries. openraft's leader sends one to every follower
//! after every commit, unless it is sending entries at that moment. Under load, the next entries
//! follow within milliseconds and carry the same commit index, and a notice costs both sides as
//! much as a small entry. A notice therefore waits briefly, and the next append on the stream
//! replaces it. Notices to a follower that serves reads do not wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::replication::messages::Append;

/// The brokers whose replicas of a group serve reads, as one bit per broker id modulo 64. A
/// collision only costs additional notices.
#[derive(Default)]
pub(crate) struct ServingFollowers(AtomicU64);

impl ServingFollowers {
    fn bit(broker: u32) -> u64 {
        1 << (broker % u64::BITS)
    }

    pub(crate) fn set(&self, brokers: impl Iterator<Item = u32>) {
        let bits = brokers.fold(0, |bits, broker| bits | Self::bit(broker));
        self.0.store(bits, Ordering::Relaxed);
    }

    pub(crate) fn contains(&self, broker: u32) -> bool {
        self.0.load(Ordering::Relaxed) & Self::bit(broker) != 0
    }
}

/// A stream of appends that can be read one ahead.
struct Coalescer<S> {
    appends: S,
    /// Arrived while a notice was held back that it does not replace.
    next: Option<Append>,
    ended: bool,
}

impl<S: Stream<Item = Append> + Unpin> Coalescer<S> {
    async fn next(&mut self) -> Option<Append> {
        if let Some(next) = self.next.take() {
            return Some(next);
        }
        if self.ended {
            return None;
        }
        let next = self.appends.next().await;
        self.ended = next.is_none();
        next
    }
}

/// Passes appends on in order. One without entries is sent after `wait` or at the end of the
/// stream, unless the next one replaces it. openraft does not count replies: an acknowledgement
/// covers everything that was sent before.
pub(crate) fn coalesced<S>(
    appends: S,
    wait: impl Fn() -> Duration + Copy + Send,
) -> impl Stream<Item = Append> + Send
where
    S: Stream<Item = Append> + Unpin + Send,
{
    let coalescer = Coalescer {
        appends,
        next: None,
        ended: false,
    };
    futures_util::stream::unfold(coalescer, move |mut coalescer| async move {
        let mut append = coalescer.next().await?;
        let wait = wait();
        let until = Instant::now() + wait;
        while append.entries.is_empty() && !wait.is_zero() {
            match timeout_at(until, coalescer.next()).await {
                Ok(Some(next)) if next.prev_log_id == append.prev_log_id => append = next,
                Ok(next) => {
                    coalescer.next = next;
                    break;
                }
                Err(_) => break,
            }
        }
        Some((append, coalescer))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use drave_storage::Entry;
    use futures_util::FutureExt;
    use tokio::sync::mpsc;

    use super::*;
    use crate::log::entry::{LogEntry, entry_id};
    use crate::replication::messages::RaftVote;
    use crate::types::ReplicaId;

    const WAIT: Duration = Duration::from_millis(200);

    /// An append after the entry at `previous` with `entries`, that knows of the commit at `commit`.
    fn append(previous: u64, entries: u64, commit: u64) -> Append {
        let entry = |index| {
            LogEntry::from(Entry {
                index,
                term: 1,
                tag: 16,
                stamp: 0,
                checksum: 0,
                payload: Bytes::new(),
            })
        };
        Append {
            vote: RaftVote::new_committed(1, ReplicaId::default()),
            prev_log_id: Some(entry_id(1, previous)),
            entries: (previous + 1..=previous + entries).map(entry).collect(),
            leader_commit: Some(entry_id(1, commit)),
        }
    }

    /// What passes: previous index, entries, commit.
    fn shape(append: &Append) -> (u64, usize, u64) {
        let index = |id: &Option<crate::log::entry::EntryId>| id.as_ref().map_or(0, |id| id.index);
        (
            index(&append.prev_log_id),
            append.entries.len(),
            index(&append.leader_commit),
        )
    }

    #[tokio::test]
    async fn the_next_entries_take_the_place_of_a_notice() {
        let appends = [
            append(4, 1, 3),
            append(5, 0, 4),
            append(5, 0, 5),
            append(5, 2, 5),
            append(7, 0, 6),
        ];
        let passed: Vec<_> = coalesced(futures_util::stream::iter(appends), || WAIT)
            .map(|append| shape(&append))
            .collect()
            .await;
        assert_eq!(passed, [(4, 1, 3), (5, 2, 5), (7, 0, 6)]);
    }

    #[tokio::test]
    async fn a_notice_that_nothing_follows_is_sent_after_the_wait() {
        let (sender, receiver) = mpsc::channel(8);
        let appends = futures_util::stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|append| (append, receiver))
        });
        let mut passed = std::pin::pin!(coalesced(Box::pin(appends), || WAIT));
        let began = Instant::now();
        sender.send(append(5, 0, 5)).await.unwrap();
        assert_eq!(passed.next().await.map(|a| shape(&a)), Some((5, 0, 5)));
        assert!(began.elapsed() >= WAIT);
        sender.send(append(5, 1, 5)).await.unwrap();
        let next = passed.next().now_or_never().expect("entries never wait");
        assert_eq!(next.map(|a| shape(&a)), Some((5, 1, 5)));
    }

    #[tokio::test]
    async fn what_does_not_follow_the_same_entry_replaces_nothing() {
        let appends = [append(5, 0, 5), append(3, 1, 5)];
        let passed: Vec<_> = coalesced(futures_util::stream::iter(appends), || WAIT)
            .map(|append| shape(&append))
            .collect()
            .await;
        assert_eq!(passed, [(5, 0, 5), (3, 1, 5)]);
    }

    #[tokio::test]
    async fn without_a_wait_every_notice_passes() {
        let appends = [append(5, 0, 4), append(5, 0, 5)];
        let passed = coalesced(futures_util::stream::iter(appends), || Duration::ZERO);
        assert_eq!(passed.count().await, 2);
    }
}
