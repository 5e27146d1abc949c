//! Number of leaders, followers and replicas of every broker, for the placement of new replicas.
//!
//! Owned by the controller, which counts all topics once and then recounts only the changed topics.

use std::collections::BTreeMap;

use crate::controller::capacity::Disks;
use crate::controller::placement::{brokers_of, planner};
use crate::placement::{self, Planner};
use crate::state::image::{Image, Topic};

/// Replica counts over all partitions, with the image that they were computed from.
#[derive(Default)]
pub(crate) struct Load {
    image: Image,
    partitions: usize,
    brokers: BTreeMap<u32, placement::Load>,
    followers: placement::Followers,
}

impl Load {
    /// Counts all topics of an image.
    pub(crate) fn of(image: &Image) -> Load {
        let mut load = Load::default();
        load.update(image);
        load
    }

    /// Updates the counts for the topics that have changed since the last image.
    pub(crate) fn update(&mut self, image: &Image) {
        let before = std::mem::replace(&mut self.image, image.clone());
        for change in image.topics_since(&before) {
            if let Some(before) = change.before {
                assert!(
                    self.partitions >= before.partitions.len(),
                    "more partitions are deleted than were counted"
                );
                self.partitions -= before.partitions.len();
                self.count(before, |count, by| *count -= by);
            }
            if let Some(now) = change.now {
                self.partitions += now.partitions.len();
                self.count(now, |count, by| *count += by);
            }
        }
    }

    fn count(&mut self, topic: &Topic, change: impl Fn(&mut usize, usize)) {
        for placement in &topic.partitions {
            self.followers
                .count(&brokers_of(&placement.replicas), &change);
            for (position, replica) in placement.replicas.iter().enumerate() {
                let counts = self.brokers.entry(replica.broker).or_default();
                change(&mut counts.leaders, usize::from(position == 0));
                change(&mut counts.replicas, 1);
            }
        }
    }

    /// Number of partitions of all topics.
    pub(crate) fn partitions(&self) -> usize {
        self.partitions
    }

    /// Creates a planner for the registered brokers, with their current load.
    pub(crate) fn planner(&self, disks: &Disks) -> Planner {
        let counts = |id| self.brokers.get(&id).copied().unwrap_or_default();
        planner(&self.image, disks, counts).with_followers(self.followers.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::{new_topic, on, with_brokers};
    use crate::state::image::Placement;

    fn create(image: &mut Image, name: &str, partitions: &[&[u32]]) {
        let placements = partitions.iter().map(|it| Placement::new(1024, on(it)));
        let topic = new_topic(Uuid::new_v4(), name, placements.collect());
        image.topics.insert(name.to_owned(), Arc::new(topic));
    }

    fn counts(load: &Load) -> Vec<(u32, usize, usize)> {
        let planner = load.planner(&Disks::new());
        let brokers = planner.open_brokers();
        let counts = brokers.map(|(id, it)| (id, it.load.leaders, it.load.replicas));
        counts.collect()
    }

    /// Creates 240 partitions on 12 brokers, with a new planner for each topic.
    fn place_topics(racks: u32, factor: usize, per_topic: usize) -> (Load, Vec<Vec<u32>>) {
        let mut image = with_brokers(12);
        for broker in 1..=12 {
            let registration = Arc::make_mut(image.brokers.get_mut(&broker).unwrap());
            registration.rack = Some((broker % racks).to_string());
        }
        let (mut load, mut all) = (Load::of(&image), Vec::new());
        for topic in 0..240 / per_topic {
            let placed = load
                .planner(&Disks::new())
                .create(per_topic, factor)
                .unwrap();
            let partitions: Vec<&[u32]> = placed.iter().map(Vec::as_slice).collect();
            create(&mut image, &topic.to_string(), &partitions);
            load.update(&image);
            all.extend(placed);
        }
        (load, all)
    }

    #[test]
    fn no_broker_inherits_over_a_third_of_a_failed_brokers_leaderships() {
        for (racks, factor) in [(12, 3), (12, 2), (12, 5), (2, 3), (3, 3), (4, 3)] {
            for per_topic in [240, 6, 1] {
                let case = format!("{racks} racks, factor {factor}, topics of {per_topic}");
                let (load, placed) = place_topics(racks, factor, per_topic);
                for (broker, leaders, replicas) in counts(&load) {
                    assert_eq!(leaders, 20, "{case}");
                    assert!(replicas.abs_diff(20 * factor) <= 1, "{case}: {replicas}");
                    for survivor in 1..=12 {
                        let inherited = placed.iter().filter(|it| it[..2] == [broker, survivor]);
                        assert!(inherited.count() <= leaders / 3, "{case}");
                    }
                }
                for replicas in placed {
                    let used: BTreeSet<u32> = replicas.iter().map(|id| id % racks).collect();
                    assert_eq!(used.len(), factor.min(racks as usize), "{case}");
                }
            }
        }
    }

    #[test]
    fn incremental_counts_match_a_full_recount() {
        let mut image = with_brokers(3);
        let mut load = Load::default();
        create(&mut image, "a", &[&[1, 2], &[2, 3]]);
        create(&mut image, "b", &[&[3, 1]]);
        load.update(&image);
        assert_eq!(counts(&load), [(1, 1, 2), (2, 1, 2), (3, 1, 2)]);
        // One topic is deleted, one is recreated with other partitions, and one is new.
        image.topics.remove("b");
        create(&mut image, "a", &[&[1, 2, 3]]);
        create(&mut image, "c", &[&[1], &[1]]);
        load.update(&image);
        assert_eq!(counts(&load), [(1, 3, 3), (2, 0, 1), (3, 0, 1)]);
        assert_eq!(load.partitions(), 3);
        assert_eq!(counts(&load), counts(&Load::of(&image)));
    }
}
