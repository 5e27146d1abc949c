//! Seeded corruption, lag, stopped brokers and absent disks. A topic must not count as lost while
//! its disks, mounted or not, have every committed entry.

use bytes::Bytes;
use drave_storage::{Entry, MemoryDisk, Write, memory};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const SEEDS: u64 = 5_000;
const COMMITTED: usize = 3;

/// Planted in the brokers' responses.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    TrustEmptyDirectories,
    IgnoreStoppedBrokers,
    EquateCorruptEntries,
    AssumeCommitted,
    ReportFirstCorruption,
}

/// Stores a log whose entries are intact or not, and reads it as a broker does.
fn describe(intact: &[bool], is_recovered: bool) -> CopyState {
    let store: SharedStore = Arc::new(MemoryDisk::new(memory::Sync::Always));
    let log = store.log(GroupId(1)).unwrap();
    for (index, &is_intact) in (0..).zip(intact) {
        let entry = Entry {
            index,
            term: 1,
            tag: 0,
            stamp: 0,
            checksum: u32::from(!is_intact),
            payload: Bytes::new(),
        };
        log.submit(Write::Append(vec![entry]), None);
    }
    CopyState {
        committed_end: intact.len().min(COMMITTED) as u64,
        ..read_copy(&store, GroupId(1), true, is_recovered).unwrap()
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut disks, mut responses, mut is_prepared) = (Vec::new(), BTreeMap::new(), true);
    for broker in 1..=3_u32 {
        let entries = random.random_range(0..=COMMITTED + 1);
        let disk: Vec<bool> = (0..entries).map(|_| random.random_bool(0.6)).collect();
        let [is_up, is_mounted, is_recovered] = [(); 3].map(|()| random.random_bool(0.85));
        is_prepared &= is_up && is_mounted && is_recovered;
        let visible = if is_mounted { entries } else { 0 };
        let mut copy = describe(&disk[..visible], is_mounted && is_recovered);
        disks.push(disk);
        match bug {
            Some(Bug::TrustEmptyDirectories) => copy.is_recovered = true,
            Some(Bug::IgnoreStoppedBrokers) if !is_up => continue,
            Some(Bug::EquateCorruptEntries) if !copy.corrupt.is_empty() => {
                copy.corrupt = [0].into()
            }
            Some(Bug::AssumeCommitted) => copy.committed_end = copy.end,
            Some(Bug::ReportFirstCorruption) => {
                copy.corrupt = copy.corrupt.iter().copied().take(1).collect()
            }
            _ => {}
        }
        responses.insert(broker, is_up.then_some(copy));
    }
    // A disk can lead if it has all surviving commits, and each of its entries can be repaired.
    let needed = disks
        .iter()
        .map(Vec::len)
        .max()
        .unwrap()
        .clamp(1, COMMITTED);
    let exists = |index: usize| disks.iter().any(|it| it.get(index) == Some(&true));
    let is_usable = disks
        .iter()
        .any(|it| it.len() >= needed && (0..it.len()).all(exists));
    match check_lost(&responses) {
        Ok(()) if is_usable => Err("a usable topic is deleted"),
        Err(_) if is_prepared && !(0..needed).all(exists) => Err("a lost topic stays"),
        _ => Ok(()),
    }
}

#[test]
fn only_a_topic_that_no_disk_can_repair_is_lost() {
    for seed in 0..SEEDS {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_model_of_lost_topics_finds_each_planted_bug() {
    for (bug, violation) in [
        (Bug::TrustEmptyDirectories, "a usable topic is deleted"),
        (Bug::IgnoreStoppedBrokers, "a usable topic is deleted"),
        (Bug::EquateCorruptEntries, "a usable topic is deleted"),
        (Bug::AssumeCommitted, "a usable topic is deleted"),
        (Bug::ReportFirstCorruption, "a lost topic stays"),
    ] {
        assert!(
            (0..SEEDS).any(|seed| run(seed, Some(bug)) == Err(violation)),
            "{bug:?}"
        );
    }
}
