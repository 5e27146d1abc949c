//! The scheduler for one seed, and the invariants that are checked at the end of its run.

use std::collections::BTreeSet;
use std::sync::Arc;

use tempfile::TempDir;

use super::oracle::{GROUPS, Oracle, Violation, ensure};
use super::process::{Job, Process};
use super::workload::Workload;
use crate::background::pack_schedule::Logs;
use crate::group_id::GroupId;
use crate::index::{families, flush_files};
use crate::journal::Device;
use crate::journal::simulated_device::{Random, SimulatedDevice};
use crate::log::Write;
use crate::space::ledger::Priority;
use crate::space::sizes::Sizes;

/// The disk for which the engine is sized.
const DISK_BYTES: u64 = 2 << 20;
const STEPS: u64 = 300;
/// The jobs must be idle after this many rounds without writes.
const SETTLING_ROUNDS_MAX: usize = 5_000;

pub(super) struct World {
    pub(super) random: Random,
    pub(super) device: SimulatedDevice,
    pub(super) oracle: Oracle,
    /// `None` between a crash and the next startup. Dropped before the directory.
    pub(super) process: Option<Arc<Process>>,
    /// Whether the packer gets work.
    pub(super) packs: bool,
    pub(super) workload: Workload,
    /// The clock of the erasures.
    pub(super) now_ms: i64,
    pub(super) sizes: Sizes,
    pub(super) tail_cache_bytes: usize,
    directory: TempDir,
}

impl World {
    /// Starts an engine without a tail cache on an empty disk.
    pub(super) fn new(seed: u64, capacity: u64) -> Result<World, Violation> {
        World::with_cache(seed, capacity, 0)
    }

    pub(super) fn with_cache(
        seed: u64,
        capacity: u64,
        tail_cache_bytes: usize,
    ) -> Result<World, Violation> {
        let mut random = Random(seed);
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let mut world = World {
            workload: Workload::new(&mut random),
            device: SimulatedDevice::new(random.below(u64::MAX), capacity),
            random,
            oracle: Oracle::new(),
            process: None,
            packs: false,
            now_ms: 0,
            sizes: Sizes {
                is_stepped: true,
                step_keys: [2_048, 16, 3][(seed % 3) as usize],
                ..Sizes::of(DISK_BYTES, usize::MAX)
            },
            tail_cache_bytes,
            directory: directory.unwrap(),
        };
        world.start()?;
        Ok(world)
    }

    /// Runs a seed. Returns a fingerprint of the run.
    pub(super) fn run(seed: u64) -> Result<(u64, usize), Violation> {
        // The disk is filled at the end, or is under pressure early, or always has space.
        let (fills, capacity, foreign_bytes) = match seed % 5 {
            0 => (true, DISK_BYTES, 0),
            1 | 2 => (false, DISK_BYTES, DISK_BYTES * 7 / 10),
            _ => (false, 64 * DISK_BYTES, 0),
        };
        let tail_cache_bytes = match seed % 11 {
            1 | 4 => 24 << 10,
            3 | 8 => 128 << 10,
            _ => 0,
        };
        let mut world = World::with_cache(seed, capacity, tail_cache_bytes)?;
        world.device.state().foreign_bytes = foreign_bytes;
        world.device.state().punches_holes = !world.random.one_in(4);
        world.device.state().refuses_direct_io = seed % 7 == 6;
        if seed % 9 >= 6 {
            // Only a startup measures how the file system frees space.
            world.crash(false);
            world.device.state().frees_extents = true;
            world.start()?;
        }
        // 25% of the seeds never pack, and 25% start packing halfway through the run.
        let packs_from = [0, 0, STEPS / 2, u64::MAX][(seed / 5 % 4) as usize];
        for step in 0..if fills { STEPS / 3 } else { STEPS } {
            world.packs = step >= packs_from;
            let stepped = world.step().and_then(|()| world.check_space());
            stepped.map_err(|violation| Violation(format!("step {step}: {violation}")))?;
        }
        world.packs = packs_from != u64::MAX;
        world.repair_all()?;
        if fills {
            world.recover_from_a_full_disk()?;
        }
        world.settle()?;
        world.check_all()?;
        world.crash(true);
        world.start()?;
        let records = world.device.state().records.len();
        Ok((world.random.0, records))
    }

    pub(super) fn process(&self) -> Arc<Process> {
        self.process.clone().expect("the engine runs")
    }

    pub(super) fn open(&self) -> Result<Arc<Process>, crate::StorageError> {
        Process::start(
            self.directory.path(),
            &self.device,
            self.sizes,
            self.tail_cache_bytes,
        )
    }

    pub(super) fn start(&mut self) -> Result<(), Violation> {
        let process = self.open()?;
        self.adopt(process)
    }

    /// Continues with a started engine, which must hold every durable write.
    pub(super) fn adopt(&mut self, process: Arc<Process>) -> Result<(), Violation> {
        self.process = Some(process.clone());
        self.oracle.recovered(&process)
    }

    pub(super) fn crash(&mut self, cuts_power: bool) {
        self.process = None;
        if cuts_power {
            self.device.state().cut_power();
        }
    }

    pub(super) fn step(&mut self) -> Result<(), Violation> {
        let group = self.random.pick(&GROUPS);
        match self.random.below(if self.packs { 250 } else { 200 }) {
            0..80 => return self.write(group),
            80..97 => drop(self.process().step(Job::Commit)?),
            97..109 => drop(self.process().step(Job::Index)?),
            109 => return self.crash_ahead_of_the_index(),
            110..134 => self.collect()?,
            134 => return self.fail_in_collection(),
            135..155 => drop(self.process().step(self.random.pick(&Job::ALL))?),
            155..175 => drop(self.process().round()?),
            175..179 => self.process().shared.index.flush().unwrap(),
            // A flush that RocksDB starts, which leaves the tables ahead of the journal's position.
            179..181 => flush_files(&self.process().shared.index.db).unwrap(),
            181..185 => self.compact()?,
            185..189 => return self.read_during_jobs(group),
            189..193 => self.truncate_during_collection(group)?,
            193..195 => self.flip_payload(group)?,
            195 => self.repair(group)?,
            196 | 197 => return self.fail_in_commit(group),
            198 => return self.restart(),
            199 => return self.restart_with_corruption(),
            200..205 => self.process().begin_pass(),
            205 => self.pack_ahead_of_the_index()?,
            206 => self.delete_during_packing(group)?,
            207 => self.pack_completely()?,
            208 => self.recreate_during_packing(group)?,
            209..230 => drop(self.process().step(Job::Pack)?),
            230..233 if self.tail_cache_bytes > 0 => self.pack_from_a_corrupt_cache(group)?,
            230..238 => self.process().pack()?,
            238..246 => self.write_during_packing(group)?,
            246..249 => self.flip_pack(group)?,
            _ => return self.fail_in_pack(group),
        }
        self.oracle.check(&self.process(), group)?;
        (self.oracle).check_range(&self.process(), group, &mut self.random)
    }

    /// Submits a write if the ledger has space for it, as a broker does. Returns whether the write
    /// was submitted.
    pub(super) fn submit(&mut self, group: GroupId, write: Write) -> Result<bool, Violation> {
        let process = self.process();
        let ledger = &process.shared.ledger;
        if self.random.one_in(3) {
            process.pressure();
        }
        let is_granted = match &write {
            Write::Append(entries) => {
                (entries.iter()).all(|it| ledger.take_for_producer(it.payload.len()))
            }
            Write::Run { records, .. } => {
                let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
                !ledger.refuses_producers() && ledger.take(Priority::Cleaning, 2 * bytes as u64)
            }
            _ => true,
        };
        if is_granted {
            let log = process.shared.group(group)?;
            let completion = self.oracle.record(group, &write);
            // `Log::submit` would abort the process instead of returning an error.
            process.shared.submit(&log, write, Some(completion))?;
        }
        Ok(is_granted)
    }

    pub(super) fn write(&mut self, group: GroupId) -> Result<(), Violation> {
        let write = (self.workload).write(&mut self.random, &self.oracle.log(group));
        write.map_or(Ok(()), |write| self.submit(group, write).map(drop))
    }

    pub(super) fn append(&mut self, group: GroupId) -> Result<bool, Violation> {
        let write = self
            .workload
            .append(&mut self.random, &self.oracle.log(group));
        self.submit(group, write)
    }

    /// A pass over all logs must visit the entries that a pass over the busy logs has left.
    fn pack_completely(&self) -> Result<(), Violation> {
        let process = self.process();
        process.drain()?;
        process.begin_pass_over(Logs::Busy);
        process.finish_pass()?;
        process.pack()?;
        ensure(!process.packer_overlooks_entries(), || {
            "the packer overlooks the end of a log".to_owned()
        })
    }

    /// A compaction that RocksDB starts. Its output must fit beside its input.
    fn compact(&mut self) -> Result<(), Violation> {
        let process = self.process();
        if !process.compacts() {
            return Ok(());
        }
        let db = &process.shared.index.db;
        flush_files(db).unwrap();
        process.count_tables();
        let free = self.device.state().free();
        let before: BTreeSet<_> = db
            .live_files()
            .unwrap()
            .into_iter()
            .map(|it| it.name)
            .collect();
        let group = self.random.pick(&GROUPS).0;
        for family in families(db) {
            db.compact_range_cf(
                &family,
                Some(group.to_be_bytes()),
                Some((group + 1).to_be_bytes()),
            );
        }
        let after = db.live_files().unwrap().into_iter();
        let written = after
            .filter(|it| !before.contains(&it.name))
            .map(|it| it.size as u64);
        let needed = self.sizes.compaction_bytes(written.sum());
        ensure(needed <= free, || {
            format!("ENOSPC: a compaction needs {needed} bytes, {free} are free")
        })
    }

    pub(super) fn check_space(&self) -> Result<(), Violation> {
        let process = self.process();
        if let Some(error) = process.take_failure() {
            return Err(error.into());
        }
        process.count_tables();
        let state = self.device.state();
        ensure(state.used() <= state.capacity, || {
            "ENOSPC: the tables do not fit".to_owned()
        })
    }

    pub(super) fn check_all(&self) -> Result<(), Violation> {
        (GROUPS.iter()).try_for_each(|group| self.oracle.check(&self.process(), *group))
    }

    /// Runs the jobs until all of them are idle.
    pub(super) fn settle(&self) -> Result<(), Violation> {
        let process = self.process();
        for _ in 0..SETTLING_ROUNDS_MAX {
            // Without hole punching, a startup cannot detect that space is freed late. The engine
            // then waits for the file system's periodic commit. Otherwise it must commit by itself.
            if !self.device.state().punches_holes {
                self.device.commit().unwrap();
            }
            // A job can create work for a job that runs earlier in the round.
            if !process.round()? && !process.round()? {
                return Ok(());
            }
            self.check_space()?;
        }
        Err(Violation(
            "the background jobs never become idle".to_owned(),
        ))
    }

    /// Fills the disk with groups of equal size, drops one group, and expects appends to resume.
    fn recover_from_a_full_disk(&mut self) -> Result<(), Violation> {
        let mut refusals = 0;
        while refusals < 2 {
            let size = |group: &&GroupId| self.oracle.log(**group).size_on_disk();
            if self.append(*GROUPS.iter().min_by_key(size).unwrap())? {
                if self.packs && self.random.one_in(8) {
                    self.process().pack()?;
                }
                self.process().round()?;
                refusals = 0;
            } else {
                self.settle()?;
                self.compact()?;
                refusals += 1;
            }
            self.check_space()?;
        }
        let stored: u64 = GROUPS
            .iter()
            .map(|it| self.oracle.log(*it).size_on_disk())
            .sum();
        ensure(stored > DISK_BYTES / 3, || {
            format!("producers are refused at {stored} bytes")
        })?;
        if self.random.one_in(2) {
            let cuts_power = self.random.one_in(2);
            if self.random.one_in(2) {
                // The other process also uses up the space of the ballast.
                self.process().shared.ballast.free_up(u64::MAX).unwrap();
            }
            self.crash(cuts_power);
            let mut state = self.device.state();
            state.foreign_bytes += state.free();
            drop(state);
            self.start()?;
        }
        let dropped = self.random.pick(&GROUPS);
        self.submit(dropped, Write::Drop)?;
        self.check_space()?;
        if self.random.one_in(3) {
            self.process().drain()?;
            self.crash(true);
            self.start()?;
        }
        self.settle()?;
        self.process().pressure();
        let ledger = self.process().shared.ledger.clone();
        ensure(!ledger.refuses_producers(), || {
            format!("the disk stays full: {:?}", ledger.space())
        })
    }
}
