//! Fixed schedules for the stages of a commit, and for the size of a record.

use std::sync::{Arc, Mutex};

use drave_primitives::Unpoisoned;

use super::cases::entry;
use super::oracle::GROUPS;
use super::process::Job;
use super::world::World;
use crate::engine::{EngineOptions, Parts};
use crate::error::StorageError;
use crate::journal::RECORDS_START;
use crate::journal::simulated_device::SimulatedDevice;
use crate::limits::WRITE_BUFFER_BYTES_DEFAULT;
use crate::log::{Entry, Write};
use crate::space::sizes::Sizes;
use crate::store::LogStore;

const MIB: usize = 1 << 20;

#[test]
fn an_append_completes_before_indexing_unless_it_follows_another_kind_of_write() {
    let world = World::new(0, 1 << 30).unwrap();
    let (process, completed) = (world.process(), Arc::new(Mutex::new(Vec::new())));
    let commit = |group: usize, name: &'static str, write| {
        let (log, completed) = (process.engine.log(GROUPS[group]), completed.clone());
        let completion = Box::new(move |_| completed.lock().unpoisoned().push(name));
        log.unwrap().submit(write, Some(completion));
        assert!(process.step(Job::Commit).unwrap());
    };
    let taken = || std::mem::take(&mut *completed.lock().unpoisoned());
    let append = |index| Write::Append(vec![entry(index, 2, 600)]);
    commit(0, "vote", Write::Vote("vote".into()));
    commit(0, "first", append(0));
    commit(1, "other group", append(0));
    assert_eq!(taken(), ["other group"]);
    assert!(process.step(Job::Index).unwrap());
    commit(0, "second", append(1));
    assert_eq!(taken(), ["vote"]);
    process.drain().unwrap();
    assert_eq!(taken(), ["first", "second"]);
    commit(0, "third", append(2));
    assert_eq!(taken(), ["third"]);
}

#[test]
fn the_index_lags_behind_the_journal_by_a_bounded_amount() {
    let mut world = World::new(0, 1 << 30).unwrap();
    let process = world.process();
    let mut records = 0;
    loop {
        let append = Write::Append(vec![entry(records, 2, 500)]);
        assert!(world.submit(GROUPS[0], append).unwrap());
        if !process.step(Job::Commit).unwrap() {
            break;
        }
        records += 1;
    }
    assert!(records > 1 && records * 500 < world.sizes.unflushed_changes_max() / 2);
    world.check_all().unwrap();
    while process.step(Job::Index).unwrap() {}
    assert!(process.step(Job::Commit).unwrap());
}

/// A store on a disk of 256 GiB, with segments of 64 MiB.
struct LargeStore {
    directory: tempfile::TempDir,
    device: SimulatedDevice,
}

impl LargeStore {
    fn new() -> LargeStore {
        LargeStore {
            directory: tempfile::tempdir().unwrap(),
            device: SimulatedDevice::new(0, 256 << 30),
        }
    }

    fn open(&self) -> Result<Parts, StorageError> {
        let sizes = Sizes {
            is_stepped: true,
            ..Sizes::of(256 << 30, WRITE_BUFFER_BYTES_DEFAULT)
        };
        let (path, device) = (self.directory.path(), Arc::new(self.device.clone()));
        Parts::open(path, device, sizes, &EngineOptions::default())
    }

    /// Queues `count` entries, and commits them. Returns the number of records.
    fn append(&self, parts: &mut Parts, count: u64, bytes: usize) -> usize {
        let (shared, model) = (&parts.shared, entry(0, 2, bytes));
        let group = shared.group(GROUPS[0]).unwrap();
        let next = group.lock().state.next_index();
        for index in next..next + count {
            let entry = model.clone();
            let append = Write::Append(vec![Entry { index, ..entry }]);
            shared.submit(&group, append, None).unwrap();
        }
        let before = self.device.state().records.len();
        while parts.committer.step(shared).unwrap() | parts.indexer.step(shared).unwrap() {}
        self.device.state().records.len() - before
    }
}

#[test]
fn one_sync_covers_32_mib_of_payloads_but_only_4_mib_of_index_changes() {
    let store = LargeStore::new();
    let mut parts = store.open().unwrap();
    assert_eq!(store.append(&mut parts, 9_000, 500), 2);
    assert_eq!(store.append(&mut parts, 31, MIB), 1);
    // The first of these records fills the segment.
    assert_eq!(store.append(&mut parts, 30, MIB), 2);
    let first = parts.shared.index.segments.get(1).unwrap();
    assert!(first.length() > 62 * MIB as u64);
}

#[test]
fn a_lost_header_of_the_largest_record_is_not_mistaken_for_the_journal_end() {
    let store = LargeStore::new();
    let mut parts = store.open().unwrap();
    assert_eq!(store.append(&mut parts, 31, MIB), 1);
    assert_eq!(store.append(&mut parts, 1, 600), 1);
    drop(parts);
    let mut state = store.device.state();
    let path = state.records[0].0.clone();
    state.files.get_mut(&path).unwrap().cache[RECORDS_START as usize..][..31 * MIB].fill(0);
    drop(state);
    let refusal = store.open().map(drop).unwrap_err().to_string();
    assert!(refusal.contains("a valid record follows"), "{refusal}");
}
