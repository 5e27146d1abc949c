//! The persisted tags and bytes of the commands.

use super::*;
use crate::assigned::partitions::Partitions;
use crate::assigned::stored::{ClassicMember, Member, Subscription};
use crate::assigned::topic_lists::TopicList;
use crate::streams::client::{Endpoint, StreamsClient};
use crate::streams::topology::{InternalTopic, Subtopology, Topology};
use crate::transactions::{Participants, Producer, TransactionState};

/// Checks a command's tag and bytes, and that they decode to the same command.
fn check(command: GroupCommand, tag: u8, golden: &[u8]) {
    let (encoded, payload) = command.clone().encode();
    assert_eq!((encoded, &payload[..]), (tag, golden));
    assert_eq!(GroupCommand::decode(tag, &payload), Ok(command));
}

/// Checks a command with a tag that only old logs contain.
fn check_decoding(command: GroupCommand, tag: u8, golden: &[u8]) {
    let payload = Bytes::copy_from_slice(golden);
    assert_eq!(GroupCommand::decode(tag, &payload), Ok(command));
}

#[test]
fn the_encoding_of_plain_and_transactional_commits_is_stable() {
    let commit = CommitOffsets {
        group: "g".into(),
        generation: 3,
        topics: vec![TopicCommit {
            id: Uuid::from_u128(0x0102),
            name: "t".into(),
            metadata_index: 300,
            partitions: vec![PartitionCommit {
                partition: 1,
                offset: 42,
                leader_epoch: -1,
                metadata: "m".into(),
            }],
        }],
    };
    let golden: &[u8] = &[
        1, 1, b'g', 6, 1, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 1, b't', 251, 44, 1,
        1, 2, 84, 1, 1, b'm',
    ];
    check(GroupCommand::CommitOffsets(commit.clone()), 16, golden);
    let options = CommitOptions {
        retention_ms: Some(5),
        keeps_existing: true,
        is_late: false,
    };
    check(
        GroupCommand::CommitWithOptions(commit.clone(), options),
        31,
        &[golden, &[1, 10, 1]].concat(),
    );
    let late = CommitOptions {
        is_late: true,
        ..CommitOptions::default()
    };
    check_decoding(
        GroupCommand::CommitWithOptions(commit.clone(), late),
        42,
        &[golden, &[0, 0]].concat(),
    );
    let pending = GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
        revision: None,
        producer_id: 300,
        producer_epoch: 2,
        commit,
    });
    let golden = [&[1, 251, 88, 2, 4], &golden[1..]].concat();
    check(pending, 23, &golden);
}

#[test]
fn the_encoding_of_a_transaction_end_is_stable() {
    let end = GroupCommand::EndPendingOffsets(EndPendingOffsets {
        revision: None,
        group: "g".into(),
        producer_id: 300,
        producer_epoch: 2,
        committed: true,
    });
    check(end, 24, &[1, 1, b'g', 251, 88, 2, 4, 1]);
}

#[test]
fn the_encoding_of_a_group_record_is_stable() {
    let command = GroupCommand::StoreGroup(StoreGroup {
        group: "g".into(),
        record: GroupRecord {
            revision: 1,
            generation: 2,
            protocol_type: "consumer".into(),
            protocol: Some("range".into()),
            leader: Some("a".into()),
            members: vec![MemberRecord {
                id: "a".into(),
                instance_id: None,
                client_id: "c".into(),
                client_host: "h".into(),
                session_timeout_ms: 10,
                rebalance_timeout_ms: 20,
                protocols: vec![("range".into(), Bytes::from_static(b"p"))],
                assignment: Bytes::from_static(b"x"),
            }],
        },
    });
    let golden =
        b"\x01\x01g\x01\x04\x08consumer\x01\x05range\x01\x01a\x01\x01a\x00\x01c\x01h\x14\x28\x01\x05range\x01p\x01x";
    check(command.clone(), 17, golden);
    let GroupCommand::StoreGroup(store) = command else {
        panic!("another command");
    };
    check(GroupCommand::ReplaceGroup(store), 30, golden);
}

#[test]
fn the_encoding_of_a_transaction_record_is_stable() {
    let mut participants = Participants::of_group("g");
    participants.insert_partition("t", 1);
    let command = GroupCommand::StoreTransaction(StoreTransaction {
        transactional_id: "x".into(),
        record: TransactionRecord {
            revision: 4,
            state: TransactionState::PrepareCommit,
            producer: Producer { id: 7, epoch: 3 },
            previous: Some(Producer { id: 7, epoch: 2 }),
            next_producer_id: None,
            timeout_ms: 100,
            participants,
            started_at: Some(5),
            updated_at: 6,
        },
    });
    let (tag, payload) = command.clone().encode();
    assert_eq!(tag, 22);
    let golden: &[u8] =
        b"\x01\x01x\x04\x02\x0e\x06\x01\x0e\x04\0\xc8\x01\x01t\x01\x02\x01\x01g\x01\x0a\x0c";
    assert_eq!(&payload[..], golden);
    assert_eq!(GroupCommand::decode(tag, &payload), Ok(command));
}

#[test]
fn member_changes_without_details_are_decoded() {
    let partitions = |partition| [(Uuid::from_u128(0x0102), partition)].into_iter().collect();
    let member = Member {
        instance_id: None,
        rack: Some("r".into()),
        client_id: "c".into(),
        client_host: "h".into(),
        rebalance_timeout_ms: 10,
        subscription: Subscription {
            topics: TopicList::new(vec!["t".into()]),
            pattern: "p".into(),
        },
        assignor: None,
        epoch: 2,
        previous_epoch: 1,
        assigned: partitions(1),
        revoking: Partitions::default(),
        target: partitions(2),
        classic: Some(ClassicMember {
            session_timeout_ms: 3,
            protocols: vec!["x".into()],
            embedded_version: 0,
        }),
        ..Member::default()
    };
    let command = GroupCommand::ChangeMembers(ChangeMembers {
        group: "g".into(),
        changes: Changes {
            revision: 3,
            is_whole: false,
            epoch: 2,
            metadata_index: 300,
            members: [("a".into(), Some(member)), ("b".into(), None)].into(),
            ..Changes::default()
        },
    });
    let topic: &[u8] = b"\x01\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x01";
    let golden = [
        b"\x01\x01g\x03\0\x04\xfb\x2c\x01\x02\x01a\x01\0\x01\x01r\x01c\x01h\x14\x01\x01t\x01p\0\x04\x02",
        topic,
        b"\x02\0",
        topic,
        b"\x04\x01\x06\x01\x01x\x01b\0",
    ];
    check_decoding(command.clone(), 25, &golden.concat());
    let GroupCommand::ChangeMembers(mut change) = command else {
        panic!("another command");
    };
    change.changes.kind = Some(Kind::Share);
    check_decoding(GroupCommand::ChangeMembers(change), 26, &golden.concat());
}

#[test]
fn member_changes_encode_each_new_topic_list_once() {
    let mut member = Member::default();
    member.subscription.topics = TopicList::new(vec!["t".into()]);
    let unchanged = Member {
        assigned_at: [(2, Partitions::default())].into(),
        ..Member::default()
    };
    let members = [("a", member.clone()), ("b", member), ("c", unchanged)];
    let changes = Changes {
        members: members.map(|(id, it)| (id.to_owned(), Some(it))).into(),
        kind: Some(Kind::Share),
        has_details: true,
        same_topics: ["c".to_owned()].into(),
        ..Changes::default()
    };
    let golden: [&[u8]; 7] = [
        b"\x01\x01g\0\0\0\0\x03\x01a\x01",
        &[0; 14],
        b"\x01b\x01",
        &[0; 14],
        b"\x01c\x01",
        &[0; 14],
        b"\x01\0\0\x01\x01\x01t\x03\x01\0\0\0\x01\0\0\0\0\x01\x04\0\0",
    ];
    let group = "g".to_owned();
    check(
        GroupCommand::ChangeMembers(ChangeMembers { group, changes }),
        29,
        &golden.concat(),
    );
}

#[test]
fn streams_group_changes_without_details_are_decoded() {
    let changelog = InternalTopic {
        name: "c".into(),
        partitions: 0,
        replication_factor: 3,
        configs: vec![("k".into(), "v".into())],
    };
    let subtopology = Subtopology {
        id: "0".into(),
        sources: vec!["t".into()],
        changelogs: vec![changelog],
        copartitioned: vec![["t".into()].into()],
        ..Subtopology::default()
    };
    let client = StreamsClient {
        topology_epoch: 1,
        process_id: "p".into(),
        endpoint: Some(Endpoint {
            host: "h".into(),
            port: 9,
        }),
        tags: [("z".into(), "1".into())].into(),
    };
    let member = Member {
        streams: Some(client),
        ..Member::default()
    };
    let command = GroupCommand::ChangeMembers(ChangeMembers {
        group: "g".into(),
        changes: Changes {
            revision: 1,
            epoch: 1,
            members: [("a".into(), Some(member))].into(),
            kind: Some(Kind::Streams(Topology::new(1, vec![subtopology]).into())),
            ..Changes::default()
        },
    });
    let golden: [&[u8]; 4] = [
        b"\x01\x01g\x01\0\x02\0\x01\x01a\x01",
        &[0; 14],
        b"\x01\x02\x01\x010\x01\x01t\0\0\x01\x01c\0\x06\x01\x01k\x01v\x01\x01\x01t",
        b"\x01\x01a\x02\x01p\x01\x01h\x09\x01\x01z\x011",
    ];
    check_decoding(command, 27, &golden.concat());
}

#[test]
fn the_encoding_of_an_unsubscribed_topic_expiry_is_stable() {
    let command = GroupCommand::ExpireUnsubscribed(ExpireUnsubscribed {
        retention_ms: 5,
        groups: vec![Unsubscribed {
            group: "g".into(),
            revision: 3,
            topics: vec![Uuid::from_u128(9)],
        }],
    });
    let golden: [&[u8]; 3] = [b"\x01\x0a\x01\x01g\x03\x01\x10", &[0; 15], b"\x09"];
    check(command, 28, &golden.concat());
}

#[test]
fn delete_and_expire_commands_round_trip_with_distinct_tags() {
    let commands = [
        (
            18,
            GroupCommand::DeleteGroup(DeleteGroup { group: "g".into() }),
        ),
        (
            19,
            GroupCommand::DeleteOffsets(DeleteOffsets {
                group: "g".into(),
                topics: vec![(Uuid::from_u128(9), vec![0, 1])],
            }),
        ),
        (
            20,
            GroupCommand::ExpireOffsets(ExpireOffsets {
                retention_ms: 5,
                groups: vec!["g".into()],
            }),
        ),
        (
            21,
            GroupCommand::DropTopics(DropTopics {
                topics: vec![Uuid::from_u128(9)],
            }),
        ),
    ];
    for (tag, command) in commands {
        let (encoded, payload) = command.clone().encode();
        assert_eq!(encoded, tag);
        assert_eq!(GroupCommand::decode(tag, &payload), Ok(command));
    }
}

#[test]
fn unknown_tags_versions_and_truncated_records_are_refused() {
    let good = GroupCommand::DeleteGroup(DeleteGroup {
        group: "group".into(),
    });
    let (tag, payload) = good.encode();
    let decode_error = |tag, payload: &Bytes| GroupCommand::decode(tag, payload).unwrap_err();
    assert_eq!(decode_error(99, &payload), FormatError::Tag(99));
    let newer = Bytes::from_static(&[200, 0]);
    assert_eq!(decode_error(tag, &newer), FormatError::Version(200));
    let cut = payload.slice(..3);
    assert!(matches!(decode_error(tag, &cut), FormatError::Malformed(_)));
}
