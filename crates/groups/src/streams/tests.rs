//! Tests of internal topic planning and task assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_metadata::state::image::{Image, Placement, Topic};
use proptest::prelude::*;
use uuid::Uuid;

use super::assignor::{Offsets, Work, Worker, assign};
use super::client::StreamsClient;
use super::plan::{check, plan};
use super::status::StatusCode;
use super::tasks::{Role, Task, has, id, is_active, subtopology};
use super::topology::{InternalTopic, Subtopology, Topology};
use crate::assigned::partitions::Partitions;

fn image(topics: &[(&str, usize)]) -> Image {
    let mut image = Image::default();
    for (number, (name, partitions)) in topics.iter().enumerate() {
        let topic = Topic {
            id: Uuid::from_u128(number as u128 + 1),
            name: (*name).to_owned(),
            partitions: vec![Placement::new(1024, Vec::new()); *partitions],
            configs: BTreeMap::new(),
        };
        image.topics.insert((*name).to_owned(), Arc::new(topic));
    }
    image
}

fn internal(name: &str, partitions: i32) -> InternalTopic {
    InternalTopic {
        name: name.to_owned(),
        partitions,
        ..InternalTopic::default()
    }
}

/// A topology that writes the words of lines to a repartition topic, and counts them in a second
/// subtopology.
fn word_count(repartition: i32) -> Topology {
    let split = Subtopology {
        id: "0".to_owned(),
        sources: vec!["lines".to_owned()],
        repartition_sinks: vec!["words".to_owned()],
        ..Subtopology::default()
    };
    let count = Subtopology {
        id: "1".to_owned(),
        repartition_sources: vec![internal("words", repartition)],
        changelogs: vec![internal("counts", 0)],
        ..Subtopology::default()
    };
    Topology::new(0, vec![count, split])
}

fn fault(topology: &Topology, topics: &[(&str, usize)]) -> Option<StatusCode> {
    plan(topology, &image(topics)).fault.map(|it| it.code)
}

#[test]
fn internal_topics_inherit_the_partition_count_of_their_upstream_topics() {
    let missing = |topology: &Topology| plan(topology, &image(&[("lines", 3)])).missing;
    let follows = missing(&word_count(0));
    assert_eq!(follows, [internal("counts", 3), internal("words", 3)]);
    let chosen = missing(&word_count(5));
    assert_eq!(chosen, [internal("counts", 5), internal("words", 5)]);
    let all = [("lines", 3), ("words", 5), ("counts", 5)];
    let planned = plan(&word_count(5), &image(&all));
    assert_eq!((planned.tasks, planned.fault), (Some(vec![3, 5]), None));
}

#[test]
fn the_status_reports_missing_and_incorrectly_partitioned_topics() {
    let topology = word_count(0);
    let missing = Some(StatusCode::MissingSourceTopics);
    assert_eq!(fault(&topology, &[("words", 3)]), missing);
    let missing = Some(StatusCode::MissingInternalTopics);
    assert_eq!(fault(&topology, &[("lines", 3), ("words", 3)]), missing);
    let incorrect = Some(StatusCode::IncorrectlyPartitionedTopics);
    let wrong = [("lines", 3), ("words", 3), ("counts", 2)];
    assert_eq!(fault(&topology, &wrong), incorrect);
}

#[test]
fn a_topology_above_the_task_limit_gets_no_tasks() {
    let copy = |number: usize| Subtopology {
        id: number.to_string(),
        sources: vec!["lines".to_owned()],
        ..Subtopology::default()
    };
    let topology = |count| Topology::new(0, (0..count).map(copy).collect());
    let tasks = |count| plan(&topology(count), &image(&[("lines", 1_000)])).tasks;
    assert_eq!(tasks(100), Some(vec![1_000; 100]));
    assert_eq!(tasks(101), None);
}

#[test]
fn copartitioned_topics_need_the_same_partition_count() {
    let joined = |names: &[&str], between: Vec<InternalTopic>| {
        let all: BTreeSet<String> = ["a", "b", "words"].map(str::to_owned).into();
        let join = Subtopology {
            id: "1".to_owned(),
            sources: names.iter().map(|name| (*name).to_owned()).collect(),
            copartitioned: vec![
                (all.into_iter())
                    .filter(|it| {
                        names.contains(&it.as_str()) || between.iter().any(|b| b.name == *it)
                    })
                    .collect(),
            ],
            repartition_sources: between,
            ..Subtopology::default()
        };
        let write = word_count(0).subtopologies.remove(0);
        Topology::new(0, vec![write, join])
    };
    let topics = [("lines", 7), ("a", 3), ("b", 2)];
    let incorrect = Some(StatusCode::IncorrectlyPartitionedTopics);
    assert_eq!(fault(&joined(&["a", "b"], Vec::new()), &topics), incorrect);
    let fixed = joined(&["a"], vec![internal("words", 4)]);
    assert_eq!(fault(&fixed, &topics), incorrect);
    let open = joined(&["a"], vec![internal("words", 0)]);
    let planned = plan(&open, &image(&topics));
    assert_eq!(planned.missing, [internal("words", 3)]);
}

#[test]
fn a_topology_without_a_source_topic_is_refused() {
    assert_eq!(check(&word_count(0)), Ok(()));
    let mut circle = word_count(0);
    circle.subtopologies.remove(0);
    assert!(check(&circle).is_err_and(|why| why.contains("words")));
    circle.subtopologies[0].repartition_sources.clear();
    assert!(check(&circle).is_err_and(|why| why.contains("has no source topic")));
}

#[derive(Clone, Debug)]
struct Group {
    subtopologies: Vec<(i32, bool)>,
    standbys: usize,
    /// Each member's process. Even processes are in one zone, and odd ones in another.
    members: Vec<u16>,
}

fn groups() -> impl Strategy<Value = Group> {
    let subtopologies = proptest::collection::vec((0..6i32, any::<bool>()), 1..4);
    let members = proptest::collection::vec(0..4u16, 1..7);
    let group = (subtopologies, 0..3usize, members);
    group.prop_map(|(subtopologies, standbys, members)| Group {
        subtopologies,
        standbys,
        members,
    })
}

impl Group {
    fn assign(&self, before: &[Partitions], offsets: &Offsets) -> Vec<Partitions> {
        self.assign_with(before, offsets, |_| {})
    }

    fn assign_with(
        &self,
        before: &[Partitions],
        offsets: &Offsets,
        adjust: fn(&mut Work<'_>),
    ) -> Vec<Partitions> {
        let clients = self.members.iter().map(|process| StreamsClient {
            process_id: process.to_string(),
            tags: [
                ("zone", process % 2),
                ("host", process / 4),
                ("pool", (*process).min(20)),
            ]
            .map(|(tag, value)| (tag.to_owned(), value.to_string()))
            .into(),
            ..StreamsClient::default()
        });
        let clients: Vec<StreamsClient> = clients.collect();
        let none = Partitions::default();
        let members = clients.iter().enumerate().map(|(at, client)| Worker {
            client,
            before: before.get(at).unwrap_or(&none),
            offsets: (at == 0).then_some(offsets),
        });
        let mut work = Work {
            subtopologies: self.subtopologies.clone(),
            standbys: self.standbys,
            tags: vec!["zone"],
            members: members.collect(),
            has_changed: true,
        };
        adjust(&mut work);
        assign(&work)
    }

    fn processes(&self) -> BTreeSet<u16> {
        self.members.iter().copied().collect()
    }

    /// Checks the processes that hold each task, and that the active tasks are balanced.
    fn check(&self, assigned: &[Partitions]) -> Result<(), TestCaseError> {
        let mut active = BTreeSet::new();
        let mut holders: BTreeMap<Task, Vec<u16>> = BTreeMap::new();
        for (tasks, process) in assigned.iter().zip(&self.members) {
            for (topic, partition) in tasks.iter() {
                let task = (subtopology(topic), partition);
                holders.entry(task).or_default().push(*process);
                prop_assert!(
                    !is_active(topic) || active.insert(task),
                    "two have {task:?}"
                );
            }
        }
        let all = self.subtopologies.iter().map(|(count, _)| *count as usize);
        prop_assert_eq!(active.len(), all.sum::<usize>());
        for ((subtopology, _), processes) in &holders {
            let distinct: BTreeSet<&u16> = processes.iter().collect();
            prop_assert_eq!(distinct.len(), processes.len(), "two copies in one process");
            let standbys = if self.subtopologies[*subtopology].1 {
                self.standbys.min(self.processes().len() - 1)
            } else {
                0
            };
            prop_assert_eq!(processes.len(), 1 + standbys);
            let zones = |of: &[u16]| of.iter().map(|it| it % 2).collect::<BTreeSet<_>>().len();
            prop_assert_eq!(zones(processes), zones(&self.members).min(1 + standbys));
        }
        let count = |tasks: &Partitions| tasks.iter().filter(|(it, _)| is_active(*it)).count();
        let most = assigned.iter().map(count).max();
        let fewest = assigned.iter().map(count).min();
        prop_assert!(most <= fewest.map(|fewest| fewest + 1), "{assigned:?}");
        Ok(())
    }
}

proptest! {
    #[test]
    fn each_task_is_active_once_with_standbys_in_other_processes(
        group in groups(), joined in proptest::option::of(0..4u16), left in any::<bool>()
    ) {
        let none = Offsets::new();
        let first = group.assign(&[], &none);
        group.check(&first)?;
        prop_assert_eq!(&group.assign(&first, &none), &first, "the assignment is not stable");
        let mut changed = group.clone();
        let mut before = first;
        changed.members.extend(joined);
        if left && changed.members.len() > 1 {
            changed.members.remove(0);
            before.remove(0);
        }
        let second = changed.assign(&before, &none);
        changed.check(&second)?;
        prop_assert_eq!(&changed.assign(&second, &none), &second, "the assignment is not stable");
    }

    #[test]
    fn remaining_members_keep_their_tasks_when_a_member_leaves(count in 0..20i32, members in 2..6u16) {
        let mut group = Group {
            subtopologies: vec![(count, true)],
            standbys: 1,
            members: (0..members).collect(),
        };
        let mut before = group.assign(&[], &Offsets::new());
        group.members.remove(0);
        before.remove(0);
        let after = group.assign(&before, &Offsets::new());
        for (before, after) in before.iter().zip(&after) {
            let active = before.iter().filter(|(topic, _)| is_active(*topic));
            prop_assert!(active.collect::<Partitions>().is_within(after));
        }
    }
}

#[test]
fn a_restarted_member_is_assigned_the_tasks_for_which_it_has_local_state() {
    let group = Group {
        subtopologies: vec![(4, true)],
        standbys: 0,
        members: vec![0, 1],
    };
    let offsets: Offsets = [((0, 1), 10), ((0, 3), 20)].into();
    let assigned = group.assign(&[], &offsets);
    let expected = [1, 3].map(|partition| (id(Role::Active, 0), partition));
    assert_eq!(assigned[0], expected.into_iter().collect());
}

#[test]
fn standbys_are_placed_in_another_zone_if_possible() {
    let group = Group {
        subtopologies: vec![(6, true)],
        standbys: 1,
        members: vec![0, 2, 1],
    };
    let assigned = group.assign(&[], &Offsets::new());
    let copied = |member: usize| assigned[member].of(id(Role::Standby, 0)).map(BTreeSet::len);
    assert_eq!(copied(2), Some(4), "the standbys of the other two members");
}

impl Group {
    /// Stateful tasks with one standby each.
    fn with_standbys(processes: u16, threads: u16, tasks: i32) -> Group {
        Group {
            subtopologies: vec![(tasks, true)],
            standbys: 1,
            members: (0..threads).flat_map(|_| 0..processes).collect(),
        }
    }

    fn assign_without_tags(&self, before: &[Partitions]) -> Vec<Partitions> {
        self.assign_with(before, &Offsets::new(), |work| work.tags.clear())
    }
}

#[test]
fn the_tasks_of_a_failed_process_go_to_the_processes_with_their_standbys() {
    let shapes = [
        (3, 1, 3),
        (4, 1, 4),
        (6, 1, 6),
        (4, 1, 12),
        (5, 1, 40),
        (3, 2, 12),
        (4, 3, 12),
    ];
    for (processes, threads, tasks) in shapes {
        for failed in 0..processes {
            let mut group = Group::with_standbys(processes, threads, tasks);
            let members = group.members.iter().zip(group.assign_without_tags(&[]));
            let before: Vec<Partitions>;
            (group.members, before) = members.filter(|(it, _)| **it != failed).unzip();
            for (process, after) in group.members.iter().zip(group.assign_without_tags(&before)) {
                for (_, task) in after.iter().filter(|(topic, _)| is_active(*topic)) {
                    let mut members = group.members.iter().zip(&before);
                    let has_state = members.any(|it| it.0 == process && has(it.1, (0, task)));
                    assert!(has_state, "task {task} starts cold in {group:?}");
                }
            }
        }
    }
}

#[test]
fn standbys_move_to_another_zone_and_host_when_both_tags_are_configured() {
    let group = Group::with_standbys(80, 1, 200);
    let before = group.assign_without_tags(&[]);
    let assigned = group.assign_with(&before, &Offsets::new(), |work| work.tags.push("host"));
    group.check(&assigned).unwrap();
    for task in 0..200 {
        let holders = (0..80).filter(|it| has(&assigned[*it], (0, task)));
        assert_eq!(holders.map(|it| it / 4).collect::<BTreeSet<_>>().len(), 2);
    }
}

#[test]
fn uneven_standbys_move_only_if_the_group_has_changed() {
    let group = Group::with_standbys(3, 1, 2);
    let tasks = |active, standby| {
        Partitions::from_iter([
            (id(Role::Active, 0), active),
            (id(Role::Standby, 0), standby),
        ])
    };
    let before = [tasks(0, 1), tasks(1, 0), Partitions::default()];
    let checked = group.assign_with(&before, &Offsets::new(), |work| work.has_changed = false);
    assert_eq!(checked, before);
    assert!(!group.assign(&before, &Offsets::new())[2].is_empty());
}

#[test]
fn the_cost_of_an_assignment_is_about_linear_in_the_size_of_the_group() {
    drave_corpus::growth::assert_linear(40, |size| {
        let (processes, tasks) = (size as u16, 5 * size as i32);
        move || {
            let half = Group::with_standbys(processes / 2, 1, tasks).assign(&[], &Offsets::new());
            Group::with_standbys(processes, 1, tasks).assign(&half, &Offsets::new());
        }
    });
}

#[test]
fn the_cost_stays_linear_if_most_processes_share_one_of_many_tag_values() {
    drave_corpus::growth::assert_linear(100, |size| {
        let group = Group::with_standbys(size as u16, 1, size as i32);
        move || {
            group.assign_with(&[], &Offsets::new(), |work| work.tags = vec!["pool"]);
        }
    });
}

#[test]
fn a_standby_is_promoted_even_if_another_member_has_fewer_stateful_tasks() {
    let group = Group {
        subtopologies: vec![(2, true), (1, false)],
        ..Group::with_standbys(2, 1, 0)
    };
    let before = [
        Partitions::from_iter([(id(Role::Active, 0), 0), (id(Role::Standby, 0), 1)]),
        Partitions::from_iter([(id(Role::Active, 1), 0), (id(Role::Standby, 0), 0)]),
    ];
    assert!(group.assign_without_tags(&before)[0].contains(id(Role::Active, 0), 1));
}
