//! Scenarios and seeded property tests of the planner, checked against a model of the disks.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const GIB: u64 = 1 << 30;
const LOAD_MAX: f64 = 0.8;
const SEEDS: u64 = 2_000;

/// A deliberate error in the planner's input, to show that the properties detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlantedBug {
    IgnoresDiskLimit,
    ForgetsReassignmentsInFlight,
    IgnoresOperatorIntent,
    IgnoresRacks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    PastDiskLimit,
    IneligibleTarget,
    ReplicasLost,
    FewerRacks,
    StrandedDespiteCapacity,
    NeedlessMove,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    Evacuate(u32),
    Relieve(u32),
    Rebalance,
}

/// A cluster. The brokers' `load` is unused: the model derives it from the partitions.
#[derive(Clone, Default)]
struct Model {
    brokers: BTreeMap<u32, Broker>,
    partitions: Vec<Partition>,
    in_flight: Vec<Reassignment>,
}

fn broker(total: u64) -> Broker {
    Broker {
        is_up: true,
        accepts_replicas: true,
        disk: Some(Disk {
            used: 0,
            total,
            load_max: LOAD_MAX,
            is_full: false,
        }),
        ..Broker::default()
    }
}

fn copying(broker: u32, bytes: u64) -> Reassignment {
    Reassignment {
        remaining_bytes: [(broker, bytes)].into(),
    }
}

impl Model {
    /// Brokers with ids from 1, and disks of these sizes in GiB.
    fn with_disks(sizes: &[u64]) -> Model {
        Model {
            brokers: (1..).zip(sizes.iter().map(|it| broker(it * GIB))).collect(),
            ..Model::default()
        }
    }

    fn random(rng: &mut StdRng) -> Model {
        let count = rng.random_range(3..=7);
        let sizes: Vec<u64> = (0..count).map(|_| rng.random_range(10..200)).collect();
        let mut model = Model::with_disks(&sizes);
        let has_racks = rng.random_bool(0.5);
        for _ in 0..rng.random_range(1..40) {
            let mut replicas: Vec<u32> = (1..=count).collect();
            replicas.shuffle(rng);
            replicas.truncate(rng.random_range(1..=3));
            let bytes = rng.random_range(0..12 * GIB) >> (rng.random_range(0..2) * 9);
            let fits = |id: &u32| model.disk(*id).used + bytes <= model.disk(*id).total;
            if replicas.iter().all(fits) {
                model.add(&replicas, bytes);
            }
        }
        for (id, broker) in &mut model.brokers {
            broker.rack = has_racks.then(|| rng.random_range(0..3).to_string());
            broker.is_up = rng.random_bool(0.9);
            broker.accepts_replicas = rng.random_bool(0.9);
            let disk = broker.disk.as_mut().unwrap();
            disk.is_full = disk.load_with(0) > 0.95;
            if rng.random_bool(0.3) {
                let bytes = rng.random_range(0..disk.total / 2);
                model.in_flight.push(copying(*id, bytes));
            }
        }
        model
    }

    fn add(&mut self, replicas: &[u32], bytes: u64) {
        for id in replicas {
            self.disk_mut(*id).used += bytes;
        }
        let partition = Partition::new(replicas.to_vec(), bytes);
        self.partitions.push(partition);
    }

    fn set_racks(&mut self, racks: &[&str]) {
        for (broker, rack) in self.brokers.values_mut().zip(racks) {
            broker.rack = Some((*rack).to_owned());
        }
    }

    fn broker_mut(&mut self, id: u32) -> &mut Broker {
        self.brokers.get_mut(&id).unwrap()
    }

    fn disk(&self, id: u32) -> Disk {
        self.brokers[&id].disk.unwrap()
    }

    fn disk_mut(&mut self, id: u32) -> &mut Disk {
        self.broker_mut(id).disk.as_mut().unwrap()
    }

    fn replicas_on(&self, id: u32) -> usize {
        let partitions = self.partitions.iter();
        partitions.filter(|it| it.replicas.contains(&id)).count()
    }

    fn planner(&self, bug: Option<PlantedBug>) -> Planner {
        let mut brokers = self.brokers.clone();
        for broker in brokers.values_mut() {
            match bug {
                Some(PlantedBug::IgnoresDiskLimit) => broker.disk.as_mut().unwrap().load_max = 1.0,
                Some(PlantedBug::IgnoresOperatorIntent) => broker.accepts_replicas = true,
                Some(PlantedBug::IgnoresRacks) => broker.rack = None,
                Some(PlantedBug::ForgetsReassignmentsInFlight) | None => {}
            }
        }
        let mut planner = Planner::new(brokers);
        for partition in &self.partitions {
            planner.count(&partition.replicas, partition.bytes);
        }
        if bug != Some(PlantedBug::ForgetsReassignmentsInFlight) {
            for reassignment in &self.in_flight {
                planner.count_in_flight(reassignment);
            }
        }
        planner
    }

    /// Plans, checks the plan, and carries it out. Returns the stranded replicas.
    fn run(&mut self, goal: Goal, bug: Option<PlantedBug>) -> Result<Vec<Stranded>, Violation> {
        let (mut planner, mut planned) = (self.planner(bug), self.partitions.clone());
        let mut stranded = Vec::new();
        match goal {
            Goal::Evacuate(id) => stranded = planner.evacuate(&[id].into(), &mut planned),
            Goal::Relieve(id) => _ = planner.relieve(id, 0, &mut planned),
            Goal::Rebalance => planner.rebalance(&mut planned),
        }
        self.check(goal, &planned, &stranded)?;
        for partition in std::mem::take(&mut self.partitions) {
            for id in partition.replicas {
                self.disk_mut(id).used -= partition.bytes;
            }
        }
        for partition in planned {
            self.add(&partition.replicas, partition.bytes);
        }
        Ok(stranded)
    }

    /// Whether a broker has capacity for `bytes` more at its peak usage: after all planned copies,
    /// and before any deletion.
    fn fits_at_peak(&self, id: u32, planned: &[Partition], bytes: u64) -> bool {
        let added = planned.iter().filter(|it| it.added().any(|to| to == id));
        let added: u64 = added.map(|it| it.bytes).sum();
        let in_flight = self.in_flight.iter();
        let in_flight: u64 = in_flight.filter_map(|it| it.remaining_bytes.get(&id)).sum();
        let disk = self.disk(id);
        let peak = disk.used + added + in_flight + bytes;
        !disk.is_full && peak as f64 <= disk.total as f64 * LOAD_MAX
    }

    fn is_eligible(&self, id: u32) -> bool {
        self.brokers[&id].is_up && self.brokers[&id].accepts_replicas
    }

    fn racks(&self, replicas: &[u32]) -> usize {
        let rack = |id: &u32| self.brokers[id].rack.clone().ok_or(*id);
        replicas.iter().map(rack).collect::<BTreeSet<_>>().len()
    }

    fn check(
        &self,
        goal: Goal,
        planned: &[Partition],
        stranded: &[Stranded],
    ) -> Result<(), Violation> {
        let require = |holds: bool, violation| holds.then_some(()).ok_or(violation);
        for (at, partition) in planned.iter().enumerate() {
            let (before, after) = (partition.before(), &partition.replicas);
            let distinct: BTreeSet<&u32> = after.iter().collect();
            require(distinct.len() == before.len(), Violation::ReplicasLost)?;
            for id in partition.added() {
                require(self.is_eligible(id), Violation::IneligibleTarget)?;
                require(self.fits_at_peak(id, planned, 0), Violation::PastDiskLimit)?;
            }
            if let Goal::Evacuate(from) | Goal::Relieve(from) = goal {
                let mut kept = before.iter().filter(|id| **id != from);
                require(kept.all(|id| after.contains(id)), Violation::NeedlessMove)?;
            }
            let Goal::Evacuate(from) = goal else {
                let keeps_racks = self.racks(after) >= self.racks(before);
                require(keeps_racks, Violation::FewerRacks)?;
                continue;
            };
            let is_stranded = stranded.iter().any(|it| it.partition == at);
            require(
                is_stranded == after.contains(&from),
                Violation::ReplicasLost,
            )?;
            let unused = self.brokers.keys().copied().filter(|id| {
                before.contains(&from)
                    && !before.contains(id)
                    && self.is_eligible(*id)
                    && self.fits_at_peak(*id, planned, partition.bytes)
            });
            for id in unused {
                require(!is_stranded, Violation::StrandedDespiteCapacity)?;
                let other = Partition::new(before.to_vec(), 0).with(from, id);
                require(
                    self.racks(after) >= self.racks(&other),
                    Violation::FewerRacks,
                )?;
            }
        }
        Ok(())
    }
}

/// Runs a few plans in a row on a random cluster.
fn run_seed(seed: u64, bug: Option<PlantedBug>) -> Result<(), Violation> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut model = Model::random(&mut rng);
    for _ in 0..4 {
        let id = rng.random_range(1..=model.brokers.len() as u32);
        let goals = [Goal::Evacuate(id), Goal::Relieve(id), Goal::Rebalance];
        model.run(goals[rng.random_range(0..goals.len())], bug)?;
    }
    Ok(())
}

#[test]
fn plans_respect_disk_limits_racks_and_broker_eligibility() {
    for seed in 0..SEEDS {
        assert_eq!(run_seed(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_property_checks_detect_planted_bugs() {
    use PlantedBug::*;
    for (bug, expected) in [
        (IgnoresDiskLimit, Violation::PastDiskLimit),
        (ForgetsReassignmentsInFlight, Violation::PastDiskLimit),
        (IgnoresOperatorIntent, Violation::IneligibleTarget),
        (IgnoresRacks, Violation::FewerRacks),
    ] {
        let found = (0..SEEDS).find_map(|seed| run_seed(seed, Some(bug)).err());
        assert_eq!(found, Some(expected), "{bug:?}");
    }
}

/// Four brokers with 100 GiB each, and 12 partitions of three replicas that fill them to `percent`.
fn four_brokers(percent: u64) -> Model {
    let mut model = Model::with_disks(&[100; 4]);
    for at in 0..12 {
        let replicas = [0, 1, 2].map(|step| (at + step) % 4 + 1);
        model.add(&replicas, percent * GIB / 9);
    }
    model
}

#[test]
fn evacuation_moves_no_replica_to_a_broker_near_its_disk_limit() {
    let mut model = four_brokers(74);
    model.broker_mut(4).is_up = false;
    let unsafe_plan = (model.clone()).run(Goal::Evacuate(4), Some(PlantedBug::IgnoresDiskLimit));
    assert_eq!(unsafe_plan, Err(Violation::PastDiskLimit));
    let stranded = model.run(Goal::Evacuate(4), None).unwrap();
    assert_eq!(stranded.len(), 9);
    assert!(stranded.iter().all(|it| it.reason == NoTarget::NoCapacity));
}

#[test]
fn evacuation_moves_the_replicas_that_fit_and_a_rebalance_moves_them_back() {
    for (percent, left) in [(50, 0), (63, 3)] {
        let mut model = four_brokers(percent);
        model.broker_mut(4).is_up = false;
        assert_eq!(model.run(Goal::Evacuate(4), None).unwrap().len(), left);
        assert_eq!(model.replicas_on(4), left);
        model.broker_mut(4).is_up = true;
        model.run(Goal::Rebalance, None).unwrap();
        assert_eq!([1, 2, 3, 4].map(|id| model.replicas_on(id)), [9; 4]);
    }
}

#[test]
fn a_small_new_broker_gets_only_the_replicas_that_fit() {
    let mut model = Model::with_disks(&[100, 100, 100, 20]);
    (0..12).for_each(|_| model.add(&[1, 2, 3], 4 * GIB));
    let mut busy = model.clone();
    for _ in 0..2 {
        model.run(Goal::Rebalance, None).unwrap();
        assert_eq!(model.replicas_on(4), 3);
    }
    busy.in_flight.push(copying(4, 8 * GIB));
    busy.run(Goal::Rebalance, None).unwrap();
    assert_eq!(busy.replicas_on(4), 1);
}

#[test]
fn the_disk_limit_is_inclusive() {
    for (bytes, stranded) in [(80 * GIB, 0), (80 * GIB + 1, 1)] {
        let mut model = Model::with_disks(&[200, 100]);
        model.add(&[1], bytes);
        assert_eq!(model.run(Goal::Evacuate(1), None).unwrap().len(), stranded);
    }
}

#[test]
fn a_rebalance_moves_only_a_new_brokers_share_of_replicas() {
    let mut model = Model::with_disks(&[100; 4]);
    (0..12).for_each(|_| model.add(&[1, 2, 3], GIB));
    model.run(Goal::Rebalance, None).unwrap();
    assert_eq!([1, 2, 3, 4].map(|id| model.replicas_on(id)), [9; 4]);
    let planner = model.planner(None);
    assert!(planner.open_brokers().all(|(_, it)| it.load.leaders == 3));
    let balanced = model.partitions.clone();
    model.run(Goal::Rebalance, None).unwrap();
    assert_eq!(model.partitions, balanced);
}

#[test]
fn a_rebalance_spreads_over_racks_first() {
    let mut model = Model::with_disks(&[100; 3]);
    model.set_racks(&["a", "a", "b"]);
    (0..2).for_each(|_| model.add(&[1, 2], GIB));
    model.run(Goal::Rebalance, None).unwrap();
    assert_eq!(model.replicas_on(3), 2);
}

#[test]
fn a_rebalance_skips_partitions_with_a_replica_on_a_down_broker() {
    let mut model = Model::with_disks(&[100; 3]);
    model.broker_mut(3).is_up = false;
    (0..2).for_each(|_| model.add(&[1, 3], GIB));
    (0..6).for_each(|_| model.add(&[1], GIB));
    model.run(Goal::Rebalance, None).unwrap();
    assert!(model.partitions[..2].iter().all(|it| it.replicas == [1, 3]));
    assert_eq!(model.replicas_on(2), 4);
}

#[test]
fn evacuation_keeps_a_replica_if_all_other_brokers_host_the_partition() {
    let mut model = Model::with_disks(&[100; 3]);
    model.add(&[1, 2, 3], GIB);
    let stranded = model.run(Goal::Evacuate(3), None).unwrap();
    assert_eq!(stranded[0].reason, NoTarget::NoBroker);
}

#[test]
fn replicas_move_off_an_overloaded_disk_to_disks_of_any_size() {
    let mut model = Model::with_disks(&[100, 400, 400]);
    (0..9).for_each(|_| model.add(&[1, 2], 10 * GIB));
    model.disk_mut(3).used = 150 * GIB;
    let relieve = |model: &Model, leaving_bytes| {
        let mut planned = model.partitions.clone();
        let excess = model.planner(None).relieve(1, leaving_bytes, &mut planned);
        (planned.iter().filter(|it| it.is_changed()).count(), excess)
    };
    assert_eq!(relieve(&model, 0), (2, 0));
    assert_eq!(relieve(&model, 10 * GIB), (1, 0));
    model.disk_mut(3).used = 300 * GIB;
    assert_eq!(relieve(&model, 0), (0, 10 * GIB));
}

#[test]
fn only_reassignments_that_cannot_finish_are_cancelled() {
    let mut model = Model::with_disks(&[100, 100]);
    model.disk_mut(1).used = 70 * GIB;
    model.disk_mut(2).is_full = true;
    let in_flight = [(1, 25), (1, 10), (1, 12), (2, 1), (2, 0), (9, 500)];
    let in_flight = in_flight.map(|(id, gib)| copying(id, gib * GIB));
    let planner = model.planner(None);
    assert_eq!(planner.cannot_finish(&in_flight, Ceiling::DiskSize), [0, 3]);
    let cancelled = planner.cannot_finish(&in_flight, Ceiling::LoadLimit);
    assert_eq!(cancelled, [0, 2, 3]);
}

fn spread(planner: &Planner, measure: impl Fn(&Load) -> usize) -> usize {
    let counts = || planner.open_brokers().map(|(_, it)| measure(&it.load));
    counts().max().unwrap() - counts().min().unwrap()
}

#[test]
fn new_replicas_are_distinct_spread_over_racks_and_balanced() {
    for seed in 0..SEEDS / 4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut model = Model::with_disks(&vec![100; rng.random_range(1..9)]);
        let has_racks = rng.random_bool(0.7);
        for broker in model.brokers.values_mut() {
            let has_rack = has_racks && rng.random_bool(0.7);
            broker.rack = has_rack.then(|| rng.random_range(0..4).to_string());
        }
        let all: Vec<u32> = model.brokers.keys().copied().collect();
        let factor = all.len().min(rng.random_range(1..5));
        let count = rng.random_range(1..60);
        let mut planner = model.planner(None);
        let placed = planner.create(count, factor).unwrap();
        assert_eq!(placed.len(), count, "seed {seed}");
        for replicas in &placed {
            let distinct: BTreeSet<&u32> = replicas.iter().collect();
            assert_eq!(distinct.len(), factor, "seed {seed}");
            let racks = factor.min(model.racks(&all));
            assert_eq!(model.racks(replicas), racks, "seed {seed}");
        }
        assert!(spread(&planner, |it| it.leaders) <= 1, "seed {seed}");
        let is_even = spread(&planner, |it| it.replicas) <= 2;
        assert!(has_racks || is_even, "seed {seed}");
    }
}

#[test]
fn new_partitions_balance_the_existing_load() {
    let mut model = Model::with_disks(&[100; 3]);
    (0..19).for_each(|_| model.add(&[1], 0));
    (0..7).for_each(|_| model.add(&[2], 0));
    let mut planner = model.planner(None);
    planner.create(31, 1).unwrap();
    assert_eq!(spread(&planner, |it| it.leaders), 0);
}

#[test]
fn new_partitions_avoid_a_disk_above_its_limit() {
    let mut model = Model::with_disks(&[100; 4]);
    model.disk_mut(1).used = 81 * GIB;
    let mut planner = model.planner(None);
    assert!(!planner.create(8, 3).unwrap().concat().contains(&1));
    let everywhere = planner.create(8, 4).unwrap();
    assert!(everywhere.iter().all(|replicas| replicas[3] == 1));
}

#[test]
fn a_broker_without_a_disk_report_is_preferred_to_full_but_not_to_overloaded_brokers() {
    for (is_full, expected) in [(false, [1, 2, 3]), (true, [3, 3, 3])] {
        let mut model = Model::with_disks(&[100; 3]);
        for id in [1, 2] {
            model.disk_mut(id).used = 81 * GIB;
            model.disk_mut(id).is_full = is_full;
        }
        model.broker_mut(3).disk = None;
        assert_eq!(model.planner(None).create(3, 1).unwrap().concat(), expected);
    }
}

#[test]
fn a_broker_that_is_down_gets_followers_only_if_too_few_brokers_are_up() {
    let mut model = Model::with_disks(&[100; 4]);
    model.broker_mut(1).is_up = false;
    model.broker_mut(3).is_up = false;
    let mut planner = model.planner(None);
    assert_eq!(planner.create(2, 3).unwrap(), [[2, 4, 1], [4, 2, 3]]);
    assert_eq!(planner.create(2, 2).unwrap(), [[2, 4], [4, 2]]);
    let (factor, needed, up) = (4, 3, 2);
    let no_majority = FactorError::NoMajority { factor, needed, up };
    assert_eq!(planner.create(1, 4), Err(no_majority));
    for factor in [0, 5] {
        let too_few = FactorError::TooFewBrokers { factor, brokers: 4 };
        assert_eq!(planner.create(1, factor), Err(too_few));
    }
}

#[test]
fn a_replacement_replica_goes_to_the_least_loaded_broker_of_another_rack() {
    let mut model = Model::with_disks(&[100; 5]);
    model.set_racks(&["a", "b", "b", "c", "c"]);
    model.add(&[2, 1], 0);
    (0..5).for_each(|_| model.add(&[4], 0));
    model.run(Goal::Evacuate(1), None).unwrap();
    assert_eq!(model.partitions[0].replicas, [2, 5]);
}
