//! The tables of all metrics, by subject: name, help text, labels and the source of the samples.
//! The table in docs/MONITORING.md is generated from them.

mod cluster;
mod groups;
mod mirrors;
mod partitions;
mod process;
mod remote;
mod requests;
mod rest;
mod schemas;
mod storage;

use std::sync::LazyLock;

use super::types::Series;

/// All metrics, in the order of `/metrics` and docs/MONITORING.md.
pub static SERIES: LazyLock<Vec<&Series>> = LazyLock::new(|| {
    let subjects = [
        requests::SERIES,
        partitions::SERIES,
        cluster::SERIES,
        groups::SERIES,
        storage::SERIES,
        mirrors::SERIES,
        remote::SERIES,
        schemas::SERIES,
        rest::SERIES,
        process::SERIES,
    ];
    subjects.into_iter().flatten().collect()
});
