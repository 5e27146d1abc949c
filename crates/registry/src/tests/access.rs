//! Authorization and the audit log.

use std::sync::Mutex;

use drave_primitives::Unpoisoned;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::{Node, numbered, record, referring, with};
use crate::Operation::{Alter, AlterConfigs, Delete, Describe, Write};
use crate::Resource::{Cluster, Topic};
use crate::{Caller, Change, Operation, Resource, Unavailable};

/// A caller with exactly the listed permissions.
pub(super) struct User {
    permissions: Vec<(Operation, Resource<'static>)>,
    events: Mutex<Vec<String>>,
    confirms: bool,
}

impl User {
    pub(super) fn new(permissions: &[(Operation, Resource<'static>)]) -> User {
        User {
            permissions: permissions.to_vec(),
            events: Mutex::default(),
            confirms: true,
        }
    }

    pub(super) fn events(&self) -> Vec<String> {
        std::mem::take(&mut self.events.lock().unpoisoned())
    }
}

impl Caller for User {
    fn is_allowed(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.permissions.contains(&(operation, resource))
    }

    fn audit_denial(&self, action: &'static str, operation: Operation, resource: Resource<'_>) {
        let event = format!("denied {action} {operation:?} {resource:?}");
        self.events.lock().unpoisoned().push(event);
    }

    fn confirm_change<'a>(&'a self, _: &'a Change<'a>) -> BoxFuture<'a, Result<(), Unavailable>> {
        let refusal = Unavailable("no audit log".to_owned());
        Box::pin(async move { self.confirms.then_some(()).ok_or(refusal) })
    }

    fn audit_change(&self, change: &Change<'_>) {
        let subject = change.subject.unwrap_or("*");
        let details = change
            .details
            .iter()
            .map(|it| format!(" {}={}", it.0, it.1));
        let error = change.error.iter().map(|it| format!(" error={}", it.0));
        let facts: String = details.chain(error).collect();
        (self.events.lock().unpoisoned()).push(format!("{} {subject}{facts}", change.action));
    }
}

async fn get(node: &Node, user: &User, path: &str) -> super::Reply {
    node.call_as(user, &format!("GET {path}"), Value::Null)
        .await
}

#[tokio::test]
async fn each_request_needs_exactly_its_permission() {
    let topic = Topic("t");
    let level = || json!({"compatibility": "FULL"});
    let mode = || json!({"mode": "READONLY"});
    let import = with(numbered(2), json!({"id": 9}));
    for (line, body, needed) in [
        (
            "GET /subjects/t-value/versions",
            json!({}),
            (Describe, topic),
        ),
        (
            "GET /subjects/t-value/versions/1",
            json!({}),
            (Describe, topic),
        ),
        (
            "GET /subjects/t-value/versions/latest/schema",
            json!({}),
            (Describe, topic),
        ),
        (
            "GET /subjects/t-value/versions/1/referencedby",
            json!({}),
            (Describe, topic),
        ),
        (
            "GET /subjects/t-value/metadata",
            json!({}),
            (Describe, topic),
        ),
        ("GET /schemas/ids/1", json!({}), (Describe, topic)),
        ("GET /schemas/ids/1/subjects", json!({}), (Describe, topic)),
        ("POST /subjects/t-value", numbered(1), (Describe, topic)),
        (
            "POST /compatibility/subjects/t/versions",
            numbered(1),
            (Describe, topic),
        ),
        ("POST /subjects/t-key/versions", numbered(2), (Write, topic)),
        ("POST /subjects/import/versions", import, (Alter, Cluster)),
        ("DELETE /subjects/t-value", json!({}), (Delete, topic)),
        (
            "DELETE /subjects/t-value/versions/1",
            json!({}),
            (Delete, topic),
        ),
        (
            "GET /config/t?defaultToGlobal=true",
            json!({}),
            (Describe, topic),
        ),
        ("GET /config", json!({}), (Describe, Cluster)),
        ("PUT /config/t-value", level(), (AlterConfigs, topic)),
        ("PUT /config", level(), (AlterConfigs, Cluster)),
        ("DELETE /config", json!({}), (AlterConfigs, Cluster)),
        ("PUT /mode/t-value", mode(), (AlterConfigs, topic)),
        ("PUT /mode", mode(), (AlterConfigs, Cluster)),
    ] {
        let mut others = Vec::new();
        for operation in [Describe, Write, Delete, AlterConfigs, Alter] {
            others.extend(
                [topic, Topic("import"), Topic("t-value"), Cluster].map(|it| (operation, it)),
            );
        }
        others.retain(|it| *it != needed);
        let (node, others) = (Node::new(), User::new(&others));
        node.id("t-value", numbered(1)).await;
        node.set_mode("/mode/import", "IMPORT").await;
        node.call_as(&others, line, body.clone()).await.fails(40301);
        let events = others.events();
        assert!(
            events.len() == 1 && events[0].starts_with("denied"),
            "{line}: {events:?}"
        );
        let user = User::new(&[needed]);
        node.call_as(&user, line, body).await.ok();
        assert_eq!(
            user.events().len(),
            usize::from(needed.0 != Describe),
            "{line}"
        );
    }
}

#[tokio::test]
async fn a_body_is_not_decoded_for_a_caller_without_permission() {
    let node = Node::new();
    for (line, needed) in [
        ("POST /subjects/t", (Describe, Topic("t"))),
        (
            "POST /compatibility/subjects/t/versions",
            (Describe, Topic("t")),
        ),
        ("POST /subjects/t/versions", (Write, Topic("t"))),
        ("POST /subjects/t/versions", (Alter, Cluster)),
        ("PUT /config/t", (AlterConfigs, Topic("t"))),
        ("PUT /mode", (AlterConfigs, Cluster)),
    ] {
        for (user, status) in [(User::new(&[]), 403), (User::new(&[needed]), 400)] {
            let reply = node.call_as(&user, line, json!("not an object")).await;
            assert_eq!(reply.status, status, "{line}: {}", reply.body);
            assert_eq!(user.events().len(), usize::from(status == 403), "{line}");
        }
    }
}

#[tokio::test]
async fn the_endpoints_for_copying_a_registry_require_authorization() {
    let node = Node::new();
    node.id("secret", numbered(1)).await;
    for line in ["PUT /config", "PUT /config/mine", "PUT /config/secret"] {
        node.send(line, json!({"normalize": true})).await.ok();
    }
    let user = User::new(&[(Describe, Topic("mine"))]);
    let listed = get(&node, &user, "/drave/configured-subjects").await.ok();
    assert_eq!(listed, json!(["mine"]));
    get(&node, &user, "/drave/ids").await.fails(40301);
    let user = User::new(&[(Describe, Cluster)]);
    assert_eq!(get(&node, &user, "/drave/ids").await.ok(), json!([1]));
    let line = "POST /drave/ids/1";
    node.call_as(&user, line, numbered(1)).await.fails(40301);
    let user = User::new(&[(Alter, Cluster)]);
    node.call_as(&user, line, numbered(1)).await.ok();
    // A check that fails is not audited as a failed change.
    let missing = json!({"references": [{"name": "a", "subject": "missing", "version": -1}]});
    let body = with(numbered(1), missing);
    node.call_as(&user, line, body).await.fails(42201);
    assert!(user.events().is_empty());
}

#[tokio::test]
async fn responses_reveal_nothing_about_other_subjects() {
    let (node, user) = (Node::new(), User::new(&[(Describe, Topic("mine"))]));
    let paths = [
        "/subjects/secret/versions/1",
        "/config/secret",
        "/schemas/ids/1",
    ];
    let mut before = Vec::new();
    for path in paths {
        before.push(get(&node, &user, path).await.fails(40301));
    }
    node.id("secret", numbered(1)).await;
    for (path, before) in paths.iter().zip(before) {
        assert_eq!(get(&node, &user, path).await.fails(40301), before);
    }
    node.id("mine", record("Label", "")).await;
    node.id("shared", record("Label", "")).await;
    node.id("parcel", referring("Parcel", "Label", "mine"))
        .await;
    for (path, expected) in [
        ("/subjects", json!(["mine"])),
        ("/schemas?offset=1", json!([])),
        ("/schemas/ids/2/subjects", json!(["mine"])),
        ("/subjects/mine/versions/1/referencedby", json!([])),
    ] {
        assert_eq!(get(&node, &user, path).await.ok(), expected, "{path}");
    }
    node.send("PUT /config/mine", json!({"alias": "secret"}))
        .await
        .ok();
    get(&node, &user, "/subjects/mine/versions/1")
        .await
        .fails(40301);
}

#[tokio::test]
async fn reading_a_schema_permits_reading_its_references_but_not_using_them() {
    let node = Node::new();
    let user = User::new(&[(Describe, Topic("truck")), (Write, Topic("truck"))]);
    node.id("label", record("Label", "")).await;
    node.id(
        "label",
        record("Label", r#"{"name":"a","type":"int","default":0}"#),
    )
    .await;
    node.id("parcel", referring("Parcel", "Label", "label"))
        .await;
    let truck = referring("Truck", "Parcel", "parcel");
    let line = "POST /subjects/truck/versions";
    node.call_as(&user, line, truck.clone()).await.fails(40301);
    get(&node, &user, "/subjects/label/versions/1")
        .await
        .fails(40301);
    node.id("truck", truck).await;
    get(&node, &user, "/subjects/label/versions/1").await.ok();
    get(&node, &user, "/schemas/ids/1").await.ok();
    for path in [
        "/subjects/label/versions/2",
        "/subjects/label/versions",
        "/schemas/ids/2",
    ] {
        get(&node, &user, path).await.fails(40301);
    }
}

#[tokio::test]
async fn changes_are_audited_with_their_outcome() {
    let node = Node::new();
    let user = User::new(&[(Write, Topic("a")), (AlterConfigs, Cluster)]);
    for body in [numbered(1), numbered(1), record("Other", "")] {
        node.call_as(&user, "POST /subjects/a/versions", body).await;
    }
    node.call_as(&user, "PUT /mode", json!({"mode": "READONLY"}))
        .await
        .ok();
    let expected = [
        "RegisterSchema a version=1 id=1",
        "RegisterSchema a error=409",
        "UpdateSchemaMode * mode=READONLY",
    ];
    assert_eq!(user.events(), expected);
}

#[tokio::test]
async fn a_change_is_not_applied_unless_the_caller_confirms_it() {
    let (node, mut user) = (Node::new(), User::new(&[(Write, Topic("a"))]));
    user.confirms = false;
    node.id("a", numbered(1)).await;
    let line = "POST /subjects/a/versions";
    node.call_as(&user, line, numbered(1)).await.ok();
    node.call_as(&user, line, numbered(2)).await.fails(50301);
    assert_eq!(node.get("/subjects/a/versions").await.ok(), json!([1]));
}

#[tokio::test]
async fn a_dry_run_needs_the_permissions_of_its_request_and_changes_nothing() {
    let node = Node::new();
    let line = "POST /drave/dry-run/subjects/a/versions";
    let import = with(numbered(1), json!({"id": 7}));
    let permissions = [(Alter, Cluster), (Describe, Cluster)];
    for one in permissions {
        let user = User::new(&[one]);
        node.call_as(&user, line, import.clone()).await.fails(40301);
    }
    let user = User::new(&permissions);
    assert_eq!(node.call_as(&user, line, import).await.ok()["id"], 7);
    assert_eq!(user.events(), [""; 0]);
    assert_eq!(node.get("/drave/ids").await.ok(), json!([]));
}
