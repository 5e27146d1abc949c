//! API endpoints for ACLs and users. The brokers require Describe on the cluster for both.

use drave_admin::inspect::{acls, users};
use drave_config::AuthorizerMode;
use drave_metadata::state::acls::Acl;
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::error::QueryParams;
use crate::paging::Page;
use crate::response_cache::CachedQuery;

pub(super) async fn list_acls(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let authorizer = match console.broker.authorizer.mode() {
            // DescribeAcls fails without an authorizer.
            AuthorizerMode::Off => return Ok(json!({ "authorizer": "off", "acls": [] })),
            AuthorizerMode::Audit => "audit",
            _ => "on",
        };
        let all = acls::list(&console.cluster(&caller), None).await?;
        let rows: Value = all.iter().map(acl_row).collect();
        Ok(json!({ "authorizer": authorizer, "acls": rows }))
    };
    let shared = console.shared(&caller, CachedQuery::Acls, load).await?;
    let searched = ["principal", "resource_name"];
    Ok(UncachedJson(page.searching(&shared, "acls", &searched)))
}

fn acl_row(acl: &Acl) -> Value {
    json!({
        "principal": acl.principal,
        "permission": acl.permission.name(),
        "operation": acl.operation.name(),
        "resource_type": acl.resource_type.name(),
        "pattern_type": acl.pattern.name(),
        "resource_name": acl.name,
        "host": acl.host,
    })
}

pub(super) async fn list_users(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let all = users::list(&console.cluster(&caller)).await?;
        Ok(json!({ "users": all }))
    };
    let shared = console.shared(&caller, CachedQuery::Users, load);
    Ok(UncachedJson(page.of(&*shared.await?, "users", "name")))
}
