//! Kafka's security protocols, and the listener on which a client connected.

use serde::{Deserialize, Serialize};

/// Kafka's security protocol of a listener. Persisted by variant index, which equals Kafka's id:
/// never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurityProtocol {
    /// No encryption and no authentication.
    Plaintext,
    /// TLS without SASL.
    Ssl,
    /// SASL authentication without encryption.
    SaslPlaintext,
    /// SASL authentication over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    /// All protocols, with Kafka's names.
    pub(crate) const ALL: [(SecurityProtocol, &str); 4] = [
        (SecurityProtocol::Plaintext, "PLAINTEXT"),
        (SecurityProtocol::Ssl, "SSL"),
        (SecurityProtocol::SaslPlaintext, "SASL_PLAINTEXT"),
        (SecurityProtocol::SaslSsl, "SASL_SSL"),
    ];

    /// Whether connections are encrypted with TLS.
    pub fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    /// Whether clients authenticate with SASL.
    pub fn has_sasl(self) -> bool {
        matches!(
            self,
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl
        )
    }

    /// Kafka's name of the protocol, such as `SASL_SSL`.
    pub fn name(self) -> &'static str {
        let mut all = SecurityProtocol::ALL.iter();
        all.find(|(it, _)| *it == self)
            .map_or("", |(_, name)| *name)
    }
}

/// The listener that a client connected to. The client gets each broker's address for that
/// listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientListener {
    /// The name in upper case.
    pub name: String,
    /// Used to choose an endpoint of a broker that has no listener with this name.
    pub protocol: SecurityProtocol,
    /// Whether this broker's first listener has the same protocol. If so, brokers that registered
    /// only an address are assumed to use that protocol too.
    pub is_like_first: bool,
}

impl Default for ClientListener {
    /// The listener of a broker with the default configuration.
    fn default() -> Self {
        let protocol = SecurityProtocol::Plaintext;
        ClientListener {
            name: protocol.name().to_owned(),
            protocol,
            is_like_first: true,
        }
    }
}
