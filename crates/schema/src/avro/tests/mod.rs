//! Tests of Avro through the crate's interface.

mod compatibility;
mod data;
mod parse;

use crate::test_support::{assert_limited, import, summarize};
use crate::{Error, Schema, SchemaType, Strictness};

fn parse(text: &str, imports: &[&str], strictness: Strictness) -> Result<Schema, Error> {
    let numbered = |(at, text)| import(&format!("import{at}"), text);
    let imports: Vec<_> = imports.iter().enumerate().map(numbered).collect();
    Schema::parse(SchemaType::Avro, text, &imports, strictness)
}

fn schema(text: &str) -> Schema {
    parse(text, &[], Strictness::New).unwrap()
}

/// A record with one field for each name and type. Further attributes may follow the type.
fn record(name: &str, fields: &[(&str, &str)]) -> String {
    let field = |(name, rest): &(&str, &str)| format!(r#"{{"name":"{name}","type":{rest}}}"#);
    let fields: Vec<String> = fields.iter().map(field).collect();
    let fields = fields.join(",");
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

fn union(branches: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", branches.into_iter().collect::<Vec<_>>().join(","))
}

/// A union of records, each of which contains the next. The last contains `end`.
fn chain(length: usize, end: &str) -> String {
    let link = |at| record(&format!("R{at}"), &[("f", &format!("\"R{}\"", at + 1))]);
    let last = record(&format!("R{length}"), &[("f", end)]);
    union((0..length).map(link).chain([last]))
}
