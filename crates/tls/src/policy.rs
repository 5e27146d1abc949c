//! drave's deviations from AWS-LC's path validation: exceptions that accept more paths, and
//! restrictions that reject more. docs/CERTIFICATES.md lists both, with the names used here.

use drave_x509::{Fault, Finding, Purpose, Validation};

use crate::certificate::Certificate;
use crate::rejection::{Reason, Refusal};
use crate::revocation::Crls;

/// The parameters of path validation.
pub(crate) struct Policy<'a> {
    pub crls: &'a Crls,
    pub purpose: Purpose,
    /// The expected host, if it matches only the leaf's common name.
    pub host_in_common_name: Option<&'a str>,
    pub now_s: i64,
}

impl Policy<'_> {
    /// Validates a path from a leaf to a truststore entry.
    pub(crate) fn validate(&self, path: &[&Certificate]) -> Result<(), Refusal> {
        let validated = if is_named_like_its_ca(path) {
            &path[..1]
        } else {
            path
        };
        let validation = Validation {
            path: &validated.iter().map(|it| &*it.x509).collect::<Vec<_>>(),
            crls: &self.crls.for_validator(validated),
            purpose: self.purpose,
            // Exception `personal-name`.
            constrains_common_name: !path[0].name.is_personal(),
            now_s: self.now_s,
            tolerates: &|finding| self.is_exception(path, finding),
        };
        validation.run().map_err(|it| self.explain(path, it))?;
        path[0].check_purpose(self.purpose)?;
        for depth in 1..path.len() {
            self.crls
                .check(path[depth - 1], Some(path[depth]), self.now_s)?;
            self.restrict(&path[..depth], path[depth])?;
        }
        Ok(())
    }

    fn is_exception(&self, path: &[&Certificate], Finding { fault, depth }: Finding) -> bool {
        let is_anchor = depth + 1 == path.len();
        match fault {
            // `trust-anchor`. AWS-LC would verify a CRL about the anchor with the anchor's own key.
            // `Trust::check_entry` decides whether the anchor is revoked.
            Fault::Expired
            | Fault::NotYetValid
            | Fault::Purpose
            | Fault::CriticalExtension
            | Fault::CrlSignature
            | Fault::Revoked
                if is_anchor =>
            {
                true
            }
            // `any-extended-key-usage`. The leaf's other usages are checked afterwards.
            Fault::Purpose => self.purpose.is_among_usages_of(&path[depth].x509),
            // `renewed-ca`
            Fault::IssuerSerial => true,
            // `absent-crl`
            Fault::NoCrl => true,
            // `crl-dates`
            Fault::CrlDates => true,
            // `crl-key-usage`
            Fault::CrlKeyUsage => true,
            // `critical-crl-detail`. `Crl::parse` has refused all other critical extensions.
            Fault::CrlCriticalExtension => true,
            _ => false,
        }
    }

    /// Enforces the constraints of `ca` on the certificates `below` it that AWS-LC ignores.
    fn restrict(&self, below: &[&Certificate], ca: &Certificate) -> Result<(), Refusal> {
        // AWS-LC ignores the path length limit of a self-issued CA, which includes every root.
        let between = below[1..].iter().filter(|it| !it.has_issuer_name_of(it));
        if ca
            .x509
            .path_length_max()
            .is_some_and(|max| between.count() > max)
        {
            return Err(ca.refusal(Reason::PathLength));
        }
        // Reject a principal or host name that AWS-LC may not have checked against the name
        // constraints. AWS-LC does not treat a common name without a dot as a host name.
        let is_short = self
            .host_in_common_name
            .is_some_and(|it| !it.trim_end_matches('.').contains('.'));
        if (below[0].name.is_ambiguous() && ca.has_name_constraints())
            || (is_short && ca.has_dns_constraints())
        {
            return Err(below[0].refusal(Reason::NameConstraints(ca.label())));
        }
        Ok(())
    }

    fn explain(&self, path: &[&Certificate], Finding { fault, depth }: Finding) -> Refusal {
        let (certificate, above) = (path[depth], &path[depth + 1..]);
        let issuer = above.first().unwrap_or(&certificate).label();
        certificate.refusal(match fault {
            Fault::Expired => Reason::Expired(certificate.not_after_s()),
            Fault::NotYetValid => Reason::NotYetValid(certificate.not_before_s()),
            Fault::Purpose => Reason::WrongPurpose(self.purpose),
            Fault::CriticalExtension => {
                Reason::CriticalExtension(certificate.unsupported_extension())
            }
            Fault::PathLength => Reason::PathLength,
            Fault::NameConstraints => {
                let cas = above.iter().filter(|it| it.has_name_constraints());
                let cas: Vec<_> = cas.map(|it| it.label()).collect();
                Reason::NameConstraints(cas.join("\" or \""))
            }
            Fault::Policy => Reason::Policy,
            Fault::IssuerNotFound | Fault::IssuerSerial => Reason::KeyIdentifier(issuer),
            Fault::Revoked => certificate.revoked(),
            Fault::NoCrl
            | Fault::CrlDates
            | Fault::CrlKeyUsage
            | Fault::CrlCriticalExtension
            | Fault::CrlSignature => Reason::InvalidCrl(issuer),
            Fault::Other(text) => Reason::Invalid(text),
        })
    }
}

/// Exception `named-like-its-ca`. AWS-LC treats a leaf with its CA's name as self-signed, and
/// validates the leaf alone. That is sufficient if the CA is an unconstrained trust anchor.
fn is_named_like_its_ca(path: &[&Certificate]) -> bool {
    matches!(path, [leaf, ca] if leaf.x509.looks_self_signed()
        && ca.x509.is_ca()
        && !ca.has_name_constraints()
        && leaf.x509.is_signed_by(&ca.x509))
}
