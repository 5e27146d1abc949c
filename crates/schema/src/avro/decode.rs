//! Decodes Avro to JSON, with the field order of the schema.
//!
//! A few bytes can claim a billion empty records. Every value adds to the output, so the limit on
//! the output also limits the time.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::limits::{DEPTH_MAX, descend};
use super::model::{Kind, Model, Primitive, Type, TypeId};
use super::path::{Failure, Segment, invalid};
use super::{decimal, encode, union};
use crate::budget::Budget;
use crate::limits::push_json;
use crate::{Error, Notation};

type Read<'a, T = ()> = Result<T, Failure<'a>>;

pub(super) fn decode(model: &Model, bytes: &[u8], notation: Notation) -> Result<String, Error> {
    let mut reader = Reader {
        bytes,
        model,
        notation,
        json: String::new(),
        budget: Budget::avro("comparing union branches"),
    };
    if model.is_raw_bytes() {
        reader.bytes = &[];
        reader.binary(&model[model.root], bytes)?;
    } else {
        reader.value(model.root, DEPTH_MAX)?;
    }
    if !reader.bytes.is_empty() {
        let (used, all) = (bytes.len() - reader.bytes.len(), bytes.len());
        let problem = format!("the value ends after {used} of {all} bytes");
        return Err(Error::Invalid(problem));
    }
    Ok(reader.json)
}

struct Reader<'a> {
    /// The bytes that are still to be decoded.
    bytes: &'a [u8],
    model: &'a Model,
    notation: Notation,
    json: String,
    budget: Budget,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Read<'a, &'a [u8]> {
        let taken = self.bytes.split_off(..length);
        taken.ok_or_else(|| invalid("the data is truncated"))
    }

    fn take_array<const N: usize>(&mut self) -> Read<'a, [u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// Reads a zigzag varint.
    fn long(&mut self) -> Read<'a, i64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take_array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((number >> 1) as i64 ^ -((number & 1) as i64));
            }
        }
        Err(invalid("an integer has more than 10 bytes"))
    }

    /// Reads a position among `count` branches or symbols.
    fn index(&mut self, count: usize, what: &str) -> Read<'a, usize> {
        let index = self.long()?;
        let valid = usize::try_from(index).ok().filter(|it| *it < count);
        valid.ok_or_else(|| invalid(format!("there is no {what} with index {index}")))
    }

    fn sized(&mut self) -> Read<'a, &'a [u8]> {
        let length = usize::try_from(self.long()?);
        self.take(length.map_err(|_| invalid("a length is negative"))?)
    }

    fn string(&mut self) -> Read<'a, &'a str> {
        std::str::from_utf8(self.sized()?).map_err(|_| invalid("a string is not UTF-8"))
    }

    fn write(&mut self, value: impl Serialize) -> Read<'a> {
        let json = serde_json::to_string(&value).map_err(|error| invalid(error.to_string()))?;
        self.push(&json)
    }

    fn push(&mut self, text: &str) -> Read<'a> {
        Ok(push_json(&mut self.json, text)?)
    }

    fn binary(&mut self, schema: &Type, bytes: &[u8]) -> Read<'a> {
        if self.notation == Notation::Standard {
            return self.write(bytes.iter().copied().map(char::from).collect::<String>());
        }
        let plain = match schema.decimal() {
            Some(decimal) => decimal::to_text(bytes, decimal.scale).map(|text| self.push(&text)),
            None => std::str::from_utf8(bytes).ok().map(|text| self.write(text)),
        };
        plain.unwrap_or_else(|| self.push(&format!(r#"{{"base64":"{}"}}"#, STANDARD.encode(bytes))))
    }

    /// JSON has no NaN or infinity, so these become strings.
    fn float(&mut self, number: f64) -> Read<'a> {
        match self.notation {
            _ if number.is_finite() => self.write(number),
            Notation::Plain => self.write(number.to_string()),
            Notation::Standard => self.write(number.to_string().replace("inf", "Infinity")),
        }
    }

    fn primitive(&mut self, primitive: Primitive, schema: &Type) -> Read<'a> {
        match primitive {
            Primitive::Null => self.push("null"),
            Primitive::Boolean => match self.take_array()? {
                [0] => self.push("false"),
                [1] => self.push("true"),
                [other] => Err(invalid(format!("the byte {other} is not a boolean"))),
            },
            Primitive::Int | Primitive::Long => {
                let number = self.long()?;
                self.write(number)
            }
            Primitive::Float => {
                let number = f32::from_le_bytes(self.take_array()?);
                // Convert through text, so that the `f32` 0.1 is not shown as 0.10000000149011612.
                let number = number.to_string().parse().unwrap_or(f64::from(number));
                self.float(number)
            }
            Primitive::Double => {
                let number = f64::from_le_bytes(self.take_array()?);
                self.float(number)
            }
            Primitive::String => {
                let text = self.string()?;
                self.write(text)
            }
            Primitive::Bytes => {
                let bytes = self.sized()?;
                self.binary(schema, bytes)
            }
        }
    }

    fn value(&mut self, id: TypeId, depth: usize) -> Read<'a> {
        let depth = descend(depth)?;
        let schema = &self.model[id];
        match &schema.kind {
            Kind::Primitive(primitive) => self.primitive(*primitive, schema),
            Kind::Fixed(fixed) => {
                let bytes = self.take(fixed.size)?;
                self.binary(schema, bytes)
            }
            Kind::Enum(choice) => {
                let index = self.index(choice.symbols.len(), "enum symbol")?;
                self.write(&choice.symbols[index])
            }
            Kind::Union(branches) => self.union(branches, depth),
            Kind::Record(record) => {
                self.push("{")?;
                for (at, (name, field)) in record.fields.iter().enumerate() {
                    self.push(if at > 0 { "," } else { "" })?;
                    self.entry(name, field.type_id, depth)?;
                }
                self.push("}")
            }
            Kind::Array(items) => {
                self.push("[")?;
                self.items(|reader, at| {
                    let item = reader.value(*items, depth);
                    item.map_err(|it| it.within(Segment::Index(at)))
                })?;
                self.push("]")
            }
            Kind::Map(values) => {
                self.push("{")?;
                self.items(|reader, _| {
                    let key = reader.string()?;
                    reader.entry(key, *values, depth)
                })?;
                self.push("}")
            }
        }
    }

    fn union(&mut self, branches: &[TypeId], depth: usize) -> Read<'a> {
        let index = self.index(branches.len(), "union branch")?;
        let (model, start) = (self.model, self.json.len());
        self.value(branches[index], depth)?;
        let text = &self.json[start..];
        // A wrapper is always correct, so it is also the result of an exhausted budget.
        let is_wrapped = text != "null"
            && (self.notation == Notation::Standard
                || union::needs_wrapper(model, branches, index, text, &self.budget, |it| {
                    encode::branch(model, branches, it, &self.budget)
                }) != Ok(false));
        if !is_wrapped {
            return Ok(());
        }
        let label = serde_json::Value::from(model[branches[index]].kind.label());
        self.json.insert_str(start, &format!("{{{label}:"));
        self.push("}")
    }

    fn entry(&mut self, key: &'a str, id: TypeId, depth: usize) -> Read<'a> {
        self.write(key)?;
        self.push(":")?;
        let value = self.value(id, depth);
        value.map_err(|it| it.within(Segment::Field(key)))
    }

    /// Items are encoded in blocks, each with a count. The last block is empty.
    fn items(&mut self, mut read: impl FnMut(&mut Self, usize) -> Read<'a>) -> Read<'a> {
        let mut at = 0;
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                // The block's size in bytes follows, for readers that skip the block.
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.push(if at > 0 { "," } else { "" })?;
                read(self, at)?;
                at += 1;
            }
        }
    }
}
