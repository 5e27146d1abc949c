//! Copies between registries in memory. Intercepted requests imitate faults and other products.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use drave_registry::{Internal, Registry};
use drave_schema::{SchemaId, SchemaType};
use http::Method;
use serde_json::{Value, json};

use super::dry_run::PREFIX;
use super::{Mode, copy, copy_until, missing};
use crate::testing::{client, intercepted, reference, registry, response};
use crate::{COMPATIBILITY_LEVEL, Client, Config, Definition, Deleted, Deletion, Version};

/// Formatted as no registry would, to show that the text is kept.
const ITEM: &str = "{ \"name\": \"Item\",\r\n  \"type\": \"record\", \"fields\": [] }";
const CART: &str = r#"{"type":"record","name":"Cart","fields":[{"name":"item","type":"Item"}]}"#;

pub(super) fn avro(text: &str) -> Definition {
    Definition {
        schema: text.to_owned(),
        ..Definition::default()
    }
}

fn level(name: &str) -> Config {
    Config::from_iter([(COMPATIBILITY_LEVEL.to_owned(), json!(name))])
}

/// Adds a version with a chosen id.
pub(super) async fn put(
    to: &Arc<Registry>,
    subject: &str,
    version: i32,
    id: u32,
    definition: Definition,
) {
    let version = Version {
        subject: subject.to_owned(),
        version,
        id,
        guid: None,
        deleted: None,
        definition,
    };
    let mirror = intercepted(to, Internal::Mirror, |_| None);
    assert_eq!(mirror.import(&version).await.unwrap(), id);
}

/// A registry with 5 subjects and 7 versions, of which 3 are soft-deleted.
pub(super) async fn filled() -> Arc<Registry> {
    let source = registry();
    let cart = |subject: &str| Definition {
        references: vec![reference("Item", subject)],
        ..avro(CART)
    };
    // The referenced subjects come last by name and by id.
    put(&source, "z/item", 1, 90, avro(ITEM)).await;
    put(&source, "cart", 1, 10, cart("z/item")).await;
    put(&source, "old-item", 1, 90, avro(ITEM)).await;
    put(&source, "old-cart", 1, 11, cart("old-item")).await;
    put(&source, "orders", 2, 20, avro("\"int\"")).await;
    let client = client(&source);
    for subject in ["old-cart", "old-item", "orders"] {
        client.delete(subject, None, Deletion::Soft).await.unwrap();
    }
    put(&source, "orders", 3, 20, avro("\"int\"")).await;
    let contract = Definition {
        schema_type: SchemaType::Json,
        metadata: Some(json!({ "properties": { "owner": "billing" } })),
        rule_set: Some(json!({ "domainRules": [
            { "name": "positive", "kind": "CONDITION", "mode": "WRITE", "type": "CEL" }
        ] })),
        ..avro(r#"{"type":"object"}"#)
    };
    put(&source, "orders", 7, 21, contract).await;
    client.set_config(None, &level("FULL")).await.unwrap();
    let none = level("NONE");
    client.set_config(Some("orders"), &none).await.unwrap();
    source
}

/// Everything in a registry, read without the copy's own listing.
pub(super) async fn dump(registry: &Arc<Registry>) -> Vec<Value> {
    let client = client(registry);
    let mut dump = vec![json!(client.config(None).await.unwrap())];
    dump.push(json!(client.subjects("", Deleted::Hidden).await.unwrap()));
    for subject in client.subjects("", Deleted::Shown).await.unwrap() {
        let live = client.versions(&subject, Deleted::Hidden).await.ok();
        let config = client.config(Some(subject.as_str())).await.unwrap();
        dump.push(json!([live, config]));
        for number in client.versions(&subject, Deleted::Shown).await.unwrap() {
            let version = client.version(&subject, Some(number), Deleted::Shown);
            dump.push(json!(version.await.unwrap()));
        }
    }
    dump
}

/// Returns a client whose writes fail after the first `from` writes, and a counter of its writes.
fn failing(target: &Arc<Registry>, caller: Internal, from: usize) -> (Client, Arc<AtomicUsize>) {
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = writes.clone();
    let client = intercepted(target, caller, move |request| {
        let is_dry_run = request.uri().path().starts_with(PREFIX);
        let fails = !is_dry_run
            && request.method() != Method::GET
            && counted.fetch_add(1, Ordering::Relaxed) >= from;
        fails.then(|| response(503, json!({})))
    });
    (client, writes)
}

async fn mode_of(registry: &Arc<Registry>, subject: Option<&str>) -> String {
    let mode = client(registry).mode(subject).await.unwrap();
    mode.unwrap_or_default()
}

#[tokio::test]
async fn an_import_reproduces_the_source_and_a_second_one_writes_nothing() {
    let (source, target) = (filled().await, registry());
    let from = client(&source);
    let (to, writes) = failing(&target, Internal::Client, usize::MAX);
    let planned = copy(&from, &to, Mode::DryRun).await.unwrap();
    assert_eq!(writes.load(Ordering::Relaxed), 0);

    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert_eq!(report, planned);
    let expected = json!({
        "subjects": 5, "versions": 7, "copied": 7, "deleted": 3, "configs": 2, "warnings": [],
    });
    assert_eq!(json!(report), expected);
    assert_eq!(dump(&target).await, dump(&source).await);
    let item = to.version("z/item", None, Deleted::Hidden).await.unwrap();
    assert_eq!(item.definition.schema, ITEM);

    writes.store(0, Ordering::Relaxed);
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert_eq!((report.versions, report.copied), (7, 0));
    assert_eq!(writes.load(Ordering::Relaxed), 0);
    assert!(to.register("new", &avro("\"long\"")).await.unwrap() > 90);
}

#[tokio::test]
async fn an_import_resumes_after_any_write_and_restores_the_modes() {
    let source = filled().await;
    let from = client(&source);
    for writes in 0.. {
        let target = registry();
        let direct = client(&target);
        direct.set_mode(Some("cart"), "READONLY").await.unwrap();
        let (to, _) = failing(&target, Internal::Client, writes);
        let is_complete = copy(&from, &to, Mode::Import).await.is_ok();
        let report = copy(&from, &direct, Mode::Import).await.unwrap();
        assert!(report.warnings.is_empty(), "{writes}: {report:?}");
        assert_eq!(dump(&target).await, dump(&source).await, "{writes}");
        assert_eq!(mode_of(&target, None).await, "READWRITE", "{writes}");
        assert_eq!(mode_of(&target, Some("cart")).await, "READONLY", "{writes}");
        if is_complete {
            assert_eq!(mode_of(&target, Some("__drave_import")).await, "");
            break;
        }
        assert!(writes < 100);
    }
}

#[tokio::test]
async fn a_cancelled_import_restores_the_mode() {
    let (source, target) = (filled().await, registry());
    let (from, to) = (client(&source), client(&target));
    let signal = tokio::sync::Notify::new();
    let progress = |done: usize, _: usize| {
        if done == 2 {
            signal.notify_one();
        }
    };
    let cancelled = Box::pin(signal.notified());
    let outcome = copy_until(&from, &to, Mode::Import, &progress, cancelled).await;
    assert!(outcome.unwrap_err().to_string().contains("interrupted"));
    assert_eq!(mode_of(&target, None).await, "READWRITE");
}

#[tokio::test]
async fn a_conflicting_id_or_version_fails_before_any_write() {
    let source = client(&filled().await);
    for (subject, version, id, reason) in [
        ("other", 1, 20, "id 20 is version 2 of orders in the source"),
        ("orders", 7, 5, "has id 21 in the source and id 5 in"),
    ] {
        let target = registry();
        put(&target, subject, version, id, avro("\"string\"")).await;
        for (mode, caller) in [
            (Mode::Import, Internal::Client),
            (Mode::Mirror, Internal::Mirror),
        ] {
            let (to, writes) = failing(&target, caller, usize::MAX);
            let error = copy(&source, &to, mode).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(error.contains("does not reuse an id"), "{error}");
            assert_eq!(writes.load(Ordering::Relaxed), 0);
        }
    }
}

async fn purge(registry: &Arc<Registry>, subject: &str) {
    let client = client(registry);
    for deletion in [Deletion::Soft, Deletion::Permanent] {
        client.delete(subject, None, deletion).await.unwrap();
    }
}

/// Asserts that a dry run and an import fail without changing the target.
async fn assert_conflict(source: &Arc<Registry>, target: &Arc<Registry>, reason: &str) {
    let from = client(source);
    let to = intercepted(target, Internal::Client, |request| {
        assert!(request.method() == Method::GET || request.uri().path().starts_with("/drave/"));
        None
    });
    for mode in [Mode::DryRun, Mode::Import] {
        let error = copy(&from, &to, mode).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_purged_or_replaced_target_id_conflicts_unless_it_had_the_same_schema() {
    let source = filled().await;
    let [purged, replaced, same] = [(); 3].map(|()| registry());
    for target in [&purged, &replaced] {
        put(target, "trial", 1, 20, avro("\"string\"")).await;
    }
    purge(&purged, "trial").await;
    put(&replaced, "trial", 1, 500, avro("\"long\"")).await;
    for target in [&purged, &replaced] {
        assert_conflict(&source, target, "id 20 is version 2 of orders").await;
    }

    put(&same, "trial", 1, 20, avro("\"int\"")).await;
    purge(&same, "trial").await;
    let (from, to) = (client(&source), client(&same));
    copy(&from, &to, Mode::Import).await.unwrap();
    assert_eq!(dump(&same).await, dump(&source).await);
}

#[tokio::test]
async fn a_deleted_version_that_the_target_refers_to_conflicts() {
    let (source, target) = (registry(), registry());
    put(&source, "item", 1, 3, avro("\"int\"")).await;
    let cart = Definition {
        references: vec![reference("Item", "item")],
        ..avro(CART)
    };
    put(&target, "item", 1, 1, avro(ITEM)).await;
    put(&target, "cart", 1, 2, cart).await;
    let to = client(&target);
    to.delete("cart", None, Deletion::Soft).await.unwrap();
    purge(&target, "item").await;
    let reason = "version 1 of cart still refers to it. Permanently delete the referring";
    assert_conflict(&source, &target, reason).await;
}

#[tokio::test]
async fn a_reformatted_schema_conflicts_only_if_its_id_must_be_registered() {
    let (source, target) = (registry(), registry());
    put(&source, "item", 1, 1, avro(ITEM)).await;
    let compact = r#"{"type":"record","name":"Item","fields":[]}"#;
    put(&target, "item", 1, 1, avro(compact)).await;
    let (from, to) = (client(&source), client(&target));
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert_eq!((report.versions, report.copied), (1, 0));
    assert!(report.warnings.concat().contains("reformatted"));
    assert!(missing(&from, &to).await.unwrap().is_empty());

    // The target would refuse to register the source's text with this id.
    put(&source, "other", 1, 1, avro(ITEM)).await;
    assert_conflict(&source, &target, "id 1 is version 1 of other").await;
}

#[tokio::test]
async fn a_copy_fails_if_the_target_acknowledges_a_version_without_storing_it() {
    let source = registry();
    put(&source, "item", 1, 1, avro(ITEM)).await;
    let to = intercepted(&registry(), Internal::Client, |request| {
        (request.method() == Method::POST && !request.uri().path().starts_with(PREFIX))
            .then(|| response(200, json!({ "id": 1 })))
    });
    let error = copy(&client(&source), &to, Mode::Import).await.unwrap_err();
    assert!(error.to_string().contains("does not have it"), "{error}");
}

#[tokio::test]
async fn a_source_without_the_schemas_resource_is_read_by_subject() {
    let (source, target) = (filled().await, registry());
    let from = intercepted(&source, Internal::Client, |request| {
        let is_missing = ["/schemas", "/contexts"].contains(&request.uri().path());
        is_missing.then(|| response(404, json!({ "detail": "Not Found" })))
    });
    copy(&from, &client(&target), Mode::Import).await.unwrap();
    assert_eq!(dump(&target).await, dump(&source).await);
}

#[tokio::test]
async fn soft_deleted_versions_are_copied_although_the_list_of_schemas_omits_them() {
    let source = filled().await;
    let mut live: Vec<Version> = client(&source).get("/schemas").await.unwrap();
    for version in &mut live {
        version.deleted = None;
    }
    // The lists of Karapace and of Apicurio.
    for list in [json!(live), json!([{ "schema": "\"int\"" }])] {
        let from = intercepted(&source, Internal::Client, move |request| {
            (request.uri().path() == "/schemas").then(|| response(200, list.clone()))
        });
        let target = registry();
        copy(&from, &client(&target), Mode::Import).await.unwrap();
        assert_eq!(dump(&target).await, dump(&source).await);
    }
}

#[tokio::test]
async fn a_listed_version_that_the_source_does_not_return_is_reported() {
    let from = intercepted(&filled().await, Internal::Client, |request| {
        let is_missing =
            ["/schemas", "/subjects/orders/versions/2"].contains(&request.uri().path());
        is_missing.then(|| response(404, json!({ "error_code": 40402 })))
    });
    let to = client(&registry());
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    let warnings = report.warnings.concat();
    assert!(warnings.contains("version 2 of orders"), "{warnings}");
}

#[tokio::test]
async fn an_import_reports_contexts_and_a_mirror_refuses_them() {
    let from = intercepted(&filled().await, Internal::Client, |request| {
        let uri = request.uri().to_string();
        if uri == "/contexts" {
            return Some(response(200, json!([".", ".staging"])));
        }
        let subjects = json!([":.staging:orders"]);
        uri.contains("staging").then(|| response(200, subjects))
    });
    let to = client(&registry());
    let error = copy(&from, &to, Mode::Mirror).await.unwrap_err();
    assert!(error.to_string().contains(".staging"), "{error}");
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert!(report.warnings.concat().contains(".staging"), "{report:?}");
    assert!(report.is_incomplete);
}

#[tokio::test]
async fn a_denied_id_makes_an_import_incomplete_unless_unknown_ids_are_denied_too() {
    let source = registry();
    put(&source, "orders", 1, 20, avro("\"int\"")).await;
    for (denied, is_incomplete) in [(21..22, true), (21..u32::MAX, false), (0..0, false)] {
        let from = intercepted(&source, Internal::Client, move |request| {
            let path = request.uri().path();
            if path.starts_with("/drave/") {
                return Some(response(404, json!({})));
            }
            let id: u32 = path.strip_prefix("/schemas/ids/")?.parse().ok()?;
            denied.contains(&id).then(|| response(403, json!({})))
        });
        let report = copy(&from, &client(&registry()), Mode::Import)
            .await
            .unwrap();
        assert_eq!((report.copied, report.is_incomplete), (1, is_incomplete));
    }
}

#[tokio::test]
async fn a_mirror_follows_versions_deletions_and_configs_without_switching_modes() {
    let (source, target) = (filled().await, registry());
    client(&target).set_mode(None, "READONLY").await.unwrap();
    let from = client(&source);
    let to = intercepted(&target, Internal::Mirror, |request| {
        assert!(!request.uri().path().starts_with("/mode"));
        None
    });
    copy(&from, &to, Mode::Mirror).await.unwrap();

    from.register("orders", &avro("\"long\"")).await.unwrap();
    from.delete("cart", None, Deletion::Soft).await.unwrap();
    from.delete_config(Some("orders")).await.unwrap();
    let report = copy(&from, &to, Mode::Mirror).await.unwrap();
    assert_eq!((report.copied, report.deleted, report.configs), (1, 1, 1));
    assert_eq!(dump(&target).await, dump(&source).await);

    // Without changes, no version is fetched and nothing is written.
    let from = intercepted(&source, Internal::Client, |request| {
        assert!(!request.uri().path().contains("/versions/"));
        None
    });
    let (to, _) = failing(&target, Internal::Mirror, 0);
    copy(&from, &to, Mode::Mirror).await.unwrap();
}

#[tokio::test]
async fn a_mirror_follows_a_recreated_subject_and_keeps_its_former_ids() {
    let (source, target) = (filled().await, registry());
    let from = client(&source);
    let to = intercepted(&target, Internal::Mirror, |_| None);
    copy(&from, &to, Mode::Mirror).await.unwrap();
    for deletion in [Deletion::Soft, Deletion::Permanent] {
        from.delete("orders", None, deletion).await.unwrap();
    }
    put(&source, "orders", 3, 100, avro("\"long\"")).await;
    copy(&from, &to, Mode::Mirror).await.unwrap();
    let latest = to.version("orders", None, Deleted::Hidden).await.unwrap();
    assert_eq!((latest.version, latest.id), (3, 100));
    for id in [20, 21] {
        to.schema(SchemaId::Id(id)).await.unwrap();
    }
}

#[tokio::test]
async fn a_config_with_explicit_defaults_is_not_written_again() {
    let from = intercepted(&registry(), Internal::Client, |request| {
        let metadata = json!({ "tags": {}, "properties": { "a": "b" }, "sensitive": null });
        let config = json!({ "compatibilityLevel": "FULL", "defaultMetadata": metadata });
        (request.uri().path() == "/config").then(|| response(200, config))
    });
    let (to, writes) = failing(&registry(), Internal::Mirror, usize::MAX);
    for configs in [1, 0] {
        let report = copy(&from, &to, Mode::Mirror).await.unwrap();
        assert_eq!((report.configs, report.warnings.len()), (configs, 0));
    }
    assert_eq!(writes.load(Ordering::Relaxed), 1);
}

fn alias(of: &str) -> Config {
    Config::from_iter([("alias".to_owned(), json!(of))])
}

#[tokio::test]
async fn an_import_deletes_nothing_through_an_alias_of_the_target() {
    let (source, target) = (registry(), registry());
    let (from, to) = (client(&source), client(&target));
    put(&source, "old", 1, 1, avro("\"int\"")).await;
    from.delete("old", None, Deletion::Soft).await.unwrap();
    put(&target, "new", 1, 2, avro("\"long\"")).await;
    to.set_config(Some("old"), &alias("new")).await.unwrap();
    for mode in [Mode::DryRun, Mode::Import] {
        let error = copy(&from, &to, mode).await.unwrap_err();
        assert!(format!("{error:#}").contains("is an alias"), "{error:#}");
    }
    assert_eq!(to.versions("new", Deleted::Hidden).await.unwrap(), [1]);
}

/// A client for a registry that has only Confluent's resources.
fn foreign(registry: &Arc<Registry>) -> Client {
    intercepted(registry, Internal::Client, |request| {
        let is_missing = request.uri().path().starts_with("/drave/");
        is_missing.then(|| response(404, json!("Not Found")))
    })
}

#[tokio::test]
async fn the_config_of_a_subject_without_versions_is_copied_or_causes_a_warning() {
    let source = registry();
    let from = client(&source);
    put(&source, "new", 1, 1, avro("\"int\"")).await;
    from.set_config(Some("old"), &alias("new")).await.unwrap();
    let mirror = intercepted(&registry(), Internal::Mirror, |_| None);
    for (mode, to) in [
        (Mode::Import, client(&registry())),
        (Mode::Import, foreign(&registry())),
        (Mode::Mirror, mirror),
    ] {
        for configs in [1, 0] {
            let report = copy(&from, &to, mode).await.unwrap();
            assert_eq!((report.configs, report.warnings.len()), (configs, 0));
        }
        assert_eq!(to.config(Some("old")).await.unwrap(), Some(alias("new")));
    }
    let (from, to) = (foreign(&source), client(&registry()));
    let report = copy(&from, &to, Mode::Import).await.unwrap();
    assert!(report.warnings.concat().contains("aliases"), "{report:?}");
}

#[tokio::test]
async fn the_versions_of_a_subject_that_became_an_alias_are_copied() {
    let source = registry();
    let from = client(&source);
    put(&source, "old", 1, 1, avro("\"int\"")).await;
    put(&source, "new", 1, 2, avro("\"long\"")).await;
    from.set_config(Some("old"), &alias("new")).await.unwrap();
    for (mode, caller) in [
        (Mode::Import, Internal::Client),
        (Mode::Mirror, Internal::Mirror),
    ] {
        let to = intercepted(&registry(), caller, |_| None);
        for copied in [2, 0] {
            assert_eq!(copy(&from, &to, mode).await.unwrap().copied, copied);
        }
        assert_eq!(to.schema(SchemaId::Id(1)).await.unwrap().schema, "\"int\"");
    }
}

#[tokio::test]
async fn the_global_mode_is_restored_after_a_failure_for_a_subject() {
    let (source, target) = (filled().await, registry());
    let direct = client(&target);
    direct.set_mode(Some("cart"), "READONLY").await.unwrap();
    let to = intercepted(&target, Internal::Client, |request| {
        let restores = String::from_utf8_lossy(request.body()).contains("READONLY");
        (restores && request.uri().path() == "/mode/cart").then(|| response(500, json!({})))
    });
    let error = copy(&client(&source), &to, Mode::Import).await.unwrap_err();
    assert!(error.to_string().contains("IMPORT mode"), "{error}");
    assert_eq!(mode_of(&target, None).await, "READWRITE");
}

#[tokio::test]
async fn an_alias_conflicts_with_live_versions_that_only_the_target_has() {
    let (source, target) = (registry(), registry());
    for registry in [&source, &target] {
        put(registry, "new", 1, 1, avro("\"int\"")).await;
    }
    put(&target, "old", 1, 2, avro("\"long\"")).await;
    let from = client(&source);
    let to = intercepted(&target, Internal::Mirror, |_| None);
    // A config alone does not show that the source has deleted the subject's versions.
    from.set_config(Some("old"), &level("NONE")).await.unwrap();
    assert_eq!(copy(&from, &to, Mode::Mirror).await.unwrap().deleted, 0);

    from.set_config(Some("old"), &alias("new")).await.unwrap();
    let reason = "would hide version 1 of old";
    assert_conflict(&source, &target, reason).await;
    let error = copy(&from, &to, Mode::Mirror).await.unwrap_err();
    assert!(error.to_string().contains(reason), "{error}");
    to.delete("old", None, Deletion::Soft).await.unwrap();
    assert_eq!(copy(&from, &to, Mode::Mirror).await.unwrap().configs, 1);
}

#[tokio::test]
async fn a_mirror_warns_only_of_versionless_configs_that_the_source_lacks() {
    let source = registry();
    let from = client(&source);
    let to = intercepted(&registry(), Internal::Mirror, |_| None);
    from.set_config(Some("old"), &alias("new")).await.unwrap();
    for from in [client(&source), foreign(&source)] {
        let report = copy(&from, &to, Mode::Mirror).await.unwrap();
        assert!(report.warnings.is_empty(), "{report:?}");
    }
    from.delete_config(Some("old")).await.unwrap();
    for from in [client(&source), foreign(&source)] {
        let report = copy(&from, &to, Mode::Mirror).await.unwrap();
        let warnings = report.warnings.concat();
        assert!(warnings.ends_with("without versions: old"), "{warnings}");
    }
}

#[tokio::test]
async fn only_transient_errors_from_drave_specific_endpoints_fail_a_copy() {
    let source = registry();
    put(&source, "item", 1, 1, avro(ITEM)).await;
    for status in [200_u16, 302, 400, 401, 408, 429, 503] {
        let [from, to] = [&source, &registry()].map(|registry| {
            intercepted(registry, Internal::Client, move |request| {
                let is_probe = request.uri().path().starts_with("/drave/");
                is_probe.then(|| response(status, json!("a page")))
            })
        });
        let outcome = copy(&from, &to, Mode::Import).await;
        assert_eq!(outcome.is_ok(), status < 408, "{status}: {outcome:?}");
    }
}

#[tokio::test]
async fn subjects_named_dot_or_dot_dot_are_skipped_with_a_warning() {
    for path in ["/subjects", "/drave/configured-subjects"] {
        let [from, to] = [registry(), registry()].map(|registry| {
            intercepted(&registry, Internal::Client, move |request| {
                (request.uri().path() == path).then(|| response(200, json!([".", ".."])))
            })
        });
        let report = copy(&from, &to, Mode::Import).await.unwrap();
        assert!(report.warnings.concat().contains("`.`, `..`"), "{report:?}");
    }
}

#[tokio::test]
async fn a_later_mirror_neither_deletes_nor_replaces_versions_that_the_target_has_registered() {
    let (source, target) = (registry(), registry());
    let (from, to) = (
        client(&source),
        intercepted(&target, Internal::Mirror, |_| None),
    );
    put(&source, "orders", 1, 1, avro("\"int\"")).await;
    copy(&from, &to, Mode::Mirror).await.unwrap();
    put(&target, "orders", 2, 100_002, avro("\"long\"")).await;
    put(&source, "payments", 1, 2, avro("\"string\"")).await;
    assert_eq!(
        missing(&from, &to).await.unwrap(),
        ["version 1 of payments"]
    );

    copy(&from, &to, Mode::Mirror).await.unwrap();
    assert_eq!(
        to.versions("orders", Deleted::Hidden).await.unwrap(),
        [1, 2]
    );
    for deletion in [Deletion::Soft, Deletion::Permanent] {
        to.delete("payments", None, deletion).await.unwrap();
        assert!(missing(&from, &to).await.unwrap().is_empty());
    }

    put(&source, "orders", 2, 3, avro("\"double\"")).await;
    assert_eq!(missing(&from, &to).await.unwrap(), ["version 2 of orders"]);
    let error = copy(&from, &to, Mode::Mirror).await.unwrap_err();
    assert!(format!("{error:#}").contains("id 100002"), "{error:#}");
}

#[tokio::test]
async fn a_config_field_that_the_target_refuses_causes_a_warning_and_the_others_are_copied() {
    let source = intercepted(&registry(), Internal::Client, |request| {
        let config = json!({ COMPATIBILITY_LEVEL: "FULL", "compatibilityPolicy": "LENIENT" });
        (request.uri().path() == "/config").then(|| response(200, config))
    });
    let target = client(&registry());
    let report = copy(&source, &target, Mode::Import).await.unwrap();
    assert!(
        report
            .warnings
            .concat()
            .contains("does not support all fields")
    );
    assert_eq!(target.config(None).await.unwrap(), Some(level("FULL")));
}
