//! The reasons for which a handshake is refused or fails.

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
    pub(super) const ALL: [HandshakeRefusal; 10] = [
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
