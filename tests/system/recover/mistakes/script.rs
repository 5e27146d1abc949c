//! Derives a disaster, and the steps of a careless operator, from a seed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

#[derive(Clone, Debug)]
pub(super) enum Step {
    Stop(Vec<i32>),
    /// Starts brokers, or resumes them if they hang.
    Start(Vec<i32>),
    /// Gives a lost broker an empty disk, unless it has joined the recovered cluster.
    ReplaceDisk(i32),
    /// If no record has been acknowledged yet, follows the runbook with spare disks until clients
    /// can write. The lost disks then boot again.
    Resume,
    Report(i32),
    Recover(i32, Form),
    /// Like `Recover`, but kills the command once it has changed the directory.
    Interrupt(i32, Form),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    /// Passes every report that exists.
    WithReports,
    WithoutReports,
}

#[derive(Debug)]
pub(super) struct Script {
    pub(super) survivors: Vec<i32>,
    pub(super) lost: Vec<i32>,
    /// Whether an earlier drill has left its reports.
    pub(super) has_drill: bool,
    /// Whether the lost brokers hang, instead of losing power.
    pub(super) hangs: bool,
    pub(super) steps: Vec<Step>,
}

impl Script {
    pub(super) fn of(seed: u64) -> Script {
        let mut random = StdRng::seed_from_u64(seed);
        let (lost, survivors) = match seed % 3 {
            0 => (vec![2, 3], vec![1]),
            _ => (vec![1, 2, 3], vec![4, 5]),
        };
        // Seeds 0 and 1 have one mistake each: lost brokers that boot, and a recovery by machine.
        let disorder = if seed < 2 { 0.0 } else { 1.0 };
        let mut steps = procedure(&mut random, disorder, &survivors, &lost, seed % 3 == 1);
        for _ in 0..4 {
            if !random.random_bool(0.5 * disorder) {
                continue;
            }
            let [at, other] = [(); 2].map(|()| random.random_range(0..steps.len()));
            let survivor = survivors[random.random_range(0..survivors.len())];
            let form = [Form::WithReports, Form::WithoutReports][random.random_range(0..2)];
            match random.random_range(0..7) {
                0 => drop(steps.remove(at)),
                1 => steps.insert(at, steps[other].clone()),
                2 => steps.swap(at, other),
                3 => steps.insert(at, Step::Start(lost[random.random_range(0..2)..].to_vec())),
                4 => steps.insert(at, Step::Start(vec![survivor])),
                5 => steps.insert(at, Step::Interrupt(survivor, form)),
                _ => steps.insert(at, Step::Recover(survivor, form)),
            }
        }
        if seed % 4 == 2 {
            steps.push(Step::Resume);
        }
        if seed % 4 == 1 {
            steps.extend(lost.iter().map(|id| Step::ReplaceDisk(*id)));
        }
        // The power returns. In a later restart, the lost brokers are the first to start.
        steps.push(Step::Start(lost.clone()));
        let replaced = lost.iter().filter(|_| random.random_bool(0.5 * disorder));
        steps.extend(replaced.map(|id| Step::ReplaceDisk(*id)));
        steps.push(Step::Start(lost.clone()));
        steps.push(Step::Stop([&survivors[..], &lost].concat()));
        let repeated = survivors
            .iter()
            .filter(|_| random.random_bool(0.3 * disorder));
        steps.extend(repeated.map(|id| Step::Recover(*id, Form::WithReports)));
        steps.extend([Step::Start(lost.clone()), Step::Start(survivors.clone())]);
        steps.push(Step::Resume);
        Script {
            survivors,
            lost,
            has_drill: random.random_bool(0.25 * disorder),
            hangs: random.random_bool(0.25 * disorder),
            steps,
        }
    }
}

/// The steps of the runbook, either in their order or machine by machine.
fn procedure(
    random: &mut StdRng,
    disorder: f64,
    survivors: &[i32],
    lost: &[i32],
    by_machine: bool,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut brokers = survivors.to_vec();
    if !by_machine && random.random_bool(0.3 * disorder) {
        steps.push(Step::ReplaceDisk(lost[0]));
        brokers.push(lost[0]);
    }
    for some in brokers.chunks(if by_machine { 1 } else { brokers.len() }) {
        let form = if random.random_bool(0.4 * disorder) {
            Form::WithoutReports
        } else {
            Form::WithReports
        };
        steps.push(Step::Stop(some.to_vec()));
        steps.extend(some.iter().map(|id| Step::Report(*id)));
        steps.extend(some.iter().map(|id| Step::Recover(*id, form)));
    }
    steps.extend(brokers.iter().map(|id| Step::Start(vec![*id])));
    steps
}
