//! Classifies TLS errors, so that commands can suggest a remedy.

use drave_tls::{Reason, Refusal};
use tokio_rustls::rustls::{self, AlertDescription};

/// A TLS failure that has a known remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFault {
    /// The broker's certificate is for other hosts.
    WrongHost,
    /// The broker's certificate is signed by an untrusted CA.
    UnknownIssuer,
    /// Either side rejected the other's certificate as expired.
    Expired,
    /// The broker requires a client certificate.
    CertificateRequired,
}

impl TlsFault {
    /// Classifies an error of a handshake or of a socket.
    pub(super) fn of(error: &std::io::Error) -> Option<TlsFault> {
        let cause = error.get_ref()?;
        if let Some(refusal) = cause.downcast_ref::<Refusal>() {
            return match refusal.reason {
                Reason::WrongHost { .. } => Some(TlsFault::WrongHost),
                Reason::UnknownIssuer(_) => Some(TlsFault::UnknownIssuer),
                Reason::Expired(_) => Some(TlsFault::Expired),
                _ => None,
            };
        }
        let rustls::Error::AlertReceived(alert) = cause.downcast_ref::<rustls::Error>()? else {
            return None;
        };
        match alert {
            AlertDescription::CertificateExpired => Some(TlsFault::Expired),
            AlertDescription::CertificateRequired => Some(TlsFault::CertificateRequired),
            _ => None,
        }
    }
}
