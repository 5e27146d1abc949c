//! A dry run has the refusals and the warnings of the real run.

use std::sync::Arc;

use drave_registry::memory_log::MemoryLog;
use drave_registry::{Budgets, Internal, Registry};
use drave_schema::limits::SCHEMA_BYTES_MAX;
use http::Method;
use serde_json::{Value, json};

use super::dry_run::PREFIX;
use super::tests::{avro, dump, filled, put};
use super::{Mode, copy};
use crate::testing::{client, intercepted, registry, response};
use crate::{Client, Deleted};

fn start(log: MemoryLog, budgets: Budgets) -> Arc<Registry> {
    let registry = Registry::new(Arc::new(log), budgets);
    tokio::spawn(registry.follow());
    registry
}

/// Both runs must fail in the same way, and leave the target empty.
async fn assert_refused(from: &Client, to: &Client, reason: &str) {
    for mode in [Mode::DryRun, Mode::Import] {
        let error = format!("{:#}", copy(from, to, mode).await.unwrap_err());
        assert!(error.contains(reason), "{mode:?}: {error}");
        assert!(to.taken_ids().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn schemas_that_the_target_cannot_parse_are_imported_with_a_warning() {
    let source = filled().await;
    put(&source, "legacy", 1, 30, avro("\"Money\"")).await;
    let wide = json!({ "type": "int", "values": vec![[0]; 2_000] });
    put(&source, "wide", 1, 31, avro(&wide.to_string())).await;
    let budgets = Budgets {
        parsed_bytes: 1 << 20,
        ..Budgets::default()
    };
    let target = start(MemoryLog::default(), budgets);
    let (from, to) = (client(&source), client(&target));
    let planned = copy(&from, &to, Mode::DryRun).await.unwrap();
    let names = "records: version 1 of legacy, version 1 of wide";
    assert!(planned.warnings[0].ends_with(names), "{planned:?}");
    assert_eq!(target.statistics().applied_offset, 0);
    assert_eq!(copy(&from, &to, Mode::Import).await.unwrap(), planned);
    assert_eq!(dump(&target).await, dump(&source).await);
}

#[tokio::test]
async fn an_unacceptable_version_or_config_is_refused_before_the_first_write() {
    let source = filled().await;
    let cart = client(&source).version("cart", None, Deleted::Hidden).await;
    let last = |field: &str, value: Value| {
        let mut version = json!({ "subject": "orders", "version": 7, "id": 21, "schema": "{}" });
        version[field] = value;
        ("/subjects/orders/versions/7", version)
    };
    let large = "x".repeat(SCHEMA_BYTES_MAX + 1);
    for ((path, body), reason) in [
        (last("schema", json!(large)), "version 7 of orders"),
        (
            last("metadata", json!({ "sensitive": [large] })),
            "size of metadata",
        ),
        (last("guid", json!("x")), "not a UUID"),
        (last("guid", json!(cart.unwrap().guid)), "the same GUID"),
        (
            ("/config/orders", json!({ "compatibilityLevel": "X" })),
            "config: orders",
        ),
    ] {
        let from = intercepted(&source, Internal::Client, move |request| {
            (request.uri().path() == path).then(|| response(200, body.clone()))
        });
        assert_refused(&from, &client(&registry()), reason).await;
    }
}

#[tokio::test]
async fn a_mirrored_target_and_a_missing_permission_are_refused_before_the_first_write() {
    let (from, log) = (client(&filled().await), MemoryLog::default());
    log.set_mirrored(true);
    assert_refused(&from, &client(&start(log, Budgets::default())), "a mirror").await;
    let to = intercepted(&registry(), Internal::Client, |request| {
        (request.method() == Method::DELETE).then(|| response(403, json!({})))
    });
    assert_refused(&from, &to, "cannot soft-delete").await;
}

#[tokio::test]
async fn an_import_that_passes_its_dry_run_fits_the_target() {
    let source = filled().await;
    source.catch_up().await.unwrap();
    let (from, size) = (client(&source), source.statistics().stored_bytes as usize);
    let target = |stored_bytes| {
        let budgets = Budgets {
            stored_bytes,
            ..Budgets::default()
        };
        client(&start(MemoryLog::default(), budgets))
    };
    // The marker of the previous mode is stored too.
    let needed = size + 273;
    assert_refused(
        &from,
        &target(needed - 1),
        "raise schema.registry.max.bytes",
    )
    .await;
    copy(&from, &target(needed), Mode::Import).await.unwrap();
}

#[tokio::test]
async fn a_target_without_dry_runs_gets_a_warning_and_the_import() {
    let from = client(&filled().await);
    let to = intercepted(&registry(), Internal::Client, |request| {
        let is_dry_run = request.uri().path().starts_with(PREFIX);
        is_dry_run.then(|| response(404, json!({ "error_code": 404 })))
    });
    let planned = copy(&from, &to, Mode::DryRun).await.unwrap();
    assert!(planned.warnings[0].contains("may still refuse"));
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert_eq!((report.copied, report.warnings.len()), (7, 0));
}
