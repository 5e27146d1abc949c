//! Loads the entries that follow a sequential read into the page cache, while the reader verifies
//! and sends its result. The loads run on their own thread, under the same limits as all device
//! reads. The thread also frees unused slabs.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use drave_primitives::Unpoisoned;

use crate::fatal::AbortOnPanic;
use crate::group_id::GroupId;
use crate::index::Index;
use crate::index::entries::{Collected, ReadEnd};
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::journal::Segments;
use crate::limits::{DISK_DEPTH_BYTES_MAX, DISK_DEPTH_BYTES_MIN};

/// Requests beyond this number are dropped.
const REQUESTS_MAX: usize = 128;
/// Read-ahead applies only to a log that was read within the last N reads, which bounds the
/// prefetched bytes. A reader of more than N logs would return to each log too late: the prefetched
/// pages may be evicted by then.
const RECENT_READS: usize = 16;
/// One request loads at most this many pieces.
const PIECES_MAX: usize = 256;
/// A request loads this many times the bytes of its read.
const READS_AHEAD: usize = 2;
/// The thread looks for unused slabs at this interval.
const IDLE_CHECK: Duration = Duration::from_secs(15);

struct Request {
    group: GroupId,
    indexes: Range<u64>,
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
    /// The logs of the last reads, the newest first.
    recent: VecDeque<GroupId>,
    is_closed: bool,
}

/// The queue of the read-ahead thread.
#[derive(Default)]
pub(crate) struct ReadAhead {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl ReadAhead {
    /// Requests the start of `indexes`, after a read of `read_bytes`. Ignores small reads.
    pub(crate) fn request(&self, group: GroupId, indexes: Range<u64>, read_bytes: usize) {
        if indexes.is_empty() || read_bytes < DISK_DEPTH_BYTES_MIN {
            return;
        }
        let mut queue = self.queue.lock().unpoisoned();
        let is_recent = queue.recent.contains(&group);
        queue.recent.truncate(RECENT_READS - 1);
        queue.recent.push_front(group);
        if is_recent && queue.requests.len() < REQUESTS_MAX {
            queue.requests.push_back(Request {
                group,
                indexes,
                bytes: READS_AHEAD * read_bytes.min(DISK_DEPTH_BYTES_MAX),
            });
            drop(queue);
            self.changed.notify_one();
        }
    }

    /// Makes the thread exit.
    pub(crate) fn close(&self) {
        self.queue.lock().unpoisoned().is_closed = true;
        self.changed.notify_one();
    }

    fn next(&self, segments: &Segments) -> Option<Request> {
        let is_idle = |queue: &mut Queue| queue.requests.is_empty() && !queue.is_closed;
        loop {
            let queue = self.queue.lock().unpoisoned();
            let (mut queue, _) =
                (self.changed.wait_timeout_while(queue, IDLE_CHECK, is_idle)).unpoisoned();
            if queue.is_closed {
                return None;
            }
            if let Some(request) = queue.requests.pop_front() {
                return Some(request);
            }
            drop(queue);
            segments.shrink_slabs();
        }
    }
}

pub(crate) fn run(read_ahead: &ReadAhead, index: &Index) {
    let _guard = AbortOnPanic;
    while let Some(request) = read_ahead.next(&index.segments) {
        let (reader, out) = (
            Reader::new(index),
            Collected::with_end(request.bytes, ReadEnd::Pack),
        );
        // The read that follows reports any error.
        if let Ok(listing) = reader.list(request.group, request.indexes, &out, PIECES_MAX) {
            (reader.segments).load(listing.pieces.iter().filter_map(Piece::place));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_was_read_recently_is_read_ahead() {
        let requests = |logs: usize| {
            let read_ahead = ReadAhead::default();
            for log in (0..logs).chain(0..logs) {
                read_ahead.request(GroupId(log as u64), 0..1, DISK_DEPTH_BYTES_MIN);
            }
            read_ahead.queue.lock().unpoisoned().requests.len()
        };
        assert_eq!(requests(1), 1);
        assert_eq!(requests(RECENT_READS), RECENT_READS);
        assert_eq!(requests(RECENT_READS + 1), 0);
    }
}
