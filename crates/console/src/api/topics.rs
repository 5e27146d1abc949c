//! API endpoints for topics, partitions and records.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use drave_admin::inspect::configs::{self, Owner, Source};
use drave_admin::inspect::topics::{self, PartitionLine, TopicLine};
use drave_admin::inspect::{holds, sizes};
use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use serde::Serialize;
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson, remote};
use crate::error::{ApiError, PathParams, QueryParams};
use crate::export::{self, ExportParams};
use crate::paging::{Page, rows_of};
use crate::record_counts;
use crate::record_view::RecordView;
use crate::records::{self, SearchParams};
use crate::response_cache::CachedQuery;

#[derive(Serialize)]
struct SizedTopic<'a> {
    #[serde(flatten)]
    topic: &'a TopicLine,
    /// Size of the records on the leaders; `None` if no leader has responded.
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_bytes: Option<u64>,
}

pub(super) async fn list(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let cluster = console.cluster(&caller);
        let metadata = cluster.metadata_with_retry(None).await?;
        let lines = topics::list(&metadata);
        let names: Vec<&str> = lines.iter().map(|line| &*line.name).collect();
        let sizes = sizes::of_topics(&cluster, &metadata, &names);
        let (sizes, tiers) = tokio::join!(sizes, remote::tiers(&console, &caller, None));
        let sized = lines.iter().map(|topic| SizedTopic {
            topic,
            bytes: sizes.get(&topic.name).map(|size| size.values().sum()),
            remote_bytes: tiers.get(&topic.name).map(|it| it.sizes.remote_bytes),
        });
        let internal = lines.iter().filter(|line| line.internal).count();
        Ok(json!({ "topics": sized.collect::<Vec<_>>(), "internal": internal }))
    };
    let shared = console.shared(&caller, CachedQuery::Topics, load);
    let mut response = page.of(&*shared.await?, "topics", "name");
    // The list has only topics that the caller may describe, which also permits ListOffsets.
    let rows = rows_of(&mut response, "topics");
    let names = rows
        .iter()
        .map(|row| row["name"].as_str().unwrap_or_default());
    let names = Vec::from_iter(names.map(str::to_owned));
    let counts = record_counts::of_topics(&console.broker, names).await;
    for (row, records) in rows.iter_mut().zip(counts) {
        row["records"] = json!(records);
    }
    Ok(UncachedJson(response))
}

pub(super) async fn describe(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let cluster = console.cluster(&caller);
        let described = topics::describe(&cluster, &topic).await?;
        let sampled_ms = console.broker.raft.clock().now_ms();
        let metadata = cluster.metadata_with_retry(Some(&[&topic])).await?;
        let sizes = sizes::of_topics(&cluster, &metadata, &[&topic]).await;
        let tiers = remote::tiers(&console, &caller, Some(&topic))
            .await
            .remove(&topic);
        let mut response = json!(described);
        let records = |it: &PartitionLine| Some((it.next_offset? - it.first_offset?).max(0));
        response["records"] = json!(sum(&described.partitions, records));
        response["next_offsets_sum"] = json!(sum(&described.partitions, |it| it.next_offset));
        response["sampled_ms"] = json!(sampled_ms);
        for (at, line) in described.partitions.iter().enumerate() {
            let size = sizes.get(&topic).and_then(|it| it.get(&line.partition));
            let row = &mut response["partitions"][at];
            row["bytes"] = json!(size);
            if let Some(Some(it)) = tiers
                .as_ref()
                .and_then(|it| it.partitions.get(line.partition as usize))
            {
                row["first_local_offset"] = json!(it.local_start_offset);
                row["remote_bytes"] = json!(it.sizes.remote_bytes);
                row["pending_bytes"] = json!(it.sizes.pending_bytes);
            }
        }
        if let Some(tiers) = tiers {
            response["remote_mode"] = json!(tiers.mode);
        }
        Ok(response)
    };
    let shared = console.shared(&caller, CachedQuery::Topic(topic.clone()), load);
    let response = shared.await?;
    Ok(UncachedJson(page.or_all_of(
        &response,
        "partitions",
        "partition",
    )))
}

/// Sums a value over the partitions; `None` if any partition's value is unknown.
fn sum(partitions: &[PartitionLine], value: fn(&PartitionLine) -> Option<i64>) -> Option<i64> {
    (partitions.iter()).try_fold(0, |sum: i64, it| sum.checked_add(value(it)?))
}

pub(super) async fn configs(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
) -> ApiResult<Value> {
    let all = configs::all(&console.cluster(&caller), Owner::Topic(&topic)).await?;
    let (defaults, set): (Vec<_>, Vec<_>) =
        (all.into_iter()).partition(|config| config.source == Source::Default);
    Ok(UncachedJson(
        json!({ "topic": topic, "configs": set, "defaults": defaults }),
    ))
}

pub(super) async fn holds(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
) -> ApiResult<Value> {
    // Without this check, every broker would log a denial at each refresh of the topic's page.
    if !(console.permissions(&caller)).allows(Operation::Describe, Resource::Cluster) {
        return Err(ApiError::lacks_acl("describe on the cluster"));
    }
    let listed = holds::list(&console.cluster(&caller), Some(&[&topic])).await?;
    let lacks = listed.check_complete().err().map(|it| it.to_string());
    Ok(UncachedJson(
        json!({ "holds": listed.lines, "lacks": lacks }),
    ))
}

pub(super) async fn find_records(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    QueryParams(wanted): QueryParams<SearchParams>,
) -> ApiResult<records::SearchResult> {
    let _permit = console.searches.acquire().await;
    let cluster = console.cluster(&caller);
    let schemas = console.schemas(&caller);
    records::find(&cluster, &schemas, &topic, &wanted)
        .await
        .map(UncachedJson)
}

pub(super) async fn export_records(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    QueryParams(wanted): QueryParams<ExportParams>,
) -> Result<Response, ApiError> {
    let _permit = console.searches.acquire().await;
    let lines = export::lines(&console.cluster(&caller), &topic, &wanted).await?;
    let headers = [
        (CONTENT_TYPE, "application/x-ndjson"),
        (CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, lines).into_response())
}

pub(super) async fn one_record(
    Session(console, caller): Session,
    PathParams((topic, partition, offset)): PathParams<(String, i32, i64)>,
) -> ApiResult<RecordView> {
    let _permit = console.searches.acquire().await;
    let cluster = console.cluster(&caller);
    let schemas = console.schemas(&caller);
    let found = records::one(&cluster, &schemas, &topic, partition, offset).await?;
    let none = || records::missing(&topic, partition, offset);
    found.map(UncachedJson).ok_or_else(none)
}
