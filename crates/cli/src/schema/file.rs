//! Reads a schema file, and infers its language.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use drave_primitives::text;
use drave_schema::SchemaType;
use drave_schema::json::Json;
use drave_schema::limits::SCHEMA_BYTES_MAX;

/// Holds the largest schema in UTF-16, with a byte order mark.
const FILE_BYTES_MAX: usize = 2 * SCHEMA_BYTES_MAX + 2;

/// Reads a file, or standard input for `-`.
pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    input
        .take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() <= FILE_BYTES_MAX,
        "the schema exceeds {SCHEMA_BYTES_MAX} bytes"
    );
    let text = text::decode(&bytes)?;
    ensure!(
        text.len() <= SCHEMA_BYTES_MAX,
        "the schema exceeds {SCHEMA_BYTES_MAX} bytes"
    );
    ensure!(!text.trim().is_empty(), "the schema is empty");
    // A `//` comment of Protobuf ends only at LF, so it would hide the lines after a lone CR.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// The extension decides, except that `.json` is used for both Avro and JSON Schema.
pub(super) fn language(path: &Path, text: &str) -> anyhow::Result<SchemaType> {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let extension = extension.to_str().unwrap_or_default();
    match extension {
        "avsc" => return Ok(SchemaType::Avro),
        "proto" => return Ok(SchemaType::Protobuf),
        "avdl" => bail!("Avro IDL is not supported: convert it with `avro-tools idl2schemata`"),
        _ => {}
    }
    let code = without_leading_comments(text);
    let is_json_like = code.starts_with(['{', '[', '"']) || matches!(code.trim(), "true" | "false");
    if !is_json_like && extension != "json" {
        return Ok(SchemaType::Protobuf);
    }
    match Json::parse(text) {
        Ok(json) => language_of_json(&json)
            .context("cannot tell the schema's type: pass --type avro or --type json"),
        Err(error) if text.contains("/*") || text.replace("://", "").contains("//") => {
            bail!("{error}; JSON Schema allows no comments, and Avro needs --type avro for them")
        }
        Err(error) => Err(error.into()),
    }
}

fn without_leading_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let end = match text.get(..2) {
            Some("//") => "\n",
            Some("/*") => "*/",
            _ => return text,
        };
        text = text[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// Returns `None` for a schema that is valid in both languages, such as `{"type":"string"}`.
fn language_of_json(json: &Json) -> Option<SchemaType> {
    let object = match json {
        Json::Object(object) => object,
        Json::Bool(_) => return Some(SchemaType::Json),
        _ => return Some(SchemaType::Avro),
    };
    if json.get("fields").is_none() && object.keys().any(|key| key.starts_with('$')) {
        return Some(SchemaType::Json);
    }
    match json.get("type").and_then(Json::as_str) {
        None | Some("object" | "integer" | "number") => Some(SchemaType::Json),
        Some("array") => (json.get("items")).map_or(Some(SchemaType::Json), language_of_json),
        Some("string" | "boolean" | "null") => json.get("logicalType").map(|_| SchemaType::Avro),
        Some(_) => Some(SchemaType::Avro),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_line_ending_ends_a_comment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "message A {}\n// note\nmessage B {}\n";
        for ending in ["\n", "\r\n", "\r"] {
            std::fs::write(file.path(), text.replace('\n', ending)).unwrap();
            assert_eq!(read(file.path()).unwrap(), text);
        }
    }

    #[test]
    fn malformed_json_is_not_reported_as_an_unknown_type() {
        let refusal = |text: &str| language(Path::new("a.json"), text).unwrap_err().to_string();
        let comma = refusal(r#"{"$id":"urn://a",}"#);
        assert!(comma.starts_with("invalid JSON: trailing comma"), "{comma}");
        assert!(!comma.contains("--type"), "{comma}");
        assert!(refusal("// note\n{}").contains("allows no comments"));
    }

    #[test]
    fn the_schema_type_is_inferred_from_the_file_extension_or_content() {
        let (avro, json) = (Some(SchemaType::Avro), Some(SchemaType::Json));
        let protobuf = Some(SchemaType::Protobuf);
        for (file, text, expected) in [
            ("a.AVSC", r#"{"type":"string"}"#, avro),
            ("a.json", r#"{"type":"record","fields":[]}"#, avro),
            ("-", r#"["null","int"]"#, avro),
            ("a.json", r#"{"type":"array","items":"int"}"#, avro),
            ("a.json", r#"{"properties":{}}"#, json),
            ("a.json", r#"{"$schema":"x","type":"string"}"#, json),
            ("-", r#"{"type":"array","items":{"type":"object"}}"#, json),
            ("-", "true\n", json),
            ("a.txt", "// {\n/* [ */ syntax = \"proto3\";", protobuf),
            ("a.json", r#"{"type":"string"}"#, None),
            ("-", "/* Avro or JSON Schema */ {", None),
            ("a.avdl", "protocol P {}", None),
        ] {
            assert_eq!(language(Path::new(file), text).ok(), expected, "{text}");
        }
    }
}
