//! Decodes Avro, Protobuf and JSON Schema records, as Confluent's serializers write them, to JSON.
//!
//! Records and schemas are untrusted. Every failure becomes a [`Problem`], which can be shown
//! beside the raw bytes.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use drave_primitives::Unpoisoned;
use drave_schema::{Import, Notation, Schema, SchemaId, SchemaType};
use futures_util::future::BoxFuture;

use crate::client::Client;
use crate::error::{ApiError, is_outage};

/// The record header that can hold the schema id of the key.
pub const KEY_HEADER: &str = "__key_schema_id";
/// The record header that can hold the schema id of the value.
pub const VALUE_HEADER: &str = "__value_schema_id";

/// How long a failure is cached. A schema never changes, so it is cached until it is evicted.
const FAILURE_TTL: Duration = Duration::from_secs(30);
/// A problem can quote the schema, and is repeated for every record.
const PROBLEM_CHARS_MAX: usize = 300;
const UNRESPONSIVE: &str = "the schema registry does not respond";

/// The limits of a [`Decoder`].
#[derive(Clone, Copy, Debug)]
pub struct DecoderLimits {
    /// The size of a key or value, before and after decoding.
    pub record_bytes: usize,
    /// The number of cached schemas.
    pub schemas: usize,
    /// The memory of the cached schemas, and that for parsing one more without a [`Parse`].
    pub schema_bytes: usize,
    /// Maximum number of lookups in 30 s. Arbitrary bytes can look like a schema id.
    pub lookups: usize,
    /// The number of a schema's direct and indirect references.
    pub references: usize,
    /// The time to load a schema and all its references.
    pub load_timeout: Duration,
}

/// Why a key or value is not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    /// The reason.
    pub message: String,
    /// Whether the cause is the state of the registry, and not the record or its schema.
    pub is_outage: bool,
}

impl Problem {
    /// A problem with the record or its schema.
    pub fn new(message: &str) -> Problem {
        Problem {
            message: message.chars().take(PROBLEM_CHARS_MAX).collect(),
            is_outage: false,
        }
    }

    /// A problem with the registry.
    pub fn outage(message: &str) -> Problem {
        Problem {
            is_outage: true,
            ..Problem::new(message)
        }
    }
}

impl From<drave_schema::Error> for Problem {
    fn from(error: drave_schema::Error) -> Problem {
        match error {
            drave_schema::Error::Limit(reason) => Problem::new(&reason),
            error => Problem::new(&format!("the data does not match its schema: {error}")),
        }
    }
}

/// The parts of a key or value that names a schema.
#[derive(Clone, Copy, Debug)]
pub struct Framed<'a> {
    /// The writer's schema.
    pub id: SchemaId,
    /// The bytes that follow the id in a header.
    pub indexes: &'a [u8],
    /// The data without the id.
    pub payload: &'a [u8],
}

impl<'a> Framed<'a> {
    /// Splits a key or value, given its schema id header. Returns `None` if it names no schema, and
    /// the result of decoding if the header is malformed.
    pub fn of(header: Option<&'a [u8]>, bytes: &'a [u8]) -> Option<Result<Self, Decoded>> {
        let (id, indexes, payload) = match header.map(SchemaId::split) {
            Some(Some((id, rest))) => (id, rest, bytes),
            Some(None) => {
                let json = Err(Problem::new("the schema id header is malformed"));
                return Some(Err(Decoded { id: None, json }));
            }
            // No registry assigns id 0, and a small 8-byte integer would parse as that id.
            None => match SchemaId::split(bytes)? {
                (SchemaId::Id(0) | SchemaId::Guid(_), _) => return None,
                (id, payload) => (id, &bytes[..0], payload),
            },
        };
        Some(Ok(Framed {
            id,
            indexes,
            payload,
        }))
    }
}

/// Parses a schema with its references, within a memory budget of its own.
pub type Parse = Box<
    dyn Fn(SchemaType, String, Vec<Import>) -> BoxFuture<'static, anyhow::Result<Schema>>
        + Send
        + Sync,
>;

/// A key or value that names a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// `None` if the header with the id is malformed.
    pub id: Option<SchemaId>,
    /// The key or value as JSON.
    pub json: Result<String, Problem>,
}

/// Decodes keys and values with the schemas of one registry.
pub struct Decoder {
    client: Client,
    limits: DecoderLimits,
    notation: Notation,
    is_lossless: bool,
    parse: Option<Parse>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    schemas: HashMap<SchemaId, Arc<Schema>>,
    /// The ids and the memory of `schemas`, oldest first.
    order: VecDeque<(SchemaId, usize)>,
    schema_bytes: usize,
    /// These schemas exist, so loading them again does not count as a lookup.
    evicted: HashSet<SchemaId>,
    failures: HashMap<SchemaId, Problem>,
    lookups: usize,
    /// Set after a lookup times out, so that a page of records does not wait for each schema.
    is_unresponsive: bool,
    /// When everything but the schemas was last reset.
    since: Option<Instant>,
}

impl Cache {
    /// Returns the cached schema or problem, or `None` if the caller should query the registry.
    fn get(&mut self, id: SchemaId, lookups_max: usize) -> Result<Option<Arc<Schema>>, Problem> {
        if let Some(schema) = self.schemas.get(&id) {
            return Ok(Some(schema.clone()));
        }
        if self.since.is_none_or(|it| it.elapsed() >= FAILURE_TTL) {
            *self = Cache {
                schemas: std::mem::take(&mut self.schemas),
                order: std::mem::take(&mut self.order),
                schema_bytes: self.schema_bytes,
                since: Some(Instant::now()),
                ..Cache::default()
            };
        }
        if let Some(failure) = self.failures.get(&id) {
            return Err(failure.clone());
        }
        if self.is_unresponsive {
            return Err(Problem::outage(UNRESPONSIVE));
        }
        if self.evicted.contains(&id) {
            return Ok(None);
        }
        if self.lookups >= lookups_max {
            let message = "too many schema lookups: try again in 30 seconds";
            return Err(Problem::outage(message));
        }
        self.lookups += 1;
        Ok(None)
    }

    /// Evicts the oldest entries that the new one displaces.
    fn insert(&mut self, id: SchemaId, schema: Arc<Schema>, limits: DecoderLimits) {
        let bytes = schema.retained_bytes();
        while (self.order.len() >= limits.schemas
            || self.schema_bytes + bytes > limits.schema_bytes)
            && let Some((oldest, bytes)) = self.order.pop_front()
        {
            self.schemas.remove(&oldest);
            self.schema_bytes -= bytes;
            if self.evicted.len() < limits.schemas {
                self.evicted.insert(oldest);
            }
        }
        self.schema_bytes += bytes;
        self.order.push_back((id, bytes));
        self.schemas.insert(id, schema);
    }
}

impl Decoder {
    /// Creates a decoder with an empty cache.
    pub fn new(client: Client, limits: DecoderLimits, notation: Notation) -> Decoder {
        Decoder {
            client,
            limits,
            notation,
            is_lossless: false,
            parse: None,
            cache: Mutex::default(),
        }
    }

    /// Refuses data of which the JSON would lack a part.
    #[must_use]
    pub fn lossless(mut self) -> Decoder {
        self.is_lossless = true;
        self
    }

    /// Leaves the parsing of schemas to `parse`.
    #[must_use]
    pub fn with_parser(self, parse: Parse) -> Decoder {
        let parse = Some(parse);
        Decoder { parse, ..self }
    }

    /// The client of the decoder's registry.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Decodes a key or value, given its schema id header. Returns `None` if it names no schema.
    /// Decoding runs on the calling thread, and can take milliseconds.
    pub async fn decode(&self, header: Option<&[u8]>, bytes: &[u8]) -> Option<Decoded> {
        Some(match Framed::of(header, bytes)? {
            Ok(framed) => Decoded {
                id: Some(framed.id),
                json: self.decode_payload(framed).await,
            },
            Err(malformed) => malformed,
        })
    }

    async fn decode_payload(&self, framed: Framed<'_>) -> Result<String, Problem> {
        let Framed {
            id,
            indexes,
            payload,
        } = framed;
        let too_large = || Problem::new("the data is too large to decode");
        if payload.len() > self.limits.record_bytes {
            return Err(too_large());
        }
        let schema = self.find(id).await?;
        let decode = if self.is_lossless {
            Schema::decode_lossless
        } else {
            Schema::decode
        };
        let decoded = if schema.kind() == SchemaType::Protobuf && !indexes.is_empty() {
            decode(&schema, &[indexes, payload].concat(), self.notation)
        } else {
            decode(&schema, payload, self.notation)
        };
        match decoded {
            Ok(json) if json.len() > self.limits.record_bytes => Err(too_large()),
            decoded => Ok(decoded?),
        }
    }

    async fn find(&self, id: SchemaId) -> Result<Arc<Schema>, Problem> {
        let cached = self.cache.lock().unpoisoned().get(id, self.limits.lookups);
        if let Some(schema) = cached? {
            return Ok(schema);
        }
        let loaded = tokio::time::timeout(self.limits.load_timeout, self.load(id)).await;
        let mut cache = self.cache.lock().unpoisoned();
        cache.is_unresponsive |= loaded.is_err();
        let loaded = match loaded {
            Ok(Ok(schema)) => {
                let schema = Arc::new(schema);
                cache.insert(id, schema.clone(), self.limits);
                Ok(schema)
            }
            Ok(Err(error)) if is_inconclusive(&error) => {
                Err(Problem::outage(&format!("{error:#}")))
            }
            Ok(Err(error)) => Err(Problem::new(&format!("{error:#}"))),
            Err(_) => Err(Problem::outage(UNRESPONSIVE)),
        };
        if let Err(problem) = &loaded {
            cache.failures.insert(id, problem.clone());
        }
        loaded
    }

    async fn load(&self, id: SchemaId) -> anyhow::Result<Schema> {
        let definition = self.client.schema(id).await;
        let mut definition = definition.context("cannot fetch the schema")?;
        // A JSON Schema record is already JSON, so it is readable even if its schema is not.
        if definition.schema_type == SchemaType::Json {
            definition.schema = "{}".to_owned();
            definition.references.clear();
        }
        let (references, bytes) = (self.limits.references, self.limits.schema_bytes);
        let Some(parse) = &self.parse else {
            return (self.client.parse_within(&definition, references, bytes)).await;
        };
        let imports = (self.client).imports(&definition.references, references, bytes / 4);
        let imports = imports.await?;
        let schema = parse(definition.schema_type, definition.schema, imports).await;
        let schema = schema.context("cannot parse the schema")?;
        ensure!(
            schema.retained_bytes() <= bytes,
            "the parsed schema needs more than {bytes} bytes of memory"
        );
        Ok(schema)
    }
}

/// Whether a lookup error is inconclusive about the record's validity. With a missing permission or
/// a wrong URL, the lookup fails even if the schema exists.
fn is_inconclusive(error: &anyhow::Error) -> bool {
    let is_refusal = |it: &ApiError| matches!(it.status.as_u16(), 403 | 404) && !it.is_not_found();
    is_outage(error) || ApiError::of(error).is_some_and(is_refusal)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use serde_json::json;

    use super::*;
    use crate::testing::{mock, registry, response};

    const GUID: &str = "61616161-6161-6161-6161-616161616161";
    const LIMITS: DecoderLimits = DecoderLimits {
        record_bytes: 100,
        schemas: 10,
        schema_bytes: 1 << 20,
        lookups: 5,
        references: 10,
        load_timeout: Duration::from_secs(60),
    };

    /// Returns a decoder, and the number of its requests.
    fn decoder() -> (Decoder, Arc<AtomicUsize>) {
        let item = r#"{"type":"record","name":"Item","fields":[{"name":"n","type":"int"}]}"#;
        let cart = r#"{"type":"record","name":"Cart","fields":[{"name":"item","type":"Item"}]}"#;
        let proto = "message A {} message B { optional int32 n = 1; }";
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = requests.clone();
        let client = mock(move |request| {
            counted.fetch_add(1, Ordering::Relaxed);
            let described = match request.uri().path() {
                "/schemas/ids/4" => return response(403, json!({ "error_code": 40301 })),
                "/schemas/ids/5" => return response(404, json!({})),
                "/schemas/ids/6" => return response(503, json!({})),
                "/schemas/ids/7" => json!({ "schema": cart, "references": [
                    { "name": "Item", "subject": "a/item", "version": 2 }
                ] }),
                "/subjects/a%2Fitem/versions/2" => json!({
                    "subject": "a/item", "version": 2, "id": 1, "schema": item, "references": null
                }),
                "/schemas/ids/8" => json!({ "schema": "unparsable", "schemaType": "JSON" }),
                path if path == format!("/schemas/guids/{GUID}") => {
                    json!({ "schema": proto, "schemaType": "PROTOBUF" })
                }
                _ => return response(404, json!({ "error_code": 40403 })),
            };
            response(200, described)
        });
        (Decoder::new(client, LIMITS, Notation::Plain), requests)
    }

    #[tokio::test]
    async fn records_are_decoded_with_the_schema_id_in_their_prefix_or_header() {
        let (decoder, requests) = decoder();
        let guid = Some(&b"\x01aaaaaaaaaaaaaaaa\x02\x02"[..]);
        let (seven, eight) = (json!({ "id": 7 }), json!({ "id": 8 }));
        for (header, bytes, text, id) in [
            (None, &b"\0\0\0\0\x07\x06"[..], r#"{"item":{"n":3}}"#, seven),
            (None, b"\0\0\0\0\x08[1]", "[1]", eight.clone()),
            (Some(&b"\0\0\0\0\x08"[..]), b"[1]", "[1]", eight),
            (guid, b"\x08\x05", r#"{"n":5}"#, json!({ "guid": GUID })),
            (guid, b"", "{}", json!({ "guid": GUID })),
        ] {
            let decoded = decoder.decode(header, bytes).await.unwrap();
            assert_eq!(json!(decoded.id), id);
            assert_eq!(decoded.json.unwrap(), text);
        }
        assert_eq!(requests.load(Ordering::Relaxed), 4, "schemas are cached");
        assert!(decoder.decode(None, b"plain text").await.is_none());
        assert!(decoder.decode(None, &42_u64.to_be_bytes()).await.is_none());
    }

    #[tokio::test]
    async fn a_decode_error_distinguishes_a_bad_record_from_a_registry_outage() {
        let (decoder, _) = decoder();
        for (header, bytes, reason, is_outage) in [
            (None, &b"\0\0\0\0\x09\x06"[..], "404", false),
            (None, b"\0\0\0\0\x08[1", "does not match", false),
            (Some(&b"\x01short"[..]), b"[1]", "is malformed", false),
            (Some(&b"\0\0\0\0\x08"[..]), &[b'1'; 101], "too large", false),
            (None, b"\0\0\0\0\x06", "503", true),
            (None, b"\0\0\0\0\x04", "403", true),
            (None, b"\0\0\0\0\x05", "404", true),
        ] {
            let decoded = decoder.decode(header, bytes).await.unwrap();
            let problem = decoded.json.unwrap_err();
            assert!(problem.message.contains(reason), "{problem}");
            assert_eq!(problem.is_outage, is_outage, "{problem}");
        }
    }

    #[tokio::test]
    async fn parsed_schemas_are_limited_by_their_memory() {
        let client = mock(|request| {
            let is_large = request.uri().path().ends_with('9');
            let values = vec![0; if is_large { 40_000 } else { 9_000 }];
            let schema = json!({ "type": "int", "padding": values }).to_string();
            response(200, json!({ "schema": schema }))
        });
        let alone = Decoder::new(client.clone(), LIMITS, Notation::Plain);
        let refused = alone.decode(None, &[0, 0, 0, 0, 1, 6]).await.unwrap().json;
        assert!(
            refused
                .unwrap_err()
                .message
                .contains("parsing the schema needs")
        );
        let parse: Parse = Box::new(|kind, text, imports| {
            Box::pin(async move { Ok(registry().parse(kind, &text, imports).await?) })
        });
        let decoder = Decoder::new(client, LIMITS, Notation::Plain).with_parser(parse);
        let decode = async |id| decoder.decode(None, &[0, 0, 0, 0, id, 6]).await.unwrap();
        // Reloads exceed the limit of lookups.
        for id in [1, 2, 3].repeat(LIMITS.lookups) {
            assert_eq!(decode(id).await.json.unwrap(), "3");
        }
        assert_eq!(decoder.cache.lock().unpoisoned().schemas.len(), 2);
        let problem = decode(9).await.json.unwrap_err();
        assert!(problem.message.contains("bytes of memory"), "{problem}");
    }

    #[tokio::test]
    async fn binary_data_causes_a_limited_number_of_lookups() {
        let (decoder, requests) = decoder();
        for byte in [1, 1, 1, 2, 3, 4, 5, 6, 7] {
            let decoded = decoder.decode(None, &[0, byte, 0, 0, 0]).await.unwrap();
            let is_limited = decoded.json.unwrap_err().message.contains("too many");
            assert_eq!(is_limited, byte > 5);
        }
        assert_eq!(requests.load(Ordering::Relaxed), LIMITS.lookups);
    }
}
