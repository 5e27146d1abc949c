//! The API endpoint for open transactions.

use drave_admin::inspect::transactions::{self, OpenTransaction};
use serde_json::{Value, json};

use super::{ApiResult, Session, UncachedJson};
use crate::error::QueryParams;
use crate::paging::Page;
use crate::response_cache::CachedQuery;

pub(super) async fn list(
    Session(console, caller): Session,
    QueryParams(page): QueryParams<Page>,
) -> ApiResult<Value> {
    let load = async {
        let open = transactions::open(&console.cluster(&caller)).await?;
        let now_ms = console.broker.raft.clock().now_ms();
        let rows: Value = open.lines.iter().map(|it| row(it, now_ms)).collect();
        let lacks = open.check_complete().err().map(|lacks| lacks.to_string());
        Ok(json!({ "lacks": lacks, "transactions": rows }))
    };
    let shared = console
        .shared(&caller, CachedQuery::Transactions, load)
        .await?;
    Ok(UncachedJson(page.of(
        &shared,
        "transactions",
        "transactional_id",
    )))
}

fn row(transaction: &OpenTransaction, now_ms: i64) -> Value {
    let age = |started_ms: i64| now_ms.saturating_sub(started_ms).max(0) as f64 / 1_000.0;
    let mut row = json!(transaction);
    row["open_seconds"] = json!(transaction.started_ms.map(age));
    row
}
