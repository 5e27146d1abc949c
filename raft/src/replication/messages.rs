//! Messages between the replicas of a group. Headers are encoded with bincode, and payloads are
//! sent unchanged.
//!
//! These messages are part of the peer protocol, whose version the transport checks in the
//! handshake. The order of fields and variants is part of the format.

use bytes::{Bytes, BytesMut};
use drave_storage::Entry;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::codec::{self, FormatError, decode_message, encode_message};
use crate::openraft::config::Types;
use crate::openraft::entry::{EntryId, LogEntry, TAG_MEMBERSHIP, decode_membership, entry_id};
use crate::openraft::{AppendEntriesRequest, VoteOf};
use crate::transport::{Message, TransportError};
use crate::types::ReplicaId;

/// Kinds of messages. Messages with a kind below 16 are small, and overtake bulk messages in the
/// transport.
pub(crate) mod kind {
    /// Requests a pre-vote.
    pub(crate) const PRE_VOTE: u8 = 1;
    /// Requests a vote.
    pub(crate) const VOTE: u8 = 2;
    /// Transfers leadership to the receiver.
    pub(crate) const TRANSFER: u8 = 3;
    /// Announces leaderships of a process.
    pub(crate) const LEADERSHIPS: u8 = 4;
    /// Calls a service of the node.
    pub(crate) const CALL: u8 = 5;
    /// Appends entries. Without entries it confirms leadership or the commit index.
    pub(crate) const APPEND: u8 = 16;
    /// Installs a checkpoint instead of purged entries.
    pub(crate) const SNAPSHOT: u8 = 17;
    /// Requests entries that are corrupt on the sender's disk.
    pub(crate) const ENTRIES: u8 = 18;
    /// Carries one piece of a large snapshot.
    pub(crate) const SNAPSHOT_PIECE: u8 = 19;
}

/// Highest term and index that are accepted from a peer or from disk, so that increments cannot
/// overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Deserialises a term or an index.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        number @ 0..=NUMBER_MAX => Ok(number),
        number => Err(D::Error::custom(format_args!(
            "{number} is neither a term nor an index"
        ))),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteRecord {
    #[serde(deserialize_with = "number")]
    pub(crate) term: u64,
    pub(crate) replica: ReplicaId,
    pub(crate) committed: bool,
}

/// openraft's vote.
pub(crate) type RaftVote = VoteOf<Types>;

impl From<&RaftVote> for VoteRecord {
    fn from(vote: &RaftVote) -> Self {
        VoteRecord {
            term: vote.leader_id.term,
            replica: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<VoteRecord> for RaftVote {
    fn from(record: VoteRecord) -> Self {
        if record.committed {
            RaftVote::new_committed(record.term, record.replica)
        } else {
            RaftVote::new(record.term, record.replica)
        }
    }
}

/// Persisted form of a vote: a version, then the record.
pub(crate) fn encode_vote(vote: &RaftVote) -> Bytes {
    codec::encode(VOTE_VERSION, &VoteRecord::from(vote))
}

/// Decodes the output of [`encode_vote`].
pub(crate) fn decode_vote(bytes: &[u8]) -> Result<RaftVote, FormatError> {
    let record: VoteRecord = codec::decode(VOTE_VERSION, bytes)?;
    Ok(record.into())
}

const VOTE_VERSION: u8 = 1;

/// Term and index of an entry, as sent and persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdRecord {
    #[serde(deserialize_with = "number")]
    term: u64,
    #[serde(deserialize_with = "number")]
    index: u64,
}

pub(crate) fn id_record(id: &EntryId) -> IdRecord {
    IdRecord {
        term: id.committed_leader_id().term,
        index: id.index(),
    }
}

pub(crate) fn id_from(record: IdRecord) -> EntryId {
    entry_id(record.term, record.index)
}

#[derive(Debug, Serialize, Deserialize)]
struct EntryHead {
    #[serde(deserialize_with = "number")]
    index: u64,
    #[serde(deserialize_with = "number")]
    term: u64,
    tag: u8,
    stamp: i64,
    checksum: u32,
    payload_bytes: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct AppendHeader {
    /// The `directory` of the target replica. After a reassignment or a disk replacement, the
    /// broker has a different replica.
    to: u128,
    vote: VoteRecord,
    previous: Option<IdRecord>,
    commit: Option<IdRecord>,
    entries: Vec<EntryHead>,
}

/// Splits entries into their heads and their payloads, which are not copied.
fn split_entries<'a>(
    entries: impl ExactSizeIterator<Item = &'a Entry>,
) -> (Vec<EntryHead>, Vec<Bytes>) {
    let mut heads = Vec::with_capacity(entries.len());
    let mut payload = Vec::with_capacity(entries.len());
    for entry in entries {
        heads.push(EntryHead {
            index: entry.index,
            term: entry.term,
            tag: entry.tag,
            stamp: entry.stamp,
            checksum: entry.checksum,
            payload_bytes: entry.payload.len() as u32,
        });
        if !entry.payload.is_empty() {
            payload.push(entry.payload.clone());
        }
    }
    (heads, payload)
}

/// Why a peer's entries were not received.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntriesError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("entry {index} of term {term} does not follow the previous entry")]
    OutOfOrder { index: u64, term: u64 },
    #[error("entry {0} is truncated")]
    Truncated(u64),
    #[error("entry {0} arrived with a wrong checksum")]
    Checksum(u64),
}

/// Reassembles entries from their heads and payloads. Checks that they are contiguous from
/// `before`, that the payloads match their checksums, and that membership changes can be decoded.
fn join_entries(
    heads: Vec<EntryHead>,
    payload: &[Bytes],
    mut before: Option<IdRecord>,
) -> Result<Vec<Entry>, EntriesError> {
    let mut rest = concat_payload(payload);
    let mut entries = Vec::with_capacity(heads.len().min(4_096));
    for head in heads {
        let (index_next, term_min) = before.map_or((0, 0), |id| (id.index + 1, id.term));
        if head.index != index_next || head.term < term_min {
            return Err(EntriesError::OutOfOrder {
                index: head.index,
                term: head.term,
            });
        }
        before = Some(IdRecord {
            term: head.term,
            index: head.index,
        });
        let length = head.payload_bytes as usize;
        if length > rest.len() {
            return Err(EntriesError::Truncated(head.index));
        }
        let payload = rest.split_to(length);
        if crc_fast::crc32_iscsi(&payload) != head.checksum {
            return Err(EntriesError::Checksum(head.index));
        }
        if head.tag == TAG_MEMBERSHIP {
            decode_membership(&payload)?;
        }
        entries.push(Entry {
            index: head.index,
            term: head.term,
            tag: head.tag,
            stamp: head.stamp,
            checksum: head.checksum,
            payload,
        });
    }
    Ok(entries)
}

/// openraft's append request.
pub(crate) type Append = AppendEntriesRequest<Types>;

/// Removes the commit index if it is from a later term than the append. The follower would
/// otherwise apply entries of the old term that the leader has since replaced.
pub(crate) fn drop_foreign_commit(append: &mut Append) {
    let term = append.vote.leader_id.term;
    (append.leader_commit).take_if(|commit| commit.committed_leader_id().term > term);
}

/// Encodes an append without copying the payloads.
pub(crate) fn encode_append(group: u64, to: ReplicaId, append: Append) -> Message {
    let (entries, payload) = split_entries(append.entries.iter().map(LogEntry::stored));
    let header = AppendHeader {
        to: to.directory,
        vote: VoteRecord::from(&append.vote),
        previous: append.prev_log_id.as_ref().map(id_record),
        commit: append.leader_commit.as_ref().map(id_record),
        entries,
    };
    Message {
        kind: kind::APPEND,
        group,
        header: encode_message(&header),
        payload,
    }
}

/// Decodes an append, and returns it with the target replica's `directory`. Each payload is a slice
/// of the message. The entries have passed the checks of [`join_entries`].
pub(crate) fn decode_append(message: &Message) -> Result<(u128, Append), EntriesError> {
    let header: AppendHeader = decode_message(&message.header)?;
    let entries = join_entries(header.entries, &message.payload, header.previous)?;
    let append = Append {
        vote: header.vote.into(),
        prev_log_id: header.previous.map(id_from),
        entries: entries.into_iter().map(LogEntry::from).collect(),
        leader_commit: header.commit.map(id_from),
    };
    Ok((header.to, append))
}

const ENTRIES_VERSION: u8 = 1;

/// Requests the entries in `from..to`. The response may contain fewer entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EntriesHeader {
    version: u8,
    #[serde(deserialize_with = "number")]
    pub(crate) from: u64,
    #[serde(deserialize_with = "number")]
    pub(crate) to: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct EntriesReply {
    version: u8,
    entries: Vec<EntryHead>,
}

pub(crate) fn encode_entries_request(group: u64, from: u64, to: u64) -> Message {
    let header = EntriesHeader {
        version: ENTRIES_VERSION,
        from,
        to,
    };
    Message {
        kind: kind::ENTRIES,
        group,
        header: encode_message(&header),
        payload: Vec::new(),
    }
}

pub(crate) fn decode_entries_request(message: &Message) -> Result<EntriesHeader, FormatError> {
    let header: EntriesHeader = decode_message(&message.header)?;
    match header.version {
        ENTRIES_VERSION => Ok(header),
        version => Err(FormatError::Version(version)),
    }
}

/// Encodes entries for a repair without copying the payloads.
pub(crate) fn encode_entries(group: u64, entries: &[Entry]) -> Message {
    let (entries, payload) = split_entries(entries.iter());
    let header = EntriesReply {
        version: ENTRIES_VERSION,
        entries,
    };
    Message {
        kind: kind::ENTRIES,
        group,
        header: encode_message(&header),
        payload,
    }
}

/// Decodes entries for a repair. They must be intact and contiguous, starting at `from`.
pub(crate) fn decode_entries(message: &Message, from: u64) -> Result<Vec<Entry>, EntriesError> {
    let reply: EntriesReply = decode_message(&message.header)?;
    if reply.version != ENTRIES_VERSION {
        return Err(FormatError::Version(reply.version).into());
    }
    let before = from.checked_sub(1).map(|index| IdRecord { term: 0, index });
    join_entries(reply.entries, &message.payload, before)
}

/// Returns the payload as one slice. A received payload needs no copy.
pub(crate) fn concat_payload(payload: &[Bytes]) -> Bytes {
    match payload {
        [] => Bytes::new(),
        [one] => one.clone(),
        many => {
            let mut joined = BytesMut::with_capacity(many.iter().map(Bytes::len).sum());
            for part in many {
                joined.extend_from_slice(part);
            }
            joined.freeze()
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// The log matches up to this entry, and the entries are stored.
    Stored(Option<IdRecord>),
    /// The entry that precedes the appended entries does not match.
    Conflict(IdRecord),
    /// The follower knows a newer leader or candidate.
    HigherVote(VoteRecord),
}

/// The result of a leader's term check; see `crate::openraft::network::term_checks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TermCheck {
    Confirmed,
    /// A replica has voted in a later term, or the voters have changed.
    Superseded,
    /// Too few replicas have responded.
    NoMajority,
}

/// Request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteHeader {
    pub(crate) to: u128,
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<IdRecord>,
    pub(crate) transfer: bool,
}

/// Response to a request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    pub(crate) vote: VoteRecord,
    pub(crate) granted: bool,
    pub(crate) last: Option<IdRecord>,
}

/// Transfer of leadership to a follower.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferHeader {
    pub(crate) from: VoteRecord,
    pub(crate) to: ReplicaId,
    pub(crate) last: Option<IdRecord>,
}

/// Checkpoint for a replica that lacks purged entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) to: u128,
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<IdRecord>,
    pub(crate) membership_at: Option<IdRecord>,
    pub(crate) membership: Vec<u8>,
}

/// The groups that a process leads, with their terms. A process sends its own list, and peers
/// forward the list to brokers that cannot reach that process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leaderships {
    pub(crate) leader: ReplicaId,
    pub(crate) incarnation: u64,
    pub(crate) groups: Vec<(u64, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica() -> ReplicaId {
        ReplicaId {
            broker: 2,
            directory: 7,
        }
    }

    #[test]
    fn the_encoding_of_a_vote_record_is_fixed() {
        let vote = RaftVote::new_committed(300, replica());
        let bytes = encode_vote(&vote);
        assert_eq!(bytes.as_ref(), [1, 251, 44, 1, 2, 7, 1]);
        assert_eq!(decode_vote(&bytes), Ok(vote));
    }

    #[test]
    fn the_encoding_of_a_leadership_list_is_fixed() {
        let leads = Leaderships {
            leader: replica(),
            incarnation: 5,
            groups: vec![(9, 1), (10, 300)],
        };
        let bytes = encode_message(&leads);
        assert_eq!(bytes.as_ref(), [2, 7, 5, 2, 9, 1, 10, 251, 44, 1]);
        assert_eq!(decode_message(&bytes), Ok(leads));
    }

    fn entry(index: u64, payload: &'static [u8]) -> Entry {
        Entry {
            index,
            term: 3,
            tag: 16,
            stamp: 9,
            checksum: crc_fast::crc32_iscsi(payload),
            payload: Bytes::from_static(payload),
        }
    }

    #[test]
    fn an_append_round_trips() {
        let append = Append {
            vote: RaftVote::new_committed(3, replica()),
            prev_log_id: Some(entry_id(2, 4)),
            entries: vec![
                LogEntry::from(entry(5, b"records")),
                LogEntry::from(entry(6, b"records")),
            ],
            leader_commit: None,
        };
        let message = encode_append(9, replica(), append);
        let (to, decoded) = decode_append(&message).expect("our own message");
        assert_eq!(to, 7);
        assert_eq!(decoded.prev_log_id, Some(entry_id(2, 4)));
        let stored: Vec<_> = decoded
            .entries
            .into_iter()
            .map(LogEntry::into_stored)
            .collect();
        assert_eq!(stored[1].index, 6);
        assert_eq!(stored[0].payload.as_ref(), b"records");
    }

    #[test]
    fn repair_entries_round_trip() {
        let wanted = encode_entries_request(9, 5, 300);
        assert_eq!(wanted.header.as_ref(), [1, 5, 251, 44, 1]);
        let header = decode_entries_request(&wanted).expect("our own request");
        assert_eq!((header.from, header.to), (5, 300));

        let entries = [entry(5, b"five"), entry(6, b""), entry(7, b"seven")];
        let mut message = encode_entries(9, &entries);
        assert_eq!(message.header[..2], [1, 3]);
        assert_eq!(decode_entries(&message, 5), Ok(entries.to_vec()));
        assert!(matches!(
            decode_entries(&message, 4),
            Err(EntriesError::OutOfOrder { index: 5, .. })
        ));
        message.payload[0] = Bytes::from_static(b"fi7e");
        assert_eq!(decode_entries(&message, 5), Err(EntriesError::Checksum(5)));
        assert_eq!(decode_entries(&encode_entries(9, &[]), 0), Ok(Vec::new()));
    }

    #[test]
    fn a_flipped_byte_in_a_payload_is_refused() {
        let entry = Entry {
            term: 1,
            ..entry(0, b"records")
        };
        let append = Append {
            vote: RaftVote::new_committed(1, replica()),
            prev_log_id: None,
            entries: vec![LogEntry::from(entry)],
            leader_commit: None,
        };
        let mut message = encode_append(9, replica(), append);
        message.payload = vec![Bytes::from_static(b"recoRds")];
        assert!(decode_append(&message).is_err());
    }
}
