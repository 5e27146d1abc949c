//! Configs, metadata, rule sets and compare-and-set versions.

use serde_json::{Value, json};

use super::{Node, numbered, record, with};

fn properties(request: Value, properties: Value) -> Value {
    with(request, json!({"metadata": {"properties": properties}}))
}

#[tokio::test]
async fn a_config_is_updated_and_inherited_field_by_field() {
    let node = Node::new();
    let default = json!({"compatibilityLevel": "BACKWARD"});
    assert_eq!(node.get("/config").await.ok(), default);
    let updated = node.send("PUT /config", json!({"compatibility": "full", "new": null}));
    assert_eq!(updated.await.ok(), json!({"compatibility": "FULL"}));
    node.send("PUT /config", json!({"compatibility": "some"}))
        .await
        .fails(42203);
    node.send("PUT /config", json!({"normalize": []}))
        .await
        .fails(400);
    node.send("PUT /config/a", json!({"normalize": true}))
        .await
        .ok();
    node.send("PUT /config/a", json!({"compatibilityGroup": "major"}))
        .await
        .ok();
    let own = json!({"normalize": true, "compatibilityGroup": "major"});
    assert_eq!(node.get("/config/a").await.ok(), own);
    node.send("PUT /config/a", json!({"compatibilityGroup": null}))
        .await
        .ok();
    let effective = node.get("/config/a?defaultToGlobal=true").await.ok();
    assert_eq!(
        effective,
        json!({"normalize": true, "compatibilityLevel": "FULL"})
    );
    assert_eq!(
        node.delete("/config/a").await.ok(),
        json!({"normalize": true})
    );
    node.delete("/config/a").await.fails(40401);
    assert_eq!(
        node.delete("/config").await.ok()["compatibilityLevel"],
        "FULL"
    );
    assert_eq!(node.get("/config").await.ok(), default);
}

#[tokio::test]
async fn metadata_is_merged_inherited_and_part_of_the_identity() {
    let node = Node::new();
    let config = json!({
        "defaultMetadata": {"properties": {"owner": "nobody", "tier": 3}},
        "overrideMetadata": {"properties": {"region": "north"}},
    });
    node.send("PUT /config/a", config).await.ok();
    let first = properties(numbered(1), json!({"owner": "ann", "region": "south"}));
    let merged = json!({"properties": {"owner": "ann", "region": "north", "tier": "3"}});
    assert_eq!(
        node.register("a", first.clone()).await.ok()["metadata"],
        merged
    );
    assert_eq!(
        node.register("a", numbered(2)).await.ok()["metadata"],
        merged
    );
    let only_metadata = properties(json!({}), json!({"owner": "bob"}));
    let third = node.register("a", only_metadata).await.ok();
    assert_eq!(
        (&third["id"], &third["schema"]),
        (&json!(3), &numbered(2)["schema"])
    );

    assert_eq!(node.id("a", first).await, 1);
    assert_eq!(node.id("a", numbered(1)).await, 1);
    assert_eq!(node.id("a", numbered(2)).await, 3);
    assert_eq!(node.id("b", numbered(1)).await, 4);
    let found = node.get("/subjects/a/metadata?key=owner&value=ann&key=tier&value=3");
    assert_eq!(found.await.ok()["version"], 2);
    node.get("/subjects/a/metadata?key=owner&value=eve")
        .await
        .fails(40403);
}

#[tokio::test]
async fn rule_sets_are_validated_and_merged_by_name() {
    let node = Node::new();
    let rule = |name: &str, mode: &str| json!({"name": name, "mode": mode, "disabled": false});
    let rules = |number, rule_set: Value| with(numbered(number), json!({"ruleSet": rule_set}));
    let config = json!({"overrideRuleSet": {"domainRules": [rule("mask", "READ")]}});
    node.send("PUT /config", config).await.ok();
    let first = json!({
        "domainRules": [rule("mask", "WRITE"), rule("check", "WRITE")],
        "migrationRules": [rule("rename", "UPGRADE")],
    });
    let stored = node.register("a", rules(1, first.clone())).await.ok();
    assert_eq!(stored["ruleSet"]["migrationRules"], first["migrationRules"]);
    assert_eq!(node.id("a", rules(1, first)).await, 1);
    let inherited = node.register("a", numbered(2)).await.ok();
    let expected = json!({"domainRules": [rule("check", "WRITE"), rule("mask", "READ")]});
    assert_eq!(inherited["ruleSet"], expected);
    for invalid in [
        json!([rule("", "READ")]),
        json!([rule("x", "UPGRADE")]),
        json!([rule("x", "READ"), rule("x", "WRITE")]),
    ] {
        let request = rules(3, json!({"domainRules": invalid}));
        node.register("a", request).await.fails(42210);
    }
}

#[tokio::test]
async fn only_versions_of_one_compatibility_group_are_compared() {
    let node = Node::new();
    node.send("PUT /config/a", json!({"compatibilityGroup": "major"}))
        .await
        .ok();
    let schema = |name, major: u32| properties(record(name, ""), json!({"major": major}));
    node.id("a", schema("Old", 1)).await;
    node.id("a", schema("New", 2)).await;
    node.register("a", schema("New", 1)).await.fails(409);
    node.register("a", properties(record("Other", ""), json!({})))
        .await
        .fails(409);
}

#[tokio::test]
async fn a_registration_can_specify_its_expected_version() {
    let node = Node::new();
    let at = |number, version: i32| with(numbered(number), json!({"version": version}));
    let first = node.register("a", at(1, 1)).await.ok();
    assert_eq!(first["metadata"]["properties"]["confluent:version"], "1");
    assert_eq!(node.register("a", at(1, 1)).await.ok(), first);
    node.register("a", at(2, 1)).await.fails(42201);
    node.register("a", at(2, 3)).await.fails(42201);
    assert_eq!(node.register("a", numbered(2)).await.ok()["version"], 2);
    // An earlier schema becomes the latest again, once.
    for _ in 0..2 {
        assert_eq!(node.register("a", at(1, -1)).await.ok()["version"], 3);
    }
    for _ in 0..2 {
        let hinted = properties(numbered(2), json!({"confluent:version": "4"}));
        assert_eq!(node.register("a", hinted).await.ok()["version"], 4);
    }
}

#[tokio::test]
async fn reserved_fields_cannot_be_used_or_unreserved() {
    let node = Node::new();
    let config = json!({"compatibility": "NONE", "validateFields": true});
    node.send("PUT /config", config).await.ok();
    let reserving =
        |request, names: &str| properties(request, json!({"confluent:reserved": names}));
    for request in [
        numbered(1),
        json!({"schemaType": "JSON", "schema": r#"{"properties":{"f1":{}}}"#}),
        json!({"schemaType": "PROTOBUF", "schema": "message M { optional int32 f1 = 1; }"}),
    ] {
        let refused = node.register("a", reserving(request, "f0, f1")).await;
        assert!(refused.fails(409).contains("reserved field f1"));
    }
    node.id("a", reserving(numbered(1), "f2")).await;
    node.register("a", numbered(2)).await.fails(409);
    node.register("a", reserving(numbered(3), "f4"))
        .await
        .fails(409);
    node.id("a", reserving(numbered(3), "f2,f4")).await;
}
