//! Converts options between their text and the options messages of a descriptor.
//!
//! Confluent's registry accepts options that no import declares, and values of the wrong type.
//! These stay in the text, but have no encoded form. An encoded option that no import declares has
//! no name, and is dropped.

use std::collections::BTreeMap;

use super::ast::{Key, OPTION_DEPTH_MAX, Owner, Setting, Value};
use super::error::invalid;
use super::scalar::Scalar;
use super::types::{Cardinality, FieldType, Kind, ROOT, Symbol, Types};
use super::wire::{self, Wire};
use crate::Error;
use crate::budget::Budget;

/// The memory of a decoded value, without its text.
const VALUE_BYTES: usize = size_of::<(Key, Value)>();

pub(super) struct Interpreter<'a> {
    /// The messages that declare the standard options.
    pub(super) standard: &'a Types,
    /// The schema, whose extensions are the custom options.
    pub(super) types: &'a Types,
    pub(super) budget: Budget,
}

/// A message, and the types that its index and its fields refer to.
type Message<'a> = (&'a Types, usize);
type Field<'a> = (&'a Types, &'a FieldType);

impl<'a> Interpreter<'a> {
    fn options_message(&self, owner: Owner) -> Result<Message<'a>, Error> {
        let name = match owner {
            Owner::File => "google.protobuf.FileOptions",
            Owner::Message => "google.protobuf.MessageOptions",
            Owner::Field => "google.protobuf.FieldOptions",
            Owner::Oneof => "google.protobuf.OneofOptions",
            Owner::ExtensionRange => "google.protobuf.ExtensionRangeOptions",
            Owner::Enum => "google.protobuf.EnumOptions",
            Owner::EnumValue => "google.protobuf.EnumValueOptions",
            Owner::Service => "google.protobuf.ServiceOptions",
            Owner::Method => "google.protobuf.MethodOptions",
        };
        match self.standard.symbols.get(name).map(Vec::as_slice) {
            Some([(_, Symbol::Type(Kind::Message(index)))]) => Ok((self.standard, *index)),
            _ => Err(invalid!("{name} is not built in")),
        }
    }

    /// Returns the options message, and the settings that it cannot hold.
    pub(super) fn encode<'s>(
        &self,
        owner: Owner,
        scope: &str,
        settings: &'s [Setting],
    ) -> Result<(Vec<u8>, Vec<&'s Setting>), Error> {
        let (mut out, mut rest) = (Vec::new(), Vec::new());
        for setting in settings {
            let Some((key, path)) = setting.name.split_first() else {
                continue;
            };
            let nest = |value, key: &Key| Value::Message(vec![(key.clone(), value)]);
            let value = path.iter().rfold(setting.value.clone(), nest);
            let (message, length) = (self.options_message(owner)?, out.len());
            match self.encode_entry(scope, message, key, &value, &mut out) {
                Ok(()) => {}
                Err(Error::Invalid(_)) => {
                    out.truncate(length);
                    rest.push(setting);
                }
                Err(limit) => return Err(limit),
            }
        }
        Ok((out, rest))
    }

    fn encode_entry(
        &self,
        scope: &str,
        (types, index): Message<'a>,
        key: &Key,
        value: &Value,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let message = &types.messages[index];
        let field = match key {
            Key::Extension(url) if url.contains('/') => {
                let is_any = message.full_name == "google.protobuf.Any";
                return self.encode_any(is_any.then_some(url).ok_or_else(mismatch)?, value, out);
            }
            Key::Extension(name) => {
                let found = self.find_extension(scope, name, &message.full_name)?;
                found.map(|(_, field)| (self.types, field))
            }
            Key::Field(name) => {
                // A group is named after its message.
                let group = || message.field_named(&name.to_ascii_lowercase());
                let group = || group().filter(|it| it.is_delimited);
                message
                    .field_named(name)
                    .or_else(group)
                    .map(|it| (types, it))
            }
        };
        let (types, field) = field.ok_or_else(mismatch)?;
        let values = match value {
            Value::List(values) if field.is_repeated() => &values[..],
            value => std::slice::from_ref(value),
        };
        for value in values {
            let body;
            let encoded = match (field.kind, value) {
                (Kind::Message(inner), _) => {
                    body = self.encode_message(scope, (types, inner), value)?;
                    Wire::Bytes(&body)
                }
                (kind, value) => literal_to_wire(types, kind, value).ok_or_else(mismatch)?,
            };
            wire::put_field(out, field.number, field.wire_type(), encoded);
        }
        Ok(())
    }

    fn encode_message(
        &self,
        scope: &str,
        message: Message<'a>,
        value: &Value,
    ) -> Result<Vec<u8>, Error> {
        let Value::Message(entries) = value else {
            return Err(mismatch());
        };
        let mut out = Vec::new();
        for (key, value) in entries {
            self.encode_entry(scope, message, key, value, &mut out)?;
        }
        Ok(out)
    }

    /// Encodes `[type.googleapis.com/NAME] { … }`.
    fn encode_any(&self, url: &str, value: &Value, out: &mut Vec<u8>) -> Result<(), Error> {
        let name = url.rsplit('/').next().unwrap_or_default();
        let found = self.types.find_type((ROOT, ""), name, &self.budget)?;
        let Some(Kind::Message(index)) = found.map(|it| it.item) else {
            return Err(mismatch());
        };
        let body = self.encode_message("", (self.types, index), value)?;
        out.extend(wire::any(url, &body));
        Ok(())
    }

    fn find_extension(
        &self,
        scope: &str,
        name: &str,
        extendee: &str,
    ) -> Result<Option<(usize, &'a FieldType)>, Error> {
        let types = self.types;
        let found = types.find((ROOT, scope), name, &self.budget, |symbol| {
            let Symbol::Extension(index) = symbol else {
                return None;
            };
            let (message, field) = types.extensions[index].resolved.as_ref()?;
            (types.messages[*message].full_name == extendee).then_some((index, field))
        })?;
        Ok(found.map(|it| it.item))
    }

    /// Returns one setting for each value. Equivalent messages give equal settings.
    pub(super) fn decode(
        &self,
        owner: Owner,
        scope: &str,
        encoded: &[u8],
    ) -> Result<Vec<Setting>, Error> {
        let mut settings = Vec::new();
        if encoded.is_empty() {
            return Ok(settings);
        }
        for (key, value) in self.decode_message(scope, self.options_message(owner)?, encoded, 0)? {
            let values = match value {
                Value::List(values) => values,
                value => vec![value],
            };
            for value in values {
                let (Key::Field(name) | Key::Extension(name)) = &key;
                self.budget.spend(name.len())?;
                let name = vec![key.clone()];
                settings.push(Setting { name, value });
            }
        }
        Ok(settings)
    }

    fn decode_message(
        &self,
        scope: &str,
        message: Message<'a>,
        mut encoded: &[u8],
        depth: usize,
    ) -> Result<Vec<(Key, Value)>, Error> {
        let mut occurrences: BTreeMap<u32, Vec<Wire<'_>>> = BTreeMap::new();
        while !encoded.is_empty() {
            let (number, value) = wire::field(&mut encoded).ok_or_else(mismatch)?;
            occurrences.entry(number).or_default().push(value);
        }
        let mut entries = Vec::new();
        for (number, occurrences) in occurrences {
            let Some((key, field)) = self.field_numbered(scope, message, number)? else {
                continue;
            };
            if depth >= OPTION_DEPTH_MAX {
                return Err(Error::Limit("an option is too deeply nested".to_owned()));
            }
            let value = self.decode_field(scope, field, &occurrences, depth)?;
            entries.extend(value.map(|value| (key, value)));
        }
        Ok(entries)
    }

    fn field_numbered(
        &self,
        scope: &str,
        (types, index): Message<'a>,
        number: u32,
    ) -> Result<Option<(Key, Field<'a>)>, Error> {
        let message = &types.messages[index];
        self.budget.spend(message.full_name.len())?;
        if let Some(field) = message.field(number) {
            self.budget.spend(field.name.len())?;
            return Ok(Some((Key::Field(field.name.clone()), (types, field))));
        }
        let numbers = self.types.extension_numbers.get(&message.full_name);
        let Some(&index) = numbers.and_then(|it| it.get(&number)) else {
            return Ok(None);
        };
        let extension = &self.types.extensions[index];
        let mut name = extension.full_name.clone();
        let found = self.find_extension(scope, &name, &message.full_name)?;
        if found.is_none_or(|(found, _)| self.types.extensions[found].full_name != name) {
            // An inner scope hides the name.
            name.insert(0, '.');
        }
        let field = extension.resolved.as_ref();
        Ok(field.map(|(_, field)| (Key::Extension(name), (self.types, field))))
    }

    /// Returns `None` if the occurrences mean the same as an absent field.
    fn decode_field(
        &self,
        scope: &str,
        (types, field): Field<'a>,
        occurrences: &[Wire<'_>],
        depth: usize,
    ) -> Result<Option<Value>, Error> {
        let one = |encoded: Wire<'_>| {
            let value = match (field.kind, encoded) {
                (Kind::Message(index), Wire::Bytes(bytes)) => {
                    Value::Message(self.decode_message(scope, (types, index), bytes, depth + 1)?)
                }
                (kind, encoded) => wire_to_literal(types, kind, encoded).ok_or_else(mismatch)?,
            };
            self.budget
                .spend(VALUE_BYTES + value.as_str().map_or(0, str::len))?;
            Ok::<_, Error>(value)
        };
        if field.is_repeated() {
            let mut values = Vec::new();
            for encoded in occurrences.iter().flat_map(|it| field.unpack(*it)) {
                values.push(one(encoded.ok_or_else(mismatch)?)?);
            }
            if types.map_entry(field).is_some() {
                values.sort_by_cached_key(map_key);
            }
            return Ok((!values.is_empty()).then_some(Value::List(values)));
        }
        match (field.kind, occurrences) {
            (Kind::Message(_), _) => {
                // The occurrences of a message are merged, which equals their concatenation.
                let mut merged = Vec::new();
                for occurrence in occurrences {
                    let Wire::Bytes(bytes) = occurrence else {
                        return Err(mismatch());
                    };
                    merged.extend_from_slice(bytes);
                }
                one(Wire::Bytes(&merged)).map(Some)
            }
            (_, [.., it]) if it.is_zero() && field.cardinality == Cardinality::Implicit => Ok(None),
            _ => occurrences.last().copied().map(one).transpose(),
        }
    }
}

fn mismatch() -> Error {
    invalid("an option does not match its declaration")
}

fn map_key(entry: &Value) -> Option<Value> {
    let Value::Message(fields) = entry else {
        return None;
    };
    let key = fields.iter().find(|(name, _)| name.is_field("key"));
    key.map(|(_, value)| value.clone())
}

fn literal_to_wire<'v>(types: &Types, kind: Kind, value: &'v Value) -> Option<Wire<'v>> {
    match (kind, value) {
        (Kind::Scalar(Scalar::Bytes), Value::Text(bytes)) => Some(Wire::Bytes(bytes)),
        (Kind::Scalar(Scalar::String), Value::Text(_)) => {
            Some(Wire::Bytes(value.as_str()?.as_bytes()))
        }
        (Kind::Scalar(scalar), _) => scalar.parse(value.as_str()?).map(Wire::Number),
        (Kind::Enum(index), _) => {
            let word = value.as_str()?;
            let named = types.enums[index].numbers.get(word).map(|it| *it as u64);
            named
                .or_else(|| Scalar::Int32.parse(word))
                .map(Wire::Number)
        }
        (Kind::Message(_), _) => None,
    }
}

fn wire_to_literal(types: &Types, kind: Kind, encoded: Wire<'_>) -> Option<Value> {
    match (kind, encoded) {
        (Kind::Scalar(Scalar::String | Scalar::Bytes), Wire::Bytes(bytes)) => {
            Some(Value::Text(bytes.to_vec()))
        }
        (Kind::Scalar(scalar), Wire::Number(number)) => scalar.format(number).map(Value::Word),
        (Kind::Enum(index), Wire::Number(number)) => {
            let name = types.enums[index].names.get(&(number as i32)).cloned();
            name.or_else(|| Scalar::Int32.format(number))
                .map(Value::Word)
        }
        _ => None,
    }
}

/// The usual spelling of a field's `default`, or `None` if the field cannot have this value.
pub(super) fn default_value(types: &Types, kind: Kind, value: &Value) -> Option<Value> {
    if let Kind::Enum(index) = kind {
        let (name, _) = types.enums[index].numbers.get_key_value(value.as_str()?)?;
        return Some(Value::Word(name.clone()));
    }
    wire_to_literal(types, kind, literal_to_wire(types, kind, value)?)
}
