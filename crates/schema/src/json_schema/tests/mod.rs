//! Tests of JSON Schema through the crate's interface.

mod compatibility;
mod limits;
mod parsing;
mod validation;

use serde_json::{Value, json};

use crate::test_support::{assert_limited, import, summarize};
use crate::{Error, Schema, SchemaType, Strictness};

fn parse_with(
    schema: &Value,
    imports: &[(&str, Value)],
    strictness: Strictness,
) -> Result<Schema, Error> {
    let imports: Vec<_> = imports.iter().map(|it| import(it.0, &it.1)).collect();
    Schema::parse(SchemaType::Json, &schema.to_string(), &imports, strictness)
}

fn parse(schema: &Value) -> Schema {
    parse_with(schema, &[], Strictness::New).expect("a valid schema")
}

fn in_2020(mut schema: Value) -> Value {
    schema["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    schema
}

/// The kind and the path of each incompatibility.
fn problems(writer: &Value, reader: &Value) -> Vec<String> {
    summarize(parse(reader).incompatibilities(&parse(writer)))
}

/// Why a record is refused.
fn refusal(schema: &Schema, record: &str) -> Option<String> {
    schema
        .encode(record, None, None)
        .err()
        .map(|it| it.to_string())
}
