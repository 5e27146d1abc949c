//! API endpoints for groups and their lag.

use std::cmp::Reverse;
use std::sync::Arc;

use drave_admin::inspect::groups::group_lag::{self, GroupLag};
use drave_admin::inspect::groups::of_topic::{TopicGroup, select};
use drave_admin::inspect::groups::waiting::Waiting;
use drave_admin::inspect::groups::{self, GroupLine};
use drave_auth::authorizer::{Permissions, Resource};
use drave_broker::broker::Broker;
use drave_broker::lag::{self, Position};
use drave_http::http_server::Caller;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::group_configs::{PAUSED, is_on};
use drave_partition::lag::Unread;
use serde::Serialize;
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::error::{ApiError, PathParams, QueryParams};
use crate::member_counts::{self, Batches};
use crate::paging::{Page, rows_of};
use crate::response_cache::CachedQuery;
use crate::{Console, history, lag_history};

/// Maximum number of groups that the overview plots.
const PLOTTED_MAX: usize = 5;
/// Maximum number of partitions in the summary of a share group's waiting records.
const WAITING_PARTITIONS_MAX: usize = 20;

#[derive(Serialize)]
struct LaggingGroup<'a> {
    #[serde(flatten)]
    group: &'a GroupLine,
    /// Lag in records; `None` without committed offsets.
    lag: Option<i64>,
    lag_seconds: Option<f64>,
}

pub(super) async fn list(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let listed = groups::list(&console.cluster(&caller)).await?;
        let lags = lag_history::newest(&console.broker).await;
        let lines = listed.lines.iter().map(|group| {
            let unread = lags.get(&*group.group);
            LaggingGroup {
                group,
                lag: unread.map(|it| it.records),
                lag_seconds: unread.and_then(|it| it.seconds),
            }
        });
        let lacks = listed.check_complete().err().map(|lacks| lacks.to_string());
        Ok(json!({ "lacks": lacks, "groups": lines.collect::<Vec<_>>() }))
    };
    let shared = console.shared(&caller, CachedQuery::Groups, load);
    let response = page.of(&*shared.await?, "groups", "group");
    Ok(UncachedJson(
        with_members(&console, &caller, response).await,
    ))
}

/// Adds `members` to a page of groups. It is null for a group that the caller may not describe, or
/// whose coordinator does not respond.
async fn with_members(console: &Console, caller: &Caller, mut page: Value) -> Value {
    let permissions = console.permissions(caller);
    let rows = rows_of(&mut page, "groups");
    let text = |row: &Value, field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let mut batches = Batches::new();
    for row in rows.iter_mut() {
        row["members"] = Value::Null;
        let group = text(row, "group");
        // Describe on the cluster lists all groups. Skip the others, or a denial would be logged.
        if !permissions.allows(Operation::Describe, Resource::Group(&group)) {
            continue;
        }
        if row["state"] == "Empty" {
            row["members"] = json!(0);
        } else if let Some(broker) = row["coordinator"].as_i64() {
            let batch = (broker as i32, text(row, "protocol"));
            batches.entry(batch).or_default().push(group);
        }
    }
    let counts = member_counts::of_groups(&console.cluster(caller), &batches).await;
    for row in rows {
        if let Some(members) = counts.get(&text(row, "group")) {
            row["members"] = json!(members);
        }
    }
    page
}

/// Lists the groups that have offsets in a topic, with their lag in that topic.
pub(super) async fn of_topic(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let cluster = console.cluster(&caller);
        // Fails unless the topic exists and the caller may describe it.
        cluster.leaders_with_retry(&topic).await?;
        let mut listed = groups::list(&cluster).await?;
        // Describe on the cluster lists all groups. Filter them, or OffsetFetch would log denials.
        let permissions = console.permissions(&caller);
        (listed.lines)
            .retain(|it| permissions.allows(Operation::Describe, Resource::Group(&it.group)));
        let found = select(&cluster, listed, &topic).await;
        let rows = with_lag(&console.broker, &topic, &found.lines).await;
        let lacks = found.check_complete().err().map(|lacks| lacks.to_string());
        Ok(json!({ "lacks": lacks, "groups": rows }))
    };
    let shared = console.shared(&caller, CachedQuery::TopicGroups(topic.clone()), load);
    let response = page.of(&*shared.await?, "groups", "group");
    Ok(UncachedJson(
        with_members(&console, &caller, response).await,
    ))
}

/// Returns a row for each group. A group's lag is unknown if any partition's lag is unknown.
async fn with_lag(broker: &Broker, topic: &str, groups: &[TopicGroup]) -> Vec<Value> {
    let Some(topic) = broker.metadata.image().topic(topic).map(|it| it.id) else {
        return Vec::new();
    };
    let mut positions = Vec::new();
    for group in groups {
        positions.extend(group.offsets.iter().map(|&(partition, offset)| Position {
            topic,
            partition,
            offset,
        }));
    }
    let mut lags = lag::unread_at(broker, &positions).await.into_iter();
    let rows = groups.iter().map(|it| {
        let own: Vec<Option<Unread>> = lags.by_ref().take(it.offsets.len()).collect();
        let sum = (own.into_iter()).try_fold(Unread::default(), |sum, lag| Some(sum.and(lag?)));
        let mut row = json!(LaggingGroup {
            group: &it.group,
            lag: sum.map(|sum| sum.records),
            lag_seconds: sum.and_then(|sum| sum.seconds),
        });
        row["partitions"] = json!(it.offsets.len());
        row
    });
    rows.collect()
}

pub(super) async fn describe(
    Session(console, caller): Session,
    PathParams(group): PathParams<String>,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let (cluster, permissions) = (console.cluster(&caller), console.permissions(&caller));
        let mut read = group_lag::without_ages(&cluster, &group).await?;
        // Without this check, the leaders would log a denial at each refresh.
        let may_read = |topic: &str| permissions.allows(Operation::Read, Resource::Topic(topic));
        group_lag::add_blocking_keys(&cluster, &mut read, may_read).await;
        add_ages(&console.broker, &mut read).await;
        let lines = || read.offsets.iter();
        let mut response = json!(read);
        response["lag"] = json!(lines().filter_map(|it| it.lag).fold(0, add_lag));
        response["expired"] = json!(lines().filter_map(|it| it.expired).fold(0, add_lag));
        response["lag_seconds"] = json!(lines().filter_map(|it| it.lag_seconds).reduce(f64::max));
        response["waiting"] = waiting_summary(&read);
        Ok(response)
    };
    let shared = console.shared(&caller, CachedQuery::Group(group.clone()), load);
    Ok(UncachedJson(page.or_all_of(
        &*shared.await?,
        "offsets",
        "topic",
    )))
}

/// Sums the waiting records of all partitions, whichever page is requested. Lists the partitions
/// whose keys block the most records.
fn waiting_summary(read: &GroupLag) -> Value {
    let lines = read.offsets.iter();
    let mut all = Vec::from_iter(lines.filter_map(|line| Some((line, line.waiting.as_ref()?))));
    if all.is_empty() {
        return Value::Null;
    }
    all.sort_by_key(|(_, it)| {
        let blocked = it.blocking_key.as_ref().map(|key| key.records);
        Reverse((blocked, it.limit_reached, it.backoff, it.timestamp))
    });
    let sum = |count: fn(&Waiting) -> i64| all.iter().map(|it| count(it.1)).fold(0, add_lag);
    let first = all.iter().take(WAITING_PARTITIONS_MAX);
    let partitions = Vec::from_iter(first.map(|it| it.0));
    json!({
        "backoff": sum(|it| it.backoff),
        "key": sum(|it| it.key),
        "timestamp": sum(|it| it.timestamp),
        "at_limit": sum(|it| i64::from(it.limit_reached)),
        "all": all.len(),
        "partitions": partitions,
    })
}

/// Treats negative lag as 0, because a group may have committed an offset beyond the log end.
fn add_lag(sum: i64, lag: i64) -> i64 {
    sum.saturating_add(lag.max(0))
}

/// Adds the time lag. The leaders return only timestamps, whereas a Kafka client would have to
/// fetch a batch from each partition.
async fn add_ages(broker: &Broker, read: &mut GroupLag) {
    let image = broker.metadata.image();
    let behind = read.offsets.iter_mut().filter(|line| line.lag > Some(0));
    let placed = behind.filter_map(|line| {
        let position = Position {
            topic: image.topic(&line.topic)?.id,
            partition: line.partition,
            offset: line.lag_offset(line.committed?),
        };
        Some((line, position))
    });
    let (lines, positions): (Vec<_>, Vec<_>) = placed.unzip();
    let unread = lag::unread_at(broker, &positions).await;
    for (line, unread) in lines.into_iter().zip(unread) {
        line.lag_seconds = unread.and_then(|it| it.seconds);
    }
}

/// Whether the caller may see the group. Describe on the cluster suffices, as for `/metrics`.
fn may_see(permissions: &Permissions, group: &str) -> bool {
    permissions.allows(Operation::Describe, Resource::Cluster)
        || permissions.allows(Operation::Describe, Resource::Group(group))
}

pub(super) async fn lag(
    Session(console, caller): Session,
    PathParams(group): PathParams<String>,
) -> ApiResult<Value> {
    if !may_see(&console.permissions(&caller), &group) {
        return Err(ApiError::lacks_acl("describe on the group"));
    }
    Ok(UncachedJson(
        lag_chart(&console.broker, &[group.into()]).await,
    ))
}

/// Returns the lag chart of the groups with the oldest unread records.
pub(super) async fn furthest_behind(Session(console, caller): Session) -> ApiResult<Arc<Value>> {
    let load = async {
        let permissions = console.permissions(&caller);
        let all = lag_history::newest(&console.broker).await.into_iter();
        let mut seen: Vec<_> = all
            .filter(|(group, _)| may_see(&permissions, group))
            .collect();
        seen.sort_by(|(a, of_a), (b, of_b)| {
            let by_age = (of_b.seconds.unwrap_or(0.0)).total_cmp(&of_a.seconds.unwrap_or(0.0));
            by_age.then(of_b.records.cmp(&of_a.records)).then(a.cmp(b))
        });
        let first = seen.into_iter().take(PLOTTED_MAX);
        let groups: Vec<Arc<str>> = first.map(|(group, _)| group).collect();
        let mut chart = lag_chart(&console.broker, &groups).await;
        add_pauses(&console, rows_of(&mut chart, "groups"));
        Ok(chart)
    };
    let shared = console.shared(&caller, CachedQuery::Lag, load);
    shared.await.map(UncachedJson)
}

/// Adds `paused`, as in the list of groups.
fn add_pauses(console: &Console, rows: &mut [Value]) {
    let image = console.broker.metadata.image();
    for row in rows {
        let paused = is_on(&image, row["group"].as_str().unwrap_or_default(), PAUSED);
        row["paused"] = json!(paused);
    }
}

async fn lag_chart(broker: &Broker, groups: &[Arc<str>]) -> Value {
    let series = lag_history::series(broker, groups).await;
    let of_group = |group: &Arc<str>| {
        let samples = series.get(group).into_iter().flatten();
        let samples = samples.map(|(at_ms, unread)| {
            json!({ "at_ms": at_ms, "lag": unread.records, "lag_seconds": unread.seconds })
        });
        json!({ "group": group, "samples": samples.collect::<Value>() })
    };
    let groups: Value = groups.iter().map(of_group).collect();
    json!({ "interval_seconds": history::INTERVAL.as_secs(), "groups": groups })
}
