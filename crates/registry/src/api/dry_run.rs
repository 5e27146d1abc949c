//! Dry runs of the requests of an import.
//!
//! A request whose path has the prefix `/drave/dry-run` is authorized, decoded and planned as in
//! IMPORT mode, so it gets every refusal of the real request. Its records are not appended. A
//! prefix is safer than a parameter, which another registry would ignore.

use serde_json::json;

use super::context::Context;
use super::response::Plan;
use crate::caller::Operation;
use crate::error::Result;
use crate::record::Entry;

pub(super) const PREFIX: &[&str] = &["drave", "dry-run"];

/// Reports the memory that `entries` need, so that the client can add up a whole import.
/// `schema_bytes` is the part that all versions with the schema `id` share.
pub(super) fn report(cx: Context<'_>, id: Option<u32>, entries: Vec<Entry>) -> Result<Plan> {
    cx.access.require(Operation::Describe, None)?;
    let (mut state, mut schema_bytes, mut other_bytes) = (cx.state.clone(), 0, 0);
    for entry in entries {
        let total = match entry {
            Entry::Schema(_) => &mut schema_bytes,
            _ => &mut other_bytes,
        };
        let before = state.stored_bytes;
        state.apply(entry);
        *total += state.stored_bytes.saturating_sub(before);
    }
    let budgets = cx.parser.budgets;
    Plan::json(&json!({
        "id": id,
        "schema_bytes": schema_bytes,
        "other_bytes": other_bytes,
        "free_bytes": budgets.stored_bytes.saturating_sub(cx.state.stored_bytes),
        "parsing_bytes_max": budgets.large_job_bytes(),
    }))
}
