//! [`Streams`]: the replication streams of one leader, so that a purge can interrupt them.
//!
//! openraft postpones a purge while any stream still needs the entries. A follower that is down or
//! slower than the producers would therefore stop retention. An interrupted stream reports an
//! error. openraft then purges, and sends a snapshot to that follower.

use std::collections::BTreeMap;
use std::sync::Mutex;

use drave_storage::Unpoisoned;
use futures_util::stream::{AbortHandle, AbortRegistration};

use crate::types::ReplicaId;

/// The newest stream to each follower.
#[derive(Default)]
pub(crate) struct Streams(Mutex<BTreeMap<ReplicaId, AbortHandle>>);

impl Streams {
    /// Registers a new stream to `follower`.
    pub(crate) fn register(&self, follower: ReplicaId) -> AbortRegistration {
        let (handle, registration) = AbortHandle::new_pair();
        self.0.lock().unpoisoned().insert(follower, handle);
        registration
    }

    /// Forgets the streams of an instance that has stopped. Their wakers refer to its tasks.
    pub(crate) fn clear(&self) {
        *self.0.lock().unpoisoned() = BTreeMap::new();
    }

    pub(crate) fn interrupt(&self, follower: ReplicaId) {
        let handle = self.0.lock().unpoisoned().remove(&follower);
        handle.inspect(AbortHandle::abort);
    }
}
