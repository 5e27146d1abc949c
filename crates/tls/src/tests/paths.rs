//! Tests of certificate chain validation.

use rcgen::ExtendedKeyUsagePurpose::{Any, ServerAuth};
use rcgen::{
    CustomExtension, GeneralSubtree, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};

use super::*;

type Change = fn(&mut CertificateParams);

fn critical(params: &mut CertificateParams, oid: &[u64], content: &[u8]) {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2001, 1, 1);
}

#[test]
fn a_leaf_in_the_truststore_is_trusted_but_cannot_act_as_a_ca() {
    let no_extensions = issue("alice", None, |it| it.is_ca = IsCa::NoCa);
    let no_cert_sign = issue("alice", None, |it| {
        as_ca(it);
        it.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    });
    let unknown = ca("unknown", None);
    for alice in [leaf("alice", &unknown), no_extensions, no_cert_sign] {
        let trust = trust(&[&alice]);
        assert_eq!(verify(&trust, &[&alice]), Ok(()));
        let refused = Err(Reason::IssuerNotCa("CN=alice".to_owned()));
        let operator = leaf("operator", &alice);
        for purpose in [Purpose::Client, Purpose::Server] {
            assert_eq!(verify_as(&trust, &[&operator], purpose, None), refused);
            assert_eq!(
                verify_as(&trust, &[&operator, &alice], purpose, None),
                refused
            );
        }
        verify(&trust, &[&leaf("alice", &unknown), &alice]).unwrap_err();
    }
    let old = issue("old", None, expired);
    assert!(matches!(
        verify(&trust(&[&old]), &[&old]),
        Err(Reason::Expired(_))
    ));
}

#[test]
fn a_version_1_leaf_in_the_truststore_cannot_act_as_a_ca() {
    let trust = Trust::load(&Truststore::file(fixture("plain.pem")), None).unwrap();
    let pem = std::fs::read_to_string(fixture("plain.pem")).unwrap();
    let mut signer = issue("localhost", None, |_| {});
    signer.issuer = Issuer::from_ca_cert_pem(
        &pem[pem.find("-----BEGIN CERT").unwrap()..],
        KeyPair::from_pem(&pem).unwrap(),
    )
    .unwrap();
    let refused = verify(&trust, &[&leaf("operator", &signer)]);
    assert_eq!(refused, Err(Reason::IssuerNotCa("CN=localhost".to_owned())));
}

#[test]
fn a_chain_is_found_in_any_order_and_only_with_the_right_keys() {
    let root = ca("root", None);
    let upper = ca("upper", Some(&root));
    let lower = ca("lower", Some(&upper));
    let alice = leaf("alice", &lower);
    let namesake = ca("root", None);
    let both = trust(&[&namesake, &root]);
    assert_eq!(verify(&both, &[&alice, &root, &upper, &lower]), Ok(()));
    assert_eq!(verify(&trust(&[&lower]), &[&alice]), Ok(()));
    let unknown = Err(Reason::UnknownIssuer("CN=upper".to_owned()));
    assert_eq!(verify(&both, &[&alice, &lower]), unknown);
    let other = verify(&trust(&[&namesake]), &[&alice, &lower, &upper, &root]);
    assert_eq!(other, Err(Reason::OtherIssuerKey("CN=root".to_owned())));
}

#[test]
fn a_leaf_is_accepted_exactly_if_kafka_accepts_it() {
    let root = ca("root", None);
    let cases: [(Change, &str); 8] = [
        (as_ca, ""),
        (|it| it.extended_key_usages = vec![Any], ""),
        (
            |it| critical(it, &[2, 5, 29, 32], &[0x30, 5, 0x30, 3, 6, 1, 42]),
            "",
        ),
        (
            |it| critical(it, &[1, 2, 3], &[5, 0]),
            "critical extension 1.2.3",
        ),
        (
            |it| it.extended_key_usages = vec![ServerAuth],
            "lacks clientAuth",
        ),
        (
            |it| it.key_usages = vec![KeyUsagePurpose::KeyAgreement],
            "lacks digitalSignature",
        ),
        (
            |it| it.not_before = date_time_ymd(3000, 1, 1),
            "not valid before 3000-01-01",
        ),
        (expired, "expired on 2001-01-01"),
    ];
    for (change, cause) in cases {
        let verified = verify(&trust(&[&root]), &[&issue("alice", Some(&root), change)]);
        let error = verified.err().map(|it| it.to_string()).unwrap_or_default();
        assert!(
            error.contains(cause) && error.is_empty() == cause.is_empty(),
            "{cause}: {error}"
        );
    }
    let sha1 = Keystore::file(fixture("sha1.pem")).load().unwrap();
    let trust = Trust::load(&Truststore::file(fixture("ca.pem")), None).unwrap();
    let refusal = sha1.verify(&trust, Purpose::Client).unwrap_err();
    assert_eq!(refusal.reason, Reason::UnsupportedSignature);
}

#[test]
fn an_intermediate_must_be_a_valid_ca_for_the_purpose() {
    let root = ca("root", None);
    let cases: [(Change, &str); 6] = [
        (|it| it.is_ca = IsCa::ExplicitNoCa, "not a CA"),
        (
            |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature],
            "not a CA",
        ),
        (
            |it| it.extended_key_usages = vec![ServerAuth],
            "lacks clientAuth",
        ),
        (
            |it| critical(it, &[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0]),
            "2.5.29.36",
        ),
        (
            |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            "pathlen",
        ),
        (expired, "expired"),
    ];
    for (change, cause) in cases {
        let upper = issue("upper", Some(&root), |it| {
            as_ca(it);
            change(it);
        });
        let lower = ca("lower", Some(&upper));
        let verified = verify(&trust(&[&root]), &[&leaf("alice", &lower), &lower, &upper]);
        let error = verified.unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn name_constraints_apply_to_subjects_sans_and_host_common_names() {
    let root = ca("root", None);
    let mut organization = rcgen::DistinguishedName::new();
    organization.push(DnType::OrganizationName, "Example");
    let limited = issue("limited", Some(&root), |it| {
        as_ca(it);
        it.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example.org".to_owned())],
            excluded_subtrees: vec![GeneralSubtree::Rfc822Name("example.com".to_owned())],
        });
    });
    // Permits the subjects below O=Example.
    let subtree = b"\x30\x1a\xa0\x18\x30\x16\xa4\x14\x30\x12\x31\x10\x30\x0e\x06\x03\x55\x04\x0a\x13\x07example";
    let by_subject = issue("by subject", Some(&root), |it| {
        as_ca(it);
        critical(it, &[2, 5, 29, 30], subtree);
    });
    let named = |name: SanType| issue("a", Some(&limited), |it| it.subject_alt_names = vec![name]);
    let dns = |name: &str| named(SanType::DnsName(name.try_into().unwrap()));
    let member = issue("", Some(&by_subject), |it| {
        it.distinguished_name = organization;
        it.distinguished_name.push(DnType::CommonName, "alice");
    });
    for trust in [trust(&[&root]), trust(&[&limited, &by_subject])] {
        for (leaf, host, is_accepted) in [
            (&dns("a.example.org"), None, true),
            (&dns("a.example.com"), None, false),
            (
                &named(SanType::Rfc822Name("a@example.com".try_into().unwrap())),
                None,
                false,
            ),
            (
                &leaf("a.example.org", &limited),
                Some("a.example.org"),
                true,
            ),
            (
                &leaf("a.example.com", &limited),
                Some("a.example.com"),
                false,
            ),
            (&member, None, true),
            (&leaf("operator", &by_subject), None, false),
        ] {
            match verify_as(
                &trust,
                &[leaf, &limited, &by_subject],
                Purpose::Server,
                host,
            ) {
                Ok(()) => assert!(is_accepted, "{host:?}"),
                Err(reason) => assert!(
                    !is_accepted && matches!(reason, Reason::NameConstraints(_)),
                    "{reason}"
                ),
            }
        }
    }
}

#[test]
fn the_search_for_a_path_is_bounded() {
    let mut chain = vec![ca("same", None)];
    for _ in 0..30 {
        chain.insert(0, ca("same", Some(&chain[0])));
    }
    let verified = verify(
        &trust(&[&ca("root", None)]),
        &chain.iter().collect::<Vec<_>>(),
    );
    assert_eq!(verified, Err(Reason::ChainTooLong));
}

#[test]
fn a_certificate_with_any_changed_byte_is_rejected() {
    let root = ca("root", None);
    let (trust, alice) = (trust(&[&root]), leaf("alice\nforged log line", &root));
    for at in 0..alice.certificate.der().len() {
        for bit in [0x01, 0x20, 0x80] {
            let mut der = alice.certificate.der().to_vec();
            der[at] ^= bit;
            let verified = trust.verify(&der.into(), &[], Purpose::Client, None, UnixTime::now());
            assert!(!verified.unwrap_err().to_string().contains('\n'));
        }
    }
}

#[test]
fn no_encoding_of_an_excluded_subject_yields_its_principal() {
    let name = |tag, text: &[u8]| {
        let attribute = element(0x30, &[b"\x06\x03\x55\x04\x0a", &element(tag, &[text])]);
        element(0x30, &[&element(0x31, &[&attribute])])
    };
    for text in ["Ops", "Büro"] {
        let wrap = |inner: Vec<u8>, tag| element(tag, &[&inner]);
        let excluded = [0xa4, 0x30, 0xa1, 0x30]
            .into_iter()
            .fold(name(0x0c, text.as_bytes()), wrap);
        let limited = issue("limited", None, |it| {
            as_ca(it);
            critical(it, &[2, 5, 29, 30], &excluded);
        });
        let trust = trust(&[&limited]);
        let principal = |tag, text: &str| {
            let der = with_subject(&name(tag, text.as_bytes()), &limited).into();
            trust
                .verify(&der, &[], Purpose::Client, None, UnixTime::now())
                .ok()?;
            Some(Certificate::parse(&der).unwrap().subject().to_owned())
        };
        assert_eq!(principal(0x0c, "Team").unwrap(), "O=Team");
        for tag in 0..=u8::MAX {
            assert_ne!(principal(tag, text), Some(format!("O={text}")), "{tag}");
        }
    }
}

#[test]
fn dns_constraints_apply_to_a_common_name_that_can_be_a_host() {
    let limited = issue("limited", None, |it| {
        as_ca(it);
        it.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("a.test".to_owned())],
            excluded_subtrees: vec![],
        });
    });
    for (name, host, expected) in [
        ("admin.b.test", None, false),
        ("John Q. Public", None, true),
        ("kafka", None, true),
        ("kafka", Some("kafka"), false),
        ("limited", None, false),
    ] {
        let verified = verify_as(
            &trust(&[&limited]),
            &[&leaf(name, &limited)],
            Purpose::Server,
            host,
        );
        assert_eq!(verified.is_ok(), expected, "{name}: {verified:?}");
    }
}

#[test]
fn a_trust_anchor_may_be_expired_but_its_path_length_applies() {
    let root = issue("root", None, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        it.extended_key_usages = vec![ServerAuth];
        critical(it, &[1, 2, 3], &[5, 0]);
        expired(it);
    });
    let (trust, middle) = (trust(&[&root]), ca("middle", Some(&root)));
    assert_eq!(verify(&trust, &[&leaf("alice", &root)]), Ok(()));
    assert_eq!(
        verify(&trust, &[&leaf("alice", &middle), &middle]),
        Err(Reason::PathLength)
    );
}

#[test]
fn a_leaf_with_the_name_of_its_ca_is_not_treated_as_a_trust_anchor() {
    let root = ca("same", None);
    let trust = trust(&[&root]);
    assert_eq!(verify(&trust, &[&leaf("same", &root)]), Ok(()));
    verify(&trust, &[&ca("same", None)]).unwrap_err();
    let restricted = issue("same", Some(&root), |it| critical(it, &[1, 2, 3], &[5, 0]));
    verify(&trust, &[&restricted]).unwrap_err();
}

#[test]
fn the_issuer_is_found_among_many_cas_with_one_name() {
    let cas: Vec<_> = (0..100).map(|_| ca("same", None)).collect();
    let trust = trust(&cas.iter().collect::<Vec<_>>());
    let identified = issue("alice", cas.last(), |it| {
        it.use_authority_key_identifier_extension = true
    });
    for alice in [identified, leaf("alice", &cas[40])] {
        assert_eq!(verify(&trust, &[&alice]), Ok(()));
    }
}

#[test]
fn a_wildcard_matches_one_label_and_never_an_ip_address() {
    for (certified, host, expected) in [
        ("a.org", "A.org.", true),
        ("kafka_1", "kafka_1", true),
        ("*.a.org", "x.a.org", true),
        ("*.a.org", "kafka_1.a.org", true),
        ("*.a_b.org", "x.a_b.org", true),
        ("x.a.org", "kafka_1.a.org", false),
        ("*.a.org", "a.org", false),
        ("*.a.org", "y.x.a.org", false),
        ("x.a.org", ".a.org", false),
        ("a.org", "", false),
        ("*.org", "a.org", false),
        ("*.0.0.1", "127.0.0.1", false),
        ("127.0.0.1", "127.0.0.1", false),
    ] {
        let name = SanType::DnsName(certified.try_into().unwrap());
        let own = issue("server", None, |it| it.subject_alt_names = vec![name]);
        let checked = Certificate::parse(own.certificate.der())
            .unwrap()
            .check_host(host);
        assert_eq!(checked.is_ok(), expected, "{certified} {host}");
    }
}

#[test]
fn name_constraints_match_each_name_type_and_reject_ambiguous_names() {
    let name = |text: &str| match text.split_once('=').unwrap() {
        ("email", value) => element(0x81, &[value.as_bytes()]),
        ("dns", value) => element(0x82, &[value.as_bytes()]),
        ("uri", value) => element(0x86, &[value.as_bytes()]),
        ("ip", value) => element(
            0x87,
            &[&value
                .split('.')
                .map(|it| it.parse().unwrap())
                .collect::<Vec<u8>>()],
        ),
        _ => element(0x88, &[&[42]]),
    };
    for (base, subject, if_permitted, if_excluded) in [
        ("dns=a.org", "dns=a.org", true, false),
        ("dns=a.org", "dns=x.y.a.org", true, false),
        ("dns=a.org", "dns=*.a.org", true, false),
        ("dns=a.org", "dns=xa.org", false, true),
        ("dns=.a.org", "dns=a.org", false, true),
        ("dns=.a.org", "dns=x.a.org", true, false),
        ("dns=x.a.org", "dns=*.a.org", false, false),
        ("dns=", "dns=a.org", true, false),
        ("dns=a.org", "email=x@b.org", true, true),
        ("email=a.org", "email=x@a.org", true, false),
        ("email=a.org", "email=x@y.a.org", false, true),
        ("email=x@a.org", "email=y@a.org", false, true),
        ("email=.a.org", "email=x@b.org@y.a.org", false, false),
        ("uri=a.org", "uri=spiffe://A.org:1/x", true, false),
        ("uri=a.org", "uri=spiffe://a.org:x@b.org/", false, false),
        ("uri=a.org", "uri=drave:broker/1", false, false),
        ("ip=10.0.0.0.255.0.0.0", "ip=10.1.2.3", true, false),
        ("ip=10.0.0.0.255.0.0.0", "ip=11.1.2.3", false, true),
        ("other=", "other=", false, false),
    ] {
        let allows = |list| {
            let subtrees = element(list, &[&element(0x30, &[&name(base)])]);
            let root = issue("root", None, |it| {
                as_ca(it);
                critical(it, &[2, 5, 29, 30], &element(0x30, &[&subtrees]));
            });
            let names = element(0x30, &[&name(subject)]);
            let alice = issue("alice", Some(&root), |it| {
                critical(it, &[2, 5, 29, 17], &names)
            });
            verify(&trust(&[&root]), &[&alice]).is_ok()
        };
        assert_eq!(
            [0xa0, 0xa1].map(allows),
            [if_permitted, if_excluded],
            "{base} {subject}"
        );
    }
}

/// AWS-LC treats a self-issued version 1 certificate as a CA.
#[test]
fn a_version_1_leaf_with_the_name_of_its_ca_cannot_act_as_a_ca() {
    let root = ca("same", None);
    let holder = leaf("same", &root);
    let version_1 = signed_again(&holder, &root, |fields| fields[1..7].concat());
    let (trust, now) = (trust(&[&root]), UnixTime::now());
    let presented = [version_1.into()];
    trust
        .verify(&presented[0], &[], Purpose::Client, None, now)
        .unwrap();
    for name in ["operator", "same"] {
        let forged = leaf(name, &holder).certificate;
        trust
            .verify(forged.der(), &presented, Purpose::Client, None, now)
            .unwrap_err();
    }
}
