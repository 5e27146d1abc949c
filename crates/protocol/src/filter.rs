//! Removes records from a batch, as Kafka's log cleaner does. The retained records keep their
//! offsets, so the batch has gaps.
//!
//! A batch is decompressed once to select the records, and again to write the retained ones. Both
//! passes stream, because a few bytes can decompress to a gigabyte.

use std::hash::Hasher;
use std::io::{self, BufRead, ErrorKind, Read};

use super::batch_layout::{
    ATTRIBUTES, BASE_TIMESTAMP, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES, LENGTH_OVERHEAD,
    MAX_TIMESTAMP, RECORD_COUNT,
};
use super::compress::Compression;
use super::decompress;
use super::record_batch::{
    BatchHeader, COMPRESSION_MASK, CONTROL, DELETE_HORIZON, LOG_APPEND_TIME, NO_TIMESTAMP,
    TRANSACTIONAL,
};
use super::records::{self, RecordHead, Start};
use crate::limits::DECOMPRESSED_BYTES_MAX;

/// Calls `visitor` with each record of a batch and a copy of `hasher` that has hashed its key.
///
/// Fails if the records can't be read, or if their offsets are out of order or outside the batch.
pub fn visit<H: Hasher + Clone>(
    batch: &[u8],
    hasher: &H,
    visitor: impl FnMut(&RecordHead, H),
) -> io::Result<()> {
    let (header, mut body) = parts(batch)?;
    match header.compression() {
        0 => walk(&mut body, &header, hasher, visitor),
        compression => {
            let mut decompressed = decompress::records(compression, body, DECOMPRESSED_BYTES_MAX)?;
            walk(&mut decompressed, &header, hasher, visitor)
        }
    }
}

fn parts(batch: &[u8]) -> io::Result<(BatchHeader, &[u8])> {
    let header = BatchHeader::parse(batch).ok_or(ErrorKind::InvalidData)?;
    Ok((header, &batch[HEADER_BYTES..]))
}

fn walk<H: Hasher + Clone>(
    from: &mut impl BufRead,
    header: &BatchHeader,
    hasher: &H,
    mut visitor: impl FnMut(&RecordHead, H),
) -> io::Result<()> {
    let mut next_delta = 0;
    for _ in 0..header.record_count {
        let mut hash = hasher.clone();
        let record = records::next_with_key(from, |part| hash.write(part))?;
        if !(next_delta..=i64::from(header.last_offset_delta)).contains(&record.offset_delta) {
            return Err(ErrorKind::InvalidData.into());
        }
        next_delta = record.offset_delta + 1;
        visitor(&record, hash);
    }
    Ok(())
}

/// Returns a record's timestamp. The addition wraps on overflow, as in Java's clients.
pub(crate) fn timestamp(header: &BatchHeader, delta: i64) -> i64 {
    if header.is_log_append_time() {
        header.max_timestamp
    } else {
        header.base_timestamp.wrapping_add(delta)
    }
}

/// The records of a batch that are retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// One bit per record, set if the record is retained.
    stays: Vec<u8>,
    visited: i32,
    selected: i32,
    has_tombstone: bool,
    timestamp_first: i64,
    timestamp_max: i64,
    delete_horizon: i64,
    /// The size of the retained records for each possible base timestamp: the first timestamp, and
    /// the delete horizon.
    bytes: [u64; 2],
}

impl Selection {
    /// Calls `stays` for each record, with the arguments of [`visit`]. `delete_horizon` is used if
    /// the batch needs one.
    pub fn of<H: Hasher + Clone>(
        batch: &[u8],
        delete_horizon: i64,
        hasher: &H,
        mut stays: impl FnMut(&RecordHead, H) -> bool,
    ) -> io::Result<Selection> {
        let (header, _) = parts(batch)?;
        let mut selection = Selection {
            stays: Vec::new(),
            visited: 0,
            selected: 0,
            has_tombstone: false,
            timestamp_first: NO_TIMESTAMP,
            timestamp_max: NO_TIMESTAMP,
            delete_horizon,
            bytes: [0, 0],
        };
        visit(batch, hasher, |record, hash| {
            let place = selection.visited;
            selection.visited += 1;
            if place % 8 == 0 {
                selection.stays.push(0);
            }
            if stays(record, hash) {
                selection.stays[place as usize / 8] |= 1 << (place % 8);
                selection.add(record, timestamp(&header, record.timestamp_delta));
            }
        })?;
        Ok(selection)
    }

    fn add(&mut self, record: &RecordHead, timestamp: i64) {
        if self.selected == 0 {
            self.timestamp_first = timestamp;
        }
        self.selected += 1;
        self.timestamp_max = self.timestamp_max.max(timestamp);
        self.has_tombstone |= !record.has_value;
        let bases = [self.timestamp_first, self.delete_horizon];
        for (bytes, base) in self.bytes.iter_mut().zip(bases) {
            *bytes += records::record_bytes(timestamp.wrapping_sub(base), record.bytes_left);
        }
    }

    /// Whether no record is retained.
    pub fn is_empty(&self) -> bool {
        self.selected == 0
    }

    /// Whether every record is retained.
    pub fn is_whole(&self) -> bool {
        self.selected == self.visited
    }

    /// Whether a tombstone is retained.
    pub fn has_tombstone(&self) -> bool {
        self.has_tombstone
    }

    /// Writes a batch with the retained records of `batch`, in the same compression.
    pub fn write(&self, batch: &[u8], with_delete_horizon: bool) -> io::Result<Vec<u8>> {
        let (header, body) = parts(batch)?;
        let (base_timestamp, bytes) = if with_delete_horizon {
            (self.delete_horizon, self.bytes[1])
        } else {
            (self.timestamp_first, self.bytes[0])
        };
        let mut written = batch[..HEADER_BYTES].to_vec();
        let compression = compression(&header)?;
        match header.compression() {
            0 => {
                let staying = RetainedRecords::new(self, &header, base_timestamp, body);
                compression.pack(staying, bytes, &mut written)?;
            }
            number => {
                let decompressed = decompress::records(number, body, DECOMPRESSED_BYTES_MAX)?;
                let staying = RetainedRecords::new(self, &header, base_timestamp, decompressed);
                compression.pack(staying, bytes, &mut written)?;
            }
        }
        let known = COMPRESSION_MASK | LOG_APPEND_TIME | TRANSACTIONAL | CONTROL;
        let horizon = if with_delete_horizon {
            DELETE_HORIZON
        } else {
            0
        };
        ATTRIBUTES.put(&mut written, header.attributes & known | horizon);
        BASE_TIMESTAMP.put(&mut written, base_timestamp);
        MAX_TIMESTAMP.put(&mut written, self.timestamp_max);
        RECORD_COUNT.put(&mut written, self.selected);
        let length = i32::try_from(written.len() - LENGTH_OVERHEAD);
        BATCH_LENGTH.put(&mut written, length.map_err(io::Error::other)?);
        seal(&mut written);
        Ok(written)
    }

    /// Hashes the retained records of `batch`, uncompressed and with absolute timestamps. The hash
    /// is therefore the same before and after [`Selection::write`].
    pub fn hash(&self, batch: &[u8], hasher: &mut dyn Hasher) -> io::Result<()> {
        let (header, body) = parts(batch)?;
        let from: Box<dyn BufRead> = match header.compression() {
            0 => Box::new(body),
            number => Box::new(decompress::records(number, body, DECOMPRESSED_BYTES_MAX)?),
        };
        let mut staying = RetainedRecords::new(self, &header, 0, from);
        let mut buffer = [0; 1024];
        loop {
            match staying.read(&mut buffer)? {
                0 => return Ok(()),
                read => hasher.write(&buffer[..read]),
            }
        }
    }
}

/// The compression of a batch, at Kafka's default level.
fn compression(header: &BatchHeader) -> io::Result<Compression> {
    Ok(match header.compression() {
        0 => Compression::Uncompressed,
        1 => Compression::Gzip(None),
        2 => Compression::Snappy,
        3 => Compression::Lz4(9),
        4 => Compression::Zstd(3),
        _ => return Err(ErrorKind::InvalidInput.into()),
    })
}

/// Reads the retained records, with timestamps relative to a new base.
struct RetainedRecords<'a, R> {
    selection: &'a Selection,
    header: &'a BatchHeader,
    base_timestamp: i64,
    from: R,
    /// The index of the next record.
    next: i32,
    /// The re-encoded first fields of the current record. `start_read` bytes are consumed.
    start: Vec<u8>,
    start_read: usize,
    /// The unread bytes of the record's other fields.
    bytes_left: u64,
}

impl<'a, R: BufRead> RetainedRecords<'a, R> {
    fn new(
        selection: &'a Selection,
        header: &'a BatchHeader,
        base_timestamp: i64,
        from: R,
    ) -> RetainedRecords<'a, R> {
        RetainedRecords {
            selection,
            header,
            base_timestamp,
            from,
            next: 0,
            start: Vec::new(),
            start_read: 0,
            bytes_left: 0,
        }
    }

    /// Advances to the next retained record. Returns `false` if there is none.
    fn next_record(&mut self) -> io::Result<bool> {
        while self.next < self.selection.visited {
            let place = self.next;
            self.next += 1;
            if self.selection.stays[place as usize / 8] & (1 << (place % 8)) == 0 {
                records::next(&mut self.from)?;
                continue;
            }
            let mut start = Start::read(&mut self.from)?;
            let timestamp = timestamp(self.header, start.timestamp_delta);
            start.timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
            self.start.clear();
            self.start_read = 0;
            start.write(&mut self.start);
            self.bytes_left = start.bytes_left;
            return Ok(true);
        }
        Ok(false)
    }
}

impl<R: BufRead> Read for RetainedRecords<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < into.len() {
            let start = &self.start[self.start_read..];
            let step = if !start.is_empty() {
                let step = start.len().min(into.len() - read);
                into[read..read + step].copy_from_slice(&start[..step]);
                self.start_read += step;
                step
            } else if self.bytes_left > 0 {
                let available = self.from.fill_buf()?;
                let left = usize::try_from(self.bytes_left).unwrap_or(usize::MAX);
                let step = available.len().min(left).min(into.len() - read);
                if step == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                into[read..read + step].copy_from_slice(&available[..step]);
                self.from.consume(step);
                self.bytes_left -= step as u64;
                step
            } else if self.next_record()? {
                0
            } else {
                break;
            };
            read += step;
        }
        Ok(read)
    }
}

/// Removes a batch's records, but keeps its offsets and its producer's last sequence number.
///
/// # Panics
/// When `batch` is shorter than a header.
pub fn without_records(batch: &[u8]) -> Vec<u8> {
    let mut written = batch[..HEADER_BYTES].to_vec();
    let attributes = ATTRIBUTES.of(batch) & !(COMPRESSION_MASK | DELETE_HORIZON);
    ATTRIBUTES.put(&mut written, attributes);
    BASE_TIMESTAMP.put(&mut written, NO_TIMESTAMP);
    RECORD_COUNT.put(&mut written, 0);
    BATCH_LENGTH.put(&mut written, (HEADER_BYTES - LENGTH_OVERHEAD) as i32);
    seal(&mut written);
    written
}

/// Recomputes the CRC of a batch.
pub(crate) fn seal(batch: &mut [u8]) {
    let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
    CRC.put(batch, crc);
}

#[cfg(test)]
mod tests;
