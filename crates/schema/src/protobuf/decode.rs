//! Decodes a Protobuf message to JSON.
//!
//! The standard notation is Protobuf's JSON mapping. The plain notation differs as follows:
//!
//! - 64-bit integers are numbers, and a field without presence tracking shows its default value.
//! - Bytes are a string if they are valid UTF-8, and `{"base64": "…"}` otherwise.
//! - Of the well-known types, only timestamps and wrappers have their special JSON representation.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use indexmap::IndexMap;

use super::error::{descend, invalid, within};
use super::scalar::Scalar;
use super::types::{Cardinality, FieldType, Kind, MessageType, Types};
use super::well_known::{self, NULL_VALUE, Shape};
use super::wire::{self, Wire};
use crate::Error;
use crate::Notation::{self, Plain, Standard};
use crate::limits::{JSON_BYTES_MAX, charge, charge_work, check_size, push_json};

pub(super) struct Decoder<'a> {
    types: &'a Types,
    notation: Notation,
    /// The number of fields that were read. Each takes memory, so it counts as 2 bytes of JSON.
    occurrences: usize,
    pub(super) json: String,
    /// Whether the data contained unknown fields, which were skipped.
    pub(super) has_unknown_fields: bool,
}

/// The occurrences of each field, by its number.
type Fields<'a> = BTreeMap<u32, (&'a FieldType, Vec<Wire<'a>>)>;

impl<'a> Decoder<'a> {
    pub(super) fn run(
        types: &'a Types,
        message: usize,
        bytes: &'a [u8],
        notation: Notation,
    ) -> Result<Decoder<'a>, Error> {
        let mut decoder = Decoder {
            types,
            notation,
            occurrences: 0,
            json: String::new(),
            has_unknown_fields: false,
        };
        decoder.message(&types.messages[message], &[Wire::Bytes(bytes)], 0)?;
        Ok(decoder)
    }

    fn push(&mut self, text: &str) -> Result<(), Error> {
        push_json(&mut self.json, text)
    }

    /// Begins an item of an array, or a member of an object with its key.
    fn begin(&mut self, key: Option<&str>) -> Result<(), Error> {
        if !self.json.ends_with(['{', '[']) {
            self.push(",")?;
        }
        key.map_or(Ok(()), |key| self.push(&(quote(key) + ":")))
    }

    /// Merges the occurrences of a message. A member of a oneof replaces any other member.
    fn read(&mut self, message: &'a MessageType, parts: &[Wire<'a>]) -> Result<Fields<'a>, Error> {
        let (mut fields, mut oneofs) = (Fields::new(), HashMap::new());
        for mut bytes in parts.iter().map(|it| it.bytes()) {
            charge_work(0, bytes.len() / 4)?;
            while let Some(&tag) = bytes.first() {
                let (number, value) = wire::field(&mut bytes).ok_or_else(malformed)?;
                let Some(field) = self.types.field(message, number) else {
                    self.has_unknown_fields = true;
                    continue;
                };
                if !field.accepts(u64::from(tag & 7)) {
                    return Err(within(&field.name, self.mismatch(field)));
                }
                let previous = field.oneof.and_then(|it| oneofs.insert(it, number));
                if let Some(other) = previous.filter(|it| *it != number) {
                    fields.remove(&other);
                }
                let (_, occurrences) = fields.entry(number).or_insert((field, Vec::new()));
                occurrences.push(value);
                self.occurrences += 1;
                check_size("the JSON", 2 * self.occurrences, JSON_BYTES_MAX)?;
                charge(3 * size_of::<Wire<'_>>())?;
            }
        }
        Ok(fields)
    }

    fn message(
        &mut self,
        message: &'a MessageType,
        parts: &[Wire<'a>],
        depth: usize,
    ) -> Result<(), Error> {
        let (depth, fields) = (descend(depth)?, self.read(message, parts)?);
        let unmappable = || {
            let name = &message.full_name;
            invalid!("this {name} has no standard JSON; {USE_PLAIN}")
        };
        match Shape::of(message, self.notation) {
            Shape::Text => match well_known::to_text(message, parts) {
                Some(text) => self.push(&quote(&text)),
                None if self.notation == Standard => Err(unmappable()),
                None => self.push("{").and(self.members(message, fields, depth)),
            },
            Shape::Field(field) => self.field(field, get(&fields, field.number), depth),
            Shape::Value => match fields.values().next() {
                // As a string, a number that is not finite would change its type.
                Some((field, values)) if is_finite(last(values)) => {
                    self.field(field, values, depth)
                }
                _ => Err(unmappable()),
            },
            Shape::Any if !fields.is_empty() => self.any(&fields, depth),
            Shape::Any | Shape::Object => self.push("{").and(self.members(message, fields, depth)),
        }
    }

    fn any(&mut self, fields: &Fields<'a>, depth: usize) -> Result<(), Error> {
        let url = String::from_utf8_lossy(last(get(fields, 1)).bytes());
        let unknown = || invalid!("the schema lacks the type '{url}'; {USE_PLAIN}");
        let message = &self.types.messages[self.types.packed(&url).ok_or_else(unknown)?];
        let packed = [last(get(fields, 2))];
        self.push(&format!(r#"{{"@type":{}"#, quote(&url)))?;
        if let Shape::Object = Shape::of(message, Standard) {
            let fields = self.read(message, &packed)?;
            return self.members(message, fields, descend(depth)?);
        }
        self.begin(Some("value"))?;
        self.message(message, &packed, depth)?;
        self.push("}")
    }

    /// Writes the rest of an object.
    fn members(
        &mut self,
        message: &'a MessageType,
        mut fields: Fields<'a>,
        depth: usize,
    ) -> Result<(), Error> {
        if self.notation == Plain {
            for field in message
                .without_presence
                .iter()
                .map(|it| &message.fields[*it])
            {
                fields.entry(field.number).or_insert((field, Vec::new()));
            }
        }
        for (field, values) in fields.into_values() {
            let is_default = field.cardinality == Cardinality::Implicit && last(&values).is_zero();
            if self.notation == Plain || !is_default {
                self.begin(Some(&field.json_name))?;
                let written = self.field(field, &values, depth);
                written.map_err(|error| within(&field.name, error))?;
            }
        }
        self.push("}")
    }

    fn field(&mut self, field: &FieldType, values: &[Wire<'a>], depth: usize) -> Result<(), Error> {
        match field.kind {
            _ if !field.is_repeated() => self.value(field, values, depth),
            Kind::Message(index) if self.types.messages[index].is_map_entry => {
                self.map(&self.types.messages[index], values, depth)
            }
            _ => {
                self.push("[")?;
                for item in values.iter().flat_map(|it| field.unpack(*it)) {
                    self.begin(None)?;
                    self.value(field, &[item.ok_or_else(malformed)?], depth)?;
                }
                self.push("]")
            }
        }
    }

    /// A map is a list of messages with a key and a value. The last entry of a key counts.
    fn map(&mut self, entry: &'a MessageType, all: &[Wire<'a>], depth: usize) -> Result<(), Error> {
        let (key, value, mut entries) = (&entry.fields[0], &entry.fields[1], IndexMap::new());
        for part in all {
            let fields = self.read(entry, &[*part])?;
            let name = match (key.kind, last(get(&fields, 1))) {
                (Kind::Scalar(scalar), Wire::Number(number)) if key.kind.is_numeric() => {
                    scalar.format(number)
                }
                (_, name) => String::from_utf8(name.bytes().to_vec()).ok(),
            };
            entries.insert(name.ok_or_else(|| self.mismatch(key))?, *part);
        }
        self.push("{")?;
        for (name, part) in entries {
            let fields = self.read(entry, &[part])?;
            self.begin(Some(&name))?;
            self.value(value, get(&fields, 2), descend(depth)?)?;
        }
        self.push("}")
    }

    /// Writes the merged occurrences of a message, or the last occurrence of another type.
    fn value(&mut self, field: &FieldType, values: &[Wire<'a>], depth: usize) -> Result<(), Error> {
        let text = match (field.kind, last(values)) {
            (Kind::Message(index), _) => {
                return self.message(&self.types.messages[index], values, depth);
            }
            (Kind::Scalar(scalar), value) => format_scalar(scalar, value, self.notation),
            (kind, _) if self.notation == Standard && self.types.name(kind) == NULL_VALUE => {
                Some("null".to_owned())
            }
            (Kind::Enum(index), Wire::Number(number)) => {
                let name = self.types.enums[index].names.get(&(number as i32));
                name.map(|it| quote(it)).or(Scalar::Int32.format(number))
            }
            (Kind::Enum(_), Wire::Bytes(_)) => None,
        };
        self.push(&text.ok_or_else(|| self.mismatch(field))?)
    }

    fn mismatch(&self, field: &FieldType) -> Error {
        let name = self.types.name(field.kind);
        invalid!("the value is not {name}")
    }
}

const USE_PLAIN: &str = "use --notation plain";

fn get<'f, 'a>(fields: &'f Fields<'a>, number: u32) -> &'f [Wire<'a>] {
    fields.get(&number).map_or(&[], |(_, values)| values)
}

/// The value of a field that is not repeated. Zero is the default of every type.
fn last<'a>(values: &[Wire<'a>]) -> Wire<'a> {
    values.last().copied().unwrap_or(Wire::Number(0))
}

fn is_finite(value: Wire<'_>) -> bool {
    !matches!(value, Wire::Number(bits) if !f64::from_bits(bits).is_finite())
}

fn malformed() -> Error {
    invalid("the message is truncated or malformed")
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn format_scalar(scalar: Scalar, value: Wire<'_>, notation: Notation) -> Option<String> {
    let text = || std::str::from_utf8(value.bytes()).ok().map(quote);
    let base64 = || quote(&BASE64_STANDARD.encode(value.bytes()));
    let number = match (scalar, value, notation) {
        (Scalar::String, _, _) => return text(),
        (Scalar::Bytes, _, Plain) => {
            return text().or_else(|| Some(format!(r#"{{"base64":{}}}"#, base64())));
        }
        (Scalar::Bytes, _, Standard) => return Some(base64()),
        (Scalar::Double, Wire::Number(bits), Plain) => f64::from_bits(bits).to_string(),
        (Scalar::Float, Wire::Number(bits), Plain) => f32::from_bits(bits as u32).to_string(),
        (_, Wire::Number(number), _) => scalar.format(number)?,
        (_, Wire::Bytes(_), _) => return None,
    };
    // JSON has no NaN or infinity.
    Some(match (&*number, notation) {
        ("NaN" | "nan", _) => quote("NaN"),
        ("inf" | "-inf", Plain) => quote(&number),
        ("inf" | "-inf", Standard) => quote(&number.replace("inf", "Infinity")),
        (_, Standard) if scalar.name().ends_with("64") => quote(&number),
        _ => number,
    })
}
