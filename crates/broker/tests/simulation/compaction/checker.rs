//! Compares the observations with the committed records:
//!
//! - No reader gets a record that was aborted, or never written.
//! - A replica lacks a record only if a permitted record has replaced it, or if it is an expired
//!   tombstone. The replica then has no older record of that key.
//! - A replica has no record that a record before its clean point has replaced.
//! - A consumer that reaches the end within `delete.retention.ms` has the latest value of each key,
//!   and no deleted key.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use super::model::{Model, PLACES, Reading, Snapshot};
use crate::history::ReadRecord;

/// The committed records of one partition.
struct Log<'a> {
    records: &'a BTreeMap<i64, ReadRecord>,
    /// For each record, the offset of the next record with the same key, or `i64::MAX`.
    successors: Vec<i64>,
}

/// Checks and removes the observations. The model must have every committed record that they have.
pub(super) fn check_observations(model: &mut Model) -> Result<()> {
    let snapshots = std::mem::take(&mut model.snapshots);
    let readings = std::mem::take(&mut model.readings);
    let logs = PLACES.map(|place| Log::of(&model.committed[&place]));
    for snapshot in &snapshots {
        let Snapshot {
            place,
            node,
            at_ms,
            compaction,
            ..
        } = snapshot;
        let checked = logs[place.1 as usize].check_snapshot(snapshot);
        checked
            .with_context(|| format!("{place:?} on node {node} at {at_ms} ms, {compaction:?}"))?;
    }
    for reading in &readings {
        let Reading {
            place,
            begun_ms,
            next_offset,
            ..
        } = reading;
        let checked = logs[place.1 as usize].check_reading(reading);
        checked.with_context(|| {
            format!("a consumer that has read {place:?} from {begun_ms} ms on, to {next_offset}")
        })?;
    }
    Ok(())
}

impl Log<'_> {
    fn of(records: &BTreeMap<i64, ReadRecord>) -> Log<'_> {
        let mut later = BTreeMap::new();
        let mut successors = Vec::new();
        for record in records.values().rev() {
            successors.push(later.insert(&record.key, record.offset).unwrap_or(i64::MAX));
        }
        successors.reverse();
        Log {
            records,
            successors,
        }
    }

    fn check_committed(&self, read: &[ReadRecord]) -> Result<()> {
        ensure!(
            read.is_sorted_by(|a, b| a.offset < b.offset),
            "the offsets do not ascend"
        );
        match read
            .iter()
            .find(|it| self.records.get(&it.offset) != Some(it))
        {
            Some(record) => bail!("{record:?} was aborted, or not written at that offset"),
            None => Ok(()),
        }
    }

    fn check_snapshot(&self, snapshot: &Snapshot) -> Result<()> {
        self.check_committed(&snapshot.records)?;
        let compaction = snapshot.compaction;
        let mut served = snapshot.records.iter().peekable();
        let mut served_keys = BTreeSet::new();
        let covered = self.records.range(..snapshot.next_offset);
        for ((&offset, record), &successor) in covered.zip(&self.successors) {
            if served.next_if(|it| it.offset == offset).is_some() {
                ensure!(
                    successor >= compaction.clean_offset,
                    "the replica keeps {record:?}, which offset {successor} has replaced"
                );
                ensure!(
                    served_keys.insert(&record.key) || offset >= compaction.unique_end,
                    "the replica keeps an older record beside {record:?}"
                );
            } else if successor >= compaction.replacing_end {
                ensure!(
                    record.is_tombstone && offset < compaction.expired_end,
                    "the replica has lost {record:?}"
                );
                ensure!(
                    !served_keys.contains(&record.key),
                    "the replica lacks {record:?}, but has an older record of that key"
                );
            }
        }
        Ok(())
    }

    fn check_reading(&self, reading: &Reading) -> Result<()> {
        self.check_committed(&reading.records)?;
        if !reading.is_in_time {
            return Ok(());
        }
        let read = live_values(&reading.records);
        let committed = self.records.range(..reading.next_offset);
        let expected = live_values(committed.map(|(_, record)| record));
        if let Some((_, value)) = read.iter().find(|(key, _)| !expected.contains_key(*key)) {
            bail!("the consumer keeps a deleted key: {value:?}");
        }
        for (key, value) in expected {
            let last = read.get(key);
            ensure!(
                last == Some(&value),
                "the consumer ends with {last:?} instead of {value:?}"
            );
        }
        Ok(())
    }
}

/// Returns the last record of each key, unless it is a tombstone.
fn live_values<'a>(
    records: impl IntoIterator<Item = &'a ReadRecord>,
) -> BTreeMap<&'a Bytes, &'a ReadRecord> {
    let mut values = BTreeMap::new();
    for record in records {
        values.insert(&record.key, record);
    }
    values.retain(|_, record| !record.is_tombstone);
    values
}
