//! The scenario `mix`: random faults that can stop a majority. A schedule depends only on its seed,
//! not on the cluster.
//!
//! Each broker process, link, clock and disk has at most one fault at a time. All other faults may
//! overlap.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::requests;
use super::schedule::{self, Fault, Planned};
use crate::durability::brokers::BROKERS;
use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;

/// Duration of a schedule, in milliseconds.
const LENGTH_MS: u64 = 20_000;
/// Duration of one fault.
const FAULT_MS: Range<u64> = 1_000..8_000;
/// Number of random faults in addition to the theme's faults.
const MORE: Range<usize> = 4..9;
/// Furthest jump of a clock, in seconds.
pub(super) const JUMP_MAX: i64 = 7_200;

/// Executes one schedule, and waits until the cluster has recovered from it.
pub(super) async fn mix(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    // Each round uses the next theme.
    let planned = random(&mut testbed.rng, testbed.faults.len());
    testbed.begin_fault(schedule::describe(&planned));
    schedule::execute(testbed, &planned).await?;
    let failures = planned.iter().map(|it| it.fault.failure());
    testbed.failures.extend(failures);
    testbed.recover().await?;
    requests::note(testbed)
}

/// A component that can have only one fault at a time.
#[derive(PartialEq, Eq)]
enum Part {
    Process(u32),
    Link(u32, u32),
    AllLinks,
    Disk(u32),
    Clock(u32),
    Requests,
}

impl Fault {
    fn part(self) -> Part {
        match self {
            Fault::Driven(Verb::Isolate | Verb::Cut { .. } | Verb::Mute, _) => Part::AllLinks,
            Fault::Driven(_, id) => Part::Process(id),
            Fault::Unreachable(from, to) => Part::Link(from, to),
            Fault::Lossy | Fault::Slow => Part::AllLinks,
            Fault::SlowSync(id) => Part::Disk(id),
            Fault::Clock(id, _) => Part::Clock(id),
            Fault::Requests => Part::Requests,
        }
    }

    fn random(rng: &mut StdRng) -> Fault {
        let mut ids: Vec<u32> = (1..=BROKERS).collect();
        ids.shuffle(rng);
        match rng.random_range(0..9) {
            0 => Fault::Driven(Verb::Kill, ids[0]),
            1 => Fault::Driven(Verb::Pause, ids[0]),
            2 => Fault::Driven(Verb::Reset, ids[0]),
            3 | 4 => Fault::Unreachable(ids[0], ids[1]),
            5 => Fault::Lossy,
            6 => Fault::Slow,
            7 => Fault::SlowSync(ids[0]),
            _ => Fault::Requests,
        }
    }
}

impl Part {
    /// Whether a fault of this component would undo a fault of `other`.
    fn disturbs(&self, other: &Part) -> bool {
        let is_link = |part: &Part| matches!(part, Part::Link(..) | Part::AllLinks);
        let any_link = matches!(self, Part::AllLinks) || matches!(other, Part::AllLinks);
        self == other || (any_link && is_link(self) && is_link(other))
    }
}

/// Generates a schedule, ordered by start time, from a theme and additional random faults. The
/// themes rotate:
///
/// - A power cut, a pause and a network cut in different places.
/// - A paused majority.
/// - Clock jumps on all brokers.
fn random(rng: &mut StdRng, theme: usize) -> Vec<Planned> {
    let mut ids: Vec<u32> = (1..=BROKERS).collect();
    ids.shuffle(rng);
    let mut all = Vec::new();
    let from_ms = rng.random_range(1_000..4_000);
    let themes = match theme % 3 {
        0 => vec![
            Fault::Driven(Verb::Reset, ids[0]),
            Fault::Driven(Verb::Pause, ids[1]),
            Fault::Unreachable(ids[2], ids[1]),
            Fault::Unreachable(ids[1], ids[2]),
        ],
        1 => vec![
            Fault::Driven(Verb::Pause, ids[0]),
            Fault::Driven(Verb::Pause, ids[1]),
        ],
        _ => ids
            .iter()
            .map(|id| Fault::Clock(*id, rng.random_range(-JUMP_MAX..JUMP_MAX)))
            .collect(),
    };
    for fault in themes {
        // All faults of the theme overlap for some time.
        let until_ms = from_ms + rng.random_range(5_000..FAULT_MS.end);
        let from_ms = from_ms + rng.random_range(0..1_000);
        all.push(Planned {
            fault,
            from_ms,
            until_ms,
        });
    }
    for _ in 0..rng.random_range(MORE) {
        let fault = Fault::random(rng);
        let from_ms = rng.random_range(0..LENGTH_MS - FAULT_MS.end);
        let until_ms = from_ms + rng.random_range(FAULT_MS);
        let disturbs = |it: &Planned| {
            it.fault.part().disturbs(&fault.part())
                && it.from_ms <= until_ms
                && from_ms <= it.until_ms
        };
        if !all.iter().any(disturbs) {
            all.push(Planned {
                fault,
                from_ms,
                until_ms,
            });
        }
    }
    all.sort_by_key(|it| it.from_ms);
    all
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn plan(seed: u64, theme: usize) -> Vec<Planned> {
        random(&mut StdRng::seed_from_u64(seed), theme)
    }

    #[test]
    fn a_schedule_is_deterministic_and_no_component_has_overlapping_faults() {
        for seed in 0..200 {
            for theme in 0..3 {
                let all = plan(seed, theme);
                assert_eq!(all, plan(seed, theme));
                for (number, one) in all.iter().enumerate() {
                    assert!(one.from_ms < one.until_ms && one.until_ms <= LENGTH_MS);
                    for other in &all[number + 1..] {
                        let apart = other.from_ms > one.until_ms || one.from_ms > other.until_ms;
                        let disturbs = one.fault.part().disturbs(&other.fault.part());
                        assert!(apart || !disturbs, "{one:?} and {other:?}");
                    }
                }
            }
        }
        assert_ne!(plan(1, 0), plan(2, 0));
    }

    #[test]
    fn the_clock_fault_theme_affects_all_brokers_at_once() {
        let together = |theme, is_of: fn(&Fault) -> bool| {
            let all = plan(7, theme);
            let of_theme: Vec<_> = all.iter().filter(|it| is_of(&it.fault)).collect();
            let from = of_theme.iter().map(|it| it.from_ms).max();
            let until = of_theme.iter().map(|it| it.until_ms).min();
            assert!(from < until, "{of_theme:?}");
            of_theme.len()
        };
        let clocks = together(2, |fault| matches!(fault, Fault::Clock(..)));
        assert_eq!(clocks, BROKERS as usize);
    }
}
