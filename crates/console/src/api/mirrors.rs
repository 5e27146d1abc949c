//! The API endpoint for mirrors.

use drave_admin::inspect::mirrors::{self, Lag, Summary, faults};
use drave_api::mirror::{Description, PartitionStatus, TopicStatus};
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::error::QueryParams;
use crate::paging::Page;
use crate::response_cache::CachedQuery;

/// Returns all mirrors, and one page of their topics.
pub(super) async fn list(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let all = mirrors::describe(&console.cluster(&caller), "").await?;
        let mut topics = Vec::new();
        for mirror in &all {
            topics.extend(mirror.topics.iter().map(|it| topic_row(&mirror.name, it)));
        }
        Ok(json!({ "mirrors": Vec::from_iter(all.iter().map(mirror_row)), "topics": topics }))
    };
    let shared = console.shared(&caller, CachedQuery::Mirrors, load);
    Ok(UncachedJson(page.of(&*shared.await?, "topics", "name")))
}

fn mirror_row(mirror: &Description) -> Value {
    let summary = Summary::of(mirror);
    json!({
        "name": mirror.name,
        "settings": mirror.settings,
        "state": summary.state,
        "topics": mirror.topics.len(),
        "lag_records": summary.lag.lag_records,
        "lag_seconds": summary.lag.lag_seconds,
        "account": mirror.account,
        "problems": Vec::from_iter(faults(mirror).iter().map(ToString::to_string)),
    })
}

fn topic_row(mirror: &str, topic: &TopicStatus) -> Value {
    let lag = Lag::of(
        topic
            .partitions
            .iter()
            .filter(|_| topic.phase.follows_source()),
    );
    let known: Vec<&PartitionStatus> = topic.partitions.iter().flatten().collect();
    let copied: f64 = known.iter().map(|it| it.end_offset as f64).sum();
    let progress = lag
        .lag_records
        .map(|left| 1.0 - left as f64 / (copied + left as f64).max(1.0));
    json!({
        "name": topic.name,
        "mirror": mirror,
        "phase": topic.phase,
        "partitions": topic.partitions.len(),
        "failing_partitions": known.iter().filter(|it| it.problem.is_some()).count(),
        "lag_records": lag.lag_records,
        "lag_seconds": lag.lag_seconds,
        "progress": progress,
    })
}
