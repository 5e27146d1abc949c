//! The client's TLS and SASL settings: how it verifies brokers, and how it authenticates to them.

use std::fmt;
use std::sync::Arc;

use drave_tls::{Connector, Reason, Refusal};
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::scram::ScramHash;

/// How a name is proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// By the password itself.
    Plain,
    /// Without showing the password.
    Scram(ScramHash),
    /// The same with a delegation token: its id is the name, and its HMAC in base64 the password.
    Token(ScramHash),
}

impl SaslMechanism {
    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::Scram(hash) | SaslMechanism::Token(hash) => match hash {
                ScramHash::Sha256 => "SCRAM-SHA-256",
                ScramHash::Sha512 => "SCRAM-SHA-512",
            },
        }
    }

    /// The same where the name is that of a delegation token.
    pub fn by_token(self) -> SaslMechanism {
        match self {
            SaslMechanism::Scram(hash) => SaslMechanism::Token(hash),
            other => other,
        }
    }

    /// By Kafka's name.
    pub fn by_name(name: &str) -> Option<SaslMechanism> {
        let all = [
            SaslMechanism::Plain,
            SaslMechanism::Scram(ScramHash::Sha256),
            SaslMechanism::Scram(ScramHash::Sha512),
        ];
        all.into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(name))
    }
}

/// A name and its password.
pub struct Account {
    /// Name of the user.
    pub user: String,
    /// Never shown.
    pub password: String,
    /// How it is proven.
    pub mechanism: SaslMechanism,
}

/// Connects to the broker at `HOST:PORT` in another way than over the network.
pub type Dial = Arc<dyn Fn(&str) -> std::io::Result<DuplexStream> + Send + Sync>;

/// How connections are secured; by default not at all.
#[derive(Clone, Default)]
pub struct Security {
    pub(super) dial: Option<Dial>,
    tls: Option<Connector>,
    pub(super) account: Option<Arc<Account>>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.account.as_ref().map(|account| &account.user);
        write!(f, "Security(TLS: {}, user: {user:?})", self.tls.is_some())
    }
}

impl Security {
    /// Uses TLS if there is a connector, and SASL if there is an account.
    pub fn new(tls: Option<Connector>, account: Option<Account>) -> Security {
        Security {
            dial: None,
            tls,
            account: account.map(Arc::new),
        }
    }

    /// Leaves connecting, and with it who the client is, to `dial`.
    pub fn dialed(dial: Dial) -> Security {
        Security {
            dial: Some(dial),
            ..Security::default()
        }
    }

    /// Whether connections speak TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Who logs in, if anybody does.
    pub fn user(&self) -> Option<&str> {
        self.account.as_ref().map(|account| &*account.user)
    }

    /// Speaks TLS with the broker at `HOST:PORT`, if that is wanted.
    pub(super) async fn secure(
        &self,
        address: &str,
        socket: TcpStream,
    ) -> std::io::Result<Result<TlsStream<TcpStream>, TcpStream>> {
        let Some(tls) = &self.tls else {
            return Ok(Err(socket));
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        tls.connect(host, socket).await.map(Ok).map_err(with_remedy)
    }
}

/// Names the client settings for the most common handshake error.
fn with_remedy(error: std::io::Error) -> std::io::Error {
    let refusal = error.get_ref().and_then(|it| it.downcast_ref::<Refusal>());
    if !refusal.is_some_and(|it| matches!(it.reason, Reason::UnknownIssuer(_))) {
        return error;
    }
    let settings = "ssl.truststore.location or ssl.ca.location; verification cannot be turned off";
    std::io::Error::new(error.kind(), format!("{error} ({settings})"))
}
