//! A key, a value or a header value in JSON: a string if it is UTF-8, and base64 otherwise.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Bytes in JSON: a string if they are valid UTF-8, and `{"base64": "…"}` otherwise.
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

impl From<Content> for Vec<u8> {
    fn from(content: Content) -> Vec<u8> {
        match content {
            Content::Text(text) => text.into(),
            Content::Binary(binary) => binary.base64.into(),
        }
    }
}
