//! A coordinator's replies and state after each command.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use drave_raft::{Applied, Parts, StateMachine};
use proptest::prelude::*;
use uuid::Uuid;

use super::assigned::kind::Kind;
use super::assigned::stored::{Changes, Member};
use super::assigned::topic_lists::TopicList;
use super::command::{
    ChangeMembers, CommitOffsets, CommitOptions, CommitPendingOffsets, DeleteGroup, DeleteOffsets,
    DropTopics, EndPendingOffsets, ExpireOffsets, ExpireUnsubscribed, GroupCommand, GroupRecord,
    MemberRecord, PartitionCommit, StoreGroup, StoreTransaction, TopicCommit, Unsubscribed,
};
use super::machine::{CoordinatorMachine, Outcome, StateView};
use super::offsets::CommittedOffset;
use super::stored_group::GroupState;
use super::transactions::{Participants, Producer, TransactionRecord, TransactionState};

const TOPIC: Uuid = Uuid::from_u128(1);
const RECREATED: Uuid = Uuid::from_u128(2);

fn groups(view: &StateView) -> BTreeMap<String, GroupState> {
    view.read().unwrap().groups.clone()
}

fn transactions(view: &StateView) -> BTreeMap<String, TransactionRecord> {
    let state = view.read().unwrap();
    let records = state.transactions.iter();
    records
        .map(|(id, record)| (id.clone(), record.clone()))
        .collect()
}

fn transaction(revision: u64, state: TransactionState) -> GroupCommand {
    use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
    let mut participants = Participants::default();
    if matches!(state, Ongoing | PrepareCommit | PrepareAbort) {
        participants = Participants::of_group("g");
        participants.insert_partition("t", 1);
    }
    GroupCommand::StoreTransaction(StoreTransaction {
        transactional_id: "x".into(),
        record: TransactionRecord {
            revision,
            state,
            producer: Producer { id: 7, epoch: 3 },
            participants,
            ..TransactionRecord::default()
        },
    })
}

fn run(machine: &mut CoordinatorMachine, stamp: i64, command: GroupCommand) -> Outcome {
    let entry = Applied {
        index: 1,
        term: 1,
        stamp,
    };
    machine.apply(entry, command)
}

fn commit(generation: i32, topic: Uuid, offset: i64) -> GroupCommand {
    GroupCommand::CommitOffsets(CommitOffsets {
        group: "g".into(),
        generation,
        topics: vec![TopicCommit {
            id: topic,
            name: "orders".into(),
            metadata_index: 5,
            partitions: vec![PartitionCommit {
                partition: 0,
                offset,
                leader_epoch: 4,
                metadata: "mine".into(),
            }],
        }],
    })
}

fn store(revision: u64, generation: i32, members: &[&str]) -> GroupCommand {
    let members = members
        .iter()
        .map(|id| MemberRecord {
            id: id.to_string(),
            ..MemberRecord::default()
        })
        .collect();
    let record = GroupRecord {
        revision,
        generation,
        members,
        ..GroupRecord::default()
    };
    GroupCommand::StoreGroup(StoreGroup {
        group: "g".into(),
        record,
    })
}

fn offset(view: &StateView, topic: Uuid) -> Option<CommittedOffset> {
    let state = view.read().unwrap();
    state
        .groups
        .get("g")?
        .offsets
        .topics
        .get(&topic)?
        .partitions
        .get(&0)
        .cloned()
}

#[test]
fn a_consumer_group_that_replaces_a_streams_group_is_stored_as_a_consumer_group() {
    let (mut machine, view) = CoordinatorMachine::new();
    let mut change = |changes: Changes| {
        let group = "g".to_owned();
        let command = GroupCommand::ChangeMembers(ChangeMembers { group, changes });
        assert_eq!(run(&mut machine, 1, command), Outcome::Done);
        groups(&view)["g"].consumer.kind.clone()
    };
    let streams = Kind::Streams(Arc::default());
    let created = Changes {
        revision: 1,
        kind: Some(streams.clone()),
        ..Changes::default()
    };
    assert_eq!(change(created), streams);
    let incremental = Changes {
        revision: 2,
        ..Changes::default()
    };
    assert_eq!(change(incremental), streams);
    // A classic group was converted before its first rebalance had been stored.
    let converted = Changes {
        revision: 3,
        is_whole: true,
        members: [("a".to_owned(), Some(Member::default()))].into(),
        ..Changes::default()
    };
    assert_eq!(change(converted), Kind::Consumer);
}

#[test]
fn commits_and_groups_survive_checkpoint_and_restore() {
    let (mut machine, view) = CoordinatorMachine::new();
    assert_eq!(run(&mut machine, 1, store(1, 3, &["a"])), Outcome::Done);
    assert_eq!(run(&mut machine, 2, commit(3, TOPIC, 42)), Outcome::Done);
    let (mut other, restored) = CoordinatorMachine::new();
    run(&mut other, 1, commit(-1, RECREATED, 1));
    other.restore(9, &machine.checkpoint()).unwrap();
    assert_eq!(groups(&restored), groups(&view));
    let expected = CommittedOffset {
        retention_ms: None,
        offset: 42,
        leader_epoch: 4,
        metadata: "mine".into(),
        stamp: 2,
    };
    assert_eq!(offset(&restored, TOPIC), Some(expected));
}

#[test]
fn a_corrupt_checkpoint_is_refused_and_changes_nothing() {
    let (mut machine, view) = CoordinatorMachine::new();
    run(&mut machine, 1, commit(-1, TOPIC, 42));
    let bytes = machine.checkpoint();
    assert!(machine.restore(1, &bytes[..bytes.len() - 1]).is_err());
    assert!(machine.restore(1, &[77]).is_err());
    let unknown = (Bytes::from_static(b"\x4dg"), golden_part().1);
    let refused = machine.restore_parts(1, vec![unknown]);
    assert_eq!(refused, Err(drave_raft::FormatError::Tag(77)));
    assert_eq!(offset(&view, TOPIC).unwrap().offset, 42);
}

#[test]
fn a_commit_of_an_older_generation_is_refused() {
    let (mut machine, view) = CoordinatorMachine::new();
    run(&mut machine, 1, store(1, 3, &["a"]));
    assert_eq!(
        run(&mut machine, 2, commit(2, TOPIC, 42)),
        Outcome::StaleGeneration
    );
    assert_eq!(offset(&view, TOPIC), None);
    assert_eq!(run(&mut machine, 3, commit(3, TOPIC, 43)), Outcome::Done);
}

#[test]
fn an_older_group_record_never_replaces_a_newer_record() {
    let (mut machine, view) = CoordinatorMachine::new();
    run(&mut machine, 1, store(2, 5, &["a"]));
    assert_eq!(
        run(&mut machine, 2, store(1, 4, &["b"])),
        Outcome::StaleRecord
    );
    let state = view.read().unwrap();
    assert_eq!(
        state.groups["g"]
            .classic
            .record
            .as_ref()
            .unwrap()
            .generation,
        5
    );
}

#[test]
fn a_recreated_topic_has_separate_offsets() {
    let (mut machine, view) = CoordinatorMachine::new();
    run(&mut machine, 1, commit(-1, TOPIC, 42));
    assert_eq!(offset(&view, RECREATED), None);
    run(&mut machine, 2, commit(-1, RECREATED, 7));
    run(
        &mut machine,
        3,
        GroupCommand::DropTopics(DropTopics {
            topics: vec![TOPIC],
        }),
    );
    assert_eq!(offset(&view, TOPIC), None);
    assert_eq!(offset(&view, RECREATED).unwrap().offset, 7);
}

#[test]
fn only_groups_without_members_can_be_deleted() {
    let (mut machine, view) = CoordinatorMachine::new();
    let delete = || GroupCommand::DeleteGroup(DeleteGroup { group: "g".into() });
    assert_eq!(run(&mut machine, 1, delete()), Outcome::UnknownGroup);
    run(&mut machine, 1, store(1, 3, &["a"]));
    assert_eq!(run(&mut machine, 2, delete()), Outcome::NotEmpty);
    run(&mut machine, 3, store(2, 4, &[]));
    assert_eq!(run(&mut machine, 4, delete()), Outcome::Done);
    assert!(view.read().unwrap().groups.is_empty());
}

#[test]
fn offsets_expire_only_while_the_group_has_no_members() {
    let (mut machine, view) = CoordinatorMachine::new();
    let expire = || {
        GroupCommand::ExpireOffsets(ExpireOffsets {
            retention_ms: 100,
            groups: vec!["g".into()],
        })
    };
    run(&mut machine, 0, commit(-1, TOPIC, 42));
    run(&mut machine, 10, store(1, 3, &["a"]));
    run(&mut machine, 500, expire());
    assert!(offset(&view, TOPIC).is_some(), "the group has a member");
    run(&mut machine, 600, store(2, 4, &[]));
    run(&mut machine, 650, expire());
    assert!(
        offset(&view, TOPIC).is_some(),
        "the group has been empty for 50 ms only"
    );
    assert!(!view.read().unwrap().groups["g"].needs_expiry(650, 100));
    assert!(view.read().unwrap().groups["g"].needs_expiry(700, 100));
    run(&mut machine, 700, expire());
    assert!(view.read().unwrap().groups.is_empty());
}

#[test]
fn offsets_of_an_unsubscribed_topic_expire_while_the_group_has_members() {
    let (mut machine, view) = CoordinatorMachine::new();
    let expire = |revision| {
        GroupCommand::ExpireUnsubscribed(ExpireUnsubscribed {
            retention_ms: 100,
            groups: vec![Unsubscribed {
                group: "g".into(),
                revision,
                topics: vec![TOPIC],
            }],
        })
    };
    let old_topics = |now| groups(&view)["g"].topics_with_old_offsets(now, 100).count();
    run(&mut machine, 0, store(1, 3, &["a"]));
    run(&mut machine, 0, commit(3, RECREATED, 7));
    run(&mut machine, 10, commit(3, TOPIC, 42));
    assert_eq!([99, 100, 109, 110].map(old_topics), [0, 1, 1, 2]);
    run(&mut machine, 109, expire(1));
    assert!(offset(&view, TOPIC).is_some(), "the offset is 99 ms old");
    run(&mut machine, 109, store(2, 4, &["a", "b"]));
    run(&mut machine, 110, expire(1));
    assert!(offset(&view, TOPIC).is_some(), "the members have changed");
    run(&mut machine, 110, expire(2));
    assert_eq!(offset(&view, TOPIC), None);
    assert!(offset(&view, RECREATED).is_some(), "still subscribed");
}

#[test]
fn deleting_offsets_does_not_affect_other_topics() {
    let (mut machine, view) = CoordinatorMachine::new();
    run(&mut machine, 0, commit(-1, TOPIC, 1));
    run(&mut machine, 0, commit(-1, RECREATED, 2));
    let delete = DeleteOffsets {
        group: "g".into(),
        topics: vec![(TOPIC, vec![0, 9])],
    };
    assert_eq!(
        run(&mut machine, 1, GroupCommand::DeleteOffsets(delete)),
        Outcome::Done
    );
    assert_eq!(offset(&view, TOPIC), None);
    assert_eq!(offset(&view, RECREATED).unwrap().offset, 2);
}

#[test]
fn a_transaction_record_derived_from_a_stale_revision_is_refused() {
    let (mut machine, view) = CoordinatorMachine::new();
    let (open, ends) = (TransactionState::Ongoing, TransactionState::PrepareCommit);
    assert_eq!(run(&mut machine, 1, transaction(1, open)), Outcome::Done);
    assert_eq!(run(&mut machine, 2, transaction(2, ends)), Outcome::Done);
    for outdated in [1, 2, 4] {
        let stored = run(&mut machine, 3, transaction(outdated, open));
        assert_eq!(stored, Outcome::StaleRecord);
    }
    assert_eq!(transactions(&view)["x"].state, ends);
    let unfinished = |view: &StateView| view.read().unwrap().transactions.unfinished().count();
    assert_eq!(unfinished(&view), 1);
    let end = transaction(3, TransactionState::CompleteCommit);
    assert_eq!(run(&mut machine, 4, end), Outcome::Done);
    assert_eq!((unfinished(&view), transactions(&view).len()), (0, 1));
    let delete = transaction(4, TransactionState::Dead);
    assert_eq!(run(&mut machine, 5, delete), Outcome::Done);
    assert!(transactions(&view).is_empty());
    assert_eq!(view.read().unwrap().bytes(), 0);
    assert_eq!(run(&mut machine, 6, transaction(1, open)), Outcome::Done);
}

/// A checkpoint with a transactional id: both parts, each with its key.
const GOLDEN_WITH_TRANSACTION: &[u8] = b"\x02\x02\x02\x01g\x4b\x01\
    \x01\x01\x04\x08consumer\x01\x05range\x01\x01a\
    \x01\x01a\x00\x01c\x01h\x14\x28\x01\x05range\x01p\x01x\x0a\
    \x01\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x01t\xfb\x2c\x01\
    \x01\x02\x54\x01\x01m\x0e\
    \x02\x02x\x12\x01\x01\x01\x0e\x06\0\0\0\x01\x01t\x01\x02\x01\x01g\0\0";

#[test]
fn the_encoding_of_a_checkpoint_with_a_transaction_is_stable() {
    let (mut machine, view) = CoordinatorMachine::new();
    machine.restore(9, GOLDEN).unwrap();
    run(&mut machine, 1, transaction(1, TransactionState::Ongoing));
    assert_eq!(&machine.checkpoint()[..], GOLDEN_WITH_TRANSACTION);
    let (mut other, copy) = CoordinatorMachine::new();
    other.restore(9, GOLDEN_WITH_TRANSACTION).unwrap();
    assert_eq!(groups(&copy), groups(&view));
    assert_eq!(transactions(&copy), transactions(&view));

    let parts = machine.take_parts().unwrap().into_iter();
    let parts: Vec<_> = parts.map(|(key, value)| (key, value.unwrap())).collect();
    let (key, value) = &parts[1];
    assert_eq!(&key[..], b"\x02x");
    assert!(GOLDEN_WITH_TRANSACTION.ends_with(value));
    let (mut restored, copy) = CoordinatorMachine::new();
    restored.restore_parts(9, parts).unwrap();
    assert_eq!(transactions(&copy), transactions(&view));
    assert_eq!(copy.read().unwrap().transactions.unfinished().count(), 1);
    assert_eq!(restored.take_parts(), Some(vec![]));
}

/// A checkpoint of version 1.
pub(crate) const GOLDEN: &[u8] = b"\x01\x01\x01g\
    \x01\x01\x04\x08consumer\x01\x05range\x01\x01a\
    \x01\x01a\x00\x01c\x01h\x14\x28\x01\x05range\x01p\x01x\x0a\
    \x01\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x01t\xfb\x2c\x01\
    \x01\x02\x54\x01\x01m\x0e";

/// The only group of [`GOLDEN`] as a checkpoint part: the bytes after its id.
fn golden_part() -> (Bytes, Bytes) {
    let value = [&[1], &GOLDEN[4..]].concat();
    (Bytes::from_static(b"\x01g"), value.into())
}

#[test]
fn a_checkpoint_of_version_1_is_restored_and_stored_as_parts() {
    let (mut machine, view) = CoordinatorMachine::new();
    machine.restore(9, GOLDEN).unwrap();
    let group = groups(&view).remove("g").unwrap();
    let record = group.classic.record.unwrap();
    assert_eq!((record.revision, record.generation), (1, 2));
    assert_eq!(record.members[0].assignment, "x");
    let topic = &group.offsets.topics[&Uuid::from_u128(0x0102)];
    assert_eq!((topic.name.as_str(), topic.metadata_index), ("t", 300));
    let expected = CommittedOffset {
        retention_ms: None,
        offset: 42,
        leader_epoch: -1,
        metadata: "m".into(),
        stamp: 7,
    };
    assert_eq!(topic.partitions[&1], expected);

    let (key, value) = golden_part();
    assert_eq!(machine.take_parts(), Some(vec![(key, Some(value))]));
    let (mut restored, copy) = CoordinatorMachine::new();
    restored.restore_parts(9, vec![golden_part()]).unwrap();
    assert_eq!(groups(&copy), groups(&view));
    assert_eq!(restored.take_parts(), Some(vec![]), "still in parts");
}

#[test]
fn an_incremental_checkpoint_writes_only_the_changed_group() {
    let (mut machine, _) = CoordinatorMachine::new();
    let commit_of = |group: &str| match commit(-1, TOPIC, 1) {
        GroupCommand::CommitOffsets(commit) => GroupCommand::CommitOffsets(CommitOffsets {
            group: group.into(),
            ..commit
        }),
        other => other,
    };
    for number in 0..100 {
        run(&mut machine, 1, commit_of(&format!("group {number}")));
    }
    assert_eq!(machine.take_parts().unwrap().len(), 100);
    run(&mut machine, 2, commit_of("group 7"));
    let parts = machine.take_parts().unwrap();
    let keys: Vec<_> = parts.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(keys, [b"\x01group 7"]);
    let delete = DeleteGroup {
        group: "group 8".into(),
    };
    run(&mut machine, 3, GroupCommand::DeleteGroup(delete));
    let gone = (Bytes::from_static(b"\x01group 8"), None);
    assert_eq!(machine.take_parts(), Some(vec![gone]));
}

fn commit_with(offset: i64, retention_ms: Option<i64>, keeps_existing: bool) -> GroupCommand {
    let GroupCommand::CommitOffsets(commit) = commit(-1, TOPIC, offset) else {
        panic!("another command");
    };
    GroupCommand::CommitWithOptions(
        commit,
        CommitOptions {
            retention_ms,
            keeps_existing,
            is_late: false,
        },
    )
}

#[test]
fn an_offset_expires_after_the_retention_of_its_last_commit() {
    for (requested, expires_at) in [(Some(500), 510), (Some(5), 15), (None, 110)] {
        let (mut machine, view) = CoordinatorMachine::new();
        run(&mut machine, 1, commit_with(1, Some(i64::MAX), false));
        run(&mut machine, 10, commit_with(2, requested, false));
        machine.restore(9, &machine.checkpoint()).unwrap();
        for now in [expires_at - 1, expires_at] {
            assert_eq!(groups(&view)["g"].needs_expiry(now, 100), now == expires_at);
            let expire = ExpireOffsets {
                retention_ms: 100,
                groups: vec!["g".into()],
            };
            run(&mut machine, now, GroupCommand::ExpireOffsets(expire));
            assert_eq!(offset(&view, TOPIC).is_none(), now == expires_at);
        }
    }
}

#[test]
fn a_late_commit_of_an_earlier_version_replays_without_overwriting_a_reset() {
    let (mut machine, view) = CoordinatorMachine::new();
    let reset = crate::offsets::CommittedOffset::RESET_EPOCH;
    for (at, leader_epoch, is_late, expected) in [
        (1, -1, true, 1),
        (2, reset, false, 2),
        (3, -1, true, 2),
        (4, -1, false, 4),
        (5, -1, true, 5),
    ] {
        let mut command = commit_with(at, None, false);
        if let GroupCommand::CommitWithOptions(commit, options) = &mut command {
            commit.topics[0].partitions[0].leader_epoch = leader_epoch;
            options.is_late = is_late;
        }
        run(&mut machine, 1, command);
        machine.restore(9, &machine.checkpoint()).unwrap();
        assert_eq!(offset(&view, TOPIC).map(|it| it.offset), Some(expected));
        assert!(
            groups(&view)["g"]
                .offsets
                .all()
                .all(|it| it.served_epoch() == -1)
        );
    }
}

#[test]
fn the_marks_of_earlier_versions_are_not_served_as_leader_epochs() {
    for (leader_epoch, served) in [
        (i32::MIN + 1, -1),
        (i32::MIN + 2, -1),
        (i32::MIN + 3, 0),
        (i32::MIN + 10, 7),
    ] {
        let stored = CommittedOffset {
            leader_epoch,
            ..CommittedOffset::default()
        };
        assert_eq!(stored.served_epoch(), served);
    }
}

#[test]
fn a_restored_offset_does_not_replace_a_committed_offset() {
    let (mut machine, view) = CoordinatorMachine::new();
    for (command, expected) in [
        (commit_with(1, None, true), 1),
        (commit(-1, TOPIC, 2), 2),
        (commit_with(1, None, true), 2),
    ] {
        run(&mut machine, 1, command);
        assert_eq!(offset(&view, TOPIC).unwrap().offset, expected);
    }
}

/// Generates any command for one of a few groups.
fn commands() -> impl Strategy<Value = GroupCommand> {
    let id = |group: u8| format!("g{group}");
    let topic = |topic: u8| Uuid::from_u128(u128::from(topic));
    let commit = move |group: u8, of: u8, number: u64| CommitOffsets {
        group: id(group),
        generation: number as i32 - 3,
        topics: vec![TopicCommit {
            id: topic(of),
            name: "orders".into(),
            metadata_index: 5,
            partitions: vec![PartitionCommit {
                partition: of.into(),
                offset: number as i64,
                leader_epoch: 4,
                metadata: "mine".into(),
            }],
        }],
    };
    (0..13_u8, 0..4_u8, 0..3_u8, 0..6_u64).prop_map(move |(kind, group, of, number)| match kind {
        10 | 11 => {
            let mut member = Member::default();
            member.subscription.topics = TopicList::new(vec![id(of)]);
            let changes = Changes {
                revision: number,
                is_whole: of == 0,
                members: [(id(number as u8 % 2), (of < 2).then_some(member))].into(),
                kind: (group == 3).then_some(Kind::Share),
                has_details: kind == 11,
                ..Changes::default()
            };
            GroupCommand::ChangeMembers(ChangeMembers {
                group: id(group),
                changes,
            })
        }
        12 => GroupCommand::ReplaceGroup(StoreGroup {
            group: id(group),
            record: GroupRecord {
                revision: number,
                ..GroupRecord::default()
            },
        }),
        9 => {
            use TransactionState::{Dead, Empty, Ongoing};
            transaction(number % 4, [Empty, Ongoing, Dead][usize::from(of)])
        }
        0 => GroupCommand::CommitOffsets(commit(group, of, number)),
        1 => {
            let options = CommitOptions {
                retention_ms: Some(20),
                keeps_existing: number > 3,
                is_late: false,
            };
            GroupCommand::CommitWithOptions(commit(group, of, number), options)
        }
        6 | 7 => GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
            revision: (group > 1 || kind == 7).then_some(number),
            producer_id: number as i64 % 2,
            producer_epoch: i16::from(of == 2),
            commit: commit(group, of, number),
        }),
        8 => GroupCommand::EndPendingOffsets(EndPendingOffsets {
            revision: (group > 0).then_some(number),
            group: id(group),
            producer_id: number as i64 % 2,
            producer_epoch: i16::from(of != 1),
            committed: of > 0,
        }),
        2 => GroupCommand::StoreGroup(StoreGroup {
            group: id(group),
            record: GroupRecord {
                revision: number,
                generation: number as i32,
                members: vec![MemberRecord::default(); usize::from(of / 2)],
                ..GroupRecord::default()
            },
        }),
        3 if number < 3 => GroupCommand::DeleteGroup(DeleteGroup { group: id(group) }),
        3 => GroupCommand::DeleteOffsets(DeleteOffsets {
            group: id(group),
            topics: vec![(topic(of), vec![of.into()])],
        }),
        4 => GroupCommand::ExpireOffsets(ExpireOffsets {
            retention_ms: 10,
            groups: vec![id(group), id(0)],
        }),
        _ => GroupCommand::DropTopics(DropTopics {
            topics: vec![topic(of)],
        }),
    })
}

/// Lets a generated record end the unfinished transaction, as a leader's record would.
fn continuing(command: GroupCommand, view: &StateView) -> GroupCommand {
    use TransactionState::{CompleteAbort, Ongoing, PrepareAbort};
    let GroupCommand::StoreTransaction(store) = &command else {
        return command;
    };
    match transactions(view).get("x").map(|it| it.state) {
        Some(Ongoing) => transaction(store.record.revision, PrepareAbort),
        Some(PrepareAbort) => transaction(store.record.revision, CompleteAbort),
        _ => command,
    }
}

/// Stores the parts of a checkpoint, as the Raft group does.
fn put(stored: &mut BTreeMap<Bytes, Bytes>, parts: Parts) {
    for (key, value) in parts {
        match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(&key),
        };
    }
}

proptest! {
    /// Covers snapshots and restarts.
    #[test]
    fn checkpoint_parts_restore_the_whole_state(
        steps in prop::collection::vec((commands(), 0..20_u8), 1..60),
    ) {
        let (mut machine, mut view) = CoordinatorMachine::new();
        let mut stored = BTreeMap::new();
        for (number, (command, then)) in steps.into_iter().enumerate() {
            run(&mut machine, number as i64, continuing(command, &view));
            match then {
                // A snapshot from a leader that has only one group left.
                0 => machine.restore(9, GOLDEN).unwrap(),
                1..8 => {}
                _ => {
                    let parts = machine.take_parts().unwrap();
                    put(&mut stored, parts);
                    let (mut restarted, copy) = CoordinatorMachine::new();
                    let parts = stored.clone().into_iter().collect();
                    restarted.restore_parts(9, parts).unwrap();
                    prop_assert_eq!(groups(&copy), groups(&view));
                    prop_assert_eq!(transactions(&copy), transactions(&view));
                    prop_assert_eq!(copy.read().unwrap().bytes(), view.read().unwrap().bytes());
                    if then > 15 {
                        (machine, view) = (restarted, copy);
                    }
                }
            }
        }
    }
}
