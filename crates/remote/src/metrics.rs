//! The values of a broker's `drave_remote_*` metrics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use drave_api::remote::Backup;

use crate::Remote;
use crate::problems::Activity;

/// A broker's remote storage metrics. Empty on a cluster without a bucket.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// The calls to the object store.
    pub calls: Vec<Calls>,
    /// The memory of the read cache.
    pub cache_bytes: Option<u64>,
    /// Whether each activity is failing.
    pub problems: BTreeMap<String, bool>,
    /// The backup status; `None` if backup is off.
    pub backup: Option<Backup>,
}

/// The totals of one kind of call.
#[derive(Clone, Debug)]
pub struct Calls {
    /// The value of the `operation` label.
    pub operation: &'static str,
    /// All calls.
    pub requests: u64,
    /// Failed calls.
    pub errors: u64,
    /// The bytes of successful calls.
    pub bytes: u64,
}

impl Remote {
    /// Reads the current values, without I/O.
    pub fn metrics(&self) -> Metrics {
        use Activity::{Access, Backup, Collection, Export, Integrity, Read, Repack, Upload};
        if !self.is_used() {
            return Metrics::default();
        }
        let all = &self.bucket.statistics;
        let calls = [
            ("put", &all.put),
            ("get", &all.get),
            ("head", &all.head),
            ("delete", &all.delete),
            ("list", &all.list),
        ];
        let calls = calls.map(|(operation, it)| Calls {
            operation,
            requests: it.calls.load(Relaxed),
            errors: it.errors.load(Relaxed),
            bytes: it.bytes.load(Relaxed),
        });
        let activities = [
            Access, Upload, Export, Read, Backup, Collection, Integrity, Repack,
        ];
        let mut problems = BTreeMap::new();
        problems.extend(activities.map(|it| (it.name().to_owned(), false)));
        problems.extend(self.problems().into_iter().map(|it| (it.activity, true)));
        Metrics {
            calls: calls.into(),
            cache_bytes: Some(self.reader.cached_bytes() as u64),
            problems,
            backup: self.backup_status(),
        }
    }
}
