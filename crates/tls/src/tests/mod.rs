//! Test certificates, made with rcgen or read from `fixtures/`.

mod handshakes;
mod paths;
mod revocation;
mod stores;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::UnixTime;

use crate::*;

struct Issued {
    certificate: rcgen::Certificate,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate that `by` signs, or a self-signed one. It says CA:FALSE unless `change` differs.
fn issue(name: &str, by: Option<&Issued>, change: impl FnOnce(&mut CertificateParams)) -> Issued {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = match by {
        Some(by) => params.signed_by(&key, &by.issuer),
        None => params.self_signed(&key),
    };
    Issued {
        certificate: certificate.unwrap(),
        key_pem: key.serialize_pem(),
        issuer: Issuer::new(params, key),
    }
}

fn as_ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn ca(name: &str, by: Option<&Issued>) -> Issued {
    issue(name, by, as_ca)
}

fn leaf(name: &str, by: &Issued) -> Issued {
    issue(name, Some(by), |_| {})
}

fn inline(pem: impl Into<String>) -> Source {
    Source::Inline("inline", Secret::new(pem))
}

fn fixture(name: &str) -> String {
    format!("{}/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn trust_with(entries: &[&Issued], crls: Option<String>) -> Result<Trust, StoreError> {
    let truststore = Truststore {
        source: inline(
            entries
                .iter()
                .map(|it| it.certificate.pem())
                .collect::<String>(),
        ),
        password: None,
    };
    Trust::load(&truststore, crls.map(inline).as_ref())
}

fn trust(entries: &[&Issued]) -> Trust {
    trust_with(entries, None).unwrap()
}

fn verify_as(
    trust: &Trust,
    chain: &[&Issued],
    purpose: Purpose,
    host: Option<&str>,
) -> Result<(), Reason> {
    let chain: Vec<_> = chain
        .iter()
        .map(|it| it.certificate.der().clone())
        .collect();
    let verified = trust.verify(&chain[0], &chain[1..], purpose, host, UnixTime::now());
    verified.map_err(|refusal| refusal.reason)
}

fn verify(trust: &Trust, chain: &[&Issued]) -> Result<(), Reason> {
    verify_as(trust, chain, Purpose::Client, None)
}
