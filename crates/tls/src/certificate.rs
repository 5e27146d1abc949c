//! A parsed X.509 certificate, and the checks that need no other certificate.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_x509::{AlternativeName, Extension, Purpose};
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::der::{self, BIT_STRING, Element, Malformed, OCTET_STRING};
use crate::rejection::{Reason, Refusal, printable};
use crate::signature::{self, PublicKey};
use crate::subject::Subject;

const SUBJECT_KEY_IDENTIFIER: &str = "2.5.29.14";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";
/// The tag of a GeneralName.
const DNS_NAME: u8 = 0x82;

/// An X.509 certificate, as the validator parses it. Parsing does not validate it.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) x509: Arc<drave_x509::Certificate>,
    pub(crate) key: PublicKey,
    pub(crate) has_strong_signature: bool,
    pub(crate) name: Subject,
    subject_text: String,
    pub(crate) issuer_text: String,
    not_before_s: i64,
    not_after_s: i64,
    alternative_names: Vec<AlternativeName>,
    extensions: BTreeMap<String, Extension>,
}

/// Converts to seconds since 1970.
pub(crate) fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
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
        let x509 = drave_x509::Certificate::parse(der).ok_or(Malformed)?;
        let mut extensions = BTreeMap::new();
        for extension in x509.extensions() {
            if extensions
                .insert(der::dotted(&extension.oid)?, extension)
                .is_some()
            {
                return Err(Malformed);
            }
        }
        let name = Subject::of(x509.subject())?;
        let (not_before_s, not_after_s) = x509.validity_s().ok_or(Malformed)?;
        Ok(Certificate {
            der: der.to_vec().into(),
            key: PublicKey::parse(&x509.public_key().ok_or(Malformed)?)?,
            has_strong_signature: signature::is_strong(der)?,
            subject_text: name.text(),
            name,
            issuer_text: Subject::of(x509.issuer())?.text(),
            not_before_s,
            not_after_s,
            alternative_names: x509.alternative_names(),
            extensions,
            x509: Arc::new(x509),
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
        let names = self.alternative_names.iter();
        names.filter_map(|name| match name {
            AlternativeName::Uri(uri) => Some(uri.as_str()),
            _ => None,
        })
    }

    /// Checks that `now` is within the validity period.
    pub fn check_validity(&self, now: UnixTime) -> Result<(), Refusal> {
        let now_s = seconds(now);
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
        let bit = match purpose {
            Purpose::Client => 0x80,
            Purpose::Server => 0x40,
        };
        let has_bit = |value| {
            let bits = Element::parse(value).and_then(|it| it.expect(BIT_STRING));
            matches!(bits, Ok([_, first, ..]) if first & bit != 0)
        };
        Err(self.refusal(if self.x509.has_invalid_extension() {
            Reason::Malformed
        } else if !self.x509.allows_signatures() {
            Reason::NoDigitalSignature
        } else if !purpose.is_among_usages_of(&self.x509) {
            Reason::WrongPurpose(purpose)
        } else if !self.extension(NETSCAPE_TYPE).is_none_or(has_bit) {
            Reason::NetscapeType(purpose)
        } else {
            return Ok(());
        }))
    }

    /// Checks that the certificate is for `host`. As in Java and OpenSSL, the common name applies
    /// if there is no DNS name among the subject alternative names.
    pub fn check_host(&self, host: &str) -> Result<(), Refusal> {
        self.check_host_with(host, true)
    }

    pub(crate) fn check_host_with(
        &self,
        host: &str,
        allows_common_name: bool,
    ) -> Result<(), Refusal> {
        let relative = host.strip_suffix('.').unwrap_or(host);
        let names = || self.alternative_names.iter();
        let has_dns_name = names().any(|it| matches!(it, AlternativeName::Dns(_)));
        let common_name = self.name.common_names().last();
        let common_name = common_name.filter(|_| allows_common_name && !has_dns_name);
        // AWS-LC tries every common name, and Java only the most specific one.
        let is_only = self.name.common_names().count() == 1;
        let applies = common_name.is_some_and(|it| is_only || it.eq_ignore_ascii_case(relative));
        let is_for = |name: &str| self.x509.is_for_host(name, applies);
        // Exception `underscore`: AWS-LC does not match wildcards against hosts with an underscore.
        let wildcard = relative.split_once('.').filter(|(label, domain)| {
            relative.contains('_') && !label.is_empty() && domain.contains('.')
        });
        if is_for(relative) || wildcard.is_some_and(|(_, domain)| is_for(&format!("*.{domain}"))) {
            return Ok(());
        }
        let certified = names().filter_map(|name| match name {
            AlternativeName::Dns(name) => Some(name.clone()),
            AlternativeName::Ip(address) => Some(address.to_string()),
            AlternativeName::Uri(_) => None,
        });
        let certified: Vec<_> = certified.chain(common_name.map(str::to_owned)).collect();
        Err(self.refusal(Reason::WrongHost {
            host: host.to_owned(),
            certified: match &certified[..] {
                [] => "no host".to_owned(),
                names => printable(&names.join(", ")),
            },
        }))
    }

    fn extension(&self, oid: &str) -> Option<&[u8]> {
        self.extensions.get(oid).map(|it| &it.value[..])
    }

    pub(crate) fn key_id(&self) -> Option<&[u8]> {
        let id = Element::parse(self.extension(SUBJECT_KEY_IDENTIFIER)?);
        id.and_then(|it| it.expect(OCTET_STRING)).ok()
    }

    pub(crate) fn has_name_constraints(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).is_some()
    }

    pub(crate) fn has_dns_constraints(&self) -> bool {
        let search = |value| {
            let mut subtrees = Vec::new();
            for list in Element::parse(value)?.children()? {
                subtrees.extend(list.children()?);
            }
            Ok::<_, Malformed>(
                subtrees
                    .iter()
                    .any(|it| it.content.starts_with(&[DNS_NAME])),
            )
        };
        self.extension(NAME_CONSTRAINTS)
            .is_some_and(|it| search(it).unwrap_or(true))
    }

    /// The OID of a critical extension that the validator does not know.
    pub(crate) fn unsupported_extension(&self) -> String {
        let found = self.extensions.iter().find(|(_, it)| it.is_unsupported);
        found.map(|(oid, _)| oid.clone()).unwrap_or_default()
    }

    pub(crate) fn has_issuer_name_of(&self, ca: &Certificate) -> bool {
        self.x509.issuer() == ca.x509.subject()
    }

    /// Whether `ca` appears to be the issuer. Accepts unverifiable signatures, such as MD5, so
    /// never use it to decide trust.
    pub(crate) fn seems_issued_by(&self, ca: &Certificate) -> bool {
        let is_verifiable = self.has_strong_signature && ca.key.is_supported();
        self.has_issuer_name_of(ca) && (!is_verifiable || self.x509.is_signed_by(&ca.x509))
    }

    pub(crate) fn revoked(&self) -> Reason {
        Reason::Revoked(
            self.x509
                .serial()
                .iter()
                .map(|byte| format!("{byte:02X}"))
                .collect(),
        )
    }

    /// The subject for a message. Anyone can send a certificate, so it is escaped and shortened.
    pub(crate) fn label(&self) -> String {
        let name = self.uris().next().filter(|_| self.subject_text.is_empty());
        printable(name.unwrap_or(&self.subject_text))
    }

    pub(crate) fn refusal(&self, reason: Reason) -> Refusal {
        Refusal {
            subject: self.label(),
            reason,
        }
    }
}
