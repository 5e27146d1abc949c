//! Tests of the assignors on generated groups whose members and topics change.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use uuid::Uuid;

use super::{ASSIGNORS, Assignor, Partitions, Subscriber, Task, range, simple, uniform};

fn topic(number: usize) -> Uuid {
    Uuid::from_u128(number as u128)
}

/// A group: partitions of each topic, and the topics and previous partitions of each member.
#[derive(Clone, Debug)]
struct Group {
    topics: Vec<i32>,
    members: Vec<(BTreeSet<usize>, Partitions)>,
}

impl Group {
    /// Members that are all subscribed to the same topics.
    fn alike(topics: &[i32], members: usize) -> Group {
        let all: BTreeSet<usize> = (0..topics.len()).collect();
        Group {
            topics: topics.to_vec(),
            members: vec![(all, Partitions::default()); members],
        }
    }

    fn assign(&mut self, assignor: Assignor) -> Vec<Partitions> {
        let topics = self.topics.iter().enumerate();
        let mut subscriptions: Vec<BTreeSet<Uuid>> = Vec::new();
        let mut members = Vec::new();
        for (wanted, before) in &self.members {
            let wanted: BTreeSet<Uuid> = wanted.iter().copied().map(topic).collect();
            let known = subscriptions.iter().position(|known| *known == wanted);
            let subscription = known.unwrap_or_else(|| {
                subscriptions.push(wanted);
                subscriptions.len() - 1
            });
            members.push(Subscriber {
                subscription,
                before,
            });
        }
        let assigned = assignor(&Task {
            topics: topics.map(|(at, count)| (topic(at), *count)).collect(),
            subscriptions,
            members,
        });
        for ((_, before), now) in self.members.iter_mut().zip(&assigned) {
            *before = now.clone();
        }
        assigned
    }

    /// Fails unless each partition of a subscribed topic is assigned to exactly one subscriber.
    fn check(&self, assigned: &[Partitions]) -> Result<(), TestCaseError> {
        let mut owners: BTreeMap<(Uuid, i32), usize> = BTreeMap::new();
        for (member, partitions) in assigned.iter().enumerate() {
            for partition in partitions.iter() {
                let other = owners.insert(partition, member);
                prop_assert_eq!(other, None, "{:?} has two owners", partition);
            }
        }
        for (at, count) in self.topics.iter().enumerate() {
            let wants = |member: &usize| self.members[*member].0.contains(&at);
            let is_wanted = (0..self.members.len()).any(|member| wants(&member));
            for partition in 0..*count {
                let owner = owners.remove(&(topic(at), partition));
                prop_assert_eq!(owner.is_some(), is_wanted);
                prop_assert!(owner.is_none_or(|owner| wants(&owner)));
            }
        }
        prop_assert!(owners.is_empty(), "these don't exist: {:?}", owners);
        Ok(())
    }
}

fn count(partitions: &Partitions) -> usize {
    partitions.iter().count()
}

fn groups() -> impl Strategy<Value = Group> {
    let topics = proptest::collection::vec(0..12i32, 1..6);
    topics.prop_flat_map(|topics| {
        let wanted = proptest::collection::btree_set(0..topics.len(), 0..=topics.len());
        let members = proptest::collection::vec(wanted, 1..8);
        members.prop_map(move |members| Group {
            topics: topics.clone(),
            members: (members
                .into_iter()
                .map(|wanted| (wanted, Partitions::default())))
            .collect(),
        })
    })
}

/// A change to a group between two assignments.
#[derive(Clone, Debug)]
enum Event {
    Join(BTreeSet<usize>),
    Leave(usize),
    Resubscribe(usize, BTreeSet<usize>),
    Resize(usize, i32),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let wanted = || proptest::collection::btree_set(0..5usize, 0..5);
    let event = prop_oneof![
        wanted().prop_map(Event::Join),
        any::<usize>().prop_map(Event::Leave),
        (any::<usize>(), wanted()).prop_map(|(member, wanted)| Event::Resubscribe(member, wanted)),
        (any::<usize>(), 0..12i32).prop_map(|(topic, count)| Event::Resize(topic, count)),
    ];
    proptest::collection::vec(event, 0..12)
}

impl Group {
    fn happen(&mut self, event: Event) {
        let members = self.members.len().max(1);
        match event {
            Event::Join(wanted) => self.members.push((wanted, Partitions::default())),
            Event::Leave(_) | Event::Resubscribe(..) if self.members.is_empty() => {}
            Event::Leave(member) => drop(self.members.remove(member % members)),
            Event::Resubscribe(member, wanted) => self.members[member % members].0 = wanted,
            Event::Resize(topic, count) => {
                let topics = self.topics.len();
                self.topics[topic % topics] = count;
            }
        }
        let topics = self.topics.len();
        for (wanted, _) in &mut self.members {
            wanted.retain(|topic| *topic < topics);
        }
    }
}

proptest! {
    #[test]
    fn every_subscribed_partition_is_assigned_to_exactly_one_subscriber(
        mut group in groups(),
        events in events(),
    ) {
        for (name, assignor) in ASSIGNORS {
            let mut group = group.clone();
            for event in events.clone() {
                group.happen(event);
                let assigned = group.assign(*assignor);
                group.check(&assigned)?;
                let again = group.assign(*assignor);
                prop_assert_eq!(assigned, again, "{} moves partitions for no reason", name);
            }
        }
        group.members.clear();
        prop_assert!(group.assign(uniform::assign).is_empty());
    }

    #[test]
    fn uniform_moves_a_partition_if_a_subscriber_has_two_fewer_than_its_owner(
        mut group in groups(),
        events in events(),
    ) {
        for event in events {
            group.happen(event);
            let assigned = group.assign(uniform::assign);
            for (many, (_, owned)) in assigned.iter().zip(&group.members) {
                for (topic_of_one, _) in owned.topics() {
                    let could_have = group.members.iter().filter(|(wanted, _)| {
                        wanted.iter().any(|wanted| topic(*wanted) == *topic_of_one)
                    });
                    for (_, few) in could_have {
                        prop_assert!(count(many) <= count(few) + 1, "{:?}", assigned);
                    }
                }
            }
        }
    }

    #[test]
    fn uniform_moves_partitions_only_to_a_joining_or_from_a_leaving_member(
        partitions in 0..60i32,
        members in 1..12usize,
    ) {
        let mut group = Group::alike(&[partitions, 7], members);
        let before = group.assign(uniform::assign);
        group.happen(Event::Join((0..2).collect()));
        let after = group.assign(uniform::assign);
        for (before, after) in before.iter().zip(&after) {
            prop_assert!(after.is_within(before));
        }
        group.happen(Event::Leave(members));
        let back = group.assign(uniform::assign);
        for (after, back) in after.iter().zip(&back) {
            prop_assert!(after.is_within(back));
        }
    }
}

#[test]
fn range_gives_a_member_the_same_partition_indexes_in_all_topics() {
    let mut group = Group::alike(&[5, 5], 2);
    let assigned = group.assign(range::assign);
    let ranges: Vec<Vec<i32>> = (assigned.iter())
        .map(|partitions| partitions.iter().map(|(_, partition)| partition).collect())
        .collect();
    assert_eq!(ranges, [vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4]]);
}

/// Resizes a share group, and checks its balance each time. The members of the last partitions
/// leave first.
fn check_share_group(partitions: i32, sizes: &[usize]) {
    let mut group = Group::alike(&[partitions], 0);
    for size in sizes {
        group.members.sort_by_key(|(_, it)| it.iter().next());
        group
            .members
            .resize(*size, ([0].into(), Partitions::default()));
        let assigned = group.assign(simple::assign);
        let sharing = |at| {
            assigned
                .iter()
                .filter(|it| it.contains(topic(0), at))
                .count()
        };
        let by_partition: BTreeSet<usize> = (0..partitions).map(sharing).collect();
        for counts in [by_partition, assigned.iter().map(count).collect()] {
            let (fewest, most) = (counts.first().unwrap(), counts.last().unwrap());
            assert!(*fewest > 0 && most - fewest <= 1, "{size}: {counts:?}");
        }
        assert_eq!(group.assign(simple::assign), assigned, "unstable");
    }
}

#[test]
fn a_share_group_stays_balanced_when_it_grows_and_shrinks() {
    check_share_group(100, &[20, 24]);
    check_share_group(60, &[12, 14]);
    for partitions in 1..=36 {
        check_share_group(partitions, &[6, 7, 9, 7, 40, 31, 2, 1]);
    }
}
