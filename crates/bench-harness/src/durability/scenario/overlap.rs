//! The scenario `overlap`: random faults that overlap and strike during recoveries, but never take
//! a majority.
//!
//! Each round has one victim, which gets up to three *waves* of faults. A wave combines a fault of
//! the victim's links with one of its process. The next wave strikes while the victim recovers. The
//! next victim is hit as soon as all replicas are in sync, while leaderships still return.
//!
//! Local brokers also get slow disks and links, clock jumps and repeated requests. These can affect
//! any broker, because they stop none.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::mix::JUMP_MAX;
use super::schedule::{self, Fault, Planned};
use crate::durability::driver::Driver;
use crate::durability::failure::Failure;
use crate::durability::observer::Targets;
use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;
use crate::history::{Doubt, Explains};

const WAVES: Range<usize> = 1..4;
/// The start and the duration of each kind of fault within its wave, in milliseconds. The links
/// fail first, because a driver may need the running process to find them.
const LINK_FROM_MS: Range<u64> = 0..500;
const LINK_MS: Range<u64> = 3_000..12_000;
const PROCESS_FROM_MS: Range<u64> = 500..3_000;
const DOWN_MS: Range<u64> = 500..4_000;
const PAUSE_MS: Range<u64> = 1_000..10_000;
const BACKGROUND_FROM_MS: Range<u64> = 0..2_000;
const BACKGROUND_MS: Range<u64> = 2_000..8_000;

/// The faults from which the waves of one victim are drawn.
#[derive(Debug, Default)]
struct Choices {
    links: Vec<Fault>,
    processes: Vec<Fault>,
    background: Vec<Fault>,
    /// Whether the victim may start while its links are cut. A container would fail without its
    /// network.
    starts_cut_off: bool,
}

pub(super) async fn round(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    testbed.wait_until_safe().await?;
    testbed.ensure_no_bystander()?;
    let mut brokers = Vec::from_iter(testbed.replicas().await?.into_keys());
    brokers.shuffle(&mut testbed.rng);
    let victim = brokers[0];
    let peer = brokers.get(1).copied();
    let choices = Choices::new(&testbed.driver, victim, peer, &mut testbed.rng);
    let has_cuts = testbed.driver.supports(Verb::Cut { peer: victim });
    for _ in 0..testbed.rng.random_range(WAVES) {
        let wave = choices.wave(&mut testbed.rng);
        testbed.next_fault(schedule::describe(&wave));
        testbed.targets = Targets {
            hit: vec![victim],
            disconnected: peer.filter(|_| has_cuts).into_iter().collect(),
        };
        schedule::execute(testbed, &wave).await?;
        if testbed.deployment().is_some() {
            observe(testbed, victim, &wave).await?;
        } else {
            let failures = wave.iter().map(|it| it.fault.failure());
            testbed.failures.extend(failures);
            testbed.failures.extend(overlap(&wave));
        }
    }
    testbed.recover().await
}

/// A wave tests overlapping faults only if one begins during another.
fn overlap(wave: &[Planned]) -> Option<Failure> {
    let overlaps = wave.windows(2).any(|it| it[1].from_ms < it[0].until_ms);
    overlaps.then_some(Failure::Overlap)
}

/// Records what a wave has tested in a deployed cluster. Also waits for the victim, because a
/// driver cannot hit a process that does not exist yet.
async fn observe(testbed: &mut Testbed<'_>, victim: u32, wave: &[Planned]) -> anyhow::Result<()> {
    // The fault of the process comes last, and hides the effect of the other one.
    if let Some(last) = wave.last()
        && !testbed.observer.victims().is_empty()
    {
        testbed.failures.insert(last.fault.failure());
        testbed.failures.extend(overlap(wave));
    }
    testbed.wait_responding(&[victim]).await?;
    testbed.sentinels.mark_returned();
    testbed.observer.mark_returned(victim);
    testbed.ensure_no_bystander()
}

/// Short pauses and partitions can pass unnoticed, but a driver without any effect must not pass.
pub(super) fn doubt(testbed: &Testbed<'_>) -> Option<Doubt> {
    let reason = "no fault had an observed effect";
    let has_no_effect = testbed.failures.is_empty();
    has_no_effect.then(|| Doubt::new(reason, Explains::Nothing))
}

impl Choices {
    fn new(driver: &Driver<'_>, victim: u32, peer: Option<u32>, rng: &mut StdRng) -> Choices {
        let mut choices = Choices::driven(victim, peer, |verb| driver.supports(verb));
        let (Driver::Local(brokers), Some(peer)) = (driver, peer) else {
            return choices;
        };
        if brokers.network().is_ok() {
            let degraded = if rng.random() {
                Fault::Lossy
            } else {
                Fault::Slow
            };
            choices
                .links
                .extend([Fault::Unreachable(peer, victim), degraded]);
        }
        if !brokers.disks().is_empty() {
            choices.processes.push(Fault::Driven(Verb::Reset, victim));
            let id = rng.random_range(brokers.ids());
            choices.background.push(Fault::SlowSync(id));
        }
        if brokers.has_clocks() {
            let id = rng.random_range(brokers.ids());
            let ahead_seconds = rng.random_range(-JUMP_MAX..JUMP_MAX);
            choices.background.push(Fault::Clock(id, ahead_seconds));
        }
        choices.background.push(Fault::Requests);
        choices.starts_cut_off = true;
        choices
    }

    /// The faults of a deployed cluster. It gets no resets, because a scenario that resets a
    /// machine must be named.
    fn driven(victim: u32, peer: Option<u32>, is_supported: impl Fn(Verb) -> bool) -> Choices {
        let supported = |verbs: &[Verb]| {
            let verbs = verbs.iter().filter(|it| is_supported(**it));
            verbs.map(|it| Fault::Driven(*it, victim)).collect()
        };
        // An isolation reveals most bugs, so it is chosen twice as often.
        let mut links = vec![Verb::Isolate, Verb::Isolate, Verb::Mute];
        links.extend(peer.map(|peer| Verb::Cut { peer }));
        Choices {
            links: supported(&links),
            processes: supported(&[Verb::Kill, Verb::Kill, Verb::Pause, Verb::Stop]),
            background: Vec::new(),
            starts_cut_off: false,
        }
    }

    /// Draws a wave, ordered by start time.
    fn wave(&self, rng: &mut StdRng) -> Vec<Planned> {
        let link = self.links.choose(rng).copied();
        let process = self.processes.choose(rng).copied();
        let (link, process) = match (link, process, rng.random_range(0..4)) {
            // Kafka's graceful shutdown waits for minutes if it cannot reach its controller.
            (_, Some(Fault::Driven(Verb::Stop, _)), _) | (_, Some(_), 0) => (None, process),
            (Some(_), _, 1) => (link, None),
            _ => (link, process),
        };
        let mut wave: Vec<Planned> = Vec::new();
        wave.extend(link.map(|fault| plan(fault, LINK_FROM_MS, LINK_MS, rng)));
        if let Some(fault) = process {
            let duration_ms = match fault {
                Fault::Driven(Verb::Pause, _) => PAUSE_MS,
                _ => DOWN_MS,
            };
            let mut planned = plan(fault, PROCESS_FROM_MS, duration_ms, rng);
            if let (Fault::Driven(Verb::Kill, _), Some(link)) = (fault, wave.first())
                && !self.starts_cut_off
            {
                planned.until_ms = planned.until_ms.max(link.until_ms + 1);
            }
            wave.push(planned);
        }
        for &fault in &self.background {
            if rng.random_ratio(1, 4) {
                wave.push(plan(fault, BACKGROUND_FROM_MS, BACKGROUND_MS, rng));
            }
        }
        wave.sort_by_key(|it| it.from_ms);
        wave
    }
}

fn plan(fault: Fault, from_ms: Range<u64>, duration_ms: Range<u64>, rng: &mut StdRng) -> Planned {
    let from_ms = rng.random_range(from_ms);
    Planned {
        fault,
        from_ms,
        until_ms: from_ms + rng.random_range(duration_ms),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    fn waves(is_supported: fn(Verb) -> bool) -> Vec<Vec<Planned>> {
        let choices = Choices::driven(2, Some(3), is_supported);
        let wave = |seed| choices.wave(&mut StdRng::seed_from_u64(seed));
        (0..200).map(wave).collect()
    }

    #[test]
    fn waves_are_seeded_overlap_and_hit_only_the_victim() {
        let all = waves(|_| true);
        assert_eq!(all, waves(|_| true));
        let mut failures = BTreeSet::new();
        for planned in all.iter().flatten() {
            assert!(matches!(planned.fault, Fault::Driven(_, 2)), "{planned:?}");
            failures.insert(planned.fault.failure());
        }
        let expected = [
            Failure::Crash,
            Failure::Pause,
            Failure::Restart,
            Failure::Isolation,
            Failure::PartialPartition,
            Failure::OneWayPartition,
        ];
        assert_eq!(failures, expected.into());
        let pairs = Vec::from_iter(all.iter().filter(|wave| wave.len() == 2));
        assert!(pairs.len() > 50);
        assert!(pairs.iter().all(|wave| overlap(wave).is_some()));
    }

    #[test]
    fn a_driver_with_one_verb_gets_it_in_every_wave() {
        for all in [waves(|it| it == Verb::Kill), waves(|it| it == Verb::Mute)] {
            assert!(all.iter().all(|wave| wave.len() == 1));
            assert!(all.iter().all(|wave| overlap(wave).is_none()));
        }
    }
}
