//! Tests of JSON Schema through the crate's interface.

mod compatibility;
mod limits;
mod parsing;
mod validation;

use serde_json::{Value, json};

use crate::{Error, Import, Schema, SchemaType, Strictness};

fn parse_with(
    schema: &Value,
    imports: &[(&str, Value)],
    strictness: Strictness,
) -> Result<Schema, Error> {
    let import = |(name, json): &(&str, Value)| Import {
        name: (*name).to_owned(),
        text: json.to_string(),
    };
    let imports: Vec<Import> = imports.iter().map(import).collect();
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
    let found = parse(reader).incompatibilities(&parse(writer));
    let found = found.expect("a comparison within the limits");
    found
        .iter()
        .map(|it| format!("{} {}", it.kind, it.path))
        .collect()
}

/// Why a record is refused.
fn refusal(schema: &Schema, record: &str) -> Option<String> {
    schema
        .encode(record, None, None)
        .err()
        .map(|it| it.to_string())
}
