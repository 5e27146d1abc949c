//! The Protobuf wire format. Each function that reads consumes the front of a slice.

use prost::encoding::{decode_varint, encode_varint};

pub(super) const VARINT: u64 = 0;
pub(super) const FIXED64: u64 = 1;
pub(super) const LENGTH: u64 = 2;
pub(super) const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
pub(super) const FIXED32: u64 = 5;

#[derive(Clone, Copy)]
pub(super) enum Wire<'a> {
    Number(u64),
    /// A length-delimited value, or the fields of a group.
    Bytes(&'a [u8]),
}

impl<'a> Wire<'a> {
    /// Empty for a number.
    pub(super) fn bytes(self) -> &'a [u8] {
        match self {
            Wire::Number(_) => &[],
            Wire::Bytes(bytes) => bytes,
        }
    }

    pub(super) fn is_zero(self) -> bool {
        matches!(self, Wire::Number(0) | Wire::Bytes([]))
    }
}

pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    decode_varint(bytes).ok()
}

pub(super) fn zigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Reads a field's number and value.
pub(super) fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
    let tag = varint(bytes)?;
    let value = match tag & 7 {
        GROUP_START => Wire::Bytes(group(bytes)?),
        wire_type => value(wire_type, bytes)?,
    };
    Some((u32::try_from(tag >> 3).ok()?, value))
}

/// Reads a value that is not a group.
pub(super) fn value<'a>(wire_type: u64, bytes: &mut &'a [u8]) -> Option<Wire<'a>> {
    Some(match wire_type {
        VARINT => Wire::Number(varint(bytes)?),
        FIXED64 => Wire::Number(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)),
        LENGTH => {
            let length = usize::try_from(varint(bytes)?).ok()?;
            Wire::Bytes(bytes.split_off(..length)?)
        }
        FIXED32 => Wire::Number(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?).into()),
        _ => return None,
    })
}

/// Reads through the end tag of a group, and returns the fields before it.
fn group<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (all, mut nested) = (*bytes, 0_usize);
    loop {
        let length = all.len() - bytes.len();
        match varint(bytes)? & 7 {
            GROUP_START => nested += 1,
            GROUP_END if nested == 0 => return Some(&all[..length]),
            GROUP_END => nested -= 1,
            wire_type => _ = value(wire_type, bytes)?,
        }
    }
}

pub(super) fn to_zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

/// Writes a value without a tag.
pub(super) fn put_value(out: &mut Vec<u8>, wire_type: u64, value: Wire<'_>) {
    match (value, wire_type) {
        (Wire::Number(number), FIXED64) => out.extend(number.to_le_bytes()),
        (Wire::Number(number), FIXED32) => out.extend((number as u32).to_le_bytes()),
        (Wire::Number(number), _) => encode_varint(number, out),
        (Wire::Bytes(bytes), GROUP_START) => out.extend(bytes),
        (Wire::Bytes(bytes), _) => {
            encode_varint(bytes.len() as u64, out);
            out.extend(bytes);
        }
    }
}

pub(super) fn put_field(out: &mut Vec<u8>, number: u32, wire_type: u64, value: Wire<'_>) {
    encode_varint((u64::from(number) << 3) | wire_type, out);
    put_value(out, wire_type, value);
    if wire_type == GROUP_START {
        encode_varint((u64::from(number) << 3) | GROUP_END, out);
    }
}

/// Encodes a `google.protobuf.Any`.
pub(super) fn any(url: &str, message: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_field(&mut out, 1, LENGTH, Wire::Bytes(url.as_bytes()));
    if !message.is_empty() {
        put_field(&mut out, 2, LENGTH, Wire::Bytes(message));
    }
    out
}
