//! Records in each log the id of the replica that owns it.
//!
//! After a restart, stale metadata may name a replica that has left this node, while the local log
//! already belongs to that replica's successor. The former replica must not be opened on this log.
//! A partial log can end with a membership from the former replica's time, in which that replica
//! may be the only voter.

use bytes::Bytes;
use drave_storage::{SharedLog, Write};

use crate::codec;
use crate::log::error::LogError;
use crate::types::ReplicaId;

/// Key of the owner's replica id, in the key space shared with the state machine. Persisted.
const KEY: &[u8] = b"raft/replica";
const VERSION: u8 = 1;

/// The owner of a group's log on this node, determined before a replica is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredLog {
    /// There is no log.
    Empty,
    /// The log belongs to this replica.
    Own,
    /// The log belongs to an earlier or later replica on this node.
    Foreign,
}

/// Determines the owner of the log. Blocks.
pub(crate) fn find(log: &SharedLog, replica: ReplicaId) -> Result<StoredLog, LogError> {
    Ok(match log.state().last {
        None => StoredLog::Empty,
        Some(_) if is_owned_by(log, replica)? => StoredLog::Own,
        Some(_) => StoredLog::Foreign,
    })
}

/// A log without an owner record belongs to the group's original replica on this node.
fn is_owned_by(log: &SharedLog, replica: ReplicaId) -> Result<bool, LogError> {
    let noted = log.get(KEY)?;
    let noted = noted.map(|bytes| codec::decode::<ReplicaId>(VERSION, &bytes));
    Ok(match noted.transpose()? {
        Some(noted) => noted == replica,
        None => !replica.has_arrived(),
    })
}

/// Records this replica as the owner of the log. Blocks.
pub(crate) fn record(log: &SharedLog, replica: ReplicaId) -> Result<(), LogError> {
    if !is_owned_by(log, replica)? {
        let noted = codec::encode(VERSION, &replica);
        let pair = (Bytes::from_static(KEY), Some(noted));
        // The store writes this record before any entry that the replica receives.
        log.submit(Write::Keys(vec![pair]), None);
    }
    Ok(())
}
