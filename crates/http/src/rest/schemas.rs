//! Finds or registers the schema of a key or value in the built-in registry, with the caller's
//! permissions, and encodes records with it.
//!
//! A request to the registry waits for a quorum, so results are cached until the registry changes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use drave_auth::authorizer::Resource;
use drave_broker::broker::Broker;
use drave_metadata::state::acls::Operation;
use drave_registry::{CodecError, topic_of};
use drave_registry_client::{ApiError, Client, Definition, Deleted, Version, optional};
use drave_schema::{SchemaId, SchemaType};
use drave_storage::Unpoisoned;
use serde::{Deserialize, Serialize};

use super::error::{Error, Result, code, to_json};
use crate::http_server::access::Caller;
use crate::limits::REST_REQUEST_BYTES_MAX;
use crate::schema_registry;

/// The listener's name in the audit log.
const LISTENER: &str = "REST";
/// The cache is cleared at this number of entries. The registry limits the size of a subject.
const CACHED_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Strategy {
    #[default]
    #[serde(rename = "TOPIC_NAME")]
    Topic,
    #[serde(rename = "RECORD_NAME")]
    Record,
    #[serde(rename = "TOPIC_RECORD_NAME")]
    TopicAndRecord,
}

#[derive(Serialize)]
pub(super) enum Selector {
    Id(u32),
    /// A version of the subject; `None` for the latest.
    Version(Option<i32>),
    /// Registered if the subject lacks it.
    Text(SchemaType, String),
}

/// How a request names the schema of a key or value.
#[derive(Serialize)]
pub(super) struct Lookup<'a> {
    pub topic: &'a str,
    /// `key` or `value`.
    pub part: &'static str,
    pub subject: Option<String>,
    /// Applies without a `subject`.
    pub strategy: Strategy,
    pub selector: Selector,
}

/// A version of a subject.
pub(super) struct Found {
    pub subject: String,
    pub version: i32,
    pub id: u32,
    pub kind: SchemaType,
}

#[derive(Default)]
struct Cache {
    /// The registry's revision.
    revision: u64,
    /// By the digest of the lookup.
    found: HashMap<Vec<u8>, Arc<Found>>,
}

pub(super) struct Schemas {
    broker: Arc<Broker>,
    cache: Mutex<Cache>,
}

impl Schemas {
    pub(super) fn new(broker: &Arc<Broker>) -> Schemas {
        let (broker, cache) = (broker.clone(), Mutex::default());
        Schemas { broker, cache }
    }

    /// Returns an error if the schema is not a version of the subject.
    pub(super) async fn find(&self, caller: &Caller, lookup: Lookup<'_>) -> Result<Arc<Found>> {
        let key = digest(&SHA256, &to_json(&lookup)).as_ref().to_vec();
        let revision = self.broker.registry.revision();
        let cached = {
            let cache = self.cache.lock().unpoisoned();
            let found = cache.found.get(&key);
            found.filter(|_| cache.revision == revision).cloned()
        };
        // Without the permission, the registry refuses and audits the request.
        let may_describe = |found: &Arc<Found>| {
            let topic = Resource::Topic(topic_of(&found.subject));
            caller.permissions.allows(Operation::Describe, topic)
        };
        if let Some(found) = cached.filter(may_describe) {
            return Ok(found);
        }
        let client = schema_registry::client(&self.broker, caller, LISTENER);
        let part = lookup.part;
        let version = Box::pin(self.request(&client, lookup)).await;
        let version =
            version.map_err(|error| refusal(&error).within(format_args!("{part} schema")))?;
        let found = Arc::new(Found {
            subject: version.subject,
            version: version.version,
            id: version.id,
            kind: version.definition.schema_type,
        });
        let mut cache = self.cache.lock().unpoisoned();
        if cache.revision != revision || cache.found.len() >= CACHED_MAX {
            cache.revision = revision;
            cache.found.clear();
        }
        cache.found.insert(key, found.clone());
        Ok(found)
    }

    async fn request(&self, client: &Client, lookup: Lookup<'_>) -> anyhow::Result<Version> {
        match &lookup.selector {
            Selector::Id(id) => {
                let definition = client.schema(SchemaId::Id(*id)).await?;
                let subject = self.subject(&lookup).await?;
                let version = optional(client.look_up(&subject, &definition).await)?;
                let version = version.map(|version| Version { id: *id, ..version });
                version.ok_or_else(|| {
                    anyhow::anyhow!("schema {id} is not in subject {subject}: register it there")
                })
            }
            Selector::Version(number) => {
                let subject = self.subject(&lookup).await?;
                client.version(&subject, *number, Deleted::Hidden).await
            }
            Selector::Text(schema_type, text) => {
                let subject = self.subject(&lookup).await?;
                let definition = Definition {
                    schema: text.clone(),
                    schema_type: *schema_type,
                    ..Definition::default()
                };
                if let Some(version) = optional(client.look_up(&subject, &definition).await)? {
                    return Ok(version);
                }
                client.register(&subject, &definition).await?;
                client.look_up(&subject, &definition).await
            }
        }
    }

    async fn subject(&self, lookup: &Lookup<'_>) -> anyhow::Result<String> {
        let Lookup { topic, part, .. } = lookup;
        match (&lookup.subject, lookup.strategy, &lookup.selector) {
            (Some(subject), ..) => Ok(subject.clone()),
            (None, Strategy::Topic, _) => Ok(format!("{topic}-{part}")),
            (None, strategy, Selector::Id(id)) => {
                let names = self.broker.registry.record_names(SchemaId::Id(*id)).await;
                match (names.into_iter().flatten().next(), strategy) {
                    (Some(name), Strategy::Record) => Ok(name),
                    (Some(name), _) => Ok(format!("{topic}-{name}")),
                    (None, _) => anyhow::bail!("schema {id} has no record name: set subject"),
                }
            }
            _ => anyhow::bail!("this subject_name_strategy needs schema_id: set subject instead"),
        }
    }

    /// Encodes JSON texts. Each has its own result.
    pub(super) async fn encode(
        &self,
        schema: &Found,
        texts: Vec<Vec<u8>>,
        meter: Box<dyn Fn(Duration) + Send>,
    ) -> Result<Vec<Result<Vec<u8>>>> {
        let registry = &self.broker.registry;
        let encoding = registry.encode(schema.id, texts, REST_REQUEST_BYTES_MAX, meter);
        let explain = |error| codec_error(schema.id, error);
        let results = encoding.await.map_err(explain)?;
        Ok(results.into_iter().map(|it| it.map_err(explain)).collect())
    }
}

fn codec_error(schema_id: u32, error: CodecError) -> Error {
    match error {
        CodecError::Schema(_) => Error::new(code::INVALID_SCHEMA, error),
        CodecError::Unavailable(_) => Error::new(code::UNAVAILABLE, error),
        CodecError::TooLarge(_) | CodecError::RecordTooLarge(_) => {
            Error::new(code::TOO_LARGE, error)
        }
        CodecError::Record(reason) => {
            let message = format_args!("the data does not match schema {schema_id}: {reason}");
            Error::new(code::BAD_REQUEST, message)
        }
    }
}

fn refusal(error: &anyhow::Error) -> Error {
    /// The registry's code for a schema that cannot be parsed.
    const INVALID: u32 = 42201;
    let code = match ApiError::of(error).map(|it| (it.status.as_u16(), it.code)) {
        Some((403, _)) => code::NOT_AUTHORIZED,
        Some((500.., _)) => code::UNAVAILABLE,
        Some((_, INVALID)) => code::INVALID_SCHEMA,
        _ => code::SCHEMA_REFUSED,
    };
    match ApiError::of(error) {
        Some(error) => Error::new(code, &error.message),
        None => Error::new(code, error),
    }
}
