//! Names for the topics and groups of tests that share a cluster.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::cluster::batch::now_ms;

/// Appends the current time to a name.
pub(crate) fn unique(name: &str) -> String {
    static NEXT: AtomicI64 = AtomicI64::new(0);
    NEXT.fetch_max(now_ms(), Ordering::Relaxed);
    format!("{name}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}
