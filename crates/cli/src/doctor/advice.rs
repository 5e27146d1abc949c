//! Turns a failed connection attempt into one sentence of advice.

use drave_client::{ClientError, Security, TlsFault};

use super::port::Port;

/// Kafka's error codes for authentication.
const AUTHENTICATION_FAILED: i16 = 58;
const UNSUPPORTED_MECHANISM: i16 = 33;

/// The address under test, and its origin.
#[derive(Clone, Copy)]
pub(super) enum Address<'a> {
    /// A bootstrap address.
    Bootstrap(&'a str),
    /// The advertised address of a broker.
    Advertised(u32, &'a str),
}

impl Address<'_> {
    fn address(&self) -> &str {
        match self {
            Address::Bootstrap(address) | Address::Advertised(_, address) => address,
        }
    }

    /// Describes the problem with the address, and how to change the address.
    fn replace(&self, wrong: &str) -> String {
        match self {
            Address::Bootstrap(address) => {
                format!("{address} {wrong}: specify another broker with --bootstrap")
            }
            Address::Advertised(id, address) => format!(
                "broker {id} advertises {address}, which {wrong}: set advertised.listeners (or \
                 advertise) of broker {id} to an address that clients can reach"
            ),
        }
    }
}

/// Returns advice for a probed port, or `None` if it is a broker with the expected protocol.
pub(super) fn on_port(place: Address<'_>, port: &Port, speaks_tls: bool) -> Option<String> {
    let address = place.address();
    Some(match port {
        Port::Kafka if speaks_tls => format!(
            "the broker at {address} does not use TLS: set security.protocol=PLAINTEXT, or \
             SASL_PLAINTEXT to authenticate"
        ),
        Port::Tls(_) if !speaks_tls => format!(
            "the broker at {address} requires TLS: use --profile, or --command-config with \
             security.protocol=SASL_SSL (or SSL)"
        ),
        Port::Kafka | Port::Tls(_) => return None,
        Port::NoName(why) => {
            place.replace(&format!("cannot be resolved from this machine ({why})"))
        }
        Port::Refused => match place {
            Address::Bootstrap(_) => format!(
                "nothing is listening at {address}: start a broker there (`drave up`), or specify \
                 another broker with --bootstrap"
            ),
            Address::Advertised(..) => place.replace("refuses connections from this machine"),
        },
        Port::Unreachable(why) => place.replace(&format!(
            "is unreachable from this machine ({why}; check for a firewall)"
        )),
        Port::Http => place.replace("is an HTTP listener, not a Kafka listener"),
        Port::Silent => match place {
            Address::Bootstrap(_) => format!(
                "{address} accepts connections but does not respond, so its broker may be frozen \
                 or overloaded: list the other brokers in --bootstrap"
            ),
            Address::Advertised(id, _) => format!(
                "broker {id} at {address} accepts connections but does not respond: check whether \
                 it is frozen or overloaded"
            ),
        },
        Port::Other => place
            .replace("is not a Kafka listener, and may be the inter-broker listener (peer_listen)"),
    })
}

/// Returns advice for a failed connection to a reachable broker, whose certificate has `names`.
pub(super) fn on_error(
    place: Address<'_>,
    error: &ClientError,
    names: &[String],
    security: &Security,
) -> String {
    let address = place.address();
    let text = error.to_string();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let names = names.join(", ");
    match (error.tls_fault(), error.code()) {
        (Some(TlsFault::WrongHost), _) => format!(
            "the certificate at {address} is for {names}: connect with one of these names, or \
             issue the broker a certificate for {host}"
        ),
        (Some(TlsFault::UnknownIssuer), _) => format!(
            "the certificate at {address} is signed by an untrusted CA: set \
             ssl.truststore.location (or ssl.ca.location) to the CA's certificate"
        ),
        (Some(TlsFault::BrokerCertificateExpired), _) => format!(
            "the certificate at {address} has expired: issue the broker a new certificate (`drave \
             cert broker`)"
        ),
        (Some(TlsFault::ClientCertificateExpired), _) => format!(
            "the broker at {address} rejected the client certificate as expired or not yet valid: \
             issue the client a new certificate (`drave cert client`), or check the broker's clock"
        ),
        (Some(TlsFault::CertificateRequired), _) => format!(
            "the broker at {address} requires a client certificate: set ssl.keystore.location \
             (`drave cert client` issues a certificate)"
        ),
        (_, Some(AUTHENTICATION_FAILED)) if security.has_kerberos() => format!(
            "{text}: check the ticket with `klist`, the clocks, and that the KDC knows the \
             principal sasl.kerberos.service.name/{host}"
        ),
        (_, Some(AUTHENTICATION_FAILED)) => format!(
            "authentication failed at {address}: check the username and password, or reset the \
             password with `drave user add`"
        ),
        (_, Some(UNSUPPORTED_MECHANISM)) => {
            format!("{text}: set sasl.mechanism to a mechanism that the broker supports")
        }
        _ => format!("{text}: see the broker's log for details"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_distinguishes_expired_client_and_broker_certificates() {
        let advice = |fault| {
            let error = ClientError::Lost {
                address: "kafka:9092".to_owned(),
                reason: String::new(),
                tls: Some(fault),
            };
            on_error(
                Address::Bootstrap("kafka:9092"),
                &error,
                &[],
                &Security::default(),
            )
        };
        let client = advice(TlsFault::ClientCertificateExpired);
        assert!(client.contains("`drave cert client`"), "{client}");
        assert!(!client.contains("`drave cert broker`"), "{client}");
        let broker = advice(TlsFault::BrokerCertificateExpired);
        assert!(broker.contains("`drave cert broker`"), "{broker}");
    }

    #[test]
    fn each_kind_of_wrong_port_gets_specific_advice() {
        let at = Address::Bootstrap("kafka:9092");
        let advice_for = |port: Port, tls| on_port(at, &port, tls).unwrap_or_default();
        assert_eq!(advice_for(Port::Kafka, false), "");
        assert_eq!(advice_for(Port::Tls(vec![]), true), "");
        for (port, tls, word) in [
            (Port::Kafka, true, "does not use TLS"),
            (Port::Tls(vec![]), false, "SASL_SSL"),
            (Port::Refused, false, "start a broker"),
            (Port::Http, false, "HTTP listener"),
            (Port::Silent, false, "does not respond"),
            (Port::Other, true, "peer_listen"),
            (
                Port::NoName("x".into()),
                false,
                "resolved from this machine (x)",
            ),
            (Port::Unreachable("y".into()), false, "firewall"),
        ] {
            let advice = advice_for(port, tls);
            assert!(
                advice.contains(word) && advice.contains("kafka:9092"),
                "{advice}"
            );
        }
        let advertised = on_port(
            Address::Advertised(2, "localhost:9092"),
            &Port::Refused,
            false,
        );
        assert_eq!(
            advertised.unwrap(),
            "broker 2 advertises localhost:9092, which refuses connections from this machine: \
             set advertised.listeners (or advertise) of broker 2 to an address that clients can \
             reach"
        );
    }
}
