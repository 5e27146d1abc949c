//! Names for the topics and groups of tests that share a cluster.

use crate::cluster::batch::now_ms;

/// Appends the current time to a name.
pub(crate) fn unique(name: &str) -> String {
    format!("{name}-{}", now_ms())
}
