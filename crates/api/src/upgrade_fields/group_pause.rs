//! Whether a group is paused and drained, for `drave group` and the console.
//!
//! A client adds this tagged field to ListGroups, or to the describe request of any group protocol.
//! The coordinator then adds a field with the same tag to each described group, and to each listed
//! group that is paused. Format: one byte [`FORMAT`], then the fields in declaration order. Strings
//! have a big-endian u16 length prefix, and `None` is an empty string.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use serde::Serialize;

/// The tag of this field.
pub const TAG: i32 = super::GROUP_PAUSE;
const FORMAT: u8 = 1;
/// Why a group cannot be paused, and what to do instead.
pub const ONLY_SHARE_GROUPS: &str = "it is not a share group. To halt a consumer group or to reset \
    its offsets, stop its consumers";

/// A group's pause, according to its coordinator. ListGroups omits the last two reasons.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PauseStatus {
    /// The group's `consumer.paused`.
    pub paused: bool,
    /// Why the group cannot be paused. If it has `consumer.paused` anyway, it admits no members.
    pub cannot_pause: Option<String>,
    /// Why the group's offsets cannot be reset while it has members.
    pub cannot_reset: Option<String>,
    /// Why a paused group is not drained yet.
    pub draining: Option<String>,
}

impl PauseStatus {
    /// Whether the group is paused, and its members hold no records.
    pub fn is_drained(&self) -> bool {
        self.paused && self.cannot_pause.is_none() && self.draining.is_none()
    }

    /// Whether the group's offsets may be reset although it has members.
    pub fn allows_reset(&self) -> bool {
        self.is_drained() && self.cannot_reset.is_none()
    }

    /// Encodes the tag and the content of the field.
    pub fn encode(&self) -> (i32, Bytes) {
        let mut bytes = vec![FORMAT, u8::from(self.paused)];
        for reason in [&self.cannot_pause, &self.cannot_reset, &self.draining] {
            put_reason(&mut bytes, reason.as_deref());
        }
        (TAG, bytes.into())
    }

    /// Decodes the tagged fields of a group; `None` without the field, or for an unknown format.
    pub fn decode(fields: &BTreeMap<i32, Bytes>) -> Option<PauseStatus> {
        let mut bytes = fields.get(&TAG)?.strip_prefix(&[FORMAT])?;
        Some(PauseStatus {
            paused: bytes.try_get_u8().ok()? != 0,
            cannot_pause: get_reason(&mut bytes)?,
            cannot_reset: get_reason(&mut bytes)?,
            draining: get_reason(&mut bytes)?,
        })
    }
}

/// The tagged fields of a request for the status.
pub fn request() -> BTreeMap<i32, Bytes> {
    BTreeMap::from([(TAG, Bytes::from_static(&[FORMAT]))])
}

fn put_reason(bytes: &mut Vec<u8>, reason: Option<&str>) {
    let text = reason.unwrap_or_default().as_bytes();
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    bytes.put_u16(length);
    bytes.put_slice(&text[..usize::from(length)]);
}

/// The outer `None` means that the field is truncated.
fn get_reason(bytes: &mut &[u8]) -> Option<Option<String>> {
    let length = usize::from(bytes.try_get_u16().ok()?);
    let text = bytes.split_off(..length)?;
    Some((length > 0).then(|| String::from_utf8_lossy(text).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let status = PauseStatus {
            paused: true,
            draining: Some("d".into()),
            ..PauseStatus::default()
        };
        let bytes = Bytes::from_static(b"\x01\x01\0\0\0\0\0\x01d");
        assert_eq!(status.encode(), (TAG, bytes.clone()));
        let decode = |end: usize| PauseStatus::decode(&BTreeMap::from([(TAG, bytes.slice(..end))]));
        assert_eq!(decode(bytes.len()), Some(status));
        assert!((0..bytes.len()).all(|end| decode(end).is_none()));
    }
}
