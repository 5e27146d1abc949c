//! Encodes records with a registered schema, for producers that have no serializer.

use std::time::Instant;

use drave_schema::{Notation, Schema};

use crate::error::ApiError;
use crate::limits::ENCODE_TIMEOUT;

/// Why records were not encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The schema cannot be used.
    #[error("{0}")]
    Schema(String),
    /// The text at this index does not match the schema.
    #[error("{1}")]
    Record(usize, drave_schema::Error),
    /// The records together need too much memory or time.
    #[error("the records take too much space or time to encode: send fewer records")]
    TooLarge,
}

impl From<ApiError> for EncodeError {
    fn from(error: ApiError) -> EncodeError {
        EncodeError::Schema(error.message)
    }
}

/// Blocks the thread. Each result starts with byte 0 and the schema id.
pub(crate) fn encode_all(
    schema: &Schema,
    id: u32,
    texts: &[Vec<u8>],
    bytes_max: usize,
) -> Result<Vec<Vec<u8>>, EncodeError> {
    let (started, mut bytes) = (Instant::now(), 0);
    let encode = |(index, text): (usize, &Vec<u8>)| {
        let text = String::from_utf8_lossy(text);
        let encoded = schema.encode(&text, None, Some(Notation::Standard));
        let encoded = encoded.map_err(|error| EncodeError::Record(index, error))?;
        bytes += encoded.payload.len();
        if bytes > bytes_max || started.elapsed() > ENCODE_TIMEOUT {
            return Err(EncodeError::TooLarge);
        }
        Ok([&[0][..], &id.to_be_bytes(), &encoded.payload].concat())
    };
    texts.iter().enumerate().map(encode).collect()
}
