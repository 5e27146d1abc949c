//! Decodes Avro, Protobuf and JSON Schema records, as Confluent's serializers write them, to JSON.
//!
//! Records and schemas are untrusted. The output is limited in size and depth, and every failure,
//! including a panic in a library, becomes a reason that is shown beside the raw bytes.

mod avro;
mod id;
mod protobuf;
mod registry;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use drave_base::limits::CONSOLE_RECORD_BYTES_MAX;
use drave_config::Config;
use serde::Serialize;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;

use self::avro::Avro;
use self::id::SchemaId;
use self::protobuf::Protobuf;
use self::registry::Registry;

const PROBLEM_CHARS_MAX: usize = 300;

enum Schema {
    Avro(Avro),
    Protobuf(Protobuf),
    Json,
}

impl Schema {
    /// If the schema id is in a record header, `header` holds the bytes that follow the id.
    fn decode(&self, header: Option<&[u8]>, payload: &[u8]) -> Option<String> {
        match self {
            Schema::Avro(avro) => avro.read(payload),
            Schema::Protobuf(protobuf) => {
                protobuf.read(&[header.unwrap_or_default(), payload].concat())
            }
            Schema::Json => {
                let text = std::str::from_utf8(payload).ok()?;
                serde_json::from_str::<IgnoredAny>(text).ok()?;
                Some(text.to_owned())
            }
        }
    }
}

/// The schema of a key or value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WriterSchema {
    /// `None` if the header with the id is malformed.
    #[serde(flatten)]
    id: Option<SchemaId>,
    /// Why the key or value is not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
}

/// A key or value as JSON, if it can be decoded.
pub(crate) struct Read {
    pub(crate) json: Option<Bytes>,
    pub(crate) by: WriterSchema,
}

impl Read {
    fn new(id: Option<SchemaId>, json: anyhow::Result<String>) -> Read {
        // An error can quote the schema, and is sent with every record.
        let shorten = |error| {
            format!("{error:#}")
                .chars()
                .take(PROBLEM_CHARS_MAX)
                .collect()
        };
        let problem = json.as_ref().err().map(shorten);
        Read {
            json: json.ok().map(Bytes::from),
            by: WriterSchema { id, problem },
        }
    }
}

/// The schema registry, if one is configured.
#[derive(Clone, Default)]
pub(crate) struct Schemas(Option<Arc<Registry>>);

impl Schemas {
    pub(crate) fn of(config: &Config) -> anyhow::Result<Schemas> {
        Ok(Schemas(Registry::of(config)?.map(Arc::new)))
    }

    /// Decodes a key or value, given its schema id header. Returns `None` if it names no schema.
    /// Blocks while a schema is fetched.
    pub(crate) fn read(&self, header: Option<&[u8]>, bytes: &[u8]) -> Option<Read> {
        let registry = self.0.as_ref()?;
        let (id, header, payload) = match header.map(SchemaId::split) {
            Some(Some((id, rest))) => (id, Some(rest), bytes),
            Some(None) => {
                let malformed = anyhow::anyhow!("the schema id header is malformed");
                return Some(Read::new(None, Err(malformed)));
            }
            // No registry assigns id 0, and a small 8-byte integer would parse as that id.
            None => match SchemaId::split(bytes)? {
                (SchemaId::Id(0) | SchemaId::Guid(_), _) => return None,
                (id, payload) => (id, None, payload),
            },
        };
        Some(Read::new(Some(id), decode(registry, id, header, payload)))
    }
}

fn decode(
    registry: &Registry,
    id: SchemaId,
    header: Option<&[u8]>,
    payload: &[u8],
) -> anyhow::Result<String> {
    anyhow::ensure!(
        payload.len() <= CONSOLE_RECORD_BYTES_MAX,
        "the data is too large to decode"
    );
    let schema = Handle::current().block_on(registry.find(id))?;
    let json = catch_unwind(AssertUnwindSafe(|| schema.decode(header, payload)));
    let json = json.ok().context("the decoder failed on this data")?;
    json.context("the data does not match its schema, or is too large or too deeply nested")
}
