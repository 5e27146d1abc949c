//! Checks that an idle cluster has repacked its sparse objects.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use drave_base::limits::REMOTE_WASTE_BYTES_MAX;
use drave_remote::format::Key;

use super::checker::{newest_catalog, walk};
use super::model::Scenario;

/// The header and the footer of an object.
const FRAME_BYTES: usize = 20;

pub(super) fn check_repacked(scenario: &Scenario) -> Result<()> {
    let catalog = newest_catalog(scenario).context("there is no catalog")?;
    let (url, store) = (scenario.model().url, scenario.store());
    let mut used = BTreeMap::<_, usize>::new();
    for (root, start) in catalog.manifests().flat_map(|it| it.roots()) {
        walk(
            &store,
            std::slice::from_ref(root),
            start,
            &mut |node, bytes| {
                *used.entry(node.extent.object).or_default() += bytes.len();
            },
        )?;
    }
    for (object, used) in used {
        let key = Key::Data(object).to_string();
        let bytes = store.buckets[url]
            .objects
            .get(&key)
            .map_or(0, |it| it.len());
        ensure!(
            bytes <= used + (used / 2).max(FRAME_BYTES + REMOTE_WASTE_BYTES_MAX),
            "only {used} of the {bytes} bytes of {key} are in use"
        );
    }
    Ok(())
}
