//! Handshakes between this crate's server and client, in memory.

use std::sync::Arc;

use rustls::{CipherSuite, ProtocolVersion};
use tokio_rustls::TlsAcceptor;

use super::*;

fn identity(issued: &Issued) -> Identity {
    let keystore = Keystore {
        source: inline(issued.key_pem.clone()),
        chain: Some(inline(issued.certificate.pem())),
        password: None,
        key_password: None,
    };
    keystore.load().unwrap()
}

fn protocols(versions: &str, suites: &str) -> Protocols {
    Protocols::parse(versions, suites).unwrap()
}

/// Returns the server's negotiated parameters, or the errors of the server and the client.
async fn handshake(
    server: Arc<rustls::ServerConfig>,
    client: Connector,
    host: &str,
) -> Result<(ProtocolVersion, CipherSuite), String> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let accepting = explained(TlsAcceptor::from(server).accept(far));
    match tokio::join!(accepting, client.connect(host, near)) {
        (Ok(accepted), Ok(_)) => {
            let connection = accepted.get_ref().1;
            let suite = connection.negotiated_cipher_suite().unwrap().suite();
            Ok((connection.protocol_version().unwrap(), suite))
        }
        (server, client) => {
            let [server, client] =
                [server.err(), client.err()].map(|it| it.map(|it| it.to_string()));
            Err(format!(
                "server: {}, client: {}",
                server.unwrap_or_default(),
                client.unwrap_or_default()
            ))
        }
    }
}

#[tokio::test]
async fn version_1_certificates_work_on_both_ends_with_both_protocols() {
    let own = Keystore::file(fixture("plain.pem")).load().unwrap();
    let trust = Arc::new(Trust::load(&Truststore::file(fixture("ca.pem")), None).unwrap());
    for version in ["TLSv1.2", "TLSv1.3"] {
        let protocols = protocols(version, "");
        let server =
            || server_config(&own, ClientAuth::Required(trust.clone()), &protocols).unwrap();
        let client = |check| Connector::new(trust.clone(), check, Some(&own), &protocols);
        handshake(server(), client(ServerCheck::Host), "localhost")
            .await
            .unwrap();
        handshake(server(), client(ServerCheck::AnyHost), "other")
            .await
            .unwrap();
        let error = handshake(server(), client(ServerCheck::Host), "other")
            .await
            .unwrap_err();
        assert!(
            error.contains("\"CN=localhost\" is not valid for name other"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_rejection_has_a_reason_and_the_peer_gets_the_matching_alert() {
    let alice = issue("localhost", None, |_| {});
    let forged = identity(&leaf("localhost", &alice));
    let (trust, all) = (Arc::new(trust(&[&alice])), Protocols::default());
    let server = server_config(&forged, ClientAuth::None, &all).unwrap();
    let client = Connector::new(trust.clone(), ServerCheck::Host, Some(&forged), &all);
    let error = handshake(server, client.clone(), "localhost")
        .await
        .unwrap_err();
    assert!(
        error.contains("UnknownCA, client: certificate") && error.contains("not a CA"),
        "{error}"
    );
    let server = server_config(&identity(&alice), ClientAuth::Requested(trust), &all).unwrap();
    let error = handshake(server, client, "localhost").await.unwrap_err();
    assert!(
        error.starts_with("server: certificate \"CN=localhost\" was issued by"),
        "{error}"
    );
}

#[tokio::test]
async fn a_trusted_certificate_without_its_private_key_fails_the_handshake() {
    let (alice, thief) = (issue("localhost", None, |_| {}), ca("thief", None));
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(thief.issuer.key().serialize_der().into());
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).unwrap();
    let stolen = rustls::sign::CertifiedKey::new(vec![alice.certificate.der().clone()], key);
    let stolen = Arc::new(rustls::sign::SingleCertAndKey::from(stolen));
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = server_config(&identity(&alice), ClientAuth::None, &protocols(version, ""));
        let mut server = Arc::unwrap_or_clone(server.unwrap());
        server.cert_resolver = stolen.clone();
        let client = Connector::trusting(trust(&[&alice]));
        let error = handshake(Arc::new(server), client, "localhost")
            .await
            .unwrap_err();
        assert!(error.contains("does not match the key"), "{error}");
    }
}

#[tokio::test]
async fn only_enabled_protocols_and_suites_are_negotiated() {
    use CipherSuite::*;
    use ProtocolVersion::{TLSv1_2, TLSv1_3};
    let own = issue("localhost", None, |_| {});
    let ecdsa = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    for (versions, suites, of_client, expected) in [
        ("TLSv1.3", "", "TLSv1.2", None),
        (
            "TLSv1.2,TLSv1.1,TLSv1",
            "",
            "",
            Some((TLSv1_2, TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)),
        ),
        (
            "",
            ecdsa,
            "",
            Some((TLSv1_2, TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)),
        ),
        ("", "TLS_AES_128_GCM_SHA256", "TLSv1.2", None),
        (
            "",
            "SSL_RSA_WITH_RC4_128_MD5, TLS_CHACHA20_POLY1305_SHA256, TLS_AES_256_GCM_SHA384",
            "",
            Some((TLSv1_3, TLS13_CHACHA20_POLY1305_SHA256)),
        ),
    ] {
        let server = server_config(
            &identity(&own),
            ClientAuth::None,
            &protocols(versions, suites),
        );
        let trust = Arc::new(trust(&[&own]));
        let client = Connector::new(trust, ServerCheck::Host, None, &protocols(of_client, ""));
        let negotiated = handshake(server.unwrap(), client, "localhost").await;
        assert_eq!(negotiated.ok(), expected, "{versions} {suites}");
    }
    assert_eq!(protocols("TLSv1.2,TLSv1", "").unsupported(), ["TLSv1"]);
    let openssl = protocols(
        "",
        "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-CHACHA20-POLY1305",
    );
    let iana = format!("{ecdsa},TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256");
    assert_eq!(openssl, protocols("", &iana));
    Protocols::parse("TLSv1.3", ecdsa).unwrap_err();
    let rsa = protocols("", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256");
    server_config(&identity(&own), ClientAuth::None, &rsa).unwrap_err();
}
