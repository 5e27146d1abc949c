//! Replays the history of a group with one of the assignors, and measures each rebalance.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::assigned::assignors::{self, ASSIGNORS, SHARE_ASSIGNOR, Subscriber};
use crate::assigned::partitions::Partitions;
use crate::streams::assignor::{Offsets, STICKY, Work, Worker, assign};
use crate::streams::client::StreamsClient;
use crate::streams::tasks::{Role, Task, id, is_active, subtopology};

pub(super) type Figures = BTreeMap<&'static str, usize>;

const TOPICS: usize = 4;

#[derive(Default)]
struct Member {
    client: StreamsClient,
    /// A bit for each subscribed topic.
    topics: usize,
    /// Partitions are represented as active tasks.
    assigned: Partitions,
    on_disk: Offsets,
}

#[derive(Default)]
pub(super) struct Group<'a> {
    assignor: &'a str,
    /// This many topics, from the first on, stand for stateful subtopologies.
    stateful: usize,
    standbys: usize,
    topics: [i32; TOPICS],
    /// Members by thread and instance.
    members: BTreeMap<(usize, usize), Member>,
    /// The tasks that each instance had when it left.
    stopped: BTreeMap<usize, BTreeSet<Task>>,
}

impl Group<'_> {
    pub(super) fn new(assignor: &str, stateful: usize, standbys: usize) -> Group<'_> {
        Group {
            assignor,
            stateful,
            standbys,
            ..Group::default()
        }
    }

    /// Spaces separate the rebalances of a history, and commas the changes before a rebalance. A
    /// change is `tTOPIC:PARTITIONS`, `+INSTANCE:THREADS:TOPICS` or `-INSTANCE`.
    pub(super) fn replay(mut self, history: &str, figures: &mut Figures) {
        for step in history.split(' ') {
            step.split(',').for_each(|change| self.change(change));
            let assigned = self.assign();
            self.measure(&assigned, figures);
            for (member, assigned) in self.members.values_mut().zip(&assigned) {
                member.assigned = assigned.clone();
                member.on_disk.clear();
            }
        }
        let last = self.members.values().map(|it| &it.assigned);
        assert!(last.eq(&self.assign()), "unstable after {history}");
    }

    fn change(&mut self, change: &str) {
        let (kind, numbers) = change.split_at(1);
        let numbers: Vec<usize> = numbers.split(':').map(|it| it.parse().unwrap()).collect();
        match (kind, &numbers[..]) {
            ("t", &[topic, partitions]) => self.topics[topic] = partitions as i32,
            ("+", &[instance, threads, topics]) => {
                for thread in 0..threads {
                    let on_disk = self.stopped.remove(&instance).into_iter().flatten();
                    let member = self.members.entry((thread, instance)).or_default();
                    member.client.process_id = instance.to_string();
                    member.topics = topics;
                    member.on_disk = on_disk.map(|task| (task, 1)).collect();
                }
            }
            ("-", &[instance]) => {
                self.stopped.insert(instance, self.state(instance));
                self.members.retain(|key, _| key.1 != instance);
            }
            _ => panic!("an unknown change: {change}"),
        }
    }

    /// The stateful tasks whose state an instance has.
    fn state(&self, instance: usize) -> BTreeSet<Task> {
        let threads = (0..).map_while(|thread| self.members.get(&(thread, instance)));
        let tasks = threads.flat_map(|it| {
            let assigned = it.assigned.iter().map(|(id, at)| (subtopology(id), at));
            assigned.chain(it.on_disk.keys().copied())
        });
        tasks.filter(|task| task.0 < self.stateful).collect()
    }

    fn assign(&self) -> Vec<Partitions> {
        let topics = self.topics.into_iter().enumerate();
        if self.assignor == STICKY {
            let members = self.members.values().map(|it| Worker {
                client: &it.client,
                before: &it.assigned,
                offsets: Some(&it.on_disk),
            });
            return assign(&Work {
                subtopologies: topics.map(|(at, it)| (it, at < self.stateful)).collect(),
                standbys: self.standbys,
                tags: Vec::new(),
                has_changed: true,
                members: members.collect(),
            });
        }
        let subscriptions = self.members.values().map(|it| {
            let subscribed = (0..TOPICS).filter(|at| it.topics >> at & 1 == 1);
            subscribed.map(|at| id(Role::Active, at)).collect()
        });
        let members = self.members.values().enumerate();
        let members = members.map(|(subscription, it)| Subscriber {
            subscription,
            before: &it.assigned,
        });
        let topics = topics.filter(|(_, partitions)| *partitions > 0);
        let mut known = ASSIGNORS.iter().chain([&SHARE_ASSIGNOR]);
        let (_, assignor) = known.find(|it| it.0 == self.assignor).unwrap();
        assignor(&assignors::Task {
            topics: topics.map(|(at, it)| (id(Role::Active, at), it)).collect(),
            subscriptions: subscriptions.collect(),
            members: members.collect(),
        })
    }

    fn measure(&self, assigned: &[Partitions], figures: &mut Figures) {
        let mut add = |name, value: usize| *figures.entry(name).or_default() += value;
        let mut moves = 0;
        let mut readers = BTreeMap::new();
        for (((_, instance), member), assigned) in self.members.iter().zip(assigned) {
            let state = self.state(*instance);
            for (id, at) in assigned.iter() {
                let task = (subtopology(id), at);
                let is_cold = task.0 < self.stateful && !state.contains(&task);
                add("restores", is_cold.into());
                if is_active(id) {
                    add("cold_starts", is_cold.into());
                    moves += usize::from(!member.assigned.contains(id, at));
                    *readers.entry((id, at)).or_insert(0) += 1;
                }
            }
        }
        add("moves", moves);
        add("avoidable_moves", moves.saturating_sub(self.moves_min()));
        let load = |it| readers.get(&it).map_or(0, |count| 1_000 / count);
        let stateful_load =
            |it: (Uuid, i32)| load(it) * usize::from(subtopology(it.0) < self.stateful);
        add("spread", spread(assigned, load));
        add("stateful_spread", spread(assigned, stateful_load));
        add("spread_with_standbys", spread(assigned, |_| 1_000));
    }

    /// The fewest moves that balance the group, if all members have the same subscription.
    fn moves_min(&self) -> usize {
        let all = self.topics.iter().sum::<i32>() as usize;
        let (quota, remainder) = (all / self.members.len(), all % self.members.len());
        let (mut within_quota, mut above_quota) = (0, 0);
        for member in self.members.values() {
            let active = member.assigned.iter().filter(|(id, _)| is_active(*id));
            let count = active
                .filter(|(id, at)| *at < self.topics[subtopology(*id)])
                .count();
            within_quota += count.min(quota);
            above_quota += usize::from(count > quota);
        }
        all.saturating_sub(within_quota + above_quota.min(remainder))
    }
}

fn spread(assigned: &[Partitions], load: impl Fn((Uuid, i32)) -> usize) -> usize {
    let loads = assigned.iter().map(|it| it.iter().map(&load).sum());
    let loads: BTreeSet<usize> = loads.collect();
    loads.last().unwrap() - loads.first().unwrap()
}
