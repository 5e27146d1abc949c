//! `ssl.enabled.protocols` and `ssl.cipher.suites`.
//!
//! Both are allowlists. An entry that rustls does not implement is left out, which only narrows
//! what is negotiated. Lists that leave nothing to negotiate are an error.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SignatureAlgorithm, SupportedCipherSuite, SupportedProtocolVersion};

/// Protocol versions that Java recognizes, but that current JDKs also disable.
const OBSOLETE: [&str; 4] = ["TLSv1.1", "TLSv1", "SSLv3", "SSLv2Hello"];

/// The settings enable no usable protocol version or cipher suite.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolsError {
    /// A protocol version that neither drave nor Java recognizes.
    #[error("ssl.enabled.protocols has the unknown protocol `{0}`: use TLSv1.3 or TLSv1.2")]
    UnknownVersion(String),
    /// The list has only obsolete versions.
    #[error("ssl.enabled.protocols has no supported protocol: add TLSv1.3 or TLSv1.2")]
    NoVersion,
    /// No listed suite is usable; holds the suites that would work.
    #[error("ssl.cipher.suites has no supported suite for the enabled protocols: add one of {0}")]
    NoSuite(String),
    /// The list has only TLS 1.2 suites for another type of key.
    #[error(
        "ssl.cipher.suites has no suite for the key in the keystore: add a TLS 1.3 suite, or a \
         TLS_ECDHE_RSA suite for an RSA key, or a TLS_ECDHE_ECDSA suite for other keys"
    )]
    NoSuiteForKey,
}

/// The TLS versions and cipher suites that may be negotiated.
#[derive(Clone, Debug, PartialEq)]
pub struct Protocols {
    /// Never empty. A protocol version is enabled if at least one of its suites is listed here.
    suites: Vec<SupportedCipherSuite>,
    /// Whether the operator listed the suites, so that a server prefers them in that order.
    pub(crate) is_ordered: bool,
    unsupported: Vec<String>,
}

impl Eq for Protocols {}

impl Default for Protocols {
    /// TLS 1.3 and 1.2, with forward secrecy and authenticated encryption only.
    fn default() -> Protocols {
        Protocols {
            suites: aws_lc_rs::DEFAULT_CIPHER_SUITES.to_vec(),
            is_ordered: false,
            unsupported: Vec::new(),
        }
    }
}

impl Protocols {
    /// TLS 1.3 only.
    pub fn tls13() -> Protocols {
        let mut protocols = Protocols::default();
        protocols.suites.retain(|it| it.version() == &TLS13);
        protocols
    }

    /// Parses the lists of versions and suites. Suites can have Java's names or, as in librdkafka,
    /// OpenSSL's. An empty list allows all supported values.
    pub fn parse(versions: &str, suites: &str) -> Result<Protocols, ProtocolsError> {
        let mut protocols = Protocols::default();
        let mut enabled = Vec::new();
        for version in entries(versions) {
            let is = |name: &str| name.eq_ignore_ascii_case(version);
            if is("TLSv1.3") {
                enabled.push(&TLS13);
            } else if is("TLSv1.2") {
                enabled.push(&TLS12);
            } else if OBSOLETE.into_iter().any(is) {
                protocols.unsupported.push(version.to_owned());
            } else {
                return Err(ProtocolsError::UnknownVersion(version.to_owned()));
            }
        }
        if entries(versions).next().is_some() {
            protocols
                .suites
                .retain(|it| enabled.contains(&it.version()));
        }
        if protocols.suites.is_empty() {
            return Err(ProtocolsError::NoVersion);
        }
        if entries(suites).next().is_none() {
            return Ok(protocols);
        }
        let available = std::mem::take(&mut protocols.suites);
        for wanted in entries(suites) {
            let mut all = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter();
            match all.find(|it| normalize_suite_name(&name(it)) == normalize_suite_name(wanted)) {
                Some(it) if !available.contains(it) || protocols.suites.contains(it) => {}
                Some(suite) => protocols.suites.push(*suite),
                None => protocols.unsupported.push(wanted.to_owned()),
            }
        }
        if protocols.suites.is_empty() {
            let names: Vec<_> = available.iter().map(name).collect();
            return Err(ProtocolsError::NoSuite(names.join(", ")));
        }
        protocols.is_ordered = true;
        Ok(protocols)
    }

    /// The listed versions and suites that are never negotiated.
    pub fn unsupported(&self) -> &[String] {
        &self.unsupported
    }

    pub(crate) fn check_key(&self, key: SignatureAlgorithm) -> Result<(), ProtocolsError> {
        let mut suites = self.suites.iter();
        let is_usable = suites.any(|it| it.usable_for_signature_algorithm(key));
        is_usable.then_some(()).ok_or(ProtocolsError::NoSuiteForKey)
    }

    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        Arc::new(CryptoProvider {
            cipher_suites: self.suites.clone(),
            ..aws_lc_rs::default_provider()
        })
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let has_suite = |version: &&_| self.suites.iter().any(|it| it.version() == *version);
        [&TLS13, &TLS12].into_iter().filter(has_suite).collect()
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ':'])
        .map(str::trim)
        .filter(|it| !it.is_empty())
}

/// The IANA name, which Java uses.
fn name(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.replace("TLS13_", "TLS_")
}

/// Normalizes a suite's name, so that its IANA and OpenSSL names compare equal.
fn normalize_suite_name(name: &str) -> String {
    let name = name.to_ascii_uppercase().replace(['_', '-'], "");
    let name = name.trim_start_matches("TLS").replace("WITH", "");
    name.replace("POLY1305SHA256", "POLY1305")
}
