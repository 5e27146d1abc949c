//! Fuzz tests: the decoders of this crate never panic on input from a peer or from disk.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use drave_corpus as corpus;
use drave_storage::Entry;
use proptest::prelude::*;

use crate::codec;
use crate::limits::FRAME_BYTES_MAX;
use crate::machine::checkpoint;
use crate::openraft::RaftEntry;
use crate::openraft::entry::{
    LogEntry, TAG_MEMBERSHIP, decode_membership, entry_id, membership_entry,
};
use crate::replication::messages::{self, Append, RaftVote, kind};
use crate::transport::frames::{Frame, FrameType, Heartbeat, check_length};
use crate::transport::handshake::{Hello, Identity, PROTOCOL_VERSION};
use crate::transport::reader::FrameReader;
use crate::transport::{Message, frames as transport};
use crate::types::{Levels, ReplicaId};

const REPLICA: ReplicaId = ReplicaId {
    broker: 1,
    directory: 7,
};

/// Decodes a frame as the receivers do, in either direction. A frame may be accepted or rejected,
/// but an accepted one must be safe to process.
fn check_frame(bytes: &[u8]) {
    let Ok(frame) = Frame::decode(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    assert_eq!(frame.wire_bytes(), bytes.len() + transport::LENGTH_BYTES);
    frame.as_heartbeat().ok();
    if let Ok((_, append)) = messages::decode_append(&frame.message) {
        let next = append.prev_log_id.map_or(0, |id| id.index() + 1);
        for (next, entry) in (next..).zip(&append.entries) {
            assert_eq!(entry.stored().index, next, "entries without a hole");
            assert_eq!(
                entry.get_membership().is_some(),
                entry.stored().tag == TAG_MEMBERSHIP
            );
        }
    }
    messages::decode_entries_request(&frame.message).ok();
    if let Ok(entries) = messages::decode_entries(&frame.message, 5) {
        for (index, entry) in (5..).zip(&entries) {
            assert_eq!(entry.index, index, "entries without a hole");
        }
    }
    check_headers(&frame.message.header);
}

fn check_headers(header: &[u8]) {
    if let Ok(header) = codec::decode_message::<messages::VoteHeader>(header) {
        assert!(header.vote.term.checked_add(1).is_some());
    }
    codec::decode_message::<messages::VoteReply>(header).ok();
    codec::decode_message::<messages::TransferHeader>(header).ok();
    codec::decode_message::<messages::AppendReply>(header).ok();
    codec::decode_message::<messages::VoteRecord>(header).ok();
    codec::decode_message::<messages::Leaderships>(header).ok();
    codec::decode_message::<bool>(header).ok();
    codec::decode_message::<crate::replication::snapshot_pieces::PieceHeader>(header).ok();
    if let Ok(header) = codec::decode_message::<messages::SnapshotHeader>(header) {
        decode_membership(&header.membership).ok();
    }
}

fn check_persisted(bytes: &[u8]) {
    messages::decode_vote(bytes).ok();
    decode_membership(bytes).ok();
    checkpoint::decode(bytes).ok();
}

/// Encodes a message as a frame, without the length prefix.
fn framed(frame_type: FrameType, message: Message) -> Vec<u8> {
    let frame = Frame {
        frame_type,
        id: 9,
        message,
    };
    let mut bytes = BytesMut::new();
    frame.put_head(&mut bytes);
    bytes.extend_from_slice(&frame.message.header);
    for piece in &frame.message.payload {
        bytes.extend_from_slice(piece);
    }
    bytes[transport::LENGTH_BYTES..].to_vec()
}

fn membership() -> Bytes {
    let entry = membership_entry(0, 0, [REPLICA].into());
    entry.expect("one voter").payload
}

fn append() -> Message {
    let entry = |index, tag, payload: Bytes| {
        LogEntry::from(Entry {
            index,
            term: 3,
            tag,
            stamp: 1_700_000_000_000,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload,
        })
    };
    let append = Append {
        vote: RaftVote::new_committed(3, REPLICA),
        prev_log_id: Some(entry_id(2, 4)),
        entries: vec![
            entry(5, 16, Bytes::from_static(b"records")),
            entry(6, TAG_MEMBERSHIP, membership()),
        ],
        leader_commit: Some(entry_id(2, 4)),
    };
    messages::encode_append(1024, REPLICA, append)
}

fn entries() -> [Entry; 2] {
    [5, 6].map(|index| {
        let payload = Bytes::from_static(b"records");
        Entry {
            index,
            term: 3,
            tag: 16,
            stamp: 1_700_000_000_000,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload,
        }
    })
}

/// One frame of every kind.
fn good_frames() -> Vec<Vec<u8>> {
    let vote = messages::VoteRecord::from(&RaftVote::new(3, REPLICA));
    let last = Some(messages::id_record(&entry_id(2, 4)));
    let request = |kind, header| Message {
        kind,
        group: 1024,
        header,
        payload: vec![Bytes::from_static(b"payload")],
    };
    let votes = messages::VoteHeader {
        to: 7,
        vote,
        last,
        transfer: true,
    };
    let transfer = messages::TransferHeader {
        from: vote,
        to: REPLICA,
        last,
    };
    let snapshot = messages::SnapshotHeader {
        to: 7,
        vote,
        last,
        membership_at: last,
        membership: membership().to_vec(),
    };
    let leads = messages::Leaderships {
        leader: ReplicaId::default(),
        incarnation: 5,
        groups: vec![(1024, 3), (1025, 4)],
    };
    let mut frames = vec![
        framed(FrameType::Request, append()),
        framed(
            FrameType::Request,
            request(kind::VOTE, codec::encode_message(&votes)),
        ),
        framed(
            FrameType::Request,
            request(kind::TRANSFER, codec::encode_message(&transfer)),
        ),
        framed(
            FrameType::Request,
            request(kind::SNAPSHOT, codec::encode_message(&snapshot)),
        ),
        framed(
            FrameType::Notify,
            request(kind::LEADERSHIPS, codec::encode_message(&leads)),
        ),
        framed(
            FrameType::Reply,
            request(
                kind::APPEND,
                codec::encode_message(&messages::AppendReply::Stored(last)),
            ),
        ),
        framed(
            FrameType::Request,
            messages::encode_entries_request(9, 5, 300),
        ),
        framed(FrameType::Reply, messages::encode_entries(9, &entries())),
    ];
    let heartbeat = Frame::heartbeat(&Heartbeat {
        report: Bytes::new(),
        incarnation: 5,
        sync_age_ms: 258,
        wall_clock_ms: 259,
        reaches: Arc::default(),
    });
    frames.push(framed(FrameType::Heartbeat, heartbeat.message));
    frames
}

/// A checkpoint: the version, the membership's log id, the membership and the state.
fn checkpoint() -> Vec<u8> {
    let at = Some(messages::id_record(&entry_id(2, 4)));
    codec::encode_message(&(1u8, at, membership().to_vec(), b"machine".to_vec())).to_vec()
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.build().expect("a runtime")
}

/// Reads frames until the input ends or is invalid.
async fn read_all(bytes: &[u8]) -> usize {
    let mut reader = FrameReader::new(bytes);
    let mut frames = 0;
    while let Ok(Some(_)) = reader.next(&|| ()).await {
        frames += 1;
    }
    frames
}

#[test]
fn frames_of_the_regression_corpus_are_rejected() {
    for (name, bytes) in corpus::known("peer_frame") {
        println!("{name}");
        check_frame(&bytes);
        let frame = Frame::decode(bytes.into()).expect("a frame");
        let refused = match frame.message.kind {
            kind::APPEND => messages::decode_append(&frame.message).is_err(),
            _ => codec::decode_message::<messages::VoteHeader>(&frame.message.header).is_err(),
        };
        assert!(refused, "{name} was accepted");
    }
}

#[test]
fn the_fuzz_seed_inputs_are_valid() {
    messages::decode_append(&append()).expect("our own append");
    let record = checkpoint::decode(&checkpoint()).map(|_| ());
    record.expect("our own checkpoint");
    let stream: Vec<u8> = good_frames()
        .iter()
        .flat_map(|frame| [&(frame.len() as u32).to_be_bytes()[..], frame].concat())
        .collect();
    let read = runtime().block_on(read_all(&stream));
    assert_eq!(read, good_frames().len());
}

#[test]
fn a_length_prefix_without_a_frame_stops_the_reader() {
    let largest = (FRAME_BYTES_MAX as u32).to_be_bytes();
    assert!(check_length(FRAME_BYTES_MAX).is_ok());
    // Each of 1,000 reads announces 64 MiB that never arrive, and must return at once.
    for _ in 0..1_000 {
        assert_eq!(runtime().block_on(read_all(&largest)), 0);
    }
    assert_eq!(runtime().block_on(read_all(&[0xff; 64])), 0);
}

#[test]
fn a_forged_element_count_allocates_no_memory() {
    // The 9 bytes claim that the sender leads 2^62 groups.
    let claim = [&[0xfd][..], &(1u64 << 62).to_le_bytes()].concat();
    for _ in 0..1_000 {
        assert!(codec::decode_message::<messages::Leaderships>(&claim).is_err());
        assert!(decode_membership(&[&[1][..], &claim].concat()).is_err());
        assert!(checkpoint::decode(&[&[1, 0][..], &claim].concat()).is_err());
    }
}

fn hello() -> Vec<u8> {
    let identity = Identity {
        replica: REPLICA,
        incarnation: 4,
    };
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster_id: Some(1),
        identity,
        subject: 2,
        address: "kafka-2.example:9093".parse().ok(),
        predecessors: vec![3],
        step_counts: vec![4],
        levels: Levels { min: 1, max: 2 },
        generation: crate::transport::handshake::HelloGeneration::Known(Default::default()),
    };
    hello.encode().to_vec()
}

#[test]
fn fuzzed_peer_frames_never_panic() {
    corpus::fuzz("frames of peers", &good_frames(), 20_000, check_frame);
}

#[test]
fn fuzzed_peer_hellos_never_panic() {
    let runtime = runtime();
    let read = |mut bytes: &[u8]| runtime.block_on(Hello::read(&mut bytes)).is_ok();
    assert!(read(&hello()));
    corpus::fuzz("hellos of peers", &[hello()], 20_000, |bytes| {
        read(bytes);
    });
}

proptest! {
    #![proptest_config(corpus::config(3_000))]

    #[test]
    fn random_bytes_never_panic(bytes in corpus::noise(200)) {
        check_frame(&bytes);
        check_headers(&bytes);
        check_persisted(&bytes);
        for kind in [kind::APPEND, kind::VOTE] {
            let message = Message { kind, group: 1, header: bytes.clone().into(), payload: Vec::new() };
            check_frame(&framed(FrameType::Request, message));
        }
    }

    #[test]
    fn mutated_messages_never_panic(edits in corpus::edits()) {
        for good in good_frames() {
            check_frame(&corpus::edited(&good, &edits));
        }
    }

    #[test]
    fn mutated_records_never_panic(edits in corpus::edits()) {
        let vote = messages::encode_vote(&RaftVote::new(3, REPLICA));
        for good in [&vote[..], &membership()[..], &checkpoint()[..]] {
            check_persisted(&corpus::edited(good, &edits));
        }
    }

    #[test]
    fn mutated_streams_and_hellos_never_panic(edits in corpus::edits()) {
        let stream: Vec<u8> = good_frames()
            .iter()
            .flat_map(|frame| [&(frame.len() as u32).to_be_bytes()[..], frame].concat())
            .collect();
        let hello = corpus::edited(&hello(), &edits);
        let runtime = runtime();
        runtime.block_on(read_all(&corpus::edited(&stream, &edits)));
        runtime.block_on(async { Hello::read(&mut &hello[..]).await.ok() });
    }
}
