//! Transfers a snapshot in pieces. The frame size then does not limit the snapshot size, and
//! appends of other groups can be sent between the pieces.
//!
//! Pieces arrive in order. Each piece identifies its snapshot and carries the snapshot's total size
//! and checksum. The first piece starts a task that assembles the snapshot in memory, where the
//! state machine will hold the state anyway. The reply to the last piece carries the result of the
//! installation. A missing piece fails the transfer, and the leader restarts from the first piece.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::crc32c_append;
use drave_storage::{GroupId, Unpoisoned};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::warn;

use crate::codec;
use crate::limits::{SNAPSHOT_PIECE_BYTES, SNAPSHOT_PIECES_QUEUED_MAX};
use crate::replication::messages::{SnapshotHeader, concat_payload, kind};
use crate::transport::{Message, ReplySender};
use crate::types::ReplicaId;

/// A transfer is dropped, and its memory freed, if no piece arrives for this long. On the slowest
/// supported link a piece waits less than that behind the appends of other groups.
const PIECE_WAIT_MAX: Duration = Duration::from_secs(120);

/// Identifies the snapshot that a piece belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotIdentity {
    header: SnapshotHeader,
    bytes: u64,
    /// CRC-32C of all bytes.
    checksum: u32,
}

/// Header of a [`kind::SNAPSHOT_PIECE`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PieceHeader {
    whole: SnapshotIdentity,
    offset: u64,
}

/// Splits a snapshot into messages. The state is not copied.
pub(crate) fn split(group: GroupId, header: &SnapshotHeader, state: &Bytes) -> Vec<Message> {
    let whole = SnapshotIdentity {
        header: header.clone(),
        bytes: state.len() as u64,
        checksum: crc_fast::crc32_iscsi(state),
    };
    let message = |start: usize| Message {
        kind: kind::SNAPSHOT_PIECE,
        group: group.0,
        header: codec::encode_message(&PieceHeader {
            whole: whole.clone(),
            offset: start as u64,
        }),
        payload: vec![state.slice(start..state.len().min(start + SNAPSHOT_PIECE_BYTES))],
    };
    let starts = (0..state.len()).step_by(SNAPSHOT_PIECE_BYTES);
    starts.map(message).collect()
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PieceError {
    #[error("the piece at byte {0} does not continue the snapshot")]
    Unexpected(u64),
    #[error("the snapshot arrived with a wrong size or checksum")]
    Corrupt,
}

/// The pieces of one snapshot that have arrived.
struct Assembly {
    whole: SnapshotIdentity,
    /// The received bytes. The buffer is never preallocated from the announced size.
    state: Vec<u8>,
    checksum: u32,
}

impl Assembly {
    fn new(whole: SnapshotIdentity) -> Assembly {
        Assembly {
            whole,
            state: Vec::new(),
            checksum: 0,
        }
    }

    /// Appends a piece. Returns whether the snapshot is complete and verified.
    fn push(&mut self, piece: &PieceHeader, bytes: &[u8]) -> Result<bool, PieceError> {
        if piece.whole != self.whole || piece.offset != self.state.len() as u64 {
            return Err(PieceError::Unexpected(piece.offset));
        }
        self.state.extend_from_slice(bytes);
        self.checksum = crc32c_append(self.checksum, bytes);
        let received = self.state.len() as u64;
        if received < self.whole.bytes {
            return Ok(false);
        }
        if (received, self.checksum) != (self.whole.bytes, self.whole.checksum) {
            return Err(PieceError::Corrupt);
        }
        Ok(true)
    }
}

type Piece = (PieceHeader, Bytes, ReplySender);
/// A group and the sender of its snapshot.
type Source = (GroupId, ReplicaId);

/// The snapshots that are arriving at this node.
#[derive(Default)]
pub(crate) struct Transfers(Mutex<HashMap<Source, mpsc::Sender<Piece>>>);

impl Transfers {
    /// Passes a piece to its transfer, without blocking. A first piece replaces the transfer from
    /// the same source with a new transfer, which calls `install` with the complete snapshot.
    pub(crate) fn receive<F: Future<Output = ()> + Send + 'static>(
        &self,
        source: Source,
        message: &Message,
        reply: ReplySender,
        install: impl FnOnce((SnapshotHeader, Bytes), ReplySender) -> F + Send + 'static,
    ) {
        let Ok(piece) = codec::decode_message::<PieceHeader>(&message.header) else {
            return warn!(group = %source.0, from = %source.1, "malformed snapshot piece refused");
        };
        let mut transfers = self.0.lock().unpoisoned();
        if piece.offset == 0 {
            let (sender, pieces) = mpsc::channel(SNAPSHOT_PIECES_QUEUED_MAX);
            transfers.retain(|_, transfer| !transfer.is_closed());
            transfers.insert(source, sender);
            let assembly = Assembly::new(piece.whole.clone());
            tokio::spawn(async move {
                if let Some((snapshot, reply)) = collect(source, assembly, pieces).await {
                    install(snapshot, reply).await;
                }
            });
        }
        // A piece that no transfer accepts is dropped with its reply, which fails the leader's
        // request.
        if let Some(transfer) = transfers.get(&source) {
            drop(transfer.try_send((piece, concat_payload(&message.payload), reply)));
        }
    }
}

/// Acknowledges all pieces but the last. Returns the snapshot and the last piece's reply sender.
async fn collect(
    (group, from): Source,
    mut assembly: Assembly,
    mut pieces: mpsc::Receiver<Piece>,
) -> Option<((SnapshotHeader, Bytes), ReplySender)> {
    loop {
        let (piece, bytes, reply) = timeout(PIECE_WAIT_MAX, pieces.recv()).await.ok()??;
        match assembly.push(&piece, &bytes) {
            Ok(true) => return Some(((assembly.whole.header, assembly.state.into()), reply)),
            Ok(false) => reply.send(Message {
                kind: kind::SNAPSHOT_PIECE,
                ..Message::default()
            }),
            Err(error) => {
                warn!(%group, %from, %error, "snapshot refused, the leader will send it again");
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::messages::RaftVote;

    fn pieces_of(state: &Bytes) -> Vec<(PieceHeader, Bytes)> {
        let header = SnapshotHeader {
            to: 7,
            vote: (&RaftVote::new_committed(3, ReplicaId::default())).into(),
            last: None,
            membership_at: None,
            membership: Vec::new(),
        };
        let decode = |message: Message| {
            let header = codec::decode_message(&message.header).expect("our own header");
            (header, concat_payload(&message.payload))
        };
        let messages = split(GroupId(1), &header, state);
        messages.into_iter().map(decode).collect()
    }

    fn state(bytes: usize, seed: u8) -> Bytes {
        (0..bytes).map(|at| (at % 251) as u8 ^ seed).collect()
    }

    #[test]
    fn only_the_last_piece_completes_a_snapshot_of_any_size() {
        let two = 2 * SNAPSHOT_PIECE_BYTES;
        for (bytes, count) in [(two - 1, 2), (two, 2), (two + 1, 3)] {
            let state = state(bytes, 0);
            let pieces = pieces_of(&state);
            assert_eq!(pieces.len(), count);
            let mut assembly = Assembly::new(pieces[0].0.whole.clone());
            for (number, (piece, bytes)) in (1..).zip(&pieces) {
                assert_eq!(assembly.push(piece, bytes), Ok(number == count));
            }
            assert!(assembly.state == state);
        }
    }

    #[test]
    fn a_missing_foreign_or_corrupt_piece_fails_the_transfer() {
        let bytes = 2 * SNAPSHOT_PIECE_BYTES + 1;
        let (pieces, foreign) = (pieces_of(&state(bytes, 0)), pieces_of(&state(bytes, 1)));
        let mut assembly = Assembly::new(pieces[0].0.whole.clone());
        assert_eq!(assembly.push(&pieces[0].0, &pieces[0].1), Ok(false));
        for (piece, bytes) in [&pieces[0], &pieces[2], &foreign[1]] {
            let refused = Err(PieceError::Unexpected(piece.offset));
            assert_eq!(assembly.push(piece, bytes), refused);
        }
        assert_eq!(assembly.push(&pieces[1].0, &foreign[1].1), Ok(false));
        let last = assembly.push(&pieces[2].0, &pieces[2].1);
        assert_eq!(last, Err(PieceError::Corrupt));
    }
}
