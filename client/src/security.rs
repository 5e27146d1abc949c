//! TLS and logins: how a client knows whom it talks to, and proves who it is.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::hostname_check::{AnyHostname, HostnameCheck};
use super::scram::ScramHash;

/// Whose certificates are trusted.
pub enum Trust {
    /// Those that the certificates in this PEM text have signed.
    Certificates(Vec<u8>),
    /// Those that the system trusts.
    System,
}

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
    tls: Option<TlsConnector>,
    pub(super) account: Option<Arc<Account>>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.account.as_ref().map(|account| &account.user);
        write!(f, "Security(TLS: {}, user: {user:?})", self.tls.is_some())
    }
}

impl Security {
    /// `own` has a private key and the certificates for it in PEM, to show to brokers that ask. The error says what is wrong
    /// with the certificates.
    pub fn new(
        trust: Option<Trust>,
        hostname_check: HostnameCheck,
        own: Option<&[u8]>,
        account: Option<Account>,
    ) -> Result<Security, String> {
        let tls = trust.map(|trust| {
            let provider = Arc::new(aws_lc_rs::default_provider());
            let (roots, algorithms) = (roots(trust)?, provider.signature_verification_algorithms);
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(|error| error.to_string())?;
            let config = match hostname_check {
                HostnameCheck::On => config.with_root_certificates(roots),
                HostnameCheck::Off => config
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(AnyHostname { roots, algorithms })),
            };
            let config = match own {
                None => config.with_no_client_auth(),
                Some(pem) => {
                    let key = PrivateKeyDer::from_pem_slice(pem)
                        .map_err(|_| "there is no private key in PEM without a password")?;
                    let own: Result<_, _> = CertificateDer::pem_slice_iter(pem).collect();
                    let own = own.map_err(|error| error.to_string())?;
                    config
                        .with_client_auth_cert(own, key)
                        .map_err(|error| error.to_string())?
                }
            };
            Ok::<_, String>(TlsConnector::from(Arc::new(config)))
        });
        Ok(Security {
            dial: None,
            tls: tls.transpose()?,
            account: account.map(Arc::new),
        })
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
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = ServerName::try_from(host).map_err(std::io::Error::other)?;
        tls.connect(name, socket).await.map(Ok).map_err(with_remedy)
    }
}

/// Adds the remedy to the most common handshake error.
fn with_remedy(error: std::io::Error) -> std::io::Error {
    let untrusted = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
    if error.get_ref().and_then(|inner| inner.downcast_ref()) != Some(&untrusted) {
        return error;
    }
    let remedy = "set ssl.truststore.location or ssl.ca.location to the broker's CA \
                  (certificate verification cannot be turned off)";
    std::io::Error::new(error.kind(), format!("{error}: {remedy}"))
}

fn roots(trust: Trust) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    match trust {
        Trust::Certificates(pem) => {
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                let certificate = certificate.map_err(|error| error.to_string())?;
                roots.add(certificate).map_err(|error| error.to_string())?;
            }
        }
        Trust::System => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    if roots.is_empty() {
        return Err("there is no certificate in PEM".to_owned());
    }
    Ok(roots)
}
