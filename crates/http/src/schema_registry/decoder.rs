//! Decodes keys and values with the built-in registry, for the console and for HTTP consumers.
//!
//! All callers share the registry's cache of parsed schemas. A decoder remembers only which schemas
//! its caller may read, so it must not outlive a request or a batch of records.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use drave_broker::broker::Broker;
use drave_registry::{CodecError, Registry, Unavailable, WriterSchema};
use drave_registry_client::{ApiError, Client, Decoded, Field, Framed, Problem};
use drave_schema::{Notation, SchemaId};
use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use tokio::sync::OnceCell;

use super::in_process::client;
use crate::http_server::access::Caller;

/// A decoder forgets its schemas at this number.
const SCHEMAS_MAX: usize = 100;

type Lookup = Result<Arc<WriterSchema>, Problem>;

/// Decodes records with the permissions of one caller.
pub struct Decoder {
    registry: Arc<Registry>,
    client: Client,
    notation: Notation,
    schemas: Mutex<HashMap<SchemaId, Lookup>>,
    caught_up: OnceCell<Result<(), Unavailable>>,
}

impl Decoder {
    /// The decoder finds every schema that was registered before this call.
    pub fn new(broker: &Arc<Broker>, caller: &Caller, notation: Notation) -> Decoder {
        Decoder {
            registry: broker.registry.clone(),
            client: client(broker, caller, "HTTP"),
            notation,
            schemas: Mutex::default(),
            caught_up: OnceCell::new(),
        }
    }

    /// Decodes a key or value, given its schema id header. Returns `None` if there is no header,
    /// and the data is known to have no schema.
    pub fn decode<'a>(
        &'a self,
        field: Field<'a>,
        header: Option<&'a [u8]>,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, Option<Decoded>> {
        Box::pin(async move {
            let framed = match Framed::of(header, bytes)? {
                Ok(framed) => framed,
                Err(malformed) => return Some(malformed),
            };
            // Any binary data can look like a schema id. Requesting each unknown id would wait for
            // a quorum, and write a denial to the audit log.
            let applies = || match header {
                Some(_) => self.registry.has_schema(framed.id),
                None => self.accepts(field, framed.id, bytes),
            };
            let json = match self.holds(applies).await {
                Ok(true) => self.decode_payload(framed).await,
                Ok(false) if header.is_none() => return self.unrelated(field, framed.id),
                Ok(false) => Err(unreadable()),
                Err(error) => Err(outage(&error)),
            };
            let id = Some(framed.id);
            Some(Decoded { id, json })
        })
    }

    /// Whether the id at the start of `bytes` counts, according to this broker's state.
    pub fn accepts(&self, field: Field<'_>, id: SchemaId, bytes: &[u8]) -> bool {
        // The first check follows an alias, and is fast however many subjects have the schema.
        self.registry.subject_has_schema(&field.subject(), id)
            || self
                .registry
                .is_in_any_subject(id, |it| field.accepts(it, bytes))
    }

    /// The result for data whose id does not count.
    pub fn unrelated(&self, field: Field<'_>, id: SchemaId) -> Option<Decoded> {
        self.registry.has_schema(id).then(|| field.unrelated(id))?
    }

    /// Whether a condition on the registry holds, at the latest once this broker has caught up.
    async fn holds(&self, condition: impl Fn() -> bool + Send) -> Result<bool, Unavailable> {
        if condition() {
            return Ok(true);
        }
        let caught_up = self.caught_up.get_or_init(|| self.registry.catch_up());
        caught_up.await.clone()?;
        Ok(condition())
    }

    async fn decode_payload(&self, framed: Framed<'_>) -> Result<String, Problem> {
        let known = self.schemas.lock().unpoisoned().get(&framed.id).cloned();
        let schema = match known {
            Some(known) => known?,
            None => {
                let lookup = self.look_up(framed.id).await;
                self.remember(framed.id, lookup.clone());
                lookup?
            }
        };
        let decoded =
            (self.registry).decode(&schema, framed.indexes, framed.payload, self.notation);
        let decoded = decoded.await;
        if let Err(error @ CodecError::Schema(_)) = &decoded {
            self.remember(framed.id, Err(problem(error.clone())));
        }
        decoded.map_err(problem)
    }

    /// The request for the schema applies the caller's ACLs, and audits a denial.
    async fn look_up(&self, id: SchemaId) -> Lookup {
        match self.client.schema(id).await {
            Ok(_) => Ok(Arc::new(self.registry.writer_schema(id).map_err(problem)?)),
            Err(error) => match ApiError::of(&error) {
                Some(refusal) if refusal.status.is_client_error() => Err(unreadable()),
                _ => Err(outage(&error)),
            },
        }
    }

    fn remember(&self, id: SchemaId, lookup: Lookup) {
        let mut schemas = self.schemas.lock().unpoisoned();
        if schemas.len() >= SCHEMAS_MAX {
            schemas.clear();
        }
        schemas.insert(id, lookup);
    }
}

fn unreadable() -> Problem {
    Problem::new("the schema does not exist, or the user lacks Describe on its subjects")
}

fn outage(error: &dyn std::fmt::Display) -> Problem {
    Problem::outage(&format!("cannot fetch the schema: {error}"))
}

fn problem(error: CodecError) -> Problem {
    match error {
        CodecError::Record(error) => error.into(),
        CodecError::Unavailable(reason) => Problem::outage(&reason),
        error => Problem::new(&error.to_string()),
    }
}
