//! The API endpoint for tiered storage and backup.

use std::collections::BTreeMap;

use drave_admin::inspect::remote;
use drave_api::remote::TopicStatus;
use drave_api::restore::Step;
use drave_auth::authorizer::Resource;
use drave_http::http_server::Caller;
use drave_metadata::state::acls::Operation;
use drave_primitives::CollectTree;
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::Console;
use crate::error::QueryParams;
use crate::paging::Page;
use crate::response_cache::CachedQuery;

/// Returns the status, with one page of topics.
pub(super) async fn status(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let status = remote::status(&console.cluster(&caller), None, false).await?;
        Ok(json!({
            "url": status.url,
            "backup": status.backup,
            "problems": remote::faults(&status),
            "topics": Vec::from_iter(status.topics.iter().map(topic_row)),
        }))
    };
    let shared = console.shared(&caller, CachedQuery::Remote, load);
    let mut body = page.of(&*shared.await?, "topics", "name");
    body["restore"] = json!(last_restore(&console, &caller));
    Ok(UncachedJson(body))
}

/// Returns the last restore with its account, if the caller may run restores.
fn last_restore(console: &Console, caller: &Caller) -> Option<Value> {
    let (permissions, image) = (console.permissions(caller), console.broker.metadata.image());
    let (restore, account) = (
        image.remote.restore.as_ref()?,
        image.remote.account.as_deref()?,
    );
    let may = |operation| permissions.allows(operation, Resource::Cluster);
    (may(Operation::Alter) && may(Operation::AlterConfigs) && restore.step != Step::Cancelled)
        .then(|| json!({ "url": restore.source.url, "step": restore.step, "account": account }))
}

fn topic_row(topic: &TopicStatus) -> Value {
    let mut row = json!(topic.sizes);
    row["name"] = json!(topic.name);
    row["mode"] = json!(topic.mode);
    row
}

/// Returns the status of one topic with its partitions, or of all topics. The result is empty if
/// remote storage is not used or the caller is not authorized.
pub(super) async fn tiers(
    console: &Console,
    caller: &Caller,
    topic: Option<&str>,
) -> BTreeMap<String, TopicStatus> {
    let is_allowed = console
        .permissions(caller)
        .allows(Operation::Describe, Resource::Cluster);
    if !is_allowed || !console.broker.remote.is_used() {
        return BTreeMap::new();
    }
    let status = remote::status(&console.cluster(caller), topic, topic.is_some()).await;
    let topics = status.unwrap_or_default().topics.into_iter();
    topics.map(|it| (it.name.clone(), it)).collect_tree()
}
