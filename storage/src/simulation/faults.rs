//! The faults and races that the scheduler injects.

use std::path::PathBuf;

use super::oracle::{GROUPS, Violation};
use super::process::Job;
use super::world::World;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::journal::Place;
use crate::log::Write;
use crate::store::LogStore;

impl World {
    /// Reads a group while the jobs run between the look-up in the index and the read of a payload.
    pub(super) fn read_during_jobs(&mut self, group: GroupId) -> Result<(), Violation> {
        let (process, rounds) = (self.process(), 1 + self.random.below(20));
        // Loads the group first: loading holds no payload location that could become stale.
        process.engine.log(group)?;
        if self.packs {
            process.begin_pass();
        }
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
    pub(super) fn truncate_during_collection(&mut self, group: GroupId) -> Result<(), Violation> {
        self.submit(group, Write::Truncate { last: None })?;
        self.append(group)?;
        self.collect()
    }

    /// Runs a few steps of garbage collection.
    pub(super) fn collect(&mut self) -> Result<(), Violation> {
        for _ in 0..=self.random.below(8) {
            self.process().step(Job::Collect)?;
        }
        Ok(())
    }

    /// Fails a write or a sync of the collector, which continues. Then cuts the power.
    pub(super) fn fail_in_collection(&mut self) -> Result<(), Violation> {
        let (process, mut fails_after) = (self.process(), Some(self.random.below(4)));
        process.shared.index.flush().unwrap();
        for _ in 0..30 {
            process.drain()?;
            process.step(Job::Estimate)?;
            self.device.state().fails_after = fails_after;
            match process.step(Job::Collect) {
                Ok(_) | Err(StorageError::Io { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            fails_after = self.device.state().fails_after.take();
        }
        process.step(Job::FreeEmpty)?;
        drop(process);
        self.crash(true);
        self.start()
    }

    /// Flips a bit in a payload below the watermark. In the last record beyond the watermark, a
    /// flipped bit is indistinguishable from a torn write.
    pub(super) fn flip_payload(&mut self, group: GroupId) -> Result<(), Violation> {
        if let Some(Piece::Placed(key, place)) = self.pick_piece(group)? {
            let offset = self.random.below(place.bytes.into());
            self.flip(place, offset);
            self.oracle.flipped.insert((group, key.index, key.checksum));
        }
        Ok(())
    }

    /// Flips a bit in a payload or in the table of a pack, and may repair it at once.
    pub(super) fn flip_pack(&mut self, group: GroupId) -> Result<(), Violation> {
        let Some(Piece::Pack(pack)) = self.pick_piece(group)? else {
            return Ok(());
        };
        let process = self.process();
        let reader = Reader::new(&process.shared.index);
        let Ok(table) = reader.table(&pack) else {
            return Ok(());
        };
        if self.random.one_in(4) {
            // Other slices of the extent share the table.
            let entries = self.oracle.log(group);
            let entries = entries.read(entries.state().first_index(), u64::MAX, usize::MAX)?;
            let mut corrupt: Vec<_> = entries.iter().map(|it| (it.index, it.checksum)).collect();
            reader.visit_placed(pack.place.segment, group, 0..=u64::MAX - 2, |piece, _| {
                if let Piece::Pack(slice) = piece
                    && slice.place == pack.place
                {
                    let table = reader.table(&slice).unwrap();
                    let rows = table.rows_from(slice.first).iter();
                    corrupt.extend((slice.first..).zip(rows.map(|row| row.checksum)));
                }
            })?;
            (self.oracle.flipped).extend(corrupt.into_iter().map(|(at, sum)| (group, at, sum)));
            self.oracle.estimated.insert(group);
            let offset = self.random.below(20);
            self.flip(pack.place, offset);
        } else {
            let index = pack.first + self.random.below(pack.last - pack.first + 1);
            let row = table.rows_from(index)[0];
            let offset = u64::from(row.offset) + self.random.below(row.bytes.into());
            self.flip(pack.place, offset);
            self.oracle.flipped.insert((group, index, row.checksum));
        }
        if self.random.one_in(2) {
            self.repair(group)?;
        }
        Ok(())
    }

    /// Picks a random piece of a group, and advances the watermark past its journal record.
    fn pick_piece(&mut self, group: GroupId) -> Result<Option<Piece>, Violation> {
        let (process, state) = (self.process(), self.oracle.log(group).state());
        let count = state.next_index() - state.first_index();
        let index = state.first_index() + self.random.below(count + 1);
        process.step(Job::Watermark)?;
        Ok(Reader::new(&process.shared.index).piece(group, index)?)
    }

    /// Flips a bit at an offset within a journal location.
    pub(super) fn flip(&self, place: Place, offset: u64) {
        let segment = self.process().shared.index.segments.get(place.segment);
        let mut state = self.device.state();
        let file = state.files.get_mut(&segment.unwrap().path).unwrap();
        file.flip(place.offset as usize + offset as usize, 4);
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
        // A repair skips cached entries, because readers do not see their corruption.
        self.process().evict_all()?;
        GROUPS
            .into_iter()
            .try_for_each(|group| self.repair(group))?;
        self.process().drain()?;
        self.oracle.flipped.clear();
        Ok(())
    }

    /// Crashes the process in a write or a sync of the committer, and perhaps again during startup.
    pub(super) fn fail_in_commit(&mut self, group: GroupId) -> Result<(), Violation> {
        self.append(group)?;
        if self.random.one_in(3) {
            self.process().shared.writer.roll();
        }
        self.device.state().fails_after = Some(self.random.below(4));
        // A device error is the injected fault. Other errors recur after the restart.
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
            // Data that was served after the startup must be durable.
            self.append(group)?;
            self.process().drain()?;
            self.crash(true);
            self.start()?;
        }
        Ok(())
    }

    /// Commits writes without the indexer, and crashes the process. The watermark may include them.
    pub(super) fn crash_ahead_of_the_index(&mut self) -> Result<(), Violation> {
        for _ in 0..1 + self.random.below(8) {
            let group = self.random.pick(&GROUPS);
            self.write(group)?;
            while self.process().step(Job::Commit)? {}
        }
        if self.random.one_in(2) {
            self.process().step(Job::Watermark)?;
        }
        let cuts_power = self.random.one_in(2);
        self.crash(cuts_power);
        self.start()
    }

    pub(super) fn restart(&mut self) -> Result<(), Violation> {
        let process = self.process();
        match self.random.below(4) {
            0 => process.shut_down()?,
            // Leaves an empty last segment that the watermark covers.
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
            // Corrupts the header of a record that is followed by a valid record.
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
