//! Encodes JSON, in the form that `decode` writes, to a Protobuf message.
//!
//! As in the standard mapping, a field can have its declared name, a number can be a string, an
//! enum value can be a number, and `null` omits a field.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::decode::{DEPTH_MAX, TIMESTAMP, descend, wrapped};
use super::error::{invalid, within};
use super::scalar::Scalar;
use super::types::{Cardinality, FieldType, Kind, MessageType, Types};
use super::wire::{self, Wire};
use crate::Error;
use crate::json::Json;

pub(super) fn encode(types: &Types, message: usize, json: &Json) -> Result<Vec<u8>, Error> {
    Encoder(types).message(&types.messages[message], json, DEPTH_MAX)
}

struct Encoder<'a>(&'a Types);

/// A value without its tag.
enum Encoded {
    Number(u64),
    Bytes(Vec<u8>),
}

impl Encoded {
    fn wire(&self) -> Wire<'_> {
        match self {
            Encoded::Number(number) => Wire::Number(*number),
            Encoded::Bytes(bytes) => Wire::Bytes(bytes),
        }
    }
}

impl Encoder<'_> {
    fn message(&self, message: &MessageType, json: &Json, depth: usize) -> Result<Vec<u8>, Error> {
        let (depth, mut out) = (descend(depth)?, Vec::new());
        let object = match (json, wrapped(message)) {
            (Json::String(text), _) if message.full_name == TIMESTAMP => return timestamp(text),
            (_, Some(field)) if json.get("value").is_none() => {
                return self.field(field, json, depth, &mut out).map(|()| out);
            }
            (Json::Object(object), _) => object,
            _ => {
                return Err(expected(
                    &format!("an object for {}", message.full_name),
                    json,
                ));
            }
        };
        let (mut values, mut oneofs) = (BTreeMap::new(), HashMap::new());
        for (name, value) in object.iter() {
            let Some(&index) = message.field_names.get(name) else {
                return Err(invalid(format_args!(
                    "{} has no field '{name}'",
                    message.full_name
                )));
            };
            if *value == Json::Null {
                continue;
            }
            if values.insert(index, value).is_some() {
                return Err(invalid(format_args!("the field '{name}' is set twice")));
            }
            if let Some(other) = message.fields[index]
                .oneof
                .and_then(|it| oneofs.insert(it, name))
            {
                return Err(invalid(format_args!(
                    "'{other}' and '{name}' are in the same oneof"
                )));
            }
        }
        if let Some(index) = message.required.iter().find(|it| !values.contains_key(*it)) {
            let name = &message.fields[*index].name;
            return Err(invalid(format_args!(
                "the required field '{name}' is missing"
            )));
        }
        for (index, value) in values {
            let field = &message.fields[index];
            let result = self.field(field, value, depth, &mut out);
            result.map_err(|error| within(&field.name, error))?;
        }
        Ok(out)
    }

    fn field(
        &self,
        field: &FieldType,
        json: &Json,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let (number, wire_type) = (field.number, field.wire_type());
        match (self.0.map_entry(field), json) {
            (Some(entry), Json::Object(object)) => {
                for (key, value) in object.iter() {
                    let entry = self.map_entry(entry, key, value, depth);
                    let entry = entry.map_err(|error| within(key, error))?;
                    wire::put_field(out, number, wire::LENGTH, Wire::Bytes(&entry));
                }
            }
            (Some(_), _) => return Err(expected("an object", json)),
            (None, Json::Array(items)) if field.is_repeated() => {
                let mut packed = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    let value = self.value(field.kind, item, depth);
                    let value = value.map_err(|error| within(index, error))?;
                    if field.is_packed {
                        wire::put_value(&mut packed, wire_type, value.wire());
                    } else {
                        wire::put_field(out, number, wire_type, value.wire());
                    }
                }
                if !packed.is_empty() {
                    wire::put_field(out, number, wire::LENGTH, Wire::Bytes(&packed));
                }
            }
            (None, _) if field.is_repeated() => return Err(expected("an array", json)),
            (None, _) => {
                let value = self.value(field.kind, json, depth)?;
                let is_default = matches!(value.wire(), Wire::Number(0) | Wire::Bytes([]));
                if !is_default || field.cardinality != Cardinality::Implicit {
                    wire::put_field(out, number, wire_type, value.wire());
                }
            }
        }
        Ok(())
    }

    fn map_entry(
        &self,
        fields: [&FieldType; 2],
        key: &str,
        value: &Json,
        depth: usize,
    ) -> Result<Vec<u8>, Error> {
        let (depth, mut out) = (descend(depth)?, Vec::new());
        let key = Json::String(key.to_owned());
        for (field, json) in fields.into_iter().zip([&key, value]) {
            if *json != Json::Null {
                let value = self.value(field.kind, json, depth)?;
                wire::put_field(&mut out, field.number, field.wire_type(), value.wire());
            }
        }
        Ok(out)
    }

    fn value(&self, kind: Kind, json: &Json, depth: usize) -> Result<Encoded, Error> {
        let encoded = match (kind, json) {
            (Kind::Message(index), _) => {
                return self
                    .message(&self.0.messages[index], json, depth)
                    .map(Encoded::Bytes);
            }
            (Kind::Scalar(Scalar::String | Scalar::Bytes), Json::String(text)) => {
                Some(Encoded::Bytes(text.as_bytes().to_vec()))
            }
            (Kind::Scalar(Scalar::Bytes), Json::Object(object)) if object.len() == 1 => {
                let text = json.get("base64").and_then(Json::as_str);
                text.and_then(|it| BASE64_STANDARD.decode(it).ok())
                    .map(Encoded::Bytes)
            }
            (Kind::Scalar(scalar), _) => number(scalar, json).map(Encoded::Number),
            (Kind::Enum(index), _) => {
                let named = json
                    .as_str()
                    .and_then(|it| self.0.enums[index].numbers.get(it));
                let named = named.map(|it| *it as u64);
                named
                    .or_else(|| number(Scalar::Int32, json))
                    .map(Encoded::Number)
            }
        };
        encoded.ok_or_else(|| expected(self.0.name(kind), json))
    }
}

fn expected(what: &str, found: &Json) -> Error {
    invalid(format_args!("expected {what}, but found {found}"))
}

/// The wire value of a number or a boolean.
fn number(scalar: Scalar, json: &Json) -> Option<u64> {
    let text = match json {
        Json::Bool(_) | Json::Number(_) => &json.to_string(),
        Json::String(text) => text,
        _ => return None,
    };
    // `"NaN"` and `"Infinity"` are values, but a number that overflows is not.
    let is_named = !text.contains(|it: char| it.is_ascii_digit());
    match scalar {
        Scalar::Bool => text.parse::<bool>().ok().map(u64::from),
        Scalar::Double => {
            let value: f64 = text.parse().ok()?;
            (value.is_finite() || is_named).then(|| value.to_bits())
        }
        Scalar::Float => {
            let value: f32 = text.parse().ok()?;
            (value.is_finite() || is_named).then(|| value.to_bits().into())
        }
        _ => {
            // A larger float may have lost digits.
            let is_exact = |it: &f64| it.fract() == 0.0 && it.abs() < (1_u64 << 53) as f64;
            let from_float = || text.parse().ok().filter(is_exact).map(|it| it as i128);
            scalar.integer_to_wire(text.parse().ok().or_else(from_float)?)
        }
    }
}

fn timestamp(text: &str) -> Result<Vec<u8>, Error> {
    let malformed = |_| invalid(format_args!("'{text}' is not an RFC 3339 timestamp"));
    let at = chrono::DateTime::parse_from_rfc3339(text).map_err(malformed)?;
    // The library counts a leap second in the nanoseconds.
    let nanos = at.timestamp_subsec_nanos().min(999_999_999);
    let mut out = Vec::new();
    for (number, value) in [(1, at.timestamp() as u64), (2, nanos.into())] {
        if value != 0 {
            wire::put_field(&mut out, number, wire::VARINT, Wire::Number(value));
        }
    }
    Ok(out)
}
