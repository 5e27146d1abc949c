//! Rates the health of a cluster, and lists the reasons for a degraded rating.

use std::collections::{BTreeMap, BTreeSet};

use drave_metadata::describe_shared_address;
use serde::Serialize;

use super::overview::{Overview, State, named};
use super::plural::count;

/// Health of a cluster. The values are the conventional exit codes of monitoring plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// All partitions are available and fully replicated.
    Healthy = 0,
    /// All partitions are available, but fewer further failures are tolerated.
    Degraded = 1,
    /// Some partitions are unavailable, or there is no controller.
    NotAvailable = 2,
}

/// Returns the cluster's health according to the overview, and the reasons for that rating.
pub fn health_of(overview: &Overview) -> (Health, Vec<String>) {
    let mut found = Vec::new();
    if let Some(reason) = overview.no_controller() {
        found.push((Health::NotAvailable, reason));
    }
    if overview.without_leader > 0 {
        let named = named(&overview.leaderless, overview.without_leader);
        let partitions = count(overview.partitions, "partition");
        let reason = format!(
            "{} of {partitions} without leader: {named}",
            overview.without_leader
        );
        found.push((Health::NotAvailable, reason));
    }
    found.extend(
        overview
            .refusals()
            .map(|reason| (Health::NotAvailable, reason)),
    );
    let mut by_address: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for broker in (overview.brokers.iter()).filter(|it| it.alive && !it.address.is_empty()) {
        let brokers = by_address.entry(&broker.address).or_default();
        brokers.extend(u32::try_from(broker.id));
    }
    for (address, brokers) in by_address.iter().filter(|(_, brokers)| brokers.len() > 1) {
        let reason = describe_shared_address(brokers, address);
        found.push((Health::NotAvailable, reason));
    }
    let groups = format!("{} coordinator groups", overview.coordinator_groups);
    if overview.coordinators_without_leader > 0 {
        let reason = format!(
            "{} of {groups} without leader: their consumer groups and transactions are unavailable",
            overview.coordinators_without_leader
        );
        found.push((Health::NotAvailable, reason));
    }
    if let Some(weak_points) = &overview.weak_points {
        let weak_points = weak_points.iter().cloned();
        found.extend(weak_points.map(|reason| (Health::Degraded, reason)));
    } else if let ([voter], [_, _, ..]) = (&overview.voters[..], &overview.brokers[..]) {
        let reason = format!(
            "broker {voter} is the only voter: if it fails, the cluster has no controller (see \
             `drave cluster add-voter`)"
        );
        found.push((Health::Degraded, reason));
    }
    for broker in &overview.brokers {
        let (id, leads) = (broker.id, broker.leads);
        found.push(match broker.state {
            State::Up => continue,
            State::Down => (Health::Degraded, format!("broker {id} is down")),
            State::NoAnswer => {
                let because = broker.no_answer_because.as_ref();
                let because = because.map_or_else(String::new, |reason| format!(": {reason}"));
                let reason = format!("broker {id} is unreachable from this machine{because}");
                // Partitions led by this broker are unavailable to clients on this host.
                match leads {
                    0 => (Health::Degraded, reason),
                    _ => {
                        let led = count(leads, "partition");
                        (Health::NotAvailable, format!("{reason}; it leads {led}"))
                    }
                }
            }
        });
    }
    // The cause precedes its effect, because the doctor's advice is the first reason.
    let stalled = overview.stalled_replicas.iter().cloned();
    found.extend(stalled.map(|reason| (Health::Degraded, reason)));
    if overview.under_replicated > 0 {
        let partitions = count(overview.partitions, "partition");
        let reason = format!(
            "{} of {partitions} under-replicated",
            overview.under_replicated
        );
        found.push((Health::Degraded, reason));
    }
    if overview.coordinators_under_replicated > 0 {
        let reason = format!(
            "{} of {groups} under-replicated",
            overview.coordinators_under_replicated
        );
        found.push((Health::Degraded, reason));
    }
    let faults = overview.faults.iter().cloned();
    found.extend(faults.map(|reason| (Health::Degraded, reason)));
    if overview.catching_up() > 0 {
        let replicas = count(overview.catching_up(), "replica");
        found.push((Health::Degraded, format!("{replicas} catching up")));
    }
    let worst = found.iter().map(|(health, _)| *health).max();
    // Several brokers can report one problem.
    let mut seen = BTreeSet::new();
    found.retain(|(_, reason)| seen.insert(reason.clone()));
    let reasons = found.into_iter().map(|(_, reason)| reason).collect();
    (worst.unwrap_or(Health::Healthy), reasons)
}

/// Names the topics that a restart would stop, although it would not in Kafka.
pub fn two_replicas_warning(overview: &Overview) -> Option<String> {
    let topics = &overview.two_replicas;
    // Only drave reports its voters.
    (!topics.is_empty() && !overview.voters.is_empty()).then(|| {
        format!(
            "topics with 2 replicas stop while either broker restarts: {}; add a third replica \
             with `drave topic reassign`",
            named(topics, topics.len())
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::overview::BrokerLine;

    fn overview(controller_id: Option<i32>, without_leader: usize, state: State) -> Overview {
        Overview {
            controller_id,
            age_ms: Some(15_400),
            no_controller_because: Some("broker 2 is missing".to_owned()),
            partitions: 6,
            without_leader,
            leaderless: (0..without_leader)
                .map(|at| format!("orders-{at}"))
                .collect(),
            brokers: vec![BrokerLine {
                id: 2,
                state,
                leads: 3,
                ..BrokerLine::default()
            }],
            ..Overview::default()
        }
    }

    #[test]
    fn the_most_severe_problem_determines_the_health() {
        let health_with =
            |controller, without, state| health_of(&overview(controller, without, state));
        assert_eq!(
            health_with(Some(1), 0, State::Up),
            (Health::Healthy, vec![])
        );
        let (health, reasons) = health_with(Some(1), 0, State::Down);
        assert_eq!(
            (health, &reasons[0][..]),
            (Health::Degraded, "broker 2 is down")
        );
        let mut full = overview(Some(1), 0, State::Up);
        full.brokers[0].refuses_because = vec!["the disk is full".to_owned()];
        let expected = vec!["broker 2 refuses records: the disk is full".to_owned()];
        assert_eq!(health_of(&full), (Health::NotAvailable, expected));
        // A live leader that can't be reached from here makes its partitions unavailable.
        let (health, reasons) = health_with(Some(1), 0, State::NoAnswer);
        assert_eq!(
            (health, &reasons[0][..]),
            (
                Health::NotAvailable,
                "broker 2 is unreachable from this machine; it leads 3 partitions"
            )
        );
        let (health, reasons) = health_with(None, 2, State::Down);
        assert_eq!(health, Health::NotAvailable);
        assert_eq!(
            reasons,
            [
                "no controller for 15 s: broker 2 is missing",
                "2 of 6 partitions without leader: orders-0, orders-1",
                "broker 2 is down",
            ]
        );
    }
}
