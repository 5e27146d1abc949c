//! Proposes certification paths to the validator.
//!
//! AWS-LC uses the first CA with a matching name and key identifier, and never tries another. That
//! fails during a CA rotation without key identifiers, and with cross-signed CAs. This search
//! follows the signatures instead (exception `any-path`). It only proposes paths: the validator
//! accepts or rejects each one.

use crate::certificate::Certificate;
use crate::rejection::{Reason, Refusal, printable};

/// Maximum number of certificates in a path, without the trusted CA.
const PATH_LENGTH_MAX: usize = 10;
/// Maximum number of issuers tried for one chain.
const ATTEMPTS_MAX: usize = 64;

type Validate<'a> = &'a dyn Fn(&[&Certificate]) -> Result<(), Refusal>;

/// Calls `validate` for paths from `leaf` to one of the `trusted` certificates until one is valid.
pub(crate) fn try_paths(
    leaf: &Certificate,
    presented: &[Certificate],
    trusted: &[Certificate],
    validate: Validate<'_>,
) -> Result<(), Refusal> {
    let mut search = Search {
        presented,
        trusted,
        validate,
        attempts_left: ATTEMPTS_MAX,
    };
    search.extend(&[leaf])
}

struct Search<'a> {
    presented: &'a [Certificate],
    trusted: &'a [Certificate],
    validate: Validate<'a>,
    attempts_left: usize,
}

impl Search<'_> {
    fn extend(&mut self, path: &[&Certificate]) -> Result<(), Refusal> {
        let last = path[path.len() - 1];
        let is_new = |ca: &&Certificate| {
            !path
                .iter()
                .any(|it| it.key == ca.key && it.x509.subject() == ca.x509.subject())
        };
        let trusted = self.trusted.iter().map(|it| (it, true));
        let all = trusted.chain(self.presented.iter().filter(is_new).map(|it| (it, false)));
        let mut named: Vec<_> = all.filter(|(ca, _)| last.has_issuer_name_of(ca)).collect();
        named.sort_by_key(|(ca, _)| !last.x509.refers_to(&ca.x509));
        let mut refusal = last.refusal(Reason::UnknownIssuer(printable(&last.issuer_text)));
        for (ca, is_trusted) in named {
            if self.attempts_left == 0 || path.len() > PATH_LENGTH_MAX {
                return Err(path[0].refusal(Reason::ChainTooLong));
            }
            self.attempts_left -= 1;
            let longer = [path, &[ca]].concat();
            let outcome = match check_issuer(last, ca) {
                Err(reason) => Err(last.refusal(reason)),
                Ok(()) if is_trusted => (self.validate)(&longer),
                Ok(()) => self.extend(&longer),
            };
            match outcome {
                Ok(()) => return Ok(()),
                Err(other) if rank(&other) == 0 && rank(&refusal) == 0 => refusal = other,
                Err(other) if rank(&other) > rank(&refusal) => refusal = other,
                Err(_) => {}
            }
        }
        Err(refusal)
    }
}

/// Checks that `ca` issued the certificate. The strength check comes first, to bound the CPU cost.
fn check_issuer(certificate: &Certificate, ca: &Certificate) -> Result<(), Reason> {
    if !certificate.has_strong_signature || !ca.key.is_supported() {
        Err(Reason::UnsupportedSignature)
    } else if !certificate.x509.is_signed_by(&ca.x509) {
        Err(Reason::OtherIssuerKey(ca.label()))
    } else if !ca.x509.is_ca() && !ca.x509.has_invalid_extension() {
        Err(Reason::IssuerNotCa(ca.label()))
    } else {
        Ok(())
    }
}

/// When several paths fail, the most specific reason is reported.
fn rank(refusal: &Refusal) -> u8 {
    match refusal.reason {
        Reason::UnknownIssuer(_) => 0,
        Reason::OtherIssuerKey(_) => 1,
        Reason::Revoked(_) => 3,
        _ => 2,
    }
}
