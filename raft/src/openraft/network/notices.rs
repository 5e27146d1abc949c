//! Delays commit notices, so that the next append can replace them.
//!
//! A *commit notice* is an append without entries. openraft's leader sends one to every follower
//! after every commit, unless it is sending entries at that moment. Under load, the next entries
//! follow within milliseconds and carry the same commit index, and a notice costs both sides as
//! much as a small entry. A notice therefore waits briefly, and the next append on the stream
//! replaces it. Notices to a follower that serves reads do not wait.
//!
//! Only ordinary small commands get a wait above [`COMMIT_NOTICE_WAIT`]. A large entry could leave
//! the follower's tail cache before it is applied, and background jobs wait for other commands.
//!
//! Deadlines are rounded to ticks that all groups share, so that the remaining notices of a node
//! travel together.

use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::LogIdOptionExt;
use tokio::time::{Instant, sleep_until};

use crate::machine::state_machine::COMMAND_TAG_MIN;
use crate::openraft::entry::LogEntry;
use crate::replication::messages::Append;

/// [`crate::GroupSpec::commit_notice_wait`] of groups that only their leader serves: a commit notice
/// costs as much as a small entry, and under load the next entry carries the same commit index.
pub const COMMIT_NOTICE_WAIT: Duration = Duration::from_millis(200);
/// An append of this size is large.
const LARGE_APPEND_BYTES: usize = 64 << 10;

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

/// A deadline is rounded down to this fraction of the wait.
const TICKS_PER_WAIT: u32 = 4;

/// The last tick of the node's clock that is at most `wait` after `now`.
fn deadline(epoch: Instant, now: Instant, wait: Duration) -> Instant {
    let tick_ns = (wait / TICKS_PER_WAIT).as_nanos().max(1);
    let past_tick_ns = (now + wait - epoch).as_nanos() % tick_ns;
    now + wait - Duration::from_nanos(past_tick_ns as u64)
}

/// Tracks whether a follower lacks the commit of an entry that must not wait long for it.
#[derive(Default)]
struct Urgency {
    /// The index after the last append that was large, or had other entries than ordinary commands.
    urgent_end: u64,
    /// The index after the last entry whose commit was sent.
    committed_end: u64,
}

impl Urgency {
    fn note_sent(&mut self, append: &Append) {
        let entries = || append.entries.iter().map(LogEntry::stored);
        let is_urgent = entries().any(|entry| entry.tag != COMMAND_TAG_MIN)
            || entries().map(|entry| entry.weight()).sum::<usize>() >= LARGE_APPEND_BYTES;
        if let Some(last) = entries().next_back().filter(|_| is_urgent) {
            self.urgent_end = last.index + 1;
        }
        self.committed_end = append.leader_commit.next_index();
    }

    fn limit(&self, wait: Duration) -> Duration {
        if self.urgent_end > self.committed_end {
            wait.min(COMMIT_NOTICE_WAIT)
        } else {
            wait
        }
    }
}

/// Forwards appends in order. An empty append is sent within `wait` or at the end of the stream,
/// unless the next append replaces it. This is safe because openraft's acknowledgements are
/// cumulative. `epoch` is the same for all streams of a node.
pub(crate) fn coalesced(
    appends: impl Stream<Item = Append> + Unpin + Send,
    epoch: Instant,
    wait: impl Fn() -> Duration + Send,
) -> impl Stream<Item = Append> + Send {
    let mut appends = appends.fuse();
    let mut held: Option<Append> = None;
    // An append that arrived during a notice's delay and cannot replace that notice.
    let mut next: Option<Append> = None;
    // Moving a timer to a later time takes no lock, unlike starting and cancelling one.
    let mut timer = Box::pin(sleep_until(epoch));
    let mut poll_next = move |context: &mut Context<'_>, urgency: &Urgency| {
        loop {
            let polled = match next.take() {
                Some(next) => Poll::Ready(Some(next)),
                None => appends.poll_next_unpin(context),
            };
            let append = match polled {
                Poll::Ready(Some(append)) => append,
                Poll::Ready(None) => return Poll::Ready(held.take()),
                Poll::Pending if held.is_none() => return Poll::Pending,
                Poll::Pending => return timer.as_mut().poll(context).map(|()| held.take()),
            };
            let earlier = held.take();
            if (earlier.as_ref()).is_some_and(|it| it.prev_log_id != append.prev_log_id) {
                next = Some(append);
                return Poll::Ready(earlier);
            }
            let wait = urgency.limit(wait());
            if !append.entries.is_empty() || wait.is_zero() {
                return Poll::Ready(Some(append));
            }
            if earlier.is_none() {
                timer.as_mut().reset(deadline(epoch, Instant::now(), wait));
            }
            held = Some(append);
        }
    };
    let mut urgency = Urgency::default();
    stream::poll_fn(move |context| {
        let append = ready!(poll_next(context, &urgency));
        Poll::Ready(append.inspect(|it| urgency.note_sent(it)))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use drave_storage::Entry;
    use futures_util::FutureExt;
    use tokio::sync::mpsc;

    use super::*;
    use crate::openraft::entry::{LogEntry, entry_id};
    use crate::replication::messages::RaftVote;
    use crate::types::ReplicaId;
    use crate::{COMMAND_TAG_MIN, COMMIT_NOTICE_WAIT};

    const WAIT: Duration = Duration::from_millis(200);

    /// An append of `entries` after the entry at `previous`, with the commit index `commit`.
    fn append(previous: u64, entries: u64, commit: u64) -> Append {
        append_of((COMMAND_TAG_MIN, 0), previous, entries, commit)
    }

    fn append_of((tag, bytes): (u8, usize), previous: u64, entries: u64, commit: u64) -> Append {
        let entry = |index| {
            LogEntry::from(Entry {
                index,
                term: 1,
                tag,
                stamp: 0,
                checksum: 0,
                payload: Bytes::from(vec![0; bytes]),
            })
        };
        Append {
            vote: RaftVote::new_committed(1, ReplicaId::default()),
            prev_log_id: Some(entry_id(1, previous)),
            entries: (previous + 1..=previous + entries).map(entry).collect(),
            leader_commit: Some(entry_id(1, commit)),
        }
    }

    /// Summarises an append as its previous index, entry count and commit index.
    fn shape(append: &Append) -> (u64, usize, u64) {
        let index =
            |id: &Option<crate::openraft::entry::EntryId>| id.as_ref().map_or(0, |id| id.index);
        (
            index(&append.prev_log_id),
            append.entries.len(),
            index(&append.leader_commit),
        )
    }

    #[tokio::test]
    async fn the_next_append_replaces_a_commit_notice() {
        let appends = [
            append(4, 1, 3),
            append(5, 0, 4),
            append(5, 0, 5),
            append(5, 2, 5),
            append(7, 0, 6),
        ];
        let passed: Vec<_> =
            coalesced(futures_util::stream::iter(appends), Instant::now(), || WAIT)
                .map(|append| shape(&append))
                .collect()
                .await;
        assert_eq!(passed, [(4, 1, 3), (5, 2, 5), (7, 0, 6)]);
    }

    #[tokio::test]
    async fn a_commit_notice_is_sent_after_its_delay_if_no_append_follows() {
        let (sender, receiver) = mpsc::channel(8);
        let appends = futures_util::stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|append| (append, receiver))
        });
        let mut passed = std::pin::pin!(coalesced(Box::pin(appends), Instant::now(), || WAIT));
        let began = Instant::now();
        sender.send(append(5, 0, 5)).await.unwrap();
        assert_eq!(passed.next().await.map(|a| shape(&a)), Some((5, 0, 5)));
        assert!(began.elapsed() >= WAIT - WAIT / TICKS_PER_WAIT);
        sender.send(append(5, 1, 5)).await.unwrap();
        let next = passed.next().now_or_never().expect("entries never wait");
        assert_eq!(next.map(|a| shape(&a)), Some((5, 1, 5)));
    }

    #[tokio::test]
    async fn an_append_with_a_different_previous_entry_does_not_replace_a_commit_notice() {
        let appends = [append(5, 0, 5), append(3, 1, 5)];
        let passed: Vec<_> =
            coalesced(futures_util::stream::iter(appends), Instant::now(), || WAIT)
                .map(|append| shape(&append))
                .collect()
                .await;
        assert_eq!(passed, [(5, 0, 5), (3, 1, 5)]);
    }

    #[tokio::test]
    async fn only_the_commit_of_small_ordinary_commands_waits_long() {
        let (small, large) = ((COMMAND_TAG_MIN, 1_000), (COMMAND_TAG_MIN, 64 << 10));
        let other = (COMMAND_TAG_MIN + 1, 0);
        // The second append carries the commit of the first one only if its commit index is 5.
        for (first, commit, second, is_late) in [
            (small, 4, small, true),
            (small, 5, large, false),
            (small, 5, other, false),
            (large, 4, small, false),
            (large, 5, small, true),
        ] {
            let entries = [append_of(first, 4, 1, 4), append_of(second, 5, 1, commit)];
            let appends = stream::iter(entries.into_iter().chain([append(6, 0, 6)]));
            let hour = || Duration::from_secs(3_600);
            let passed = coalesced(appends.chain(stream::pending()), Instant::now(), hour);
            let patience = COMMIT_NOTICE_WAIT * if is_late { 2 } else { 100 };
            let sent = tokio::time::timeout(patience, passed.take(3).count()).await;
            assert_eq!(sent.is_err(), is_late, "{first:?} {commit} {second:?}");
        }
    }

    #[test]
    fn commit_notices_in_the_same_tick_share_a_deadline() {
        let epoch = Instant::now();
        let due = |ms| deadline(epoch, epoch + Duration::from_millis(ms), WAIT) - epoch;
        assert_eq!(
            [49, 50, 99, 100].map(|ms| due(ms).as_millis()),
            [200, 250, 250, 300]
        );
    }

    #[tokio::test]
    async fn every_commit_notice_is_sent_if_the_delay_is_zero() {
        let appends = [append(5, 0, 4), append(5, 0, 5)];
        let passed = coalesced(futures_util::stream::iter(appends), Instant::now(), || {
            Duration::ZERO
        });
        assert_eq!(passed.count().await, 2);
    }
}
