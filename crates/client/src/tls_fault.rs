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
    /// The broker's certificate has expired.
    BrokerCertificateExpired,
    /// The broker rejected the client's certificate as expired. TLS uses the same alert for a
    /// certificate that is not yet valid.
    ClientCertificateExpired,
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
                Reason::Expired(_) => Some(TlsFault::BrokerCertificateExpired),
                _ => None,
            };
        }
        let rustls::Error::AlertReceived(alert) = cause.downcast_ref::<rustls::Error>()? else {
            return None;
        };
        match alert {
            AlertDescription::CertificateExpired => Some(TlsFault::ClientCertificateExpired),
            AlertDescription::CertificateRequired => Some(TlsFault::CertificateRequired),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_alert_from_the_broker_refers_to_the_client_certificate() {
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        let fault = TlsFault::of(&std::io::Error::other(alert));
        assert_eq!(fault, Some(TlsFault::ClientCertificateExpired));
    }
}
