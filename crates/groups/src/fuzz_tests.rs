//! Fuzz tests: arbitrary bytes in a coordinator's checkpoint or log never make its state machine
//! panic.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use drave_corpus::{config, edited, edits, known, noise};
use drave_raft::{Applied, Command, Parts, StateMachine};
use proptest::prelude::*;
use uuid::Uuid;

use super::assigned::kind::Kind;
use super::assigned::stored::{Changes, ClassicMember, Member};
use super::command::{
    ChangeMembers, CommitOffsets, CommitPendingOffsets, EndPendingOffsets, GroupCommand,
    GroupRecord, MemberRecord, PartitionCommit, StoreGroup, StoreTransaction, TopicCommit,
};
use super::machine::{CoordinatorMachine, Outcome};
use super::machine_tests::GOLDEN;
use super::stored_group::{decode_part, encode_part};
use super::streams::client::StreamsClient;
use super::streams::topology::{InternalTopic, Subtopology, Topology};
use super::transactions::{Participants, TransactionRecord, TransactionState};

thread_local! {
    /// Suspends the invariant checks: arbitrary bytes can describe a state that no leader writes.
    pub(crate) static IS_FUZZING: Cell<bool> = const { Cell::new(false) };
}

const ENTRY: Applied = Applied {
    index: 1,
    term: 1,
    stamp: 5,
};

fn commands() -> Vec<GroupCommand> {
    let commit = CommitOffsets {
        group: "readers".into(),
        generation: 3,
        topics: vec![TopicCommit {
            id: Uuid::from_u128(9),
            name: "orders".into(),
            metadata_index: 300,
            partitions: vec![PartitionCommit {
                partition: 1,
                offset: 42,
                leader_epoch: -1,
                metadata: "mine".into(),
            }],
        }],
    };
    let store = GroupCommand::StoreGroup(StoreGroup {
        group: "readers".into(),
        record: GroupRecord {
            revision: 1,
            generation: 2,
            protocol_type: "consumer".into(),
            protocol: Some("range".into()),
            leader: Some("a".into()),
            members: vec![MemberRecord {
                id: "a".into(),
                protocols: vec![("range".into(), Bytes::from_static(b"p"))],
                assignment: Bytes::from_static(b"x"),
                ..MemberRecord::default()
            }],
        },
    });
    let pending = GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
        revision: None,
        producer_id: 7,
        producer_epoch: 1,
        commit: commit.clone(),
    });
    let end = GroupCommand::EndPendingOffsets(EndPendingOffsets {
        revision: None,
        group: "readers".into(),
        producer_id: 7,
        producer_epoch: 1,
        committed: true,
    });
    let commit = GroupCommand::CommitOffsets(commit);
    vec![
        store,
        commit,
        pending,
        end,
        transaction(),
        changes(),
        streams(),
    ]
}

/// A command that adds consumer-protocol members to a separate group.
fn changes() -> GroupCommand {
    let member = Member {
        client_id: "c".into(),
        target: [(Uuid::from_u128(9), 1)].into_iter().collect(),
        classic: Some(ClassicMember::default()),
        ..Member::default()
    };
    GroupCommand::ChangeMembers(ChangeMembers {
        group: "watchers".into(),
        changes: Changes {
            revision: 1,
            members: [("a".into(), Some(member))].into(),
            ..Changes::default()
        },
    })
}

/// A command that creates a streams group.
fn streams() -> GroupCommand {
    let subtopology = Subtopology {
        id: "0".into(),
        sources: vec!["orders".into()],
        changelogs: vec![InternalTopic::default()],
        ..Subtopology::default()
    };
    let member = Member {
        streams: Some(StreamsClient::default()),
        ..Member::default()
    };
    GroupCommand::ChangeMembers(ChangeMembers {
        group: "wordcount".into(),
        changes: Changes {
            revision: 1,
            members: [("a".into(), Some(member))].into(),
            kind: Some(Kind::Streams(Arc::new(Topology::new(0, vec![subtopology])))),
            ..Changes::default()
        },
    })
}

fn transaction() -> GroupCommand {
    GroupCommand::StoreTransaction(StoreTransaction {
        transactional_id: "payments".into(),
        record: TransactionRecord {
            revision: 1,
            state: TransactionState::Ongoing,
            participants: Participants::of_group("readers"),
            ..TransactionRecord::default()
        },
    })
}

/// The checkpoint after the first `commands_applied` commands.
fn checkpoint(commands_applied: usize) -> Vec<u8> {
    let (mut machine, _) = CoordinatorMachine::new();
    for command in commands().into_iter().take(commands_applied) {
        assert_eq!(machine.apply(ENTRY, command), Outcome::Done);
    }
    machine.checkpoint().to_vec()
}

/// Command counts that leave no open transaction and one open transaction, respectively.
const WITHOUT_AND_WITH_TRANSACTION: [usize; 2] = [2, 3];

/// Returns whether the bytes are a valid checkpoint, and checks that a valid one round-trips.
fn check_checkpoint(bytes: &[u8]) -> bool {
    let (mut machine, _) = CoordinatorMachine::new();
    let restored = machine.restore(9, bytes).is_ok();
    if restored {
        let again = machine.checkpoint();
        machine.restore(9, &again).expect("its own checkpoint");
    }
    restored
}

/// Like `check_checkpoint`, but for the part of one group.
fn check_part(key: &[u8], value: &[u8]) -> bool {
    let group = decode_part(key, value);
    if let Ok((id, group)) = &group {
        let (key, value) = encode_part(id, Some(group));
        decode_part(&key, &value.expect("a value")).expect("its own bytes");
    }
    group.is_ok()
}

/// Like `check_checkpoint`, but for the part of one transactional id.
fn check_transaction(key: &[u8], value: &[u8]) -> bool {
    let (mut machine, _) = CoordinatorMachine::new();
    let part = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    let restored = machine.restore_parts(9, vec![part]).is_ok();
    assert!(check_checkpoint(&machine.checkpoint()));
    restored
}

fn transaction_part() -> (Bytes, Bytes) {
    let (key, value) = parts(commands().len()).pop().expect("parts");
    (key, value.expect("a value"))
}

/// The checkpoint part of the group that [`changes`] creates.
fn consumer_part() -> (Bytes, Bytes) {
    let (key, value) = parts(commands().len()).remove(1);
    (key, value.expect("a value"))
}

/// The checkpoint part of the group that [`streams`] creates.
fn streams_part() -> (Bytes, Bytes) {
    let (key, value) = parts(commands().len()).remove(2);
    (key, value.expect("a value"))
}

/// The checkpoint part of the first group.
fn part(commands_applied: usize) -> (Bytes, Bytes) {
    let (key, value) = parts(commands_applied).remove(0);
    (key, value.expect("a value"))
}

fn parts(commands_applied: usize) -> Parts {
    let (mut machine, _) = CoordinatorMachine::new();
    let checkpoint = checkpoint(commands_applied);
    machine.restore(9, &checkpoint).expect("its own bytes");
    machine.take_parts().expect("parts")
}

/// Decodes and applies a command. Returns `None` if decoding fails.
fn check_command(tag: u8, payload: &[u8]) -> Option<Outcome> {
    let command = GroupCommand::decode(tag, &Bytes::copy_from_slice(payload)).ok()?;
    Some(CoordinatorMachine::default().apply(ENTRY, command))
}

#[test]
fn regression_inputs_are_rejected() {
    for (name, bytes) in known("group_command") {
        println!("{name}");
        let outcome = check_command(bytes[0], &bytes[1..]);
        assert_eq!(outcome, None, "{name}");
    }
    for (name, bytes) in known("group_checkpoint") {
        println!("{name}");
        assert!(!check_checkpoint(&bytes), "{name}");
    }
}

#[test]
fn unmutated_seed_inputs_are_valid() {
    for (version, commands_applied) in (1..).zip(WITHOUT_AND_WITH_TRANSACTION) {
        let checkpoint = checkpoint(commands_applied);
        assert!(check_checkpoint(&checkpoint));
        let (key, value) = part(commands_applied);
        assert!(check_part(&key, &value));
        assert_eq!(value[0], version);
    }
    let (key, value) = transaction_part();
    assert!(check_transaction(&key, &value));
    let (key, value) = consumer_part();
    assert!(check_part(&key, &value));
    assert_eq!(value[0], 3);
    let (key, value) = streams_part();
    assert!(check_part(&key, &value));
    assert_eq!(value[0], 5);
}

proptest! {
    #![proptest_config(config(3_000))]

    #[test]
    fn random_bytes_cause_no_panic(bytes in noise(200), tag in 16u8..43) {
        IS_FUZZING.set(true);
        check_checkpoint(&bytes);
        for version in [1, 2, 3, 5, 6] {
            check_checkpoint(&[&[version], &bytes[..]].concat());
            check_part(b"\x01g", &[&[version], &bytes[..]].concat());
        }
        check_transaction(b"\x02x", &[&[1], &bytes[..]].concat());
        check_part(&bytes, &part(2).1);
        check_command(tag, &bytes);
        check_command(tag, &[&[1], &bytes[..]].concat());
    }

    #[test]
    fn mutated_checkpoints_and_commands_cause_no_panic(edits in edits()) {
        IS_FUZZING.set(true);
        for commands_applied in WITHOUT_AND_WITH_TRANSACTION {
            check_checkpoint(&edited(&checkpoint(commands_applied), &edits));
            let (key, value) = part(commands_applied);
            check_part(&edited(&key, &edits), &edited(&value, &edits));
        }
        check_checkpoint(&edited(&checkpoint(commands().len()), &edits));
        check_checkpoint(&edited(GOLDEN, &edits));
        for (key, value) in [consumer_part(), streams_part()] {
            check_part(&edited(&key, &edits), &edited(&value, &edits));
        }
        let (key, value) = transaction_part();
        check_transaction(&edited(&key, &edits), &edited(&value, &edits));
        for (tag, payload) in commands().into_iter().map(GroupCommand::encode) {
            check_command(tag, &edited(&payload, &edits));
        }
    }
}
