//! Runs a checker of `tests/registry/records-oracle`, and serves its requests with the schema
//! crate. Each request and each response is a line of JSON.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use drave_schema::{Error, Import, Notation, Schema, SchemaType, Strictness};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Request {
    /// Selects the schema of the following requests. An import is a name and a text.
    Parse {
        kind: SchemaType,
        text: String,
        imports: Vec<(String, String)>,
    },
    /// `payload` is base64.
    Decode { payload: String, notation: String },
    Encode {
        json: String,
        message: Option<String>,
        notation: Option<String>,
    },
}

fn notation_named(name: &str) -> Notation {
    match name {
        "plain" => Notation::Plain,
        "standard" => Notation::Standard,
        _ => panic!("unknown notation {name}"),
    }
}

fn respond(request: Request, schema: &mut Option<Schema>) -> Result<Value, Error> {
    Ok(match request {
        Request::Parse {
            kind,
            text,
            imports,
        } => {
            let import = |(name, text)| Import { name, text };
            let imports: Vec<Import> = imports.into_iter().map(import).collect();
            *schema = None;
            *schema = Some(Schema::parse(kind, &text, &imports, Strictness::New)?);
            json!({})
        }
        Request::Decode { payload, notation } => {
            let schema = schema.as_ref().expect("a schema");
            let payload = STANDARD.decode(payload).expect("base64");
            json!({ "json": schema.decode(&payload, notation_named(&notation))? })
        }
        Request::Encode {
            json,
            message,
            notation,
        } => {
            let (schema, notation) = (schema.as_ref().expect("a schema"), notation.as_deref());
            let encoded = schema.encode(&json, message.as_deref(), notation.map(notation_named))?;
            json!({ "payload": STANDARD.encode(encoded.payload), "warning": encoded.warning })
        }
    })
}

#[test]
fn records_match_the_other_implementation() {
    let command = std::env::var("DRAVE_CHECKER").expect("run tests/registry/records-oracle");
    let mut bash = Command::new("bash");
    bash.args(["-c", &command]);
    let mut checker = (bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()).unwrap();
    let (mut responses, mut schema) = (checker.stdin.take().unwrap(), None);
    for line in BufReader::new(checker.stdout.take().unwrap()).lines() {
        let response = respond(serde_json::from_str(&line.unwrap()).unwrap(), &mut schema);
        let response = response.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        let line = format!("{response}\n");
        responses.write_all(line.as_bytes()).unwrap();
    }
    drop(responses);
    assert!(checker.wait().unwrap().success(), "the results differ");
}
