//! Encodes JSON keys and values with their schemas, as Confluent's serializers do.

use anyhow::{Context, bail};
use drave_registry_client::{KEY_HEADER, VALUE_HEADER};
use drave_schema::{Notation, Schema};

/// A schema of a registry.
pub struct Encoder {
    /// The schema id, which precedes the encoded data.
    pub id: u32,
    /// The parsed schema.
    pub schema: Schema,
    /// The Protobuf message type to encode; `None` selects the first message type.
    pub message: Option<String>,
    /// The notation of the JSON, if the user has selected one.
    pub notation: Option<Notation>,
}

/// The name of the key and of the value in errors, and the header that would override its id.
pub(super) const SIDES: [(&str, &str); 2] = [("key", KEY_HEADER), ("value", VALUE_HEADER)];

impl Encoder {
    pub(super) fn encode(&self, json: &[u8]) -> anyhow::Result<Vec<u8>> {
        let json = str::from_utf8(json).context("the JSON is not UTF-8")?;
        let encoded = self
            .schema
            .encode(json, self.message.as_deref(), self.notation)?;
        if let Some(ambiguity) = encoded.warning {
            bail!(ambiguity);
        }
        let mut bytes = Vec::with_capacity(5 + encoded.payload.len());
        bytes.push(0);
        bytes.extend(self.id.to_be_bytes());
        bytes.extend(encoded.payload);
        Ok(bytes)
    }
}
