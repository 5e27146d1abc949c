//! Recommends operator actions for the state of a cluster, the most urgent first. Commands in the
//! text are enclosed in backticks.

use drave_metadata::name_brokers;

use super::overview::{BrokerLine, Overview, State, named};

/// An action is recommended if a disk's free fraction is below this threshold.
const DISK_FREE_MIN: f64 = 0.15;

/// Returns the recommended actions, if any.
pub fn of(overview: &Overview) -> Vec<String> {
    let down = names_of(overview, |it| it.state == State::Down);
    let lacks_majority = overview.controller_id.is_none()
        || overview.without_leader + overview.coordinators_without_leader as usize > 0;
    let is_behind = overview.under_replicated + overview.catching_up() > 0
        || overview.coordinators_under_replicated > 0
        || !overview.stalled_replicas.is_empty();
    let mut steps = Vec::new();
    let stale_step = stale_directories(overview);
    match &down {
        _ if stale_step.is_some() => steps.extend(stale_step),
        Some(down) if lacks_majority => steps.push(format!(
            "Restart {down} with the existing data. Use `drave recover` to continue from the \
             surviving replicas only if the disks are permanently lost."
        )),
        Some(down) => steps.push(format!(
            "Restart {down}, and check the broker log for the cause. To replace a lost machine, \
             start a broker with the same `node_id` and an empty disk. Do not stop another broker \
             in the meantime."
        )),
        None if lacks_majority => steps.push(
            "Leaders are being elected. If this takes more than a few seconds, run `drave doctor` \
             to find unreachable brokers."
                .to_owned(),
        ),
        None if !overview.stalled_replicas.is_empty() => steps.push(
            "Replicas are stalled or cannot keep up. Apply the remedy that `drave cluster health` \
             names, or check the disk, the network and the log of their broker. Do not stop \
             another broker in the meantime."
                .to_owned(),
        ),
        None if is_behind => steps.push(
            "Replicas are catching up automatically. Do not stop a broker until they are in \
             sync."
                .to_owned(),
        ),
        None => {}
    }
    if !overview.faults.is_empty() {
        steps.push("Check the log and the disk of each broker that reports a fault.".to_owned());
    }
    if let Some(silent) = names_of(overview, |it| {
        it.state == State::NoAnswer && !it.has_stale_directory
    }) {
        steps.push(format!(
            "Run `drave doctor` to find out why there is no response from {silent}."
        ));
    }
    if let Some(full) = names_of(overview, is_nearly_full) {
        steps.push(format!(
            "Free disk space on {full}: lower `retention.ms` or `retention.bytes` of the largest \
             topics, check `drave topic holds`, expand the disk, or add a broker."
        ));
    }
    // The remaining actions are not urgent, and would reassign replicas.
    if down.is_some() || lacks_majority || is_behind {
        return steps;
    }
    if let (Some(replicas), [_, ..]) = (overview.default_replicas, &overview.fewer_replicas[..]) {
        let topics = named(&overview.fewer_replicas, overview.fewer_replicas.len());
        steps.push(format!(
            "These topics have fewer than {replicas} replicas: {topics}. If this is unintended, \
             see `drave topic reassign --help`."
        ));
    }
    let is_open = |it: &BrokerLine| {
        !overview
            .cordoned
            .iter()
            .any(|id| i64::from(*id) == i64::from(it.id))
    };
    let could_share = overview.brokers.iter().any(|it| it.replicas > 1);
    let empty = names_of(overview, |it| {
        it.state == State::Up && it.replicas == 0 && is_open(it) && !it.emptied
    });
    if let Some(empty) = empty.filter(|_| could_share) {
        steps.push(format!(
            "There are no partitions on {empty} yet: run `drave cluster balance` to rebalance now."
        ));
    }
    steps
}

/// Names the brokers that meet the condition, if there are any.
fn names_of(overview: &Overview, condition: impl Fn(&BrokerLine) -> bool) -> Option<String> {
    let matching = overview.brokers.iter().filter(|it| condition(it));
    let ids: Vec<u32> = matching.filter_map(|it| it.id.try_into().ok()).collect();
    (!ids.is_empty()).then(|| name_brokers(&ids))
}

/// The action for brokers that are refused as stale. Such a broker replaces its data directory only
/// while each of its partitions has a majority without it.
fn stale_directories(overview: &Overview) -> Option<String> {
    let stale = names_of(overview, |it| it.has_stale_directory)?;
    let mut brokers = overview.brokers.iter();
    let lacks_majority = overview.controller_id.is_none()
        || overview.coordinators_without_leader > 0
        || brokers.any(|it| it.has_stale_directory && it.has_leaderless_replica);
    let missing = names_of(overview, |it| {
        it.state != State::Up && !it.has_stale_directory
    });
    let action = match missing {
        Some(missing) => format!("Restart {missing} first, and then {stale}."),
        None if lacks_majority => format!(
            "Some partitions have no majority without {stale}, so a restart does not help. Stop \
             all brokers, and run `drave recover restore` on their current directories."
        ),
        None => format!(
            "Restart {stale} to quarantine that data and rebuild the replicas. Do not stop another \
             broker in the meantime."
        ),
    };
    Some(format!(
        "The data on {stale} is stale: do not delete it, and read docs/DURABILITY.md#stale-disks. \
         {action}"
    ))
}

fn is_nearly_full(broker: &BrokerLine) -> bool {
    let disk = broker.disk_free_bytes.zip(broker.disk_bytes);
    disk.is_some_and(|(free, all)| (free as f64) < all as f64 * DISK_FREE_MIN)
        || broker.is_disk_full
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Overview);

    #[test]
    fn each_problem_has_a_recommendation_and_a_healthy_cluster_has_none() {
        let step = |change: Change| {
            let broker = |id| BrokerLine {
                id,
                state: State::Up,
                replicas: 6,
                disk_bytes: Some(100),
                disk_free_bytes: Some(50),
                ..BrokerLine::default()
            };
            let mut overview = Overview {
                controller_id: Some(1),
                default_replicas: Some(3),
                brokers: vec![broker(1), broker(2), broker(3)],
                ..Overview::default()
            };
            change(&mut overview);
            of(&overview).join(" | ")
        };
        assert_eq!(step(|_| {}), "");
        let cases: [(Change, &str); 7] = [
            (
                |it| it.brokers[2].state = State::Down,
                "Do not stop another",
            ),
            (
                |it| (it.brokers[2].state, it.without_leader) = (State::Down, 1),
                "Restart broker 3 with the existing data",
            ),
            (|it| it.under_replicated = 1, "catching up automatically"),
            (|it| it.brokers[1].state = State::NoAnswer, "from broker 2"),
            (
                |it| it.brokers[0].disk_free_bytes = Some(9),
                "disk space on broker 1",
            ),
            (|it| it.fewer_replicas = vec!["a".into()], "3 replicas: a."),
            (|it| it.brokers[2].replicas = 0, "drave cluster balance"),
        ];
        for (change, expected) in cases {
            let step = step(change);
            assert!(step.contains(expected) && !step.contains('|'), "{step}");
        }
        let drained = |it: &mut Overview| (it.brokers[2].replicas, it.cordoned) = (0, vec![3]);
        assert_eq!(step(drained), "");
    }

    /// The actions for a cluster whose broker 3 is refused as stale. The broker `leaderless` has a
    /// partition without a leader.
    fn steps_beside_a_stale_broker(second: State, leaderless: Option<i32>) -> String {
        let brokers = [(1, State::Up), (2, second), (3, State::Down)];
        let brokers = brokers.map(|(id, state)| BrokerLine {
            id,
            state,
            has_stale_directory: id == 3,
            has_leaderless_replica: leaderless == Some(id),
            ..BrokerLine::default()
        });
        let overview = Overview {
            controller_id: Some(1),
            without_leader: leaderless.iter().len(),
            brokers: brokers.into(),
            ..Overview::default()
        };
        of(&overview).join(" | ")
    }

    #[test]
    fn a_stale_broker_is_restarted_only_when_the_others_have_a_majority_without_it() {
        for (second, leaderless, expected) in [
            (State::Up, None, "Restart broker 3 to quarantine"),
            (State::Up, Some(2), "Restart broker 3 to quarantine"),
            (State::Up, Some(3), "run `drave recover restore`"),
            (
                State::Down,
                Some(3),
                "Restart broker 2 first, and then broker 3.",
            ),
        ] {
            let steps = steps_beside_a_stale_broker(second, leaderless);
            assert!(
                steps.starts_with("The data on broker 3 is stale"),
                "{steps}"
            );
            assert!(steps.contains(expected) && !steps.contains('|'), "{steps}");
        }
    }
}
