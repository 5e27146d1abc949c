//! Decompresses the records of a batch as a stream, without retaining the decompressed bytes.
//!
//! A few bytes can decompress to gigabytes, so [`records`] takes a limit. Reading beyond the limit
//! fails with [`LIMIT_EXCEEDED`].

use std::io::{self, BufReader, ErrorKind, Read};

use crate::limits::{
    DECOMPRESSED_BYTES_BASE, DECOMPRESSED_BYTES_MAX, DECOMPRESSION_RATIO_MAX,
    STORED_DECOMPRESSED_BYTES_MIN,
};

/// The error for a batch that decompresses to more than its limit.
pub const LIMIT_EXCEEDED: ErrorKind = ErrorKind::QuotaExceeded;

const BUFFER_BYTES: usize = 16 << 10;
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = 16;
/// Snappy's highest ratio: a copy instruction of 3 bytes yields 64.
const SNAPPY_RATIO_MAX: usize = 22;

/// The decompression limit for a batch of this compressed size.
pub fn bytes_max(compressed: usize) -> u64 {
    (compressed as u64)
        .saturating_mul(DECOMPRESSION_RATIO_MAX)
        .saturating_add(DECOMPRESSED_BYTES_BASE)
        .min(DECOMPRESSED_BYTES_MAX)
}

/// The decompression limit for a batch in the log. Its topic's `max.message.bytes` may have allowed
/// more than [`bytes_max`], and may have been lowered since.
pub fn stored_bytes_max(compressed: usize) -> u64 {
    bytes_max(compressed).max(STORED_DECOMPRESSED_BYTES_MIN)
}

/// The decompressed records of a batch.
pub type Records<'a> = BufReader<Decompressor<'a>>;

/// A stream of decompressed bytes.
pub struct Decompressor<'a> {
    from: Box<dyn Read + 'a>,
    /// Bytes that may still be decompressed.
    left: u64,
}

/// Decompresses at most `bytes_max` bytes. `compression` is Kafka's codec id, and must not be 0.
pub fn records(compression: i16, compressed: &[u8], bytes_max: u64) -> io::Result<Records<'_>> {
    let from: Box<dyn Read + '_> = match compression {
        1 => Box::new(flate2::bufread::MultiGzDecoder::new(compressed)),
        2 => Box::new(Snappy::new(compressed, bytes_max)),
        // Some clients fail on bytes after the lz4 frame.
        3 if lz4_frame_bytes(compressed) != Some(compressed.len()) => {
            return Err(ErrorKind::InvalidData.into());
        }
        3 => Box::new(Lz4(Some(lz4::Decoder::new(compressed)?))),
        4 => Box::new(zstd::stream::read::Decoder::with_buffer(compressed)?),
        _ => return Err(ErrorKind::InvalidInput.into()),
    };
    let left = bytes_max;
    Ok(BufReader::with_capacity(
        BUFFER_BYTES,
        Decompressor { from, left },
    ))
}

impl Decompressor<'_> {
    /// Bytes that may still be decompressed.
    pub fn left(&self) -> u64 {
        self.left
    }
}

impl Read for Decompressor<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        match self.left.checked_sub(read as u64) {
            Some(left) => self.left = left,
            None => return Err(LIMIT_EXCEEDED.into()),
        }
        Ok(read)
    }
}

/// Size of the first lz4 frame; `None` if it is incomplete. See the LZ4 frame format, version 1.6.
fn lz4_frame_bytes(compressed: &[u8]) -> Option<usize> {
    let flags = *compressed.get(4)?;
    let has = |bit: u8, bytes: usize| usize::from(flags >> bit & 1) * bytes;
    let (content_size, dictionary) = (has(3, 8), has(0, 4));
    let (block_checksum, content_checksum) = (has(4, 4), has(2, 4));
    let mut at = 7 + content_size + dictionary;
    loop {
        let length = compressed.get(at..at.checked_add(4)?)?.try_into().ok()?;
        // The highest bit marks an uncompressed block.
        match u32::from_le_bytes(length) & 0x7fff_ffff {
            0 => return Some(at + 4 + content_checksum).filter(|end| *end <= compressed.len()),
            length => at = at.checked_add(4 + length as usize + block_checksum)?,
        }
    }
}

/// Fails at the end of an incomplete lz4 frame, which the decoder itself accepts.
struct Lz4<'a>(Option<lz4::Decoder<&'a [u8]>>);

impl Read for Lz4<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.0 else {
            return Ok(0);
        };
        let read = decoder.read(into)?;
        if read == 0
            && !into.is_empty()
            && let Some(decoder) = self.0.take()
        {
            let (_, ended) = decoder.finish();
            ended.map_err(|_| ErrorKind::UnexpectedEof)?;
        }
        Ok(read)
    }
}

/// Snappy blocks in the framing of Java's clients, or a single block without framing.
struct Snappy<'a> {
    compressed: &'a [u8],
    framed: bool,
    bytes_max: u64,
    block: Vec<u8>,
    at: usize,
}

impl<'a> Snappy<'a> {
    fn new(compressed: &'a [u8], bytes_max: u64) -> Snappy<'a> {
        let framed =
            compressed.starts_with(SNAPPY_MAGIC) && compressed.len() >= SNAPPY_HEADER_BYTES;
        let compressed = if framed {
            &compressed[SNAPPY_HEADER_BYTES..]
        } else {
            compressed
        };
        Snappy {
            compressed,
            framed,
            bytes_max,
            block: Vec::new(),
            at: 0,
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let block = if self.framed {
            let (length, rest) = self
                .compressed
                .split_first_chunk::<4>()
                .ok_or(ErrorKind::UnexpectedEof)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (block, rest) = rest
                .split_at_checked(length)
                .ok_or(ErrorKind::UnexpectedEof)?;
            self.compressed = rest;
            block
        } else {
            std::mem::take(&mut self.compressed)
        };
        let invalid = |error| io::Error::new(ErrorKind::InvalidData, error);
        let bytes = snap::raw::decompress_len(block).map_err(invalid)?;
        if bytes / SNAPPY_RATIO_MAX > block.len() {
            return Err(ErrorKind::InvalidData.into());
        }
        // A block is decompressed as a whole, so its length is checked first.
        if bytes as u64 > self.bytes_max {
            return Err(LIMIT_EXCEEDED.into());
        }
        self.block.resize(bytes, 0);
        snap::raw::Decoder::new()
            .decompress(block, &mut self.block)
            .map_err(invalid)?;
        self.at = 0;
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.at == self.block.len() {
            if self.compressed.is_empty() {
                return Ok(0);
            }
            self.next_block()?;
        }
        let step = into.len().min(self.block.len() - self.at);
        into[..step].copy_from_slice(&self.block[self.at..self.at + step]);
        self.at += step;
        Ok(step)
    }
}
