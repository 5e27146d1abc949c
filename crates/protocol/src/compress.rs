//! Compresses the records of a batch as a stream. It uses the same formats as Kafka's broker, which
//! every client can read.

use std::io::{self, Read, Write};

use flate2::write::GzEncoder;
use lz4::liblz4::BlockChecksum;
use lz4::{BlockMode, BlockSize, ContentChecksum};

use crate::limits::ZSTD_WINDOW_LOG_MAX;

/// Magic of Java's snappy streams, their version, and the oldest version that can read them.
const SNAPPY_HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const SNAPPY_BLOCK_BYTES: usize = 32 << 10;
/// The level at which Kafka uses lz4's fast compressor instead of the high-compression one.
const LZ4_FAST: u32 = 9;
/// The highest level of zstd whose window is not above [`ZSTD_WINDOW_LOG_MAX`].
const ZSTD_NARROW_LEVEL_MAX: i32 = 19;

/// Compression of stored batches, with Kafka's levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Records are stored uncompressed.
    Uncompressed,
    /// gzip with this level; `None` selects the default level.
    Gzip(Option<u32>),
    /// Snappy blocks in the framing of Java's clients.
    Snappy,
    /// An LZ4 frame.
    Lz4(u32),
    /// Zstandard.
    Zstd(i32),
}

impl Compression {
    /// The codec id in a batch's attributes.
    pub fn number(self) -> i16 {
        match self {
            Compression::Uncompressed => 0,
            Compression::Gzip(_) => 1,
            Compression::Snappy => 2,
            Compression::Lz4(_) => 3,
            Compression::Zstd(_) => 4,
        }
    }

    /// Compresses `records`, whose size is `bytes`.
    pub fn pack(self, mut records: impl Read, bytes: u64, mut into: impl Write) -> io::Result<()> {
        match self {
            Compression::Uncompressed => {
                io::copy(&mut records, &mut into)?;
            }
            Compression::Gzip(level) => {
                let level =
                    level.map_or_else(flate2::Compression::default, flate2::Compression::new);
                let mut gzip = GzEncoder::new(into, level);
                io::copy(&mut records, &mut gzip)?;
                gzip.finish()?;
            }
            Compression::Snappy => snappy(records, into)?,
            Compression::Lz4(level) => {
                // Java cannot read dependent blocks.
                let mut lz4 = lz4::EncoderBuilder::new()
                    .block_size(BlockSize::Max64KB)
                    .block_mode(BlockMode::Independent)
                    .block_checksum(BlockChecksum::NoBlockChecksum)
                    .checksum(ContentChecksum::NoChecksum)
                    .level(if level == LZ4_FAST { 0 } else { level })
                    .build(into)?;
                io::copy(&mut records, &mut lz4)?;
                lz4.finish().1?;
            }
            Compression::Zstd(level) => {
                let mut zstd = zstd::stream::write::Encoder::new(into, level)?;
                // The pledged size limits the encoder's memory, and is recorded for decoders.
                zstd.set_pledged_src_size(Some(bytes))?;
                if level > ZSTD_NARROW_LEVEL_MAX {
                    zstd.window_log(ZSTD_WINDOW_LOG_MAX)?;
                }
                io::copy(&mut records, &mut zstd)?;
                zstd.finish()?;
            }
        }
        Ok(())
    }
}

fn snappy(mut records: impl Read, mut into: impl Write) -> io::Result<()> {
    into.write_all(SNAPPY_HEADER)?;
    let mut encoder = snap::raw::Encoder::new();
    let mut block = Vec::with_capacity(SNAPPY_BLOCK_BYTES);
    let mut packed = vec![0; snap::raw::max_compress_len(SNAPPY_BLOCK_BYTES)];
    loop {
        block.clear();
        let mut next = records.by_ref().take(SNAPPY_BLOCK_BYTES as u64);
        if next.read_to_end(&mut block)? == 0 {
            return Ok(());
        }
        let bytes = encoder.compress(&block, &mut packed)?;
        into.write_all(&(bytes as u32).to_be_bytes())?;
        into.write_all(&packed[..bytes])?;
    }
}
