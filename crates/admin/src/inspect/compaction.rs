//! Queries a topic's partition leaders for their compaction progress.

use std::collections::BTreeMap;

use drave_api::partitions::{CleaningStatus, Compaction};
use drave_client::Cluster;
use drave_primitives::CollectTree;
use serde::Serialize;

use super::leaders::ask_leaders;

/// State of a compacted log, as `drave topic describe` shows it.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Cleaning {
    pub compacted_offset: i64,
    pub dirty_ratio: f64,
    pub cleaned_seconds_ago: Option<f64>,
}

impl From<CleaningStatus> for Cleaning {
    fn from(status: CleaningStatus) -> Cleaning {
        let ago = Some(status.cleaned_ms_ago).filter(|ms| *ms >= 0);
        Cleaning {
            compacted_offset: status.compacted_offset,
            dirty_ratio: f64::from(status.dirty_millionths) / 1e6,
            cleaned_seconds_ago: ago.map(|ms| ms as f64 / 1_000.0),
        }
    }
}

/// Returns the compaction state of each partition whose leader responded. The result is empty if
/// the cluster does not report compaction progress.
pub(crate) async fn of_topic(
    cluster: &Cluster,
    topic: &str,
    leaders: &[i32],
) -> BTreeMap<i32, Cleaning> {
    let topic = topic.to_owned();
    let states = ask_leaders(cluster, leaders, Compaction { topic }).await;
    states
        .into_iter()
        .map(|(index, status)| (index, status.into()))
        .collect_tree()
}
