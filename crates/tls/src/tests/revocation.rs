//! Tests of CRL selection and revocation.

use std::time::Instant;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{
    CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint,
    KeyIdMethod, RevokedCertParams, date_time_ymd,
};

use super::*;
use crate::open_connections::CONFIRMATION_DELAY;

/// Returns the parameters of a CRL with this `number`, issued in `year`.
fn params(number: u64, year: i32, revoked: &[&Issued]) -> CertificateRevocationListParams {
    let entry = |it: &&Issued| RevokedCertParams {
        serial_number: Certificate::parse(it.certificate.der())
            .unwrap()
            .x509
            .serial()
            .into(),
        revocation_time: date_time_ymd(year, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: date_time_ymd(year, 1, 1),
        next_update: date_time_ymd(year + 1, 1, 1),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

fn current(number: u64, revoked: &[&Issued]) -> CertificateRevocationListParams {
    CertificateRevocationListParams {
        next_update: date_time_ymd(3000, 1, 1),
        ..params(number, 2020, revoked)
    }
}

/// A CA and a CRL that lists it, in DER.
pub(crate) fn example() -> (Certificate, Vec<u8>) {
    let root = ca("root", None);
    let crl = current(1, &[&root]).signed_by(&root.issuer).unwrap();
    (
        Certificate::parse(root.certificate.der()).unwrap(),
        crl.der().to_vec(),
    )
}

fn sign(by: &Issued, params: CertificateRevocationListParams) -> String {
    params.signed_by(&by.issuer).unwrap().pem().unwrap()
}

fn is_revoked(entries: &[&Issued], crls: &[&str], chain: &[&Issued]) -> bool {
    match verify(&trust_with(entries, Some(crls.concat())).unwrap(), chain) {
        Ok(()) => false,
        Err(Reason::Revoked(_)) => true,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn the_newest_crl_applies_wherever_it_is_in_the_file() {
    let root = ca("root", None);
    let (eve, held) = (leaf("eve", &root), leaf("held", &root));
    let old = sign(&root, params(255, 2020, &[&held]));
    for new in [params(256, 2021, &[&eve]), params(255, 2021, &[&eve])] {
        let new = sign(&root, new);
        for crls in [[&*old, &new], [&new, &old]] {
            assert!(is_revoked(&[&root], &crls, &[&eve]));
            assert!(!is_revoked(&[&root], &crls, &[&held]), "its hold is lifted");
        }
    }
}

#[test]
fn crls_that_do_not_clearly_supersede_each_other_all_apply() {
    let root = ca("root", None);
    let (eve, mallory) = (leaf("eve", &root), leaf("mallory", &root));
    let first = sign(&root, params(5, 2020, &[&eve]));
    let mut other_scope = params(6, 2021, &[&mallory]);
    let uris = vec!["http://ca.example/2.crl".to_owned()];
    other_scope.issuing_distribution_point = Some(CrlIssuingDistributionPoint {
        distribution_point: CrlDistributionPoint { uris },
        scope: None,
    });
    for second in [
        params(5, 2020, &[&mallory]),
        params(6, 2020, &[&mallory]),
        params(1, 2021, &[&mallory]),
        other_scope,
    ] {
        let second = sign(&root, second);
        for client in [&eve, &mallory] {
            assert!(is_revoked(&[&root], &[&first, &second], &[client]));
        }
    }
}

#[test]
fn two_keys_under_one_name_each_have_their_own_crl() {
    let root = ca("root", None);
    let (old, new) = (ca("issuing", Some(&root)), ca("issuing", Some(&root)));
    let numbered = |by, serial: u64| {
        issue("client", Some(by), |it| {
            it.serial_number = Some(serial.into())
        })
    };
    let (old_1, old_2) = (numbered(&old, 1), numbered(&old, 2));
    let (new_1, new_2) = (numbered(&new, 1), numbered(&new, 2));
    let of_old = sign(&old, current(1, &[&old_1]));
    let of_new = sign(&new, current(9, &[&new_2]));
    for entries in [&[&root][..], &[&old, &new]] {
        let revoked = [&old_1, &old_2, &new_1, &new_2]
            .map(|it| is_revoked(entries, &[&of_old, &of_new], &[it, &old, &new]));
        assert_eq!(revoked, [true, false, false, true]);
    }
    assert!(
        !is_revoked(&[&new], &[&of_old, &of_new], &[&new_1]),
        "the old key is retired"
    );
}

#[test]
fn a_serial_number_counts_as_reused_only_while_the_issuing_key_has_a_current_crl() {
    let (old, new) = (ca("root", None), ca("root", None));
    let client = issue("client", Some(&old), |it| {
        it.serial_number = Some(2u64.into())
    });
    let mut listing = current(5, &[&client]);
    listing.this_update = date_time_ymd(2021, 1, 1);
    let of_new = sign(&new, listing);
    for (of_old, expected) in [
        (sign(&old, current(4, &[])), false),
        (sign(&old, current(4, &[&client])), true),
        (sign(&old, params(4, 2020, &[])), true),
        (sign(&old, params(6, 2999, &[])), true),
        (String::new(), true),
    ] {
        let revoked = is_revoked(&[&old, &new], &[&of_new, &of_old], &[&client]);
        assert_eq!(revoked, expected, "{of_old}");
    }
}

#[test]
fn truststore_entries_and_intermediates_can_be_revoked() {
    let root = ca("root", None);
    let middle = ca("middle", Some(&root));
    let (alice, pinned) = (leaf("alice", &middle), leaf("pinned", &root));
    let crl = sign(&root, params(1, 2020, &[&middle, &pinned]));
    for entries in [
        &[&root][..],
        &[&middle, &root],
        &[&middle],
        &[&alice, &middle],
    ] {
        assert!(is_revoked(entries, &[&crl], &[&alice, &middle]));
    }
    for entries in [&[&pinned][..], &[&pinned, &root]] {
        assert!(is_revoked(entries, &[&crl], &[&pinned]));
    }
    assert!(!is_revoked(&[&root], &[&crl], &[&leaf("bob", &root)]));
}

#[test]
fn a_corrupt_crl_is_never_ignored() {
    let root = ca("root", None);
    let middle = ca("middle", Some(&root));
    let crl = params(1, 2020, &[]).signed_by(&middle.issuer).unwrap();
    let mut der = crl.der().to_vec();
    *der.last_mut().unwrap() ^= 1;
    let der = BASE64_STANDARD.encode(der);
    let corrupt = format!("-----BEGIN X509 CRL-----\n{der}\n-----END X509 CRL-----\n");
    let error = trust_with(&[&middle], Some(corrupt.clone())).unwrap_err();
    assert!(error.to_string().contains("wrong signature"), "{error}");
    let trust = trust_with(&[&root], Some(corrupt.clone())).unwrap();
    let verified = verify(&trust, &[&leaf("alice", &middle), &middle]);
    assert_eq!(verified, Err(Reason::InvalidCrl("CN=middle".to_owned())));
    let truncated = crl.pem().unwrap() + &corrupt[..60];
    for file in [String::new(), root.certificate.pem(), truncated] {
        trust_with(&[&root], Some(file)).unwrap_err();
    }
}

#[test]
fn a_future_dated_crl_does_not_undo_a_revocation() {
    let root = ca("root", None);
    let eve = leaf("eve", &root);
    let future = sign(&root, params(2, 2999, &[]));
    for listing in [current(1, &[&eve]), params(1, 2020, &[&eve])] {
        assert!(is_revoked(
            &[&root],
            &[&sign(&root, listing), &future],
            &[&eve]
        ));
    }
}

#[test]
fn the_new_key_of_a_ca_revokes_the_certificates_of_its_old_key() {
    let (old, new) = (ca("root", None), ca("root", None));
    let (eve, alice) = (leaf("eve", &old), leaf("alice", &old));
    let crl = sign(&new, current(2, &[&eve]));
    for of_old in [String::new(), sign(&old, current(1, &[]))] {
        let revoked = [&eve, &alice].map(|it| is_revoked(&[&old, &new], &[&crl, &of_old], &[it]));
        assert_eq!(revoked, [true, false]);
    }
}

#[test]
fn a_crl_in_the_truststore_still_applies_after_a_pem_export() {
    let root = ca("root", None);
    let eve = leaf("eve", &root);
    let mut pem = root.certificate.pem() + &sign(&root, current(1, &[&eve]));
    for _ in 0..2 {
        let truststore = Truststore {
            source: inline(pem),
            password: None,
        };
        let trust = Trust::load(&truststore, None).unwrap();
        assert!(matches!(verify(&trust, &[&eve]), Err(Reason::Revoked(_))));
        pem = truststore.to_pem().unwrap();
    }
}

#[test]
fn a_crl_with_10_000_entries_is_enforced() {
    let root = ca("root", None);
    let (eve, alice) = (leaf("eve", &root), leaf("alice", &root));
    let mut large = current(1, &[&leaf("other", &root), &eve]);
    large
        .revoked_certs
        .resize(10_000, large.revoked_certs[0].clone());
    let crl = sign(&root, large);
    assert_eq!(
        [&eve, &alice].map(|it| is_revoked(&[&root], &[&crl], &[it])),
        [true, false]
    );
}

fn open(connections: &OpenConnections, chain: &[&Issued]) -> Revocation {
    let chain = Vec::from_iter(chain.iter().map(|it| it.certificate.der().clone()));
    connections.add_chain(&chain)
}

fn reload(connections: &OpenConnections, entries: &[&Issued], crls: &[&str]) {
    let reloaded = trust_with(entries, Some(crls.concat())).unwrap();
    connections.close_refused(&trust(entries), &reloaded.into(), Instant::now());
}

fn is_closed(revocation: &mut Revocation) -> bool {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    std::pin::Pin::new(revocation).poll(&mut context).is_ready()
}

fn expired(name: &str, by: &Issued) -> Issued {
    issue(name, Some(by), |it| {
        it.not_after = date_time_ymd(2020, 1, 1)
    })
}

#[test]
fn a_revoked_certificate_or_ca_closes_its_connections_even_after_an_expiry_or_a_ca_rotation() {
    let (root, next) = (ca("root", None), ca("next", None));
    let issuing = ca("issuing", Some(&root));
    for eve in [leaf("eve", &issuing), expired("eve", &issuing)] {
        let crls = [(&issuing, &eve), (&root, &issuing)];
        for crl in crls.map(|(by, revoked)| sign(by, current(1, &[revoked]))) {
            for (entries, chain) in [
                (&[&root][..], &[&eve, &issuing][..]),
                (&[&root, &issuing], &[&eve]),
                (&[&next], &[&eve, &issuing]),
            ] {
                let connections = OpenConnections::default();
                let mut revoked = open(&connections, chain);
                let mut other = open(&connections, &[&leaf("alice", &root)]);
                assert!(!is_closed(&mut revoked));
                reload(&connections, entries, &[&crl]);
                assert!(is_closed(&mut revoked) && is_closed(&mut revoked));
                assert!(!is_closed(&mut other));
                // This handshake began before the reload.
                assert!(is_closed(&mut open(&connections, chain)));
            }
        }
    }
}

#[test]
fn an_expiry_a_briefly_missing_ca_and_a_lifted_hold_close_no_connection() {
    let (root, next) = (ca("root", None), ca("next", None));
    let (held, unused) = (leaf("held", &root), ca("unused", Some(&root)));
    let connections = OpenConnections::default();
    let mut kept = [
        open(&connections, &[&leaf("alice", &next)]),
        open(&connections, &[&expired("bob", &root)]),
        open(&connections, &[&leaf("carol", &root), &unused]),
        open(&connections, &[&held]),
    ];
    // Closed connections are forgotten, and open ones are not.
    (0..100).for_each(|_| drop(open(&connections, &[&held])));
    let hold = sign(&root, params(1, 2020, &[&held]));
    let lifted = sign(&root, params(2, 2021, &[&unused]));
    for entries in [&[&root, &next][..], &[&root], &[&root, &unused]] {
        reload(&connections, entries, &[&hold, &lifted]);
        assert!(!kept.iter_mut().any(is_closed));
    }
    reload(&connections, &[&root], &[&hold]);
    assert_eq!(kept.each_mut().map(is_closed), [false, false, false, true]);
}

#[test]
fn a_removed_entry_closes_its_connections_only_after_two_reads_agree() {
    let old = ca("old", None);
    let new = ca("new", None);
    let issuing = ca("issuing", Some(&new));
    let pinned = leaf("pinned", &old);
    let unpinned = leaf("unpinned", &ca("other", None));
    let connections = OpenConnections::default();
    let mut removed = [
        open(&connections, &[&leaf("eve", &old)]),
        open(&connections, &[&expired("mallory", &old), &old]),
        open(&connections, &[&unpinned]),
    ];
    let mut kept = [
        open(&connections, &[&leaf("alice", &issuing), &issuing]),
        open(&connections, &[&expired("bob", &new)]),
        open(&connections, &[&pinned]),
    ];
    let initial = trust(&[&old, &new, &pinned, &unpinned]);
    let half_written = trust(&[&pinned]).into();
    let complete = trust(&[&pinned, &new]).into();
    let start = Instant::now();
    connections.close_refused(&initial, &half_written, start);
    connections.close_refused(&half_written, &half_written, start + CONFIRMATION_DELAY / 2);
    connections.close_refused(&half_written, &complete, start + CONFIRMATION_DELAY);
    assert!(connections.awaits_confirmation());
    assert!(!removed.iter_mut().any(is_closed));

    let reordered = trust(&[&new, &pinned]).into();
    connections.close_refused(&complete, &reordered, start + CONFIRMATION_DELAY * 2);
    assert!(!connections.awaits_confirmation());
    assert!(removed.iter_mut().all(is_closed));
    assert!(!kept.iter_mut().any(is_closed));
    // These handshakes began before the removal.
    assert!(is_closed(&mut open(&connections, &[&leaf("eve", &old)])));
    assert!(!is_closed(&mut open(&connections, &[&leaf("carol", &new)])));
}
