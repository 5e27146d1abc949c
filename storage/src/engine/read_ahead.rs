//! Loads the entries that follow a sequential read into the page cache, while the reader sends
//! its result. The loads run on their own thread, under the same limits as all device reads.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Condvar, Mutex};

use crate::engine::shared::Shared;
use crate::fatal::AbortOnPanic;
use crate::group_id::GroupId;
use crate::index::entries::Collected;
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::limits::{DISK_DEPTH_BYTES_MAX, DISK_DEPTH_BYTES_MIN};
use crate::poison::Unpoisoned;

/// Requests beyond this number are dropped.
const REQUESTS_MAX: usize = 128;
/// One request loads at most this many pieces.
const PIECES_MAX: usize = 256;
/// A request loads this many times the bytes of its read.
const READS_AHEAD: usize = 2;

struct Request {
    group: GroupId,
    indexes: Range<u64>,
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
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
        if queue.requests.len() < REQUESTS_MAX {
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

    fn next(&self) -> Option<Request> {
        let is_idle = |queue: &mut Queue| queue.requests.is_empty() && !queue.is_closed;
        let queue = self.queue.lock().unpoisoned();
        let mut queue = self.changed.wait_while(queue, is_idle).unpoisoned();
        (!queue.is_closed).then(|| queue.requests.pop_front())?
    }
}

/// Body of the thread.
pub(crate) fn run(shared: &Shared) {
    let _guard = AbortOnPanic;
    while let Some(request) = shared.read_ahead.next() {
        let (reader, out) = (Reader::new(&shared.index), Collected::new(request.bytes));
        // The read that follows reports any error.
        if let Ok(listing) = reader.list(request.group, request.indexes, &out, PIECES_MAX) {
            (reader.segments).load(listing.pieces.iter().filter_map(Piece::place));
        }
    }
}
