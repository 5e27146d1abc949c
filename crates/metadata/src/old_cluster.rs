//! What an operator is told about a cluster below the [`BASELINE`] feature level.

use std::path::Path;

use drave_storage::DataDirectory;

use crate::state::feature_level::BASELINE;

/// The two ways to upgrade such a cluster.
pub const UPGRADE_ADVICE: &str = "Either stop all brokers and then start them with this version, \
    which cannot be rolled back; or do a rolling upgrade to drave 0.7.0, run `drave cluster \
    upgrade finalize`, and then do a rolling upgrade to this version";

/// Warns if the data directory belongs to such a cluster. Changes nothing.
pub fn warning(data: &Path) -> Option<String> {
    let stored = DataDirectory::peek(data).ok()?;
    let is_old = stored.cluster_id.is_some() && stored.feature_level < Some(BASELINE.0);
    is_old.then(|| {
        format!(
            "the data directory is below feature level {}. A start with this version raises the \
             level, and earlier versions cannot open the directory afterwards. {UPGRADE_ADVICE}",
            BASELINE.0
        )
    })
}
