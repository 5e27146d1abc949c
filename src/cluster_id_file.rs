//! `cluster.id.file`: records outside the data disk where this broker has last run.
//!
//! The existence of the file prevents the formation of a new cluster. Its contents keep the broker
//! out of the directory below an absent disk, which may hold a first trial or an old copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};

use anyhow::{Context, bail};
use drave_config::Config;
use drave_config::cluster_id_file::unusable;
use drave_metadata::state::names::kafka_uuid;
use drave_storage::{DataDirectory, PinnedDirectory, replace_file};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The contents of the file, as JSON.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastRun {
    cluster_id: String,
    directory_id: Uuid,
    /// The mount point of the data disk; `None` for the root file system.
    mount_point: Option<String>,
}

impl LastRun {
    /// Returns the path and the contents of the file.
    fn read(config: &Config) -> Option<(&str, LastRun)> {
        let file = config.cluster_id_file.as_deref()?;
        Some((file, serde_json::from_slice(&fs::read(file).ok()?).ok()?))
    }

    /// Returns `None` until the directory belongs to a cluster.
    fn of(config: &Config, directory: &DataDirectory) -> Option<LastRun> {
        let data = path::absolute(&config.data).unwrap_or_default();
        let mount_point = data.ancestors().find(|it| is_mount_point(it));
        Some(LastRun {
            cluster_id: kafka_uuid(Uuid::from_u128(directory.cluster_id()?)),
            directory_id: Uuid::from_u128(directory.directory_id()),
            mount_point: mount_point.and_then(Path::to_str).map(str::to_owned),
        })
    }
}

/// Compares devices, because systemd makes the state directory a bind mount in any case. A link to
/// another file system counts too.
fn is_mount_point(path: &Path) -> bool {
    // The dot triggers an automount.
    let device = |path: &Path| Some(fs::metadata(path.join(".")).ok()?.dev());
    (device(path).zip(path.parent().and_then(device))).is_some_and(|(own, parent)| own != parent)
}

/// Fails if no disk is mounted where the data disk was. Any disk passes, so that it can be
/// replaced. Blocks.
pub(crate) fn check_mount(config: &Config) -> anyhow::Result<()> {
    if let Some((file, last)) = LastRun::read(config)
        && let Some(mount_point) = last.mount_point
        && let data = path::absolute(&config.data)?
        && data.starts_with(&mount_point)
        && !(data.ancestors()).any(|it| it.starts_with(&mount_point) && is_mount_point(it))
    {
        bail!(
            "this broker last ran on a disk at {mount_point}, but nothing is mounted there: is the \
             data disk mounted? To start afresh without that disk, delete {file}"
        );
    }
    Ok(())
}

/// Refuses a directory of another cluster. `drave recover new-cluster` keeps the directory id, so
/// its result is accepted. Blocks.
pub(crate) fn check_cluster(config: &Config, directory: &DataDirectory) -> anyhow::Result<()> {
    if let Some((file, last)) = LastRun::read(config)
        && let Some(now) = LastRun::of(config, directory)
        && now.cluster_id != last.cluster_id
        && now.directory_id != last.directory_id
    {
        bail!(
            "data directory {} belongs to cluster {}, but this broker last ran in cluster {}: is \
             the data disk mounted? To use this directory, delete {file}",
            config.data.display(),
            now.cluster_id,
            last.cluster_id
        );
    }
    Ok(())
}

/// Durably updates the file. An unusable file is skipped, because it prevents the formation of a
/// cluster anyway. Blocks.
pub(crate) fn record(config: &Config, directory: &DataDirectory) -> anyhow::Result<()> {
    if let Some(file) = &config.cluster_id_file
        && let Some(now) = LastRun::of(config, directory)
        && LastRun::read(config).is_none_or(|(_, last)| last != now)
        && unusable(config).is_none()
    {
        // The mount point was read through the configured path.
        PinnedDirectory::check_latest()?;
        write(&path::absolute(file)?, &serde_json::to_vec(&now)?)
            .with_context(|| format!("cannot write cluster.id.file {file}"))?;
    }
    Ok(())
}

fn write(file: &Path, bytes: &[u8]) -> io::Result<()> {
    file.parent().map_or(Ok(()), create_directory)?;
    replace_file(file, bytes)
}

/// Creates a directory and its missing parents, so that they survive a power cut.
fn create_directory(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.exists()) else {
        return Ok(());
    };
    create_directory(parent)?;
    // Unlike `create_dir`, this succeeds if another broker has just created the directory.
    fs::create_dir_all(directory)?;
    File::open(parent)?.sync_all()
}
