//! The console's mutating endpoints, which `console.allow` enables.
//!
//! The brokers authorize each change and record it in the audit log, as for any other client.

use std::collections::BTreeMap;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, FromRequest};
use axum::http::StatusCode;
use axum::routing::{patch, post};
use axum::{Json, Router};
use drave_admin::inspect::configs::Owner;
use drave_admin::inspect::json_fields::JsonFields;
use drave_admin::inspect::reassignment_progress;
use drave_admin::inspect::start_position::StartPosition;
use drave_admin::operate::group_offsets::{GroupOffsets, Offsets, Selection, To};
use drave_admin::operate::reassignments::Placements;
use drave_admin::operate::{configs, group_pause, reassignments, records, topics};
use drave_broker::limits::ENVELOPE_BYTES_MAX;
use drave_config::ConsoleChange;
use drave_http::http_server::Caller;
use drave_primitives::CollectTree;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Console;
use super::api::{ApiResult, Session, UncachedJson};
use super::encoding::{self, Subjects};
use super::error::{ApiError, PathParams, QueryParams};
use crate::limits::CONSOLE_CHANGE_BYTES_MAX;

pub(crate) fn routes() -> Router<Console> {
    Router::new()
        .route("/api/v1/topics", post(create_topic))
        .route(
            "/api/v1/topics/{topic}",
            patch(alter_topic).delete(delete_topic),
        )
        .route("/api/v1/topics/{topic}/records", post(write_record))
        .route(
            "/api/v1/topics/{topic}/moves",
            post(begin_moves).delete(cancel_moves),
        )
        .route("/api/v1/groups/{group}", patch(alter_group))
        .route("/api/v1/groups/{group}/offsets", post(reset_offsets))
        .route("/api/v1/brokers", patch(alter_brokers))
        .route("/api/v1/brokers/{broker}", patch(alter_broker))
        .layer(DefaultBodyLimit::max(CONSOLE_CHANGE_BYTES_MAX))
}

/// The JSON body of a request. Browsers send cross-origin JSON only if the server allows it, which
/// the console never does.
struct Body<T>(T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: axum::extract::Request, state: &S) -> Result<Body<T>, ApiError> {
        let read = Json::<T>::from_request(request, state).await;
        read.map(|Json(body)| Body(body))
            .map_err(|rejection: JsonRejection| {
                ApiError::new(rejection.status(), rejection.body_text())
            })
    }
}

impl Console {
    /// Rejects a change that `console.allow` does not list.
    fn check(&self, change: ConsoleChange) -> Result<(), ApiError> {
        if self.broker.config.console_allow.0.contains(&change) {
            return Ok(());
        }
        let name = change.name();
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!(
                "this change is disabled in this broker's console: add {name} to console.allow"
            ),
        ))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

async fn create_topic(
    Session(console, caller): Session,
    Body(new): Body<NewTopic>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Topics)?;
    let name = new.name;
    let wanted = topics::TopicSpec {
        partitions: new.partitions,
        replication_factor: new.replication_factor,
        configs: new.configs,
    };
    let cluster = console.cluster(&caller);
    topics::create(&cluster, &name, &wanted).await?;
    let partitions = topics::wait_for_leaders(&cluster, &name).await?;
    Ok(UncachedJson(
        json!({ "topic": name, "partitions": partitions }),
    ))
}

async fn delete_topic(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Topics)?;
    topics::delete(&console.cluster(&caller), &topic).await?;
    Ok(UncachedJson(json!({ "topic": topic })))
}

/// New value of each config; null resets it.
type Configs = BTreeMap<String, Option<String>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicChange {
    /// The new partition count.
    partitions: Option<i32>,
    #[serde(default)]
    configs: Configs,
}

async fn alter_topic(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    Body(change): Body<TopicChange>,
) -> ApiResult<Value> {
    let cluster = console.cluster(&caller);
    let owner = || Owner::Topic(&topic);
    let (set, reset) = split(change.configs);
    let has_configs = !set.is_empty() || !reset.is_empty();
    if has_configs {
        console.check(ConsoleChange::Configs)?;
    }
    if let Some(partitions) = change.partitions {
        console.check(ConsoleChange::Topics)?;
        // Validate the configs first, so that the change is not applied partially.
        if has_configs {
            configs::check_alter(&cluster, owner(), &set, &reset).await?;
        }
        topics::add_partitions(&cluster, &topic, partitions).await?;
    }
    if has_configs {
        configs::alter(&cluster, owner(), &set, &reset).await?;
    }
    Ok(UncachedJson(json!({ "topic": topic })))
}

/// Splits the configs into those to set and those to reset.
fn split(wanted: Configs) -> (Vec<(String, String)>, Vec<String>) {
    let (mut set, mut reset) = (Vec::new(), Vec::new());
    for (name, value) in wanted {
        match value {
            Some(value) => set.push((name, value)),
            None => reset.push(name),
        }
    }
    (set, reset)
}

async fn alter(
    console: &Console,
    caller: &Caller,
    owner: Owner<'_>,
    wanted: Configs,
) -> Result<(), ApiError> {
    console.check(ConsoleChange::Configs)?;
    let (set, reset) = split(wanted);
    Ok(configs::alter(&console.cluster(caller), owner, &set, &reset).await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BrokerChange {
    configs: Configs,
}

async fn alter_broker(
    Session(console, caller): Session,
    PathParams(broker): PathParams<u32>,
    Body(change): Body<BrokerChange>,
) -> ApiResult<Value> {
    console.check_broker(broker)?;
    alter(&console, &caller, Owner::Broker(broker), change.configs).await?;
    Ok(UncachedJson(json!({ "broker": broker })))
}

async fn alter_brokers(
    Session(console, caller): Session,
    Body(change): Body<BrokerChange>,
) -> ApiResult<Value> {
    alter(&console, &caller, Owner::Brokers, change.configs).await?;
    Ok(UncachedJson(json!({ "broker": null })))
}

async fn write_record(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    QueryParams(subjects): QueryParams<Subjects>,
    Body(mut record): Body<JsonFields>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Produce)?;
    encoding::encode(&console, &caller, subjects, &mut record).await?;
    // The record and its request overhead must fit in one inter-broker envelope.
    if record.bytes() > ENVELOPE_BYTES_MAX - ENVELOPE_BYTES_MAX / 8 {
        return Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the record is too large: the console produces records of up to 896 KiB",
        ));
    }
    let written = records::write(&console.cluster(&caller), &topic, record).await?;
    let (partition, offset) = written;
    Ok(UncachedJson(
        json!({ "topic": topic, "partition": partition, "offset": offset }),
    ))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    /// `TOPIC` or `TOPIC:0,2`; by default, all topics with committed offsets.
    topic: Option<String>,
    /// The position, in the syntax of `drave consume --from`.
    to: Option<String>,
    /// Replaces `to` and `topic`, to commit the result of a dry run although the logs have grown.
    #[serde(default)]
    offsets: Offsets,
    #[serde(default)]
    dry_run: bool,
}

async fn reset_offsets(
    Session(console, caller): Session,
    PathParams(name): PathParams<String>,
    Body(wanted): Body<Reset>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Offsets)?;
    let is_exact = !wanted.offsets.is_empty() && !wanted.offsets.values().any(BTreeMap::is_empty);
    let to = match wanted.to {
        Some(to) if wanted.offsets.is_empty() => {
            To::Start(to.parse::<StartPosition>().map_err(ApiError::bad)?)
        }
        None if is_exact && wanted.topic.is_none() => To::Offsets(wanted.offsets),
        _ => {
            let reason = "specify either `to` with an optional `topic`, or only `offsets`";
            return Err(ApiError::bad(reason));
        }
    };
    let cluster = console.cluster(&caller);
    let group = GroupOffsets::find(&cluster, &name).await?;
    group.check_idle().map_err(ApiError::conflict)?;
    let selected = wanted.topic.as_deref().map(str::parse::<Selection>);
    let selected = selected.transpose().map_err(ApiError::bad)?;
    if !is_exact && selected.is_none() && group.before.is_empty() {
        return Err(ApiError::not_found(format!(
            "group {name} does not exist or has no committed offsets: specify a topic"
        )));
    }
    let plan = group.plan(&cluster, selected.as_slice(), &to).await?;
    if !wanted.dry_run {
        group.set(&cluster, &plan).await?;
    }
    let lines = group.lines(&plan);
    Ok(UncachedJson(
        json!({ "group": name, "offsets": lines, "warnings": plan.warnings }),
    ))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupChange {
    paused: bool,
}

async fn alter_group(
    Session(console, caller): Session,
    PathParams(name): PathParams<String>,
    Body(change): Body<GroupChange>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Configs)?;
    let cluster = console.cluster(&caller);
    if change.paused {
        group_pause::status(&cluster, &name)
            .await
            .map_err(ApiError::conflict)?;
    }
    group_pause::set_paused(&cluster, &name, change.paused).await?;
    Ok(UncachedJson(
        json!({ "group": name, "paused": change.paused }),
    ))
}

/// Brokers of each partition, the preferred leader first.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Moves {
    partitions: BTreeMap<i32, Vec<i32>>,
}

async fn begin_moves(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
    Body(moves): Body<Moves>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Reassignments)?;
    let placements = moves.partitions.into_iter();
    let placements = placements.map(|(partition, replicas)| (partition, Some(replicas)));
    let topics = BTreeMap::from([(&*topic, placements.collect_tree())]);
    reassignments::begin(&console.cluster(&caller), &topics).await?;
    Ok(UncachedJson(json!({ "topic": topic })))
}

async fn cancel_moves(
    Session(console, caller): Session,
    PathParams(topic): PathParams<String>,
) -> ApiResult<Value> {
    console.check(ConsoleChange::Reassignments)?;
    let cluster = console.cluster(&caller);
    let moving = reassignment_progress::of_topic(&cluster, &topic).await?;
    let placements: Placements = moving.iter().map(|it| (it.partition, None)).collect_tree();
    let cancelled = placements.len();
    if cancelled > 0 {
        reassignments::begin(&cluster, &BTreeMap::from([(&*topic, placements)])).await?;
    }
    Ok(UncachedJson(
        json!({ "topic": topic, "partitions": cancelled }),
    ))
}
