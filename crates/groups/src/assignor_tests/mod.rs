//! Compares every assignor with that of Kafka 4.4.0 on seeded histories of joins, leaves and topic
//! changes.
//!
//! `tests/assignors/run` generates `kafka.txt`, which has a paragraph for each scenario. Its first
//! line has the assignor, a name, the number of stateful topics and the number of standbys. Each
//! further line is a [history](group::Group::replay), and the last line has Kafka's figures.
//!
//! A figure is a sum over all rebalances of the scenario, and lower is better:
//!
//! - `spread`: the load of the busiest member minus that of the least busy one. A partition or an
//!   active task is a load of 1,000, which is divided among the members that share it.
//! - `stateful_spread`: the same for the stateful active tasks alone.
//! - `moves`: partitions or active tasks that a member did not have before.
//! - `avoidable_moves`: the moves beyond the fewest that would have balanced the group.
//! - `cold_starts`: stateful active tasks in an instance that did not have their state.
//! - `spread_with_standbys` and `restores`: `spread` and `cold_starts` with standby tasks included.

mod group;

use std::collections::BTreeMap;

use self::group::{Figures, Group};

/// Returns the scenario, the figure's name, drave's value and Kafka's value for each figure.
fn compare(assignor: &str) -> Vec<(&'static str, &'static str, usize, usize)> {
    let scenarios = include_str!("kafka.txt").split("\n\n");
    let mut rows = Vec::new();
    for scenario in scenarios.filter(|it| it.starts_with(assignor)) {
        let lines: Vec<&str> = scenario.lines().collect();
        let [title, histories @ .., kafka] = &lines[..] else {
            panic!("an incomplete scenario: {scenario}");
        };
        let number = |at| title.split(' ').nth(at).unwrap().parse().unwrap();
        let mut figures = Figures::new();
        for history in histories {
            Group::new(assignor, number(2), number(3)).replay(history, &mut figures);
        }
        for (name, kafka) in kafka.split(' ').map(|it| it.split_once('=').unwrap()) {
            println!("{title}: {name} {}, Kafka {kafka}", figures[name]);
            rows.push((*title, name, figures[name], kafka.parse().unwrap()));
        }
    }
    assert!(!rows.is_empty(), "{assignor} has no scenario");
    rows
}

/// Compares each figure in each scenario, but those in `summed` over all scenarios.
///
/// Even without an avoidable move, `moves` depends on whether the members that leave happen to have
/// a partition of the remainder. `avoidable_moves` therefore replaces it where that figure exists.
fn assert_no_worse(assignor: &str, summed: &[&str]) {
    let rows = compare(assignor);
    let mut worse = BTreeMap::new();
    for (scenario, name, drave, kafka) in rows.iter().copied() {
        let has_minimum = rows
            .iter()
            .any(|it| (it.0, it.1) == (scenario, "avoidable_moves"));
        if name != "moves" || !has_minimum {
            let scope = if summed.contains(&name) {
                assignor
            } else {
                scenario
            };
            let sums = worse.entry((scope, name)).or_insert((0, 0));
            *sums = (sums.0 + drave, sums.1 + kafka);
        }
    }
    worse.retain(|_, (drave, kafka)| drave > kafka);
    assert_eq!(worse, BTreeMap::new());
}

#[test]
fn the_uniform_assignor_is_at_least_as_good_as_kafkas() {
    assert_no_worse("uniform", &[]);
}

/// Ranges leave no choice, so this also checks that both programs measure alike.
#[test]
fn the_range_assignor_has_kafkas_figures() {
    for (scenario, name, drave, kafka) in compare("range") {
        assert_eq!(drave, kafka, "{scenario}: {name}");
    }
}

#[test]
fn the_share_assignor_is_at_least_as_good_as_kafkas() {
    assert_no_worse("simple", &[]);
}

/// With two standbys, Kafka saves a few restores by leaving the standbys uneven.
#[test]
fn the_streams_assignor_is_at_least_as_good_as_kafkas() {
    assert_no_worse("sticky", &["restores"]);
}
