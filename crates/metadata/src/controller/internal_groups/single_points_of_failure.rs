//! Finds single points of failure, for `/health`, `drave cluster health` and
//! `drave cluster status`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use drave_primitives::CollectTree;

use super::plan::majority_rack;
use crate::broker::health::InternalGroups;
use crate::controller::placement::brokers_of;
use crate::controller::voter_selection::voters_wanted;
use crate::state::image::{Image, Placement, Topic};
use crate::{Metadata, name_brokers};

impl Metadata {
    /// Returns this broker's view of the coordinator groups, with these single points of failure.
    pub fn internal_groups(&self, single_points_of_failure: Vec<String>) -> InternalGroups {
        let view = self.view();
        let image = &view.image;
        let placed = image.coordinators.iter();
        let shown: Vec<_> = placed.map(|placement| view.partition(placement)).collect();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let leaderless = shown.iter().filter(|it| it.leader.is_none());
        let behind = shown
            .iter()
            .filter(|it| it.in_sync.len() < it.replicas.len());
        InternalGroups {
            groups: count(shown.len()),
            without_leader: count(leaderless.count()),
            under_replicated: count(behind.count()),
            default_replicas: count(self.settings.default_replicas(image.open_brokers().count())),
            cordoned: (image.brokers.keys().copied())
                .filter(|broker| image.is_cordoned(*broker))
                .collect(),
            single_points_of_failure,
        }
    }

    /// Describes each single point of failure and its remedy in one sentence. Returns nothing for a
    /// single-broker cluster.
    pub fn single_points_of_failure(&self) -> Vec<String> {
        let image = self.image();
        if image.brokers.len() < 2 {
            return Vec::new();
        }
        let voters = check_voters(&image, &self.voters());
        let coordinators = check_coordinators(&image);
        let racks = check_racks(&image, &self.voters());
        voters
            .into_iter()
            .chain(coordinators)
            .chain(racks)
            .collect()
    }

    /// Reports the topics that a cluster has kept on one replica since it had one broker.
    ///
    /// The metadata does not record who chose a topic's replication factor, so this is a warning. A
    /// cluster that has grown has reassigned all its coordinators, which clears their initial
    /// voters.
    pub fn unreplicated_after_growth(&self) -> Option<String> {
        let image = self.image();
        let wanted = self.settings.default_replicas(image.open_brokers().count());
        let mut coordinators = image.coordinators.iter();
        if wanted < 2 || coordinators.any(|it| !it.initial_voters().is_empty()) {
            return None;
        }
        let topics = image.topics.values();
        let count = topics.filter(|topic| is_unreplicated(topic)).count();
        (count > 0).then(|| {
            format!(
                "topics that have one replica and lose their records with one disk: {count}; \
                 `drave cluster status` lists them. Add replicas with `drave topic reassign`, or \
                 accept one replica with the topic config min.insync.replicas=1"
            )
        })
    }

    /// Describes each client address of this broker that another live broker advertises too.
    pub fn shared_addresses(&self) -> Vec<String> {
        let (image, here) = (self.image(), self.raft.replica().broker);
        let others = image.advertised_brokers();
        let others = others.filter(|other| other.replica.broker != here);
        // An additional listener on a loopback address serves only its own machine.
        let shared = others.filter_map(|other| {
            let mut own = self.endpoints().iter().map(|it| &it.address);
            let address = own.find(|own| {
                (&own.host, own.port) == (&other.host, other.port)
                    || (!own.is_loopback() && other.endpoints.iter().any(|it| it.address == **own))
            })?;
            Some(describe_shared_address(
                &[
                    here.min(other.replica.broker),
                    here.max(other.replica.broker),
                ],
                address,
            ))
        });
        shared.collect()
    }
}

/// Whether a partition has one replica, although the topic's own config does not ask for that.
fn is_unreplicated(topic: &Topic) -> bool {
    let min_insync = topic.configs.get("min.insync.replicas");
    let mut partitions = topic.partitions.iter();
    min_insync.is_none_or(|it| it != "1")
        && partitions.any(|it| it.origin().unwrap_or(&it.replicas).len() == 1)
}

/// Describes brokers that advertise the same address, with the remedy.
pub fn describe_shared_address(brokers: &[u32], address: &dyn Display) -> String {
    format!(
        "{} advertise the same address {address}, so clients reach only one of them (give each \
         broker its own `advertise`)",
        name_brokers(brokers)
    )
}

/// Reports a rack whose failure would stop the controller or coordinators. A cluster in a single
/// rack is not expected to survive the failure of that rack.
fn check_racks(image: &Image, voters: &[u32]) -> Vec<String> {
    let rack = |broker: u32| image.brokers.get(&broker)?.rack.as_deref();
    let mut racks: Vec<Option<&str>> = image.open_brokers().map(rack).collect();
    racks.sort_unstable();
    // A broker without a rack counts as a rack of its own.
    racks.dedup_by(|one, other| one.is_some() && one == other);
    let remedy = |with_enough_racks| match racks.len() {
        0 | 1 => None,
        2 => Some("add a broker in a third rack"),
        _ => Some(with_enough_racks),
    };
    let of_voters = if image.voters_follow() {
        "the voters change automatically once every broker has been up for a while"
    } else {
        "see `drave cluster add-voter`"
    };
    let voters = majority_rack(voters, rack).zip(remedy(of_voters));
    let voters = voters.map(|(rack, remedy)| {
        format!(
            "rack {rack} holds a majority of the voters: if it fails, the cluster has no \
             controller ({remedy})"
        )
    });
    let mut groups: BTreeMap<&str, usize> = BTreeMap::new();
    for placed in image.coordinators.iter() {
        let brokers = brokers_of(placed.origin().unwrap_or(&placed.replicas));
        if let Some(rack) = majority_rack(&brokers, rack) {
            *groups.entry(rack).or_default() += 1;
        }
    }
    let groups = groups.into_iter().filter_map(|(rack, count)| {
        let remedy = remedy("see `drave topic reassign __consumer_offsets --brokers`")?;
        Some(format!(
            "rack {rack} holds a majority of the replicas of {count} coordinator groups: if it \
             fails, their consumer groups and transactions are unavailable ({remedy})"
        ))
    });
    voters.into_iter().chain(groups).collect()
}

fn check_voters(image: &Image, voters: &[u32]) -> Option<String> {
    let lost = match voters {
        [voter] => {
            format!("broker {voter} is the only voter: if it fails, the cluster has no controller")
        }
        [_, _] => format!(
            "{} are the only voters: if either fails, the cluster has no controller",
            name_brokers(voters)
        ),
        _ => return None,
    };
    let mended = match voters_wanted(image.open_brokers().count()) {
        1 => "start a third broker",
        _ if image.voters_follow() => {
            "voters are added automatically once every broker has been up for a while"
        }
        _ => "see `drave cluster add-voter`",
    };
    Some(format!("{lost} ({mended})"))
}

fn check_coordinators(image: &Image) -> Option<String> {
    // A reassignment adds no redundancy until it is complete.
    let present = |placed: &Placement| brokers_of(placed.origin().unwrap_or(&placed.replicas));
    let placed = image.coordinators.iter().map(present);
    let weak: Vec<Vec<u32>> = placed.filter(|brokers| brokers.len() < 3).collect();
    let needed: BTreeSet<u32> = weak.iter().flatten().copied().collect_tree();
    let needed: Vec<u32> = needed.into_iter().collect();
    let without = match needed.len() {
        0 => return None,
        1 => name_brokers(&needed),
        _ => format!("any of {}", name_brokers(&needed)),
    };
    let mended = match image.open_brokers().count() {
        0..=2 => "start a third broker",
        _ => "replicas are added automatically once every broker has been up for a while",
    };
    Some(format!(
        "{} of {} coordinator groups have too few replicas: without {without}, consumer groups \
         and transactions are unavailable ({mended})",
        weak.len(),
        image.coordinators.len(),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::broker::replacement::tests::{new_move, on, with_brokers};
    use crate::state::topic_configs::QUORUM_AUTO_JOIN;

    fn image(brokers: u32, coordinators: &[&[u32]]) -> Image {
        let placed = |(group, brokers): (u64, &&[u32])| Placement::new(group, on(brokers));
        Image {
            coordinators: Arc::new((16..).zip(coordinators).map(placed).collect()),
            ..with_brokers(brokers)
        }
    }

    #[test]
    fn too_few_voters_are_reported_with_a_remedy() {
        let mut three = image(3, &[]);
        assert_eq!(check_voters(&three, &[1, 2, 3]), None);
        let follows = "broker 1 is the only voter: if it fails, the cluster has no controller \
            (voters are added automatically once every broker has been up for a while)";
        assert_eq!(check_voters(&three, &[1]).as_deref(), Some(follows));
        let chosen = BTreeMap::from([(QUORUM_AUTO_JOIN.to_owned(), "false".to_owned())]);
        three.broker_configs.insert(String::new(), chosen);
        let chosen = "brokers 1, 2 are the only voters: if either fails, the cluster has no \
            controller (see `drave cluster add-voter`)";
        assert_eq!(check_voters(&three, &[1, 2]).as_deref(), Some(chosen));
        let pair = check_voters(&image(2, &[]), &[1, 2]);
        assert!(pair.is_some_and(|warning| warning.ends_with("(start a third broker)")));
    }

    #[test]
    fn a_rack_with_a_majority_is_reported_unless_it_is_the_only_rack() {
        let check = |racks: &[&str], voters: &[u32]| {
            let mut image = image(racks.len() as u32, &[&[1, 2, 3], &[1, 3, 4]]);
            for (broker, rack) in (1..).zip(racks) {
                let known = image.brokers.get_mut(&broker).expect("a broker");
                Arc::make_mut(known).rack = Some((*rack).to_owned()).filter(|it| !it.is_empty());
            }
            check_racks(&image, voters).join("|")
        };
        let both = check(&["a", "a", "b", "c"], &[1, 2, 3]);
        assert!(both.starts_with("rack a holds a majority of the voters"));
        assert!(both.contains("|rack a holds a majority of the replicas of 1 coordinator"));
        assert!(!check(&["a", "a", "b", "c"], &[1, 3, 4]).contains("voters"));
        assert!(check(&["a", "b", "b", "a"], &[1, 2, 3]).contains("a third rack"));
        for racks in [["a"; 4], [""; 4], ["a", "b", "c", "b"]] {
            assert_eq!(check(&racks, &[1, 2, 3]), "", "{racks:?}");
        }
    }

    #[test]
    fn coordinators_are_a_single_point_of_failure_until_their_reassignment_completes() {
        let mut image = image(3, &[&[1], &[1, 2, 3]]);
        let warning = |image: &Image| check_coordinators(image).unwrap_or_default();
        assert!(warning(&image).starts_with("1 of 2 coordinator groups have too few"));
        assert!(warning(&image).contains("without broker 1, "));
        let first = &mut Arc::make_mut(&mut image.coordinators)[0];
        first.replicas = on(&[1, 2, 3]);
        first.moving = Some(new_move(1, vec![], Some(on(&[1, 2]))));
        assert!(warning(&image).contains("without any of brokers 1, 2, "));
        Arc::make_mut(&mut image.coordinators)[0].moving = None;
        assert_eq!(check_coordinators(&image), None);
    }
}
