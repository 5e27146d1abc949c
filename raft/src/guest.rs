//! Sends requests to the cluster from a *guest*: a process without a usable data directory.
//!
//! In the handshake, a guest presents its broker id without a directory id. It then sends its
//! request before any heartbeat. The peer therefore responds, but does not consider the broker
//! alive or a new replica. The peer rejects the guest if another process is running with that
//! broker id.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use drave_primitives::HostPort;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::replication::messages::{concat_payload, kind};
use crate::transport::Message;
use crate::transport::frames::{Frame, FrameType, WireError};
use crate::transport::handshake::{
    GUEST_TIMEOUT, HANDSHAKE_TIMEOUT, HandshakeError, HandshakeRefusal, Hello, HelloGeneration,
    Identity, NO_DIRECTORY, PROTOCOL_VERSION, initiate,
};
use crate::transport::reader::FrameReader;
use crate::transport::secured::{Channel, Security};
use crate::transport::sockets::{TcpStream, connect};
use crate::types::{Levels, ReplicaId};

/// A process without a data directory that sends requests for its broker.
#[derive(Clone, Debug)]
pub struct Guest {
    /// Id of the broker.
    pub broker: u32,
    /// Id of the broker's cluster, if known.
    pub cluster_id: Option<u128>,
    /// Feature levels that the binary supports.
    pub levels: Levels,
    /// Secures the guest's connections; `None` means plaintext.
    pub security: Option<Arc<dyn Security>>,
}

/// Describes why a guest's request failed.
#[derive(Debug, thiserror::Error)]
pub enum GuestError {
    /// The broker is not running at this address.
    #[error("{0}")]
    NotConnected(String),
    /// The broker may be running, but has refused the guest or has not responded.
    #[error("{0}")]
    NoResponse(String),
}

impl From<HandshakeError> for GuestError {
    fn from(error: HandshakeError) -> Self {
        use HandshakeRefusal::{OtherCluster, WrongBroker};
        match error {
            HandshakeError::RefusedByPeer(OtherCluster | WrongBroker) => {
                GuestError::NotConnected(error.to_string())
            }
            HandshakeError::Insecure(_)
            | HandshakeError::OlderPeer
            | HandshakeError::RefusedByPeer(_)
            | HandshakeError::RefusedWith(_) => GuestError::NoResponse(error.to_string()),
            _ => GuestError::NotConnected(error.to_string()),
        }
    }
}

impl From<WireError> for GuestError {
    fn from(error: WireError) -> Self {
        GuestError::NoResponse(error.to_string())
    }
}

impl Guest {
    /// Calls a service of a broker; see [`crate::RaftNode::serve`].
    pub async fn call(
        &self,
        peer: &(u32, HostPort),
        service: u8,
        request: Bytes,
    ) -> Result<Bytes, GuestError> {
        let stream = connect(&peer.1).await.map_err(HandshakeError::from)?;
        let mut channel = timeout(GUEST_TIMEOUT / 2, self.greet(stream, peer))
            .await
            .unwrap_or(Err(HandshakeError::TimedOut))?;
        let request_frame = Frame {
            frame_type: FrameType::Request,
            id: 1,
            message: Message {
                kind: kind::CALL,
                group: u64::from(service),
                header: Bytes::new(),
                payload: vec![request],
            },
        };
        let response = async {
            let mut bytes = BytesMut::new();
            request_frame.put_head(&mut bytes);
            bytes.extend_from_slice(&request_frame.message.payload[0]);
            let mut stream = channel.stream();
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            FrameReader::new(&mut stream).next(&|| ()).await
        };
        match timeout(GUEST_TIMEOUT, response).await {
            Ok(response) => match response? {
                Some(frame) if frame.frame_type == FrameType::Reply => {
                    Ok(concat_payload(&frame.message.payload))
                }
                _ => Err(GuestError::NoResponse(
                    "the peer refused the request".to_owned(),
                )),
            },
            Err(_) => Err(GuestError::NoResponse(
                "the request to the peer timed out".to_owned(),
            )),
        }
    }

    /// Whether a broker is running at this address, and below the guest's feature levels. Sends
    /// only the handshake.
    pub async fn is_older(&self, peer: &(u32, HostPort)) -> bool {
        let Ok(stream) = connect(&peer.1).await else {
            return false;
        };
        let greeted = timeout(HANDSHAKE_TIMEOUT, self.greet(stream, peer)).await;
        matches!(greeted, Ok(Err(HandshakeError::OlderPeer)))
    }

    async fn greet(
        &self,
        stream: TcpStream,
        (broker, address): &(u32, HostPort),
    ) -> Result<Channel, HandshakeError> {
        let mut channel = Channel::secure(stream, address, self.security.as_ref()).await?;
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster_id: self.cluster_id,
            identity: Identity {
                replica: ReplicaId {
                    broker: self.broker,
                    directory: NO_DIRECTORY,
                },
                incarnation: 0,
            },
            subject: *broker,
            address: None,
            predecessors: Vec::new(),
            step_counts: Vec::new(),
            levels: self.levels,
            generation: HelloGeneration::Absent,
        };
        initiate(&mut channel, &hello).await?;
        Ok(channel)
    }
}
