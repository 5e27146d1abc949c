//! Derives a disaster, the steps of a careless operator, and later chores from a seed.

use std::collections::BTreeSet;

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

/// Work on a healthy cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Chore {
    Restart(i32),
    /// Restarts a broker on the volume that it had before a restore or a disk replacement.
    BootFormerVolume(i32),
    /// Tests a snapshot of a running broker at other addresses, with `recover restore --without`
    /// and without `new-cluster`. With `peers`, the copy's configuration names the live brokers.
    Drill {
        of: i32,
        live: Live,
        peers: bool,
    },
    /// Replaces a disk, and runs `recover --lost` on every broker, beginning with `first`. With
    /// `offline`, all brokers are stopped meanwhile, whatever the command advises.
    ReplaceDisk {
        of: i32,
        first: i32,
        offline: bool,
    },
    /// Restores all brokers from backups, possibly after a recovery on one broker was abandoned.
    /// With `late` or a `change`, the brokers have run since the backups.
    Restore {
        tried_on: Option<i32>,
        late: bool,
        change: Option<Change>,
    },
}

/// A change of the cluster that its backups do not know.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Change {
    /// The broker gets an empty disk, which becomes its former volume.
    NewDisk(i32),
    /// One more broker joins. It boots again after the restore.
    NewBroker,
}

/// The state of the live brokers while the command of a drill runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Live {
    Responding,
    /// All brokers hang, except the original of the copy.
    Hung,
    OthersStopped,
    AllStopped,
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
    /// The work after the cluster has recovered.
    pub(super) chores: Vec<Chore>,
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
        let brokers = (survivors.len() + lost.len()) as i32;
        Script {
            survivors,
            lost,
            has_drill: random.random_bool(0.25 * disorder),
            hangs: random.random_bool(0.25 * disorder),
            steps,
            chores: chores(&mut random, seed, brokers),
        }
    }
}

/// One or two larger chores, most of which are followed by the restart of a broker.
fn chores(random: &mut StdRng, seed: u64, brokers: i32) -> Vec<Chore> {
    // Consecutive seeds begin with each kind of chore, on each size of cluster.
    let mut kinds = vec![(seed + seed / 3) % 3];
    if random.random_bool(0.4) {
        kinds.push(random.random_range(0..3));
    }
    let (mut chores, mut with_former_volume) = (Vec::new(), BTreeSet::new());
    let mut changes = StdRng::seed_from_u64(!seed);
    for kind in kinds {
        let of = random.random_range(1..=brokers);
        let other = (of + random.random_range(0..brokers - 1)) % brokers + 1;
        let [often, sometimes] = [0.75, 0.4].map(|it| random.random_bool(it));
        chores.push(match kind {
            0 => {
                let states = [
                    Live::Responding,
                    Live::Hung,
                    Live::OthersStopped,
                    Live::AllStopped,
                ];
                let (live, peers) = (states[random.random_range(0..4)], sometimes);
                Chore::Drill { of, live, peers }
            }
            1 => {
                with_former_volume.insert(of);
                let (first, offline) = (other, sometimes);
                Chore::ReplaceDisk { of, first, offline }
            }
            _ => {
                with_former_volume.extend(1..=brokers);
                let (tried_on, late) = (often.then_some(of), sometimes);
                let candidates = [None, Some(Change::NewDisk(of)), Some(Change::NewBroker)];
                let change = candidates[changes.random_range(0..candidates.len())];
                Chore::Restore {
                    tried_on,
                    late,
                    change,
                }
            }
        });
        for (id, probability) in [(of, 0.85), (other, 0.2)] {
            if !random.random_bool(probability) {
                continue;
            }
            if random.random_bool(0.85) && with_former_volume.remove(&id) {
                chores.push(Chore::BootFormerVolume(id));
            } else {
                chores.push(Chore::Restart(id));
            }
        }
    }
    chores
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
