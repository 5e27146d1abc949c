//! The storage and wire format of a checkpoint: the group's membership and the state of its state
//! machine.
//!
//! The state is stored either in the checkpoint record or in parts, in the group's own key space
//! ([`crate::StateMachine::take_parts`]). Parts are written atomically with their record, so they
//! hold the state of the newest checkpoint only. An older record then still provides its last entry
//! and the membership. Other replicas always receive the whole state.

use bytes::Bytes;
use drave_storage::{Checkpoint, GroupState, SharedLog};
use serde::{Deserialize, Serialize, Serializer};

use crate::codec::{self, FormatError};
use crate::log::error::LogError;
use crate::machine::state_machine::{AnyMachine, Parts};
use crate::openraft::config::Types;
use crate::openraft::entry::{decode_membership, encode_membership, entry_id};
use crate::openraft::{SnapshotMeta, SnapshotOf, StoredMembershipOf};
use crate::replication::messages;

/// openraft's type of a membership and its log id.
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
/// openraft's type of a group's snapshot.
pub(crate) type GroupSnapshot = SnapshotOf<Types, Bytes>;

/// Version of a record that contains the state.
const WHOLE: u8 = 1;
/// Version of a record whose state is stored in parts.
const IN_PARTS: u8 = 2;

/// Prefix of the keys of parts. Persisted.
const PART: &[u8] = b"raft/part/";
/// Sorts after the keys of all parts.
const PARTS_END: &[u8] = b"raft/part0";

#[derive(Serialize, Deserialize)]
struct MembersRecord<'a> {
    at: Option<messages::IdRecord>,
    #[serde(borrow)]
    membership: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct WholeRecord<'a> {
    #[serde(borrow)]
    members: MembersRecord<'a>,
    #[serde(borrow, serialize_with = "as_bytes")]
    state: &'a [u8],
}

/// Serializes bytes in bulk. serde's default writes the same format, but element by element.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

pub(crate) struct Record<'a> {
    pub(crate) membership: StoredMembership,
    /// `None` if the state is stored in parts.
    pub(crate) state: Option<&'a [u8]>,
}

pub(crate) fn encode(membership: &StoredMembership, state: Option<&[u8]>) -> Bytes {
    let members = MembersRecord {
        at: membership.log_id().as_ref().map(messages::id_record),
        membership: &encode_membership(membership.membership()),
    };
    match state {
        Some(state) => codec::encode(WHOLE, &WholeRecord { members, state }),
        None => codec::encode(IN_PARTS, &members),
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Record<'_>, FormatError> {
    let (members, state) = match codec::version_of(bytes)? {
        IN_PARTS => (codec::decode(IN_PARTS, bytes)?, None),
        _ => {
            let record: WholeRecord<'_> = codec::decode(WHOLE, bytes)?;
            (record.members, Some(record.state))
        }
    };
    let MembersRecord { at, membership } = members;
    let membership = decode_membership(membership)?;
    Ok(Record {
        membership: StoredMembership::new(at.map(messages::id_from), membership),
        state,
    })
}

/// Converts the keys of parts to their keys in the store.
pub(crate) fn stored_parts(parts: Parts) -> Parts {
    let key = |key: Bytes| Bytes::from([PART, &key].concat());
    let parts = parts.into_iter();
    parts.map(|(part, value)| (key(part), value)).collect()
}

/// Reads the newest checkpoint of a group, if it has one. Blocks.
pub(crate) fn newest(log: &SharedLog, state: &GroupState) -> Result<Option<Checkpoint>, LogError> {
    let Some(&index) = state.checkpoints.last() else {
        return Ok(None);
    };
    let checkpoint = log.checkpoint(index)?;
    checkpoint
        .ok_or(LogError::MissingCheckpoint(index))
        .map(Some)
}

/// Restores a machine from the newest checkpoint of its group. Returns the membership, and whether
/// the state was stored in parts. Blocks.
pub(crate) fn restore(
    log: &SharedLog,
    newest: &Checkpoint,
    machine: &mut dyn AnyMachine,
) -> Result<(StoredMembership, bool), LogError> {
    let record = decode(&newest.bytes)?;
    if let Some(state) = record.state {
        machine.restore(newest.index, state)?;
        return Ok((record.membership, false));
    }
    let parts = log.scan(PART, PARTS_END, usize::MAX)?.into_iter();
    let parts = parts.map(|(key, value)| (key.slice(PART.len()..), value));
    machine.restore_parts(newest.index, parts.collect())?;
    Ok((record.membership, true))
}

/// Converts a checkpoint to openraft's snapshot.
pub(crate) fn snapshot_of(checkpoint: Checkpoint) -> Result<GroupSnapshot, FormatError> {
    let last_membership = decode(&checkpoint.bytes)?.membership;
    Ok(GroupSnapshot {
        meta: SnapshotMeta {
            last_log_id: Some(entry_id(checkpoint.term, checkpoint.index)),
            last_membership,
        },
        snapshot: checkpoint.bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_stored_as_a_sequence_of_bytes() {
        let membership = StoredMembership::default();
        let state: Vec<u8> = (0..=255).collect();
        let members = encode_membership(membership.membership()).to_vec();
        let expected = codec::encode(WHOLE, &(None::<u8>, members, &state));
        assert_eq!(encode(&membership, Some(&state)), expected);
    }
}
