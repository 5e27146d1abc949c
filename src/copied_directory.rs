//! Detects a relocated data directory: the cluster was either cloned or moved as a whole.
//!
//! A data directory stores the last known address of every other broker. These addresses normally
//! take precedence over `peers`, which is often outdated. The broker discards them if both of these
//! conditions hold:
//!
//! - The broker's own address has changed.
//! - `peers` has no address that the broker knows, or that `peers` had at the last start.
//!
//! In that case the operator has changed `peers` deliberately, and the original cluster may still
//! be running at the old addresses.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};

use anyhow::{Context, anyhow};
use drave_config::Config;
use drave_metadata::state::stored_image;
use drave_storage::{DataDirectory, SharedStore};
use tracing::warn;

/// File in a data directory with the other brokers' addresses in `peers` at the last start, one per
/// line.
const LAST_PEERS: &str = "last-peers";

/// Discards the stored peer addresses if the data directory was relocated. Blocks.
pub(crate) fn discard_stale_peers(
    config: &Config,
    directory: &DataDirectory,
    store: &SharedStore,
) -> anyhow::Result<()> {
    let others = config
        .peers
        .0
        .iter()
        .filter(|(id, _)| *id != config.node_id);
    let others: BTreeSet<String> = others.map(|(_, address)| address.to_string()).collect();
    let now: String = others.iter().map(|it| format!("{it}\n")).collect();
    let path = directory.path().join(LAST_PEERS);
    let before = match fs::read_to_string(&path) {
        // Earlier versions did not write this file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(read.with_context(|| format!("can't read {}", path.display()))?),
    };
    if before.as_ref() == Some(&now) {
        return Ok(());
    }
    let known_before = before.unwrap_or_default();
    let is_new = !known_before.lines().any(|address| others.contains(address));
    if is_new && !config.peers.0.is_empty() {
        leave_unless_known(config, directory, store, &others)?;
    }
    // The file is written last, so that an interrupted startup repeats the check.
    match fs::write(&path, now) {
        // A broker with a full disk must start, so that topics can be deleted.
        Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => Ok(()),
        written => written.with_context(|| format!("can't write {}", path.display())),
    }
}

fn leave_unless_known(
    config: &Config,
    directory: &DataDirectory,
    store: &SharedStore,
    others: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let met = directory.peer_addresses().into_iter();
    let met: BTreeSet<String> = met.map(|(_, address)| address).collect();
    if met.is_empty() || !others.is_disjoint(&met) {
        return Ok(());
    }
    let Some(registered) = registered_elsewhere(config, store)? else {
        return Ok(());
    };
    if !others.is_disjoint(&registered) {
        return Ok(());
    }
    let left: Vec<String> = met.union(&registered).cloned().collect();
    warn!(
        ?left,
        "the broker's address has changed and `peers` lists none of the known brokers; discarding \
         the stored peer addresses and using only `peers`"
    );
    Ok(directory.leave_behind(left)?)
}

/// The registered peer addresses of all brokers; `None` if this broker's address is unchanged.
fn registered_elsewhere(
    config: &Config,
    store: &SharedStore,
) -> anyhow::Result<Option<BTreeSet<String>>> {
    let image = stored_image::read(store)
        .map_err(|reason| anyhow!("can't read the cluster metadata: {reason}"))?;
    let here = image.brokers.get(&config.node_id);
    if here.is_none_or(|here| here.peer_address == *config.peer_advertised()) {
        return Ok(None);
    }
    let addresses = image.brokers.values();
    let addresses = addresses.map(|broker| broker.peer_address.to_string());
    Ok(Some(addresses.collect()))
}
