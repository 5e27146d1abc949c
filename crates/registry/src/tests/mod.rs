//! Tests of the registry through its REST API, on logs in memory.

mod access;
mod codec;
mod contracts;
mod deletions;
mod faults;
mod imports;
mod memory;
mod migration;
mod model;
mod parsed_size;
mod protocol;
mod records;
mod subjects;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::memory_log::MemoryLog;
use crate::{Budgets, Caller, Internal, Log, Registry};

/// A registry that follows a log until it is dropped.
struct Node {
    registry: Arc<Registry>,
    follower: JoinHandle<()>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

#[derive(Debug)]
struct Reply {
    status: u16,
    /// A string if the body is not JSON.
    body: Value,
}

impl Reply {
    #[track_caller]
    fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        self.body
    }

    /// Returns the message.
    #[track_caller]
    fn fails(self, code: u64) -> String {
        assert_eq!(self.body["error_code"], code, "{}", self.body);
        assert!(code.to_string().starts_with(&self.status.to_string()));
        self.body["message"].as_str().unwrap().to_owned()
    }
}

impl Node {
    fn new() -> Node {
        Node::on(MemoryLog::default())
    }

    fn on(log: impl Log) -> Node {
        Node::within(log, Budgets::default())
    }

    fn within(log: impl Log, budgets: Budgets) -> Node {
        let registry = Registry::new(Arc::new(log), budgets);
        let follower = tokio::spawn(registry.follow());
        Node { registry, follower }
    }

    /// `line` is a method and a path.
    async fn call_as(&self, caller: &dyn Caller, line: &str, body: Value) -> Reply {
        let (method, path) = line.split_once(' ').unwrap();
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(Bytes::from(body.to_string())).unwrap();
        let response = self.registry.handle(caller, request).await;
        let text = || String::from_utf8_lossy(response.body()).into();
        Reply {
            status: response.status().as_u16(),
            body: serde_json::from_slice(response.body()).unwrap_or_else(|_| text()),
        }
    }

    async fn send(&self, line: &str, body: Value) -> Reply {
        self.call_as(&Internal::Client, line, body).await
    }

    async fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), Value::Null).await
    }

    async fn delete(&self, path: &str) -> Reply {
        self.send(&format!("DELETE {path}"), Value::Null).await
    }

    async fn purge(&self, path: &str) {
        self.delete(path).await.ok();
        self.delete(&format!("{path}?permanent=true")).await.ok();
    }

    async fn register(&self, subject: &str, body: Value) -> Reply {
        (self.send(&format!("POST /subjects/{subject}/versions"), body)).await
    }

    /// Registers a schema and returns its id.
    async fn id(&self, subject: &str, body: Value) -> u64 {
        let registered = self.register(subject, body).await.ok();
        registered["id"].as_u64().unwrap()
    }

    async fn set_level(&self, level: &str) {
        let config = json!({"compatibility": level});
        self.send("PUT /config", config).await.ok();
    }

    async fn set_mode(&self, path: &str, mode: &str) {
        let line = format!("PUT {path}?force=true");
        self.send(&line, json!({"mode": mode})).await.ok();
    }
}

/// A request with an Avro record in canonical form. `fields` is JSON without the brackets.
fn record(name: &str, fields: &str) -> Value {
    json!({"schema": format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)})
}

/// Distinct schemas that are all compatible with each other.
fn numbered(number: impl std::fmt::Display) -> Value {
    let field = format!(r#"{{"name":"f{number}","type":"int","default":0}}"#);
    record("Numbered", &field)
}

/// A record with a field of the type `target`, which is version 1 of `subject`.
fn referring(name: &str, target: &str, subject: &str) -> Value {
    let references = json!([{"name": target, "subject": subject, "version": 1}]);
    let field = format!(r#"{{"name":"part","type":"{target}"}}"#);
    with(record(name, &field), json!({"references": references}))
}

fn with(mut request: Value, fields: Value) -> Value {
    let fields = fields.as_object().unwrap().clone();
    request.as_object_mut().unwrap().extend(fields);
    request
}
