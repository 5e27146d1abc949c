//! Restarts the broker's process after corruption, so that startup replaces the data directory.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Mutex;

use drave_config::{CORRUPTION_FOUND, OnCorruption};
use drave_metadata::state::stored_image::groups;
use drave_raft::ReplicaId;
use drave_storage::{EngineOptions, PinnedDirectory, StorageError, Unpoisoned, abort};
use tracing::{error, warn};

use crate::broker::Broker;

/// Re-executes the broker's binary in place of this process, or exits if that fails.
pub fn restart_process(error: &StorageError) {
    static STARTING: Mutex<()> = Mutex::new(());
    // Several threads may detect corruption; the first one replaces the process.
    let _only_once = STARTING.lock().unpoisoned();
    // The new process would quarantine the directory that is now at the path.
    if let Err(replaced) = PinnedDirectory::check_latest() {
        abort(&replaced);
    }
    if let Some(damage) = error.unrecoverable_corruption() {
        error!(
            damage,
            "the data directory has become unusable, restarting the broker"
        );
        let running = env::current_exe();
        // The path is invalid if the binary was replaced, for example by an upgrade.
        for program in running.into_iter().chain(["/proc/self/exe".into()]) {
            let mut command = Command::new(program);
            command.args(env::args_os().skip(1));
            let error = command.env(CORRUPTION_FOUND, &damage).exec();
            warn!(%error, "cannot re-execute the broker binary");
        }
    }
    (EngineOptions::default().on_corruption)(error);
}

/// Whether every group keeps an in-sync majority without this broker, and the disk has space for a
/// second data directory.
pub(crate) fn can_be_rebuilt(broker: &Broker, stored_bytes: u64) -> bool {
    let (image, peers) = (broker.metadata.image(), broker.raft.peers());
    let is_other_live = |voter: &&ReplicaId| {
        voter.broker != broker.config.node_id && peers.iter().any(|it| it.has_live(**voter))
    };
    let mut replicas = groups(&image).filter_map(|(group, _)| broker.raft.group(group));
    let is_redundant = replicas.all(|replica| {
        let voters = replica.voters();
        voters.iter().filter(is_other_live).count() * 2 > voters.len()
    });
    let disk = broker.partitions.disk.space();
    broker.config.on_corruption == OnCorruption::Replace
        && broker.metadata.has_caught_up()
        && is_redundant
        && broker.metadata.is_all_in_sync()
        && disk.free >= stored_bytes
}
