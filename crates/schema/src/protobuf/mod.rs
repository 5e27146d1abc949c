//! Protocol Buffers.
//!
//! Text ([`source`]) and descriptors ([`from_descriptor`]) become the same syntax tree ([`ast`]),
//! from which the schema's texts and its descriptor are written. [`link`] resolves the trees of the
//! schema and its imports to [`types`], which comparison, decoding and encoding use.
//!
//! A record has message indexes, which select a message of the schema, and then that message.

mod ast;
mod builtin;
mod check;
mod compatibility;
mod compile;
mod decode;
mod descriptor;
mod encode;
mod error;
mod from_descriptor;
mod heap;
mod link;
mod normalize;
mod options;
mod print;
mod scalar;
mod source;
mod to_descriptor;
mod tokens;
mod types;
mod well_known;
mod wire;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::encoding::encode_varint;

use self::ast::{File, Origin};
use self::decode::Decoder;
use self::error::{invalid, within};
use self::print::print;
use self::types::{MessageType, Types};
use crate::heap::heap_of_fields;
use crate::json::{Comments, Json};
use crate::limits::{SCHEMA_BYTES_MAX, check_size};
use crate::{Encoded, Error, Import, Incompatibility, Notation, Strictness};

const INDEXES_MAX: usize = 32;

pub(crate) struct Protobuf {
    file: Box<File>,
    types: Types,
}

heap_of_fields! { Protobuf { file, types } }

impl Protobuf {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import],
        strictness: Strictness,
    ) -> Result<Protobuf, Error> {
        let (file, types, is_descriptor) = compile::compile(text, imports, strictness)?;
        let file = Box::new(file);
        let schema = Protobuf { file, types };
        if strictness == Strictness::New {
            schema.check(is_descriptor)?;
        }
        Ok(schema)
    }

    /// A registry stores the canonical or the normalized text, so both must parse again.
    fn check(&self, is_descriptor: bool) -> Result<(), Error> {
        check::check(&self.file, &self.types)?;
        let fits = |text: &str| check_size("the formatted schema", text.len(), SCHEMA_BYTES_MAX);
        let canonical = self.canonical();
        if canonical.is_empty() {
            return Err(invalid("the schema is empty"));
        }
        fits(&canonical)?;
        if is_descriptor {
            // This applies the rules of the grammar, such as that proto3 has no required fields.
            source::parse(&canonical).map_err(|error| within("the descriptor as text", error))?;
        }
        fits(&print(&normalize::normalize(&self.file, &self.types)?))
    }

    /// Map entry messages from a descriptor stay explicit, because the client that sent the
    /// descriptor counts them in message indexes.
    pub(crate) fn canonical(&self) -> String {
        print(&self.file)
    }

    /// A stored schema that is too complex to normalize is its own normal form.
    pub(crate) fn normalized(&self) -> String {
        let normalized = normalize::normalize(&self.file, &self.types);
        print(normalized.as_ref().unwrap_or(&self.file))
    }

    pub(crate) fn formatted(&self, format: &str) -> Option<String> {
        match format {
            "serialized" => {
                let descriptor = to_descriptor::write(&self.file, &self.types).ok()?;
                Some(BASE64_STANDARD.encode(descriptor))
            }
            "ignore_extensions" => Some(print(&normalize::without_extensions(&self.file).ok()?)),
            _ => None,
        }
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &Protobuf,
    ) -> Result<Vec<Incompatibility>, Error> {
        compatibility::compare(&self.types, &writer.types)
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        let name = |index: usize| self.types.messages[index].full_name.clone();
        self.types.records().map(name).collect()
    }

    pub(crate) fn field_names(&self) -> Vec<String> {
        let fields = (self.file.declarations.messages.iter()).flat_map(|it| &it.fields);
        fields.map(|it| it.name.clone()).collect()
    }

    pub(crate) fn decode(&self, payload: &[u8], notation: Notation) -> Result<String, Error> {
        Ok(self.read_message(payload, notation)?.json)
    }

    pub(crate) fn decode_lossless(
        &self,
        payload: &[u8],
        notation: Notation,
    ) -> Result<String, Error> {
        let decoded = self.read_message(payload, notation)?;
        if decoded.has_unknown_fields {
            return Err(invalid(
                "the message has unknown fields, which JSON cannot show",
            ));
        }
        Ok(decoded.json)
    }

    /// Clients disagree about the indexes of nested messages. Java counts the messages in the
    /// schema's text. Other clients count those of the compiled descriptor, which has an entry for
    /// each `map<>` field. Java's numbering is used unless only the other one fits the data.
    fn read_message<'a>(
        &'a self,
        mut payload: &'a [u8],
        notation: Notation,
    ) -> Result<Decoder<'a>, Error> {
        let malformed = || invalid("the message indexes are malformed");
        let indexes = read_indexes(&mut payload).ok_or_else(malformed)?;
        let declared = self.message_at(&indexes, is_declared);
        let compiled = self.message_at(&indexes, |_| true);
        let compiled =
            compiled.filter(|it| !self.types.messages[*it].is_map_entry && Some(*it) != declared);
        let readings = [declared, compiled].into_iter().flatten();
        let readings = readings.map(|it| Decoder::run(&self.types, it, payload, notation));
        let best =
            readings.min_by_key(|it| it.as_ref().map_or(2, |it| it.has_unknown_fields.into()));
        let unknown = || invalid!("the schema has no message with indexes {indexes:?}");
        best.ok_or_else(unknown)?
    }

    /// `message` is a full name, or a name without the package. The indexes have Java's numbering.
    pub(crate) fn encode(
        &self,
        json: &str,
        message: Option<&str>,
        notation: Option<Notation>,
    ) -> Result<Encoded, Error> {
        let types = &self.types;
        let message = self.message_named(message)?;
        let mut out = Vec::new();
        match &self.indexes_of(message)[..] {
            [0] => out.push(0),
            indexes => {
                for number in [indexes.len()].iter().chain(indexes) {
                    encode_varint(wire::to_zigzag(*number as i64), &mut out);
                }
            }
        }
        let json = Json::parse_record(json, Comments::Refused)?;
        let mut encoded = encode::encode(types, &types.messages[message], &json, notation)?;
        encoded.payload.splice(..0, out);
        Ok(encoded)
    }

    fn message_named(&self, name: Option<&str>) -> Result<usize, Error> {
        let types = &self.types;
        let Some(name) = name else {
            return (types.records().next()).ok_or_else(|| invalid("the schema has no messages"));
        };
        let full_name = name.strip_prefix('.').unwrap_or(name);
        let has_full_name = |it: &usize| types.messages[*it].full_name == full_name;
        (types.records().find(has_full_name))
            .or_else(|| types.records().find(|it| types.local_name(*it) == name))
            .ok_or_else(|| invalid!("the schema has no message '{name}'"))
    }

    fn message_at(&self, indexes: &[usize], is_counted: fn(&MessageType) -> bool) -> Option<usize> {
        let (messages, (first, nested)) = (&self.types.messages, indexes.split_first()?);
        let outermost = self.types.files[self.types.main_file()]
            .messages
            .get(*first)?;
        nested.iter().try_fold(*outermost, |outer, index| {
            let candidates = messages[outer].nested.iter().copied();
            candidates
                .filter(|it| is_counted(&messages[*it]))
                .nth(*index)
        })
    }

    fn indexes_of(&self, message: usize) -> Vec<usize> {
        let messages = &self.types.messages;
        let mut siblings = &self.types.files[self.types.main_file()].messages;
        let mut indexes = Vec::new();
        // Messages are numbered depth-first, so the last sibling up to `message` contains it.
        while let Some(position) = siblings.iter().rposition(|it| *it <= message) {
            let before = siblings[..position].iter();
            indexes.push(before.filter(|it| is_declared(&messages[**it])).count());
            siblings = &messages[siblings[position]].nested;
        }
        indexes
    }
}

fn is_declared(message: &MessageType) -> bool {
    message.origin != Origin::MapField
}

/// Reads a count and that many indexes, all zigzag varints. A count of 0 stands for `[0]`.
fn read_indexes(bytes: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || usize::try_from(wire::zigzag(wire::varint(bytes)?)).ok();
    match next()? {
        0 => Some(vec![0]),
        count @ ..=INDEXES_MAX => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod compatibility_tests;
#[cfg(test)]
mod decode_tests;
#[cfg(test)]
mod encode_tests;
#[cfg(test)]
mod parse_tests;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod text_tests;
