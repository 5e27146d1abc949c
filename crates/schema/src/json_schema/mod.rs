//! JSON Schema, drafts 4, 6, 7, 2019-09 and 2020-12.
//!
//! `build` compiles a schema and its references to a `graph` of constraints. `validate` checks a
//! value against a graph, and `compare` checks one graph against another.
//!
//! Validation uses no library. The comparison needs the graph anyway, and validates enum values
//! with it. Both must limit their work and recursion, because a few references can describe an
//! exponential number of checks.

mod automaton;
mod build;
mod compare;
mod graph;
mod pattern;
mod resolve;
#[cfg(test)]
mod tests;
mod text;
mod validate;

use std::fmt::Write;

use serde::de::IgnoredAny;

use self::graph::Graph;
use crate::budget::Budget;
use crate::heap::heap_of_fields;
use crate::json::{Comments, Json};
use crate::limits::{JSON_BYTES_MAX, charge, check_size};
use crate::{Error, Import, Incompatibility, Strictness};

const PARSING_STEPS_PER_BYTE: usize = 8;
const VALIDATION_STEPS_PER_BYTE: usize = 64;

pub(crate) struct JsonSchema {
    canonical: String,
    title: Option<String>,
    graph: Graph,
}

heap_of_fields! { JsonSchema { canonical, title, graph } }

impl JsonSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import],
        strictness: Strictness,
    ) -> Result<JsonSchema, Error> {
        let root = Json::parse(text)?;
        let mut documents = Vec::new();
        for Import { name, text } in imports {
            match Json::parse(text) {
                Ok(json) => documents.push((name.as_str(), json)),
                Err(_) if strictness == Strictness::Stored => {}
                Err(error) => {
                    let name = text::quote(name);
                    return Err(Error::Invalid(format!("reference {name}: {error}")));
                }
            }
        }
        let size = text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
        let budget = Budget::json_schema("resolving the references", PARSING_STEPS_PER_BYTE * size);
        Ok(JsonSchema {
            graph: build::build(&root, &documents, strictness, &budget)?,
            title: root.get("title").and_then(Json::as_str).map(str::to_owned),
            canonical: root.to_string(),
        })
    }

    /// The memory of the patterns that have been compiled so far.
    pub(crate) fn compiled_bytes(&self) -> usize {
        self.graph.patterns.compiled_bytes()
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        let mut root = Json::parse(&self.canonical).expect("the canonical text is JSON");
        root.sort_keys();
        root.to_string()
    }

    /// JSON Schema has only one format.
    pub(crate) fn formatted(&self, _format: &str) -> Option<String> {
        None
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &JsonSchema,
    ) -> Result<Vec<Incompatibility>, Error> {
        compare::compare(&self.graph, &writer.graph)
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        self.title.iter().cloned().collect()
    }

    /// Does not validate: by default, Confluent's Java serializer does not either.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        check_size("the record", payload.len(), JSON_BYTES_MAX)?;
        charge(2 * payload.len())?;
        let text = std::str::from_utf8(payload)
            .map_err(|error| Error::Invalid(format!("invalid JSON: {error}")))?;
        serde_json::from_str::<IgnoredAny>(text)
            .map_err(|error| Error::Invalid(format!("invalid JSON: {error}")))?;
        Ok(text.to_owned())
    }

    /// Writes the parsed value, so that a repeated key cannot carry a value past the validation.
    pub(crate) fn encode(&self, json: &str) -> Result<Vec<u8>, Error> {
        check_size("the record", json.len(), JSON_BYTES_MAX)?;
        let value = Json::parse_record(json, Comments::Refused)?;
        let budget = Budget::validation(VALIDATION_STEPS_PER_BYTE * json.len());
        validate::validate(&self.graph, &value, &budget)?;
        let mut text = String::with_capacity(json.len());
        write!(text, "{value}").expect("writing to a string does not fail");
        Ok(text.into_bytes())
    }
}
