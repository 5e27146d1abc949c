//! The byte stream of a peer connection: plaintext TCP, or a secured stream such as TLS.
//!
//! The application supplies the security layer and its keys as a [`Security`]. This crate neither
//! reads key files nor implements TLS. On a secured connection, authentication establishes which
//! broker ids the peer may claim before any byte of its hello is read.

use std::fmt::{Debug, Formatter};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::HostPort;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::sockets::{TcpStream, connect};

/// The first bytes of a hello. No secured connection starts with them.
pub(crate) const MAGIC: [u8; 8] = *b"dravpeer";
/// How long a refused dialer may take to read the response and disconnect.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

/// Secures inter-broker connections. Errors that the peer causes have the kind
/// [`io::ErrorKind::InvalidData`].
pub trait Security: Send + Sync + 'static {
    /// Secures an outgoing connection.
    fn connect(&self, stream: TcpStream) -> BoxFuture<'_, io::Result<Secured>>;
    /// Secures an incoming connection.
    fn accept(&self, stream: TcpStream) -> BoxFuture<'_, io::Result<Secured>>;
    /// Whether plaintext is still allowed with peers that do not support security.
    fn is_optional(&self) -> bool;
    /// Called when an incoming connection is refused.
    fn refused(&self, _address: IpAddr, _reason: &str) {}
}

/// Prints the settings, but never the keys.
impl Debug for dyn Security {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str("Security")
    }
}

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A secured connection.
pub struct Secured {
    /// The byte stream between the peer and this node.
    pub stream: Box<dyn Duplex>,
    /// The authenticated identities of the peer.
    pub identities: Vec<PeerIdentity>,
}

/// A broker identity that a peer is authenticated for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Id of the broker.
    pub broker: u32,
    /// The broker's cluster, or `None` for any cluster.
    pub cluster_id: Option<u128>,
}

impl PeerIdentity {
    /// Whether this identity matches the broker. A cluster that is not formed yet has no id.
    fn covers(self, broker: u32, cluster_id: Option<u128>) -> bool {
        let is_other = matches!((self.cluster_id, cluster_id), (Some(a), Some(b)) if a != b);
        self.broker == broker && !is_other
    }
}

/// A connection before it is split.
pub(crate) enum Channel {
    Plain(TcpStream),
    Secured(Secured),
}

impl Channel {
    /// Secures a new connection to `address`. Falls back to plaintext only if that is allowed and
    /// the peer closes the secured connection.
    pub(crate) async fn secure(
        stream: TcpStream,
        address: &HostPort,
        security: Option<&Arc<dyn Security>>,
    ) -> io::Result<Channel> {
        let Some(security) = security else {
            return Ok(Channel::Plain(stream));
        };
        match security.connect(stream).await {
            Ok(secured) => Ok(Channel::Secured(secured)),
            Err(error) if !is_closed(&error) => Err(error),
            Err(_) if security.is_optional() => Ok(Channel::Plain(connect(address).await?)),
            Err(error) => {
                let reason = "the peer closed the connection during the TLS handshake; \
                           check that it has TLS enabled";
                Err(io::Error::new(error.kind(), reason))
            }
        }
    }

    /// Accepts a connection from a peer, in plaintext only if that is allowed.
    pub(crate) async fn accept(
        mut stream: TcpStream,
        security: Option<&Arc<dyn Security>>,
    ) -> io::Result<Channel> {
        stream.set_nodelay(true)?;
        let Some(security) = security else {
            return Ok(Channel::Plain(stream));
        };
        if !is_plaintext(&mut stream).await? {
            return Ok(Channel::Secured(security.accept(stream).await?));
        }
        if security.is_optional() {
            return Ok(Channel::Plain(stream));
        }
        let reason = "the peer uses plaintext, but TLS is required";
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    /// The stream that both sides use until the hellos are exchanged.
    pub(crate) fn stream(&mut self) -> &mut dyn Duplex {
        match self {
            Channel::Plain(stream) => stream,
            Channel::Secured(secured) => &mut secured.stream,
        }
    }

    pub(crate) fn is_secured(&self) -> bool {
        matches!(self, Channel::Secured(_))
    }

    /// Whether the peer may claim to be this broker.
    pub(crate) fn permits(&self, broker: u32, cluster_id: Option<u128>) -> bool {
        match self {
            Channel::Plain(_) => true,
            Channel::Secured(secured) => {
                let mut proved = secured.identities.iter();
                proved.any(|proved| proved.covers(broker, cluster_id))
            }
        }
    }
}

/// Closes a rejected connection so that the dialer can still read the reason.
pub async fn hang_up(stream: &mut (impl Duplex + ?Sized)) -> io::Result<()> {
    stream.shutdown().await?;
    // Unread bytes would turn the close into a reset, which can overtake the response.
    let drain = async {
        let mut rest = [0; 512];
        while matches!(stream.read(&mut rest).await, Ok(1..)) {}
    };
    // The connection is closed whether or not the dialer has disconnected.
    timeout(DRAIN_TIMEOUT, drain).await.ok();
    Ok(())
}

/// Whether the peer closed the connection, as a plaintext-only peer does on a secured handshake.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

/// Whether the first byte starts a plaintext hello. A secured connection never begins with that
/// byte.
async fn is_plaintext(stream: &mut TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let length = stream.peek(&mut first).await?;
    if length == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(first[0] == MAGIC[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_authenticates_only_its_broker_in_its_cluster() {
        let anywhere = PeerIdentity {
            broker: 2,
            cluster_id: None,
        };
        let in_seven = PeerIdentity {
            cluster_id: Some(7),
            ..anywhere
        };
        for (proved, broker, cluster_id, covers) in [
            (anywhere, 2, Some(7), true),
            (anywhere, 2, Some(8), true),
            (anywhere, 1, Some(7), false),
            (in_seven, 2, Some(7), true),
            (in_seven, 2, Some(8), false),
            (in_seven, 2, None, true),
            (in_seven, 1, None, false),
        ] {
            assert_eq!(proved.covers(broker, cluster_id), covers, "{proved:?}");
        }
    }
}
