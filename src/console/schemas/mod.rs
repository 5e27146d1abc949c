//! Shows records that were written by a schema, as Confluent's serializers write them: a byte 0, the schema's id in four bytes, then
//! Avro, Protobuf or JSON. `console.schema.registry.url` says where schemas are.
//!
//! What is shown has a bound in bytes and in depth, whatever a record or a schema claims.

mod avro;
mod protobuf;
mod registry;

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tokio::runtime::Handle;

use self::avro::Avro;
use self::protobuf::Protobuf;
use self::registry::Registry;
use crate::config::Config;
use crate::limits::CONSOLE_RECORD_BYTES_MAX;

const MAGIC: u8 = 0;
const HEAD: usize = 5;
const PROBLEM_CHARS_MAX: usize = 300;

/// A schema that was read.
enum Schema {
    Avro(Avro),
    Protobuf(Protobuf),
    Json,
}

/// By which schema something was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct WrittenBy {
    id: u32,
    /// Why it can't be shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) problem: Option<String>,
}

/// A key or value as JSON, if it can be shown.
pub(super) struct Read {
    pub(super) json: Option<Bytes>,
    pub(super) by: WrittenBy,
}

/// The schemas of the cluster's records; none unless configured.
#[derive(Clone, Default)]
pub(super) struct Schemas(Option<Arc<Registry>>);

impl Schemas {
    pub(super) fn of(config: &Config) -> anyhow::Result<Schemas> {
        let url = config.console_schema_registry_url.as_deref();
        let user = config.console_schema_registry_user_info_file.as_deref();
        let registry = url.map(|url| Registry::at(url, user)).transpose()?;
        Ok(Schemas(registry.map(Arc::new)))
    }

    /// Reads what has a schema; `None` if it has none. Only where a thread may wait, since the registry is asked for schemas that
    /// are not known yet.
    pub(super) fn read(&self, bytes: &Bytes) -> Option<Read> {
        let registry = self.0.as_ref()?;
        if bytes.len() < HEAD || bytes[0] != MAGIC {
            return None;
        }
        let (head, content) = bytes.split_at(HEAD);
        let id = u32::from_be_bytes(head[1..].try_into().ok()?);
        // No registry gives it, and numbers of eight bytes begin so.
        if id == 0 {
            return None;
        }
        if content.len() > CONSOLE_RECORD_BYTES_MAX {
            let problem = Some("it is too large to be shown".to_owned());
            let by = WrittenBy { id, problem };
            return Some(Read { json: None, by });
        }
        let read = Handle::current().block_on(registry.find(id));
        let json = read.and_then(|schema| {
            let json = match &*schema {
                Schema::Avro(avro) => avro.read(content),
                Schema::Protobuf(protobuf) => protobuf.read(content),
                Schema::Json => Some(String::from_utf8_lossy(content).into_owned()),
            };
            json.ok_or_else(|| "it does not fit its schema, or is too large to be shown".to_owned())
        });
        let (json, problem) = match json {
            Ok(json) => (Some(json.into()), None),
            // It may repeat the schema, and is sent with each record.
            Err(problem) => (
                None,
                Some(problem.chars().take(PROBLEM_CHARS_MAX).collect()),
            ),
        };
        let by = WrittenBy { id, problem };
        Some(Read { json, by })
    }
}

/// How texts and comments look in a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Json,
    Protobuf,
}

/// Refuses schemas whose brackets are in each other deeper than people write them, all files together: parsers call themselves for
/// each, and follow references.
fn check_depth<'a>(files: impl Iterator<Item = &'a String>, syntax: Syntax) -> Result<(), String> {
    const DEPTH_MAX: usize = 150;
    let deepest: usize = files.map(|file| depth(file, syntax)).sum();
    let is_flat = deepest <= DEPTH_MAX;
    is_flat
        .then_some(())
        .ok_or_else(|| "the schema is too deep".to_owned())
}

fn depth(schema: &str, syntax: Syntax) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    let mut rest = schema.as_bytes();
    while let Some((first, behind)) = rest.split_first() {
        rest = behind;
        match first {
            b'{' | b'[' | b'(' | b'<' => depth += 1,
            b'}' | b']' | b')' | b'>' => depth = depth.saturating_sub(1),
            b'"' => rest = behind_text(rest, b'"'),
            b'\'' if syntax == Syntax::Protobuf => rest = behind_text(rest, b'\''),
            b'/' if syntax == Syntax::Protobuf => {
                let end: &[u8] = match rest.first() {
                    Some(b'/') => b"\n",
                    Some(b'*') => b"*/",
                    _ => continue,
                };
                let at = memchr::memmem::find(rest, end);
                rest = at.map_or(&[], |at| &rest[at + end.len()..]);
            }
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn behind_text(mut rest: &[u8], quote: u8) -> &[u8] {
    while let Some((first, behind)) = rest.split_first() {
        rest = behind;
        match first {
            b'\\' => rest = rest.get(1..).unwrap_or_default(),
            _ if *first == quote => break,
            _ => {}
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_in_texts_and_comments_don_t_count() {
        assert_eq!(depth(r#"{"a":["}}}\"]"],"b":{}}"#, Syntax::Json), 2);
        let proto = "message A { // }\n /* } */ string s = 1 [x = '}\\'}', y = \"{\"]; }";
        assert_eq!(depth(proto, Syntax::Protobuf), 2);
        let deep = ["[".repeat(100), "[".repeat(51)];
        assert!(check_depth(deep.iter(), Syntax::Json).is_err());
        assert!(check_depth(deep[..1].iter(), Syntax::Json).is_ok());
    }
}
