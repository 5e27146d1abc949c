//! [`OpenTransactions`]: the transaction that a producer's pending offsets in a group belong to.
//!
//! A transaction is identified by its producer epoch and the revision of its record in the
//! transaction coordinator. Pending offsets carry the revision at which they were verified. A
//! transaction marker carries the revision at which the outcome was decided. A marker ends the open
//! transaction only if the marker's (epoch, revision) is greater. Any other marker belongs to an
//! earlier transaction.
//!
//! Owned by the coordinator's state machine. Commands have no revision below feature level 11.

use bytes::Bytes;
use drave_base::planted_bugs;
use drave_raft::{FormatError, codec};

use crate::command::{CommitPendingOffsets, EndPendingOffsets};
use crate::part_key;
use crate::tracked_map::TrackedMap;
use crate::transactions::Producer;

/// Tag of the keys of these checkpoint parts. Persisted.
pub(crate) const PART_TAG: u8 = 8;
const PART_VERSION: u8 = 1;

/// Identifies a transaction: its producer epoch and revision.
pub(crate) type Name = (i16, u64);

/// The open transaction of each producer and group, indexed by [`key`].
pub(crate) type OpenTransactions = TrackedMap<Name>;

fn key(producer_id: i64, group: &str) -> String {
    format!("{producer_id}:{group}")
}

impl OpenTransactions {
    /// Records a commit's transaction, even if the commit is refused: a marker still follows.
    pub(crate) fn begin(&mut self, pending: &CommitPendingOffsets) {
        if let Some(revision) = pending.revision {
            let name = self.get_or_default(key(pending.producer_id, &pending.commit.group));
            *name = (pending.producer_epoch, revision).max(*name);
        }
    }

    /// Removes the marker's transaction. Returns `false` if a later transaction is open.
    pub(crate) fn end(&mut self, marker: &EndPendingOffsets) -> bool {
        let key = key(marker.producer_id, &marker.group);
        let Some(&open) = self.get(&key) else {
            return true;
        };
        let revision =
            (marker.revision).filter(|_| !planted_bugs::LATE_OFFSET_MARKERS.is_planted());
        let ends = (marker.producer_epoch, revision.unwrap_or(u64::MAX)) > open;
        if ends {
            self.remove(&key);
        }
        ends
    }

    /// Iterates over the group, producer and revision of each transaction.
    pub(crate) fn list(&self) -> impl Iterator<Item = (String, Producer, u64)> {
        self.iter().filter_map(|(key, &(epoch, revision))| {
            let (id, group) = key.split_once(':')?;
            let id = id.parse().ok()?;
            Some((group.to_owned(), Producer { id, epoch }, revision))
        })
    }

    /// Encodes a checkpoint part: key and value, `None` if the transaction has ended.
    pub(crate) fn encode_part(&self, key: &str) -> (Bytes, Option<Bytes>) {
        let value = self.get(key).map(|name| codec::encode(PART_VERSION, name));
        (part_key::encode(PART_TAG, key), value)
    }
}

pub(crate) fn decode_part(key: &[u8], value: &[u8]) -> Result<(String, Name), FormatError> {
    Ok((
        part_key::decode(PART_TAG, key)?,
        codec::decode(PART_VERSION, value)?,
    ))
}
