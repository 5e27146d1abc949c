//! Seeded recoveries, new disks and handshakes, in any order.
//!
//! The model tracks which log each directory has: a plan starts a new log, and a new disk copies
//! the log of its first peer. Two directories must connect exactly if they have the same log.

use super::*;
use crate::journal::simulated_device::Random;

const SEEDS: u64 = 500;

#[derive(Clone)]
struct Directory {
    key: DirectoryKey,
    generation: Generation,
    /// The number of the plan that has started the log, or 0. `None` on a new disk.
    log: Option<usize>,
}

impl Directory {
    fn new(number: usize, log: Option<usize>) -> Directory {
        Directory {
            key: DirectoryKey::new(number as u32 % 5, number as u128),
            generation: Generation::default(),
            log,
        }
    }

    fn side(&self) -> Side<'_> {
        Side {
            directory: self.key,
            has_joined: self.log.is_some(),
            generation: Some(&self.generation),
        }
    }

    fn connects(&self, other: &Directory) -> bool {
        let (own, other) = (self.side(), other.side());
        own.fenced_by(other).or(other.fenced_by(own)).is_none()
    }
}

struct Model {
    random: Random,
    directories: Vec<Directory>,
    /// The participants of each plan, and their generation after it.
    plans: Vec<(BTreeSet<DirectoryKey>, Generation)>,
    /// Feature level 14. Below it, the rule holds only for directories that the plans know, and for
    /// those that join a recovered cluster after the last plan.
    fences_unknown: bool,
}

impl Model {
    fn plan(&mut self) {
        let (mut recovery, mut next) = (Recovery::default(), Generation::default());
        for directory in &self.directories {
            if self.random.one_in(2) {
                recovery.participants.insert(directory.key);
                next.merge(&directory.generation);
            } else if !self.fences_unknown || self.random.one_in(2) {
                recovery.lost.insert(directory.key);
            }
        }
        recovery.number = next.number() + 1;
        recovery.plan = self.plans.len().to_string();
        recovery.other_survivors = self.fences_unknown.then(BTreeSet::new);
        next.0.insert(recovery.clone());
        self.plans.push((recovery.participants, next));
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let peer = self.random.pick(&self.directories);
        let at = self.random.below(self.directories.len() as u64) as usize;
        match self.random.below(12) {
            0 if self.fences_unknown => self.plan(),
            1 | 2 if self.fences_unknown || peer.log != Some(0) => {
                let new = Directory::new(self.directories.len(), None);
                if !new.connects(&peer) {
                    return Err("a new disk is fenced");
                }
                self.directories.push(Directory {
                    key: new.key,
                    ..peer
                });
            }
            3..7 => {
                let plan = self.random.below(self.plans.len() as u64) as usize;
                let ((participants, next), own) = (&self.plans[plan], &mut self.directories[at]);
                if participants.contains(&own.key) && own.generation.0.is_subset(&next.0) {
                    (own.generation, own.log) = (next.clone(), Some(plan + 1));
                }
            }
            _ => {
                let own = &self.directories[at];
                match (own.connects(&peer), own.log == peer.log) {
                    (true, false) => return Err("two logs serve together"),
                    (false, true) => return Err("a member is fenced"),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<(), &'static str> {
    let mut model = Model {
        random: Random(seed),
        directories: (0..5).map(|it| Directory::new(it, Some(0))).collect(),
        plans: Vec::new(),
        fences_unknown: seed % 2 == 1,
    };
    (0..2).for_each(|_| model.plan());
    (0..100).try_for_each(|_| model.step())
}

#[test]
fn directories_connect_exactly_if_they_have_the_same_log() {
    for seed in 0..SEEDS {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_model_of_generations_finds_each_planted_bug() {
    for bug in [
        ADMIT_LOST_DIRECTORIES,
        ADMIT_UNKNOWN_DIRECTORIES,
        ADOPT_UNAPPLIED_PLAN,
        MERGE_ADOPTED_PLANS,
    ] {
        let is_found = || (0..SEEDS).any(|seed| run(seed) == Err("two logs serve together"));
        assert!(bug.planted_in(is_found), "{}", bug.name());
    }
}
