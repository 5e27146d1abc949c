//! [`HostPort`]: the address of a listener, as written in a configuration or on the command line.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits::HOST_BYTES_MAX;

/// A host name or IP address, and a port. A name is resolved whenever it is used, since it may move
/// to another machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct HostPort {
    /// Name or address; an IPv6 address without brackets.
    pub host: String,
    /// The port. 0 is valid only for a listener, which then binds any free port.
    pub port: u16,
}

impl HostPort {
    /// The IP address, unless the host is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether the address names the local machine. Other host names than `localhost` are not
    /// resolved.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.to_canonical().is_loopback())
    }

    /// Returns whether this is a wildcard address, which can be bound but not connected to.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    /// Returns the reason if the address cannot be connected to.
    pub fn fault(&self) -> Option<&'static str> {
        match (self.is_unspecified(), self.port) {
            (true, _) => Some(
                "a wildcard address cannot be connected to; use a host name or a specific IP \
                 address",
            ),
            (false, 0) => Some("port 0 cannot be connected to; use the listener's actual port"),
            (false, _) => None,
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Why a text is not a [`HostPort`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostPortError {
    /// The port is missing, or the host is neither a name nor an IP address.
    #[error("HOST:PORT is expected")]
    Malformed,
    /// The text is a URL; holds its scheme.
    #[error("HOST:PORT is expected, without `{0}://`")]
    Scheme(String),
    /// The port is not a number from 0 to 65535; holds its text.
    #[error("`{0}` is not a valid port")]
    Port(String),
    /// The host contains a colon and is not in brackets.
    #[error("an IPv6 address must be in brackets: [::1]:9092")]
    MissingBrackets,
}

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(text: &str) -> Result<Self, HostPortError> {
        if let Some((scheme, _)) = text.split_once("://") {
            return Err(HostPortError::Scheme(scheme.to_owned()));
        }
        let (host, port) = text.rsplit_once(':').ok_or(HostPortError::Malformed)?;
        let port = port
            .parse()
            .map_err(|_| HostPortError::Port(port.to_owned()))?;
        let host = match host.strip_prefix('[').map(|host| host.strip_suffix(']')) {
            Some(Some(host)) if host.parse::<Ipv6Addr>().is_ok() => host,
            None if host.contains(':') => return Err(HostPortError::MissingBrackets),
            None if is_host(host) => host,
            _ => return Err(HostPortError::Malformed),
        };
        let host = host.to_owned();
        Ok(HostPort { host, port })
    }
}

fn is_host(host: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !host.is_empty() && host.len() <= HOST_BYTES_MAX && host.bytes().all(known)
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        HostPort {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

/// The persisted form. The first two variants encode as a [`SocketAddr`] does, which was the format
/// before host names were supported. Never reorder the variants.
#[derive(Serialize, Deserialize)]
enum Encoded {
    V4(Ipv4Addr, u16),
    V6(Ipv6Addr, u16),
    Named(String, u16),
}

impl From<HostPort> for Encoded {
    fn from(HostPort { host, port }: HostPort) -> Self {
        match host.parse() {
            Ok(IpAddr::V4(ip)) => Encoded::V4(ip, port),
            Ok(IpAddr::V6(ip)) => Encoded::V6(ip, port),
            Err(_) => Encoded::Named(host, port),
        }
    }
}

impl From<Encoded> for HostPort {
    fn from(encoded: Encoded) -> Self {
        match encoded {
            Encoded::V4(ip, port) => SocketAddr::V4(SocketAddrV4::new(ip, port)).into(),
            Encoded::V6(ip, port) => SocketAddr::V6(SocketAddrV6::new(ip, port, 0, 0)).into(),
            Encoded::Named(host, port) => HostPort { host, port },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_and_ip_addresses_round_trip() {
        for text in [
            "kafka-1.example.com:9092",
            "10.0.0.1:1",
            "[::1]:9092",
            "[::]:0",
        ] {
            let address: HostPort = text.parse().expect(text);
            assert_eq!(address.to_string(), text);
        }
        let refused = |text: &str| text.parse::<HostPort>().unwrap_err().to_string();
        assert!(refused("::1:9092").contains("brackets"));
        assert!(refused("localhost").contains("HOST:PORT"));
        assert!(refused("host:70000").contains("not a valid port"));
        for text in [":9092", "[]:1", "[host]:1", "a b:1", "a@b:1", "[::1:9092"] {
            refused(text);
        }
    }

    #[test]
    fn wildcard_addresses_and_port_zero_cannot_be_dialed() {
        let fault = |text: &str| text.parse::<HostPort>().expect(text).fault();
        assert!(fault("0.0.0.0:9092").is_some() && fault("[::]:9092").is_some());
        assert!(fault("localhost:0").is_some() && fault("localhost:1").is_none());
    }

    #[test]
    fn an_ip_address_keeps_the_encoding_of_a_socket_address() {
        let config = bincode::config::standard();
        for text in ["127.0.0.1:9093", "[2001:db8::7]:80"] {
            let before: SocketAddr = text.parse().expect(text);
            let bytes = bincode::serde::encode_to_vec(before, config).expect("encodes");
            let now = HostPort::from(before);
            let written = bincode::serde::encode_to_vec(&now, config).expect("encodes");
            assert_eq!(written, bytes);
            let (read, _) = bincode::serde::decode_from_slice(&bytes, config).expect("decodes");
            assert_eq!(now, read);
        }
        let named: HostPort = "kafka:9".parse().expect("a name");
        let bytes = bincode::serde::encode_to_vec(&named, config).expect("encodes");
        assert_eq!(bytes, b"\x02\x05kafka\x09");
        let (read, _) = bincode::serde::decode_from_slice(&bytes, config).expect("decodes");
        assert_eq!(named, read);
    }
}
