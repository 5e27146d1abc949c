//! Records as JSON lines, which `drave consume --output json` writes and
//! `drave produce --input json` reads.
//!
//! The format is lossless: bytes that are not UTF-8 are encoded as base64, and a missing key or
//! value as null.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use drave_client::Record;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// A record with its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JsonRecord {
    topic: String,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Content>,
    value: Option<Content>,
    headers: Vec<Header>,
}

/// Header names may occur more than once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Header {
    name: String,
    value: Option<Content>,
}

/// UTF-8 is a string, other bytes are `{"base64": "…"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Content {
    /// Valid UTF-8, written as a JSON string.
    Text(String),
    /// Arbitrary bytes, written as Base64.
    Binary(Binary),
}

/// Bytes that serialize as `{"base64": "…"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Binary {
    #[serde(serialize_with = "encode")]
    base64: Bytes,
}

fn encode<S: serde::Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Content, D::Error> {
        deserializer.deserialize_any(ContentVisitor)
    }
}

struct ContentVisitor;

const EXPECTED: &str = r#"text, null, or {"base64": "…"} for other bytes"#;

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(EXPECTED)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Content, E> {
        Ok(Content::Text(text.to_owned()))
    }

    fn visit_string<E: Error>(self, text: String) -> Result<Content, E> {
        Ok(Content::Text(text))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Content, A::Error> {
        let other = || A::Error::custom(format_args!("expected {EXPECTED}"));
        let field: Option<String> = map.next_key()?;
        if field.as_deref() != Some("base64") {
            return Err(other());
        }
        let text: String = map.next_value()?;
        let bytes = STANDARD.decode(text).map_err(A::Error::custom)?;
        match map.next_key::<String>()? {
            Some(_) => Err(other()),
            None => Ok(Content::Binary(Binary {
                base64: bytes.into(),
            })),
        }
    }
}

impl From<&Bytes> for Content {
    fn from(bytes: &Bytes) -> Content {
        match std::str::from_utf8(bytes) {
            Ok(text) => Content::Text(text.to_owned()),
            Err(_) => Content::Binary(Binary {
                base64: bytes.clone(),
            }),
        }
    }
}

impl Content {
    /// Size in bytes, without the JSON encoding.
    pub fn bytes(&self) -> usize {
        match self {
            Content::Text(text) => text.len(),
            Content::Binary(binary) => binary.base64.len(),
        }
    }
}

impl From<Content> for Bytes {
    fn from(content: Content) -> Bytes {
        match content {
            Content::Text(text) => text.into(),
            Content::Binary(binary) => binary.base64,
        }
    }
}

impl JsonRecord {
    /// Converts a record that was fetched from the given partition.
    pub fn new(topic: &str, partition: i32, record: &Record) -> JsonRecord {
        let header = |(name, value): &(String, Option<Bytes>)| Header {
            name: name.clone(),
            value: value.as_ref().map(Content::from),
        };
        JsonRecord {
            topic: topic.to_owned(),
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.as_ref().map(Content::from),
            value: record.value.as_ref().map(Content::from),
            headers: record.headers.iter().map(header).collect(),
        }
    }
}
