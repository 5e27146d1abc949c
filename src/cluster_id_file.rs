//! `cluster.id.file`: records outside the data disk that this broker has belonged to a cluster.
//!
//! The file has one line, with the ids of the cluster and of the data directory. Its existence
//! prevents the formation of a new cluster. Its contents reveal the directory of another cluster,
//! such as that of a first trial, which the data disk usually hides.

use std::fs;

use anyhow::{Context, bail};
use drave_config::Config;
use drave_metadata::state::names::kafka_uuid;
use drave_storage::{DataDirectory, replace_file};
use uuid::Uuid;

/// The path of the file and the ids for it, once the directory belongs to a cluster.
fn expected<'a>(config: &'a Config, directory: &DataDirectory) -> Option<(&'a str, [String; 2])> {
    let ids = [directory.cluster_id()?, directory.directory_id()];
    let ids = ids.map(|id| kafka_uuid(Uuid::from_u128(id)));
    Some((config.cluster_id_file.as_deref()?, ids))
}

/// Refuses a directory of another cluster. `drave recover new-cluster` keeps the directory id, so
/// its result is accepted. Blocks.
pub(crate) fn check(config: &Config, directory: &DataDirectory) -> anyhow::Result<()> {
    let Some((file, [cluster_id, directory_id])) = expected(config, directory) else {
        return Ok(());
    };
    let recorded = fs::read_to_string(file).unwrap_or_default();
    if let Some((cluster_before, directory_before)) = recorded.trim().split_once(' ')
        && cluster_before != cluster_id
        && directory_before != directory_id
    {
        bail!(
            "data directory {} belongs to cluster {cluster_id}, but this broker last ran in cluster \
             {cluster_before}: is the data disk mounted? To use this directory, delete {file}",
            config.data.display()
        );
    }
    Ok(())
}

/// Durably records the directory's ids. Blocks.
pub(crate) fn record(config: &Config, directory: &DataDirectory) -> anyhow::Result<()> {
    let Some((file, ids)) = expected(config, directory) else {
        return Ok(());
    };
    let line = ids.join(" ") + "\n";
    if fs::read_to_string(file).is_ok_and(|recorded| recorded == line) {
        return Ok(());
    }
    replace_file(file.as_ref(), line.as_bytes())
        .with_context(|| format!("cannot write cluster.id.file {file}"))
}
