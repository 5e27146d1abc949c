//! Test certificates, made with rcgen or read from `fixtures/`.

mod handshakes;
mod paths;
pub(crate) mod revocation;
mod stores;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::UnixTime;

use crate::*;

pub(crate) struct Issued {
    certificate: rcgen::Certificate,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Issues a certificate signed by `by`, or self-signed. It has CA:FALSE unless `change` overrides
/// that.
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

pub(crate) fn ca(name: &str, by: Option<&Issued>) -> Issued {
    issue(name, by, as_ca)
}

fn leaf(name: &str, by: &Issued) -> Issued {
    issue(name, Some(by), |_| {})
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let head = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, short @ 0..128] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, content].concat()
}

/// A leaf with a subject in DER that rcgen cannot write.
pub(crate) fn with_subject(subject: &[u8], by: &Issued) -> Vec<u8> {
    signed_again(&leaf("model", by), by, |fields| {
        [&fields[..5], &[subject], &fields[6..]].concat().concat()
    })
}

/// Re-signs `model` after `edit` has rebuilt the signed part from its fields.
fn signed_again(model: &Issued, by: &Issued, edit: impl Fn(&[&[u8]]) -> Vec<u8>) -> Vec<u8> {
    let [body, algorithm] = der::Element::parse(model.certificate.der())
        .unwrap()
        .fields()
        .unwrap();
    let fields: Vec<_> = body.children().unwrap().iter().map(|it| it.raw).collect();
    let body = element(0x30, &[&edit(&fields)]);
    let signature = rcgen::SigningKey::sign(by.issuer.key(), &body).unwrap();
    element(
        0x30,
        &[&body, algorithm.raw, &element(3, &[&[0], &signature])],
    )
}

fn inline(pem: impl Into<String>) -> Source {
    Source::Inline("inline", Secret::new(pem))
}

pub(crate) fn fixture(name: &str) -> String {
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
