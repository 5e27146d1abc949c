//! Finds single points of failure, for `/health`, `drave cluster health` and
//! `drave cluster status`.

use std::collections::BTreeSet;

use drave_protocol::internal_groups::InternalGroups;

use crate::controller::voter_selection::voters_wanted;
use crate::state::feature_level::ARRIVALS;
use crate::state::image::{Image, Placement};
use crate::{Metadata, name_brokers};

impl Metadata {
    /// Returns this broker's view of the coordinator groups, and the single points of failure.
    pub fn internal_groups(&self) -> InternalGroups {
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
            default_replicas: count(self.settings.default_replicas(open_brokers(image))),
            cordoned: (image.brokers.keys().copied())
                .filter(|broker| image.is_cordoned(*broker))
                .collect(),
            single_points_of_failure: self.single_points_of_failure(),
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
        voters.into_iter().chain(coordinators).collect()
    }
}

/// Brokers that may get replicas.
fn open_brokers(image: &Image) -> usize {
    let brokers = image.brokers.keys();
    brokers.filter(|it| !image.is_cordoned(**it)).count()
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
    let mended = match voters_wanted(open_brokers(image)) {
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
    let present = |placed: &Placement| -> Vec<u32> {
        let replicas = placed.origin().unwrap_or(&placed.replicas).iter();
        replicas.map(|replica| replica.broker).collect()
    };
    let placed = image.coordinators.iter().map(present);
    let weak: Vec<Vec<u32>> = placed.filter(|brokers| brokers.len() < 3).collect();
    let needed: BTreeSet<u32> = weak.iter().flatten().copied().collect();
    let needed: Vec<u32> = needed.into_iter().collect();
    let without = match needed.len() {
        0 => return None,
        1 => name_brokers(&needed),
        _ => format!("any of {}", name_brokers(&needed)),
    };
    let mended = match open_brokers(image) {
        0..=2 => "start a third broker",
        _ if image.feature_level < ARRIVALS => "see `drave cluster upgrade`",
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
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::broker::replacement::tests::replica;
    use crate::state::feature_level::FeatureLevel;
    use crate::state::image::{BrokerRegistration, Move};
    use crate::state::topic_configs::QUORUM_AUTO_JOIN;

    fn image(brokers: u32, coordinators: &[&[u32]]) -> Image {
        let registration = |broker| BrokerRegistration {
            replica: replica(broker, 1),
            incarnation: 1,
            host: "localhost".into(),
            port: 1,
            peer_address: "127.0.0.1:1".parse().expect("an address"),
            rack: None,
            fenced: false,
            endpoints: Vec::new(),
        };
        let brokers = (1..=brokers).map(|broker| (broker, Arc::new(registration(broker))));
        let placed = |(group, on): (u64, &&[u32])| {
            Placement::new(group, on.iter().map(|broker| replica(*broker, 1)).collect())
        };
        Image {
            brokers: brokers.collect(),
            coordinators: Arc::new((16..).zip(coordinators).map(placed).collect()),
            feature_level: FeatureLevel(7),
            ..Image::default()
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
    fn coordinators_are_a_single_point_of_failure_until_their_reassignment_completes() {
        let mut image = image(3, &[&[1], &[1, 2, 3]]);
        let warning = |image: &Image| check_coordinators(image).unwrap_or_default();
        assert!(warning(&image).starts_with("1 of 2 coordinator groups have too few"));
        assert!(warning(&image).contains("without broker 1, "));
        let first = &mut Arc::make_mut(&mut image.coordinators)[0];
        first.replicas = [1, 2, 3].map(|broker| replica(broker, 1)).to_vec();
        first.moving = Some(Move {
            since: 1,
            leaving: vec![],
            origin: Some(vec![replica(1, 1), replica(2, 1)]),
        });
        assert!(warning(&image).contains("without any of brokers 1, 2, "));
        Arc::make_mut(&mut image.coordinators)[0].moving = None;
        assert_eq!(check_coordinators(&image), None);
    }
}
