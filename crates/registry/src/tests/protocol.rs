//! Paths, methods, media types and limits.

use std::sync::Mutex;

use bytes::Bytes;
use drave_primitives::Unpoisoned;
use serde_json::json;

use super::{Node, numbered, with};
use crate::{Caller, Change, Internal, Operation, REQUEST_BYTES_MAX, Resource};

async fn exchange(
    node: &Node,
    line: &str,
    header: (&str, &str),
    body: &str,
) -> http::Response<Bytes> {
    let (method, path) = line.split_once(' ').unwrap();
    let request = http::Request::builder().method(method).uri(path);
    let request = request.header(header.0, header.1);
    let request = request.body(Bytes::from(body.to_owned())).unwrap();
    node.registry.handle(&Internal::Client, request).await
}

#[tokio::test]
async fn invalid_paths_and_methods_return_the_expected_error_codes() {
    let node = Node::new();
    for path in [
        "/",
        "/schemas/types",
        "/contexts",
        "/v1/metadata/id",
        "/v1/metadata/version",
    ] {
        assert!(!node.get(path).await.ok().is_string(), "{path}");
    }
    for (line, code) in [
        ("GET /associations/resources/-/orders", 404),
        ("POST /associations", 404),
        ("GET /exporters", 404),
        ("PUT /subjects", 405),
        ("GET /subjects/a", 405),
        ("GET /subjects/%ff/versions", 400),
        ("GET /subjects/a%0Ab/versions", 42208),
        ("GET /subjects//versions", 42208),
        ("GET /subjects/a/versions/0", 42202),
        ("GET /subjects/a/versions/2147483648", 42202),
        ("GET /subjects/a/versions/1", 40401),
        ("GET /schemas/ids/-1", 40403),
        ("GET /schemas/guids/none", 40403),
    ] {
        node.send(line, json!({})).await.fails(code);
    }
    let refused = exchange(&node, "PATCH /config", ("accept", "*/*"), "").await;
    assert_eq!(refused.headers()["allow"], "GET, HEAD, PUT, DELETE");
    node.id("dir%2Fa+b%20%C3%BC.proto", numbered(1)).await;
    let listed = node.get("/subjects/?subjectPrefix=dir/a%2Bb+").await.ok();
    assert_eq!(listed, json!(["dir/a+b ü.proto"]));
}

#[tokio::test]
async fn other_contexts_are_refused_and_the_default_one_is_accepted() {
    let node = Node::new();
    node.id(":.:a", numbered(1)).await;
    assert_eq!(node.get("/contexts/./subjects").await.ok(), json!(["a"]));
    node.register(":.staging:a", numbered(1)).await.fails(42208);
    node.get("/schemas/ids/1?subject=:.staging:a")
        .await
        .fails(42208);
    node.get("/contexts/.staging/schemas/ids/1")
        .await
        .fails(42208);
    node.get("/subjects?subjectPrefix=:.staging:")
        .await
        .fails(42208);
}

#[tokio::test]
async fn request_bodies_must_be_json_and_within_the_size_limit() {
    let node = Node::new();
    let (line, valid) = ("POST /subjects/a/versions", numbered(1).to_string());
    for (media_type, body, status) in [
        (
            "application/json; charset=utf-8",
            format!("\u{feff}{valid}"),
            200,
        ),
        ("application/vnd.schemaregistry.v1+json", valid.clone(), 200),
        ("text/plain", valid.clone(), 415),
        ("application/json", "{".to_owned(), 400),
        (
            "application/json",
            format!("{{\"metadata\":{}", "[".repeat(100_000)),
            400,
        ),
        (
            "application/json",
            " ".repeat(REQUEST_BYTES_MAX) + &valid,
            413,
        ),
    ] {
        let response = exchange(&node, line, ("content-type", media_type), &body).await;
        assert_eq!(response.status(), status, "{media_type}");
    }
    for (accepted, media_type) in [
        ("*/*", "application/vnd.schemaregistry.v1+json"),
        ("text/html, application/json;q=0.9", "application/json"),
    ] {
        let response = exchange(&node, "GET /subjects", ("accept", accepted), "").await;
        assert_eq!(response.headers()["content-type"], media_type);
    }
    let unset = json!({"id": -1, "version": 0, "references": null, "metadata": null, "new": 1});
    assert_eq!(node.id("a", with(numbered(1), unset)).await, 1);
    let huge = "x".repeat(2 << 20);
    node.register("b", json!({"schema": huge}))
        .await
        .fails(42201);
    let metadata = json!({"metadata": {"properties": {"key": huge}}});
    node.register("b", with(numbered(1), metadata))
        .await
        .fails(413);
    node.register(&huge[..2000], numbered(1)).await.fails(42208);
}

/// Records the topics in the order in which requests reach them.
#[derive(Default)]
struct Recorder(Mutex<String>);

impl Caller for Recorder {
    fn is_allowed(&self, _: Operation, resource: Resource<'_>) -> bool {
        if let Resource::Topic(name) = resource {
            self.0.lock().unpoisoned().push_str(name);
        }
        true
    }

    fn audit_denial(&self, _: &'static str, _: Operation, _: Resource<'_>) {}

    fn audit_change(&self, _: &Change<'_>) {}
}

#[tokio::test]
async fn lists_of_schemas_are_built_one_at_a_time() {
    let (node, recorder) = (Node::new(), Recorder::default());
    let padding = "x".repeat(100_000);
    let large = with(
        numbered(1),
        json!({"metadata": {"properties": {"key": padding}}}),
    );
    for subject in ["a", "b", "c"] {
        node.id(subject, large.clone()).await;
    }
    let list = || node.call_as(&recorder, "GET /schemas", json!({}));
    let (first, second) = tokio::join!(list(), list());
    assert_eq!(first.ok(), second.ok());
    assert_eq!(recorder.0.lock().unpoisoned().as_str(), "abcabc");
}
