//! The well-known types that are not JSON objects of their fields.
//!
//! `prost-reflect` converts the types that are strings. It cannot convert whole records: its
//! decoder takes hundreds of bytes for each small message, its JSON mapping follows nested `Any`
//! messages without a limit, and it drops a field with the value -0.0.

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use serde::de::value::{Error, StrDeserializer};

use super::types::{FieldType, MessageType};
use super::wire::Wire;
use crate::Notation::{self, Standard};

pub(super) const NULL_VALUE: &str = "google.protobuf.NullValue";
pub(super) const VALUE: &str = "google.protobuf.Value";
/// Limits the memory that the library takes for the paths of a `FieldMask`.
const TEXT_BYTES_MAX: usize = 64 << 10;
const WRAPPERS: [&str; 9] = [
    "Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64",
];

/// The JSON of a message.
pub(super) enum Shape<'a> {
    Object,
    Text,
    /// The JSON of its only field.
    Field(&'a FieldType),
    /// The JSON of the field that is set.
    Value,
    /// The fields of the packed message, and `@type`.
    Any,
}

impl Shape<'_> {
    pub(super) fn of(message: &MessageType, notation: Notation) -> Shape<'_> {
        let name = message.full_name.strip_prefix("google.protobuf.");
        let is_wrapper = |name: &str| WRAPPERS.contains(&name.trim_end_matches("Value"));
        match (name.unwrap_or_default(), notation, &message.fields[..]) {
            ("Timestamp", _, _) | ("Duration" | "FieldMask", Standard, _) => Shape::Text,
            ("Struct" | "ListValue", Standard, [field]) => Shape::Field(field),
            ("Value", Standard, _) => Shape::Value,
            ("Any", Standard, _) => Shape::Any,
            (name, _, [field]) if is_wrapper(name) => Shape::Field(field),
            _ => Shape::Object,
        }
    }
}

/// Returns `None` if no text stands for the message. The library would write another value for a
/// duration with two signs, for example.
pub(super) fn to_text(message: &MessageType, parts: &[Wire<'_>]) -> Option<String> {
    let descriptor = DescriptorPool::global().get_message_by_name(&message.full_name)?;
    let bytes: Vec<u8> = parts.iter().flat_map(|it| it.bytes()).copied().collect();
    let bytes = (bytes.len() <= TEXT_BYTES_MAX).then_some(&bytes[..])?;
    let mut decoded = DynamicMessage::decode(descriptor, bytes).ok()?;
    decoded.take_unknown_fields().for_each(drop);
    let text = String::deserialize(serde_json::to_value(&decoded).ok()?).ok()?;
    (from_text(message, &text)? == decoded.encode_to_vec()).then_some(text)
}

pub(super) fn from_text(message: &MessageType, text: &str) -> Option<Vec<u8>> {
    let descriptor = DescriptorPool::global().get_message_by_name(&message.full_name)?;
    // The library refuses some forms of RFC 3339, such as a space before the time.
    let time = chrono::DateTime::parse_from_rfc3339(text).map(|it| it.to_rfc3339());
    let text: StrDeserializer<Error> = time.as_deref().unwrap_or(text).into_deserializer();
    let message = DynamicMessage::deserialize(descriptor, text).ok()?;
    Some(message.encode_to_vec())
}
