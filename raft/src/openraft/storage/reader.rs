//! Implements openraft's reads of a log. They come from the tail cache or the store, wait for the
//! repair of a corrupt entry, and respect a follower's flow control.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use drave_storage::StorageError;
use futures_util::Stream;
use openraft::{OptionalSend, RaftLogReader};

use super::LogStorage;
use crate::flow::gate::{Gate, Read};
use crate::limits::{APPEND_BYTES_MAX, APPLY_READ_BYTES_MAX};
use crate::openraft::config::Types;
use crate::openraft::entry::{EntryId, LogEntry, entry_id};
use crate::replication::messages::RaftVote;

impl LogStorage {
    /// Reads the entries in `from..to`, up to `bytes_max` but at least one entry.
    async fn try_read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> io::Result<Result<Vec<LogEntry>, StorageError>> {
        let read = if from >= to {
            Ok(Vec::new())
        } else if let Some(entries) = self.log.read_tail(from, to, bytes_max) {
            Ok(entries)
        } else {
            // Rare waits are boxed, because openraft copies this future for each read.
            Box::pin(self.read_stored(move |log| log.read(from, to, bytes_max))).await?
        };
        Ok(read.map(|entries| entries.into_iter().map(LogEntry::from).collect()))
    }

    /// Waits until a failed read may be retried.
    async fn recover(&self, error: StorageError) -> io::Result<()> {
        match error {
            StorageError::Corrupt { .. } => {
                self.repairs.wait_repaired(&error, &self.lifecycle).await
            }
            error if error.is_unreadable_table() => self.lifecycle.wait_to_reread(error).await,
            error => Err(io::Error::other(error)),
        }
    }

    /// Like [`LogStorage::try_read`], but waits until a corrupt entry is repaired.
    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        loop {
            match self.try_read(from, to, bytes_max).await? {
                Ok(entries) => return Ok(entries),
                Err(error) => Box::pin(self.recover(error)).await?,
            }
        }
    }

    /// Waits until the entry at `index` is committed while new entries are paused. The entry is
    /// then part of the backlog, for which the pause makes room.
    async fn committed_during_pause(&self, index: u64) {
        loop {
            self.flow.pausing.notified().await;
            if index < self.head().committed_end {
                return;
            }
        }
    }

    /// Like [`LogStorage::read`], but first waits at `gate` for the follower's flow control credit.
    async fn read_through(&self, gate: &Gate, from: u64, to: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            let read = {
                let head = self.head();
                Read {
                    log: &self.log,
                    from,
                    to,
                    is_committed: from < head.committed_end,
                    appended_bytes: head.appended_bytes,
                }
            };
            let is_new = !read.is_committed;
            let admitted = tokio::select! {
                biased;
                admitted = gate.admit(read) => admitted,
                () = self.committed_during_pause(from), if is_new => continue,
            };
            let read = self.try_read(from, to, admitted.bytes_max).await?;
            let bytes = read.iter().flatten().map(LogEntry::weight).sum();
            gate.charge(admitted, bytes, self.lag(from)).await;
            match read {
                Ok(entries) => return Ok(entries),
                Err(error) => Box::pin(self.recover(error)).await?,
            }
        }
    }
}

/// Converts a range to `from..to`, where `to` is at most `end`.
fn bounds(range: &impl RangeBounds<u64>, end: u64) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => end,
    };
    (from, to.min(end))
}

impl RaftLogReader<Types> for LogStorage {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut from, to, outline) = {
            let head = self.head();
            let end = head.last.map_or(0, |(index, _)| index + 1);
            let (from, to) = bounds(&range, end);
            (from, to, head.outline(from, to))
        };
        if let Some(outline) = outline {
            return Ok(outline);
        }
        let mut entries = Vec::new();
        while from < to {
            let more = self.read(from, to, APPLY_READ_BYTES_MAX).await?;
            let Some(last) = more.last() else { break };
            from = last.stored().index + 1;
            if entries.is_empty() {
                entries = more;
            } else {
                entries.extend(more);
            }
        }
        Ok(entries)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let end = self.head().last.map_or(0, |(index, _)| index + 1);
        let (from, to) = bounds(&range, end);
        let state = (&*self, from, to, Vec::new().into_iter());
        Box::pin(futures_util::stream::try_unfold(
            state,
            |(log, mut from, to, mut entries)| async move {
                if entries.len() == 0 {
                    let more = log.read(from, to, APPLY_READ_BYTES_MAX).await?;
                    if let Some(last) = more.last() {
                        from = last.stored().index + 1;
                    }
                    entries = more.into_iter();
                }
                Ok(entries
                    .next()
                    .map(|entry| (entry, (log, from, to, entries))))
            },
        ))
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.head().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        match Gate::current() {
            Some(gate) => self.read_through(&gate, start, end).await,
            None => self.read(start, end, APPEND_BYTES_MAX).await,
        }
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<EntryId>,
    ) -> io::Result<Vec<EntryId>> {
        // A term's last entry is the one before the next term starts.
        let (first, last) = (range.start().index(), range.end().index());
        let head = self.head();
        let next_unpurged = head.purged.map_or(0, |(purged, _)| purged + 1);
        let mut ids: Vec<EntryId> = head
            .term_history
            .terms()
            .windows(2)
            .filter(|pair| pair[1].1 > next_unpurged)
            .map(|pair| entry_id(pair[0].0, pair[1].1.saturating_sub(1)))
            .filter(|id| id.index() >= first && id.index() < last)
            .collect();
        ids.push(*range.end());
        Ok(ids)
    }
}
