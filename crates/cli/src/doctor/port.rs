//! Probes an address to find out whether a plaintext broker, a TLS broker or another service
//! listens there.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use drave_connector::{ConnectError, connect_with_alternatives};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Timeout for each step.
const STEP: Duration = Duration::from_secs(3);
/// A length-prefixed ApiVersions v0 request, which every broker supports, with correlation id 7 and
/// no client id.
const HELLO: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
/// Position of the correlation id in the response.
const NUMBER: std::ops::Range<usize> = 4..8;

/// The result of probing an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Port {
    /// The host name cannot be resolved.
    NoName(String),
    /// The connection was refused.
    Refused,
    /// The connection timed out or failed for another reason.
    Unreachable(String),
    Kafka,
    /// A TLS server whose certificate has these names.
    Tls(Vec<String>),
    Http,
    /// Connections are accepted, but get no response and stay open, as with a frozen process.
    Silent,
    /// A service that rejects Kafka's protocol or TLS, and responds to neither.
    Other,
}

/// Like a client, skips the silent servers behind a name.
pub(super) async fn probe(address: &str) -> Port {
    let (socket, mut alternatives) = match connect_with_alternatives(address, STEP).await {
        Ok(connected) => connected,
        Err(ConnectError::Lookup(error)) => return Port::NoName(error.to_string()),
        Err(ConnectError::Tcp(error)) => {
            return match error.kind() {
                io::ErrorKind::ConnectionRefused => Port::Refused,
                io::ErrorKind::TimedOut => Port::Unreachable("connection timed out".to_owned()),
                _ => Port::Unreachable(error.to_string()),
            };
        }
    };
    let mut port = identify(socket).await;
    while port == Port::Silent
        && let Some(socket) = alternatives.connect(STEP).await
    {
        port = identify(socket).await;
    }
    port
}

async fn identify(mut socket: TcpStream) -> Port {
    let Ok(server) = socket.peer_addr() else {
        return Port::Other;
    };
    let mut response = [0; NUMBER.end];
    let exchange = async {
        socket.write_all(&HELLO).await?;
        socket.read_exact(&mut response).await
    };
    let exchanged = timeout(STEP, exchange).await;
    if let Ok(Ok(_)) = exchanged {
        if response[NUMBER] == HELLO[8..12] {
            return Port::Kafka;
        }
        if response.starts_with(b"HTTP") {
            return Port::Http;
        }
    }
    let handshake = async {
        let socket = TcpStream::connect(server).await.ok()?;
        names_by_tls(socket).await
    };
    match timeout(STEP, handshake).await {
        Ok(Some(names)) => Port::Tls(names),
        Err(_) if exchanged.is_err() => Port::Silent,
        _ => Port::Other,
    }
}

/// Returns the names in the server's certificate; `None` if it presents no certificate.
async fn names_by_tls(socket: TcpStream) -> Option<Vec<String>> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)))
        .with_no_client_auth();
    let name = ServerName::try_from("unknown").ok()?;
    let connecting = TlsConnector::from(Arc::new(config)).connect(name, socket);
    let stream = connecting.await.ok()?;
    let (_, connection) = stream.get_ref();
    let shown = connection.peer_certificates()?.first()?;
    Some(names_in(shown))
}

fn names_in(certificate: &CertificateDer<'_>) -> Vec<String> {
    use x509_parser::extensions::GeneralName;
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else {
        return Vec::new();
    };
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    });
    names.collect()
}

/// Accepts any certificate: only its names are needed, and no data is sent over the connection.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<rustls::crypto::CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
