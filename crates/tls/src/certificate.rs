//! A parsed X.509 certificate, and the checks that need no other certificate.

use std::collections::BTreeSet;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::x509::X509Version;

use crate::der::{self, BIT_STRING, BOOLEAN, Element, Malformed, OCTET_STRING};
use crate::names::{COMMON_NAME, Constraints, DistinguishedName, EMAIL_ADDRESS, Name};
use crate::purpose::Purpose;
use crate::refusal::{Reason, Refusal, printable};
use crate::signature::{PublicKey, Signed};
use crate::subject;

/// Bits in the first byte of keyUsage.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_CERT_SIGN: u8 = 0x04;
const ANY_EXTENDED_KEY_USAGE: &str = "2.5.29.37.0";

/// An X.509 certificate. Parsing does not validate it.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) signed: Signed,
    pub(crate) key: PublicKey,
    pub(crate) serial: Vec<u8>,
    pub(crate) subject: DistinguishedName,
    pub(crate) issuer: DistinguishedName,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) issuer_der: Vec<u8>,
    subject_text: String,
    pub(crate) issuer_text: String,
    not_before_s: i64,
    not_after_s: i64,
    pub(crate) is_version_1: bool,
    pub(crate) extensions: Extensions,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    is_ca: bool,
    pub path_length_max: Option<u32>,
    key_usage: Option<u8>,
    extended_key_usage: Option<Vec<String>>,
    alternative_names: Vec<Name>,
    pub constraints: Option<Constraints>,
    pub key_id: Option<Vec<u8>>,
    /// The OID of a critical extension that is not enforced here.
    unsupported: Option<String>,
}

impl Certificate {
    /// Parses a certificate in DER.
    pub fn parse(der: &[u8]) -> Result<Certificate, Refusal> {
        Certificate::decode(der).map_err(|Malformed| Refusal {
            subject: "(unreadable)".to_owned(),
            reason: Reason::Malformed,
        })
    }

    fn decode(der: &[u8]) -> Result<Certificate, Malformed> {
        let signed = Signed::parse(der)?;
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (_, parsed) = parser.parse(der).map_err(|_| Malformed)?;
        let (mut extensions, mut seen) = (Extensions::default(), BTreeSet::new());
        for extension in parsed.extensions() {
            let oid = der::dotted(extension.oid.as_bytes())?;
            if parsed.version() != X509Version::V3 || !seen.insert(oid.clone()) {
                return Err(Malformed);
            }
            if !extensions.add(&oid, extension.value)? && extension.critical {
                extensions.unsupported = Some(oid);
            }
        }
        // x509-parser silently drops the rest of a name at the first part that is not DER.
        let name = DistinguishedName::parse(parsed.subject().as_raw())?;
        if name.attribute_count() != parsed.subject().iter_attributes().count() {
            return Err(Malformed);
        }
        Ok(Certificate {
            der: der.to_vec().into(),
            signed,
            key: PublicKey::parse(parsed.public_key().raw)?,
            serial: der::magnitude(parsed.raw_serial()),
            subject: name,
            issuer: DistinguishedName::parse(parsed.issuer().as_raw())?,
            subject_der: parsed.subject().as_raw().to_vec(),
            issuer_der: parsed.issuer().as_raw().to_vec(),
            subject_text: subject::text(parsed.subject()),
            issuer_text: subject::text(parsed.issuer()),
            not_before_s: parsed.validity().not_before.timestamp(),
            not_after_s: parsed.validity().not_after.timestamp(),
            is_version_1: parsed.version() == X509Version::V1,
            extensions,
        })
    }

    /// The subject, formatted as Java formats it.
    pub fn subject(&self) -> &str {
        &self.subject_text
    }

    /// The start of the validity period, in seconds since 1970.
    pub fn not_before_s(&self) -> i64 {
        self.not_before_s
    }

    /// The end of the validity period, in seconds since 1970.
    pub fn not_after_s(&self) -> i64 {
        self.not_after_s
    }

    /// The URIs among the subject alternative names.
    pub fn uris(&self) -> impl Iterator<Item = &str> {
        let names = self.extensions.alternative_names.iter();
        names.filter_map(|name| match name {
            Name::Uri(uri) => Some(uri.as_str()),
            _ => None,
        })
    }

    /// Checks that `now` is within the validity period.
    pub fn check_validity(&self, now: UnixTime) -> Result<(), Refusal> {
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now_s > self.not_after_s {
            return Err(self.refusal(Reason::Expired(self.not_after_s)));
        }
        if now_s < self.not_before_s {
            return Err(self.refusal(Reason::NotYetValid(self.not_before_s)));
        }
        Ok(())
    }

    /// Checks that the key may authenticate this end of a TLS connection.
    pub fn check_purpose(&self, purpose: Purpose) -> Result<(), Refusal> {
        if !self.has_key_usage(DIGITAL_SIGNATURE) {
            return Err(self.refusal(Reason::NoDigitalSignature));
        }
        self.check_extended_key_usage(purpose)
    }

    /// Checks that the certificate is for `host`. As in Java and OpenSSL, the common name applies
    /// if there is no DNS name among the subject alternative names.
    pub fn check_host(&self, host: &str) -> Result<(), Refusal> {
        self.check_host_among(self.common_name_as_host(), host)
    }

    pub(crate) fn check_host_among(&self, more: Option<Name>, host: &str) -> Result<(), Refusal> {
        let names = || self.extensions.alternative_names.iter().chain(&more);
        if names().any(|name| name.is_for(host)) {
            return Ok(());
        }
        let certified: Vec<_> = names().filter_map(Name::host).collect();
        Err(self.refusal(Reason::WrongHost {
            host: host.to_owned(),
            certified: match &certified[..] {
                [] => "no host".to_owned(),
                names => printable(&names.join(", ")),
            },
        }))
    }

    pub(crate) fn common_name_as_host(&self) -> Option<Name> {
        let mut names = self.extensions.alternative_names.iter();
        if names.any(|name| matches!(name, Name::Dns(_))) {
            return None;
        }
        let name = self.subject.values(COMMON_NAME).last()?;
        Some(Name::Dns(name.to_owned()))
    }

    /// The names that the constraints of its issuers apply to.
    pub(crate) fn constrained_names(&self) -> Vec<Name> {
        let mut names = self.extensions.alternative_names.clone();
        let addresses = self.subject.values(EMAIL_ADDRESS);
        names.extend(addresses.map(|it| Name::Email(it.to_owned())));
        if !self.subject.is_empty() {
            names.push(Name::Directory(self.subject.clone()));
        }
        names
    }

    pub(crate) fn check_extended_key_usage(&self, purpose: Purpose) -> Result<(), Refusal> {
        let allows = |oid: &String| oid == purpose.oid() || oid == ANY_EXTENDED_KEY_USAGE;
        match &self.extensions.extended_key_usage {
            Some(oids) if !oids.iter().any(allows) => {
                Err(self.refusal(Reason::WrongPurpose(purpose)))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_extensions(&self) -> Result<(), Refusal> {
        match &self.extensions.unsupported {
            Some(oid) => Err(self.refusal(Reason::CriticalExtension(oid.clone()))),
            None => Ok(()),
        }
    }

    /// Whether its extensions allow it to issue certificates.
    pub(crate) fn is_ca(&self) -> bool {
        self.extensions.is_ca && self.has_key_usage(KEY_CERT_SIGN)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    fn has_key_usage(&self, bit: u8) -> bool {
        self.extensions.key_usage.is_none_or(|it| it & bit != 0)
    }

    /// The subject for a message. Anyone can send a certificate, so it is escaped and shortened.
    pub(crate) fn label(&self) -> String {
        let name = self.uris().next().filter(|_| self.subject.is_empty());
        printable(name.unwrap_or(&self.subject_text))
    }

    pub(crate) fn refusal(&self, reason: Reason) -> Refusal {
        Refusal {
            subject: self.label(),
            reason,
        }
    }
}

impl Extensions {
    /// Returns whether validation enforces everything that the extension demands.
    fn add(&mut self, oid: &str, value: &[u8]) -> Result<bool, Malformed> {
        let element = || Element::parse(value);
        match oid {
            "2.5.29.14" => {
                let id = element().and_then(|it| it.expect(OCTET_STRING));
                self.key_id = id.ok().map(<[u8]>::to_vec);
                // It must not be critical.
                return Ok(false);
            }
            "2.5.29.15" => {
                let bits = element()?.expect(BIT_STRING)?;
                self.key_usage = Some(bits.get(1).copied().unwrap_or(0));
            }
            "2.5.29.17" => {
                let names = element()?.children()?.into_iter().map(Name::parse);
                self.alternative_names = names.collect::<Result<_, _>>()?;
            }
            "2.5.29.19" => {
                for field in element()?.children()? {
                    match (field.tag, field.content) {
                        (BOOLEAN, [flag]) => self.is_ca = *flag != 0,
                        _ => self.path_length_max = Some(field.number()?),
                    }
                }
            }
            "2.5.29.30" => self.constraints = Some(Constraints::parse(element()?)?),
            "2.5.29.37" => {
                let oids = element()?.children()?.into_iter().map(Element::oid);
                self.extended_key_usage = Some(oids.collect::<Result<_, _>>()?);
            }
            // cRLDistributionPoints only says where CRLs are. certificatePolicies, policyMappings
            // and inhibitAnyPolicy have no effect unless an explicit policy is required.
            "2.5.29.31" | "2.5.29.32" | "2.5.29.33" | "2.5.29.54" => {}
            // policyConstraints, whose field [0] is requireExplicitPolicy.
            "2.5.29.36" => return Ok(element()?.children()?.iter().all(|it| it.tag != 0x80)),
            _ => return Ok(false),
        }
        Ok(true)
    }
}
