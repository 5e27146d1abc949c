//! Probes an address to find out whether a plaintext broker, a TLS broker or another service
//! listens there.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use drave_connector::{ConnectError, connect};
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
    /// A service that responds to neither Kafka's protocol nor TLS.
    Other,
}

pub(super) async fn probe(address: &str) -> Port {
    let mut socket = match connect(address, STEP).await {
        Ok(socket) => socket,
        Err(ConnectError::Lookup(error)) => return Port::NoName(error.to_string()),
        Err(ConnectError::Tcp(error)) => {
            return match error.kind() {
                io::ErrorKind::ConnectionRefused => Port::Refused,
                io::ErrorKind::TimedOut => Port::Unreachable("connection timed out".to_owned()),
                _ => Port::Unreachable(error.to_string()),
            };
        }
    };
    let mut response = [0; NUMBER.end];
    let exchange = async {
        socket.write_all(&HELLO).await?;
        socket.read_exact(&mut response).await
    };
    if let Ok(Ok(_)) = timeout(STEP, exchange).await {
        if response[NUMBER] == HELLO[8..12] {
            return Port::Kafka;
        }
        if response.starts_with(b"HTTP") {
            return Port::Http;
        }
    }
    match connect(address, STEP).await {
        Ok(socket) => names_by_tls(socket).await.map_or(Port::Other, Port::Tls),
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
    let stream = timeout(STEP, connecting).await.ok()?.ok()?;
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
