//! Encodes JSON to Avro.
//!
//! The input is either Avro's JSON encoding or plain JSON. The two notations convert the same
//! string to different bytes. A record is read as Avro's JSON encoding if it is valid in that
//! notation and either wraps a union value or is invalid as plain JSON. Otherwise the record is
//! read as plain JSON, which is also the decoder's output.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::decimal;
use super::limits::{Budget, DEPTH_MAX, ENCODED_BYTES_MAX};
use super::model::{Kind, Model, Primitive, Record, Type, TypeId};
use super::path::{Failure, Segment, describe, invalid, prefixed, shorten};
use crate::Error;
use crate::json::{Json, Object, is_number};
use crate::limits::JSON_BYTES_MAX;

const BRANCHES_SHOWN_MAX: usize = 10;
/// A branch that does not fit costs an error message.
const STEPS_PER_MISMATCH: usize = 4;

type Written<'a, T = ()> = Result<T, Failure<'a>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Notation {
    /// A union's value may be wrapped. A string is read as UTF-8 for `bytes`, and as a number for a
    /// decimal.
    Plain,
    /// A union's value is wrapped, as in `{"int":1}`. Each character of a string is one byte.
    Avro,
    /// A field's default: as `Avro`, but a union's value is never wrapped.
    Default,
}

pub(super) fn encode(model: &Model, json: &str) -> Result<Vec<u8>, Error> {
    if json.len() > JSON_BYTES_MAX {
        let problem = format!("the JSON exceeds {JSON_BYTES_MAX} bytes");
        return Err(Error::Limit(problem));
    }
    let value = Json::parse_with_comments(json)?;
    let avro = match Writer::write(model, &value, Notation::Avro) {
        Ok(avro) if avro.has_wrapper => return Ok(avro.bytes),
        // A mistyped decimal such as "12,5" is also valid as bytes, but is printable.
        avro => avro.ok().filter(|it| it.has_binary_string),
    };
    let plain = Writer::write(model, &value, Notation::Plain);
    Ok(plain.or_else(|failure| avro.ok_or(failure))?.bytes)
}

struct Writer<'a> {
    model: &'a Model,
    notation: Notation,
    bytes: Vec<u8>,
    budget: Budget,
    /// Signs that the record is in Avro's JSON encoding.
    has_wrapper: bool,
    has_binary_string: bool,
}

impl<'a> Writer<'a> {
    fn write(model: &'a Model, value: &'a Json, notation: Notation) -> Written<'a, Writer<'a>> {
        let mut writer = Writer {
            model,
            notation,
            bytes: Vec::new(),
            budget: Budget::new("encoding the record"),
            has_wrapper: false,
            has_binary_string: false,
        };
        if model.is_raw_bytes() {
            writer.bytes = writer.binary(&model[model.root], value)?;
        } else {
            writer.value(model.root, value, DEPTH_MAX)?;
        }
        Ok(writer)
    }

    fn reserve(&mut self, length: usize) -> Result<(), Error> {
        if self.bytes.len() + length > ENCODED_BYTES_MAX {
            let problem = format!("the encoded record exceeds {ENCODED_BYTES_MAX} bytes");
            return Err(Error::Limit(problem));
        }
        self.budget.spend_bytes(length)
    }

    /// Writes a zigzag varint.
    fn long(&mut self, number: i64) {
        let mut rest = ((number << 1) ^ (number >> 63)) as u64;
        while rest >= 0x80 {
            self.bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.bytes.push(rest as u8);
    }

    fn sized(&mut self, bytes: &[u8]) -> Written<'a> {
        self.reserve(bytes.len())?;
        self.long(bytes.len() as i64);
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn value(&mut self, id: TypeId, value: &'a Json, depth: usize) -> Written<'a> {
        let Some(depth) = depth.checked_sub(1) else {
            let problem = format!("the data has more than {DEPTH_MAX} levels");
            return Err(Error::Limit(problem).into());
        };
        self.reserve(match value {
            Json::Number(text) | Json::String(text) => text.len(),
            _ => 0,
        })?;
        let schema = &self.model[id];
        match (&schema.kind, value) {
            (Kind::Primitive(primitive), _) => self.primitive(*primitive, schema, value)?,
            (Kind::Fixed(fixed), _) => self.fixed(fixed.size, schema, value)?,
            (Kind::Union(branches), _) => self.union(branches, value, depth)?,
            (Kind::Record(record), Json::Object(object)) => self.record(record, object, depth)?,
            (Kind::Enum(choice), Json::String(symbol)) => {
                let index = choice.symbols.get_index_of(symbol).ok_or_else(|| {
                    let name = shorten(schema.kind.label());
                    invalid(format!("{} is not a symbol of {name}", describe(value)))
                })?;
                self.long(index as i64);
            }
            (Kind::Array(id), Json::Array(items)) => {
                self.long(items.len() as i64);
                for (at, item) in items.iter().enumerate() {
                    let written = self.value(*id, item, depth);
                    written.map_err(|it| it.within(Segment::Index(at)))?;
                }
                self.bytes.extend((!items.is_empty()).then_some(0));
            }
            (Kind::Map(id), Json::Object(entries)) => {
                self.long(entries.len() as i64);
                for (key, entry) in entries.iter() {
                    self.sized(key.as_bytes())?;
                    let written = self.value(*id, entry, depth);
                    written.map_err(|it| it.within(Segment::Field(key)))?;
                }
                self.bytes.extend((!entries.is_empty()).then_some(0));
            }
            (kind, _) => return Err(expected(kind.label(), value)),
        }
        Ok(())
    }

    fn primitive(&mut self, primitive: Primitive, schema: &Type, value: &Json) -> Written<'a> {
        let mismatch = || expected(primitive.keyword(), value);
        match (primitive, value) {
            (Primitive::Null, Json::Null) => {}
            (Primitive::Boolean, Json::Bool(value)) => self.bytes.push(u8::from(*value)),
            (Primitive::Int, Json::Number(literal)) => {
                self.long(literal.parse::<i32>().map_err(|_| mismatch())?.into());
            }
            (Primitive::Long, Json::Number(literal)) => {
                self.long(literal.parse().map_err(|_| mismatch())?);
            }
            (Primitive::Float, _) => {
                let number = float(value, f32::is_finite).ok_or_else(mismatch)?;
                self.bytes.extend(number.to_le_bytes());
            }
            (Primitive::Double, _) => {
                let number = float(value, f64::is_finite).ok_or_else(mismatch)?;
                self.bytes.extend(number.to_le_bytes());
            }
            (Primitive::String, Json::String(text)) => self.sized(text.as_bytes())?,
            (Primitive::Bytes, _) => {
                let bytes = self.binary(schema, value)?;
                self.sized(&bytes)?;
            }
            _ => return Err(mismatch()),
        }
        Ok(())
    }

    /// Returns the content of a `bytes` or `fixed` value.
    fn binary(&mut self, schema: &Type, value: &Json) -> Written<'a, Vec<u8>> {
        match (value, schema.decimal()) {
            (Json::String(text), _) if self.notation != Notation::Plain => {
                self.has_binary_string |= self.notation == Notation::Avro && !is_printable(text);
                let bytes: Result<_, _> = text.chars().map(u8::try_from).collect();
                bytes.map_err(|_| expected("characters up to U+00FF", value))
            }
            (Json::String(text), None) => Ok(text.as_bytes().to_vec()),
            (Json::Number(text) | Json::String(text), Some(decimal)) if is_number(text) => {
                let bytes = decimal::to_bytes(text, decimal)?;
                // The conversion is quadratic.
                self.budget.spend_bytes(bytes.len() * bytes.len())?;
                Ok(bytes)
            }
            // If a decimal is too large to print as a number, the decoder writes it as plain bytes.
            (Json::String(text), Some(decimal))
                if !is_printable(text)
                    && decimal::to_text(text.as_bytes(), decimal.scale).is_none() =>
            {
                Ok(text.as_bytes().to_vec())
            }
            (Json::Object(object), _) if object.len() == 1 && object.contains_key("base64") => {
                let text = object[0].as_str();
                self.budget.spend_bytes(text.map_or(0, str::len))?;
                let bytes = text.and_then(|text| STANDARD.decode(text).ok());
                bytes.ok_or_else(|| expected("base64", &object[0]))
            }
            (_, Some(_)) => Err(expected("a decimal number", value)),
            (_, None) => Err(expected(r#"a string or {"base64":"…"}"#, value)),
        }
    }

    fn fixed(&mut self, size: usize, schema: &Type, value: &Json) -> Written<'a> {
        let bytes = self.binary(schema, value)?;
        let is_number = matches!(
            (value, schema.decimal(), self.notation),
            (Json::Number(_), ..) | (Json::String(_), Some(_), Notation::Plain)
        );
        if bytes.len() > size || (bytes.len() < size && !is_number) {
            let found = bytes.len();
            return Err(invalid(format!("expected {size} bytes, found {found}")));
        }
        self.reserve(size)?;
        let padding = std::iter::repeat_n(decimal::sign_extension(&bytes), size - bytes.len());
        self.bytes.extend(padding.chain(bytes));
        Ok(())
    }

    fn record(&mut self, record: &'a Record, object: &'a Object, depth: usize) -> Written<'a> {
        // Checking the names first rules out a union's other records before any recursion.
        for key in object.keys() {
            self.budget.spend_bytes(key.len())?;
            if !record.fields.contains_key(key) {
                let name = shorten(record.named.name.full());
                let unknown = invalid(format!("{name} has no such field"));
                return Err(unknown.within(Segment::Field(key)));
            }
        }
        for (name, field) in &record.fields {
            self.budget.spend_bytes(name.len())?;
            if field.default.is_none() && !object.contains_key(name) {
                let missing = invalid("the field is missing and has no default");
                return Err(missing.within(Segment::Field(name)));
            }
        }
        for (name, field) in &record.fields {
            let written = match object.get(name) {
                Some(value) => self.value(field.type_id, value, depth),
                None => (field.default.iter())
                    .try_for_each(|default| self.default(field.type_id, default, depth)),
            };
            written.map_err(|it| it.within(Segment::Field(name)))?;
        }
        Ok(())
    }

    fn default(&mut self, id: TypeId, value: &'a Json, depth: usize) -> Written<'a> {
        let outer = std::mem::replace(&mut self.notation, Notation::Default);
        let written = self.value(id, value, depth);
        self.notation = outer;
        written.map_err(|mut failure| {
            if outer != Notation::Default {
                failure.error = prefixed("the schema's default is unusable", failure.error);
            }
            failure
        })
    }

    /// Writes the first branch that fits. If none fits, the error with the longest path is
    /// probably the one that the user needs.
    fn union(&mut self, branches: &[TypeId], value: &'a Json, depth: usize) -> Written<'a> {
        self.budget.spend(branches.len() / 4)?;
        let start = self.bytes.len();
        let mut best: Option<Failure> = None;
        for (index, content) in self.candidates(branches, value) {
            self.long(index as i64);
            let Err(failure) = self.value(branches[index], content, depth) else {
                self.has_wrapper |= !std::ptr::eq(content, value);
                return Ok(());
            };
            if matches!(failure.error, Error::Limit(_)) {
                return Err(failure);
            }
            self.budget.spend(STEPS_PER_MISMATCH)?;
            self.bytes.truncate(start);
            let reach = |it: &Failure| it.outwards.len() - usize::from(is_about_key(it, value));
            if best.as_ref().is_none_or(|it| reach(&failure) > reach(it)) {
                best = Some(failure);
            }
        }
        Err(best.unwrap_or_else(|| {
            let shown = branches.iter().take(BRANCHES_SHOWN_MAX);
            let mut labels: Vec<_> =
                (shown.map(|id| shorten(self.model[*id].kind.label()))).collect();
            labels.extend((branches.len() > BRANCHES_SHOWN_MAX).then_some("…".into()));
            invalid(format!(
                "expected one of [{}], found {}",
                labels.join(", "),
                describe(value)
            ))
        }))
    }

    /// Returns the union branches to try, each with the value to encode. Branches that a wrapper
    /// object names come first.
    fn candidates(&self, branches: &[TypeId], value: &'a Json) -> Vec<(usize, &'a Json)> {
        let wrapper = match value {
            Json::Object(it) if it.len() == 1 && self.notation != Notation::Default => it.first(),
            _ => None,
        };
        let mut ranked = Vec::new();
        for (index, id) in branches.iter().enumerate() {
            let schema = &self.model[*id];
            if let Some((key, content)) = wrapper {
                if key == schema.kind.label() {
                    ranked.push((0, index, content));
                } else if (schema.kind.named()).is_some_and(|it| key == it.name.simple()) {
                    ranked.push((1, index, content));
                }
            }
            let rank = match self.notation {
                Notation::Plain => distance(schema, value),
                // The specification gives a default the first branch that fits.
                Notation::Default => distance(schema, value).map(|_| 0),
                Notation::Avro => distance(schema, value).filter(|_| *value == Json::Null),
            };
            ranked.extend(rank.map(|rank| (2 + rank, index, value)));
        }
        ranked.sort_by_key(|(rank, ..)| *rank);
        let candidates = ranked.into_iter().map(|(_, index, value)| (index, value));
        candidates.collect()
    }
}

/// Whether the failure's path starts with the only key of an object. The key may be a union
/// wrapper, which is not part of the path.
fn is_about_key(failure: &Failure, value: &Json) -> bool {
    matches!(
        (failure.outwards.last(), value),
        (Some(Segment::Field(key)), Json::Object(object))
            if object.len() == 1 && object.contains_key(*key)
    )
}

/// How far a type is from the natural type of a JSON value, or `None` if it cannot fit. In a union,
/// 5 is an integer rather than a double, and "a" is a string rather than bytes.
fn distance(schema: &Type, value: &Json) -> Option<u8> {
    use Primitive::{Boolean, Bytes, Double, Float, Int, Long, Null};
    match (&schema.kind, value) {
        (Kind::Primitive(Null), Json::Null)
        | (Kind::Primitive(Boolean), Json::Bool(_))
        | (Kind::Primitive(Int | Long), Json::Number(_))
        | (Kind::Primitive(Primitive::String) | Kind::Enum(_), Json::String(_))
        | (Kind::Array(_), Json::Array(_)) => Some(0),
        (Kind::Record(it), Json::Object(object)) if it.fields.len() == object.len() => Some(0),
        (Kind::Primitive(Bytes) | Kind::Fixed(_), _) => match (value, schema.decimal()) {
            (Json::Object(object), _) if !object.contains_key("base64") => None,
            (Json::Number(_), Some(_)) | (Json::String(_) | Json::Object(_), None) => Some(1),
            (Json::String(_) | Json::Object(_), Some(_)) => Some(2),
            _ => None,
        },
        (Kind::Map(_), Json::Object(_))
        | (Kind::Primitive(Double), Json::Number(_) | Json::String(_)) => Some(2),
        (Kind::Record(_), Json::Object(_))
        | (Kind::Primitive(Float), Json::Number(_) | Json::String(_)) => Some(3),
        _ => None,
    }
}

/// Accepts a number that does not overflow, or a string for NaN or an infinity.
fn float<F: std::str::FromStr + Copy>(value: &Json, is_finite: fn(F) -> bool) -> Option<F> {
    match value {
        Json::Number(literal) => literal.parse().ok().filter(|it| is_finite(*it)),
        Json::String(text) if !text.contains(|it: char| it.is_ascii_digit()) => text.parse().ok(),
        _ => None,
    }
}

fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn expected<'a>(what: &str, found: &Json) -> Failure<'a> {
    let (what, found) = (shorten(what), describe(found));
    invalid(format!("expected {what}, found {found}"))
}
