//! Decides where to add replicas of internal groups, and metadata voters. Pure.
//!
//! This module never reduces the number of replicas. A replica leaves its broker when an operator
//! drains the broker, and is then planned together with the broker's other replicas
//! ([`crate::controller::drain`]).

use std::time::Duration;

use crate::controller::placement::brokers_of;
use crate::controller::planning::RequestedMove;
use crate::controller::voter_selection::voters_wanted;
use crate::placement::{Broker, Disk, Load, Planner};
use crate::schemas_topic;
use crate::state::image::{Image, Place, Placement};

/// Minimum uptime before a broker gets replicas.
pub(super) const STEADY_AFTER: Duration = Duration::from_secs(10);
/// Planning pauses while a broker is down or restarting, for at most this long.
const MISSED_AFTER: Duration = Duration::from_secs(300);
/// Minimum uptime of a broker that receives the second replica of a group. A group of two needs
/// both replicas for a majority.
const PAIR_AFTER: Duration = Duration::from_secs(600);

/// The controller's view of a registered broker.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Host {
    pub broker: u32,
    /// A broker without a rack counts as a rack of its own.
    pub rack: Option<String>,
    /// The broker gets no new replicas, because it was drained or an operator has cordoned it.
    pub is_cordoned: bool,
    pub disk: Option<Disk>,
    pub presence: Presence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The broker has been up for this long without a restart.
    Steady(Duration),
    /// The broker is down or has just started. Holds the time since the broker was last `Steady`.
    Unsteady(Duration),
}

impl Host {
    /// Whether the broker has been up for at least `min`.
    fn is_steady(&self, min: Duration) -> bool {
        matches!(self.presence, Presence::Steady(time) if time >= min)
    }

    fn is_missed(&self) -> bool {
        matches!(self.presence, Presence::Unsteady(time) if time >= MISSED_AFTER)
    }
}

/// Whether any broker may return soon, in which case planning must wait.
pub(super) fn is_unsettled(hosts: &[Host]) -> bool {
    let mut hosts = hosts.iter();
    hosts.any(|host| matches!(host.presence, Presence::Unsteady(_)) && !host.is_missed())
}

/// The groups that grow with the cluster: the coordinators and the schema registry's partition.
pub(super) fn internal_groups(image: &Image) -> Vec<(Place, &Placement)> {
    let coordinators = (0..).map(Place::Coordinator).zip(image.coordinators.iter());
    let schemas = schemas_topic::find(image);
    let schemas = schemas.filter(|topic| !image.remote.is_restoring(&topic.name, topic.id));
    let schemas = schemas.and_then(|topic| Some((topic.place(0), topic.partitions.first()?)));
    coordinators.chain(schemas).collect()
}

/// Adds replicas to groups that have fewer than `factor`, if brokers are available. A reassignment
/// in progress continues, unless it waits for a broker that stays down.
pub(super) fn plan_replicas(
    groups: &[(Place, &Placement)],
    hosts: &[Host],
    factor: usize,
) -> Vec<RequestedMove> {
    let mut planner = planner(hosts);
    for (_, placement) in groups {
        planner.count(&brokers_of(&placement.replicas), 0);
    }
    let mut moves = Vec::new();
    for &(place, placement) in groups {
        let is_missed = |broker: u32| {
            let mut hosts = hosts.iter();
            hosts.any(|host| host.broker == broker && host.is_missed())
        };
        let mut adding = placement.adding();
        let waits_in_vain = adding.any(|replica| is_missed(replica.broker));
        if placement.moving.is_some() && !waits_in_vain {
            continue;
        }
        let is_new = |broker: u32| placement.adding().any(|it| it.broker == broker);
        let present = placement.replicas.iter().map(|replica| replica.broker);
        let mut brokers: Vec<u32> = present
            .filter(|broker| !(is_new(*broker) && is_missed(*broker)))
            .collect();
        let kept = brokers.len();
        planner.extend(&mut brokers, factor);
        let before = placement.origin().unwrap_or(&placement.replicas).len();
        let is_pair = before == 1 && brokers.len() == 2;
        let is_lasting =
            |host: &Host| host.is_steady(PAIR_AFTER) || !brokers.contains(&host.broker);
        if (brokers.len() == kept && !waits_in_vain) || (is_pair && !hosts.iter().all(is_lasting)) {
            continue;
        }
        let leader = placement.replicas.first().map(|replica| replica.broker);
        planner.choose_leader(leader, &mut brokers);
        moves.push(RequestedMove {
            place,
            brokers: Some(brokers.into_iter().map(|broker| broker as i32).collect()),
            changes_factor: true,
        });
    }
    moves
}

/// A planner that places replicas only on steady brokers.
fn planner(hosts: &[Host]) -> Planner {
    Planner::new(hosts.iter().map(|host| {
        let broker = Broker {
            rack: host.rack.clone(),
            is_up: host.is_steady(STEADY_AFTER),
            accepts_replicas: !host.is_cordoned,
            disk: host.disk,
            load: Load::default(),
        };
        (host.broker, broker)
    }))
}

/// The new metadata voters, if they should change. They change all at once, because two voters are
/// less available than one.
pub(super) fn plan_voters(voters: &[u32], hosts: &[Host]) -> Option<Vec<u32>> {
    let open = hosts.iter().filter(|host| !host.is_cordoned).count();
    let wanted = voters_wanted(open).max(voters.len());
    let is_cordoned = |voter: &u32| {
        let mut hosts = hosts.iter();
        hosts.any(|host| host.is_cordoned && host.broker == *voter)
    };
    let (leaving, mut chosen): (Vec<u32>, Vec<u32>) = voters.iter().partition(|it| is_cordoned(it));
    planner(hosts).extend(&mut chosen, wanted);
    // A leaving voter without a replacement stays until its broker is unregistered.
    chosen.extend(leaving.iter().take(wanted - chosen.len()));
    let is_changed = chosen.iter().any(|broker| !voters.contains(broker));
    (is_changed && chosen.len() == wanted).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use drave_raft::ReplicaId;

    use super::*;
    use crate::state::image::Move;

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3_600);

    /// Brokers with ids from 1 in these racks, all up for an hour.
    fn hosts<const COUNT: usize>(racks: [&str; COUNT]) -> Vec<Host> {
        let host = |(broker, rack): (u32, &str)| Host {
            broker,
            rack: Some(rack.to_owned()).filter(|rack| !rack.is_empty()),
            is_cordoned: false,
            disk: None,
            presence: Presence::Steady(HOUR),
        };
        (1..).zip(racks).map(host).collect()
    }

    fn on(brokers: &[u32]) -> Vec<ReplicaId> {
        let replica = |&broker| ReplicaId {
            broker,
            directory: 1,
        };
        brokers.iter().map(replica).collect()
    }

    fn placed(all: &[&[u32]]) -> Vec<Placement> {
        let placement = |(group, brokers): (u64, &&[u32])| Placement::new(group, on(brokers));
        (16..).zip(all).map(placement).collect()
    }

    /// The positions of the reassigned groups, with their target brokers.
    fn planned(coordinators: &[Placement], hosts: &[Host]) -> Vec<(u32, Vec<i32>)> {
        let groups: Vec<_> = (0..).map(Place::Coordinator).zip(coordinators).collect();
        let moves = plan_replicas(&groups, hosts, 3).into_iter();
        let place = |moved: RequestedMove| match moved.place {
            Place::Coordinator(position) => (position, moved.brokers.unwrap_or_default()),
            other => panic!("{other:?}"),
        };
        moves.map(place).collect()
    }

    #[test]
    fn single_replica_groups_and_their_leaders_spread_over_three_brokers() {
        let moves = planned(&placed(&[&[1], &[1], &[1], &[1]]), &hosts([""; 3]));
        let expected = [
            (0, vec![2, 1, 3]),
            (1, vec![3, 1, 2]),
            (2, vec![1, 2, 3]),
            (3, vec![1, 2, 3]),
        ];
        assert_eq!(moves, expected);
        let done = placed(&[&[2, 1, 3], &[3, 1, 2]]);
        assert_eq!(planned(&done, &hosts([""; 5])), []);
        assert_eq!(planned(&placed(&[&[1]]), &hosts([""])), []);
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_the_least_loaded_brokers() {
        let moves = planned(&placed(&[&[1], &[1]]), &hosts(["a", "a", "b", "c", "c"]));
        let brokers: Vec<BTreeSet<i32>> = (moves.into_iter())
            .map(|(_, brokers)| brokers.into_iter().collect())
            .collect();
        assert_eq!(
            brokers,
            [BTreeSet::from([1, 3, 4]), BTreeSet::from([1, 3, 5])]
        );
    }

    #[test]
    fn planning_waits_for_a_down_broker_only_until_a_timeout() {
        let mut hosts = hosts([""; 4]);
        assert!(!is_unsettled(&hosts));
        hosts[1].presence = Presence::Unsteady(MINUTE);
        assert!(is_unsettled(&hosts));
        hosts[1].presence = Presence::Unsteady(MISSED_AFTER);
        assert!(!is_unsettled(&hosts));
        assert_eq!(planned(&placed(&[&[1]]), &hosts), [(0, vec![1, 3, 4])]);
        let complete = placed(&[&[1, 2, 3]]);
        assert_eq!(planned(&complete, &hosts), [], "no replica is moved");
    }

    #[test]
    fn a_group_grows_to_two_replicas_only_on_a_long_running_broker() {
        let mut hosts = hosts([""; 2]);
        hosts[1].presence = Presence::Steady(MINUTE);
        assert_eq!(planned(&placed(&[&[1]]), &hosts), []);
        hosts[1].presence = Presence::Steady(PAIR_AFTER);
        assert_eq!(planned(&placed(&[&[1]]), &hosts), [(0, vec![1, 2])]);
    }

    #[test]
    fn a_drained_broker_gets_no_replicas() {
        let mut hosts = hosts([""; 3]);
        hosts[2].is_cordoned = true;
        assert_eq!(planned(&placed(&[&[1, 2]]), &hosts), []);
        assert_eq!(planned(&placed(&[&[3, 1]]), &hosts), [(0, vec![3, 1, 2])]);
    }

    #[test]
    fn a_reassignment_is_replanned_only_if_its_target_stays_down() {
        let mut moving = placed(&[&[1, 2, 3]]);
        moving[0].moving = Some(Move {
            since: 7,
            leaving: vec![],
            origin: Some(on(&[1])),
        });
        let mut hosts = hosts([""; 4]);
        assert_eq!(planned(&moving, &hosts), []);
        hosts[2].presence = Presence::Unsteady(MISSED_AFTER);
        assert_eq!(planned(&moving, &hosts), [(0, vec![1, 2, 4])]);
        // A broker that had a replica before the reassignment is not replaced.
        moving[0].moving = Some(Move {
            since: 8,
            leaving: vec![],
            origin: Some(on(&[1, 3])),
        });
        assert_eq!(planned(&moving, &hosts), []);
    }

    #[test]
    fn voters_grow_to_three_or_five_in_different_racks() {
        assert_eq!(plan_voters(&[1], &hosts([""; 2])), None);
        assert_eq!(plan_voters(&[1, 2], &hosts([""; 2])), None);
        assert_eq!(plan_voters(&[1], &hosts([""; 3])), Some(vec![1, 2, 3]));
        let racks = hosts(["a", "a", "b", "c"]);
        assert_eq!(plan_voters(&[1], &racks), Some(vec![1, 3, 4]));
        assert_eq!(plan_voters(&[1, 2, 3], &racks), None);
        let five = plan_voters(&[1, 2, 3], &hosts([""; 6]));
        assert_eq!(five, Some(vec![1, 2, 3, 4, 5]));
        let mut one_away = hosts([""; 3]);
        one_away[2].presence = Presence::Unsteady(MISSED_AFTER);
        assert_eq!(plan_voters(&[1], &one_away), None, "never two voters");
    }

    #[test]
    fn a_drained_voter_is_replaced_by_another_broker() {
        let mut hosts = hosts([""; 4]);
        hosts[1].is_cordoned = true;
        assert_eq!(plan_voters(&[1, 2, 3], &hosts), Some(vec![1, 3, 4]));
        assert_eq!(plan_voters(&[1, 2, 3], &hosts[..3]), None);
    }
}
