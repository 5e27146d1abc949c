//! One broker's view of the registry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_schema::{Import, Notation, Schema, SchemaId, SchemaType};
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use crate::api::Api;
use crate::budget::{Budgets, Leases};
use crate::caller::Caller;
use crate::codec::{Batch, CodecError, Conversion, Converted};
use crate::follower::Follower;
use crate::limits::REQUEST_TIMEOUT;
use crate::log::{Log, Unavailable};
use crate::parser::Parser;
use crate::record::Entry;
use crate::record_names;
use crate::source::Source;
use crate::writer::Writer;

/// Figures for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Subjects with a version that is not deleted.
    pub subjects: u64,
    /// Schema ids that can be read.
    pub schemas: u64,
    /// The size of those schemas' texts.
    pub schema_bytes: u64,
    /// The memory of all schemas, versions, configs and modes.
    pub stored_bytes: u64,
    /// The limit of `stored_bytes`.
    pub stored_bytes_max: u64,
    /// The offset up to which this broker has applied the log.
    pub applied_offset: i64,
    /// Appends that lost against another broker's, and were retried.
    pub conflicts: u64,
}

/// A registered schema with its references, for [`Registry::decode`].
pub struct WriterSchema(Source);

/// The registry's state in memory, and its REST API.
pub struct Registry {
    follower: Follower,
    writer: Writer,
    parser: Parser,
    /// Separate, so that slow REST requests do not delay the validation of produced records.
    validation_parser: Parser,
    /// For encoding and decoding records.
    record_parser: Parser,
    listing: Mutex<()>,
    leases: Arc<Leases>,
    budgets: Budgets,
}

impl Registry {
    /// The registry serves nothing until [`Registry::follow`] runs.
    pub fn new(log: Arc<dyn Log>, budgets: Budgets) -> Arc<Registry> {
        let parser = Parser::new(budgets, !log.never_blocks());
        Arc::new(Registry {
            follower: Follower::new(log.clone()),
            validation_parser: parser.with_own_threads(),
            record_parser: parser.with_own_threads(),
            parser,
            writer: Writer::new(log),
            listing: Mutex::default(),
            leases: Leases::new(budgets),
            budgets,
        })
    }

    /// Applies the log's records as they are committed. Never returns.
    pub fn follow(self: &Arc<Self>) -> BoxFuture<'static, ()> {
        let registry = self.clone();
        Box::pin(async move { registry.follower.run().await })
    }

    /// Serves a request of the REST API. The URI's path starts with the resource, as in
    /// `/subjects`.
    pub fn handle<'a>(
        self: &'a Arc<Self>,
        caller: &'a dyn Caller,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'a, http::Response<Bytes>> {
        let api = Api {
            follower: &self.follower,
            writer: &self.writer,
            parser: &self.parser,
            listing: &self.listing,
            leases: &self.leases,
            stored_bytes_max: self.budgets.stored_bytes,
            caller,
        };
        Box::pin(api.handle(request))
    }

    /// Waits until every write that was acknowledged before the call is applied. Concurrent calls
    /// share their requests.
    pub fn catch_up(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async { self.follower.catch_up().await.map(drop) })
    }

    /// Whether a version of `subject` that is not deleted has this schema, in the local state.
    pub fn subject_has_schema(&self, subject: &str, id: SchemaId) -> bool {
        let state = self.follower.state();
        let subject = state.resolve_alias(subject);
        (state.schemas(id).iter()).any(|stored| {
            state
                .uses_in(stored.id, subject)
                .any(|it| it.is_live_with(stored.id))
        })
    }

    /// Whether a subject that `is_wanted` has or had this schema, in the local state.
    pub fn is_in_any_subject(&self, id: SchemaId, is_wanted: impl Fn(&str) -> bool) -> bool {
        let state = self.follower.state();
        let schemas = state.schemas(id);
        let mut uses = schemas.iter().flat_map(|stored| state.uses(stored.id));
        uses.any(|(subject, _)| is_wanted(subject))
    }

    /// Whether the local state has this schema.
    pub fn has_schema(&self, id: SchemaId) -> bool {
        !self.follower.state().schemas(id).is_empty()
    }

    /// Whether `subject` has a version that is not deleted, in the local state.
    pub fn has_subject(&self, subject: &str) -> bool {
        let state = self.follower.state();
        let subject = state.subject(state.resolve_alias(subject));
        subject.is_some_and(|subject| !subject.is_deleted())
    }

    /// The [record names](drave_schema::Schema::record_names) of a schema in the local state.
    pub fn record_names(&self, id: SchemaId) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move {
            let state = self.follower.state();
            let stored = *state.schemas(id).first()?;
            let (kind, text) = (stored.content.kind, stored.content.text.clone());
            let parser = &self.validation_parser;
            let scanned = parser.run(move || record_names::scan(kind, &text)).await;
            if let Some(names) = scanned.ok()? {
                return Some(names);
            }
            let source = Source::of(&state, stored).ok()?;
            let names = parser.with_schemas([source], |[it]| Ok(it.record_names()));
            match names.await {
                // The caller caches this result, unlike that for an unknown id.
                Err(error) if error.status().is_client_error() => {
                    tracing::warn!(id = stored.id, %error, "cannot read a schema's record names");
                    Some(Vec::new())
                }
                names => names.ok(),
            }
        })
    }

    /// Encodes JSON texts in the standard notation with a schema in the local state, as Confluent's
    /// serializers do. Fails if the results together exceed `bytes_max`. `meter` gets the time
    /// that other threads spend.
    pub fn encode(
        &self,
        id: u32,
        texts: Vec<Vec<u8>>,
        bytes_max: usize,
        meter: Box<dyn Fn(Duration) + Send>,
    ) -> BoxFuture<'_, Result<Vec<Converted>, CodecError>> {
        Box::pin(async move {
            let source = {
                let state = self.follower.state();
                Source::of(&state, state.schema(id).ok_or_else(vanished)?)?
            };
            let batch = Batch::new(Conversion::Encode(id), texts, bytes_max, meter);
            batch.run(&self.record_parser, &source).await
        })
    }

    /// Resolves a schema of the local state. The caller checks the permission to read it.
    pub fn writer_schema(&self, id: SchemaId) -> Result<WriterSchema, CodecError> {
        let state = self.follower.state();
        let stored = *state.schemas(id).first().ok_or_else(vanished)?;
        Ok(WriterSchema(match stored.content.kind {
            // Such a record is already JSON, so it is readable even if its schema is not.
            SchemaType::Json => Source::new(SchemaType::Json, "{}", Vec::new()),
            SchemaType::Avro | SchemaType::Protobuf => Source::of(&state, stored)?,
        }))
    }

    /// Decodes a record to JSON. `indexes` are the bytes that follow the id in a record header.
    pub fn decode<'a>(
        &'a self,
        WriterSchema(source): &'a WriterSchema,
        indexes: &[u8],
        payload: &[u8],
        notation: Notation,
    ) -> BoxFuture<'a, Result<String, CodecError>> {
        let record = match source.kind() {
            SchemaType::Protobuf => [indexes, payload].concat(),
            SchemaType::Avro | SchemaType::Json => payload.to_vec(),
        };
        let batch = Batch::new(
            Conversion::Decode(notation),
            vec![record],
            usize::MAX,
            Box::new(drop),
        );
        Box::pin(async move {
            let json = batch.run(&self.record_parser, source).await?.remove(0)?;
            Ok(String::from_utf8(json).expect("the decoder writes a string"))
        })
    }

    /// Parses a schema of another registry within this registry's memory for parsing. The caller
    /// accounts for the result.
    pub fn parse(
        &self,
        kind: SchemaType,
        text: &str,
        imports: Vec<Import>,
    ) -> BoxFuture<'_, Result<Schema, CodecError>> {
        let source = Source::new(kind, text, imports);
        Box::pin(async { Ok(self.parser.job(move || source.parse_stored()).await?) })
    }

    /// Changes whenever the local state does. A cache of the lookups above is valid while
    /// this is unchanged.
    pub fn revision(&self) -> u64 {
        self.follower.revision()
    }

    /// Skips at least 100,000 ids, because clients may have cached ids that were lost.
    pub fn skip_ids(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
        let skip = async {
            let mut write = self.writer.begin(&self.follower);
            loop {
                let snapshot = self.follower.catch_up().await?;
                let counter = snapshot.state.counter.skipped(snapshot.head.history);
                let entries = [Entry::Counter(counter)];
                let committed = write.commit(snapshot.head, &entries).await;
                if committed.map_err(|error| Unavailable(error.message))? {
                    return Ok(());
                }
            }
        };
        Box::pin(async {
            let timed_out = |_| Err(Unavailable("the write has timed out".to_owned()));
            (tokio::time::timeout(REQUEST_TIMEOUT, skip).await).unwrap_or_else(timed_out)
        })
    }

    /// Figures for metrics.
    pub fn statistics(&self) -> Statistics {
        let local = self.follower.local();
        Statistics {
            subjects: local.state.live_subjects,
            schemas: local.state.schema_count(),
            schema_bytes: local.state.schema_bytes,
            stored_bytes: local.state.stored_bytes as u64,
            stored_bytes_max: self.budgets.stored_bytes as u64,
            applied_offset: local.offset,
            conflicts: self.writer.conflicts(),
        }
    }
}

/// The error for a schema that was found, before a deletion or a reload of the log.
fn vanished() -> CodecError {
    CodecError::Unavailable("the schema registry has changed: retry the request".to_owned())
}

#[cfg(test)]
impl Registry {
    pub(crate) fn record_parser(&self) -> &Parser {
        &self.record_parser
    }

    pub(crate) fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Internal;
    use crate::memory_log::MemoryLog;

    #[tokio::test]
    async fn a_record_name_lookup_does_not_wait_for_the_rest_api_parser_threads() {
        let registry = Registry::new(Arc::new(MemoryLog::default()), Budgets::default());
        tokio::spawn(registry.follow());
        let schema = r#"{"type":"record","name":"Item","fields":[]}"#;
        let body = serde_json::json!({ "schema": schema }).to_string();
        let request = http::Request::post("/subjects/Item/versions")
            .header("content-type", "application/json")
            .body(Bytes::from(body))
            .unwrap();
        let response = registry.handle(&Internal::Client, request).await;
        assert!(response.status().is_success(), "{response:?}");
        registry.catch_up().await.unwrap();

        let _busy = registry.parser.occupy().await;
        let names = registry.record_names(SchemaId::Id(1));
        let names = tokio::time::timeout(REQUEST_TIMEOUT, names).await;
        assert_eq!(names.unwrap().unwrap(), ["Item"]);
    }
}
