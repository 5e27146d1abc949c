//! Registrations, references and restarts after deletions.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::{Node, numbered, record, referring, with};
use crate::memory_log::MemoryLog;

#[tokio::test]
async fn a_version_number_is_not_reused_while_a_schema_refers_to_it() {
    let node = Node::new();
    let parcel = referring("Parcel", "Label", "label");
    node.id("label", record("Label", "")).await;
    node.id("parcel", parcel.clone()).await;
    node.delete("/subjects/parcel").await.ok();
    node.purge("/subjects/label").await;
    let other = record("Label", r#"{"name":"text","type":"string"}"#);
    assert_eq!(
        node.register("label", other.clone()).await.ok()["version"],
        2
    );
    node.register("parcel", parcel).await.fails(42201);

    node.delete("/subjects/parcel?permanent=true").await.ok();
    node.purge("/subjects/label").await;
    assert_eq!(node.register("label", other).await.ok()["version"], 1);
}

#[tokio::test]
async fn registering_a_schema_again_keeps_its_soft_deleted_version() {
    let node = Node::new();
    node.id("label", record("Label", "")).await;
    node.id("parcel", referring("Parcel", "Label", "label"))
        .await;
    node.delete("/subjects/parcel").await.ok();
    node.delete("/subjects/label").await.ok();
    assert_eq!(node.id("label", record("Label", "")).await, 1);
    node.get("/subjects/label/versions/1?deleted=true")
        .await
        .ok();
    node.get("/schemas/ids/2?format=resolved").await.ok();
}

#[tokio::test]
async fn a_subject_is_listed_only_while_it_has_a_live_version() {
    let node = Node::new();
    node.send("PUT /config/empty", json!({"compatibility": "NONE"}))
        .await
        .ok();
    node.id("a", numbered(1)).await;
    node.id("a", numbered(2)).await;
    node.delete("/subjects/a/versions/1").await.ok();
    node.delete("/subjects/a/versions/2").await.ok();
    assert_eq!(node.get("/subjects").await.ok(), json!([]));
    assert_eq!(node.get("/subjects?deleted=true").await.ok(), json!(["a"]));
    assert_eq!(node.id("a", numbered(1)).await, 1);
    assert_eq!(node.get("/subjects/a/versions").await.ok(), json!([3]));
}

#[tokio::test]
async fn deletions_survive_compaction_and_a_restart() {
    let log = MemoryLog::default();
    let node = Node::on(log.clone());
    node.id("soft", numbered(1)).await;
    node.id("hard", numbered(2)).await;
    node.delete("/subjects/soft").await.ok();
    node.purge("/subjects/hard").await;
    log.compact();
    let restarted = Node::on(log);
    assert_eq!(
        restarted.get("/subjects?deleted=true").await.ok(),
        json!(["soft"])
    );
    restarted.get("/schemas/ids/1").await.ok();
    restarted.get("/schemas/ids/2").await.fails(40403);
    assert_eq!(restarted.id("hard", numbered(2)).await, 3);
}

#[tokio::test]
async fn a_hard_deleted_schema_can_be_imported_with_another_id() {
    let node = Node::new();
    node.id("a", numbered(1)).await;
    node.purge("/subjects/a").await;
    node.set_mode("/mode", "IMPORT").await;
    node.id("a", with(numbered(1), json!({"id": 7}))).await;
    node.set_mode("/mode", "READWRITE").await;
    assert_eq!(node.id("b", numbered(1)).await, 7);
}

/// A soft-deleted `parcel` with id 2, which refers to a soft-deleted `label` with id 1.
async fn soft_deleted_pair(log: &MemoryLog) -> Node {
    let node = Node::on(log.clone());
    node.id("label", record("Label", "")).await;
    node.id("parcel", referring("Parcel", "Label", "label"))
        .await;
    node.delete("/subjects/parcel").await.ok();
    node.delete("/subjects/label").await.ok();
    node
}

#[tokio::test]
async fn a_hard_deleted_reference_is_hidden_but_resolves_until_its_referrer_is_hard_deleted() {
    let log = MemoryLog::default();
    let node = soft_deleted_pair(&log).await;
    node.delete("/subjects/label?permanent=true").await.ok();
    node.get("/schemas/ids/2?format=resolved").await.ok();
    let reference = "/subjects/label/versions/1?deleted=true";
    assert_eq!(node.get(reference).await.ok()["id"], 1);
    assert_eq!(
        node.get("/subjects?deleted=true").await.ok(),
        json!(["parcel"])
    );
    assert_eq!(
        node.get("/schemas/ids/1/versions?deleted=true").await.ok(),
        json!([])
    );
    node.get("/subjects/label/versions?deleted=true")
        .await
        .fails(40401);
    node.get("/subjects/label/versions/1").await.fails(40401);
    node.delete("/subjects/label?permanent=true")
        .await
        .fails(40401);

    node.delete("/subjects/parcel?permanent=true").await.ok();
    node.get(reference).await.fails(40401);
    node.get("/schemas/ids/1").await.fails(40403);
}

#[tokio::test]
async fn hard_deletions_in_any_order_keep_exactly_the_schemas_that_remaining_versions_need() {
    for seed in 0..30 {
        let mut random = StdRng::seed_from_u64(seed);
        let log = MemoryLog::default();
        let node = Node::on(log.clone());
        node.set_level("NONE").await;
        // The path of each version, with the ids that it needs.
        let mut versions: Vec<(String, BTreeSet<u64>)> = Vec::new();
        let mut targets = Vec::new();
        for step in 0..8 {
            let parts = (0..step).filter(|_| random.random_bool(0.25));
            let parts: Vec<usize> = parts.collect();
            let references: Vec<_> = parts.iter().map(|at| &targets[*at]).collect();
            // Some versions share a schema.
            let name = format!("R{}", if parts.is_empty() { step % 2 } else { step + 2 });
            let schema = with(record(&name, ""), json!({"references": references}));
            let subject = format!("s{}", random.random_range(0..3));
            let reply = node.register(&subject, schema).await.ok();
            let needed = parts.iter().flat_map(|at| versions[*at].1.clone());
            let needed = needed.chain(reply["id"].as_u64()).collect();
            let number = &reply["version"];
            versions.push((format!("/subjects/{subject}/versions/{number}"), needed));
            targets.push(json!({"name": step.to_string(), "subject": subject, "version": number}));
        }
        let mut remaining: BTreeMap<_, _> = versions.iter().cloned().collect();
        let mut seen = BTreeSet::new();
        versions.retain(|(path, _)| seen.insert(path.clone()));
        for (path, _) in versions.iter().rev() {
            node.delete(path).await.ok();
        }
        while !versions.is_empty() {
            let (path, _) = versions.remove(random.random_range(0..versions.len()));
            node.delete(&format!("{path}?permanent=true")).await.ok();
            remaining.remove(&path);
            log.compact();
            let restarted = Node::on(log.clone());
            for id in 1..=8 {
                let is_needed = remaining.values().any(|ids| ids.contains(&id));
                let reply = restarted
                    .get(&format!("/schemas/ids/{id}?format=resolved"))
                    .await;
                let expected = if is_needed { 200 } else { 404 };
                assert_eq!(
                    reply.status, expected,
                    "seed {seed}, id {id}: {}",
                    reply.body
                );
            }
        }
    }
}
