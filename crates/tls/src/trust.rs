//! A loaded truststore: the one entry point for validating a peer's certificate.
//!
//! A certificate in the truststore is trusted directly. For any other certificate, [`candidates`]
//! proposes paths to the entries that are CAs, and AWS-LC validates them under the [`Policy`].

use std::collections::HashSet;

use drave_x509::Purpose;
use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, UnixTime};
use tracing::warn;

use crate::candidates;
use crate::certificate::{Certificate, seconds};
use crate::policy::Policy;
use crate::rejection::{Reason, Refusal};
use crate::revocation::Crls;
use crate::store::{Identity, Source, Truststore};
use crate::store_error::StoreError;

/// Size limit for the CA hints, because Java rejects handshake messages above 32 KiB.
const HINTS_LENGTH_MAX: usize = 24 << 10;

/// Trusted certificates and CRLs.
#[derive(Debug)]
pub struct Trust {
    entries: Vec<Certificate>,
    crls: Crls,
    /// False for the system's CAs, because public CAs must put host names in alternative names.
    allows_common_name: bool,
    /// The issuers from which a client should choose its certificate.
    pub(crate) hints: Vec<DistinguishedName>,
}

impl Trust {
    /// Reads a truststore, the CRLs in it, and those in `crls`.
    pub fn load(truststore: &Truststore, crls: Option<&Source>) -> Result<Trust, StoreError> {
        let (entries, own_crls) = truststore.read()?;
        for entry in &entries {
            let (truststore, subject) = (&truststore.source, entry.label());
            if entry.x509.is_version_1() && entry.x509.is_ca() {
                warn!(%truststore, subject, "a self-signed X.509 version 1 certificate is trusted as a CA");
            }
            if let Err(error) = entry.check_validity(UnixTime::now()) {
                warn!(%truststore, %error, "a truststore entry is outside its validity period");
            }
        }
        let mut all = Crls::default();
        all.add(&own_crls, &entries)
            .map_err(|it| truststore.source.error(it))?;
        if let Some(source) = crls {
            all.add(&source.crls()?, &entries)
                .map_err(|it| source.error(it))?;
        }
        all.warn_of_dates(seconds(UnixTime::now()));
        Ok(Trust::new(entries, all))
    }

    /// Loads the operating system's CAs. The set may be empty.
    pub fn system() -> Trust {
        let found = rustls_native_certs::load_native_certs().certs;
        let entries = found.iter().filter_map(|it| Certificate::parse(it).ok());
        Trust {
            allows_common_name: false,
            ..Trust::new(entries.collect(), Crls::default())
        }
    }

    /// Whether there are no trusted certificates.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn new(entries: Vec<Certificate>, crls: Crls) -> Trust {
        let hints = entries.iter().map(|it| match it {
            ca if ca.x509.is_ca() => ca.x509.subject(),
            leaf => leaf.x509.issuer(),
        });
        let mut hints: Vec<_> = hints.filter_map(|it| it.der()).collect();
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
        let now_s = seconds(now);
        let check_host = |host| leaf.check_host_with(host, self.allows_common_name);
        if self.entries.iter().any(|it| it.der == leaf.der) {
            // Exception `pinned`.
            self.check_entry(&leaf, now_s)?;
        } else {
            let others = others.iter().filter_map(|it| Certificate::parse(it).ok());
            let policy = Policy {
                crls: &self.crls,
                purpose,
                host_in_common_name: host.filter(|it| {
                    leaf.check_host_with(it, false).is_err() && check_host(*it).is_ok()
                }),
                now_s,
            };
            candidates::try_paths(&leaf, &others.collect::<Vec<_>>(), &self.entries, &|path| {
                policy.validate(path)?;
                self.check_entry(path[path.len() - 1], now_s)
            })?;
        }
        host.map_or(Ok(()), check_host)
    }

    /// Returns the refusal of a chain that was accepted earlier, if the chain is revoked now.
    pub(crate) fn revocation(&self, chain: &[CertificateDer<'_>]) -> Option<Refusal> {
        let ((leaf, others), now) = (chain.split_first()?, UnixTime::now());
        let presented = Vec::from_iter(chain.iter().filter_map(|it| Certificate::parse(it).ok()));
        // Most chains need no signature verification.
        (presented.iter().chain(&self.entries)).find(|it| self.crls.lists(it))?;
        let refusal = (self.verify(leaf, others, Purpose::Client, None, now)).err()?;
        if matches!(refusal.reason, Reason::Revoked(_)) {
            return Some(refusal);
        }
        // Validation stops at an expiry or an unknown CA, before it reaches the CRLs.
        (presented.iter()).find_map(|it| self.check_entry(it, seconds(now)).err())
    }

    /// Returns the refusal of a chain that was accepted earlier, if it now leads to no entry.
    /// Dates are ignored, because a connection keeps its first certificate after a renewal.
    pub(crate) fn removal(&self, chain: &[CertificateDer<'_>]) -> Option<Refusal> {
        let (leaf, others) = chain.split_first()?;
        let leaf = Certificate::parse(leaf).ok()?;
        if self.entries.iter().any(|it| it.der == leaf.der) {
            return None;
        }
        let others = Vec::from_iter(others.iter().filter_map(|it| Certificate::parse(it).ok()));
        candidates::try_paths(&leaf, &others, &self.entries, &|_| Ok(())).err()
    }

    /// Whether both have the same trusted certificates, in any order.
    pub(crate) fn has_same_entries(&self, other: &Trust) -> bool {
        self.encoded_entries() == other.encoded_entries()
    }

    fn encoded_entries(&self) -> HashSet<&[u8]> {
        self.entries.iter().map(|it| &it.der[..]).collect()
    }

    /// Checks that neither a certificate nor any of its issuers in the truststore is revoked.
    fn check_entry(&self, entry: &Certificate, now_s: i64) -> Result<(), Refusal> {
        if self.crls.is_empty() {
            return Ok(());
        }
        // Each CA is used once, because CAs can certify each other.
        let mut cas: Vec<_> = self.entries.iter().filter(|it| it.x509.is_ca()).collect();
        let mut next = Some(entry);
        while let Some(entry) = next.filter(|it| !it.seems_issued_by(it)) {
            let is_issuer = |ca: &&Certificate| {
                entry.has_issuer_name_of(ca) && entry.x509.is_signed_by(&ca.x509)
            };
            next = cas.iter().position(is_issuer).map(|at| cas.remove(at));
            self.crls.check(entry, next, now_s)?;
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
