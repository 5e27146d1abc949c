//! The data directories of the brokers, and their replacement as in `src/data_directory.rs`.
//!
//! In every scenario, it is a violation if a broker is found outdated although its disk has lost
//! nothing. Only a scenario that [asks for them](DataDirectories::use_files) has real files with
//! incarnations.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use drave_broker::simulated_broker::SimulatedBroker;
use drave_metadata::broker::redundancy::request_discard;
use drave_metadata::state::feature_level::KNOWN;
use drave_raft::Guest;
use drave_storage::{DataDirectory, StorageError};
use tokio::time::Instant;
use tracing::info;

use super::cluster::Cluster;

/// The names and contents of the files in a data directory.
pub(crate) type Files = BTreeMap<OsString, Vec<u8>>;

#[derive(Default)]
pub(crate) struct DataDirectories {
    /// The parent of all folders, if the brokers have files.
    root: Option<PathBuf>,
    folder_count: usize,
    folders: BTreeMap<usize, PathBuf>,
    /// The nodes whose current disk has lost synced writes.
    pub(crate) stale: BTreeSet<usize>,
    /// The nodes that have been found outdated.
    pub(crate) found: BTreeSet<usize>,
    /// The nodes that have discarded their data.
    pub(crate) replaced: BTreeSet<usize>,
    /// The nodes that wait for the scenario to restart them.
    pub(crate) restarting: BTreeSet<usize>,
}

impl DataDirectories {
    /// Gives each broker real files, which [`DataDirectories::delete_files`] deletes.
    pub(crate) fn use_files(&mut self) {
        // A random name would consume the seed's randomness.
        let name = format!("drave-simulation-{}", std::process::id());
        let root = std::env::temp_dir().join(name);
        fs::remove_dir_all(&root).ok();
        self.root = Some(root);
    }

    pub(crate) fn delete_files(&mut self) {
        if let Some(root) = self.root.take() {
            fs::remove_dir_all(root).unwrap();
        }
    }

    pub(crate) fn read(&self, node: usize) -> Files {
        let folder = self.folders.get(&node).into_iter();
        let entries = folder.flat_map(|it| fs::read_dir(it).unwrap().map(Result::unwrap));
        let files = entries.map(|it| (it.file_name(), fs::read(it.path()).unwrap()));
        files.collect()
    }

    /// Gives a node a new folder with these files. A crashed process may still lock the former one.
    pub(crate) fn write(&mut self, node: usize, files: &Files) -> Option<PathBuf> {
        let folder = self.root.as_ref()?.join(self.folder_count.to_string());
        self.folder_count += 1;
        fs::create_dir_all(&folder).unwrap();
        for (name, bytes) in files {
            fs::write(folder.join(name), bytes).unwrap();
        }
        self.folders.insert(node, folder.clone());
        Some(folder)
    }
}

/// Opens the files of a starting broker, if it has any. An outdated broker replaces its directory
/// instead, and waits for its restart.
pub(crate) async fn open(cluster: &Cluster, node: usize) -> Option<Arc<DataDirectory>> {
    let files = cluster.data_directories().read(node);
    let folder = cluster.data_directories().write(node, &files)?;
    match DataDirectory::open_or_format(&folder, node as u32 + 1) {
        Err(StorageError::Lost { .. }) => {}
        opened => return Some(Arc::new(opened.unwrap())),
    }
    replace(cluster, node).await;
    std::future::pending().await
}

async fn replace(cluster: &Cluster, node: usize) {
    let config = cluster.config(node);
    let mut others = config.brokers();
    others.retain(|(broker, _)| *broker != config.node_id);
    let guest = Guest {
        broker: config.node_id,
        cluster_id: None,
        levels: KNOWN,
        security: None,
    };
    // A real broker exits without consent, and its service manager starts it again.
    loop {
        let consent = request_discard(guest.clone(), &others).await;
        if consent.is_ok_and(|until| until >= Instant::now()) {
            break;
        }
    }
    cluster.replace_disk(node);
    let mut directories = cluster.data_directories();
    directories.write(node, &Files::new());
    directories.stale.remove(&node);
    directories.replaced.insert(node);
    directories.restarting.insert(node);
}

/// Waits until a running broker is found outdated, checks the finding, and marks its directory.
pub(crate) async fn watch(
    cluster: Arc<Cluster>,
    node: usize,
    broker: Arc<SimulatedBroker>,
    files: Option<Arc<DataDirectory>>,
) {
    broker.outdated().await;
    info!(target: "simulation", node, "outdated");
    let mut directories = cluster.data_directories();
    if !directories.stale.contains(&node) {
        let what = format!("node {node} was found outdated, but its disk is sound");
        return cluster.oracle().violated(what);
    }
    drop(files.map(|it| it.mark_outdated()));
    directories.found.insert(node);
    directories.restarting.insert(node);
}
