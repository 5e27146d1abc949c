//! Tests of streams groups under lost responses, failed writes and leader changes.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use proptest::prelude::*;
use uuid::Uuid;

use super::clients::{Client, Event, REBALANCE_TIMEOUT_MS, Run, SESSION_TIMEOUT_MS, World, events};
use crate::assigned::partitions::Partitions;
use crate::assigned::reconcile::step;
use crate::assigned::stored::Member;
use crate::assigned::{AWAY, LEAVE, MemberKind};
use crate::command::{PartitionCommit, TopicCommit};
use crate::streams::requests::StreamsResponse;
use crate::streams::status::StatusCode;
use crate::streams::tasks::{Role, id, is_active, subtopology};

fn thread(id: &str, process: &str) -> Client {
    Client {
        process: Some(process.to_owned()),
        ..Client::new(id)
    }
}

/// The partition indexes of a member's tasks in the stateful subtopology.
fn tasks(client: &Client, role: Role) -> Vec<i32> {
    let found = client.owned.of(id(role, 0)).into_iter().flatten();
    found.copied().collect()
}

fn streams_response(world: &mut World, client: &Client) -> StreamsResponse {
    let accepted = world.send(client.heartbeat()).expect("a member");
    accepted.streams.expect("a member of a streams group")
}

fn codes(response: &StreamsResponse) -> Vec<StatusCode> {
    response.statuses.iter().map(|status| status.code).collect()
}

#[test]
fn standby_tasks_run_in_another_process_and_become_active_on_failure() {
    let mut world = World::of_application(&[2, 1, 2]);
    let (mut one, mut two) = (thread("one", "a"), thread("two", "b"));
    for _ in 0..4 {
        one.beat(&mut world);
        two.beat(&mut world);
    }
    assert_eq!(world.group.phase(), "Stable");
    assert_eq!(
        (
            tasks(&one, Role::Active).len(),
            tasks(&two, Role::Active).len()
        ),
        (1, 1)
    );
    assert_eq!(tasks(&one, Role::Active), tasks(&two, Role::Standby));
    assert_eq!(tasks(&two, Role::Active), tasks(&one, Role::Standby));
    world.pass(SESSION_TIMEOUT_MS / 2);
    one.beat(&mut world);
    world.pass(SESSION_TIMEOUT_MS / 2);
    for _ in 0..3 {
        one.beat(&mut world);
    }
    assert_eq!(tasks(&one, Role::Active), [0, 1]);
    assert_eq!(
        tasks(&one, Role::Standby),
        [0; 0],
        "there is no other process"
    );
}

/// A member with one active task and one standby, whose only peer has just left.
fn survivor() -> (World, Client) {
    let mut world = World::of_application(&[2, 1, 2]);
    let (mut one, mut two) = (thread("one", "a"), thread("two", "b"));
    for _ in 0..4 {
        one.beat(&mut world);
        two.beat(&mut world);
    }
    world.send(two.leaving(LEAVE)).unwrap();
    (world, one)
}

#[test]
fn a_standby_is_promoted_in_one_response() {
    let (mut world, mut one) = survivor();
    one.beat(&mut world);
    assert_eq!(tasks(&one, Role::Active), [0, 1]);
    assert_eq!(tasks(&one, Role::Standby), [0; 0]);
}

#[test]
fn a_member_that_misses_a_promotion_is_not_fenced() {
    let (mut world, mut one) = survivor();
    world.send(one.heartbeat()).unwrap();
    one.has_failed = true;
    one.beat(&mut world);
    assert_eq!(tasks(&one, Role::Active), [0, 1]);
}

fn task(role: Role) -> Partitions {
    Partitions::from_iter([(id(role, 0), 0)])
}

fn member(assigned: Role, target: Partitions) -> Member {
    Member {
        assigned: task(assigned),
        target,
        streams: Some(Default::default()),
        ..Member::default()
    }
}

#[test]
fn a_standby_stays_until_its_active_task_is_free() {
    let waiting = step(
        &member(Role::Standby, task(Role::Active)),
        1,
        None,
        |_, _| false,
    );
    assert_eq!(waiting.assigned, task(Role::Standby));
    let promoted = step(&waiting, 1, None, |_, _| true);
    assert_eq!(promoted.assigned, task(Role::Active));
}

#[test]
fn an_active_task_becomes_a_standby_in_the_response_that_revokes_it() {
    let (active, standby) = (task(Role::Active), task(Role::Standby));
    let demoted = step(&member(Role::Active, standby.clone()), 1, None, |_, _| true);
    assert_eq!((&demoted.assigned, &demoted.revoking), (&standby, &active));
    assert_eq!(step(&demoted, 1, Some(&active), |_, _| true), demoted);
    let done = step(&demoted, 1, Some(&standby), |_, _| true);
    assert_eq!((done.epoch, done.revoking.is_empty()), (1, true));
}

#[test]
fn a_task_is_not_released_while_the_member_reports_its_former_role() {
    let promoted = member(Role::Active, Partitions::default());
    let next = step(&promoted, 1, Some(&task(Role::Standby)), |_, _| true);
    assert_eq!(next.revoking, task(Role::Active));
}

#[test]
fn a_commit_may_use_the_previous_epoch_for_a_retained_task() {
    let mut world = World::of_application(&[2, 1, 2]);
    let (mut one, mut two) = (thread("one", "a"), thread("two", "b"));
    for _ in 0..4 {
        one.beat(&mut world);
        two.beat(&mut world);
    }
    let kept = tasks(&one, Role::Active)[0];
    let may_commit = |partition: i32, epoch: i32| {
        let commit = TopicCommit {
            id: Uuid::nil(),
            name: "topic-0".to_owned(),
            metadata_index: 0,
            partitions: vec![PartitionCommit {
                partition,
                offset: 1,
                leader_epoch: -1,
                metadata: String::new(),
            }],
        };
        world.may_commit("one", epoch, &[commit])
    };
    assert!(may_commit(kept, one.epoch - 1));
    assert!(!may_commit(1 - kept, one.epoch - 1), "the task was revoked");
    assert!(!may_commit(kept, one.epoch + 1));
}

#[test]
fn the_assignment_is_resent_only_to_a_member_that_reports_different_tasks() {
    let mut world = World::of_application(&[2, 1, 2]);
    let mut one = thread("one", "a");
    one.beat(&mut world);
    assert_eq!(world.send(one.heartbeat()).unwrap().assignment, None);
    let missed = std::mem::take(&mut one.owned);
    assert_eq!(
        world.send(one.heartbeat()).unwrap().assignment,
        Some(missed)
    );
}

#[test]
fn a_missed_assignment_is_resent_once_the_target_is_current() {
    let mut world = World::of_application(&[2, 1, 2]);
    world.configure("streams.assignment.interval.ms", "100");
    let mut one = thread("one", "a");
    one.beat(&mut world);
    let missed = std::mem::take(&mut one.owned);
    world.configure("streams.num.standby.replicas", "0");
    one.beat(&mut world);
    assert!(one.owned.is_empty());
    world.pass(100);
    one.beat(&mut world);
    assert_eq!(one.owned, missed);
}

#[test]
fn a_new_group_waits_for_more_members() {
    let mut world = World::of_application(&[2, 1, 2]);
    world.configure("streams.initial.rebalance.delay.ms", "500");
    let mut one = thread("one", "a");
    one.beat(&mut world);
    assert_eq!((one.epoch, one.owned.is_empty()), (1, true));
    assert_eq!(
        codes(&streams_response(&mut world, &one)),
        [StatusCode::AssignmentDelayed]
    );
    world.pass(499);
    one.beat(&mut world);
    assert!(one.owned.is_empty());
    world.pass(1);
    one.beat(&mut world);
    assert_eq!(tasks(&one, Role::Active), [0, 1]);
    assert!(codes(&streams_response(&mut world, &one)).is_empty());
}

#[test]
fn tasks_are_assigned_once_all_topics_exist() {
    let mut world = World::of_application(&[2, 1]);
    let mut one = thread("one", "a");
    one.beat(&mut world);
    let response = streams_response(&mut world, &one);
    assert_eq!(codes(&response), [StatusCode::MissingInternalTopics]);
    let missing: Vec<_> = response
        .missing
        .iter()
        .map(|it| (&*it.name, it.partitions))
        .collect();
    assert_eq!(
        (missing, world.group.phase()),
        (vec![("topic-2", 2)], "NotReady")
    );
    world.resize(2, 2);
    one.beat(&mut world);
    assert_eq!(tasks(&one, Role::Active), [0, 1]);
}

#[test]
fn a_member_with_a_different_topology_is_rejected() {
    let mut world = World::of_application(&[2, 1, 2]);
    thread("one", "a").beat(&mut world);
    let mut other = thread("two", "b").heartbeat();
    let MemberKind::Streams(streams) = &mut other.kind else {
        panic!("not a streams member");
    };
    let mut topology = streams.topology.as_deref().cloned().expect("topology");
    topology.subtopologies[1].sources.push("more".to_owned());
    streams.topology = Some(topology.into());
    let refused = world.send(other).expect_err("a refusal");
    assert_eq!(refused.error, ResponseError::InvalidRequest);
}

#[test]
fn a_static_member_that_restarts_is_assigned_the_same_tasks() {
    let mut world = World::of_application(&[4, 1, 4]);
    let (mut one, mut two) = (thread("one", "a"), thread("two", "b"));
    one.instance_id = Some("first".to_owned());
    for _ in 0..4 {
        one.beat(&mut world);
        two.beat(&mut world);
    }
    let before = tasks(&one, Role::Active);
    world.send(one.leaving(AWAY)).expect("the member leaves");
    let mut again = thread("again", "c");
    again.instance_id = one.instance_id;
    again.beat(&mut world);
    assert_eq!((tasks(&again, Role::Active), before.len()), (before, 2));
}

#[test]
fn a_rejoining_member_has_no_pending_revocation() {
    let mut world = World::of_application(&[4, 1, 4]);
    let (mut one, mut two) = (thread("one", "a"), thread("two", "b"));
    one.beat(&mut world);
    two.beat(&mut world);
    let before = one.owned.clone();
    one.beat(&mut world);
    assert!(one.owned != before, "the member must revoke tasks");
    (one.epoch, one.owned) = (0, Partitions::default());
    for _ in 0..=10 {
        one.beat(&mut world);
        two.beat(&mut world);
        world.pass(REBALANCE_TIMEOUT_MS / 10);
    }
    assert_eq!(world.group.state().members.len(), 2);
}

/// Checks that no task is active twice, and that no process has a task twice.
fn check(run: &Run) -> Result<(), TestCaseError> {
    let mut active = Partitions::default();
    let mut by_process = BTreeSet::new();
    for client in &run.clients {
        for (topic, partition) in client.owned.iter() {
            let is_first = !active.contains(topic, partition);
            prop_assert!(!is_active(topic) || is_first, "{:?}", run.clients);
            active.insert(topic, partition);
            let task = (&client.process, subtopology(topic), partition);
            prop_assert!(by_process.insert(task), "{:?}", run.clients);
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn no_task_is_active_twice_or_shares_a_process_with_its_standby(events in events()) {
        let clients = [("one", "a"), ("two", "a"), ("three", "b")];
        let clients = clients.map(|(id, process)| thread(id, process)).to_vec();
        let world = World::of_application(&[3, 1, 3]);
        let mut run = Run { world, clients, crashes: 0 };
        for event in events {
            run.happen(event);
            check(&run)?;
        }
        for (topic, partitions) in [(0, 4), (1, 2), (2, 4)] {
            run.happen(Event::Resize(topic, partitions));
        }
        for _ in 0..30 {
            run.settle(check)?;
        }
        prop_assert_eq!(run.world.group.phase(), "Stable");
        let all = run.clients.iter().flat_map(|client| client.owned.iter());
        let (active, standby): (Vec<_>, Vec<_>) = all.partition(|(topic, _)| is_active(*topic));
        prop_assert_eq!((active.len(), standby.len()), (6, 4));
        let epoch = run.world.group.state().epoch;
        run.happen(Event::ChangeLeader);
        run.settle(check)?;
        prop_assert_eq!(run.world.group.state().epoch, epoch, "a needless rebalance");
    }
}
