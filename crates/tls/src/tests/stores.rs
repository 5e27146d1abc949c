//! Tests with stores written by keytool and OpenSSL, and with irregular PEM files.

use super::*;

fn keystore(path: &str, password: &str, key_password: &str) -> Result<Identity, String> {
    let secret = |text: &str| (!text.is_empty()).then(|| Secret::new(text));
    let keystore = Keystore {
        password: secret(password),
        key_password: secret(key_password),
        ..Keystore::file(path)
    };
    keystore.load().map_err(|error| error.to_string())
}

fn subjects(path: &str, password: Option<&str>) -> Result<Vec<String>, String> {
    let truststore = Truststore {
        password: password.map(Secret::new),
        ..Truststore::file(path)
    };
    let (entries, _) = truststore.read().map_err(|error| error.to_string())?;
    Ok(entries.iter().map(|it| it.subject().to_owned()).collect())
}

fn with_file<T>(content: &[u8], read: impl FnOnce(&str) -> T) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    read(file.path().to_str().unwrap())
}

#[test]
fn every_keystore_format_yields_the_key_and_its_chain() {
    for (name, password, key_password, length, is_encrypted) in [
        ("plain.pem", "", "", 1, false),
        ("plain.pem", "unused", "", 1, false),
        ("pbes1.pem", "", "keypass", 1, true),
        ("pbes2.pem", "", "keypass", 1, true),
        ("long-salt.pem", "", "keypass", 1, true),
        ("openssl.p12", "changeit", "", 2, true),
        ("legacy.p12", "pässwörd", "", 2, true),
        ("empty-password.p12", "", "", 2, false),
        ("keytool.p12", "changeit", "changeit", 2, true),
        ("keytool.jks", "changeit", "keypass", 2, true),
    ] {
        let identity = keystore(&fixture(name), password, key_password).unwrap();
        assert_eq!(identity.certificate().subject(), "CN=localhost");
        assert_eq!(
            (identity.chain().len(), identity.is_encrypted()),
            (length, is_encrypted),
            "{name}"
        );
    }
}

#[test]
fn a_keystore_error_names_the_setting_or_the_fix_but_never_the_password() {
    for (name, password, key_password, cause) in [
        ("keytool.p12", "", "", "ssl.keystore.password"),
        ("keytool.p12", "hunter2", "", "ssl.keystore.password"),
        ("keytool.p12", "changeit", "hunter2", "ssl.key.password"),
        ("keytool.jks", "hunter2", "keypass", "ssl.keystore.password"),
        ("keytool.jks", "changeit", "", "ssl.key.password"),
        ("pbes1.pem", "", "hunter2", "ssl.key.password"),
        ("traditional.pem", "", "keypass", "openssl pkcs8 -topk8"),
        ("trust.jks", "changeit", "", "no private key"),
        ("trust.jceks", "changeit", "", "keytool -importkeystore"),
    ] {
        let error = keystore(&fixture(name), password, key_password).unwrap_err();
        assert!(
            error.contains(name) && error.contains(cause) && !error.contains("hunter2"),
            "{error}"
        );
    }
    let (one, other) = (ca("one", None), ca("other", None));
    let mixed = one.key_pem + &other.certificate.pem();
    let error = with_file(mixed.as_bytes(), |path| keystore(path, "", "")).unwrap_err();
    assert!(error.contains("no certificate matches"), "{error}");
}

#[test]
fn every_truststore_format_yields_the_certificates_that_java_trusts() {
    let password = Some("changeit");
    for (name, password, subject) in [
        ("ca.der", None, "CN=ca"),
        ("trust.jks", None, "CN=ca"),
        ("trust.jks", password, "CN=ca"),
        ("trust.p12", password, "CN=ca"),
        ("openssl-trust.p12", password, "CN=ca"),
        // The CA in the chain of a key entry is not trusted.
        ("keytool.jks", password, "CN=localhost"),
        ("keytool.p12", password, "CN=localhost"),
    ] {
        assert_eq!(
            subjects(&fixture(name), password).unwrap(),
            [subject],
            "{name}"
        );
    }
    for (name, password) in [("trust.jks", Some("wrong")), ("trust.p12", None)] {
        let error = subjects(&fixture(name), password).unwrap_err();
        assert!(error.contains("ssl.truststore.password"), "{error}");
    }
}

#[test]
fn irregular_pem_is_accepted_but_commented_out_blocks_are_ignored() {
    let (first, second) = (
        ca("1", None).certificate.pem(),
        ca("2", None).certificate.pem(),
    );
    let both = format!("{first}{second}");
    let prefixed = |text: &str, prefix| {
        text.lines()
            .map(|it| format!("{prefix}{it}\n"))
            .collect::<String>()
    };
    let utf16 = format!("\u{feff}{both}");
    for content in [
        format!("\u{feff}{first}\u{feff}{second}").into_bytes(),
        both.replace('\n', "\r\n").into_bytes(),
        both.replace('\n', " ").into_bytes(),
        prefixed(&both, "\t  ").into_bytes(),
        format!("Bag Attributes\n{}{second}", first.trim()).into_bytes(),
        (prefixed(&ca("3", None).certificate.pem(), "# ") + &both).into_bytes(),
        utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        let found = with_file(&content, |path| subjects(path, None));
        assert_eq!(found.unwrap(), ["CN=1", "CN=2"]);
    }
}

#[test]
fn pem_in_another_encoding_is_refused_with_the_remedy() {
    let pem = ca("1", None).certificate.pem();
    let latin1 = [b"Bag Attributes\n  friendlyName: B\xfcro\n", pem.as_bytes()].concat();
    let unmarked_utf16 = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (content, expected) in [
        (latin1, "line 2 is not valid UTF-8"),
        (unmarked_utf16, "save a PEM file as UTF-8"),
    ] {
        let error = with_file(&content, |path| subjects(path, None)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_unordered_keystore_chain_is_sorted_from_leaf_to_root() {
    let root = ca("root", None);
    let middle = ca("middle", Some(&root));
    let alice = leaf("alice", &middle);
    let pem = [&root, &alice, &middle]
        .map(|it| it.certificate.pem())
        .concat()
        + &alice.key_pem;
    let identity = with_file(pem.as_bytes(), |path| keystore(path, "", "")).unwrap();
    assert_eq!(
        identity.chain(),
        [&alice, &middle, &root].map(|it| it.certificate.der().clone())
    );
}

#[test]
fn a_truncated_or_corrupt_store_is_rejected() {
    for name in ["trust.jks", "openssl-trust.p12"] {
        let bytes = std::fs::read(fixture(name)).unwrap();
        for at in (0..bytes.len()).step_by(13) {
            let mut changed = bytes.clone();
            changed[at] ^= 0x81;
            for content in [&bytes[..at], &changed] {
                // The MAC of PKCS#12 does not cover its envelope.
                if let Ok(found) = with_file(content, |path| subjects(path, Some("changeit"))) {
                    let is_envelope = at < 30 || at > bytes.len() - 70;
                    assert!(name.ends_with("p12") && is_envelope, "{name} {at}");
                    assert_eq!(found, ["CN=ca"]);
                }
            }
        }
    }
}

#[test]
fn a_jks_key_is_served_with_its_own_chain_and_not_with_another_alias() {
    let root = ca("root", None);
    let middle = ca("middle", Some(&root));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "middle");
    let other = params.signed_by(middle.issuer.key(), &root.issuer).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = params.signed_by(middle.issuer.key(), &root.issuer).unwrap();
    let key = KeyPair::from_pem(&std::fs::read_to_string(fixture("plain.pem")).unwrap()).unwrap();
    let own = CertificateParams::default()
        .signed_by(&key, &middle.issuer)
        .unwrap();
    // The fixture's entry for that key, up to its chain.
    let model = std::fs::read(fixture("keytool.jks")).unwrap();
    let key_entry = &model[12..36 + usize::from(u16::from_be_bytes([model[34], model[35]]))];
    let stored = |it: &rcgen::Certificate| {
        [
            &b"\0\x05X.509"[..],
            &(it.der().len() as u32).to_be_bytes(),
            it.der(),
        ]
        .concat()
    };
    let alias = |it| [&[0, 0, 0, 2][..], &[0; 10], &stored(it)].concat();
    for (chain, expected) in [
        (&[&own, &middle.certificate][..], &middle.certificate),
        (&[&own], &other),
    ] {
        let count = [0, 0, 0, chain.len() as u8];
        let chain: Vec<_> = chain.iter().flat_map(|it| stored(it)).collect();
        let file = [
            &model[..11],
            &[3],
            &alias(&expired),
            &alias(&other),
            key_entry,
            &count,
            &chain,
            &[0; 20],
        ];
        let identity = with_file(&file.concat(), |path| keystore(path, "", "keypass")).unwrap();
        assert_eq!(
            identity.chain(),
            [own.der().clone(), expected.der().clone()]
        );
    }
}

#[test]
fn pkcs12_can_have_indefinite_lengths() {
    let der = std::fs::read(fixture("openssl.p12")).unwrap();
    let ber = [&[0x30, 0x80], &der[4..], &[0, 0]].concat();
    with_file(&ber, |path| keystore(path, "changeit", "")).unwrap();
}
