//! Decodes the keys and values of `drave consume --decode`.
//!
//! A key or value that cannot be decoded is printed as it is, and counted. An unavailable registry
//! is an error instead, so that a group does not commit the offsets of undecoded records.

use std::time::Duration;

use anyhow::bail;
use drave_registry_client::{
    Client, Decoder, DecoderLimits, Field, FieldDecoder, KEY_HEADER, VALUE_HEADER,
};
use drave_schema::Notation;
use drave_schema::limits::IMPORTS_MAX;

use super::RecordAt;

const LIMITS: DecoderLimits = DecoderLimits {
    record_bytes: usize::MAX,
    schemas: 1_000,
    schema_bytes: usize::MAX,
    lookups: usize::MAX,
    references: IMPORTS_MAX,
    load_timeout: Duration::from_secs(10),
};
const WARNINGS_MAX: u64 = 10;

/// The parts of a record that are decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    /// Only the key.
    Key,
    /// Only the value.
    Value,
    /// The key and the value.
    Both,
}

/// Decodes records, and counts the failures.
pub struct Decoding {
    decoder: FieldDecoder,
    parts: Parts,
    warn: fn(&str),
    failures: u64,
}

impl Decoding {
    /// `warn` is called for the first few failures.
    pub fn new(registry: Client, parts: Parts, notation: Notation, warn: fn(&str)) -> Decoding {
        Decoding {
            decoder: FieldDecoder::new(Decoder::new(registry, LIMITS, notation).lossless()),
            parts,
            warn,
            failures: 0,
        }
    }

    /// The number of keys and values that name a schema but were not decoded.
    pub fn failures(&self) -> u64 {
        self.failures
    }

    /// Returns the key and the value as JSON, or `None` for a part that is not decoded.
    pub(super) async fn decode(
        &mut self,
        at: &RecordAt<'_>,
    ) -> anyhow::Result<[Option<String>; 2]> {
        let record = &at.record;
        let sides = [
            (Parts::Key, "key", KEY_HEADER, record.key),
            (Parts::Value, "value", VALUE_HEADER, record.value),
        ];
        let mut texts = [None, None];
        for (text, (part, side, header, bytes)) in texts.iter_mut().zip(sides) {
            let Some(bytes) = bytes.filter(|_| self.parts == part || self.parts == Parts::Both)
            else {
                continue;
            };
            let headers = record.headers().filter(|(name, _)| *name == header);
            let id = headers.last().and_then(|(_, id)| id);
            let decoded = match (self.parts, part) {
                (Parts::Both, Parts::Key) => {
                    self.decoder.decode(Field::Key(at.topic), id, bytes).await
                }
                (Parts::Both, _) => self.decoder.decode(Field::Value(at.topic), id, bytes).await,
                // The user has stated that this part has a schema.
                _ => self.decoder.unchecked.decode(id, bytes).await,
            };
            let problem = match decoded.map(|it| it.json) {
                Some(Err(problem)) => problem,
                json => {
                    *text = json.and_then(Result::ok);
                    continue;
                }
            };
            let (topic, partition, offset) = (at.topic, at.partition, record.offset);
            let failure = format!(
                "cannot decode the {side} at offset {offset} of {topic}-{partition}: {problem}"
            );
            if problem.is_outage {
                bail!(failure);
            }
            self.failures += 1;
            if self.failures <= WARNINGS_MAX {
                (self.warn)(&failure);
            }
        }
        Ok(texts)
    }
}
