//! A data directory: its identity, and the lock that excludes other processes.
//!
//! A directory is formatted once, for one broker, and its id never changes. A broker whose disk was
//! wiped returns with a new directory id and is a new replica, so an empty disk never votes as its
//! predecessor. A directory whose identity does not match is rejected before anything is written.
//!
//! A directory that was restored from a backup has the same id, but lacks the writes that it
//! acknowledged after the backup. The other brokers detect this, because each broker stores the
//! last [incarnation](incarnations) that it has seen of every other directory, and its last
//! [step](steps). Each broker also stores the addresses of its peers, so that the brokers find each
//! other after a full cluster restart.

mod checked;
pub mod generation;
pub mod generation_file;
pub(crate) mod identity;
pub mod incarnations;
pub(crate) mod layout;
pub mod steps;
pub mod unusable_directory;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use drave_primitives::Unpoisoned;
use uuid::Uuid;

use crate::directory::generation::{DirectoryKey, Fence, Generation, Side};
use crate::directory::generation_file::GenerationState;
use crate::directory::identity::{IDENTITY, Identity, lost, refused};
use crate::directory::incarnations::{Incarnations, start_number};
use crate::directory::layout::{
    RECOVERED, RECOVERED_PARTITIONS, STORE, inaccessible, is_kept, lock, pin,
};
use crate::directory::steps::Steps;
use crate::engine;
use crate::error::StorageError;
use crate::files::{replace_file, sync_directory};
use crate::journal::is_out_of_space;
use crate::pinned::PinnedDirectory;

/// The error message for a directory whose later state is known to other brokers.
const OUTDATED: &str = "\
    is older than the state that other brokers have seen: its disk lost synced writes, or it was \
    restored from a backup or snapshot, or predates a restore of the cluster (`drave recover \
    report` shows its contents), or a copy of it has run elsewhere (to clone a whole cluster, see \
    `drave recover new-cluster`); read docs/DURABILITY.md#stale-disks first";

/// An opened data directory, locked until this is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    pinned: Arc<PinnedDirectory>,
    store: OnceLock<Arc<PinnedDirectory>>,
    /// A copy of the identity on disk. The lock is not held during disk writes.
    identity: Mutex<Identity>,
    generation: Mutex<GenerationState>,
    writing: Mutex<()>,
    steps: Steps,
    _lock: File,
}

/// What a directory has stored about its cluster.
#[derive(Clone, Debug, Default)]
pub struct StoredCluster {
    /// See [`DataDirectory::cluster_id`].
    pub cluster_id: Option<u128>,
    /// See [`DataDirectory::feature_level`].
    pub feature_level: Option<u16>,
    /// See [`DataDirectory::peer_addresses`].
    pub peer_addresses: Vec<(u32, String)>,
}

impl DataDirectory {
    /// Reads the directory at `path`, which may be missing, without locking or changing it.
    pub fn peek(path: &Path) -> Result<StoredCluster, StorageError> {
        let stored = Identity::read(path)?.map(|identity| StoredCluster {
            cluster_id: identity.cluster_id.map(|id| id.as_u128()),
            feature_level: identity.feature_level,
            peer_addresses: identity.peer_addresses(),
        });
        Ok(stored.unwrap_or_default())
    }

    /// Opens the directory of this broker; formats it if it is missing or empty.
    pub fn open_or_format(path: &Path, broker_id: u32) -> Result<DataDirectory, StorageError> {
        let directory = DataDirectory::open_stopped(path, broker_id)?;
        let identity = directory.identity().clone();
        if let Some(fence) = directory.generation().fence {
            return Err(refused(path, fence.to_string()));
        }
        if identity.outdated {
            return Err(lost(path, OUTDATED.to_owned()));
        }
        match identity.undecided {
            None => directory.check_steps(path).map(|()| directory),
            Some(reason) => Err(refused(path, reason)),
        }
    }

    /// Like [`DataDirectory::open_or_format`], but also opens a directory that is outdated, is
    /// fenced or awaits an operator's decision.
    pub fn open_stopped(path: &Path, broker_id: u32) -> Result<DataDirectory, StorageError> {
        if !path.exists() {
            fs::create_dir_all(path).map_err(|error| inaccessible(path, "created", &error))?;
        }
        let pinned = pin(path)?;
        let path = pinned.path.as_path();
        refuse_foreign(path)?;
        let lock = lock(path)?;
        let identity = match Identity::read(path)? {
            Some(identity) if identity.broker_id != broker_id => {
                return Err(refused(
                    path,
                    format!(
                        "belongs to broker {}, this is broker {broker_id}; check the node id and the data path",
                        identity.broker_id
                    ),
                ));
            }
            Some(identity) => identity,
            None => {
                let identity = Identity::new(broker_id);
                identity.write(path)?;
                sync_parent(&pinned.configured)?;
                identity
            }
        };
        Ok(DataDirectory {
            identity: Mutex::new(identity),
            generation: Mutex::new(GenerationState::read(path)?),
            writing: Mutex::default(),
            steps: Steps::read(path)?,
            pinned,
            store: OnceLock::new(),
            _lock: lock,
        })
    }

    /// The [pinned](crate::PinnedDirectory) path of the data directory, which is valid only in this process.
    pub fn path(&self) -> &Path {
        &self.pinned.path
    }

    /// The path of the directory's store.
    pub fn store_path(&self) -> PathBuf {
        (self.store.get()).map_or_else(|| self.path().join(STORE), |store| store.path.clone())
    }

    /// Creates and pins the store's directory. Returns the path for [`crate::Engine::open`].
    pub fn pin_store(&self) -> Result<&Path, StorageError> {
        let path = self.store_path();
        let store = fs::create_dir_all(&path)
            .and_then(|()| sync_directory(self.path()))
            .and_then(|()| self.pinned.child(STORE))
            .map_err(|error| inaccessible(&path, "opened", &error))?;
        Ok(&self.store.get_or_init(|| store).path)
    }

    /// Rejects a directory that was part of a cluster and has lost its store. The broker would
    /// otherwise vote under its old id without its earlier log and votes.
    pub fn check_store(&self) -> Result<(), StorageError> {
        if self.cluster_id().is_none() {
            return Ok(());
        }
        let store = self.store_path();
        let unreadable = |error| refused(self.path(), format!("cannot read the store: {error}"));
        if !engine::exists(&store).map_err(unreadable)? {
            let reason = format!(
                "has lost its store; if all of its file systems are mounted, {}",
                StorageError::RECOVERY_ADVICE
            );
            return Err(refused(self.path(), reason));
        }
        if !engine::has_watermark(&store).map_err(unreadable)? {
            let reason = "has lost its watermark file, so data loss cannot be ruled out";
            return Err(lost(self.path(), reason.to_owned()));
        }
        Ok(())
    }

    /// Id of the broker that owns the directory.
    pub fn broker_id(&self) -> u32 {
        self.identity().broker_id
    }

    /// The directory's id, which never changes.
    pub fn directory_id(&self) -> u128 {
        self.identity().directory_id.as_u128()
    }

    /// The cluster id, once the directory has joined a cluster.
    pub fn cluster_id(&self) -> Option<u128> {
        self.identity().cluster_id.map(|id| id.as_u128())
    }

    /// Durably binds the directory to a cluster. Fails if it belongs to another cluster.
    pub fn set_cluster_id(&self, cluster_id: u128) -> Result<(), StorageError> {
        let cluster_id = Uuid::from_u128(cluster_id);
        let bound = self.change(|identity| *identity.cluster_id.get_or_insert(cluster_id))?;
        if bound == cluster_id {
            Ok(())
        } else {
            Err(refused(
                self.path(),
                format!("belongs to cluster {bound}, this is cluster {cluster_id}"),
            ))
        }
    }

    /// Durably moves the directory to another cluster. `left` is as in
    /// [`DataDirectory::leave_behind`].
    pub fn change_cluster(&self, cluster_id: u128, left: Vec<String>) -> Result<(), StorageError> {
        self.change(|identity| {
            identity.cluster_id = Some(Uuid::from_u128(cluster_id));
            identity.outdated = false;
            identity.leave_behind(left);
        })
    }

    /// Durably adds this process's incarnation, and returns all incarnations. Must be called before
    /// this process contacts any other node.
    pub fn start_incarnation(&self) -> Result<Incarnations, StorageError> {
        self.change(|identity| {
            identity.incarnations = identity.incarnations.with_next();
            identity.incarnations.clone()
        })
    }

    /// Incarnations of the processes that ran on the directory, with the current one last.
    pub fn incarnations(&self) -> Incarnations {
        self.identity().incarnations.clone()
    }

    /// Whether another broker's directory is at least as new as its last recorded incarnation.
    pub fn check_peer(&self, broker_id: u32, directory_id: u128, now: &Incarnations) -> bool {
        let known = self.identity().peer_incarnation(broker_id, directory_id);
        known.is_none_or(|known| now.may_include(known))
    }

    /// Like [`DataDirectory::check_peer`], and on success durably stores the peer's incarnation and
    /// address. Without an address, the known address is kept.
    pub fn record_peer(
        &self,
        broker_id: u32,
        directory_id: u128,
        now: &Incarnations,
        address: Option<String>,
    ) -> Result<bool, StorageError> {
        self.change(|identity| {
            let known = identity.peer_incarnation(broker_id, directory_id);
            let recognised = known.is_none_or(|known| now.may_include(known));
            if recognised {
                (identity.left_behind).retain(|left| Some(left) != address.as_ref());
                identity.record_peer(broker_id, directory_id, now.current(), address);
            }
            recognised
        })
    }

    /// Durably stores the incarnation and address with which another broker's directory has
    /// registered. This broker may never have connected to it.
    pub fn record_registration(
        &self,
        broker_id: u32,
        directory_id: u128,
        incarnation: u64,
        address: String,
    ) -> Result<(), StorageError> {
        self.change(|identity| {
            let known = identity
                .peer_incarnation(broker_id, directory_id)
                .unwrap_or_default();
            // Two incarnations with the same start number belong to different copies. The cluster
            // has accepted the registered incarnation.
            if known != incarnation && start_number(known) <= start_number(incarnation) {
                let address = Some(address).filter(|it| !identity.left_behind.contains(it));
                identity.record_peer(broker_id, directory_id, incarnation, address);
            }
        })
    }

    /// Durably discards the peer addresses, because `addresses` belong to the cluster that this
    /// directory was copied from. An address is used again if a broker of this cluster completes a
    /// handshake with it.
    pub fn leave_behind(&self, addresses: Vec<String>) -> Result<(), StorageError> {
        self.change(|identity| identity.leave_behind(addresses))
    }

    /// Whether the broker at an address belongs to the cluster that this directory was copied from.
    pub fn is_left_behind(&self, address: &str) -> bool {
        let identity = self.identity();
        identity.left_behind.iter().any(|left| left == address)
    }

    /// Last known address of each other broker, with the most recently seen broker last.
    pub fn peer_addresses(&self) -> Vec<(u32, String)> {
        self.identity().peer_addresses()
    }

    /// Forgets the address of a broker that has left the cluster, durably.
    pub fn forget_peer_address(&self, broker_id: u32) -> Result<(), StorageError> {
        self.change(|identity| identity.forget_address(broker_id))
    }

    /// Durably marks this directory as outdated, so that it is rejected from now on. Returns the
    /// error to report.
    pub fn mark_outdated(&self) -> StorageError {
        match self.change(|identity| identity.outdated = true) {
            Ok(()) => lost(self.path(), OUTDATED.to_owned()),
            Err(error) => error,
        }
    }

    /// Durably marks this directory as rejected for `reason`, until an operator decides.
    pub fn require_decision(&self, reason: &str) -> Result<(), StorageError> {
        self.change(|identity| identity.undecided = Some(reason.to_owned()))
    }

    /// Durably records the operator's decision to keep this directory. It supersedes any copy with
    /// the incarnations that are `known` to other brokers.
    pub fn decide(&self, known: &[u64]) -> Result<(), StorageError> {
        self.supersede_steps(known)?;
        self.change(|identity| {
            let own = std::mem::take(&mut identity.incarnations);
            identity.incarnations = known.iter().fold(own, |all, known| all.with(*known));
            (identity.outdated, identity.undecided) = (false, None);
        })
    }

    /// Durably marks the directory at `path`, which may be empty: an operator has accepted a loss
    /// of acknowledged writes, and the next broker on it must report the loss to the cluster.
    pub fn mark_recovered(path: &Path) -> Result<(), StorageError> {
        replace_file(&path.join(RECOVERED), &[]).map_err(recovery_mark_error)
    }

    /// Whether the directory has the mark of [`DataDirectory::mark_recovered`]. Blocks.
    pub fn is_recovered(&self) -> Result<bool, StorageError> {
        fs::exists(self.path().join(RECOVERED)).map_err(recovery_mark_error)
    }

    /// Removes that mark, which can reappear after a power cut. Blocks.
    pub fn clear_recovered(&self) -> Result<(), StorageError> {
        fs::remove_file(self.path().join(RECOVERED)).map_err(recovery_mark_error)
    }

    /// Reads the list of recovered partitions, if there is one. Blocks.
    pub fn recovered_partitions(&self) -> Result<Option<Vec<u8>>, StorageError> {
        match fs::read(self.path().join(RECOVERED_PARTITIONS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(recovery_mark_error),
        }
    }

    /// Durably replaces or removes the list of recovered partitions. Blocks.
    pub fn set_recovered_partitions(&self, list: Option<&[u8]>) -> Result<(), StorageError> {
        let path = self.path().join(RECOVERED_PARTITIONS);
        let changed = match list {
            Some(list) => replace_file(&path, list),
            None if !path.exists() => Ok(()),
            None => fs::remove_file(&path).and_then(|()| sync_directory(self.path())),
        };
        changed.map_err(recovery_mark_error)
    }

    /// The reason of [`DataDirectory::require_decision`], until an operator has decided.
    pub fn pending_decision(&self) -> Option<String> {
        self.identity().undecided.clone()
    }

    /// Directories of other brokers, each with its last seen incarnation.
    pub fn peer_directories(&self) -> Vec<(u32, u128, u64)> {
        let identity = self.identity();
        let met = identity.met.iter();
        met.map(|met| (met.broker_id, met.directory_id.as_u128(), met.incarnation))
            .collect()
    }

    /// The feature level that a binary must support, if one is stored.
    pub fn feature_level(&self) -> Option<u16> {
        self.identity().feature_level
    }

    /// Durably raises that level.
    pub fn set_feature_level(&self, level: u16) -> Result<(), StorageError> {
        self.change(|identity| identity.feature_level = identity.feature_level.max(Some(level)))
    }

    /// The directory's generation and fence.
    pub fn generation(&self) -> GenerationState {
        self.generation.lock().unpoisoned().clone()
    }

    /// Durably replaces the generation and removes the fence, by an operator's decision.
    pub fn set_generation(&self, generation: Generation) -> Result<(), StorageError> {
        self.change_generation(|state| (state.generation, state.fence) = (generation, None))
    }

    /// Durably adds the recoveries of a peer. Returns `false` if either directory is fenced.
    pub fn adopt_generation(&self, peer: Side<'_>) -> Result<bool, StorageError> {
        self.change_generation(|state| {
            let own = Side {
                directory: DirectoryKey::new(self.broker_id(), self.directory_id()),
                has_joined: self.cluster_id().is_some(),
                generation: Some(&state.generation),
            };
            let fence = state.fence.or(own.fenced_by(peer)).or(peer.fenced_by(own));
            if let Some(theirs) = peer.generation.filter(|_| fence.is_none()) {
                state.generation.merge(theirs);
            }
            fence.is_none()
        })
    }

    /// Durably fences the directory, also for releases that do not support generations.
    pub fn set_fence(&self, fence: Fence) -> Result<(), StorageError> {
        self.change_generation(|state| {
            if state.fence != Some(Fence::Lost) && fence != Fence::Copy {
                state.fence = Some(fence);
            }
        })?;
        self.require_decision(&fence.to_string())
    }

    fn change_generation<T>(
        &self,
        change: impl FnOnce(&mut GenerationState) -> T,
    ) -> Result<T, StorageError> {
        let _one_at_a_time = self.writing.lock().unpoisoned();
        let mut next = self.generation();
        let outcome = change(&mut next);
        if next != self.generation() {
            self.write_with_ballast(|| next.write(self.path()))?;
            *self.generation.lock().unpoisoned() = next;
        }
        Ok(outcome)
    }

    /// Deletes the ballast if the disk is full, because peers cannot connect without these writes.
    fn write_with_ballast(
        &self,
        write: impl Fn() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        match write() {
            Err(StorageError::Io { source, .. })
                if is_out_of_space(&source) && engine::delete_ballast(&self.store_path()) =>
            {
                write()
            }
            written => written,
        }
    }

    /// Changes the identity, durably.
    fn change<T>(&self, change: impl FnOnce(&mut Identity) -> T) -> Result<T, StorageError> {
        let _one_at_a_time = self.writing.lock().unpoisoned();
        let before = self.identity().clone();
        let mut next = before.clone();
        let outcome = change(&mut next);
        if next != before {
            let next = next.sealed();
            self.write_with_ballast(|| next.write(self.path()))?;
            *self.identity() = next;
        }
        Ok(outcome)
    }

    fn identity(&self) -> std::sync::MutexGuard<'_, Identity> {
        self.identity.lock().unpoisoned()
    }
}

fn recovery_mark_error(source: io::Error) -> StorageError {
    StorageError::Io {
        operation: "accessing the recovery mark of the data directory",
        source,
    }
}

/// Refuses a directory that contains unrelated files. Formatting that was interrupted before the
/// identity was written leaves only the lock file.
fn refuse_foreign(path: &Path) -> Result<(), StorageError> {
    let unreadable = |error: io::Error| inaccessible(path, "read", &error);
    let names: Vec<_> = fs::read_dir(path)
        .map_err(unreadable)?
        .map(|file| file.map(|file| file.file_name()))
        .collect::<Result<_, _>>()
        .map_err(unreadable)?;
    let ours = names.iter().any(|name| name == IDENTITY);
    let foreign = names
        .iter()
        .find(|name| !is_kept(name) && *name != "identity.new");
    match foreign {
        Some(name) if !ours => Err(refused(
            path,
            format!(
                "is not a data directory and is not empty (it contains {}); specify an empty or \
                 new directory",
                name.display()
            ),
        )),
        _ => Ok(()),
    }
}

/// Syncs the parent, so that a new directory survives a power cut.
fn sync_parent(path: &Path) -> Result<(), StorageError> {
    let parent = path.parent().unwrap_or(path);
    sync_directory(parent).map_err(|source| StorageError::Io {
        operation: "syncing the parent of the data directory",
        source,
    })
}

#[cfg(test)]
mod tests;
