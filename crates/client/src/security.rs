//! The client's TLS and SASL settings: how it verifies brokers, and how it authenticates to them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use drave_tls::Connector;
use futures_util::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::error::ClientError;
use super::kerberos::Kerberos;
use super::restrictions::Restrictions;
use super::scram::ScramHash;
use super::tls_fault::TlsFault;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// PLAIN, which sends the password.
    Plain,
    /// SCRAM, which does not reveal the password.
    Scram(ScramHash),
    /// SCRAM with a delegation token: its id is the user name, and its HMAC in base64 the password.
    Token(ScramHash),
}

impl SaslMechanism {
    /// The mechanism's name, as in `sasl.mechanism`.
    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::Scram(hash) | SaslMechanism::Token(hash) => match hash {
                ScramHash::Sha256 => "SCRAM-SHA-256",
                ScramHash::Sha512 => "SCRAM-SHA-512",
            },
        }
    }

    /// The corresponding mechanism for authenticating with a delegation token.
    pub fn by_token(self) -> SaslMechanism {
        match self {
            SaslMechanism::Scram(hash) => SaslMechanism::Token(hash),
            other => other,
        }
    }

    /// Looks up a mechanism by its name in `sasl.mechanism`.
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

/// SASL credentials.
pub struct Account {
    /// Name of the user.
    pub user: String,
    /// The password, which is never printed or logged.
    pub password: String,
    /// The SASL mechanism to authenticate with.
    pub mechanism: SaslMechanism,
}

/// Provides the access tokens for SASL OAUTHBEARER.
pub trait TokenSource: Send + Sync {
    /// Returns a token for a new connection. The implementation enforces its own deadline.
    fn token(&self) -> BoxFuture<'_, Result<String, ClientError>>;

    /// Reports that a broker has rejected a token, which a cache should then replace.
    fn rejected(&self);
}

/// The settings of SASL OAUTHBEARER.
pub struct Bearer {
    /// The OAuth client id, for messages.
    pub client_id: String,
    /// SASL extensions (KIP-342).
    pub extensions: BTreeMap<String, String>,
    /// Provides the tokens.
    pub tokens: Box<dyn TokenSource>,
}

pub(super) enum Sasl {
    Password(Account),
    Bearer(Bearer),
    Kerberos(Kerberos),
}

impl Sasl {
    pub(super) fn user(&self) -> &str {
        match self {
            Sasl::Password(account) => &account.user,
            Sasl::Bearer(bearer) => &bearer.client_id,
            Sasl::Kerberos(kerberos) => kerberos.principal(),
        }
    }
}

/// Opens a connection to the broker at `HOST:PORT` over a transport other than TCP.
pub type Dial = Arc<dyn Fn(&str) -> std::io::Result<DuplexStream> + Send + Sync>;

/// TLS and SASL settings. The default is plaintext without authentication.
#[derive(Clone, Default)]
pub struct Security {
    pub(super) dial: Option<Dial>,
    pub(super) restrictions: Option<Arc<Restrictions>>,
    tls: Option<Connector>,
    pub(super) sasl: Option<Arc<Sasl>>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user();
        write!(f, "Security(TLS: {}, user: {user:?})", self.tls.is_some())
    }
}

impl Security {
    /// Uses TLS if there is a connector, and SASL if there is an account.
    pub fn new(tls: Option<Connector>, account: Option<Account>) -> Security {
        Security {
            tls,
            sasl: account.map(|it| Arc::new(Sasl::Password(it))),
            ..Security::default()
        }
    }

    /// Uses SASL OAUTHBEARER, and TLS if there is a connector.
    pub fn with_bearer(tls: Option<Connector>, bearer: Bearer) -> Security {
        Security {
            tls,
            sasl: Some(Arc::new(Sasl::Bearer(bearer))),
            ..Security::default()
        }
    }

    /// Uses SASL GSSAPI, and TLS if there is a connector.
    pub fn with_kerberos(tls: Option<Connector>, kerberos: Kerberos) -> Security {
        Security {
            tls,
            sasl: Some(Arc::new(Sasl::Kerberos(kerberos))),
            ..Security::default()
        }
    }

    /// Connects through `dial`, which also determines the client's principal.
    pub fn dialed(dial: Dial) -> Security {
        Security {
            dial: Some(dial),
            ..Security::default()
        }
    }

    /// Applies the restrictions to every connection.
    #[must_use]
    pub fn restricted(mut self, restrictions: Arc<Restrictions>) -> Security {
        self.restrictions = Some(restrictions);
        self
    }

    /// Whether connections use TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether connections use SASL GSSAPI.
    pub fn has_kerberos(&self) -> bool {
        matches!(self.sasl.as_deref(), Some(Sasl::Kerberos(_)))
    }

    /// The TLS settings, if connections use TLS.
    pub fn tls(&self) -> Option<&Connector> {
        self.tls.as_ref()
    }

    /// The credentials, if SASL uses a password.
    pub fn account(&self) -> Option<&Account> {
        match self.sasl.as_deref()? {
            Sasl::Password(account) => Some(account),
            Sasl::Bearer(_) | Sasl::Kerberos(_) => None,
        }
    }

    /// The settings of OAUTHBEARER, if SASL uses it.
    pub fn bearer(&self) -> Option<&Bearer> {
        match self.sasl.as_deref()? {
            Sasl::Bearer(bearer) => Some(bearer),
            Sasl::Password(_) | Sasl::Kerberos(_) => None,
        }
    }

    /// The SASL user name or OAuth client id, if SASL is configured.
    pub fn user(&self) -> Option<&str> {
        self.sasl.as_deref().map(Sasl::user)
    }

    /// Performs the TLS handshake with the broker at `HOST:PORT`, if TLS is configured.
    pub(super) async fn secure(
        &self,
        address: &str,
        socket: TcpStream,
    ) -> std::io::Result<Result<TlsStream<TcpStream>, TcpStream>> {
        let Some(tls) = &self.tls else {
            return Ok(Err(socket));
        };
        tls.connect(host_of(address), socket).await.map(Ok)
    }
}

/// The host of `HOST:PORT`, without the brackets of an IPv6 address.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Converts a TLS handshake error. For an untrusted CA, the message names the truststore settings.
pub(super) fn handshake_failed(address: &str, error: &std::io::Error) -> ClientError {
    let tls = TlsFault::of(error);
    let settings = "ssl.truststore.location or ssl.ca.location; verification cannot be turned off";
    let reason = match tls {
        Some(TlsFault::UnknownIssuer) => format!("TLS: {error} ({settings})"),
        _ => format!("TLS: {error}"),
    };
    ClientError::Unreachable {
        address: address.to_owned(),
        reason,
        tls,
    }
}
