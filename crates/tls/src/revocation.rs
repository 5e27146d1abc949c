//! Certificate revocation lists (CRLs).
//!
//! A CRL belongs to the key that signed it, not to a CA name: a CA that changes its key keeps its
//! name. Of the CRLs of one key and scope, those apply that no other supersedes. The order in the
//! file plays no part. A certificate whose CA has no CRL is accepted.

use std::collections::HashSet;
use std::sync::OnceLock;

use rustls::pki_types::UnixTime;
use tracing::warn;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::Certificate;
use crate::der::{self, Element, INTEGER, Malformed};
use crate::names::DistinguishedName;
use crate::refusal::{Reason, Refusal, printable};
use crate::signature::{PublicKey, Signed};
use crate::store_error::Problem;
use crate::subject;

#[derive(Debug)]
pub(crate) struct Crl {
    issuer: DistinguishedName,
    issuer_text: String,
    issuer_key_id: Option<Vec<u8>>,
    signed: Signed,
    /// The key that verified the signature. A large CRL is not hashed again for every handshake.
    signer: OnceLock<PublicKey>,
    number: Option<Vec<u8>>,
    this_update_s: i64,
    next_update_s: Option<i64>,
    /// The issuingDistributionPoint. A CA may split its revocations over several CRLs.
    scope: Vec<u8>,
    serials: HashSet<Vec<u8>>,
}

impl Crl {
    pub(crate) fn parse(der: &[u8]) -> Result<Crl, Problem> {
        let (_, list) = CertificateRevocationList::from_der(der).map_err(|_| Malformed)?;
        let mut crl = Crl {
            issuer: DistinguishedName::parse(list.issuer().as_raw())?,
            issuer_text: printable(&subject::text(list.issuer())),
            issuer_key_id: None,
            signed: Signed::parse(der)?,
            signer: OnceLock::new(),
            number: None,
            this_update_s: list.last_update().timestamp(),
            next_update_s: list.next_update().map(|it| it.timestamp()),
            scope: Vec::new(),
            serials: HashSet::new(),
        };
        let unsupported = |what: String| Problem::UnsupportedCrl {
            issuer: printable(&subject::text(list.issuer())),
            what,
        };
        for extension in list.extensions() {
            let value = || Element::parse(extension.value);
            match der::dotted(extension.oid.as_bytes())?.as_str() {
                "2.5.29.20" => crl.number = Some(der::magnitude(value()?.expect(INTEGER)?)),
                "2.5.29.27" => return Err(unsupported("is a delta CRL".to_owned())),
                "2.5.29.28" => {
                    let is_indirect = |it: &Element<'_>| it.tag == 0x84 && it.content != [0];
                    if value()?.children()?.iter().any(is_indirect) {
                        return Err(unsupported("is an indirect CRL".to_owned()));
                    }
                    crl.scope = extension.value.to_vec();
                }
                "2.5.29.35" => {
                    let id = value()?.children()?.into_iter().find(|it| it.tag == 0x80);
                    crl.issuer_key_id = id.map(|it| it.content.to_vec());
                }
                oid if extension.critical => {
                    return Err(unsupported(format!("has the critical extension {oid}")));
                }
                _ => {}
            }
        }
        for entry in list.iter_revoked_certificates() {
            for extension in entry.extensions().iter().filter(|it| it.critical) {
                // The reason and the invalidity date do not change the outcome.
                let oid = der::dotted(extension.oid.as_bytes())?;
                if !["2.5.29.21", "2.5.29.24"].contains(&oid.as_str()) {
                    return Err(unsupported(format!("has the critical extension {oid}")));
                }
            }
            crl.serials.insert(der::magnitude(entry.raw_serial()));
        }
        Ok(crl)
    }

    fn is_signed_by(&self, ca: &Certificate) -> bool {
        if self.signer.get() == Some(&ca.key) {
            return true;
        }
        let is_signed = self.signed.verify(&ca.key).is_ok();
        if is_signed {
            self.signer.get_or_init(|| ca.key.clone());
        }
        is_signed
    }

    /// Whether a CRL that `ca` did not sign is from another key, as opposed to corrupt.
    fn is_of_other_key(&self, ca: &Certificate) -> bool {
        let ids = self
            .issuer_key_id
            .as_ref()
            .zip(ca.extensions.key_id.as_ref());
        self.signer.get().is_some() || ids.is_some_and(|(own, other)| own != other)
    }

    /// If the numbers and the dates of two CRLs disagree, neither supersedes the other.
    fn supersedes(&self, other: &Crl) -> bool {
        let by_date = self.this_update_s.cmp(&other.this_update_s);
        let by_number = match (&self.number, &other.number) {
            (Some(own), Some(other)) => (own.len(), own).cmp(&(other.len(), other)),
            _ => by_date,
        };
        let is_not_older = by_date.is_ge() && by_number.is_ge();
        self.scope == other.scope && is_not_older && by_date.then(by_number).is_gt()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Crls(Vec<Crl>);

impl Crls {
    /// Verifies the CRLs of the trusted `cas`. Those of other CAs are verified when a peer presents
    /// the CA's certificate.
    pub(crate) fn new(crls: Vec<Crl>, cas: &[&Certificate]) -> Result<Crls, Problem> {
        for crl in &crls {
            let named = || cas.iter().filter(|ca| ca.subject == crl.issuer);
            if named().next().is_none() || named().any(|ca| crl.is_signed_by(ca)) {
                continue;
            }
            if !named().all(|ca| crl.is_of_other_key(ca)) {
                return Err(Problem::CrlSignature(crl.issuer_text.clone()));
            }
            let issuer = &crl.issuer_text;
            warn!(
                issuer,
                "a CRL is from a CA key that is not in the truststore"
            );
        }
        let now_s = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
        for crl in &crls {
            let is_sibling = |it: &&Crl| it.issuer == crl.issuer && it.signer == crl.signer;
            let is_superseded = crls.iter().filter(is_sibling).any(|it| it.supersedes(crl));
            if !is_superseded && crl.next_update_s.is_some_and(|next_s| next_s < now_s) {
                let issuer = &crl.issuer_text;
                warn!(
                    issuer,
                    "a CRL is past its nextUpdate and still applies: replace it"
                );
            }
        }
        Ok(Crls(crls))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks a certificate that `ca` has signed.
    pub(crate) fn check(&self, certificate: &Certificate, ca: &Certificate) -> Result<(), Refusal> {
        let mut own = Vec::new();
        for crl in self.0.iter().filter(|it| it.issuer == ca.subject) {
            if crl.is_signed_by(ca) {
                own.push(crl);
            } else if !crl.is_of_other_key(ca) {
                return Err(certificate.refusal(Reason::InvalidCrl(ca.label())));
            }
        }
        let mut current = own
            .iter()
            .filter(|it| !own.iter().any(|new| new.supersedes(it)));
        verdict(
            certificate,
            current.any(|it| it.serials.contains(&certificate.serial)),
        )
    }

    /// Checks a truststore entry whose CA is unknown. No signature can be verified, but the
    /// operator supplied the CRLs, so any of them may revoke it.
    pub(crate) fn check_by_name(&self, certificate: &Certificate) -> Result<(), Refusal> {
        let mut named = self.0.iter().filter(|it| it.issuer == certificate.issuer);
        verdict(
            certificate,
            named.any(|it| it.serials.contains(&certificate.serial)),
        )
    }
}

fn verdict(certificate: &Certificate, is_revoked: bool) -> Result<(), Refusal> {
    if !is_revoked {
        return Ok(());
    }
    let digits = certificate.serial.iter().map(|byte| format!("{byte:02X}"));
    Err(certificate.refusal(Reason::Revoked(digits.collect())))
}
