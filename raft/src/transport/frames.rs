//! The format of frames between peers, version 2.
//!
//! A frame has this layout, with big-endian integers:
//!
//! ```text
//! length u32   of all that follows
//! type u8 | kind u8 | reserved u16 = 0 | header length u32 | group u64 | request id u64
//! header bytes | payload bytes
//! ```
//!
//! The header of a heartbeat is
//! `incarnation u64 | sync age u64 (ms) | wall clock i64 (ms since 1970)`, followed by
//! `broker u32 | directory u128 | incarnation u64` for each broker that the sender reaches. Its
//! payload is optional (`crate::flow`). A broker that sends it has heartbeats on both connections.
//! The payload of the first heartbeat on a connection, and of some later ones, is padded with zeros.
//!
//! Tags are never reused. A change of the layout increments [`super::handshake::PROTOCOL_VERSION`].

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Message;
use super::handshake::Identity;
use crate::limits::{FRAME_BYTES_MAX, LINK_PROBE_BYTES};
use crate::types::ReplicaId;

/// Bytes of the length field.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Bytes of the fixed head after the length.
pub(crate) const HEAD_BYTES: usize = 24;
const HEARTBEAT_BYTES: usize = 24;
const IDENTITY_BYTES: usize = 28;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameType {
    /// A request, which needs a reply with the same id.
    Request = 1,
    /// Replies to a request.
    Reply = 2,
    /// A notification, which needs no reply.
    Notify = 3,
    /// Shows that the sender is alive.
    Heartbeat = 4,
    /// The request with the same id was dropped without a reply.
    Refused = 5,
}

impl FrameType {
    fn from_tag(tag: u8) -> Option<FrameType> {
        Some(match tag {
            1 => FrameType::Request,
            2 => FrameType::Reply,
            3 => FrameType::Notify,
            4 => FrameType::Heartbeat,
            5 => FrameType::Refused,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) frame_type: FrameType,
    pub(crate) id: u64,
    pub(crate) message: Message,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) incarnation: u64,
    pub(crate) sync_age_ms: u64,
    pub(crate) wall_clock_ms: i64,
    /// The other brokers that the sender reaches.
    pub(crate) reaches: Arc<[Identity]>,
    /// See [`super::Inbound::report_to`].
    pub(crate) report: Bytes,
}

impl Heartbeat {
    /// Extends the report with zeros, so that a link that loses large packets cannot deliver it.
    pub(crate) fn pad(&mut self) {
        if (1..LINK_PROBE_BYTES).contains(&self.report.len()) {
            let mut report = self.report.to_vec();
            report.resize(LINK_PROBE_BYTES, 0);
            self.report = report.into();
        }
    }
}

/// Why the bytes from a peer are rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("frame of {0} bytes is shorter than the fixed frame header")]
    TooShort(usize),
    #[error("frame of {0} bytes is longer than {FRAME_BYTES_MAX}")]
    TooLong(usize),
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    #[error("reserved bits are set")]
    Reserved,
    #[error("header of {header} bytes does not fit in a frame of {frame} bytes")]
    Header { header: usize, frame: usize },
    #[error("heartbeat has an invalid length of {0} bytes")]
    Heartbeat(usize),
    #[error("frame type {0:?} is not valid in this direction")]
    WrongSide(FrameType),
    #[error("heartbeat has incarnation {found}, but the handshake had {expected}")]
    Incarnation { found: u64, expected: u64 },
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl Message {
    /// Bytes of the message's frame.
    pub(crate) fn wire_bytes(&self) -> usize {
        let payload: usize = self.payload.iter().map(Bytes::len).sum();
        LENGTH_BYTES + HEAD_BYTES + self.header.len() + payload
    }
}

impl Frame {
    /// Bytes on the wire, the length field included.
    pub(crate) fn wire_bytes(&self) -> usize {
        self.message.wire_bytes()
    }

    pub(crate) fn heartbeat(heartbeat: &Heartbeat) -> Frame {
        let reached = heartbeat.reaches.len() * IDENTITY_BYTES;
        let mut header = BytesMut::with_capacity(HEARTBEAT_BYTES + reached);
        header.put_u64(heartbeat.incarnation);
        header.put_u64(heartbeat.sync_age_ms);
        header.put_i64(heartbeat.wall_clock_ms);
        for there in heartbeat.reaches.iter() {
            header.put_u32(there.replica.broker);
            header.put_u128(there.replica.directory);
            header.put_u64(there.incarnation);
        }
        let message = Message {
            header: header.freeze(),
            payload: Vec::from_iter(Some(heartbeat.report.clone()).filter(|it| !it.is_empty())),
            ..Message::default()
        };
        Frame {
            frame_type: FrameType::Heartbeat,
            id: 0,
            message,
        }
    }

    pub(crate) fn as_heartbeat(&self) -> Result<Heartbeat, WireError> {
        let mut header = self.message.header.as_ref();
        let reached = header.len().checked_sub(HEARTBEAT_BYTES);
        if reached.is_none_or(|bytes| bytes % IDENTITY_BYTES != 0) {
            return Err(WireError::Heartbeat(header.len()));
        }
        let (incarnation, sync_age_ms) = (header.get_u64(), header.get_u64());
        let wall_clock_ms = header.get_i64();
        let (identities, _) = header.as_chunks::<IDENTITY_BYTES>();
        let reaches = identities.iter().map(|there| {
            let mut there = there.as_slice();
            let replica = ReplicaId {
                broker: there.get_u32(),
                directory: there.get_u128(),
            };
            let incarnation = there.get_u64();
            Identity {
                replica,
                incarnation,
            }
        });
        Ok(Heartbeat {
            incarnation,
            sync_age_ms,
            wall_clock_ms,
            reaches: reaches.collect(),
            report: self.message.payload.first().cloned().unwrap_or_default(),
        })
    }

    /// Writes the length and the fixed head. Header and payload have to follow.
    pub(crate) fn put_head(&self, out: &mut BytesMut) {
        let length = self.wire_bytes() - LENGTH_BYTES;
        assert!(length <= FRAME_BYTES_MAX, "an oversized frame was queued");
        out.put_u32(length as u32);
        out.put_u8(self.frame_type as u8);
        out.put_u8(self.message.kind);
        out.put_u16(0);
        out.put_u32(self.message.header.len() as u32);
        out.put_u64(self.message.group);
        out.put_u64(self.id);
    }

    /// Decodes a frame without its length field. Header and payload are slices of it.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Frame, WireError> {
        let length = bytes.len();
        if length < HEAD_BYTES {
            return Err(WireError::TooShort(length));
        }
        let mut head = bytes.split_to(HEAD_BYTES);
        let tag = head.get_u8();
        let frame_type = FrameType::from_tag(tag).ok_or(WireError::UnknownType(tag))?;
        let kind = head.get_u8();
        if head.get_u16() != 0 {
            return Err(WireError::Reserved);
        }
        let header_bytes = head.get_u32() as usize;
        let group = head.get_u64();
        let id = head.get_u64();
        if header_bytes > bytes.len() {
            return Err(WireError::Header {
                header: header_bytes,
                frame: length,
            });
        }
        let header = bytes.split_to(header_bytes);
        let payload = if bytes.is_empty() {
            Vec::new()
        } else {
            vec![bytes]
        };
        Ok(Frame {
            frame_type,
            id,
            message: Message {
                kind,
                group,
                header,
                payload,
            },
        })
    }
}

/// Checks a length field before anything is allocated for it.
pub(crate) fn check_length(length: usize) -> Result<usize, WireError> {
    match length {
        0..HEAD_BYTES => Err(WireError::TooShort(length)),
        HEAD_BYTES..=FRAME_BYTES_MAX => Ok(length),
        _ => Err(WireError::TooLong(length)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(frame: &Frame) -> Vec<u8> {
        let mut out = BytesMut::new();
        frame.put_head(&mut out);
        out.extend_from_slice(&frame.message.header);
        for piece in &frame.message.payload {
            out.extend_from_slice(piece);
        }
        out.to_vec()
    }

    fn sample() -> Frame {
        let message = Message {
            kind: 0x21,
            group: 0x0102_0304_0506_0708,
            header: Bytes::from_static(b"head"),
            payload: vec![Bytes::from_static(b"pay"), Bytes::from_static(b"load")],
        };
        Frame {
            frame_type: FrameType::Request,
            id: 0x1112_1314_1516_1718,
            message,
        }
    }

    fn heartbeat() -> Heartbeat {
        let replica = ReplicaId {
            broker: 3,
            directory: 4,
        };
        Heartbeat {
            report: Bytes::new(),
            incarnation: 5,
            sync_age_ms: 258,
            wall_clock_ms: 259,
            reaches: Arc::new([Identity {
                replica,
                incarnation: 6,
            }]),
        }
    }

    #[test]
    fn the_frame_encoding_matches_version_2() {
        let golden = [
            &[0, 0, 0, 35, 1, 0x21, 0, 0, 0, 0, 0, 4][..],
            &[1, 2, 3, 4, 5, 6, 7, 8],
            &[0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18],
            b"headpayload",
        ]
        .concat();
        assert_eq!(encode(&sample()), golden);
        let heartbeat = Frame::heartbeat(&heartbeat());
        let golden = [
            &[0, 0, 0, 76, 4, 0, 0, 0, 0, 0, 0, 52][..],
            &[0; 16],
            &[0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 1, 2],
            &[0, 0, 0, 0, 0, 0, 1, 3],
            &[0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 6],
        ]
        .concat();
        assert_eq!(encode(&heartbeat), golden);
        let tags = [
            FrameType::Request,
            FrameType::Reply,
            FrameType::Notify,
            FrameType::Heartbeat,
            FrameType::Refused,
        ];
        assert_eq!(tags.map(|tag| tag as u8), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_frame_round_trips() {
        let bytes = Bytes::from(encode(&sample()));
        let back = Frame::decode(bytes.slice(LENGTH_BYTES..)).expect("decodes");
        assert_eq!(back.message.payload, vec![Bytes::from_static(b"payload")]);
        assert_eq!(back.message.header, sample().message.header);
        assert_eq!(
            (back.frame_type, back.id),
            (sample().frame_type, sample().id)
        );
        let mut frame = Frame::heartbeat(&heartbeat());
        assert_eq!(frame.as_heartbeat().expect("a heartbeat"), heartbeat());
        frame.message.header.truncate(51);
        assert!(frame.as_heartbeat().is_err(), "half a broker");
        frame.message.header.truncate(23);
        assert!(frame.as_heartbeat().is_err(), "half a head");
    }

    #[test]
    fn truncated_or_corrupted_frames_never_panic() {
        let good = encode(&sample());
        for cut in LENGTH_BYTES..LENGTH_BYTES + HEAD_BYTES + 4 {
            assert!(Frame::decode(Bytes::copy_from_slice(&good[LENGTH_BYTES..cut])).is_err());
        }
        for at in LENGTH_BYTES..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0xff;
            let decoded = Frame::decode(Bytes::copy_from_slice(&bad[LENGTH_BYTES..]));
            let must_fail = [4, 6, 7, 8, 9, 10, 11].contains(&at);
            assert_eq!(decoded.is_err(), must_fail, "byte {at}");
        }
        assert!(check_length(FRAME_BYTES_MAX + 1).is_err());
        assert!(check_length(HEAD_BYTES - 1).is_err());
        assert!(check_length(FRAME_BYTES_MAX).is_ok());
    }
}
