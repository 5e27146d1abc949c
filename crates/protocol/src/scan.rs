//! [`Scan`]: collects the expected offset and the schema ids of a batch.
//!
//! [`inspect`](super::inspect) reads the records through a scan, so that a batch is decompressed
//! only once. A scan keeps only the first bytes of each field.

use std::io::{self, BufRead};

use super::conditional_append::{Condition, EXPECTED_OFFSET_HEADER};
use super::record_batch::BatchError;
use super::records::{self, HeaderPiece, RecordHead};
use super::schema_ids::{RecordPart, SchemaIds};

/// Longer than every header name, offset and schema id that a scan accepts, so that a truncated
/// field is never mistaken for a complete one.
const PREFIX_BYTES: usize = 24;
const _: () = assert!(EXPECTED_OFFSET_HEADER.len() < PREFIX_BYTES);

const PARTS: [RecordPart; 2] = [RecordPart::Key, RecordPart::Value];

/// Selects the data that a scan collects from a batch, according to the topic's configs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// Whether to read the expected base offset from the record headers.
    pub expected_offset: bool,
    /// The schema ids of the keys.
    pub key_schemas: bool,
    /// The schema ids of the values.
    pub value_schemas: bool,
}

/// The result of a scan.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    /// The expected base offset of the batch, if a record has a condition.
    pub expected_offset: Option<i64>,
    /// The schema ids of the keys and values that are not null.
    pub schema_ids: SchemaIds,
}

/// The state of a scan of one batch.
#[derive(Debug)]
pub struct Scan {
    wanted: ScanOptions,
    condition: Condition,
    schema_ids: SchemaIds,
    /// The first error.
    error: Option<BatchError>,
}

/// The first bytes of a field.
#[derive(Clone, Copy, Default)]
struct Prefix {
    bytes: [u8; PREFIX_BYTES],
    length: usize,
}

impl Prefix {
    fn extend(&mut self, chunk: &[u8]) {
        let step = chunk.len().min(PREFIX_BYTES - self.length);
        self.bytes[self.length..self.length + step].copy_from_slice(&chunk[..step]);
        self.length += step;
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Scan {
    /// Returns `None` if `wanted` requests no data.
    pub fn of(wanted: ScanOptions) -> Option<Scan> {
        (wanted != ScanOptions::default()).then(|| Scan {
            wanted,
            condition: Condition::default(),
            schema_ids: SchemaIds::default(),
            error: None,
        })
    }

    /// Like [`records::next`], but for the record at `index`.
    pub(crate) fn next(&mut self, from: &mut impl BufRead, index: i32) -> io::Result<RecordHead> {
        let [mut key, mut value, mut name, mut content] = [Prefix::default(); 4];
        let mut id_headers: [Option<Prefix>; 2] = [None; 2];
        let on_header = |piece: HeaderPiece<'_>| match piece {
            HeaderPiece::Name(chunk) => name.extend(chunk),
            HeaderPiece::Value(chunk) => content.extend(chunk),
            HeaderPiece::End { .. } => {
                let (name, content) = (std::mem::take(&mut name), std::mem::take(&mut content));
                let is_named = |header: &str| name.as_slice() == header.as_bytes();
                if self.wanted.expected_offset && is_named(EXPECTED_OFFSET_HEADER) {
                    let added = self.condition.add(index, content.as_slice());
                    self.keep_error(added);
                } else if let Some(place) = PARTS.iter().position(|it| is_named(it.header())) {
                    // As in Java's deserializers, the last of several headers applies.
                    id_headers[place] = Some(content);
                }
            }
        };
        let record = records::next_with_headers(
            from,
            |chunk| key.extend(chunk),
            |chunk| value.extend(chunk),
            on_header,
        )?;
        let [key_header, value_header] = id_headers;
        if self.wanted.key_schemas && record.has_key {
            self.add_schema_id(index, RecordPart::Key, key_header.unwrap_or(key));
        }
        if self.wanted.value_schemas && record.has_value {
            self.add_schema_id(index, RecordPart::Value, value_header.unwrap_or(value));
        }
        Ok(record)
    }

    fn add_schema_id(&mut self, index: i32, part: RecordPart, prefix: Prefix) {
        // Stop collecting ids after an error; otherwise the set could grow beyond
        // `BATCH_SCHEMAS_MAX`.
        if self.error.is_none() {
            let added = self.schema_ids.add(index, part, prefix.as_slice());
            self.keep_error(added);
        }
    }

    fn keep_error(&mut self, result: Result<(), BatchError>) {
        if let Err(error) = result
            && self.error.is_none()
        {
            self.error = Some(error);
        }
    }

    /// Ends the scan after the last record.
    pub fn finish(self) -> Result<Scanned, BatchError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        self.schema_ids.require_ids()?;
        Ok(Scanned {
            expected_offset: self.condition.base_offset,
            schema_ids: self.schema_ids,
        })
    }
}

#[cfg(test)]
mod tests;
