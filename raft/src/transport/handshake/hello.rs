//! [`Hello`]: the message of the handshake, and its encoding. Integers are big-endian:
//!
//! ```text
//! magic 8 | version u16 | flags u16 (1: cluster id known) | cluster id u128
//! broker u32 | directory u128 | incarnation u64 | subject u32
//! length of all fields u16 | fields, each: tag u8 | length u16 | value
//! ```
//!
//! In the dialer's hello, the subject is the id of the broker that it wants to reach. In the
//! response, the subject is 0 or a refusal code. The magic and the version keep their positions in
//! every version, so that an unknown version can be rejected with a reason. Fields with an unknown
//! tag are skipped.

use bytes::{Buf, BufMut};
use drave_primitives::HostPort;
use drave_storage::generation::{DirectoryKey, Generation, Side};
use drave_storage::steps::Step;
use drave_storage::{GENERATION_BYTES_MAX, Incarnations};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::errors::HandshakeError;
use crate::limits::HELLO_FIELDS_BYTES_MAX;
use crate::transport::secured::MAGIC;
use crate::types::{Levels, ReplicaId};

/// Version of the protocol; raised when frames or hellos change.
pub(crate) const PROTOCOL_VERSION: u16 = 2;

const PREFIX_BYTES: usize = 12;
/// Bytes before the fields.
const HELLO_BYTES: usize = 60;
const FLAG_CLUSTER: u16 = 1;
/// Replaces the id of the data directory, which a guest does not have.
pub(crate) const NO_DIRECTORY: u128 = 0;

/// Field tags. They are part of the wire format: never reuse a tag.
mod field {
    /// The address of the sender's peer listener, as text.
    pub(super) const ADDRESS: u8 = 1;
    /// The incarnations of the sender's directory before this one, oldest first, u64 each.
    pub(super) const PREDECESSORS: u8 = 2;
    /// Lowest and highest supported feature level, u16 each. If absent, only the first level.
    pub(super) const LEVELS: u8 = 3;
    /// One byte: 1 if the sender's generation has any recovery, and otherwise 0.
    pub(super) const GENERATION: u8 = 4;
    /// The number of steps of each predecessor, u64 each. Earlier releases take no steps.
    pub(super) const STEP_COUNTS: u8 = 5;
}

/// Identifies one process of a replica. Liveness is tracked per process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) replica: ReplicaId,
    pub(crate) incarnation: u64,
}

/// The message with which each side identifies itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) cluster_id: Option<u128>,
    pub(crate) identity: Identity,
    /// The broker that the sender wants to reach. In a response, 0 or a refusal code.
    pub(crate) subject: u32,
    /// Address of the sender's peer listener.
    pub(crate) address: Option<HostPort>,
    /// Earlier incarnations of the node's data directory, oldest first.
    pub(crate) predecessors: Vec<u64>,
    /// The number of steps of each predecessor; empty if the sender takes no steps.
    pub(crate) step_counts: Vec<u64>,
    /// Feature levels at which the sender can be in the cluster.
    pub(crate) levels: Levels,
    pub(crate) generation: HelloGeneration,
}

/// The generation of the sender's data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum HelloGeneration {
    /// The sender has no directory, or does not support generations.
    #[default]
    Absent,
    /// The generation has not been received yet.
    Announced,
    Known(Generation),
}

impl HelloGeneration {
    /// Encodes what the field announces: nothing for an empty generation.
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            HelloGeneration::Known(generation) if !generation.0.is_empty() => {
                let json = generation.to_json();
                [&(json.len() as u32).to_be_bytes()[..], &json].concat()
            }
            _ => Vec::new(),
        }
    }

    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Self, HandshakeError> {
        let length = stream.read_u32().await?;
        if length as usize > GENERATION_BYTES_MAX {
            return Err(HandshakeError::Malformed);
        }
        let mut json = Vec::new();
        stream.take(length.into()).read_to_end(&mut json).await?;
        let generation = Generation::from_json(&json).ok_or(HandshakeError::Malformed)?;
        Ok(HelloGeneration::Known(generation))
    }
}

impl Hello {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut fields = Vec::new();
        if let Some(address) = &self.address {
            put_field(&mut fields, field::ADDRESS, address.to_string().as_bytes());
        }
        put_numbers(&mut fields, field::PREDECESSORS, &self.predecessors);
        if self.levels != Levels::default() {
            let [min, max] = [self.levels.min, self.levels.max].map(u16::to_be_bytes);
            put_field(&mut fields, field::LEVELS, &[min, max].concat());
        }
        if let HelloGeneration::Known(generation) = &self.generation {
            let is_recovered = !generation.0.is_empty();
            put_field(&mut fields, field::GENERATION, &[is_recovered.into()]);
        }
        put_numbers(&mut fields, field::STEP_COUNTS, &self.step_counts);
        assert!(
            fields.len() <= HELLO_FIELDS_BYTES_MAX,
            "a hello has too many fields"
        );
        let mut out = Vec::with_capacity(HELLO_BYTES + 2 + fields.len());
        out.put_slice(&MAGIC);
        out.put_u16(self.version);
        out.put_u16(if self.cluster_id.is_some() {
            FLAG_CLUSTER
        } else {
            0
        });
        out.put_u128(self.cluster_id.unwrap_or(0));
        out.put_u32(self.identity.replica.broker);
        out.put_u128(self.identity.replica.directory);
        out.put_u64(self.identity.incarnation);
        out.put_u32(self.subject);
        out.put_u16(fields.len() as u16);
        out.put_slice(&fields);
        out
    }

    /// Reads a hello. For another protocol version, reads only the prefix and leaves the rest zero.
    pub(crate) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Hello, HandshakeError> {
        let mut hello = [0; HELLO_BYTES];
        stream.read_exact(&mut hello[..PREFIX_BYTES]).await?;
        if hello[..MAGIC.len()] != MAGIC {
            return Err(HandshakeError::Magic);
        }
        let mut fields = Vec::new();
        if (&hello[MAGIC.len()..]).get_u16() == PROTOCOL_VERSION {
            stream.read_exact(&mut hello[PREFIX_BYTES..]).await?;
            let length = usize::from(stream.read_u16().await?);
            if length > HELLO_FIELDS_BYTES_MAX {
                return Err(HandshakeError::Malformed);
            }
            fields.resize(length, 0);
            stream.read_exact(&mut fields).await?;
        }
        let mut bytes = &hello[MAGIC.len()..];
        let version = bytes.get_u16();
        let flags = bytes.get_u16();
        let cluster_id = bytes.get_u128();
        let replica = ReplicaId {
            broker: bytes.get_u32(),
            directory: bytes.get_u128(),
        };
        let incarnation = bytes.get_u64();
        let mut hello = Hello {
            version,
            cluster_id: (flags & FLAG_CLUSTER != 0).then_some(cluster_id),
            identity: Identity {
                replica,
                incarnation,
            },
            subject: bytes.get_u32(),
            predecessors: Vec::new(),
            step_counts: Vec::new(),
            address: None,
            levels: Levels::default(),
            generation: HelloGeneration::Absent,
        };
        hello.take_fields(&fields)?;
        Ok(hello)
    }

    fn take_fields(&mut self, mut fields: &[u8]) -> Result<(), HandshakeError> {
        while !fields.is_empty() {
            let (tag, value) = next_field(&mut fields).ok_or(HandshakeError::Malformed)?;
            if tag == field::ADDRESS {
                let text = std::str::from_utf8(value).ok();
                let address: Option<HostPort> = text.and_then(|text| text.parse().ok());
                self.address = Some(address.ok_or(HandshakeError::Malformed)?);
            }
            if tag == field::PREDECESSORS {
                self.predecessors = numbers(value)?;
            }
            if tag == field::STEP_COUNTS {
                self.step_counts = numbers(value)?;
            }
            if tag == field::GENERATION {
                self.generation = match value {
                    [0] => HelloGeneration::Known(Generation::default()),
                    [1] => HelloGeneration::Announced,
                    _ => return Err(HandshakeError::Malformed),
                };
            }
            if tag == field::LEVELS {
                let &[a, b, c, d] = value else {
                    return Err(HandshakeError::Malformed);
                };
                let (min, max) = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
                self.levels = Levels { min, max };
            }
        }
        Ok(())
    }

    /// All incarnations of the sender's data directory.
    pub(crate) fn incarnations(&self) -> Result<Incarnations, HandshakeError> {
        let now = [self.identity.incarnation];
        let all = Incarnations::new([&self.predecessors[..], &now].concat());
        all.ok_or(HandshakeError::Malformed)
    }

    /// The last step of each predecessor.
    pub(in crate::transport) fn last_steps(&self) -> impl Iterator<Item = Step> {
        let pairs = self.predecessors.iter().zip(&self.step_counts);
        pairs.map(|(&incarnation, &count)| Step { incarnation, count })
    }

    /// The sender's side in a comparison of generations.
    pub(in crate::transport) fn side(&self) -> Side<'_> {
        let ReplicaId { broker, directory } = self.identity.replica;
        Side {
            directory: DirectoryKey::new(broker, directory),
            has_joined: self.cluster_id.is_some() && directory != NO_DIRECTORY,
            generation: match &self.generation {
                HelloGeneration::Known(generation) => Some(generation),
                _ => None,
            },
        }
    }

    /// Whether the generation of `peer` may change this sender's directory. A peer without a
    /// cluster id may have adopted the generation of another cluster.
    pub(in crate::transport) fn trusts(&self, peer: &Hello) -> bool {
        self.cluster_id.is_none() || self.cluster_id == peer.cluster_id
    }

    /// Whether the sender has every recovery that the sender of `other` has.
    pub(in crate::transport) fn has_recoveries_of(&self, other: &Hello) -> bool {
        match (self.side().generation, other.side().generation) {
            (Some(own), Some(theirs)) => own.0.is_superset(&theirs.0),
            (None, Some(theirs)) => theirs.0.is_empty(),
            (_, None) => true,
        }
    }
}

fn put_field(fields: &mut Vec<u8>, tag: u8, value: &[u8]) {
    fields.put_u8(tag);
    fields.put_u16(value.len() as u16);
    fields.put_slice(value);
}

/// Adds a field with a list, unless the list is empty.
fn put_numbers(fields: &mut Vec<u8>, tag: u8, numbers: &[u64]) {
    if !numbers.is_empty() {
        let value: Vec<u8> = numbers.iter().flat_map(|it| it.to_be_bytes()).collect();
        put_field(fields, tag, &value);
    }
}

fn numbers(value: &[u8]) -> Result<Vec<u64>, HandshakeError> {
    let (each, []) = value.as_chunks() else {
        return Err(HandshakeError::Malformed);
    };
    Ok(each.iter().map(|it| u64::from_be_bytes(*it)).collect())
}

fn next_field<'a>(fields: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (head, rest) = fields.split_at_checked(3)?;
    let length = usize::from(u16::from_be_bytes([head[1], head[2]]));
    let (value, rest) = rest.split_at_checked(length)?;
    *fields = rest;
    Some((head[0], value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::handshake::HandshakeRefusal;

    #[test]
    fn the_hello_encoding_matches_version_2() {
        let replica = ReplicaId {
            broker: 2,
            directory: 3,
        };
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster_id: Some(1),
            identity: Identity {
                replica,
                incarnation: 4,
            },
            subject: 5,
            predecessors: vec![6, 7],
            step_counts: vec![8, 9],
            address: Some("a:6".parse().expect("an address")),
            levels: Levels { min: 1, max: 258 },
            generation: HelloGeneration::Absent,
        };
        let mut golden = b"dravpeer".to_vec();
        golden.extend([0, 2, 0, 1]);
        for (bytes, value) in [(16, 1), (4, 2), (16, 3), (8, 4), (4, 5)] {
            golden.extend(std::iter::repeat_n(0, bytes - 1));
            golden.push(value);
        }
        golden.extend(b"\0\x33\x01\0\x03a:6");
        golden.extend(b"\x02\0\x10\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07");
        golden.extend(b"\x03\0\x04\0\x01\x01\x02");
        golden.extend(b"\x05\0\x10\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x09");
        assert_eq!(hello.encode(), golden);
        assert_eq!(
            HandshakeRefusal::ALL.map(|refusal| refusal as u32),
            [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
        );
    }

    #[tokio::test]
    async fn an_oversized_truncated_or_invalid_generation_is_malformed() {
        for bytes in [&b"\0\x10\0\x01[]"[..], b"\0\0\0\x02[", b"\0\0\0\x03[1]"] {
            let read = HelloGeneration::read(&mut &bytes[..]).await;
            assert!(matches!(read, Err(HandshakeError::Malformed)), "{read:?}");
        }
    }

    #[tokio::test]
    async fn hello_parsing_distinguishes_unknown_fields_from_malformed_ones() {
        let replica = ReplicaId {
            broker: 2,
            directory: 3,
        };
        let bare = Hello {
            version: PROTOCOL_VERSION,
            cluster_id: None,
            identity: Identity {
                replica,
                incarnation: 4,
            },
            subject: 5,
            address: None,
            predecessors: Vec::new(),
            step_counts: Vec::new(),
            levels: Levels::default(),
            generation: HelloGeneration::Absent,
        };
        let with = |fields: &[u8]| {
            let mut bytes = bare.encode();
            bytes.truncate(HELLO_BYTES);
            bytes.put_u16(fields.len() as u16);
            [bytes, fields.to_vec()].concat()
        };
        let whole = Hello {
            address: Some("[::1]:9093".parse().expect("an address")),
            predecessors: vec![3, u64::MAX],
            step_counts: vec![0, u64::MAX],
            levels: Levels { min: 2, max: 3 },
            generation: HelloGeneration::Known(Generation::default()),
            ..bare.clone()
        };
        for hello in [&bare, &whole] {
            let read = Hello::read(&mut &hello.encode()[..]).await;
            assert_eq!(read.expect("a hello"), *hello);
        }
        let read = Hello::read(&mut &with(b"\xff\0\x02??\x02\0\x08\0\0\0\0\0\0\0\x06")[..]).await;
        assert_eq!(read.expect("a hello").predecessors, [6]);
        for malformed in [
            &b"\x02"[..],
            b"\x02\0\x09 6",
            b"\x02\0\x01a",
            b"\x01\0\x01a",
            b"\x03\0\x02\0\x01",
            b"\x04\0\x01\x02",
            &[0; 5000],
        ] {
            let read = Hello::read(&mut &with(malformed)[..]).await;
            assert!(matches!(read, Err(HandshakeError::Malformed)), "{read:?}");
        }
    }
}
