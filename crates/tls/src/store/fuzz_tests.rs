//! Fuzz tests: no store, key, CRL or certificate causes a panic, and no edit makes a certificate
//! valid.

use drave_corpus::fuzz;
use rustls::pki_types::UnixTime;

use super::*;
use crate::revocation::Crls;
use crate::tests::fixture;
use crate::{Purpose, Trust};

const CASES: u64 = 3_000;

fn files(names: &[&str]) -> Vec<Vec<u8>> {
    names
        .iter()
        .map(|it| fs::read(fixture(it)).unwrap())
        .collect()
}

/// Also decodes without a password, so that mutations are not stopped by the integrity check.
fn fuzz_stores(format: &str, names: &[&str]) {
    let password = Some(Secret::new("keypass"));
    let keystore = Keystore {
        password,
        ..Keystore::file("")
    };
    fuzz(format, &files(names), CASES, |bytes| {
        drop(decode(bytes, keystore.password.as_ref()));
        drop(decode(bytes, None).and_then(|it| keystore.identity(&it)));
    });
}

#[test]
fn mutated_jks_stores_cause_no_panic() {
    fuzz_stores("JKS", &["keytool.jks", "trust.jks"]);
}

#[test]
fn mutated_pkcs12_stores_cause_no_panic() {
    fuzz_stores("PKCS#12", &["quick-aes.p12", "quick-legacy.p12"]);
}

#[test]
fn mutated_pem_files_cause_no_panic() {
    fuzz_stores("PEM", &["plain.pem", "traditional.pem"]);
}

#[test]
fn mutated_encrypted_keys_cause_no_panic() {
    let keys = files(&["quick-aes.p12", "quick-des.p12", "quick-legacy.p12"]);
    let keys = keys
        .iter()
        .map(|it| match decode(it, None).unwrap().keys.pop() {
            Some(StoredKey::Encrypted(key)) => key,
            _ => panic!("no encrypted key"),
        });
    let keys: Vec<_> = keys.collect();
    assert!(
        keys.iter()
            .all(|it| pbe::decrypt_key(it, "keypass").is_ok())
    );
    fuzz("encrypted keys", &keys, CASES, |key| {
        drop(pbe::decrypt_key(key, "keypass"))
    });
}

#[test]
fn mutated_crls_cause_no_panic() {
    let (entries, _) = Truststore::file(fixture("ca.pem")).read().unwrap();
    let (root, crl) = crate::tests::revocation::example();
    fuzz("CRLs", &[crl], CASES, |der| {
        let mut crls = Crls::default();
        drop(crls.add(&[der.to_vec()], &entries));
        drop(crls.check(&root, Some(&root), i64::MAX));
    });
}

#[test]
fn no_mutation_makes_a_certificate_valid() {
    let trust = Trust::load(&Truststore::file(fixture("ca.pem")), None).unwrap();
    let own = Keystore::file(fixture("plain.pem")).load().unwrap();
    let good = [
        own.chain()[0].to_vec(),
        crate::tests::revocation::example().0.der.to_vec(),
    ];
    fuzz("chains", &good, CASES, |der| {
        let chain = [der.into()];
        let verified = trust.verify(
            &chain[0],
            &chain,
            Purpose::Server,
            Some("localhost"),
            UnixTime::now(),
        );
        let signed_part = |der| Element::parse(der).unwrap().children().unwrap()[0].raw;
        assert!(verified.is_err() || signed_part(der) == signed_part(&good[0]));
    });
}
