//! [`Replay`]: the acknowledgements that a woken leader had when it was parked.
//!
//! A new openraft instance knows nothing about its followers, and accepts no write until a quorum
//! has responded. The network clients therefore replay each follower's last acknowledgement of this
//! term, without sending a request. A follower syncs an entry before acknowledging it, so the
//! acknowledgement remains valid while the leader is parked.
//!
//! A replayed heartbeat confirms no read barrier, because no barrier begins before the replay ends.

use std::sync::Mutex;

use drave_storage::Unpoisoned;

use crate::openraft::entry::EntryId;
use crate::types::ReplicaId;

/// Followers and the last entries that they have acknowledged. Empty unless the leader is waking.
#[derive(Default)]
pub(crate) struct Replay(Mutex<Vec<(ReplicaId, EntryId)>>);

impl Replay {
    pub(crate) fn set(&self, followers: Vec<(ReplicaId, EntryId)>) {
        *self.0.lock().unpoisoned() = followers;
    }

    /// The acknowledgement to repeat for `follower`.
    pub(crate) fn of(&self, follower: ReplicaId) -> Option<EntryId> {
        let followers = self.0.lock().unpoisoned();
        let found = followers.iter().find(|(it, _)| *it == follower);
        found.map(|(_, last)| *last)
    }
}
