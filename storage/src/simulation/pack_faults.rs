//! The faults and races that the scheduler injects into the packer.

use super::oracle::{GROUPS, Violation, ensure};
use super::process::Job;
use super::world::World;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::log::Write;
use crate::store::LogStore;

impl World {
    /// Submits writes between the steps of the packer, ahead of the committer.
    pub(super) fn write_during_packing(&mut self, group: GroupId) -> Result<(), Violation> {
        let process = self.process();
        self.append(group)?;
        process.drain()?;
        process.begin_pass();
        for _ in 0..1 + self.random.below(3) {
            process.step(Job::Pack)?;
        }
        let state = self.oracle.log(group).state();
        let last = state.next_index().checked_sub(2 + self.random.below(12));
        if let Some(last) = last.filter(|last| *last >= state.first_index())
            && self.random.one_in(2)
        {
            self.submit(group, Write::Truncate { last: Some(last) })?;
        }
        self.write(group)?;
        process.step(Job::Pack)?;
        Ok(())
    }

    /// Packs a group while one of its payloads is corrupt in the tail cache, but intact on disk.
    pub(super) fn pack_from_a_corrupt_cache(&mut self, group: GroupId) -> Result<(), Violation> {
        self.append(group)?;
        let (process, next) = (self.process(), self.oracle.log(group).state().next_index());
        let (log, index) = (
            process.shared.group(group)?,
            next.saturating_sub(1 + self.random.below(4)),
        );
        log.lock().tail.flip(index);
        process.pack()?;
        log.lock().tail.flip(index);
        Ok(())
    }

    /// Drops a group while a pack segment is open, and packs its new entries.
    pub(super) fn recreate_during_packing(&mut self, group: GroupId) -> Result<(), Violation> {
        self.process().pack()?;
        self.submit(group, Write::Drop)?;
        self.append(group)?;
        Ok(self.process().pack()?)
    }

    /// Fails a write or a sync of the packer, which continues. Then cuts the power.
    pub(super) fn fail_in_pack(&mut self, group: GroupId) -> Result<(), Violation> {
        self.append(group)?;
        let process = self.process();
        process.drain()?;
        process.begin_pass();
        process.step(Job::Pack)?;
        process.drain()?;
        self.device.state().fails_after = Some(self.random.below(3));
        match process.step(Job::Pack) {
            Ok(_) | Err(StorageError::Io { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.device.state().fails_after = None;
        process.pack()?;
        drop(process);
        self.crash(true);
        self.start()
    }

    /// Lets the packer fill segments without the committer, and then flushes the index.
    pub(super) fn pack_ahead_of_the_index(&mut self) -> Result<(), Violation> {
        for group in GROUPS.repeat(2) {
            self.append(group)?;
        }
        let process = self.process();
        process.drain()?;
        process.begin_pass();
        for _ in 0..2 * GROUPS.len() {
            process.step(Job::Pack)?;
        }
        process.shared.index.flush().unwrap();
        process.step(Job::FreeEmpty)?;
        process.finish_pass()?;
        self.settle()?;
        self.check_all()
    }

    /// Purges a group while the packer reads the device, and lets the housekeeping thread free the
    /// entries meanwhile.
    pub(super) fn delete_during_packing(&mut self, group: GroupId) -> Result<(), Violation> {
        let process = self.process();
        process.pack()?;
        // The packer holds the segment that it reads first, but not the next one.
        for _ in 0..2 {
            self.append(group)?;
            process.drain()?;
            process.shared.writer.roll();
            process.drain()?;
        }
        let Some((index, term)) = self.oracle.log(group).state().last else {
            return Ok(());
        };
        let (jobs, log) = (process.clone(), process.shared.group(group)?);
        let purge = Write::Purge { index, term };
        let completion = self.oracle.record(group, &purge);
        let purge_and_free = move || {
            jobs.shared.submit(&log, purge, Some(completion)).unwrap();
            jobs.drain().unwrap();
            jobs.shared.index.flush().unwrap();
            while jobs.step(Job::Estimate).unwrap() {}
            jobs.step(Job::FreeEmpty).unwrap();
            for _ in 0..20 {
                jobs.step(Job::Collect).unwrap();
                jobs.drain().unwrap();
            }
            jobs.step(Job::FreeEmpty).unwrap();
        };
        process.engine.take_corrupt_entries();
        self.device.state().before_read = Some(Box::new(purge_and_free));
        process.pack()?;
        let unused = self.device.state().before_read.take();
        if let Some(purge_and_free) = unused {
            purge_and_free();
        }
        let has_flips = self.oracle.flipped.iter().any(|it| it.0 == group);
        let is_of_group = |error: &StorageError| matches!(error, StorageError::Corrupt { group: it, .. } if *it == group);
        let mut reports = process.engine.take_corrupt_entries();
        reports.retain(is_of_group);
        ensure(has_flips || reports.is_empty(), || {
            format!("an intact entry is reported as corrupt: {reports:?}")
        })
    }
}
