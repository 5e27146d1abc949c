//! The handshake that opens every connection, in which both sides identify themselves.
//!
//! The handshake runs under a timeout, in the dialer's task or in the task of the accepted
//! connection. Each side sends one hello, the dialer first. Integers are big-endian:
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
//!
//! The generation of a recovered cluster can exceed the size of a hello, so a field only announces
//! it. It is sent as `length u32 | JSON`, and only to an authenticated broker of the same cluster
//! that supports generations. The acceptor requests the dialer's generation with an interim
//! response, and sends its own after the final response.

use std::future::Future;
use std::time::Duration;

use bytes::{Buf, BufMut};
use drave_primitives::HostPort;
use drave_storage::generation::{DirectoryKey, Generation, Side};
use drave_storage::steps::Step;
use drave_storage::{GENERATION_BYTES_MAX, Incarnations};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::secured::{Channel, MAGIC, hang_up};
use crate::limits::HELLO_FIELDS_BYTES_MAX;
use crate::types::{Levels, ReplicaId};

/// Version of the protocol; raised when frames or hellos change.
pub(crate) const PROTOCOL_VERSION: u16 = 2;

const PREFIX_BYTES: usize = 12;
/// Bytes before the fields.
const HELLO_BYTES: usize = 60;
const FLAG_CLUSTER: u16 = 1;
/// The subject of the interim response.
const SEND_GENERATION: u32 = u32::MAX;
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
/// Timeout for the response to a guest; see [`crate::guest`].
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The dialer's initial limit for TLS and both hellos. It doubles after each consecutive timeout.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The dialer's longest limit, and the limit of the accepting side.
pub(crate) const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(16);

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
    fn encode(&self) -> Vec<u8> {
        match self {
            HelloGeneration::Known(generation) if !generation.0.is_empty() => {
                let json = generation.to_json();
                [&(json.len() as u32).to_be_bytes()[..], &json].concat()
            }
            _ => Vec::new(),
        }
    }

    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Self, HandshakeError> {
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

/// Why a dialer is refused. The codes are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[repr(u32)]
pub(crate) enum HandshakeRefusal {
    #[error("unsupported peer protocol version")]
    UnknownVersion = 1,
    #[error("the peer belongs to another cluster")]
    OtherCluster = 2,
    #[error("another broker listens at that address")]
    WrongBroker = 3,
    #[error("the peer has the same broker id")]
    OwnId = 4,
    #[error("another process with this broker id is already connected")]
    Duplicate = 5,
    #[error("the data directory is older than the last one seen for that broker")]
    Outdated = 6,
    #[error("another process runs on the same data directory")]
    InUse = 7,
    #[error("the drave version does not support the cluster's feature level")]
    OldBinary = 8,
    #[error("the certificate is for another broker or cluster")]
    Certificate = 9,
    #[error("`drave recover` has fenced the data directory of one of the two brokers")]
    Generation = 10,
}

impl HandshakeRefusal {
    const ALL: [HandshakeRefusal; 10] = [
        Self::UnknownVersion,
        Self::OtherCluster,
        Self::WrongBroker,
        Self::OwnId,
        Self::Duplicate,
        Self::Outdated,
        Self::InUse,
        Self::OldBinary,
        Self::Certificate,
        Self::Generation,
    ];
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{0}")]
    Io(std::io::Error),
    /// One side refuses the other's certificate, or uses plaintext.
    #[error("TLS handshake failed: {0}")]
    Insecure(std::io::Error),
    #[error("not a drave peer: wrong magic")]
    Magic,
    #[error("malformed hello")]
    Malformed,
    #[error("refused by the peer: {0}")]
    RefusedByPeer(HandshakeRefusal),
    #[error("refused by the peer with unknown code {0}")]
    RefusedWith(u32),
    #[error("{0}")]
    RefusedHere(HandshakeRefusal),
    #[error("the TCP connection is open, but the handshake timed out")]
    TimedOut,
    #[error("the peer runs at a feature level that this version does not support")]
    OlderPeer,
    #[error("the data directory of this broker is outdated")]
    OutdatedHere,
    #[error("too many handshakes are in progress")]
    Evicted,
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::InvalidData => HandshakeError::Insecure(error),
            _ => HandshakeError::Io(error),
        }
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
    pub(super) fn last_steps(&self) -> impl Iterator<Item = Step> {
        let pairs = self.predecessors.iter().zip(&self.step_counts);
        pairs.map(|(&incarnation, &count)| Step { incarnation, count })
    }

    /// Whether the peer is authenticated for the identity that it claims. A peer without a cluster
    /// id is checked against `here`, the cluster that it will join.
    fn is_permitted(&self, channel: &Channel, here: Option<u128>) -> bool {
        channel.permits(self.identity.replica.broker, self.cluster_id.or(here))
    }

    /// The sender's side in a comparison of generations.
    pub(super) fn side(&self) -> Side<'_> {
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
    pub(super) fn trusts(&self, peer: &Hello) -> bool {
        self.cluster_id.is_none() || self.cluster_id == peer.cluster_id
    }

    /// Whether the sender has every recovery that the sender of `other` has.
    pub(super) fn has_recoveries_of(&self, other: &Hello) -> bool {
        match (self.side().generation, other.side().generation) {
            (Some(own), Some(theirs)) => own.0.is_superset(&theirs.0),
            (None, Some(theirs)) => theirs.0.is_empty(),
            (_, None) => true,
        }
    }

    /// Fails if this response refuses the dialer.
    pub(super) fn check_accepted(&self) -> Result<(), HandshakeError> {
        let mut refusals = HandshakeRefusal::ALL.into_iter();
        match refusals.find(|it| *it as u32 == self.subject) {
            Some(refusal) => Err(HandshakeError::RefusedByPeer(refusal)),
            None if self.subject == 0 => Ok(()),
            None => Err(HandshakeError::RefusedWith(self.subject)),
        }
    }

    /// Whether this response shows that its sender runs below the `levels` of the dialer: its
    /// binary lacks them, or it refuses the dialer although it knows no higher level.
    fn runs_below(&self, levels: Levels) -> bool {
        let refuses_levels = self.subject == HandshakeRefusal::OldBinary as u32;
        self.levels.max < levels.min || (refuses_levels && self.levels.max <= levels.max)
    }

    fn clashes_with(&self, other: &Hello) -> bool {
        matches!((self.cluster_id, other.cluster_id), (Some(a), Some(b)) if a != b)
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

/// The dialer's side: sends `local` to the broker `local.subject`, and reads the response.
pub(crate) async fn initiate(
    channel: &mut Channel,
    local: &Hello,
) -> Result<Hello, HandshakeError> {
    let response = exchange(channel, local).await?;
    response.check_accepted()?;
    Ok(response)
}

/// Like [`initiate`], but also returns a refusal, if it is from the right broker and cluster.
pub(super) async fn exchange(
    channel: &mut Channel,
    local: &Hello,
) -> Result<Hello, HandshakeError> {
    send(channel, &local.encode()).await?;
    let mut response = read_response(channel, local).await?;
    if response.subject == SEND_GENERATION {
        send(channel, &local.generation.encode()).await?;
        response = read_response(channel, local).await?;
    }
    if response.generation == HelloGeneration::Announced {
        response.generation = HelloGeneration::read(&mut channel.stream()).await?;
    }
    Ok(response)
}

async fn read_response(channel: &mut Channel, local: &Hello) -> Result<Hello, HandshakeError> {
    let response = Hello::read(&mut channel.stream()).await?;
    let is_older = response.runs_below(local.levels);
    let refusal = if response.version < PROTOCOL_VERSION && is_older {
        return Err(HandshakeError::OlderPeer);
    } else if response.version != PROTOCOL_VERSION {
        HandshakeRefusal::UnknownVersion
    } else if !response.is_permitted(channel, local.cluster_id) {
        HandshakeRefusal::Certificate
    } else if response.subject == HandshakeRefusal::Certificate as u32 {
        return Err(HandshakeError::RefusedByPeer(HandshakeRefusal::Certificate));
    } else if response.clashes_with(local) {
        response.check_accepted()?;
        HandshakeRefusal::OtherCluster
    } else if response.identity.replica.broker != local.subject {
        response.check_accepted()?;
        HandshakeRefusal::WrongBroker
    } else if is_older {
        return Err(HandshakeError::OlderPeer);
    } else {
        return Ok(response);
    };
    Err(HandshakeError::RefusedHere(refusal))
}

async fn send(channel: &mut Channel, bytes: &[u8]) -> std::io::Result<()> {
    let stream = channel.stream();
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn request_generation(
    channel: &mut Channel,
    local: &Hello,
) -> Result<HelloGeneration, HandshakeError> {
    let interim = Hello {
        subject: SEND_GENERATION,
        ..local.clone()
    };
    send(channel, &interim.encode()).await?;
    HelloGeneration::read(&mut channel.stream()).await
}

/// The acceptor's side: reads the dialer's hello and responds. `find_refusal` checks a dialer of
/// the same version and cluster.
#[expect(clippy::result_large_err, reason = "`Ok` also has a `Hello`")]
pub(crate) async fn respond<F>(
    channel: &mut Channel,
    local: Hello,
    find_refusal: impl FnOnce(Hello) -> F,
) -> Result<Hello, (Option<Hello>, HandshakeError)>
where
    F: Future<Output = Result<Option<HandshakeRefusal>, HandshakeError>>,
{
    let read = Hello::read(&mut channel.stream()).await;
    let mut hello = read.map_err(|error| (None, error))?;
    let mut generation = HelloGeneration::Absent;
    let is_permitted = hello.is_permitted(channel, local.cluster_id);
    let refusal = if hello.version != PROTOCOL_VERSION {
        Some(HandshakeRefusal::UnknownVersion)
    } else if !is_permitted {
        Some(HandshakeRefusal::Certificate)
    } else if hello.clashes_with(&local) {
        Some(HandshakeRefusal::OtherCluster)
    } else if hello.subject != local.identity.replica.broker {
        Some(HandshakeRefusal::WrongBroker)
    } else if hello.identity.replica.broker == local.identity.replica.broker {
        Some(HandshakeRefusal::OwnId)
    } else {
        if hello.generation == HelloGeneration::Announced {
            let received = request_generation(channel, &local).await;
            hello.generation = received.map_err(|error| (Some(hello.clone()), error))?;
        }
        if hello.generation != HelloGeneration::Absent {
            generation = local.generation.clone();
        }
        let judged = find_refusal(hello.clone()).await;
        judged.map_err(|error| (Some(hello.clone()), error))?
    };
    let response = Hello {
        subject: refusal.map_or(0, |refusal| refusal as u32),
        generation,
        ..local
    };
    let bytes = [response.encode(), response.generation.encode()].concat();
    if let Err(error) = send(channel, &bytes).await {
        return Err((Some(hello), error.into()));
    }
    let Some(refusal) = refusal else {
        return Ok(hello);
    };
    match hang_up(channel.stream()).await {
        Ok(()) => Err((Some(hello), HandshakeError::RefusedHere(refusal))),
        Err(error) => Err((Some(hello), error.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
