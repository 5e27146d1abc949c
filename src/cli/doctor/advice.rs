//! What to change, in a sentence.

use drave_client::ClientError;

use super::port::Port;

/// Kafka's error codes of a login.
const AUTHENTICATION_FAILED: i16 = 58;
const UNSUPPORTED_MECHANISM: i16 = 33;

/// Where one connects to.
#[derive(Clone, Copy)]
pub(super) enum Place<'a> {
    /// Where the command was told to begin.
    Bootstrap(&'a str),
    /// Where a broker has its clients connect.
    Advertised(u32, &'a str),
}

impl Place<'_> {
    fn address(&self) -> &str {
        match self {
            Place::Bootstrap(address) | Place::Advertised(_, address) => address,
        }
    }

    /// Says what is wrong with the place, and how to give a better one.
    fn replace(&self, wrong: &str) -> String {
        match self {
            Place::Bootstrap(address) => {
                format!("{address} {wrong}: name another broker with --bootstrap")
            }
            Place::Advertised(id, address) => format!(
                "broker {id} tells clients to use {address}, which {wrong}: set advertised.listeners (or advertise) of broker {id} to an address that its clients reach"
            ),
        }
    }
}

/// What keeps somebody from connecting; `None` if that is a broker as it is expected.
pub(super) fn on_port(place: Place<'_>, port: &Port, speaks_tls: bool) -> Option<String> {
    let address = place.address();
    Some(match port {
        Port::Kafka if speaks_tls => format!(
            "the broker at {address} speaks no TLS: take security.protocol=PLAINTEXT, or SASL_PLAINTEXT with a user"
        ),
        Port::Tls(_) if !speaks_tls => format!(
            "the broker at {address} speaks TLS: use --profile, or --command-config with security.protocol=SASL_SSL (or SSL)"
        ),
        Port::Kafka | Port::Tls(_) => return None,
        Port::NoName(why) => place.replace(&format!("is no address that is known here ({why})")),
        Port::Refused => match place {
            Place::Bootstrap(_) => format!(
                "nothing listens at {address}: start a broker there (`drave up`), or name another one with --bootstrap"
            ),
            Place::Advertised(..) => {
                place.replace("is a place where nothing listens, seen from here")
            }
        },
        Port::Unreachable(why) => place.replace(&format!(
            "can't be reached from here ({why}; perhaps a firewall)"
        )),
        Port::Http => place.replace("is for browsers and metrics, not for clients"),
        Port::Other => {
            place.replace("is no port for clients, perhaps the one for other brokers (peer_listen)")
        }
    })
}

/// Why there is no connection to a broker that is there. `names` are those in its certificate.
pub(super) fn on_error(place: Place<'_>, error: &ClientError, names: &[String]) -> String {
    let address = place.address();
    let text = error.to_string();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if text.contains("not valid for name") {
        let names = names.join(", ");
        return format!(
            "the certificate at {address} is for {names}: connect by one of these names, or give the broker a certificate for {host}"
        );
    }
    if text.contains("unknown issuer") {
        return format!(
            "you don't trust who signed the certificate at {address}: name that authority's certificate in ssl.truststore.location (or ssl.ca.location)"
        );
    }
    if text.contains("Expired") || text.contains("expired") {
        return format!(
            "the certificate at {address} has ended: give the broker another one (`drave cert broker`)"
        );
    }
    if text.contains("CertificateRequired") || text.contains("certificate required") {
        return format!(
            "the broker at {address} wants a certificate of yours: name it in ssl.keystore.location (`drave cert client` makes one)"
        );
    }
    match error.code() {
        Some(AUTHENTICATION_FAILED) => format!(
            "the broker at {address} does not take this user and password: correct them, or set the password anew with `drave user add`"
        ),
        Some(UNSUPPORTED_MECHANISM) => {
            format!("{text}: take one of these as sasl.mechanism")
        }
        _ => format!("{text}: the broker's log says more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wrong_port_has_its_sentence() {
        let at = Place::Bootstrap("kafka:9092");
        let said = |port: Port, tls| on_port(at, &port, tls).unwrap_or_default();
        assert_eq!(said(Port::Kafka, false), "");
        assert_eq!(said(Port::Tls(vec![]), true), "");
        for (port, tls, word) in [
            (Port::Kafka, true, "speaks no TLS"),
            (Port::Tls(vec![]), false, "SASL_SSL"),
            (Port::Refused, false, "start a broker"),
            (Port::Http, false, "browsers"),
            (Port::Other, true, "peer_listen"),
            (Port::NoName("x".into()), false, "known here (x)"),
            (Port::Unreachable("y".into()), false, "firewall"),
        ] {
            let said = said(port, tls);
            assert!(said.contains(word) && said.contains("kafka:9092"), "{said}");
        }
        let told = on_port(
            Place::Advertised(2, "localhost:9092"),
            &Port::Refused,
            false,
        );
        assert_eq!(
            told.unwrap(),
            "broker 2 tells clients to use localhost:9092, which is a place where nothing listens, seen from here: \
             set advertised.listeners (or advertise) of broker 2 to an address that its clients reach"
        );
    }
}
