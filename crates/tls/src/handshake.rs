//! Connects [`Trust`], [`Identity`] and [`Protocols`] to rustls, for servers and for clients.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use drave_x509::Purpose;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificate::Certificate;
use crate::protocols::{Protocols, ProtocolsError};

use crate::rejection::{Reason, Refusal};
use crate::signature::ALGORITHMS;
use crate::store::Identity;
use crate::trust::Trust;

tokio::task_local! {
    /// A rustls error can select the right alert or carry a message, but not both. The verifier
    /// runs while the handshake is polled, and stores the message here.
    static REFUSAL: Cell<Option<Refusal>>;
}

/// Runs a handshake. If it rejects the peer's certificate, the error wraps a [`Refusal`].
pub async fn explained<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let explain = |error| match REFUSAL.with(Cell::take) {
        Some(refusal) => io::Error::new(io::ErrorKind::InvalidData, refusal),
        None => error,
    };
    let handshake = async { handshake.await.map_err(explain) };
    REFUSAL.scope(Cell::new(None), handshake).await
}

fn reject(refusal: Refusal) -> Error {
    let error = refusal.reason.for_alert().into();
    REFUSAL.try_with(|slot| slot.set(Some(refusal))).ok();
    error
}

/// Whether a server requests client certificates.
#[derive(Clone, Debug)]
pub enum ClientAuth {
    /// The server does not request a certificate.
    None,
    /// A client may send no certificate, but not an invalid one.
    Requested(Arc<Trust>),
    /// A client must send a valid certificate.
    Required(Arc<Trust>),
}

/// The configuration of a server. Run its handshakes inside [`explained`].
pub fn server_config(
    identity: &Identity,
    clients: ClientAuth,
    protocols: &Protocols,
) -> Result<Arc<ServerConfig>, ProtocolsError> {
    protocols.check_key(identity.algorithm())?;
    let builder = ServerConfig::builder_with_provider(protocols.provider())
        .with_protocol_versions(&protocols.versions())
        .expect("every enabled version has a cipher suite");
    let is_required = matches!(clients, ClientAuth::Required(_));
    let mut config = match clients {
        ClientAuth::None => {
            let builder = builder.with_no_client_auth();
            builder.with_cert_resolver(identity.resolver())
        }
        ClientAuth::Requested(trust) | ClientAuth::Required(trust) => {
            let verifier = Arc::new(ClientVerifier { trust, is_required });
            let builder = builder.with_client_cert_verifier(verifier);
            let mut config = builder.with_cert_resolver(identity.resolver());
            // Resumption skips certificate validation, which would miss an expiry or a revocation.
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config
        }
    };
    config.ignore_client_order = protocols.is_ordered;
    Ok(Arc::new(config))
}

/// The client's requirements for a server's certificate, besides a path to the truststore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCheck {
    /// A server certificate for the host that the client connects to.
    Host,
    /// A server certificate for any host.
    AnyHost,
    /// A certificate that would be accepted from a client. Between brokers, both ends apply the
    /// same rules.
    Peer,
}

/// The client side of TLS.
#[derive(Clone)]
pub struct Connector(TlsConnector);

impl Connector {
    /// `identity` is sent to servers that request a certificate.
    pub fn new(
        trust: Arc<Trust>,
        check: ServerCheck,
        identity: Option<&Identity>,
        protocols: &Protocols,
    ) -> Connector {
        let builder = ClientConfig::builder_with_provider(protocols.provider())
            .with_protocol_versions(&protocols.versions())
            .expect("every enabled version has a cipher suite")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier { trust, check }));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
            None => builder.with_no_client_auth(),
        };
        // Resumption skips certificate validation, which would miss an expiry.
        config.resumption = Resumption::disabled();
        config.enable_sni = check != ServerCheck::Peer;
        Connector(Arc::new(config).into())
    }

    /// Creates a connector that verifies the host name and presents no client certificate.
    pub fn trusting(trust: Trust) -> Connector {
        Connector::new(
            Arc::new(trust),
            ServerCheck::Host,
            None,
            &Protocols::default(),
        )
    }

    /// Completes the handshake with `host`, a DNS name or an IP address without brackets.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        explained(self.0.connect(name, stream)).await
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    Tls12,
    Tls13,
}

/// Verifies that the peer has the private key of its certificate. rustls's functions for this
/// reject version 1 certificates.
fn verify_handshake(
    version: Version,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    use SignatureScheme::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};
    let certificate = Certificate::parse(certificate).map_err(reject)?;
    let mut schemes = ALGORITHMS.mapping.iter();
    let found = schemes.find(|(scheme, _)| *scheme == signed.scheme);
    let algorithms = found.map_or(&[][..], |(_, algorithms)| algorithms);
    // TLS 1.3 forbids PKCS#1 v1.5, and allows only the curve of a scheme's first algorithm.
    let count = match (version, signed.scheme) {
        (Version::Tls12, _) => algorithms.len(),
        (Version::Tls13, RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512) => 0,
        (Version::Tls13, _) => 1,
    };
    let algorithms = algorithms.iter().copied().take(count);
    if !certificate
        .key
        .has_signed(algorithms, message, signed.signature())
    {
        return Err(reject(certificate.refusal(Reason::WrongKey)));
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// The methods that rustls's two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(Version::Tls12, message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(Version::Tls13, message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

#[derive(Debug)]
struct ClientVerifier {
    trust: Arc<Trust>,
    is_required: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.trust.verify(leaf, others, Purpose::Client, None, now);
        verified.map_err(reject)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[derive(Debug)]
struct ServerVerifier {
    trust: Arc<Trust>,
    check: ServerCheck,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let host = host.to_str();
        let (purpose, host) = match self.check {
            ServerCheck::Host => (Purpose::Server, Some(&*host)),
            ServerCheck::AnyHost => (Purpose::Server, None),
            ServerCheck::Peer => (Purpose::Client, None),
        };
        let verified = self.trust.verify(leaf, others, purpose, host, now);
        verified.map_err(reject)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
