//! The remote storage of a local cluster. The URL is saved with the cluster's data, because tiered
//! records would be unreadable if the cluster were restarted without the URL.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, FromArgMatches};
use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use drave_config::remote::Location;
use drave_config::{Config, Overrides};
use drave_object_store::{PROBE_KEY, Store, StoreError};

use super::output::print_message;

const URL_FILE: &str = "remote-url";

/// Returns the remote storage URL that is saved in the cluster directory `data`.
pub(crate) fn saved(data: &Path) -> anyhow::Result<Option<String>> {
    let path = data.join(URL_FILE);
    let url = path
        .exists()
        .then(|| drave_primitives::text::read_file(&path));
    let url = url
        .transpose()
        .with_context(|| path.display().to_string())?;
    Ok(url.map(|it| it.trim().to_owned()))
}

pub(crate) fn flag(url: &str) -> String {
    format!("--remote-log-storage-url={url}")
}

/// Tests access to the store with the broker settings from `flags`, and saves the URL.
pub(crate) async fn set(
    data: &Path,
    url: &str,
    mut flags: Vec<String>,
    is_running: bool,
) -> anyhow::Result<()> {
    let location = Location::parse(url).map_err(|error| anyhow!("--remote {error}"))?;
    let before = saved(data)?;
    let is_same = before.as_deref().map(Location::parse) == Some(Ok(location.clone()));
    ensure!(
        is_same || !is_running,
        "the cluster is running: stop it before changing --remote"
    );

    flags.push(format!("--data={}", data.join("node-1/data").display()));
    flags.push(flag(url));
    let command = Overrides::augment_args(clap::Command::new("drave").no_binary_name(true));
    let overrides = Overrides::from_arg_matches(&command.try_get_matches_from(flags)?)?;
    let file = std::env::var_os("DRAVE_CONFIG").map(PathBuf::from);
    let (config, _) = Config::load(file.as_deref(), &overrides)?;

    if let (Location::Directory(path), None) = (&location, &before) {
        DirBuilder::new()
            .recursive(true)
            .mode(0o770)
            .create(path)
            .with_context(|| format!("cannot create {}", path.display()))?;
    }
    let is_used = probe(url, &config)
        .await
        .with_context(|| format!("cannot use {url}"))?;
    match before {
        Some(before) if !is_same && !is_used => bail!(
            "the cluster's remote storage is {before}: copy all objects to {url} first. If the \
             cluster has uploaded nothing, delete {}",
            data.join(URL_FILE).display()
        ),
        None if is_used => print_message(
            "warning",
            &format!(
                "{url} already belongs to a cluster, and no other cluster writes to it: take it \
                 over with `drave remote restore --adopt`, or use another prefix"
            ),
        ),
        _ => {}
    }
    std::fs::write(data.join(URL_FILE), format!("{url}\n")).context("cannot save the URL")
}

/// Returns whether a cluster has claimed the store. Tests write access only if it is unclaimed.
async fn probe(url: &str, config: &Config) -> Result<bool, StoreError> {
    let store = Store::new(
        drave_object_store::connect(url, config)?,
        config,
        Arc::default(),
    );
    match store.get("cluster.json", REMOTE_TEXT_BYTES_MAX).await {
        Err(StoreError::NotFound(_)) => {}
        outcome => return outcome.map(|_| true),
    }
    store.put(PROBE_KEY, Vec::new()).await?;
    store.delete(PROBE_KEY).await?;
    Ok(false)
}
