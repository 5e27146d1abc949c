//! Reads the records of a batch one by one, without copying them.

use std::io::{self, BufRead, ErrorKind};

use super::conditional_append::EXPECTED_OFFSET_HEADER;

/// Fields of a record that the broker uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHead {
    /// Relative to the batch's base offset.
    pub offset_delta: i64,
    /// Milliseconds, relative to the batch's base timestamp.
    pub timestamp_delta: i64,
    /// Whether the key is not null.
    pub has_key: bool,
    /// Whether the value is not null.
    pub has_value: bool,
    /// Whether the record has the header [`EXPECTED_OFFSET_HEADER`].
    pub has_condition: bool,
    /// Size of the record's fields after the timestamp.
    pub(crate) bytes_left: u64,
}

/// Reads the next record to its end. Fails with [`ErrorKind::InvalidData`] if its fields do not
/// match its length, and with [`ErrorKind::UnexpectedEof`] if the stream ends first.
pub fn next(from: &mut impl BufRead) -> io::Result<RecordHead> {
    next_with_key(from, |_| {})
}

/// Like [`next`], but also passes the record's key to `key` in chunks.
pub fn next_with_key(from: &mut impl BufRead, key: impl FnMut(&[u8])) -> io::Result<RecordHead> {
    next_with_fields(from, key, |_| {})
}

/// Like [`next`], but also passes the record's key and value to `key` and `value` in chunks.
pub fn next_with_fields(
    from: &mut impl BufRead,
    key: impl FnMut(&[u8]),
    value: impl FnMut(&[u8]),
) -> io::Result<RecordHead> {
    next_with_headers(from, key, value, |_| {})
}

/// A piece of a record header.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HeaderPiece<'a> {
    /// A chunk of the name.
    Name(&'a [u8]),
    /// A chunk of the value. A null value has no chunks.
    Value(&'a [u8]),
    /// The header is complete.
    End { has_value: bool },
}

/// Like [`next_with_fields`], but also passes the record's headers to `header`.
pub(crate) fn next_with_headers(
    from: &mut impl BufRead,
    key: impl FnMut(&[u8]),
    value: impl FnMut(&[u8]),
    mut header: impl FnMut(HeaderPiece<'_>),
) -> io::Result<RecordHead> {
    let Start {
        timestamp_delta,
        bytes_left,
        ..
    } = Start::read(from)?;
    let mut fields = Fields {
        from,
        left: bytes_left,
    };
    let offset_delta = fields.varint()?;
    let has_key = fields.visit_nullable(key)?;
    let has_value = fields.visit_nullable(value)?;
    let headers = u32::try_from(fields.varint()?).map_err(|_| ErrorKind::InvalidData)?;
    let mut has_condition = false;
    for _ in 0..headers {
        let name = u64::try_from(fields.varint()?).map_err(|_| ErrorKind::InvalidData)?;
        // A name of another length is never compared.
        let wanted = EXPECTED_OFFSET_HEADER.as_bytes();
        let mut unmatched = (name == wanted.len() as u64).then_some(wanted);
        fields.visit(name, |chunk| {
            unmatched = unmatched.and_then(|rest| rest.strip_prefix(chunk));
            header(HeaderPiece::Name(chunk));
        })?;
        has_condition |= unmatched.is_some();
        let has_value = fields.visit_nullable(|chunk| header(HeaderPiece::Value(chunk)))?;
        header(HeaderPiece::End { has_value });
    }
    match fields.left {
        0 => Ok(RecordHead {
            offset_delta,
            timestamp_delta,
            has_key,
            has_value,
            has_condition,
            bytes_left,
        }),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Reads the next record, and passes its encoded key, value and headers to `rest` in chunks.
/// Returns the record's offset delta and timestamp delta.
pub(crate) fn next_raw(from: &mut impl BufRead, rest: impl FnMut(&[u8])) -> io::Result<(i64, i64)> {
    let start = Start::read(from)?;
    let left = start.bytes_left;
    let mut fields = Fields { from, left };
    let offset_delta = fields.varint()?;
    fields.visit(fields.left, rest)?;
    Ok((offset_delta, start.timestamp_delta))
}

/// The fields of a record up to and including its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) attributes: u8,
    pub(crate) timestamp_delta: i64,
    /// Size of the remaining fields, which have not been read.
    pub(crate) bytes_left: u64,
}

impl Start {
    /// Reads the next record up to its timestamp.
    pub(crate) fn read(from: &mut impl BufRead) -> io::Result<Start> {
        let mut length = Fields {
            from: &mut *from,
            left: u64::MAX,
        };
        let left = u64::try_from(length.varint()?).map_err(|_| ErrorKind::InvalidData)?;
        let mut fields = Fields { from, left };
        let mut attributes = 0;
        fields.visit(1, |byte| attributes = byte[0])?;
        Ok(Start {
            attributes,
            timestamp_delta: fields.varint()?,
            bytes_left: fields.left,
        })
    }

    /// Writes these fields for a record whose other fields are unchanged.
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        let length = 1 + varint_bytes(self.timestamp_delta) + self.bytes_left;
        write_varint(length as i64, into);
        into.push(self.attributes);
        write_varint(self.timestamp_delta, into);
    }
}

/// Returns the size of a record with this timestamp delta and `bytes_left` bytes after the delta.
pub(crate) fn record_bytes(timestamp_delta: i64, bytes_left: u64) -> u64 {
    let length = 1 + varint_bytes(timestamp_delta) + bytes_left;
    varint_bytes(length as i64) + length
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn varint_bytes(value: i64) -> u64 {
    let bits = u64::BITS - (zigzag(value) | 1).leading_zeros();
    u64::from(bits.div_ceil(7))
}

pub(crate) fn write_varint(value: i64, into: &mut Vec<u8>) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        into.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    into.push(rest as u8);
}

struct Fields<'a, R> {
    from: &'a mut R,
    /// Unread bytes of the record.
    left: u64,
}

impl<R: BufRead> Fields<'_, R> {
    /// Passes the next `bytes` bytes to `visitor` in chunks.
    fn visit(&mut self, mut bytes: u64, mut visitor: impl FnMut(&[u8])) -> io::Result<()> {
        self.left = self.left.checked_sub(bytes).ok_or(ErrorKind::InvalidData)?;
        while bytes > 0 {
            let available = self.from.fill_buf()?;
            if available.is_empty() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let step = (available.len()).min(usize::try_from(bytes).unwrap_or(usize::MAX));
            visitor(&available[..step]);
            self.from.consume(step);
            bytes -= step as u64;
        }
        Ok(())
    }

    /// Passes a nullable byte string to `visitor` in chunks. Returns `false` if it is null.
    fn visit_nullable(&mut self, visitor: impl FnMut(&[u8])) -> io::Result<bool> {
        let length = self.varint()?;
        if length == -1 {
            return Ok(false);
        }
        let length = u64::try_from(length).map_err(|_| ErrorKind::InvalidData)?;
        self.visit(length, visitor)?;
        Ok(true)
    }

    /// Reads a zigzag-encoded integer of up to 64 bits.
    fn varint(&mut self) -> io::Result<i64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = *self
                .from
                .fill_buf()?
                .first()
                .ok_or(ErrorKind::UnexpectedEof)?;
            self.from.consume(1);
            self.left = self.left.checked_sub(1).ok_or(ErrorKind::InvalidData)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err(ErrorKind::InvalidData.into())
    }
}
