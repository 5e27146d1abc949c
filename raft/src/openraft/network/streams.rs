//! [`Streams`]: the replication streams of one leader, so that they can be interrupted.
//!
//! A stream can wait indefinitely for its follower or for credit, and openraft never drops it.
//!
//! - openraft postpones a purge while any stream still needs the entries. A follower that is down
//!   or slower than the producers would therefore stop retention. An interrupted stream reports an
//!   error. openraft then purges, and sends a snapshot to that follower.
//! - openraft polls a stream that it has closed until the stream ends, and holds back purges and
//!   all later commands while that stream reads.

use std::collections::BTreeMap;
use std::sync::Mutex;

use drave_storage::Unpoisoned;
use futures_util::stream::{AbortHandle, AbortRegistration};

use crate::types::ReplicaId;

/// The newest stream to each follower.
#[derive(Default)]
pub(crate) struct Streams(Mutex<BTreeMap<ReplicaId, AbortHandle>>);

impl Streams {
    /// Registers a new stream to `follower`, and interrupts the previous one.
    pub(crate) fn register(&self, follower: ReplicaId) -> AbortRegistration {
        let (handle, registration) = AbortHandle::new_pair();
        let previous = self.0.lock().unpoisoned().insert(follower, handle);
        previous.inspect(AbortHandle::abort);
        registration
    }

    /// Interrupts the streams to all other replicas. If one is still needed, openraft reopens it.
    pub(crate) fn interrupt_unless(&self, is_follower: impl Fn(ReplicaId) -> bool) {
        let mut streams = self.0.lock().unpoisoned();
        let closed = streams.extract_if(.., |follower, _| !is_follower(*follower));
        closed.for_each(|(_, handle)| handle.abort());
    }

    pub(crate) fn interrupt(&self, follower: ReplicaId) {
        let handle = self.0.lock().unpoisoned().remove(&follower);
        handle.inspect(AbortHandle::abort);
    }
}
