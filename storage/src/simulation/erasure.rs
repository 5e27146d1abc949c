//! Erasure: searches every file for the deleted payloads, under seeded and fixed schedules.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;

use rocksdb::WriteBatch;

use super::oracle::{GROUPS, Violation, ensure};
use super::pack_cases::check_thoroughly;
use super::process::Job;
use super::workload::{MARK, MARKED_BYTES, marked};
use super::world::World;
use crate::erasure::Erasures;
use crate::group_id::GroupId;
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::index::{flush_files, keys, write};
use crate::log::{Entry, RunRecord, Write};
use crate::planted_bugs as bugs;
use crate::store::LogStore;

const GROUP: GroupId = GROUPS[0];
const LAG_MS: i64 = 1_000_000;

impl World {
    /// Lets the lag of `groups` pass. The other groups have no deadline.
    fn pass_time(&mut self, groups: &[GroupId]) {
        let lag_of = |group, _| {
            if groups.contains(&group) {
                LAG_MS
            } else {
                i64::MAX
            }
        };
        // The first time after a startup dates the earlier deletions.
        for _ in 0..2 {
            self.now_ms += LAG_MS;
            (self.process().shared.index.erasures).advance(self.now_ms, lag_of);
        }
    }

    fn unerased(&self) -> Vec<GroupId> {
        let all = (self.process().shared.index.erasures).unerased(0, |_| 0);
        all.into_iter().map(|it| it.group).collect()
    }

    /// Finishes the pass, if one is running or due. Other jobs run only while the pass needs them.
    fn finish_erasure(&self) -> Result<(), Violation> {
        let process = self.process();
        for _ in 0..100_000 {
            if process.has_chunk() {
                process.round()?;
            }
            process.drain()?;
            process.step(Job::DeleteSurplus)?;
            process.step(Job::EraseTables)?;
            if !process.step(Job::Erase)? {
                return Ok(());
            }
            self.check_space()?;
        }
        Err(Violation("the erasure never ends".to_owned()))
    }

    /// Erases `groups`, and checks that the store reports them as erased and that they are.
    fn erase(&mut self, groups: &[GroupId]) -> Result<(), Violation> {
        self.finish_erasure()?;
        self.pass_time(groups);
        self.finish_erasure()?;
        let left = self.unerased();
        ensure(!groups.iter().any(|it| left.contains(it)), || {
            format!("{left:?} are not erased")
        })?;
        self.search(groups)?;
        self.check_all()
    }

    /// Fails if a file has the start or the end of a deleted payload of `groups`.
    fn search(&self, groups: &[GroupId]) -> Result<(), Violation> {
        let deleted = groups
            .iter()
            .flat_map(|it| self.oracle.deleted_payloads(*it));
        let deleted: HashMap<Vec<u8>, usize> =
            (deleted.map(|it| (it[..MARKED_BYTES].to_vec(), it.len()))).collect();
        let mut files: Vec<(PathBuf, Vec<u8>)> = Vec::new();
        for (path, file) in &self.device.state().files {
            files.extend([&file.disk, &file.cache].map(|it| (path.clone(), it.clone())));
        }
        for file in fs::read_dir(self.process().shared.index.db.path()).unwrap() {
            let path = file.unwrap().path();
            files.extend(fs::read(&path).ok().map(|bytes| (path, bytes)));
        }
        // The store reports these files instead of erasing them.
        let reported = self.process().engine.unerasable_files().unwrap();
        files.retain(|(path, _)| !reported.contains(path));
        for (path, bytes) in files {
            for (at, window) in bytes.windows(MARKED_BYTES).enumerate() {
                if window[0] == MARK[0]
                    && let Some(length) = deleted.get(window)
                {
                    let name = path.file_name().unwrap().display();
                    let text = format!("{name} has a deleted payload of {length} bytes at {at}");
                    return Err(Violation(text));
                }
            }
        }
        Ok(())
    }
}

/// Interleaves the steps of erasures with all other jobs and faults.
fn run(seed: u64) -> Result<(), Violation> {
    let mut world = World::with_cache(seed, 128 << 20, [0, 24 << 10][(seed / 4 % 2) as usize])?;
    world.device.state().punches_holes = seed % 4 != 1;
    (world.packs, world.workload.marks) = (seed % 4 != 2, Some(0));
    for step in 1..=240 {
        let at_step = |violation: Violation| Violation(format!("step {step}: {violation}"));
        let group = world.random.pick(&GROUPS);
        world.step().map_err(at_step)?;
        if world.random.one_in(25) {
            world.pass_time(&[group]);
        }
        for _ in 0..world.random.below(8) {
            let job = world
                .random
                .pick(&[Job::Erase, Job::Erase, Job::EraseTables]);
            world.process().step(job)?;
        }
        if step % 60 == 0 {
            world.repair_all()?;
            world.erase(&[group]).map_err(at_step)?;
        }
    }
    world.erase(&GROUPS)?;
    world.crash(true);
    world.start()?;
    world.search(&GROUPS)
}

#[test]
fn no_file_has_an_erased_payload_under_any_schedule() {
    for seed in super::seeds(0..12) {
        if let Err(violation) = run(seed) {
            panic!(
                "{violation}\nreplay: DRAVE_SEEDS={seed}..{} cargo test --workspace --lib no_file_has",
                seed + 1
            );
        }
    }
}

#[test]
fn the_search_finds_each_planted_bug() {
    for bug in [
        bugs::WIPE_ONLY_PAGES,
        bugs::WIPE_INCLUDES_END,
        bugs::ERASE_KEEPS_PACKS,
        bugs::ERASE_ONLY_NEW_SEGMENTS,
        bugs::ERASE_REUSES_FILES,
        bugs::ERASE_SKIPS_TABLES,
    ] {
        let violation = |seed| Some((seed, bug.planted_in(|| run(seed)).err()?));
        let found = (0..100).find_map(violation);
        let (seed, violation) = found.unwrap_or_else(|| panic!("no seed finds {}", bug.name()));
        println!("{}: seed {seed}: {violation}", bug.name());
        assert_eq!(run(seed), Ok(()), "seed {seed} fails without the bug");
    }
}

/// Appends an entry to each group. Returns whether the disk had space.
fn append(world: &mut World, bytes: usize) -> bool {
    GROUPS.into_iter().all(|group| {
        let index = world.oracle.log(group).state().next_index();
        let payload = marked(group.0 * 1_000_000 + index, &vec![1; bytes]);
        let entry = Entry::of(index, 1, payload);
        let is_granted = world.submit(group, Write::Append(vec![entry])).unwrap();
        world.process().drain().unwrap();
        is_granted
    })
}

fn filled(count: u64, bytes: usize) -> World {
    let mut world = World::new(0, 1 << 30).unwrap();
    assert!((0..count).all(|_| append(&mut world, bytes)));
    world
}

fn delete(world: &mut World, write: Write) {
    world.submit(GROUP, write).unwrap();
    world.process().drain().unwrap();
    assert!(
        world.search(&[GROUP]).is_err(),
        "the search finds the deleted payloads"
    );
}

fn purge(index: u64) -> Write {
    Write::Purge { index, term: 1 }
}

#[test]
fn each_purge_and_truncation_erases_exactly_its_entry() {
    for (bytes, packs) in [
        (511, false),
        (512, false),
        (4_096, false),
        (511, true),
        (2_000, true),
    ] {
        let mut world = filled(10, bytes);
        if packs {
            world.process().pack().unwrap();
        }
        for index in 0..5 {
            for write in [
                Write::Truncate {
                    last: Some(8 - index),
                },
                purge(index),
            ] {
                delete(&mut world, write);
                assert_eq!(world.erase(&[GROUP]), Ok(()), "{bytes} {packs} {index}");
            }
        }
        check_thoroughly(world);
    }
}

#[test]
fn each_trim_of_a_run_erases_exactly_its_record() {
    // The large records are an ingested table.
    for bytes in [100, 4_000] {
        let mut world = filled(1, 1_000);
        let record = |position| RunRecord {
            position,
            bytes: marked(position, &vec![1; bytes]),
        };
        let (run, records) = (1, (0..3).map(record).collect());
        world.submit(GROUP, Write::Run { run, records }).unwrap();
        for before in 1..3 {
            delete(&mut world, Write::TrimRun { run, before });
            assert_eq!(world.erase(&[GROUP]), Ok(()), "{bytes} {before}");
        }
    }
}

#[test]
fn an_erasure_survives_a_failure_of_each_write_and_sync() {
    for fails_after in 0..16 {
        let mut world = filled(6, 2_000);
        delete(&mut world, purge(3));
        world.pass_time(&[GROUP]);
        world.process().step(Job::Erase).unwrap();
        world.device.state().fails_after = Some(fails_after / 2);
        let outcome = world.finish_erasure();
        assert!(
            outcome.is_err() && world.unerased() == [GROUP],
            "{fails_after}"
        );
        if fails_after % 2 == 1 {
            world.crash(fails_after % 4 == 1);
            world.start().unwrap();
        }
        assert_eq!(world.erase(&[GROUP]), Ok(()), "{fails_after}");
    }
}

#[test]
fn a_disk_that_refuses_producers_is_erased_without_moves() {
    for punches_holes in [true, false] {
        let mut world = World::new(0, 2 << 20).unwrap();
        world.device.state().punches_holes = punches_holes;
        while append(&mut world, 3_000) {
            world.process().round().unwrap();
        }
        let moved = |world: &World| world.process().engine.activity().gc_moved_bytes;
        world.settle().unwrap();
        let before = moved(&world);
        delete(&mut world, purge(0));
        assert_eq!(world.erase(&[GROUP]), Ok(()));
        assert_eq!(moved(&world), before);
    }
}

#[test]
fn a_corrupt_pack_postpones_only_its_own_group() {
    let mut world = filled(4, 2_000);
    let process = world.process();
    process.pack().unwrap();
    let Some(Piece::Pack(pack)) = Reader::new(&process.shared.index).piece(GROUP, 3).unwrap()
    else {
        panic!("the entries are packed");
    };
    world.flip(pack.place, u64::from(pack.place.bytes) - 100);
    let checksum = world.oracle.log(GROUP).read(3, 4, 1).unwrap()[0].checksum;
    world.oracle.flipped.insert((GROUP, 3, checksum));
    world.submit(GROUPS[1], purge(0)).unwrap();
    delete(&mut world, purge(0));
    world.pass_time(&GROUPS);
    world.finish_erasure().unwrap();
    assert_eq!(world.unerased(), [GROUP]);
    assert_eq!(world.search(&GROUPS[1..]), Ok(()));
    world.repair_all().unwrap();
    assert_eq!(world.erase(&GROUPS), Ok(()));
}

#[test]
fn the_deletions_of_an_earlier_release_are_erased() {
    for bytes in [100, 2_000] {
        let mut world = filled(8, bytes);
        world.process().pack().unwrap();
        delete(&mut world, purge(0));
        world.erase(&[GROUP]).unwrap();
        let process = world.process();
        let index = &process.shared.index;
        index.flush().unwrap();
        // An earlier release updates neither key.
        let mut batch = WriteBatch::default();
        batch.put(
            keys::ERASURE_KEY,
            index.db.get(keys::ERASURE_KEY).unwrap().unwrap(),
        );
        batch.delete(keys::unerased(GROUP));
        delete(&mut world, purge(5));
        index.flush().unwrap();
        write(&index.db, batch).unwrap();
        flush_files(&index.db).unwrap();
        drop(process);
        world.crash(true);
        world.start().unwrap();
        assert_eq!(world.unerased(), [Erasures::UNTRACKED]);
        world.pass_time(&[Erasures::UNTRACKED]);
        world.finish_erasure().unwrap();
        assert_eq!((world.unerased(), world.search(&GROUPS)), (vec![], Ok(())));
        check_thoroughly(world);
    }
}

#[test]
fn frequent_erasures_do_not_leave_a_file_each() {
    let mut world = filled(0, 0);
    for index in 0..40 {
        assert!(append(&mut world, 600));
        delete(&mut world, purge(index));
        world.erase(&[GROUP]).unwrap();
        world.settle().unwrap();
    }
    let segments = world.process().shared.index.segments.numbers();
    assert!(segments.len() <= 24, "{segments:?}");
}
