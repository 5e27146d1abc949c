//! Restarts the broker's process after corruption, so that startup replaces the data directory.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Mutex;

use drave_config::DAMAGE_FOUND;
use drave_storage::{EngineOptions, StorageError, Unpoisoned};
use tracing::{error, warn};

/// Re-executes the broker's binary in place of this process, or exits if that fails.
pub fn restart_process(error: &StorageError) {
    static STARTING: Mutex<()> = Mutex::new(());
    // Several threads may find damage; the first one replaces the process.
    let _only_once = STARTING.lock().unpoisoned();
    if let Some(damage) = error.unrecoverable_damage() {
        error!(
            damage,
            "the data directory has become unusable, restarting the broker"
        );
        let running = env::current_exe();
        // The path is invalid if the program's file was replaced, by an upgrade for example.
        for program in running.into_iter().chain(["/proc/self/exe".into()]) {
            let mut command = Command::new(program);
            command.args(env::args_os().skip(1));
            let error = command.env(DAMAGE_FOUND, &damage).exec();
            warn!(%error, "cannot re-execute the broker binary");
        }
    }
    (EngineOptions::default().on_damage)(error);
}
