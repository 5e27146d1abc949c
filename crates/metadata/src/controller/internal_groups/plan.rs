//! Decides where to add replicas of internal groups, and metadata voters. Pure.
//!
//! This module never reduces the number of replicas. A replica leaves its broker when an operator
//! drains the broker ([`crate::controller::drain`]), or when the broker is lost and another one can
//! take the replica.

use std::time::Duration;

use crate::controller::placement::brokers_of;
use crate::controller::planning::RequestedMove;
use crate::controller::voter_selection::voters_wanted;
use crate::placement::{Broker, Disk, Load, Planner, majority};
use crate::schemas_topic;
use crate::state::image::{Image, Place, Placement};

/// Minimum uptime before a broker gets replicas.
pub(super) const STEADY_AFTER: Duration = Duration::from_secs(10);
/// Planning pauses while a broker is down or restarting, for at most this long.
const MISSED_AFTER: Duration = Duration::from_secs(300);
/// Minimum uptime of a broker that receives the second replica of a group. A group of two needs
/// both replicas for a majority.
const PAIR_AFTER: Duration = Duration::from_secs(600);

/// The smallest number of voters that tolerates a failure.
const VOTERS_MIN: usize = 3;

/// The controller's view of a registered broker.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Host {
    pub broker: u32,
    /// A broker without a rack counts as a rack of its own.
    pub rack: Option<String>,
    /// The broker gets no new replicas, because it was drained or an operator has cordoned it.
    pub is_cordoned: bool,
    /// The balancer is about to give the broker replicas, because it is new or has returned.
    pub is_to_fill: bool,
    pub disk: Option<Disk>,
    pub presence: Presence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The broker has been up for this long without a restart.
    Steady(Duration),
    /// The broker is down or has just started. Holds the time since the broker was last `Steady`.
    Unsteady(Duration),
    /// The broker has been down for `balancer.dead.broker.ms`.
    Lost,
}

impl Host {
    /// Whether the broker has been up for at least `min`.
    fn is_steady(&self, min: Duration) -> bool {
        matches!(self.presence, Presence::Steady(time) if time >= min)
    }

    fn is_missed(&self) -> bool {
        match self.presence {
            Presence::Steady(_) => false,
            Presence::Unsteady(time) => time >= MISSED_AFTER,
            Presence::Lost => true,
        }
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

/// Adds replicas to groups that have fewer than `factor`, and replaces those of lost brokers, if
/// brokers are available. A reassignment in progress continues, unless it waits for a broker that
/// stays down.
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
        let present = brokers.clone();
        let wanted = factor.max(present.len());
        brokers.retain(|broker| !is_lost(hosts, *broker));
        planner.extend(&mut brokers, wanted);
        // A lost broker without a replacement keeps its replica.
        let lost = present.iter().filter(|broker| is_lost(hosts, **broker));
        brokers.extend(lost.take(wanted - brokers.len()));
        restore_rack(&mut brokers, hosts);
        let is_changed = brokers.iter().any(|broker| !present.contains(broker));
        let before = placement.origin().unwrap_or(&placement.replicas).len();
        let is_pair = before == 1 && brokers.len() == 2;
        let is_lasting =
            |host: &Host| host.is_steady(PAIR_AFTER) || !brokers.contains(&host.broker);
        if (!is_changed && !waits_in_vain) || (is_pair && !hosts.iter().all(is_lasting)) {
            continue;
        }
        let leader = placement.replicas.first().map(|replica| replica.broker);
        let up = brokers.iter().filter(|it| !is_lost(hosts, **it)).count();
        planner.choose_leader(leader, &mut brokers[..up]);
        moves.push(RequestedMove {
            place,
            brokers: Some(brokers.into_iter().map(|broker| broker as i32).collect()),
            changes_factor: true,
        });
    }
    moves
}

/// Moves a replica out of a rack that holds a majority, if a broker in an unused rack is being
/// filled. Otherwise the placement may be an operator's choice.
fn restore_rack(brokers: &mut [u32], hosts: &[Host]) {
    let rack = |broker: u32| hosts.iter().find(|it| it.broker == broker)?.rack.as_deref();
    let Some(crowded) = majority_rack(brokers, rack) else {
        return;
    };
    let open = hosts.iter().filter(|it| it.is_to_fill && !it.is_cordoned);
    let mut open = open.filter(|it| it.is_steady(STEADY_AFTER) && it.rack.is_some());
    let target = open.find(|host| brokers.iter().all(|it| rack(*it) != host.rack.as_deref()));
    let moved = brokers.iter_mut().rfind(|it| rack(**it) == Some(crowded));
    if let Some((moved, target)) = moved.zip(target) {
        *moved = target.broker;
    }
}

fn is_lost(hosts: &[Host], broker: u32) -> bool {
    let mut hosts = hosts.iter();
    hosts.any(|host| host.broker == broker && host.presence == Presence::Lost)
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
    let host = |broker: u32| hosts.iter().find(|host| host.broker == broker);
    let rack = |broker: u32| host(broker)?.rack.as_deref();
    let is_up = |broker: u32| host(broker).is_some_and(|it| it.is_steady(STEADY_AFTER));
    let is_cordoned = |broker: u32| host(broker).is_some_and(|it| it.is_cordoned);
    let (leaving, mut staying): (Vec<u32>, Vec<u32>) =
        (voters.iter()).partition(|it| is_cordoned(**it) || is_lost(hosts, **it));
    staying.sort_by_key(|voter| !is_up(*voter));
    let open = hosts.iter().filter(|host| !host.is_cordoned).count();
    let wanted = voters_wanted(open).max(voters.len());
    // Keeps voters and then adds other brokers, up to `count` in all and `per_rack` in each rack.
    let choose = |count: usize, per_rack: usize| {
        let fits = |broker: u32, chosen: &[u32]| {
            let shares = |other: &&u32| rack(**other).is_some() && rack(**other) == rack(broker);
            chosen.len() < count && chosen.iter().filter(shares).count() < per_rack
        };
        let mut chosen: Vec<u32> = Vec::new();
        for voter in &staying {
            chosen.extend(fits(*voter, &chosen).then_some(*voter));
        }
        for _ in chosen.len()..count {
            let size = chosen.len() + 1;
            let mut hosts = hosts.to_vec();
            hosts.retain(|it| chosen.contains(&it.broker) || fits(it.broker, &chosen));
            planner(&hosts).extend(&mut chosen, size);
        }
        chosen
    };
    let mut usual = choose(wanted, wanted);
    let mut choices = Vec::new();
    // Three voters are better than five if the five would include a lost broker, or if too few
    // brokers are available.
    let lacks_brokers = usual.len() < wanted
        && (voters.len() < wanted || leaving.iter().any(|voter| is_lost(hosts, *voter)));
    // A leaving voter without a replacement stays until its broker is unregistered.
    usual.extend(leaving.iter().take(wanted - usual.len()));
    if lacks_brokers && wanted > VOTERS_MIN {
        choices.push((VOTERS_MIN, choose(VOTERS_MIN, VOTERS_MIN)));
    } else {
        choices.extend([(wanted, usual), (wanted, choose(wanted, wanted / 2))]);
    }
    // Three voters in three racks also survive the loss of a rack that has most of the brokers.
    choices.extend((wanted > VOTERS_MIN).then(|| (VOTERS_MIN, choose(VOTERS_MIN, 1))));
    choices.retain(|(count, chosen)| {
        let up = chosen.iter().filter(|broker| is_up(**broker)).count();
        chosen.len() == *count && up >= majority(*count)
    });
    let is_spread = |(_, chosen): &&(usize, Vec<u32>)| majority_rack(chosen, rack).is_none();
    let (_, chosen) = choices.iter().find(is_spread).or(choices.first())?;
    let is_changed = chosen.len() != voters.len() || chosen.iter().any(|it| !voters.contains(it));
    is_changed.then(|| chosen.clone())
}

/// Returns the rack without which no majority of these replicas remains. Fewer than three replicas
/// tolerate no failure in any case.
pub(super) fn majority_rack<'a>(
    brokers: &[u32],
    rack: impl Fn(u32) -> Option<&'a str>,
) -> Option<&'a str> {
    let racks: Vec<&str> = brokers.iter().filter_map(|broker| rack(*broker)).collect();
    let is_needed = |rack: &&str| {
        let inside = racks.iter().filter(|it| *it == rack).count();
        brokers.len() >= VOTERS_MIN && brokers.len() - inside < majority(brokers.len())
    };
    racks.iter().copied().find(is_needed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::broker::replacement::tests::{new_move, on};

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3_600);

    /// Brokers with ids from 1 in these racks, all up for an hour.
    fn hosts<const COUNT: usize>(racks: [&str; COUNT]) -> Vec<Host> {
        let host = |(broker, rack): (u32, &str)| Host {
            broker,
            rack: Some(rack.to_owned()).filter(|rack| !rack.is_empty()),
            is_cordoned: false,
            is_to_fill: false,
            disk: None,
            presence: Presence::Steady(HOUR),
        };
        (1..).zip(racks).map(host).collect()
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
        moving[0].moving = Some(new_move(7, vec![], Some(on(&[1]))));
        let mut hosts = hosts([""; 4]);
        assert_eq!(planned(&moving, &hosts), []);
        hosts[2].presence = Presence::Unsteady(MISSED_AFTER);
        assert_eq!(planned(&moving, &hosts), [(0, vec![1, 2, 4])]);
        // A broker that had a replica before the reassignment is not replaced.
        moving[0].moving = Some(new_move(8, vec![], Some(on(&[1, 3]))));
        assert_eq!(planned(&moving, &hosts), []);
    }

    #[test]
    fn voters_grow_to_three_or_five_in_different_racks() {
        assert_eq!(plan_voters(&[1], &hosts([""; 2])), None);
        assert_eq!(plan_voters(&[1, 2], &hosts([""; 2])), None);
        assert_eq!(plan_voters(&[1], &hosts([""; 3])), Some(vec![1, 2, 3]));
        let racks = hosts(["a", "a", "b", "c"]);
        assert_eq!(plan_voters(&[1], &racks), Some(vec![1, 3, 4]));
        assert_eq!(plan_voters(&[2, 3, 4], &racks), None);
        let five = plan_voters(&[1, 2, 3], &hosts([""; 6]));
        assert_eq!(five, Some(vec![1, 2, 3, 4, 5]));
        let mut one_away = hosts([""; 3]);
        one_away[2].presence = Presence::Unsteady(MISSED_AFTER);
        assert_eq!(plan_voters(&[1], &one_away), None, "never two voters");
    }

    #[test]
    fn no_rack_keeps_a_majority_of_the_voters_if_that_can_be_avoided() {
        let settled = |voters: &[u32], hosts: &[Host]| {
            let planned = plan_voters(voters, hosts);
            let next = planned.as_deref().and_then(|it| plan_voters(it, hosts));
            assert_eq!(next, None, "after {planned:?}");
            planned
        };
        let three = hosts(["a", "a", "b", "c"]);
        assert_eq!(settled(&[1, 2, 3], &three), Some(vec![1, 3, 4]));
        assert_eq!(settled(&[1, 2, 3], &hosts(["a", "a", "b", "b"])), None);
        let (five, crowded) = ([1, 2, 3, 4, 5], hosts(["a", "a", "a", "b", "c", "c"]));
        assert_eq!(settled(&five, &crowded), Some(vec![1, 2, 4, 5, 6]));
        assert_eq!(settled(&five, &crowded[..5]), Some(vec![1, 4, 5]));
        assert_eq!(settled(&five, &hosts(["a"; 5])), None);
    }

    #[test]
    fn a_lost_broker_loses_its_vote_and_its_replicas_if_they_can_be_replaced() {
        let mut hosts = hosts([""; 6]);
        hosts[0].presence = Presence::Lost;
        assert!(!is_unsettled(&hosts));
        let five = [1, 2, 3, 4, 5];
        assert_eq!(plan_voters(&five, &hosts), Some(vec![2, 3, 4, 5, 6]));
        assert_eq!(plan_voters(&five, &hosts[..5]), Some(vec![2, 3, 4]));
        assert_eq!(plan_voters(&[2, 3, 4], &hosts[..5]), None);
        assert_eq!(plan_voters(&[1, 2, 3], &hosts[..4]), Some(vec![2, 3, 4]));
        assert_eq!(plan_voters(&[1, 2, 3], &hosts[..3]), None);
        let groups = placed(&[&[1, 2, 3], &[2, 3, 4]]);
        assert_eq!(planned(&groups, &hosts[..4]), [(0, vec![3, 2, 4])]);
        assert_eq!(planned(&groups[..1], &hosts[..3]), []);
    }

    #[test]
    fn a_broker_that_returns_to_its_rack_gets_replicas_again() {
        let (groups, mut hosts) = (placed(&[&[1, 3, 2]]), hosts(["a", "a", "b", "c"]));
        assert_eq!(planned(&groups, &hosts), [], "an operator's choice");
        hosts[3].is_to_fill = true;
        assert_eq!(planned(&groups, &hosts), [(0, vec![1, 3, 4])]);
        assert_eq!(planned(&placed(&[&[1, 3, 4]]), &hosts), []);
    }

    #[test]
    fn a_drained_voter_is_replaced_by_another_broker() {
        let mut hosts = hosts([""; 4]);
        hosts[1].is_cordoned = true;
        assert_eq!(plan_voters(&[1, 2, 3], &hosts), Some(vec![1, 3, 4]));
        assert_eq!(plan_voters(&[1, 2, 3], &hosts[..3]), None);
    }
}
