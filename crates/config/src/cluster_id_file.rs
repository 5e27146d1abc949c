//! The location of `cluster.id.file`, and whether the file lets a broker form a new cluster.
//!
//! An empty data directory is either new or the mount point of a missing disk. Only a file outside
//! that disk tells them apart, so a broker that cannot keep one forms no cluster. It can still join
//! a cluster, and run on its existing data.

use std::path::{self, Component, Path, PathBuf};

use rustix::fs::{Access, access};

use super::draft::Draft;
use super::{Config, Overrides};

/// The user's state directory, as the XDG Base Directory Specification defines it.
pub(crate) fn state_directory() -> PathBuf {
    let configured = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let home = std::env::home_dir().unwrap_or_else(|| "/".into());
    let configured = configured.filter(|it| it.is_absolute());
    configured.unwrap_or_else(|| home.join(".local/state"))
}

/// Applies the default. A container has none, because only its volumes outlive it.
pub(crate) fn complete(draft: &mut Draft, overrides: &Overrides) {
    if let Some(state) = &overrides.state_directory
        && overrides.container.is_none()
        && !draft.has("cluster.id.file")
    {
        let file = default_path(state, &draft.config);
        draft.derive("cluster.id.file", file.display());
    }
}

/// Contains the data directory's path and the broker's id, because several brokers can share a
/// user, and several machines a home directory. Links are not resolved: their disk may be missing.
fn default_path(state: &Path, config: &Config) -> PathBuf {
    let data = path::absolute(&config.data).unwrap_or_default();
    let mut relative = PathBuf::new();
    for component in data.components() {
        match component {
            Component::Normal(name) => relative.push(name),
            Component::ParentDir => _ = relative.pop(),
            _ => {}
        }
    }
    let name = format!("broker-{}.json", config.node_id);
    state.join("drave").join(relative).join(name)
}

/// Explains why the file could not reveal a missing data disk. Blocks.
pub fn unusable(config: &Config) -> Option<String> {
    let name = config.cluster_id_file.as_ref()?;
    let file = path::absolute(name).ok()?;
    let problem = if file.starts_with(path::absolute(&config.data).ok()?) {
        "is inside the data directory"
    } else if !can_create(&file) {
        "cannot be written"
    } else {
        return None;
    };
    Some(format!(
        "cluster.id.file {name} {problem}, so this broker cannot tell a new data disk from a \
         missing one, and forms no new cluster: set it to a writable path outside that disk"
    ))
}

fn can_create(file: &Path) -> bool {
    let mut parents = file.ancestors().skip(1);
    let Some(existing) = parents.find(|it| it.symlink_metadata().is_ok()) else {
        return false;
    };
    let is_writable = access(existing, Access::WRITE_OK | Access::EXEC_OK).is_ok();
    is_writable && existing.is_dir() && !file.is_dir()
}

/// Explains why this broker must not form a cluster, if its data directory is empty. Blocks.
pub fn no_bootstrap_reason(config: &Config) -> Option<String> {
    let file = config.cluster_id_file.as_ref()?;
    if !Path::new(file).is_file() {
        return unusable(config);
    }
    Some(format!(
        "the data directory is empty, but this broker has belonged to a cluster: is the data disk \
         mounted? The broker waits for that cluster. To form a new cluster instead, run \
         `rm '{file}'`, do likewise for any other brokers, and restart them"
    ))
}
