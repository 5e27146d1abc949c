//! Encodes JSON, in the notations that `decode` writes, to a Protobuf message.
//!
//! In both notations, a field can have its declared name, a number can be a string, an enum value
//! can be a number, and `null` omits a field.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};

use super::error::{descend, invalid, within};
use super::scalar::Scalar;
use super::types::{Cardinality, FieldType, Kind, MessageType, Types};
use super::well_known::{self, NULL_VALUE, Shape, VALUE};
use super::wire::{self, Wire};
use crate::Notation::{self, Plain, Standard};
use crate::decimal::Decimal;
use crate::json::Json;
use crate::limits::{charge, temporarily};
use crate::{Encoded, Error};

/// An item of 2 characters can have 11 bytes, which are copied into the enclosing message.
const ITEM_BYTES: usize = 24;
const AMBIGUOUS: &str = "plain JSON and Protobuf's JSON mapping read the record differently, as \
    with bytes that may be text or base64; pass --notation plain or --notation standard";

/// Without a notation, the JSON is plain, and is compared with its standard reading.
pub(super) fn encode(
    types: &Types,
    message: &MessageType,
    json: &Json,
    notation: Option<Notation>,
) -> Result<Encoded, Error> {
    let encode = |notation| Encoder { types, notation }.message(message, json, 0);
    let standard = notation.is_none().then(|| encode(Standard).ok()).flatten();
    let payload = encode(notation.unwrap_or(Plain)).map_err(|error| match standard {
        Some(_) => invalid!("{error}; the record needs --notation standard"),
        None => error,
    })?;
    let warning = (standard.is_some_and(|it| it != payload)).then(|| AMBIGUOUS.to_owned());
    Ok(Encoded { payload, warning })
}

struct Encoder<'a> {
    types: &'a Types,
    notation: Notation,
}

impl Encoder<'_> {
    fn message(&self, message: &MessageType, json: &Json, depth: usize) -> Result<Vec<u8>, Error> {
        let (depth, is_plain) = (descend(depth)?, self.notation == Plain);
        let mismatch = || expected(&message.full_name, json);
        match (Shape::of(message, self.notation), json) {
            (Shape::Text, Json::String(text)) => {
                well_known::from_text(message, text).ok_or_else(mismatch)
            }
            (Shape::Field(field), _) if !is_plain || json.get("value").is_none() => {
                self.field(field, json, depth)
            }
            (Shape::Value, _) => {
                let number = match json {
                    Json::Null => 1,
                    Json::Number(_) => 2,
                    Json::String(_) => 3,
                    Json::Bool(_) => 4,
                    Json::Object(_) => 5,
                    Json::Array(_) => 6,
                };
                self.field(message.field(number).ok_or_else(mismatch)?, json, depth)
            }
            (Shape::Any, Json::Object(object)) if object.is_empty() => Ok(Vec::new()),
            (Shape::Any, Json::Object(object)) => {
                let url = json.get("@type").and_then(Json::as_str);
                let members = object.iter().filter(|(name, _)| *name != "@type");
                self.any(
                    url.ok_or_else(|| expected("an @type", json))?,
                    members,
                    depth,
                )
            }
            (Shape::Text, _) if !is_plain => Err(mismatch()),
            (_, Json::Object(object)) => self.members(message, object.iter(), depth),
            _ => Err(expected(
                &format!("an object for {}", message.full_name),
                json,
            )),
        }
    }

    fn any<'j>(
        &self,
        url: &str,
        mut members: impl Iterator<Item = (&'j String, &'j Json)>,
        depth: usize,
    ) -> Result<Vec<u8>, Error> {
        let unknown = || invalid!("the schema lacks the type '{url}'");
        let message = &self.types.messages[self.types.packed(url).ok_or_else(unknown)?];
        let packed = match Shape::of(message, Standard) {
            Shape::Object => self.members(message, members, descend(depth)?),
            _ => match (members.next(), members.next()) {
                (Some((name, json)), None) if name == "value" => self.message(message, json, depth),
                _ => Err(invalid!("'{url}' needs only the field 'value'")),
            },
        };
        Ok(wire::any(url, &packed?))
    }

    fn members<'j>(
        &self,
        message: &MessageType,
        members: impl Iterator<Item = (&'j String, &'j Json)>,
        depth: usize,
    ) -> Result<Vec<u8>, Error> {
        let (mut encoded, mut oneofs) = (BTreeMap::new(), HashMap::new());
        for (name, json) in members {
            let unknown = || invalid!("{} has no field '{name}'", message.full_name);
            let field = self.types.member(message, name).ok_or_else(unknown)?;
            if *json == Json::Null && (field.is_repeated() || !self.has_null(field.kind)) {
                continue;
            }
            let bytes = self.field(field, json, depth);
            let bytes = bytes.map_err(|error| within(&field.name, error))?;
            if encoded.insert(field.number, bytes).is_some() {
                return Err(invalid!("the field '{name}' is set twice"));
            }
            if let Some(other) = field.oneof.and_then(|it| oneofs.insert(it, name)) {
                return Err(invalid!("'{other}' and '{name}' are in the same oneof"));
            }
        }
        let mut required = message.required.iter().map(|it| &message.fields[*it]);
        if let Some(field) = required.find(|it| !encoded.contains_key(&it.number)) {
            return Err(invalid!("the required field '{}' is missing", field.name));
        }
        Ok(Vec::from_iter(encoded.into_values()).concat())
    }

    /// Whether `null` is a value of the type.
    fn has_null(&self, kind: Kind) -> bool {
        self.notation == Standard && [VALUE, NULL_VALUE].contains(&self.types.name(kind))
    }

    fn field(&self, field: &FieldType, json: &Json, depth: usize) -> Result<Vec<u8>, Error> {
        let (number, wire_type, mut out) = (field.number, field.wire_type(), Vec::new());
        match (self.types.map_entry(field), json) {
            (Some(entry), Json::Object(object)) => {
                for (key, value) in object.iter() {
                    let entry = self.map_entry(entry, key, value, depth);
                    let entry = entry.map_err(|error| within(key, error))?;
                    wire::put_field(&mut out, number, wire::LENGTH, Wire::Bytes(&entry));
                }
            }
            (Some(_), _) => return Err(expected("an object", json)),
            (None, Json::Array(items)) if field.is_repeated() => {
                temporarily(|| charge(ITEM_BYTES * items.len()))?;
                let mut packed = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    let written = self.value(field.kind, item, depth, |it| {
                        if field.is_packed {
                            wire::put_value(&mut packed, wire_type, it);
                        } else {
                            wire::put_field(&mut out, number, wire_type, it);
                        }
                    });
                    written.map_err(|error| within(index, error))?;
                }
                if !packed.is_empty() {
                    wire::put_field(&mut out, number, wire::LENGTH, Wire::Bytes(&packed));
                }
            }
            (None, _) if field.is_repeated() => return Err(expected("an array", json)),
            (None, _) => self.value(field.kind, json, depth, |value| {
                if !value.is_zero() || field.cardinality != Cardinality::Implicit {
                    wire::put_field(&mut out, number, wire_type, value);
                }
            })?,
        }
        Ok(out)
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
            if *json != Json::Null || self.notation == Standard {
                self.value(field.kind, json, depth, |value| {
                    wire::put_field(&mut out, field.number, field.wire_type(), value);
                })?;
            }
        }
        Ok(out)
    }

    /// Passes a value without its tag to `put`.
    fn value(
        &self,
        kind: Kind,
        json: &Json,
        depth: usize,
        put: impl FnOnce(Wire<'_>),
    ) -> Result<(), Error> {
        let owned;
        let value = match (kind, json) {
            (Kind::Message(index), _) => {
                owned = Some(self.message(&self.types.messages[index], json, depth)?);
                owned.as_deref().map(Wire::Bytes)
            }
            (Kind::Scalar(Scalar::Bytes), _) => {
                owned = bytes(json, self.notation);
                owned.as_deref().map(Wire::Bytes)
            }
            (Kind::Scalar(Scalar::String), _) => json.as_str().map(|it| Wire::Bytes(it.as_bytes())),
            (Kind::Scalar(scalar), _) => number(scalar, json).map(Wire::Number),
            (Kind::Enum(_), Json::Null) if self.has_null(kind) => Some(Wire::Number(0)),
            (Kind::Enum(index), _) => {
                let named = |name| Some(*self.types.enums[index].numbers.get(name)? as u64);
                let named = json.as_str().and_then(named);
                named.or(number(Scalar::Int32, json)).map(Wire::Number)
            }
        };
        put(value.ok_or_else(|| expected(self.types.name(kind), json))?);
        Ok(())
    }
}

fn expected(what: &str, found: &Json) -> Error {
    invalid!("expected {what}, but found {found}")
}

fn bytes(json: &Json, notation: Notation) -> Option<Vec<u8>> {
    let base64 = match (json, notation) {
        (Json::String(text), Plain) => return Some(text.as_bytes().to_vec()),
        (Json::Object(object), Plain) if object.len() == 1 => json.get("base64")?.as_str()?,
        _ => json.as_str()?,
    };
    let variants = [&STANDARD, &STANDARD_NO_PAD, &URL_SAFE, &URL_SAFE_NO_PAD];
    variants.iter().find_map(|it| it.decode(base64).ok())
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
            // A float can lose a fraction, and a larger one can lose other digits too.
            let is_exact =
                |it: &f64| it.abs() < (1_u64 << 53) as f64 && Decimal::parse(text).is_integer();
            let from_float = || text.parse().ok().filter(is_exact).map(|it| it as i128);
            scalar.integer_to_wire(text.parse().ok().or_else(from_float)?)
        }
    }
}
