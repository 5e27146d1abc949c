//! API endpoints for the cluster, its brokers and reassignments.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_admin::inspect::configs::{self, Owner, Source};
use drave_admin::inspect::health::health_of;
use drave_admin::inspect::overview::{load_free_disk_space, visible_overview};
use drave_admin::inspect::{next_steps, reassignment_progress};
use drave_auth::authorizer::Resource;
use drave_base::version;
use drave_http::http_server::Caller;
use drave_metadata::state::acls::Operation;
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::error::{ApiError, PathParams};
use crate::response_cache::CachedQuery;
use crate::{Console, history};

/// Maximum number of topics whose reassignments are listed.
const MOVING_TOPICS_MAX: usize = 20;

pub(super) async fn state(Session(console, caller): Session) -> ApiResult<Value> {
    let load = load_state(&console, &caller);
    let shared = console.shared(&caller, CachedQuery::Cluster, load);
    let mut response = Value::clone(&*shared.await?);
    response["user"] = json!(caller.is_known.then_some(&*caller.principal));
    // The overview requests the mirrors only if there are any, and if no denial would be logged.
    let may_describe =
        (console.permissions(&caller)).allows(Operation::Describe, Resource::Cluster);
    let mirrors = console.broker.metadata.image().mirrors.by_name.len();
    response["mirrors"] = json!(may_describe.then_some(mirrors));
    Ok(UncachedJson(response))
}

async fn load_state(console: &Console, caller: &Caller) -> Result<Value, ApiError> {
    let cluster = console.cluster(caller);
    let mut overview = visible_overview(&cluster).await?;
    load_free_disk_space(&cluster, &mut overview.brokers).await;
    let (health, mut reasons) = health_of(&overview);
    if overview.hidden.is_some() {
        reasons.push("this status covers only what you are authorized to describe".to_owned());
    }
    reasons.extend(overview.warnings.clone());
    Ok(json!({
        "this_broker": console.broker.config.node_id,
        "version": version::text(),
        "allows": console.broker.config.console_allow.names(),
        "health": health,
        "reasons": reasons,
        "next_steps": next_steps::of(&overview),
        "cluster": overview,
    }))
}

pub(super) async fn history(Session(console, caller): Session) -> ApiResult<Arc<Value>> {
    if !(caller.permissions).allows(Operation::Describe, Resource::Cluster) {
        return Err(ApiError::lacks_acl("describe on the cluster"));
    }
    let load = async {
        let (image, raft) = (console.broker.metadata.image(), &console.broker.raft);
        let brokers = image.advertised_brokers().map(|it| it.replica.broker);
        let calls = brokers.map(async |id| (id, history::of_broker(raft, id).await));
        let samples: BTreeMap<u32, _> = join_all(calls).await.into_iter().collect_tree();
        Ok(json!({ "interval_seconds": history::INTERVAL.as_secs(), "brokers": samples }))
    };
    let shared = console.shared(&caller, CachedQuery::History, load);
    shared.await.map(UncachedJson)
}

/// Lists the reassignments in progress.
pub(super) async fn moves(Session(console, caller): Session) -> ApiResult<Arc<Value>> {
    let load = async {
        let cluster = console.cluster(&caller);
        let (topics, moving) = reassignment_progress::of_first(&cluster, MOVING_TOPICS_MAX).await?;
        Ok(json!({ "topics": topics, "moving": moving }))
    };
    let shared = console.shared(&caller, CachedQuery::Moves, load);
    shared.await.map(UncachedJson)
}

pub(super) async fn broker(
    Session(console, caller): Session,
    PathParams(broker): PathParams<u32>,
) -> ApiResult<Value> {
    console.check_broker(broker)?;
    let all = configs::all(&console.cluster(&caller), Owner::Broker(broker)).await?;
    let (defaults, set): (Vec<_>, Vec<_>) =
        (all.into_iter()).partition(|config| config.source == Source::Default);
    Ok(UncachedJson(
        json!({ "broker": broker, "configs": set, "defaults": defaults }),
    ))
}
