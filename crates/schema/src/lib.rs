//! Avro, Protobuf and JSON Schema, as schema registries and their serializers use them.
//!
//! Schemas and records are untrusted. Every function is pure and limits its time, memory and
//! recursion ([`limits`]); a 2 MiB stack suffices. A call can take many milliseconds, so async code
//! makes it on a blocking thread, or within [`limits::briefly`]. No reference is ever downloaded or
//! read from a file.

mod avro;
mod budget;
mod decimal;
mod heap;
mod id;
pub mod json;
mod json_schema;
pub mod limits;
mod protobuf;
#[cfg(test)]
mod test_support;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::avro::Avro;
use self::heap::Heap;
pub use self::id::SchemaId;
use self::json_schema::JsonSchema;
use self::protobuf::Protobuf;

/// A schema language, with the names of the REST API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// Apache Avro.
    #[default]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl SchemaType {
    /// The name in the REST API.
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "PROTOBUF",
        }
    }
}

/// The text of a referenced schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The name of the reference: an Avro type name, a Protobuf import path, or a `$ref` URL.
    pub name: String,
    /// The schema, in the language of the schema that refers to it.
    pub text: String,
}

/// How strictly a schema is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// Accepts what Confluent's registry accepts in a registration.
    New,
    /// Also accepts what any registry may have stored, such as Avro names with hyphens.
    Stored,
}

/// How a record is written as JSON. A JSON Schema record is the same in both notations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notation {
    /// For people: bytes are text, and decimals and 64-bit integers are numbers.
    Plain,
    /// Avro's JSON encoding, or Protobuf's JSON mapping.
    Standard,
}

/// The result of [`Schema::encode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The bytes that follow a schema id.
    pub payload: Vec<u8>,
    /// Set if no notation was selected, and the input may have meant another value.
    pub warning: Option<String>,
}

/// Why a schema or a record was refused. The text names the position or the field path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The schema or the record is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The input exceeds one of the [`limits`].
    #[error("{0}")]
    Limit(String),
}

/// One reason why a reader cannot read all data of a writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// The `errorType` in the REST API's messages, such as `TYPE_MISMATCH`.
    pub kind: &'static str,
    /// The field path, with names instead of indexes.
    pub path: String,
    /// A sentence for people. It calls the two schemas "the reader" and "the writer".
    pub reason: String,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, self.reason)
    }
}

/// A parsed schema, with the schemas that it refers to.
pub struct Schema {
    parsed: Parsed,
    /// Without the compiled patterns.
    heap_bytes: usize,
}

enum Parsed {
    Avro(Avro),
    Json(JsonSchema),
    Protobuf(Protobuf),
}

/// Calls the same method in each language.
macro_rules! dispatch {
    ($schema:expr, $it:ident => $call:expr) => {
        match &$schema.parsed {
            Parsed::Avro($it) => $call,
            Parsed::Json($it) => $call,
            Parsed::Protobuf($it) => $call,
        }
    };
}

impl Schema {
    /// `imports` are the direct and indirect references, each after those that it refers to.
    pub fn parse(
        kind: SchemaType,
        text: &str,
        imports: &[Import],
        strictness: Strictness,
    ) -> Result<Schema, Error> {
        limits::admit(kind, text, imports)?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let parsed = contain_panic(|| match kind {
            SchemaType::Avro => Avro::parse(text, imports, strictness).map(Parsed::Avro),
            SchemaType::Json => JsonSchema::parse(text, imports, strictness).map(Parsed::Json),
            SchemaType::Protobuf => {
                Protobuf::parse(text, imports, strictness).map(Parsed::Protobuf)
            }
        });
        let mut schema = Schema {
            parsed: parsed?,
            heap_bytes: 0,
        };
        schema.heap_bytes = dispatch!(schema, it => it.heap_bytes());
        Ok(schema)
    }

    /// The memory that the schema occupies. It grows when a pattern is first used.
    pub fn retained_bytes(&self) -> usize {
        let patterns = match &self.parsed {
            Parsed::Json(schema) => schema.compiled_bytes(),
            Parsed::Avro(_) | Parsed::Protobuf(_) => 0,
        };
        size_of::<Schema>() + self.heap_bytes + patterns
    }

    /// The schema's language.
    pub fn kind(&self) -> SchemaType {
        match self.parsed {
            Parsed::Avro(_) => SchemaType::Avro,
            Parsed::Json(_) => SchemaType::Json,
            Parsed::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// The text that a registry stores. Only the formatting is removed.
    pub fn canonical(&self) -> String {
        dispatch!(self, it => it.canonical())
    }

    /// The canonical text with sorted properties and qualified names, for `normalize=true`.
    pub fn normalized(&self) -> String {
        dispatch!(self, it => it.normalized())
    }

    /// The text for the REST API's `format` parameter, or `None` if the language lacks that format.
    pub fn formatted(&self, format: &str) -> Option<String> {
        dispatch!(self, it => it.formatted(format))
    }

    /// Lists why this schema cannot read all data of `writer`.
    pub fn incompatibilities(&self, writer: &Schema) -> Result<Vec<Incompatibility>, Error> {
        contain_panic(|| match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                reader.incompatibilities(writer)
            }
            _ => Ok(vec![Incompatibility {
                kind: "SCHEMA_TYPE_CHANGED",
                path: "/".to_owned(),
                reason: "Incompatible because of different schema type".to_owned(),
            }]),
        })
    }

    /// The names that `RecordNameStrategy` can derive from this schema: an Avro record's full name,
    /// a JSON Schema's title, or the full names of all Protobuf messages.
    pub fn record_names(&self) -> Vec<String> {
        dispatch!(self, it => it.record_names())
    }

    /// The fields of an Avro record, the `properties` of a JSON Schema, or the fields of all
    /// top-level Protobuf messages.
    pub fn field_names(&self) -> Vec<String> {
        let json = || serde_json::from_str::<Value>(&self.canonical()).unwrap_or_default();
        match &self.parsed {
            Parsed::Avro(_) => (json()["fields"].as_array().into_iter().flatten())
                .filter_map(|field| Some(field["name"].as_str()?.to_owned()))
                .collect(),
            Parsed::Json(_) => (json()["properties"].as_object().into_iter().flatten())
                .map(|(name, _)| name.clone())
                .collect(),
            Parsed::Protobuf(schema) => schema.field_names(),
        }
    }

    /// Decodes the bytes that follow a schema id to JSON. For Protobuf they start with the message
    /// indexes.
    pub fn decode(&self, payload: &[u8], notation: Notation) -> Result<String, Error> {
        contain_panic(|| match &self.parsed {
            Parsed::Avro(schema) => schema.decode(payload, notation),
            Parsed::Json(schema) => schema.decode(payload),
            Parsed::Protobuf(schema) => schema.decode(payload, notation),
        })
    }

    /// Like [`Schema::decode`], but refuses a Protobuf message with fields that the schema lacks.
    pub fn decode_lossless(&self, payload: &[u8], notation: Notation) -> Result<String, Error> {
        match &self.parsed {
            Parsed::Protobuf(schema) => contain_panic(|| schema.decode_lossless(payload, notation)),
            _ => self.decode(payload, notation),
        }
    }

    /// Encodes JSON to the bytes that follow a schema id; the reverse of [`Schema::decode`].
    /// `message` selects a Protobuf message by name; the default is the first. `notation` is
    /// `None` if the user selected none.
    pub fn encode(
        &self,
        json: &str,
        message: Option<&str>,
        notation: Option<Notation>,
    ) -> Result<Encoded, Error> {
        let certain = |payload| Encoded {
            payload,
            warning: None,
        };
        contain_panic(|| match (&self.parsed, message) {
            (Parsed::Protobuf(schema), _) => schema.encode(json, message, notation),
            (_, Some(_)) => Err(Error::Invalid(
                "only a Protobuf schema has messages to select".to_owned(),
            )),
            (Parsed::Avro(schema), None) => schema.encode(json, notation).map(certain),
            (Parsed::Json(schema), None) => schema.encode(json).map(certain),
        })
    }

    /// Encodes the standard notation, for a sender that cannot select a notation. Refuses an Avro
    /// decimal such as `"123.45"`, whose characters that notation would store as bytes.
    pub fn encode_unambiguous(&self, json: &str) -> Result<Vec<u8>, Error> {
        match &self.parsed {
            Parsed::Avro(schema) => contain_panic(|| schema.encode_unambiguous(json)),
            _ => Ok(self.encode(json, None, Some(Notation::Standard))?.payload),
        }
    }
}

/// Turns a panic in a library into an error.
fn contain_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let failed = |_| Err(Error::Invalid("the input cannot be processed".to_owned()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(failed)
}
