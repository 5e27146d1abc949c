//! Apache Avro.
//!
//! Parsing, the canonical text and compatibility follow Java Avro 1.12, which Confluent's registry
//! and serializers use. `tests/registry/avro-oracle` compares the two implementations.

mod compatibility;
mod decimal;
mod decode;
mod encode;
mod limits;
mod model;
mod parse;
mod path;
mod print;
#[cfg(test)]
mod tests;
mod union;

use self::model::{Kind, Model};
use self::print::Style;
use crate::heap::Heap;
use crate::json::Json;
use crate::limits::{SCHEMA_BYTES_MAX, check_size};
use crate::{Error, Import, Incompatibility, Notation, Strictness};

pub(crate) struct Avro(Model);

impl Avro {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import],
        strictness: Strictness,
    ) -> Result<Avro, Error> {
        let schema = Avro(parse::parse(text, imports, strictness)?);
        if strictness == Strictness::New {
            schema.check_storable()?;
        }
        Ok(schema)
    }

    /// A registry must be able to parse the text that it stores. That text defines each type at its
    /// first use, so it can be larger and deeper than the original.
    fn check_storable(&self) -> Result<(), Error> {
        let text = self.canonical();
        check_size("the canonical schema", text.len(), SCHEMA_BYTES_MAX)?;
        let too_deep = |_| Error::Limit("the canonical schema is too deeply nested".to_owned());
        Json::parse(&text).map(drop).map_err(too_deep)
    }

    pub(crate) fn canonical(&self) -> String {
        print::print(&self.0, Style::Canonical)
    }

    pub(crate) fn normalized(&self) -> String {
        print::print(&self.0, Style::Normalized)
    }

    pub(crate) fn formatted(&self, format: &str) -> Option<String> {
        let is_resolved = format.eq_ignore_ascii_case("resolved");
        is_resolved.then(|| print::print(&self.0, Style::Resolved))
    }

    pub(crate) fn incompatibilities(&self, writer: &Avro) -> Result<Vec<Incompatibility>, Error> {
        compatibility::check(&self.0, &writer.0)
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        match &self.0[self.0.root].kind {
            Kind::Record(record) => vec![record.named.name.full().to_owned()],
            _ => Vec::new(),
        }
    }

    pub(crate) fn decode(&self, payload: &[u8], notation: Notation) -> Result<String, Error> {
        decode::decode(&self.0, payload, notation)
    }

    pub(crate) fn encode(&self, json: &str, notation: Option<Notation>) -> Result<Vec<u8>, Error> {
        encode::encode(&self.0, json, notation)
    }

    pub(crate) fn encode_unambiguous(&self, json: &str) -> Result<Vec<u8>, Error> {
        encode::encode_unambiguous(&self.0, json)
    }
}

impl Heap for Avro {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}
