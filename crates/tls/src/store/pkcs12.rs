//! PKCS#12 (RFC 7292) with password integrity and password privacy.
//!
//! This module only walks the container. The libraries that read whole files accept neither BER nor
//! a separate key password, and drop CRLs.

use aws_lc_rs::hmac;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rustls::pki_types::PrivateKeyDer;
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::{Contents, Problem, StoredKey, pbe};
use crate::der::{Element, INTEGER, Malformed};

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const SHROUDED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const CRL_BAG: &str = "1.2.840.113549.1.12.10.1.4";
/// The attribute that links a certificate to its key.
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// The attribute of Java's trusted certificate entries.
const JAVA_TRUSTED: &str = "2.16.840.1.113894.746875.1.1";

pub(super) fn is_pfx(outer: Element<'_>) -> bool {
    let version = outer.fields().and_then(|[version]| version.expect(INTEGER));
    version.is_ok_and(|it| it == [3])
}

pub(super) fn read(pfx: Element<'_>, password: Option<&str>) -> Result<Contents, Problem> {
    let [_version, safes] = pfx.fields()?;
    let (kind, safes) = typed(safes)?;
    if kind != DATA {
        return Err(Problem::Algorithm(kind));
    }
    let safes = safes.octets()?;
    if let (Some(mac), Some(password)) = (pfx.children()?.get(2), password) {
        verify_mac(*mac, &safes, password)?;
    }
    let mut contents = Contents::default();
    for safe in Element::parse(&safes)?.children()? {
        let (kind, safe) = typed(safe)?;
        let bags = match kind.as_str() {
            DATA => safe.octets()?,
            ENCRYPTED_DATA => {
                let [_version, info] = safe.fields()?;
                let [_kind, algorithm, encrypted] = info.fields()?;
                pbe::decrypt(
                    algorithm,
                    &encrypted.octets()?,
                    password.unwrap_or_default(),
                )?
            }
            _ => return Err(Problem::Algorithm(kind)),
        };
        for bag in Element::parse(&bags)?.children()? {
            add(&mut contents, bag)?;
        }
    }
    // `openssl pkcs12 -export -nokeys` marks no certificate as trusted.
    if contents.keys.is_empty()
        && !contents
            .certificates
            .iter()
            .any(|(_, is_trusted)| *is_trusted)
    {
        for (_, is_trusted) in &mut contents.certificates {
            *is_trusted = true;
        }
    }
    Ok(contents)
}

/// Splits the common structure of an OID and an explicitly tagged value.
fn typed(element: Element<'_>) -> Result<(String, Element<'_>), Malformed> {
    let [kind, tagged] = element.fields()?;
    let [value] = tagged.fields()?;
    Ok((kind.oid()?, value))
}

fn add(contents: &mut Contents, bag: Element<'_>) -> Result<(), Malformed> {
    let (kind, value) = typed(bag)?;
    match kind.as_str() {
        KEY_BAG => {
            let key = PrivateKeyDer::Pkcs8(value.raw.to_vec().into());
            contents.keys.push(StoredKey::Plain(key));
        }
        SHROUDED_KEY_BAG => contents.keys.push(StoredKey::Encrypted(value.raw.to_vec())),
        CERTIFICATE_BAG => {
            let mut is_trusted = false;
            let attributes = bag.children()?.get(2).map(|it| it.children()).transpose()?;
            for attribute in attributes.unwrap_or_default() {
                let [kind] = attribute.fields()?;
                is_trusted |= [LOCAL_KEY_ID, JAVA_TRUSTED].contains(&kind.oid()?.as_str());
            }
            let (_, der) = typed(value)?;
            contents.certificates.push((der.octets()?, is_trusted));
        }
        CRL_BAG => contents.crls.push(typed(value)?.1.octets()?),
        _ => {}
    }
    Ok(())
}

fn verify_mac(mac: Element<'_>, content: &[u8], password: &str) -> Result<(), Problem> {
    let [info, salt] = mac.fields()?;
    let [algorithm, stored] = info.fields()?;
    let [algorithm] = algorithm.fields()?;
    type Derive = fn(&[u8], &[u8], Pkcs12KeyType, i32, usize) -> pkcs5::der::Result<Vec<u8>>;
    let (algorithm, derive): (_, Derive) = match algorithm.oid()?.as_str() {
        "1.3.14.3.2.26" => (hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, derive_key::<Sha1>),
        "2.16.840.1.101.3.4.2.1" => (hmac::HMAC_SHA256, derive_key::<Sha256>),
        "2.16.840.1.101.3.4.2.2" => (hmac::HMAC_SHA384, derive_key::<Sha384>),
        "2.16.840.1.101.3.4.2.3" => (hmac::HMAC_SHA512, derive_key::<Sha512>),
        "2.16.840.1.101.3.4.2.4" => (hmac::HMAC_SHA224, derive_key::<Sha224>),
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    let iterations = mac
        .children()?
        .get(2)
        .map_or(Ok(1), |it| pbe::iterations(*it))?;
    let (password, length) = (
        pbe::terminated(password),
        algorithm.digest_algorithm().output_len(),
    );
    let key = derive(
        &password,
        salt.content,
        Pkcs12KeyType::Mac,
        iterations,
        length,
    );
    let key = key.map_err(|_| Malformed)?;
    let key = hmac::Key::new(algorithm, &key);
    hmac::verify(&key, content, stored.content).map_err(|_| Problem::Password)
}
