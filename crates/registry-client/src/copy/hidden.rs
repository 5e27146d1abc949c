//! Detects that a registry hides subjects from its user. Listings omit those subjects silently, but
//! a request for one of their ids gets status 403.

use std::collections::BTreeSet;

use drave_primitives::CollectTree;
use drave_schema::SchemaId;
use futures_util::future::try_join_all;

use super::inventory::{CONCURRENT_READS, Inventory, if_drave};
use super::warnings::EXAMPLES_MAX;
use crate::client::Client;
use crate::error::{ApiError, is_outage};

/// No registry has assigned this id.
const UNUSED_ID: u32 = i32::MAX as u32;

/// Returns some of the ids that the user may not read.
pub(super) async fn ids(client: &Client, visible: &Inventory) -> anyhow::Result<Vec<u32>> {
    let known: BTreeSet<u32> = visible.versions.values().map(|it| it.id).collect_tree();
    let mut candidates = match if_drave(client.taken_ids().await)? {
        Some(taken) => taken,
        // A registry that also refuses unknown ids reveals nothing.
        None if is_denied(client, UNUSED_ID).await? => return Ok(Vec::new()),
        None => neighbors(&known),
    };
    candidates.retain(|id| *id > 0 && !known.contains(id));
    let mut hidden = Vec::new();
    for chunk in Vec::from_iter(candidates).chunks(CONCURRENT_READS) {
        let denials = try_join_all(chunk.iter().map(|id| is_denied(client, *id))).await?;
        for (id, is_denied) in chunk.iter().zip(denials) {
            hidden.extend(is_denied.then_some(*id));
        }
        if hidden.len() >= EXAMPLES_MAX {
            break;
        }
    }
    hidden.truncate(EXAMPLES_MAX);
    Ok(hidden)
}

/// Registries assign consecutive ids, so a run of hidden ids starts at 1 or borders on a known id.
fn neighbors(known: &BTreeSet<u32>) -> BTreeSet<u32> {
    let mut ids = BTreeSet::from([1]);
    for id in known {
        ids.extend([id.saturating_sub(1), id.saturating_add(1)]);
    }
    ids
}

async fn is_denied(client: &Client, id: u32) -> anyhow::Result<bool> {
    match client.schema(SchemaId::Id(id)).await {
        Ok(_) => Ok(false),
        Err(error) if is_outage(&error) => Err(error),
        Err(error) => Ok(ApiError::of(&error).is_some_and(|it| it.status.as_u16() == 403)),
    }
}
