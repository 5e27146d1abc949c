//! Encodes JSON to Avro.
//!
//! The two notations convert the same string to different bytes. Without a selected notation, a
//! record is therefore read in both, and refused if they disagree. So is a timestamp that seems to
//! have the wrong unit.

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::encode_varint;

use super::decimal;
use super::limits::{DEPTH_MAX, ENCODED_BYTES_MAX, descend};
use super::model::{Kind, Model, Primitive, Record, Type, TypeId};
use super::path::{Failure, Segment, describe, invalid, prefixed, shorten};
use super::union::{self, Reading};
use crate::budget::Budget;
use crate::json::{Comments, Json, Object, is_number};
use crate::limits::{JSON_BYTES_MAX, charge, check_size};
use crate::{Error, Notation};

const BRANCHES_SHOWN_MAX: usize = 10;
/// A branch that does not fit costs an error message.
const STEPS_PER_MISMATCH: usize = 4;
/// The years 2001 to 2286, in seconds since 1970.
const PLAUSIBLE_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

type Written<'a, T = ()> = Result<T, Failure<'a>>;

pub(super) fn encode(
    model: &Model,
    json: &str,
    notation: Option<Notation>,
) -> Result<Vec<u8>, Error> {
    let value = parse(json)?;
    let write = |reading| write(model, &value, reading, notation.is_none());
    let written = match notation {
        Some(Notation::Plain) => write(Reading::Plain),
        Some(Notation::Standard) => write(Reading::Standard),
        None => match (write(Reading::Plain), write(Reading::Standard)) {
            (plain, Err(_)) => plain,
            (Ok(plain), Ok(standard)) if plain.0 == standard.0 => Ok(plain),
            (Ok(_), Ok(_)) => write(Reading::Undecided).and(Err(undecided("the record"))),
            (Err(_), Ok(standard @ (_, false))) => Ok(standard),
            (Err(error), Ok(_)) => Err(Error::Invalid(format!(
                "{error}; if the input is Avro's JSON encoding, pass --notation standard"
            ))),
        },
    };
    Ok(written?.0)
}

pub(super) fn encode_unambiguous(model: &Model, json: &str) -> Result<Vec<u8>, Error> {
    Ok(write(model, &parse(json)?, Reading::Unambiguous, false)?.0)
}

fn parse(json: &str) -> Result<Json, Error> {
    check_size("the JSON", json.len(), JSON_BYTES_MAX)?;
    Json::parse_record(json, Comments::Accepted)
}

/// Also returns [`Writer::has_legible_decimal`].
fn write(
    model: &Model,
    value: &Json,
    reading: Reading,
    checks_units: bool,
) -> Result<(Vec<u8>, bool), Error> {
    let budget = Budget::avro("encoding the record");
    let mut writer = Writer::new(model, reading, &budget);
    writer.checks_units = checks_units;
    if model.is_raw_bytes() {
        writer.bytes = writer.binary(&model[model.root], value)?;
    } else {
        writer.value(model.root, value, DEPTH_MAX)?;
    }
    Ok((writer.bytes, writer.has_legible_decimal))
}

/// Nobody types a control character, so a string that has one is the bytes of a decimal.
fn check_decimal_bytes<'a>(text: &str, value: &Json) -> Written<'a> {
    if !is_legible(text) || text.contains(|it: char| it.is_control() && !it.is_whitespace()) {
        return Ok(());
    }
    Err(invalid(format!(
        "the decimal {} is ambiguous, because Avro's JSON encoding reads a string as bytes; send a \
         JSON number without quotes, such as 123.45, or the bytes as {{\"base64\":\"…\"}}",
        describe(value)
    )))
}

fn undecided(what: &str) -> Error {
    Error::Invalid(format!(
        "plain JSON and Avro's JSON encoding read {what} differently; \
         pass --notation plain or --notation standard"
    ))
}

/// The index of the branch that a value in the plain notation selects.
pub(super) fn branch(
    model: &Model,
    branches: &[TypeId],
    value: &Json,
    budget: &Budget,
) -> Result<usize, Error> {
    Ok(Writer::new(model, Reading::Plain, budget).union(branches, value, DEPTH_MAX)?)
}

struct Writer<'a> {
    model: &'a Model,
    reading: Reading,
    bytes: Vec<u8>,
    /// The length of `bytes` that the memory meter has been charged for.
    charged: usize,
    budget: &'a Budget,
    /// A string such as "12,5" was read as the bytes of a decimal, but may be a mistyped number.
    has_legible_decimal: bool,
    /// Whether a timestamp that seems to have a coarser unit than its type is refused.
    checks_units: bool,
    /// A value fits two branches of a union, or two units. No enclosing union may try another
    /// branch instead.
    has_tie: bool,
}

impl<'a> Writer<'a> {
    fn new(model: &'a Model, reading: Reading, budget: &'a Budget) -> Writer<'a> {
        Writer {
            model,
            reading,
            bytes: Vec::new(),
            charged: 0,
            budget,
            has_legible_decimal: false,
            checks_units: false,
            has_tie: false,
        }
    }

    fn reserve(&mut self, length: usize) -> Result<(), Error> {
        let total = self.bytes.len() + length;
        check_size("the encoded record", total, ENCODED_BYTES_MAX)?;
        if total > self.charged {
            // The bytes, the unused capacity, and the copy that gets the schema id.
            charge(3 * (total - self.charged))?;
            self.charged = total;
        }
        self.budget.spend_bytes(length)
    }

    /// Writes a zigzag varint.
    fn long(&mut self, number: i64) {
        encode_varint(((number << 1) ^ (number >> 63)) as u64, &mut self.bytes);
    }

    fn sized(&mut self, bytes: &[u8]) -> Written<'a> {
        self.reserve(bytes.len())?;
        self.long(bytes.len() as i64);
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn value(&mut self, id: TypeId, value: &'a Json, depth: usize) -> Written<'a> {
        let depth = descend(depth)?;
        self.reserve(match value {
            Json::Number(text) | Json::String(text) => text.len(),
            _ => 0,
        })?;
        let schema = &self.model[id];
        match (&schema.kind, value) {
            (Kind::Primitive(primitive), _) => self.primitive(*primitive, schema, value)?,
            (Kind::Fixed(fixed), _) => self.fixed(fixed.size, schema, value)?,
            (Kind::Union(branches), _) => _ = self.union(branches, value, depth)?,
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
                let number = literal.parse().map_err(|_| mismatch())?;
                self.check_unit(schema, number)?;
                self.long(number);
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

    /// A recent time in a coarser unit would be stored as a time in early 1970.
    fn check_unit(&mut self, schema: &Type, number: i64) -> Written<'a> {
        if !self.checks_units || self.reading == Reading::Default {
            return Ok(());
        }
        let Some((name, per_second)) = schema.timestamp() else {
            return Ok(());
        };
        for (unit, coarser) in [
            ("seconds", 1),
            ("milliseconds", 1_000),
            ("microseconds", 1_000_000),
        ] {
            if coarser < per_second && PLAUSIBLE_SECONDS.contains(&(number / coarser)) {
                self.has_tie = true;
                return Err(invalid(format!(
                    "{number} seems to be in {unit}, because it is a time in 1970 as {name}; \
                     convert it, or pass --notation to write it unchecked"
                )));
            }
        }
        Ok(())
    }

    /// Returns the content of a `bytes` or `fixed` value.
    fn binary(&mut self, schema: &Type, value: &Json) -> Written<'a, Vec<u8>> {
        match (value, schema.decimal()) {
            (Json::String(text), decimal) if self.reading != Reading::Plain => {
                if self.reading == Reading::Undecided && (decimal.is_some() || !text.is_ascii()) {
                    return Err(undecided(&describe(value)).into());
                }
                if self.reading == Reading::Unambiguous && decimal.is_some() {
                    check_decimal_bytes(text, value)?;
                }
                self.has_legible_decimal |=
                    self.reading == Reading::Standard && decimal.is_some() && is_legible(text);
                let bytes: Result<_, _> = text.chars().map(u8::try_from).collect();
                bytes.map_err(|_| expected("characters up to U+00FF", value))
            }
            (Json::String(text), None) => Ok(text.as_bytes().to_vec()),
            (Json::Number(text) | Json::String(text), Some(decimal)) if is_number(text) => {
                let bytes = decimal::to_bytes(text, decimal)?;
                self.budget.spend_bytes(bytes.len())?;
                Ok(bytes)
            }
            (Json::Object(object), _) if object.len() == 1 && object.contains_key("base64") => {
                let (_, content) = object.at(0);
                let text = content.as_str();
                self.budget.spend_bytes(text.map_or(0, str::len))?;
                let bytes = text.and_then(|text| STANDARD.decode(text).ok());
                bytes.ok_or_else(|| expected("base64", content))
            }
            (_, Some(_)) => Err(expected("a decimal number", value)),
            (_, None) => Err(expected(r#"a string or {"base64":"…"}"#, value)),
        }
    }

    fn fixed(&mut self, size: usize, schema: &Type, value: &Json) -> Written<'a> {
        let bytes = self.binary(schema, value)?;
        let is_number = matches!(
            (value, schema.decimal(), self.reading),
            (Json::Number(_), ..) | (Json::String(_), Some(_), Reading::Plain)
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
        let outer = std::mem::replace(&mut self.reading, Reading::Default);
        let written = self.value(id, value, depth);
        self.reading = outer;
        written.map_err(|mut failure| {
            if outer != Reading::Default {
                failure.error = prefixed("the schema's default is unusable", failure.error);
            }
            failure
        })
    }

    /// Writes the best branch that fits, and returns its index. If none fits, the error with the
    /// longest path is probably the one that the user needs.
    fn union(&mut self, branches: &[TypeId], value: &'a Json, depth: usize) -> Written<'a, usize> {
        self.budget.spend(branches.len() / 4)?;
        let model = self.model;
        let name = |index: usize| model[branches[index]].kind.named().map(|it| it.name.full());
        let mut chosen = None;
        let mut best: Option<Failure> = None;
        for (rank, index, content) in union::candidates(model, branches, value, self.reading) {
            // After a fit, only another named type of the same rank can matter.
            let rivals = chosen.map(|(best_rank, first)| {
                let is_tie = rank == best_rank && self.reading != Reading::Default;
                (name(first).zip(name(index))).filter(|(first, other)| is_tie && first != other)
            });
            if rivals == Some(None) {
                continue;
            }
            let start = self.bytes.len();
            self.long(index as i64);
            let Err(failure) = self.value(branches[index], content, depth) else {
                if let Some((first, other)) = rivals.flatten() {
                    self.has_tie = true;
                    let (first, other) = (shorten(first), shorten(other));
                    return Err(invalid(format!(
                        "the value fits both {first} and {other}; name one, as in {{{first:?}:…}}"
                    )));
                }
                chosen = Some((rank, index));
                continue;
            };
            if self.has_tie || matches!(failure.error, Error::Limit(_)) {
                return Err(failure);
            }
            self.budget.spend(STEPS_PER_MISMATCH)?;
            self.bytes.truncate(start);
            let reach = |it: &Failure| it.outwards.len() - usize::from(is_about_key(it, value));
            if best.as_ref().is_none_or(|it| reach(&failure) > reach(it)) {
                best = Some(failure);
            }
        }
        if let Some((_, index)) = chosen {
            return Ok(index);
        }
        Err(best.unwrap_or_else(|| {
            let shown = branches.iter().take(BRANCHES_SHOWN_MAX);
            let mut labels: Vec<_> =
                (shown.map(|id| shorten(self.model[*id].kind.label()))).collect();
            labels.extend((branches.len() > BRANCHES_SHOWN_MAX).then_some("…".into()));
            let form = match self.reading {
                Reading::Standard | Reading::Unambiguous => "an object whose only key is ",
                _ => "",
            };
            let (labels, found) = (labels.join(", "), describe(value));
            invalid(format!("expected {form}one of [{labels}], found {found}"))
        }))
    }
}

/// Whether the failure's path starts with the only key of an object. The key may be a union
/// wrapper, which is not part of the path.
fn is_about_key(failure: &Failure, value: &Json) -> bool {
    matches!(
        (failure.outwards.last(), value),
        (Some(Segment::Field(key)), Json::Object(object))
            if object.len() == 1 && object.contains_key(key)
    )
}

/// Accepts a number that does not overflow, or a string for NaN or an infinity.
fn float<F: std::str::FromStr + Copy>(value: &Json, is_finite: fn(F) -> bool) -> Option<F> {
    match value {
        Json::Number(literal) => literal.parse().ok().filter(|it| is_finite(*it)),
        Json::String(text) if !text.contains(|it: char| it.is_ascii_digit()) => text.parse().ok(),
        _ => None,
    }
}

/// Whether the text may be meant as a number: it has a digit, or is ordinary text such as "n/a".
fn is_legible(text: &str) -> bool {
    let is_ordinary = |it: char| it.is_ascii_graphic() || it.is_whitespace();
    text.contains(char::is_numeric) || text.chars().all(is_ordinary)
}

fn expected<'a>(what: &str, found: &Json) -> Failure<'a> {
    let (what, found) = (shorten(what), describe(found));
    invalid(format!("expected {what}, found {found}"))
}
