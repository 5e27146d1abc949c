//! Tests of transactional offsets, from the offset commit to the end of the transaction.

use bytes::Bytes;
use drave_raft::{Applied, StateMachine};
use uuid::Uuid;

use super::command::{
    CommitOffsets, CommitPendingOffsets, DeleteGroup, DeleteOffsets, DropTopics, EndPendingOffsets,
    ExpireOffsets, GroupCommand, GroupRecord, PartitionCommit, StoreGroup, TopicCommit,
};
use super::machine::{CoordinatorMachine, Outcome, StateView};

const TOPIC: Uuid = Uuid::from_u128(0x0102);
const COMMITTED: bool = true;
const ABORTED: bool = false;

/// A coordinator with one group.
struct Group {
    machine: CoordinatorMachine,
    view: StateView,
    now: i64,
}

impl Group {
    fn new() -> Group {
        let (machine, view) = CoordinatorMachine::new();
        Group {
            machine,
            view,
            now: 0,
        }
    }

    fn run(&mut self, command: GroupCommand) -> Outcome {
        self.now += 1;
        let entry = Applied {
            index: 1,
            term: 1,
            stamp: self.now,
        };
        self.machine.apply(entry, command)
    }

    /// Commits outside of a transaction.
    fn commit(&mut self, offset: i64) -> Outcome {
        self.run(GroupCommand::CommitOffsets(commit(offset)))
    }

    /// Commits in the open transaction of a producer, whose epoch is 3.
    fn commit_by(&mut self, producer_id: i64, offset: i64) -> Outcome {
        self.run(GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
            revision: None,
            producer_id,
            producer_epoch: 3,
            commit: commit(offset),
        }))
    }

    fn end(&mut self, producer_id: i64, producer_epoch: i16, committed: bool) {
        let outcome = self.run(GroupCommand::EndPendingOffsets(EndPendingOffsets {
            revision: None,
            group: "g".into(),
            producer_id,
            producer_epoch,
            committed,
        }));
        assert_eq!(outcome, Outcome::Done);
    }

    fn committed(&self) -> Option<i64> {
        let state = self.view.read().unwrap();
        let topic = state.groups.get("g")?.offsets.topics.get(&TOPIC)?;
        topic.partitions.get(&1).map(|offset| offset.offset)
    }

    fn is_pending(&self) -> bool {
        let state = self.view.read().unwrap();
        let group = state.groups.get("g");
        group.is_some_and(|group| group.pending.contains(&TOPIC, 1))
    }
}

fn commit(offset: i64) -> CommitOffsets {
    CommitOffsets {
        group: "g".into(),
        generation: -1,
        topics: vec![TopicCommit {
            id: TOPIC,
            name: "t".into(),
            metadata_index: 300,
            partitions: vec![PartitionCommit {
                partition: 1,
                offset,
                leader_epoch: -1,
                metadata: "m".into(),
            }],
        }],
    }
}

#[test]
fn pending_offsets_take_effect_on_commit_and_never_on_abort() {
    let mut group = Group::new();
    group.commit(10);
    group.commit_by(7, 20);
    assert_eq!((group.committed(), group.is_pending()), (Some(10), true));
    group.end(7, 3, ABORTED);
    assert_eq!((group.committed(), group.is_pending()), (Some(10), false));
    group.commit_by(7, 20);
    group.commit_by(7, 21);
    group.end(7, 3, COMMITTED);
    assert_eq!((group.committed(), group.is_pending()), (Some(21), false));
    // The transaction coordinator retries the marker until it gets a response.
    group.end(7, 3, COMMITTED);
    assert_eq!(group.committed(), Some(21));
}

#[test]
fn the_latest_offset_commit_wins_whichever_transaction_ends_last() {
    let mut group = Group::new();
    group.commit_by(7, 10);
    group.commit(11);
    group.end(7, 3, COMMITTED);
    assert_eq!(group.committed(), Some(11), "the later commit wins");

    let ends = [
        ([(7, COMMITTED), (8, COMMITTED)], 13),
        ([(8, COMMITTED), (7, COMMITTED)], 13),
        ([(8, ABORTED), (7, COMMITTED)], 12),
        ([(7, COMMITTED), (8, ABORTED)], 12),
    ];
    for (ends, expected) in ends {
        group.commit_by(7, 12);
        group.commit_by(8, 13);
        for (producer, committed) in ends {
            group.end(producer, 3, committed);
        }
        let outcome = (group.committed(), group.is_pending());
        assert_eq!(outcome, (Some(expected), false), "{ends:?}");
    }
}

#[test]
fn a_late_marker_does_not_end_a_later_transaction() {
    let mut group = Group::new();
    group.commit_by(7, 10);
    group.end(7, 2, COMMITTED);
    group.end(8, 9, COMMITTED);
    assert_eq!((group.committed(), group.is_pending()), (None, true));
    group.end(7, 4, COMMITTED);
    assert_eq!((group.committed(), group.is_pending()), (Some(10), false));
}

#[test]
fn a_group_with_an_open_transaction_cannot_expire_or_be_deleted() {
    let mut group = Group::new();
    let expire = || {
        GroupCommand::ExpireOffsets(ExpireOffsets {
            retention_ms: 0,
            groups: vec!["g".into()],
        })
    };
    let delete = || GroupCommand::DeleteGroup(DeleteGroup { group: "g".into() });
    group.commit(9);
    group.commit_by(7, 10);
    group.run(expire());
    assert!(!group.view.read().unwrap().groups["g"].needs_expiry(group.now, 0));
    assert_eq!(group.run(delete()), Outcome::NotEmpty);
    assert_eq!((group.committed(), group.is_pending()), (Some(9), true));
    group.end(7, 3, ABORTED);
    group.run(expire());
    assert_eq!(group.run(delete()), Outcome::UnknownGroup);
}

#[test]
fn ending_a_transaction_does_not_restore_deleted_offsets() {
    let deletions = [
        GroupCommand::DeleteOffsets(DeleteOffsets {
            group: "g".into(),
            topics: vec![(TOPIC, vec![1])],
        }),
        GroupCommand::DropTopics(DropTopics {
            topics: vec![TOPIC],
        }),
    ];
    for deletion in deletions {
        let mut group = Group::new();
        group.commit_by(7, 10);
        group.run(deletion);
        group.end(7, 3, COMMITTED);
        assert_eq!((group.committed(), group.is_pending()), (None, false));
    }
}

#[test]
fn a_transactional_commit_with_a_stale_generation_is_refused() {
    let mut group = Group::new();
    let record = GroupRecord {
        revision: 1,
        generation: 4,
        ..GroupRecord::default()
    };
    group.run(GroupCommand::StoreGroup(StoreGroup {
        group: "g".into(),
        record,
    }));
    let stale = GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
        revision: None,
        producer_id: 7,
        producer_epoch: 3,
        commit: CommitOffsets {
            generation: 3,
            ..commit(10)
        },
    });
    assert_eq!(group.run(stale), Outcome::StaleGeneration);
    assert!(!group.is_pending());
}

/// The checkpoint part of a group that has only an open transaction.
const GOLDEN: &[u8] = b"\x02\0\0\0\
    \x01\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x01t\xfb\x2c\x01\
    \x01\x02\x01\x0e\x06\x02\x14\x01\x01m";

#[test]
fn an_open_transaction_has_a_stable_encoding_and_survives_a_restart() {
    let mut group = Group::new();
    group.commit_by(7, 10);
    let key = Bytes::from_static(b"\x01g");
    let stored = (key.clone(), Some(Bytes::from_static(GOLDEN)));
    assert_eq!(group.machine.take_parts(), Some(vec![stored]));

    // One replica restores from its own disk, the other from the leader's snapshot.
    let (mut restarted, mut behind) = (Group::new(), Group::new());
    let parts = vec![(key, Bytes::from_static(GOLDEN))];
    restarted.machine.restore_parts(9, parts).unwrap();
    let snapshot = group.machine.checkpoint();
    behind.machine.restore(9, &snapshot).unwrap();
    for mut copy in [restarted, behind, group] {
        assert!(copy.is_pending());
        copy.end(7, 3, COMMITTED);
        assert_eq!(copy.committed(), Some(10));
        let part = copy.machine.take_parts().unwrap().remove(0);
        assert_eq!(part.1.unwrap()[0], 1);
    }
}

#[test]
fn a_late_marker_does_not_end_the_offsets_of_the_next_transaction() {
    use drave_raft::Command;

    let logged = |command: GroupCommand| {
        let (tag, payload) = command.encode();
        GroupCommand::decode(tag, &payload).unwrap()
    };
    let marker = |revision, committed| {
        logged(GroupCommand::EndPendingOffsets(EndPendingOffsets {
            group: "g".into(),
            producer_id: 7,
            producer_epoch: 3,
            revision: Some(revision),
            committed,
        }))
    };
    let mut group = Group::new();
    group.run(logged(GroupCommand::CommitPendingOffsets(
        CommitPendingOffsets {
            producer_id: 7,
            producer_epoch: 3,
            revision: Some(5),
            commit: commit(20),
        },
    )));
    let (mut from_whole, mut from_parts) = (Group::new(), Group::new());
    from_whole
        .machine
        .restore(1, &group.machine.checkpoint())
        .unwrap();
    let parts = group.machine.take_parts().unwrap().into_iter();
    let parts = parts.map(|(key, value)| (key, value.unwrap())).collect();
    from_parts.machine.restore_parts(1, parts).unwrap();
    for mut group in [group, from_whole, from_parts] {
        for committed in [COMMITTED, ABORTED] {
            assert_eq!(group.run(marker(3, committed)), Outcome::StaleRecord);
            assert_eq!((group.committed(), group.is_pending()), (None, true));
        }
        assert_eq!(group.run(marker(6, COMMITTED)), Outcome::Done);
        assert_eq!((group.committed(), group.is_pending()), (Some(20), false));
        let parts = group.machine.take_parts().unwrap();
        assert_eq!(
            parts.iter().filter(|it| it.1.is_some()).count(),
            1,
            "only the group remains"
        );
    }
}
