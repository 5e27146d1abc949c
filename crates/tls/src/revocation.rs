//! Certificate revocation lists (CRLs).
//!
//! AWS-LC applies one CRL to each certificate of a path, and reports an error if no CRL matches.
//! drave accepts a certificate without a CRL, so a revocation in a CRL that AWS-LC skips would be
//! lost. [`Crls::check`] therefore enforces every CRL entry unless the CA has withdrawn it.

use std::cmp::Reverse;
use std::sync::OnceLock;

use tracing::warn;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::Certificate;
use crate::der::{self, Element, INTEGER, Malformed};
use crate::rejection::{Refusal, printable};
use crate::signature::PublicKey;
use crate::store_error::Problem;
use crate::subject::Subject;

/// Maximum size of a CRL that is passed to the validator, which hashes it in every handshake. A
/// larger CRL is verified once, and then only searched.
const REHASHED_LENGTH_MAX: usize = 256 << 10;
/// Serial numbers of at least this length are assumed to be random, and thus unique.
const RANDOM_SERIAL_LENGTH_MIN: usize = 7;

#[derive(Debug)]
struct Crl {
    x509: drave_x509::Crl,
    length: usize,
    issuer_text: String,
    issuer_key_id: Option<Vec<u8>>,
    /// The key that verified the signature.
    signer: OnceLock<PublicKey>,
    /// The CRL number as its length and bytes, so that the tuples sort numerically.
    number: Option<(usize, Vec<u8>)>,
    this_update_s: i64,
    next_update_s: Option<i64>,
    /// The issuingDistributionPoint. A CA may split its revocations over several CRLs.
    scope: Vec<u8>,
}

impl Crl {
    /// Refuses the kinds of CRL that the validator would ignore.
    fn parse(der: &[u8]) -> Result<Crl, Problem> {
        let (_, list) = CertificateRevocationList::from_der(der).map_err(|_| Malformed)?;
        let x509 = drave_x509::Crl::parse(der).ok_or(Malformed)?;
        let mut crl = Crl {
            issuer_text: printable(&Subject::of(x509.issuer())?.text()),
            x509,
            length: der.len(),
            issuer_key_id: None,
            signer: OnceLock::new(),
            number: None,
            this_update_s: list.last_update().timestamp(),
            next_update_s: list.next_update().map(|it| it.timestamp()),
            scope: Vec::new(),
        };
        let unsupported = |what: String| Problem::UnsupportedCrl {
            issuer: crl.issuer_text.clone(),
            what,
        };
        for extension in list.extensions() {
            let value = || Element::parse(extension.value);
            match der::dotted(extension.oid.as_bytes())?.as_str() {
                "2.5.29.20" => {
                    let digits = der::magnitude(value()?.expect(INTEGER)?);
                    crl.number = Some((digits.len(), digits));
                }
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
        }
        Ok(crl)
    }

    fn has_name_of(&self, ca: &Certificate) -> bool {
        self.x509.issuer() == ca.x509.subject()
    }

    fn is_signed_by(&self, ca: &Certificate) -> bool {
        let is_signed = self.signer.get() == Some(&ca.key) || self.x509.is_signed_by(&ca.x509);
        if is_signed {
            self.signer.get_or_init(|| ca.key.clone());
        }
        is_signed
    }

    fn is_stale(&self, now_s: i64) -> bool {
        self.next_update_s.is_some_and(|it| it < now_s)
    }

    /// Whether a CRL that `ca` did not sign was signed by another key, rather than being corrupt.
    fn is_of_other_key(&self, ca: &Certificate) -> bool {
        let ids = self.issuer_key_id.as_deref().zip(ca.key_id());
        self.signer.get().is_some() || ids.is_some_and(|(own, other)| own != other)
    }

    /// If two CRLs have the same date, or their numbers and dates disagree, neither supersedes the
    /// other.
    fn supersedes(&self, other: &Crl) -> bool {
        let numbers = self.number.as_ref().zip(other.number.as_ref());
        self.scope == other.scope
            && self.this_update_s > other.this_update_s
            && numbers.is_none_or(|(own, other)| own >= other)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Crls(Vec<Crl>);

impl Crls {
    /// Parses CRLs, and verifies the CRLs issued by the truststore's `entries`. A CRL from another
    /// CA is verified when a peer presents that CA's certificate.
    pub(crate) fn add(&mut self, crls: &[Vec<u8>], entries: &[Certificate]) -> Result<(), Problem> {
        for der in crls {
            let crl = Crl::parse(der)?;
            let named = || {
                entries
                    .iter()
                    .filter(|it| it.x509.is_ca() && crl.has_name_of(it))
            };
            if named().next().is_some() && !named().any(|ca| crl.is_signed_by(ca)) {
                let issuer = &crl.issuer_text;
                if !named().all(|ca| crl.is_of_other_key(ca)) {
                    return Err(Problem::CrlSignature(issuer.clone()));
                }
                warn!(
                    issuer,
                    "a CRL is from a CA key that is not in the truststore"
                );
            }
            self.0.push(crl);
        }
        // If two CRLs have the same date, the validator uses the first.
        self.0.sort_by_cached_key(|it| Reverse(it.number.clone()));
        Ok(())
    }

    pub(crate) fn warn_of_dates(&self, now_s: i64) {
        for crl in &self.0 {
            let is_sibling =
                |it: &&Crl| it.x509.issuer() == crl.x509.issuer() && it.signer == crl.signer;
            let is_superseded = self
                .0
                .iter()
                .filter(is_sibling)
                .any(|it| it.supersedes(crl));
            let issuer = &crl.issuer_text;
            if crl.this_update_s > now_s {
                warn!(
                    issuer,
                    "a CRL is dated in the future, and its revocations already apply"
                );
            } else if !is_superseded && crl.is_stale(now_s) {
                warn!(
                    issuer,
                    "a CRL is past its nextUpdate and still applies: replace it"
                );
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any CRL lists the certificate, even an outdated one.
    pub(crate) fn lists(&self, certificate: &Certificate) -> bool {
        self.0.iter().any(|it| it.x509.lists(&certificate.x509))
    }

    /// Returns the CRLs of the CAs in `path`, including corrupt ones. Omits CRLs from another key
    /// of the same CA, which the validator would treat as corrupt if they lack key identifiers.
    pub(crate) fn for_validator(&self, path: &[&Certificate]) -> Vec<&drave_x509::Crl> {
        let applies = |crl: &&Crl| {
            path[1..].iter().filter(|ca| crl.has_name_of(ca)).any(|ca| {
                if crl.is_signed_by(ca) {
                    crl.length <= REHASHED_LENGTH_MAX
                } else {
                    !crl.is_of_other_key(ca)
                }
            })
        };
        self.0.iter().filter(applies).map(|it| &it.x509).collect()
    }

    /// Rejects a certificate that any CRL lists, unless a CRL of its issuer `ca` overrules the
    /// listing. The operator supplied the CRLs, so a listing needs no verified signature.
    pub(crate) fn check(
        &self,
        certificate: &Certificate,
        ca: Option<&Certificate>,
        now_s: i64,
    ) -> Result<(), Refusal> {
        let is_own = |crl: &Crl| ca.is_some_and(|ca| crl.has_name_of(ca) && crl.is_signed_by(ca));
        let is_overruled = |listing: &Crl| {
            let mut own = self
                .0
                .iter()
                .filter(|it| it.this_update_s <= now_s && is_own(it));
            if is_own(listing) {
                own.any(|it| it.supersedes(listing))
            } else {
                // Exception `reused-serial`: two keys of a CA may both start at serial number 1.
                certificate.x509.serial().len() < RANDOM_SERIAL_LENGTH_MIN
                    && own.any(|it| !it.is_stale(now_s) && it.scope == listing.scope)
            }
        };
        let mut listings = self.0.iter().filter(|it| it.x509.lists(&certificate.x509));
        if listings.all(is_overruled) {
            Ok(())
        } else {
            Err(certificate.refusal(certificate.revoked()))
        }
    }
}
