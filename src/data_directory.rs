//! Opens the data directory, and replaces it if it is stale or corrupt beyond repair.
//!
//! If the other brokers have all of its data, the directory is quarantined. The broker then starts
//! with an empty directory and replicates the data again. Otherwise the broker exits, because the
//! remaining data may be needed. A corrupt entry payload needs no replacement: [`drave_raft`]
//! repairs it in place. Only proven corruption leads to a replacement; a possibly transient error
//! fails the startup with its cause.
//!
//! If corruption is found while the broker runs, the process stops immediately, as with `kill -9`.
//! It re-executes its binary with a description of the corruption in [`CORRUPTION_FOUND`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, io};

use anyhow::{bail, ensure};
use drave_broker::broker::Broker;
use drave_broker::restart::restart_process;
use drave_config::memory::Memory;
use drave_config::{CORRUPTION_FOUND, Config, OnCorruption};
use drave_metadata::broker::redundancy;
use drave_metadata::state::feature_level;
use drave_raft::{Guest, Security, blocking};
use drave_storage::unusable_directory::quarantined_as_outdated;
use drave_storage::{
    DataDirectory, DiskSpace, Engine, EngineOptions, PinnedDirectory, SharedStore, StorageError,
    Unpoisoned, UnusableDirectory,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{cluster_id_file, copied_directory, stored_level};

const PATH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Opened = (Arc<DataDirectory>, SharedStore);

/// Opens the data directory, or replaces it with an empty directory if `on.corruption` allows it
/// and the other brokers have all data.
pub(crate) async fn open(
    config: &Arc<Config>,
    open_files_max: usize,
    security: Option<Arc<dyn Security>>,
) -> anyhow::Result<Opened> {
    if config.on_corruption == OnCorruption::Stop {
        let stop = EngineOptions::default().on_corruption;
        return open_store(config.clone(), open_files_max, stop).await;
    }
    let damage = match env::var(CORRUPTION_FOUND) {
        Ok(found) => found,
        Err(_) => match open_store(config.clone(), open_files_max, restart_process).await {
            Ok(opened) => return Ok(opened),
            Err(error) => match error
                .downcast_ref()
                .and_then(StorageError::unrecoverable_corruption)
            {
                Some(damage) => damage,
                None => return Err(error),
            },
        },
    };
    PinnedDirectory::check_latest()?;
    match quarantine(config, &damage, security).await {
        Ok(aside) => warn!(
            aside = %aside.display(),
            "quarantined the data directory, replicating from the other brokers; delete the \
             quarantined directory when it is no longer needed"
        ),
        Err(why) => bail!(
            "{damage}; automatic replacement failed: {why}; this directory may have the only copy \
             of some records, so do not delete it: start the brokers that are down and then this \
             broker, or see `drave recover` if a partition has no other majority (`drave recover \
             restore` keeps the data of stale disks); rename the data directory and restart the \
             broker only if the other brokers have every partition"
        ),
    }
    open_store(config.clone(), open_files_max, restart_process).await
}

/// Waits until the configured path no longer leads to the open data directory.
pub(crate) async fn replaced() -> StorageError {
    loop {
        sleep(PATH_CHECK_INTERVAL).await;
        if let Ok(Err(replaced)) = tokio::task::spawn_blocking(PinnedDirectory::check_latest).await
        {
            return replaced.into();
        }
    }
}

/// Lists the quarantined directories that were outdated for health, until all are deleted.
pub(crate) async fn report_outdated(broker: Arc<Broker>) {
    loop {
        let config = broker.config.clone();
        let search = blocking::run(false, move || quarantined_as_outdated(&config.data));
        // The erasure task runs the same search, and reports its failures.
        if let Ok(Ok(found)) = search.await {
            let is_empty = found.is_empty();
            *broker.outdated_directories.lock().unpoisoned() = found;
            if is_empty {
                return;
            }
        }
        sleep(PATH_CHECK_INTERVAL).await;
    }
}

async fn open_store(
    config: Arc<Config>,
    open_files_max: usize,
    on_corruption: fn(&StorageError),
) -> anyhow::Result<Opened> {
    let opened = tokio::task::spawn_blocking(move || {
        cluster_id_file::check_mount(&config)?;
        ensure!(
            !config.data.is_symlink() || config.data.try_exists().unwrap_or(true),
            "data directory {} is a link without a target: is the data disk mounted?",
            config.data.display()
        );
        let directory = DataDirectory::open_or_format(&config.data, config.node_id)?;
        stored_level::check(&directory)?;
        cluster_id_file::check_cluster(&config, &directory)?;
        directory.check_store()?;
        let memory = Memory::of(&config);
        let options = EngineOptions {
            tail_cache_bytes: memory.tail_cache,
            queue_bytes_max: memory.store_queue,
            write_buffer_bytes: memory.store_cache,
            block_cache_bytes: memory.store_cache,
            read_buffer_bytes: memory.read_ahead,
            open_files_max: Some(open_files_max),
            reserve_bytes: config.disk_reserve_bytes,
            keeps_ballast: config.disk_ballast_enable,
            on_corruption,
            ..EngineOptions::default()
        };
        let engine: SharedStore = Engine::open(directory.pin_store()?, options)?;
        copied_directory::discard_stale_peers(&config, &directory, &engine)?;
        anyhow::Ok((Arc::new(directory), engine))
    });
    opened.await?
}

/// Quarantines the data directory if the other brokers have all data; returns its new path.
async fn quarantine(
    config: &Arc<Config>,
    damage: &str,
    security: Option<Arc<dyn Security>>,
) -> anyhow::Result<PathBuf> {
    let mut others = config.brokers();
    others.retain(|(broker, _)| *broker != config.node_id);
    if others.is_empty() {
        bail!("the cluster has no other broker");
    }
    // Locks the directory, so that no other process opens it while the other brokers are queried.
    let held = UnusableDirectory::lock(&config.data, config.node_id)?;
    let (needed, free) = (held.bytes()?, DiskSpace::at(&config.data)?.free);
    if free < needed {
        bail!("a new data directory may need {needed} bytes, but only {free} are free");
    }
    warn!(
        damage,
        "the data directory is unusable, checking whether the other brokers have all of its data"
    );
    let guest = Guest {
        broker: config.node_id,
        cluster_id: held.cluster_id(),
        levels: feature_level::KNOWN,
        security,
    };
    let until = tokio::select! {
        until = redundancy::request_discard(guest, &others) => until?,
        stopped = stop_signal() => {
            stopped?;
            bail!("the broker received a stop signal")
        }
    };
    if until < Instant::now() {
        bail!("the process stalled, and the confirmation from the other brokers has expired");
    }
    #[expect(
        clippy::disallowed_methods,
        reason = "timestamps the quarantined directory, before the broker has peers"
    )]
    let time = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    Ok(held.quarantine(time)?)
}

/// Waits for a stop signal. No other signal handler exists before the broker runs.
async fn stop_signal() -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
