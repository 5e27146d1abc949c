//! The file `steps.json`: how far the [incarnations](super::incarnations) of this directory and of
//! its peers have advanced.
//!
//! A snapshot of a running broker has the latest incarnation, and so has a disk that lost its last
//! synced writes. A running broker therefore advances its incarnation by one *step* every few
//! seconds, and announces the step once it is durable. Its peers store that step with their own next
//! one. After a restart, a directory is outdated if a peer knows a later step than the directory.
//!
//! Only the steps of incarnations that have ended are compared. The step of a running process can
//! advance while its handshake is on the way.
//!
//! The file is replaced atomically. Earlier releases ignore it, so it does not prevent a rollback. A
//! missing file has no steps, which the peers detect like any other loss. A corrupt file makes the
//! directory corrupt, unless the broker has no peers.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use drave_primitives::Unpoisoned;
use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use super::identity::{lost, refused};
use super::{DataDirectory, checked};
use crate::error::StorageError;
use crate::files::replace_file;

const STEPS: &str = "steps.json";

/// How far an incarnation has advanced. Persisted, and sent between brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The incarnation.
    pub incarnation: u64,
    /// The number of steps since the start of its process.
    pub count: u64,
}

/// Contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Table {
    /// The durable count of each incarnation of this directory.
    own: BTreeMap<u64, u64>,
    /// The last step that each other directory has announced.
    peers: BTreeMap<Uuid, Step>,
}

impl Table {
    fn write(&self, path: &Path) -> Result<(), StorageError> {
        replace_file(&path.join(STEPS), &checked::encode(self)).map_err(|source| StorageError::Io {
            operation: "advancing the incarnation of the data directory",
            source,
        })
    }
}

/// The steps of an open directory.
#[derive(Debug)]
pub(super) struct Steps {
    /// The lock is not held during disk writes.
    table: Mutex<Table>,
    /// The identity has another lock, so that a hung write of this file blocks no handshake.
    writing: Mutex<()>,
    /// Whether the file was corrupt when the directory was opened.
    was_corrupt: bool,
}

impl Steps {
    pub(super) fn read(path: &Path) -> Result<Steps, StorageError> {
        let table = match fs::read(path.join(STEPS)) {
            Ok(bytes) => checked::decode::<Table>(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Table::default()),
            Err(error) => return Err(refused(path, format!("{STEPS} can't be read: {error}"))),
        };
        Ok(Steps {
            was_corrupt: table.is_none(),
            table: Mutex::new(table.unwrap_or_default()),
            writing: Mutex::default(),
        })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }
}

impl DataDirectory {
    /// Rejects a corrupt file if the broker has peers, which would blame the disk's syncs.
    pub(super) fn check_steps(&self, path: &Path) -> Result<(), StorageError> {
        if !self.steps.was_corrupt {
            return Ok(());
        }
        if !self.peer_addresses().is_empty() {
            return Err(lost(path, format!("has a corrupt {STEPS}")));
        }
        warn!(
            file = STEPS,
            "ignoring a corrupt file in the data directory"
        );
        Ok(())
    }

    /// Durably advances the current incarnation, and stores the steps of the peers. Returns the new
    /// step. Fails on a full disk, because a step is not worth the ballast. Blocks.
    pub fn advance_incarnation(&self) -> Result<Step, StorageError> {
        let _one_at_a_time = self.steps.writing.lock().unpoisoned();
        let incarnations = self.incarnations();
        let incarnation = incarnations.current();
        let count = self.step_count(incarnation).saturating_add(1);
        let mut next = self.steps.table().clone();
        next.own.insert(incarnation, count);
        next.own
            .retain(|it, _| incarnations.as_slice().contains(it));
        next.peers.retain(|id, step| self.is_last_seen(*id, *step));
        next.write(self.path())?;
        self.steps.table().own = next.own;
        Ok(Step { incarnation, count })
    }

    /// The number of durable steps of one of this directory's incarnations.
    pub fn step_count(&self, incarnation: u64) -> u64 {
        let table = self.steps.table();
        table.own.get(&incarnation).copied().unwrap_or_default()
    }

    /// Records a step that a peer has announced. It is stored with this directory's next step.
    pub fn note_peer_step(&self, directory_id: u128, step: Step) {
        let directory_id = Uuid::from_u128(directory_id);
        if !self.is_last_seen(directory_id, step) {
            return;
        }
        let mut table = self.steps.table();
        let known = table.peers.entry(directory_id).or_insert(step);
        if known.incarnation != step.incarnation || known.count < step.count {
            *known = step;
        }
    }

    /// Whether a peer's directory has every step that it has announced. `last` is the last step of
    /// an incarnation that has ended, according to that directory.
    pub fn check_peer_step(&self, directory_id: u128, last: Step) -> bool {
        let directory_id = Uuid::from_u128(directory_id);
        let known = self.steps.table().peers.get(&directory_id).copied();
        let is_behind =
            known.is_some_and(|it| it.incarnation == last.incarnation && it.count > last.count);
        !(is_behind && self.is_last_seen(directory_id, last))
    }

    /// Durably gives these incarnations every step that a peer can know. Replaces a corrupt file.
    pub(super) fn supersede_steps(&self, incarnations: &[u64]) -> Result<(), StorageError> {
        if incarnations.is_empty() && !self.steps.was_corrupt {
            return Ok(());
        }
        let _one_at_a_time = self.steps.writing.lock().unpoisoned();
        let mut next = self.steps.table().clone();
        for incarnation in incarnations {
            next.own.insert(*incarnation, u64::MAX);
        }
        self.write_with_ballast(|| next.write(self.path()))?;
        self.steps.table().own = next.own;
        Ok(())
    }

    /// Whether a step belongs to the last known incarnation of a peer's directory. Once a later
    /// incarnation is accepted, for example by an earlier release, the step proves nothing. That
    /// includes a registration, because a restore supersedes only the last known incarnations.
    fn is_last_seen(&self, directory_id: Uuid, step: Step) -> bool {
        let identity = self.identity();
        let mut met = identity.met.iter();
        met.any(|it| it.directory_id == directory_id && it.incarnation == step.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;
    use crate::Incarnations;
    use crate::files::FULL_WHILE_EXISTS;

    const PEER: u128 = 20;

    fn open(folder: &TempDir) -> DataDirectory {
        DataDirectory::open_or_format(folder.path(), 1).unwrap()
    }

    /// Returns a directory that has stored the fifth step of a peer, and the peer's incarnations.
    fn witness(folder: &TempDir) -> (DataDirectory, Incarnations) {
        let directory = open(folder);
        directory.start_incarnation().unwrap();
        let peer = Incarnations::default().with_next();
        assert!(directory.record_peer(2, PEER, &peer, None).unwrap());
        directory.note_peer_step(PEER, step(&peer, 5));
        directory.note_peer_step(PEER, step(&peer, 4));
        directory.advance_incarnation().unwrap();
        drop(directory);
        (open(folder), peer)
    }

    fn step(incarnations: &Incarnations, count: u64) -> Step {
        let incarnation = incarnations.current();
        Step { incarnation, count }
    }

    #[test]
    fn a_restarted_broker_detects_a_peer_that_lacks_an_announced_step() {
        let folder = tempdir().unwrap();
        let (directory, peer) = witness(&folder);
        let accepted = [4, 5, 6].map(|count| directory.check_peer_step(PEER, step(&peer, count)));
        assert_eq!(accepted, [false, true, true]);
        assert!(directory.check_peer_step(PEER + 1, step(&peer, 0)));
    }

    #[test]
    fn a_step_counts_only_until_a_later_incarnation_is_accepted() {
        let folder = tempdir().unwrap();
        let (directory, peer) = witness(&folder);
        let later = peer.with_next();
        assert!(directory.record_peer(2, PEER, &later, None).unwrap());
        assert!(directory.check_peer_step(PEER, step(&peer, 4)));
        directory.note_peer_step(PEER, step(&later, 1));
        directory.note_peer_step(PEER, step(&peer, 6));
        assert!(!directory.check_peer_step(PEER, step(&later, 0)));
    }

    #[test]
    fn a_restore_supersedes_every_step_of_the_incarnations_that_peers_know() {
        let folder = tempdir().unwrap();
        let directory = open(&folder);
        let known = directory.start_incarnation().unwrap().current();
        directory.advance_incarnation().unwrap();
        directory.decide(&[]).unwrap();
        assert_eq!(directory.step_count(known), 1);
        directory.decide(&[known]).unwrap();
        directory.start_incarnation().unwrap();
        assert_eq!(directory.advance_incarnation().unwrap().count, 1);
        drop(directory);
        assert_eq!(open(&folder).step_count(known), u64::MAX);
    }

    #[test]
    fn a_corrupt_file_stops_only_a_broker_with_peers_and_only_until_a_recovery() {
        let folder = tempdir().unwrap();
        drop(open(&folder));
        fs::write(folder.path().join(STEPS), b"{").unwrap();
        let alone = open(&folder);
        let peer = Incarnations::default().with_next();
        let address = Some("b:9093".to_owned());
        assert!(alone.record_peer(2, PEER, &peer, address).unwrap());
        drop(alone);
        let error = DataDirectory::open_or_format(folder.path(), 1).unwrap_err();
        let damage = error.unrecoverable_corruption().unwrap();
        assert!(damage.contains("has a corrupt steps.json"), "{damage}");
        let stopped = DataDirectory::open_stopped(folder.path(), 1).unwrap();
        stopped.decide(&[]).unwrap();
        drop(stopped);
        assert!(!open(&folder).steps.was_corrupt);
    }

    #[test]
    fn a_full_disk_takes_no_step_and_keeps_its_ballast() {
        let folder = tempdir().unwrap();
        let directory = open(&folder);
        let incarnation = directory.start_incarnation().unwrap().current();
        let ballast = directory.store_path().join("ballast");
        fs::create_dir(directory.store_path()).unwrap();
        fs::write(&ballast, b"").unwrap();
        FULL_WHILE_EXISTS.set(Some(ballast.clone()));
        assert!(directory.advance_incarnation().is_err());
        assert_eq!(directory.step_count(incarnation), 0);
        assert!(ballast.exists());
    }

    #[test]
    fn the_file_has_a_stable_format_and_a_corrupt_one_accuses_no_peer() {
        let peer = Step {
            incarnation: 9,
            count: 5,
        };
        let table = Table {
            own: [(7, 3)].into(),
            peers: [(Uuid::from_u128(1), peer)].into(),
        };
        let folder = tempdir().unwrap();
        let file = folder.path().join(STEPS);
        table.write(folder.path()).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        let golden = "{\"state\":{\"own\":{\"7\":3},\"peers\":{\
            \"00000000-0000-0000-0000-000000000001\":{\"incarnation\":9,\"count\":5}}},\
            \"checksum\":1178940643}";
        assert_eq!(text, golden);
        assert_eq!(*Steps::read(folder.path()).unwrap().table(), table);
        fs::write(&file, text.replace("\"count\":5", "\"count\":7")).unwrap();
        assert_eq!(
            *Steps::read(folder.path()).unwrap().table(),
            Table::default()
        );
    }
}
