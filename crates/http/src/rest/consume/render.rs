//! Writes a record as JSON on one line. A key or value that does not have the requested format
//! falls back to text or base64, so that no record stops a consumer.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use drave_broker::rest_reads::Record;
use drave_registry_client::{Field, KEY_HEADER, VALUE_HEADER};
use serde::{Deserialize, Serialize};

use crate::rest::error::{Error, Result, code};
use crate::rest::json_text::{is_ambiguous_key, is_rounded, is_strict};
use crate::rest::session::Session;
use crate::schema_registry::Decoder;

/// JSON allows these characters in a string, but some clients end a line at them.
const LINE_BREAKS: [(char, &str); 3] = [
    ('\u{85}', "\\u0085"),
    ('\u{2028}', "\\u2028"),
    ('\u{2029}', "\\u2029"),
];

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    /// Also decodes records with a schema.
    Json,
    String,
    Binary,
}

pub(super) struct Renderer<'a> {
    pub session: &'a Session,
    pub decoder: Decoder,
    pub topic: &'a str,
    /// Of the key and of the value.
    pub formats: [Format; 2],
}

impl Renderer<'_> {
    pub(super) async fn render(&self, partition: i32, record: Record) -> Result<Vec<u8>> {
        let mut json = Vec::with_capacity(record.weight + 128);
        put(&mut json, &["{\"topic\":"], self.topic);
        put(&mut json, &[",\"partition\":"], partition);
        put(&mut json, &[",\"offset\":"], record.offset);
        put(&mut json, &[",\"timestamp\":"], record.timestamp);
        let mut fields = [
            ("key", record.key, self.formats[0]),
            ("value", record.value, self.formats[1]),
        ];
        let sources = [
            (Field::Key(self.topic), KEY_HEADER),
            (Field::Value(self.topic), VALUE_HEADER),
        ];
        for ((name, bytes, format), (field, header)) in fields.iter_mut().zip(sources) {
            let Some(bytes) = bytes.as_mut().filter(|_| *format == Format::Json) else {
                continue;
            };
            let header = record.headers.iter().rfind(|(it, _)| it == header);
            let header = header.and_then(|(_, id)| id.as_deref());
            let Some(decoded) = self.decoder.decode(field, header, bytes).await else {
                continue;
            };
            put(&mut json, &[",\"", name, "_schema\":"], decoded.id);
            match decoded.json {
                Ok(text) => *bytes = text.into(),
                Err(it) if it.is_outage => return Err(Error::new(code::UNAVAILABLE, it.message)),
                Err(it) => {
                    put(&mut json, &[",\"", name, "_error\":"], it.message);
                    *format = Format::Binary;
                }
            }
        }
        let lengths = fields.iter().map(|it| it.1.as_ref().map_or(0, Bytes::len));
        let weight = record.weight.max(lengths.sum());
        let write = move || {
            for (name, bytes, format) in fields {
                put_field(&mut json, name, bytes, format);
            }
            json.extend(b",\"headers\":[");
            for (index, (name, value)) in record.headers.into_iter().enumerate() {
                let start = [if index > 0 { "," } else { "" }, "{\"key\":"];
                put(&mut json, &start, String::from_utf8_lossy(&name));
                put(
                    &mut json,
                    &[",\"value\":"],
                    value.map(|it| BASE64_STANDARD.encode(it)),
                );
                json.push(b'}');
            }
            json.extend(b"]}");
            let mut json = String::from_utf8(json).expect("JSON is UTF-8");
            for (character, escape) in LINE_BREAKS {
                if json.contains(character) {
                    json = json.replace(character, escape);
                }
            }
            Ok(json.into_bytes())
        };
        self.session.decode(weight, write).await
    }
}

fn put(json: &mut Vec<u8>, prefix: &[&str], value: impl Serialize) {
    prefix.iter().for_each(|it| json.extend(it.as_bytes()));
    serde_json::to_writer(json, &value).expect("writing to memory does not fail");
}

fn put_field(json: &mut Vec<u8>, name: &str, bytes: Option<Bytes>, format: Format) {
    let prefix = [",\"", name, "\":"];
    let Some(bytes) = bytes else {
        return put(json, &prefix, ());
    };
    let is_changed = if name == "key" {
        is_ambiguous_key
    } else {
        is_rounded
    };
    let used = match (format, std::str::from_utf8(&bytes)) {
        // Other JSON could make a client reject the whole response, or read another number.
        (Format::Json, Ok(text)) if is_strict(text) && !is_changed(text) => {
            // In valid JSON, a line break is whitespace. It would end the data of an event.
            let pieces = prefix.into_iter().chain(text.split(['\r', '\n']));
            pieces.for_each(|it| json.extend(it.as_bytes()));
            "json"
        }
        (Format::Json | Format::String, Ok(text)) => {
            put(json, &prefix, text);
            "string"
        }
        _ => {
            put(json, &prefix, BASE64_STANDARD.encode(&bytes));
            "binary"
        }
    };
    put(json, &[",\"", name, "_format\":"], used);
}
