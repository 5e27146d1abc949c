//! The ballast: a file that reserves disk space in case another program fills the disk.
//!
//! The store deletes the ballast only when it needs the space: at startup, or for a write that
//! would otherwise fail. An earlier deletion would give the space to the other program.
//!
//! That program can take the released space too. The *startup reserve* is a second file of this
//! kind, which a running store never deletes.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use drave_primitives::Unpoisoned;

use super::device::{Device, is_out_of_space};
use crate::planted_bugs::KEEP_BALLAST;

/// The ballast is created when this multiple of its size is free.
const FREE_MULTIPLE_MIN: u64 = 3;
/// A startup on a full disk reserves 1/N of the available bytes for the next startup.
const PART_FRACTION: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The file may exist, but this process has not allocated it.
    Missing,
    /// Only this many bytes are allocated.
    Partial(u64),
    Allocated,
    /// The ballast is disabled, or the file system cannot allocate it.
    Unwanted,
}

pub(crate) struct Ballast {
    device: Arc<dyn Device>,
    path: PathBuf,
    bytes: u64,
    state: Mutex<State>,
}

impl Ballast {
    /// Opens the ballast, and deletes it if a startup may need its space.
    pub(crate) fn open(
        device: Arc<dyn Device>,
        path: PathBuf,
        bytes: u64,
        is_wanted: bool,
    ) -> io::Result<Ballast> {
        let size = device.open(&path).and_then(|file| {
            // The data directory may come from a larger disk.
            if file.size()?.length > bytes {
                file.truncate(bytes)?;
            }
            file.size()
        });
        let state = match size {
            _ if !is_wanted => State::Unwanted,
            Ok(size) if size.allocated >= bytes => State::Allocated,
            _ => State::Missing,
        };
        let ballast = Ballast {
            device,
            path,
            bytes,
            state: Mutex::new(state),
        };
        ballast.free_up(bytes)?;
        Ok(ballast)
    }

    /// Bytes that the ballast has yet to allocate. Other writers must not use this space.
    pub(crate) fn missing_bytes(&self) -> u64 {
        match *self.state.lock().unpoisoned() {
            State::Missing => self.bytes,
            State::Partial(bytes) => self.bytes - bytes,
            State::Allocated | State::Unwanted => 0,
        }
    }

    /// Creates a missing ballast if the disk has ample space.
    pub(crate) fn restore(&self) -> io::Result<()> {
        let mut state = self.state.lock().unpoisoned();
        // The data directory deletes this file if it otherwise lacks the space to write its
        // identity.
        let is_missing = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        if *state == State::Allocated && self.device.open(&self.path).is_err_and(is_missing) {
            *state = State::Missing;
        }
        if matches!(*state, State::Allocated | State::Unwanted)
            || self.device.space()?.free < FREE_MULTIPLE_MIN * self.bytes
        {
            return Ok(());
        }
        *state = self.allocate(self.bytes)?;
        Ok(())
    }

    /// Reserves part of the space that is free after startup, so that the next startup succeeds
    /// even if the disk stays full. The remaining space is for deletions.
    pub(crate) fn restore_part(&self) -> io::Result<()> {
        let mut state = self.state.lock().unpoisoned();
        if *state == State::Missing {
            let free = self.device.space()?.free;
            let bytes = free.saturating_sub(self.bytes).max(free / PART_FRACTION);
            if bytes > 0 {
                *state = self.allocate(bytes.min(self.bytes))?;
            }
        }
        Ok(())
    }

    /// The space available on a full disk: the ballast's size, or less if the startup found less.
    pub(crate) fn emergency_bytes(&self) -> u64 {
        match *self.state.lock().unpoisoned() {
            State::Partial(bytes) => self.bytes.min(PART_FRACTION * bytes),
            _ => self.bytes,
        }
    }

    fn allocate(&self, bytes: u64) -> io::Result<State> {
        let file = (self.device.open(&self.path)).or_else(|_| self.device.create(&self.path))?;
        // Without the sync, a power cut could give the space to another process.
        match file.allocate(0..bytes).and_then(|()| file.sync()) {
            Ok(()) if bytes < self.bytes => Ok(State::Partial(bytes)),
            Ok(()) => Ok(State::Allocated),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(State::Unwanted),
            Err(error) => Err(error),
        }
    }

    /// Deletes the ballast if fewer than `bytes` are free. Returns the free bytes afterwards.
    pub(crate) fn free_up(&self, bytes: u64) -> io::Result<u64> {
        let free = self.device.space()?.free;
        if free >= bytes || !self.delete() {
            return Ok(free);
        }
        if self.device.space()?.free <= free
            && let Err(error) = self.device.commit()
        {
            tracing::warn!(%error, "failed to sync the file system");
        }
        Ok(self.device.space()?.free)
    }

    /// Runs `write`. If the disk is full, deletes the ballast and runs `write` once more.
    pub(super) fn retry<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match write() {
            Err(error) if is_out_of_space(&error) && self.delete() => write(),
            result => result,
        }
    }

    fn delete(&self) -> bool {
        let mut state = self.state.lock().unpoisoned();
        if KEEP_BALLAST.is_planted() || self.device.remove(&self.path).is_err() {
            return false;
        }
        if *state == State::Allocated {
            *state = State::Missing;
        }
        tracing::warn!(
            path = %self.path.display(),
            "the disk is full: the ballast file is deleted so that reads and deletions continue"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::simulated_device::SimulatedDevice;

    #[test]
    fn a_new_ballast_survives_a_power_cut() {
        for seed in 0..32 {
            let device = SimulatedDevice::new(seed, 1 << 20);
            let ballast = Ballast::open(Arc::new(device.clone()), "ballast".into(), 8_192, true);
            ballast.unwrap().restore().unwrap();
            device.state().cut_power();
            assert_eq!(device.state().used(), 8_192, "seed {seed}");
        }
    }

    #[test]
    fn an_externally_deleted_ballast_is_recreated() {
        let device: Arc<dyn Device> = Arc::new(SimulatedDevice::new(0, 1 << 20));
        let path = PathBuf::from("ballast");
        let ballast = Ballast::open(device.clone(), path.clone(), 8_192, true).unwrap();
        ballast.restore().unwrap();
        device.remove(&path).unwrap();
        ballast.restore().unwrap();
        assert_eq!(device.open(&path).unwrap().size().unwrap().allocated, 8_192);
    }
}
