//! A seeded simulation of the deletion of empty groups, and tests of its time boundaries.
//!
//! The sweep, the term and the state machine are real. The clients and the Raft log are modelled:
//! a command can wait for any time, time out or be lost, the leader changes, and the clock jumps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use drave_raft::{Applied, StateMachine};
use tokio::sync::oneshot;
use tokio::time::Instant;
use uuid::Uuid;

use super::Sweep;
use crate::assigned::kind::Kind;
use crate::assigned::stored::{Changes, Member};
use crate::classic::{ClassicGroup, Limits};
use crate::command::{
    ChangeMembers, CommitOffsets, CommitOptions, CommitPendingOffsets, DeleteGroup, DeleteOffsets,
    EndPendingOffsets, GroupCommand, GroupRecord, MemberRecord, PartitionCommit, StoreGroup,
    TopicCommit,
};
use crate::coordinator::term::{Queued, Term};
use crate::group::Group;
use crate::machine::{CoordinatorMachine, StateView};
use crate::stored_group::GroupState;

const SEEDS: u64 = 500;
const STEPS: usize = 1_000;
const EMPTY_MS: i64 = 300_000;
const GROUPS: [&str; 3] = ["a", "b", "c"];
const TOPIC: Uuid = Uuid::from_u128(1);
const LIMITS: Limits = Limits {
    initial_rebalance_delay_ms: 0,
    members_max: 10,
    bytes_max: 1 << 20,
    coordinator_bytes_max: 1 << 20,
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    SkipBarrier,
    KeepMarkAfterWrite,
    KeepMarksAcrossTerms,
    SkipSecondCheck,
}

#[derive(Debug, PartialEq)]
enum Violation {
    DeletedWhileUsed,
    DeletedWhileJoining,
    KeptWhileEmpty,
}

#[derive(Default)]
struct World {
    random: u64,
    bug: Option<Bug>,
    now_ms: i64,
    machine: CoordinatorMachine,
    view: StateView,
    term: Term,
    /// The commands that are appended but not applied, with their timestamps.
    log: VecDeque<(i64, GroupCommand)>,
    /// The sweep in progress, and the number of commands up to and including its barrier.
    sweep: Option<(Sweep, usize)>,
    joining: BTreeSet<String>,
    revision: u64,
}

fn offsets(group: &str) -> CommitOffsets {
    let partition = PartitionCommit {
        partition: 0,
        offset: 1,
        leader_epoch: -1,
        metadata: String::new(),
    };
    CommitOffsets {
        group: group.to_owned(),
        generation: CommitOffsets::CHECKED,
        topics: vec![TopicCommit {
            id: TOPIC,
            name: "orders".to_owned(),
            metadata_index: 1,
            partitions: vec![partition],
        }],
    }
}

fn is_used(group: &GroupState) -> bool {
    group.has_members() || group.has_offsets_of(&TOPIC) || group.consumer.kind.is_share()
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let (machine, view) = CoordinatorMachine::new();
        World {
            random: seed,
            bug,
            now_ms: 1 << 40,
            machine,
            view,
            ..World::default()
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) as usize % end
    }

    fn groups(&self) -> BTreeMap<String, GroupState> {
        self.view.read().unwrap().groups.clone()
    }

    /// A record with `count` members. Without a kind, the group is a classic group.
    fn members(&mut self, id: &str, kind: Option<Kind>, count: usize) -> GroupCommand {
        self.revision += 1;
        let (group, revision) = (id.to_owned(), self.revision);
        if kind.is_none() {
            let members = vec![MemberRecord::default(); count];
            let record = GroupRecord {
                revision,
                members,
                ..GroupRecord::default()
            };
            return GroupCommand::StoreGroup(StoreGroup { group, record });
        }
        let members = (0..count).map(|id| (id.to_string(), Some(Member::default())));
        let changes = Changes {
            revision,
            is_whole: true,
            members: members.collect(),
            kind,
            ..Changes::default()
        };
        GroupCommand::ChangeMembers(ChangeMembers { group, changes })
    }

    fn request(&mut self, id: &str) -> GroupCommand {
        let group = id.to_owned();
        let (producer_id, producer_epoch, revision) = (1, 0, None);
        match self.below(16) {
            // A consumer or a mirror.
            0 => GroupCommand::CommitOffsets(offsets(id)),
            // A restore.
            1 => GroupCommand::CommitWithOptions(
                offsets(id),
                CommitOptions {
                    retention_ms: None,
                    keeps_existing: true,
                    is_late: false,
                },
            ),
            2 => GroupCommand::CommitPendingOffsets(CommitPendingOffsets {
                producer_id,
                producer_epoch,
                revision,
                commit: offsets(id),
            }),
            3..=5 => GroupCommand::EndPendingOffsets(EndPendingOffsets {
                group,
                producer_id,
                producer_epoch,
                revision,
                committed: self.below(3) > 0,
            }),
            6..=9 => GroupCommand::DeleteOffsets(DeleteOffsets {
                group,
                topics: vec![(TOPIC, vec![0])],
            }),
            10 => GroupCommand::DeleteGroup(DeleteGroup { group }),
            _ => {
                let kind = [None, Some(Kind::Consumer), Some(Kind::Share)][self.below(3)].clone();
                let count = usize::from(self.below(4) == 0);
                self.members(id, kind, count)
            }
        }
    }

    fn write(&mut self, command: GroupCommand) {
        let queued = Queued {
            command,
            deadline: Instant::now(),
            submitted: oneshot::channel().0,
        };
        if self.bug == Some(Bug::KeepMarkAfterWrite) {
            self.term.queue.push(queued);
        } else {
            self.term.push(queued);
        }
    }

    fn submit(&mut self) {
        if !self.term.queue.is_empty() {
            self.log
                .push_back((self.now_ms, self.term.queue.remove(0).command));
        }
    }

    fn apply(&mut self) -> Result<(), Violation> {
        let Some((stamp, command)) = self.log.pop_front() else {
            return Ok(());
        };
        if let Some((_, ahead)) = &mut self.sweep {
            *ahead = ahead.saturating_sub(1);
        }
        let before = matches!(command, GroupCommand::ExpireOffsets(_)).then(|| self.groups());
        self.machine.apply(
            Applied {
                index: 1,
                term: 1,
                stamp,
            },
            command,
        );
        let mut used = before.iter().flatten().filter(|(_, group)| is_used(group));
        if used.any(|(id, group)| self.groups().get(id) != Some(group)) {
            return Err(Violation::DeletedWhileUsed);
        }
        Ok(())
    }

    fn drain(&mut self) -> Result<(), Violation> {
        while !self.term.queue.is_empty() || !self.log.is_empty() {
            self.submit();
            self.apply()?;
        }
        Ok(())
    }

    /// Runs `Coordinator::sweep` up to its next wait.
    fn advance_sweep(&mut self) -> Result<(), Violation> {
        let view = self.view.clone();
        let state = view.read().unwrap();
        let Some((sweep, ahead)) = self.sweep else {
            let sweep = Sweep {
                now_ms: self.now_ms,
                empty_ms: EMPTY_MS,
            };
            if let Some(barrier) = sweep.mark(&state, &mut self.term) {
                self.write(barrier);
                self.sweep = Some((sweep, self.log.len() + self.term.queue.len()));
            }
            return Ok(());
        };
        if ahead > 0 && self.bug != Some(Bug::SkipBarrier) {
            return Ok(());
        }
        self.sweep = None;
        let groups = if self.bug == Some(Bug::SkipSecondCheck) {
            self.term.marked_for_deletion.iter().cloned().collect()
        } else {
            sweep.collect(&state, &mut self.term)
        };
        if groups.iter().any(|id| self.joining.contains(id)) {
            return Err(Violation::DeletedWhileJoining);
        }
        self.write(sweep.deletion(groups));
        Ok(())
    }

    /// Another leader keeps a prefix of the log and appends a request. Then this replica leads
    /// again.
    fn change_leader(&mut self, id: &str) {
        self.sweep.take_if(|(_, ahead)| *ahead > 0);
        let marks = self.term.marked_for_deletion.clone();
        self.term.reset(None);
        self.joining.clear();
        if self.bug == Some(Bug::KeepMarksAcrossTerms) {
            self.term.marked_for_deletion = marks;
        }
        let (kept, request) = (self.below(self.log.len() + 1), self.request(id));
        self.log.truncate(kept);
        self.log.push_back((self.now_ms, request));
    }

    fn step(&mut self) -> Result<(), Violation> {
        let id = GROUPS[self.below(GROUPS.len())];
        match self.below(40) {
            0..=5 => {
                let request = self.request(id);
                self.write(request);
            }
            6..=14 => self.submit(),
            15..=23 => self.apply()?,
            24..=28 => self.advance_sweep()?,
            29..=33 => {
                self.now_ms += [1, EMPTY_MS - 1, EMPTY_MS, 2 * EMPTY_MS, -EMPTY_MS][self.below(5)]
            }
            34 if self.joining.insert(id.to_owned()) => {
                self.term
                    .insert(id, Group::Classic(ClassicGroup::new(id, LIMITS).into()));
            }
            35 => self.change_leader(id),
            // The barrier times out.
            36 => self.sweep = None,
            _ => {
                self.joining.remove(id);
                self.term.remove(id);
            }
        }
        Ok(())
    }

    /// Runs a whole sweep without faults, `delay_ms` after the last write.
    fn sweep_after(&mut self, delay_ms: i64) -> Result<(), Violation> {
        self.drain()?;
        self.now_ms += delay_ms;
        self.sweep = None;
        for _ in 0..2 {
            self.advance_sweep()?;
            self.drain()?;
        }
        Ok(())
    }
}

fn simulate(seed: u64, bug: Option<Bug>) -> Result<(), Violation> {
    let mut world = World::new(seed, bug);
    (0..STEPS).try_for_each(|_| world.step())?;
    // The clock may have moved back at every step.
    world.sweep_after(STEPS as i64 * EMPTY_MS)?;
    let mut kept = world.groups().into_iter();
    if kept.any(|(id, group)| !is_used(&group) && !world.joining.contains(&id)) {
        return Err(Violation::KeptWhileEmpty);
    }
    Ok(())
}

#[test]
fn sweeps_delete_exactly_the_empty_groups_without_offsets() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_its_planted_bugs() {
    for (bug, violation) in [
        (Bug::SkipBarrier, Violation::DeletedWhileUsed),
        (Bug::KeepMarkAfterWrite, Violation::DeletedWhileUsed),
        (Bug::KeepMarksAcrossTerms, Violation::DeletedWhileUsed),
        (Bug::SkipSecondCheck, Violation::DeletedWhileUsed),
        (Bug::SkipSecondCheck, Violation::DeletedWhileJoining),
    ] {
        let mut found = (0..SEEDS).filter_map(|seed| simulate(seed, Some(bug)).err());
        assert!(found.any(|it| it == violation), "{bug:?}: {violation:?}");
    }
}

#[test]
fn a_group_is_deleted_only_after_it_was_empty_for_the_whole_period() {
    for kind in [None, Some(Kind::Consumer)] {
        for (delay_ms, groups) in [(-EMPTY_MS, 1), (0, 1), (EMPTY_MS - 1, 1), (EMPTY_MS, 0)] {
            let mut world = World::new(0, None);
            let empty = world.members("a", kind.clone(), 0);
            world.write(empty);
            world.sweep_after(delay_ms).unwrap();
            assert_eq!(world.groups().len(), groups, "{kind:?} after {delay_ms} ms");
        }
    }
}

#[test]
fn the_state_machine_keeps_a_commit_that_overtakes_the_deletion_within_the_period() {
    for (delay_ms, is_kept) in [(-1, true), (EMPTY_MS - 1, true), (EMPTY_MS, false)] {
        let mut world = World::new(0, None);
        let (now_ms, empty_ms) = (world.now_ms, EMPTY_MS);
        let deletion = Sweep { now_ms, empty_ms }.deletion(vec!["a".to_owned()]);
        let commit = GroupCommand::CommitOffsets(offsets("a"));
        world.log = [(now_ms, commit), (now_ms + delay_ms, deletion)].into();
        assert_eq!(world.drain().is_ok(), is_kept, "{delay_ms} ms");
    }
}
