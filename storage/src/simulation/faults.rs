//! The faults and races that the scheduler injects.

use std::path::PathBuf;

use super::oracle::{GROUPS, Violation};
use super::process::Job;
use super::world::World;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::reader::Reader;
use crate::log::Write;
use crate::store::LogStore;

impl World {
    /// Reads a group while the jobs run between the look-up in the index and the read of a payload.
    pub(super) fn read_beside_jobs(&mut self, group: GroupId) -> Result<(), Violation> {
        let (process, rounds) = (self.process(), 1 + self.random.below(20));
        // Loading a group holds no place of a payload that could become stale.
        process.engine.log(group)?;
        let jobs = process.clone();
        let run_jobs = move || {
            for _ in 0..rounds {
                jobs.round().unwrap();
            }
        };
        self.device.state().before_read = Some(Box::new(run_jobs));
        let checked = self.oracle.check(&process, group);
        self.device.state().before_read = None;
        checked
    }

    /// Queues a truncation and new entries, and lets garbage collection run ahead of the committer.
    pub(super) fn truncate_beside_collection(&mut self, group: GroupId) -> Result<(), Violation> {
        self.submit(group, Write::Truncate { last: None })?;
        self.append(group)?;
        for _ in 0..self.random.below(5) {
            self.process().step(Job::Collect)?;
        }
        Ok(())
    }

    /// Flips a bit in a payload. It is under the watermark: in the last record beyond the
    /// watermark, nothing can tell a flipped bit from a torn write.
    pub(super) fn flip_payload(&mut self, group: GroupId) -> Result<(), Violation> {
        let (process, state) = (self.process(), self.oracle.log(group).state());
        let index = state.first_index()
            + self
                .random
                .below(state.next_index() - state.first_index() + 1);
        process.step(Job::Watermark)?;
        if let Some((key, place)) = Reader::new(&process.shared.index).placed(group, index) {
            let path = &process
                .shared
                .index
                .segments
                .get(place.segment)
                .unwrap()
                .path;
            let offset = u64::from(place.offset) + self.random.below(place.bytes.into());
            self.device
                .state()
                .files
                .get_mut(path)
                .unwrap()
                .flip(offset as usize, 4);
            self.oracle.flipped.insert((group, index, key.checksum));
        }
        Ok(())
    }

    /// Repairs a group from the model, as another replica would.
    pub(super) fn repair(&mut self, group: GroupId) -> Result<(), Violation> {
        let model = self.oracle.log(group);
        let mut entries = model.read(model.state().first_index(), u64::MAX, usize::MAX)?;
        entries.retain(|it| {
            self.oracle
                .flipped
                .contains(&(group, it.index, it.checksum))
        });
        self.submit(group, Write::Repair(entries)).map(drop)
    }

    /// Repairs every group. No corruption is tolerated afterwards.
    pub(super) fn repair_all(&mut self) -> Result<(), Violation> {
        self.process().drain()?;
        GROUPS
            .into_iter()
            .try_for_each(|group| self.repair(group))?;
        self.process().drain()?;
        self.oracle.flipped.clear();
        Ok(())
    }

    /// Ends the process in a write or a sync of the committer, and perhaps again during startup.
    pub(super) fn fail_in_commit(&mut self, group: GroupId) -> Result<(), Violation> {
        self.append(group)?;
        if self.random.one_in(3) {
            self.process().shared.writer.roll();
        }
        self.device.state().fails_after = Some(self.random.below(4));
        // An error of the device is the fault. Others show again after the restart.
        drop(self.process().drain());
        let cuts_power = self.random.one_in(3);
        self.crash(cuts_power);
        self.device.state().fails_after = self.random.one_in(3).then(|| self.random.below(4));
        let started = self.open();
        self.device.state().fails_after = None;
        match started {
            Ok(process) => self.adopt(process)?,
            Err(StorageError::Io { .. }) => self.start()?,
            Err(error) => return Err(error.into()),
        }
        if self.random.one_in(2) {
            // What the startup has served must be on the disk.
            self.append(group)?;
            self.process().drain()?;
            self.crash(true);
            self.start()?;
        }
        Ok(())
    }

    pub(super) fn restart(&mut self) -> Result<(), Violation> {
        let process = self.process();
        match self.random.below(4) {
            0 => process.shut_down()?,
            // A segment without a record, under the watermark.
            1 => {
                process.shared.writer.roll();
                process.drain()?;
                process.step(Job::Watermark)?;
            }
            _ => {}
        }
        drop(process);
        let cuts_power = !self.random.one_in(3);
        self.crash(cuts_power);
        self.start()
    }

    /// Corrupts the journal's structure while the engine is down. The engine must start with all
    /// data, or refuse to start and leave the data as it is.
    pub(super) fn restart_with_corruption(&mut self) -> Result<(), Violation> {
        let kind = self.random.below(5);
        for group in GROUPS {
            self.submit(group, Write::Vote("vote".into()))?;
            self.process().drain()?;
        }
        if matches!(kind, 1 | 2) {
            // Only the watermark can prove that a last segment existed.
            self.process().step(Job::Watermark)?;
        }
        self.crash(true);
        let mut state = self.device.state();
        let is_segment = |path: &&PathBuf| path.extension().is_some();
        let segments: Vec<PathBuf> = state.files.keys().filter(is_segment).cloned().collect();
        let (path, offset) = match kind {
            0..3 => (self.random.pick(&segments), self.random.below(40) as usize),
            // The header of a record that a sound record follows.
            _ => {
                let (path, offset) = state.records[state.records.len() - 2].clone();
                (path, offset + self.random.below(16) as usize)
            }
        };
        let original = state.files[&path].clone();
        let file = state.files.get_mut(&path).unwrap();
        match kind {
            1 => file.flip(offset, 0xff),
            2 => drop(state.files.remove(&path)),
            _ => file.flip(offset, 1 << self.random.below(8)),
        }
        drop(state);
        match self.open() {
            Ok(process) => self.adopt(process),
            // One flipped bit in a segment's header is repaired.
            Err(StorageError::Lost { .. }) if kind > 0 => {
                self.device.state().files.insert(path, original);
                self.start()
            }
            Err(error) => Err(error.into()),
        }
    }
}
