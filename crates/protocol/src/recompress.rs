//! [`Recompression`]: recompresses the records of a batch with the topic's compression type.

use std::io::{self, Write};

use bytes::Bytes;

use super::batch_layout::{
    ATTRIBUTES, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES, LENGTH_OVERHEAD,
};
use super::compress::Compression;
use super::decompress::{self, LIMIT_EXCEEDED};
use super::record_batch::{BatchError, COMPRESSION_MASK};

/// Settings for recompressing the records of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recompression {
    /// The compression of the topic.
    pub to: Compression,
    /// Decompressed size of the records, as measured by [`inspect`](super::inspect).
    pub decompressed_bytes: u64,
    /// `max.message.bytes` of the topic.
    pub batch_bytes_max: usize,
}

impl Recompression {
    /// The size of the result if the codec saves nothing.
    pub fn expected_bytes(&self) -> usize {
        (HEADER_BYTES as u64 + self.decompressed_bytes).min(self.batch_bytes_max as u64) as usize
    }

    /// Returns `batch` with its records recompressed. In the header, only the compression type, the
    /// length and the CRC change. Apart from the result, only the compressor allocates memory.
    pub fn of(&self, batch: &[u8]) -> Result<Bytes, BatchError> {
        let (header, records) = batch.split_at(HEADER_BYTES);
        let mut into = Bounded {
            bytes: Vec::with_capacity(batch.len()),
            bytes_max: self.batch_bytes_max.min(i32::MAX as usize),
        };
        into.bytes.extend_from_slice(header);
        self.pack(ATTRIBUTES.of(batch) & COMPRESSION_MASK, records, &mut into)
            .map_err(|error| match error.kind() {
                LIMIT_EXCEEDED => BatchError::RecompressedTooLarge {
                    bytes_max: self.batch_bytes_max,
                },
                _ => BatchError::Corrupt("the compressed records cannot be decoded"),
            })?;
        let mut batch = into.bytes;
        let length = (batch.len() - LENGTH_OVERHEAD) as i32;
        BATCH_LENGTH.put(&mut batch, length);
        let attributes = ATTRIBUTES.of(&batch) & !COMPRESSION_MASK;
        ATTRIBUTES.put(&mut batch, attributes | self.to.number());
        let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
        CRC.put(&mut batch, crc);
        // The batch may stay in memory for a long time.
        batch.shrink_to_fit();
        Ok(batch.into())
    }

    fn pack(&self, from: i16, records: &[u8], into: &mut Bounded) -> io::Result<()> {
        let bytes = self.decompressed_bytes;
        match from {
            0 => self.to.pack(records, bytes, into),
            _ => self
                .to
                .pack(decompress::records(from, records, bytes)?, bytes, into),
        }
    }
}

/// Fails with [`LIMIT_EXCEEDED`] instead of growing beyond its limit.
struct Bounded {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Write for Bounded {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        if more.len() > self.bytes_max.saturating_sub(self.bytes.len()) {
            return Err(LIMIT_EXCEEDED.into());
        }
        self.bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
