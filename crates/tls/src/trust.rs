//! Certificate path validation (RFC 5280, section 6).
//!
//! Every truststore entry is trusted as itself. It also vouches for other certificates only if it
//! is a CA. Certificate policies are not evaluated, so a chain that requires an explicit policy in
//! a critical extension is rejected. As in Java, a CA in the truststore remains trusted after it
//! expires; its name constraints and path length apply.

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, UnixTime};
use tracing::warn;

use crate::certificate::Certificate;
use crate::names::Name;
use crate::purpose::Purpose;
use crate::refusal::{Reason, Refusal, printable};
use crate::revocation::Crls;
use crate::signature::SignatureError;
use crate::store::{Identity, Source, Truststore};
use crate::store_error::StoreError;

/// Certificates in a path, without the trusted CA.
const PATH_LENGTH_MAX: usize = 10;
/// Signatures that are verified for one chain. This bounds the search for a path.
const SIGNATURES_MAX: usize = 32;
/// Java rejects handshake messages of more than 32 KiB.
const HINTS_LENGTH_MAX: usize = 24 << 10;

/// Trusted certificates and CRLs.
#[derive(Debug)]
pub struct Trust {
    entries: Vec<Certificate>,
    crls: Crls,
    /// Public CAs must put host names in subject alternative names.
    allows_common_name: bool,
    /// The issuers from which a client should choose its certificate.
    pub(crate) hints: Vec<DistinguishedName>,
}

/// A version 1 certificate has no extensions, so a self-issued one may be a root.
fn may_issue(entry: &Certificate) -> bool {
    entry.is_ca() || (entry.is_version_1 && entry.is_self_issued())
}

impl Trust {
    /// Reads a truststore, and the CRLs in `crls`.
    pub fn load(truststore: &Truststore, crls: Option<&Source>) -> Result<Trust, StoreError> {
        let entries = truststore.read()?;
        for entry in &entries {
            let (truststore, subject) = (&truststore.source, entry.label());
            if entry.is_version_1 && may_issue(entry) {
                warn!(%truststore, subject, "a self-signed X.509 version 1 certificate is trusted as a CA");
            }
            if let Err(error) = entry.check_validity(UnixTime::now()) {
                warn!(%truststore, %error, "a truststore entry is outside its validity period");
            }
        }
        let cas: Vec<_> = entries.iter().filter(|it| may_issue(it)).collect();
        let crls = match crls {
            Some(source) => Crls::new(source.crls()?, &cas).map_err(|it| source.error(it))?,
            None => Crls::default(),
        };
        Ok(Trust::new(entries, crls))
    }

    /// The CAs of the operating system. There may be none.
    pub fn system() -> Trust {
        let found = rustls_native_certs::load_native_certs().certs;
        let entries = found.iter().filter_map(|it| Certificate::parse(it).ok());
        Trust {
            allows_common_name: false,
            ..Trust::new(entries.collect(), Crls::default())
        }
    }

    /// Whether nothing is trusted.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn new(entries: Vec<Certificate>, crls: Crls) -> Trust {
        let hints = entries.iter().map(|it| match it {
            ca if may_issue(ca) => &ca.subject_der,
            leaf => &leaf.issuer_der,
        });
        let mut hints: Vec<_> = hints.cloned().collect();
        hints.sort();
        hints.dedup();
        if hints.iter().map(|it| it.len() + 2).sum::<usize>() > HINTS_LENGTH_MAX {
            // Without hints a client may send any certificate.
            hints.clear();
        }
        Trust {
            entries,
            crls,
            allows_common_name: true,
            hints: hints.into_iter().map(Into::into).collect(),
        }
    }

    /// Validates a certificate. `others` are candidates for intermediate CAs, in any order. With a
    /// `host`, the certificate must be for that name or address.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        purpose: Purpose,
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let leaf = Certificate::parse(leaf)?;
        leaf.check_validity(now)?;
        if !leaf.key.is_supported() {
            return Err(leaf.refusal(Reason::UnsupportedKey));
        }
        let common_name = leaf.common_name_as_host();
        let common_name =
            common_name.filter(|it| self.allows_common_name && host.is_some_and(|h| it.is_for(h)));
        if self.entries.iter().any(|it| it.der == leaf.der) {
            self.check_entry(&leaf)?;
        } else {
            let others = others.iter().filter_map(|it| Certificate::parse(it).ok());
            let others: Vec<_> = others.collect();
            let mut search = Search {
                trust: self,
                others: &others,
                purpose,
                common_name: common_name.as_ref(),
                now,
                signatures_left: SIGNATURES_MAX,
            };
            search.extend(&mut vec![&leaf])?;
            leaf.check_extensions()?;
            leaf.check_purpose(purpose)?;
        }
        match host {
            Some(host) if self.allows_common_name => leaf.check_host(host),
            Some(host) => leaf.check_host_among(None, host),
            None => Ok(()),
        }
    }

    /// A truststore entry can be revoked too, and so can the entries that issued it.
    fn check_entry(&self, entry: &Certificate) -> Result<(), Refusal> {
        if self.crls.is_empty() {
            return Ok(());
        }
        let mut entry = entry;
        for _ in 0..PATH_LENGTH_MAX {
            if entry.is_self_issued()
                && entry.signed.verify(&entry.key) != Err(SignatureError::Mismatch)
            {
                break;
            }
            let named = self.entries.iter().filter(|it| it.subject == entry.issuer);
            let mut cas = named.filter(|it| may_issue(it));
            let Some(ca) = cas.find(|ca| entry.signed.verify(&ca.key).is_ok()) else {
                return self.crls.check_by_name(entry);
            };
            self.crls.check(entry, ca)?;
            entry = ca;
        }
        Ok(())
    }
}

impl Identity {
    /// Checks that a peer with this `trust` accepts the chain now.
    pub fn verify(&self, trust: &Trust, purpose: Purpose) -> Result<(), Refusal> {
        trust.verify(
            &self.certificate().der,
            self.chain(),
            purpose,
            None,
            UnixTime::now(),
        )
    }
}

/// A depth-first search for a path from a leaf to a trusted CA.
struct Search<'a> {
    trust: &'a Trust,
    others: &'a [Certificate],
    purpose: Purpose,
    /// The leaf's common name, if it serves as the host name.
    common_name: Option<&'a Name>,
    now: UnixTime,
    signatures_left: usize,
}

impl<'a> Search<'a> {
    /// Completes `path`, in which each certificate is signed by the next.
    fn extend(&mut self, path: &mut Vec<&'a Certificate>) -> Result<(), Refusal> {
        let last = path[path.len() - 1];
        let mut refusal = last.refusal(Reason::UnknownIssuer(printable(&last.issuer_text)));
        let trusted = self.trust.entries.iter().map(|it| (it, true));
        let candidates = trusted.chain(self.others.iter().map(|it| (it, false)));
        for (ca, is_trusted) in candidates.filter(|(it, _)| it.subject == last.issuer) {
            let is_loop = |it: &&Certificate| it.subject == ca.subject && it.key == ca.key;
            if !is_trusted && path.iter().any(is_loop) {
                continue;
            }
            if self.signatures_left == 0 || path.len() > PATH_LENGTH_MAX {
                return Err(path[0].refusal(Reason::ChainTooLong));
            }
            self.signatures_left -= 1;
            match self.step(path, ca, is_trusted) {
                Ok(()) => return Ok(()),
                Err(other) if rank(&other) >= rank(&refusal) => refusal = other,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Tries `ca` as the issuer of the last certificate in `path`.
    fn step(
        &mut self,
        path: &mut Vec<&'a Certificate>,
        ca: &'a Certificate,
        is_trusted: bool,
    ) -> Result<(), Refusal> {
        let last = path[path.len() - 1];
        last.signed.verify(&ca.key).map_err(|error| {
            last.refusal(match error {
                SignatureError::Mismatch => Reason::OtherIssuerKey(ca.label()),
                SignatureError::Unsupported => Reason::UnsupportedSignature,
            })
        })?;
        if !(ca.is_ca() || is_trusted && may_issue(ca)) {
            return Err(last.refusal(Reason::IssuerNotCa(ca.label())));
        }
        path.push(ca);
        let outcome = if is_trusted {
            self.check(path)
        } else {
            self.extend(path)
        };
        path.pop();
        outcome
    }

    /// Checks a path from the leaf to a trusted CA, whose signatures are verified.
    fn check(&self, path: &[&Certificate]) -> Result<(), Refusal> {
        for (at, ca) in path.iter().enumerate().skip(1) {
            if at + 1 == path.len() {
                self.trust.check_entry(ca)?;
            } else {
                ca.check_validity(self.now)?;
                ca.check_extensions()?;
                ca.check_extended_key_usage(self.purpose)?;
            }
            self.trust.crls.check(path[at - 1], ca)?;
            // A self-issued intermediate only links two keys of one CA, and is exempt from limits.
            let between = || path[1..at].iter().filter(|it| !it.is_self_issued());
            let length_max = ca.extensions.path_length_max;
            if length_max.is_some_and(|max| between().count() > max as usize) {
                return Err(ca.refusal(Reason::PathLength));
            }
            let Some(constraints) = &ca.extensions.constraints else {
                continue;
            };
            let mut names = path[0].constrained_names();
            names.extend(self.common_name.cloned());
            let below = between().map(|it| (*it, it.constrained_names()));
            for (certificate, names) in below.chain([(path[0], names)]) {
                if !constraints.allow(&names) {
                    return Err(certificate.refusal(Reason::NameConstraints(ca.label())));
                }
            }
        }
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
