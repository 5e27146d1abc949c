//! Real clients authenticate with every mechanism that they support, write records and read them
//! back. With a wrong password, CA or host name, their errors name the cause.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use serde_json::json;

use crate::cluster::skipped;
use crate::fixture::{ALLOW, PASSWORD, READ, Site, WRITE, run};
use crate::{lock_machine, print_line};

/// Clients, their toolchains, and their errors for a wrong password, CA and host name.
const CLIENTS: [(&str, &str, [&str; 3]); 7] = [
    (
        "java",
        "java",
        [
            "SaslAuthenticationException",
            "SslAuthenticationException",
            "SslAuthenticationException",
        ],
    ),
    (
        "librdkafka",
        "python",
        [
            "_AUTHENTICATION",
            "certificate verify failed",
            "certificate verify failed",
        ],
    ),
    (
        "kcat",
        "kcat",
        [
            "uthentication fail",
            "certificate verify failed",
            "certificate verify failed",
        ],
    ),
    (
        "aiokafka",
        "python",
        [
            "SaslAuthenticationFailed",
            "CERTIFICATE_VERIFY_FAILED",
            "CERTIFICATE_VERIFY_FAILED",
        ],
    ),
    (
        "franz-go",
        "go",
        [
            "SASL_AUTHENTICATION_FAILED",
            "x509: certificate",
            "x509: certificate",
        ],
    ),
    (
        "sarama",
        "go",
        ["uthentication", "x509: certificate", "x509: certificate"],
    ),
    (
        "kafkajs",
        "node",
        ["SASLAuthenticationError", "certificate", "altnames"],
    ),
];
const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];
const LACKING: i32 = 77;

fn compat(script: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/compat")
        .join(script)
}

/// Whether a client's toolchain is installed or can be installed.
fn install(toolchain: &str) -> bool {
    let output = Command::new(compat("install"))
        .arg(toolchain)
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let is_ready = printed.starts_with("ready");
    if !is_ready {
        skipped(toolchain, printed.trim());
    }
    is_ready
}

/// Acts as an identity provider: issues a token for alice, and publishes its key in a file.
fn token(keys: &Path) -> String {
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
    let key = EncodingKey::from_ec_der(key.unwrap().as_ref());
    let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
    public.common.key_id = Some("1".to_owned());
    fs::write(keys, json!({ "keys": [public] }).to_string()).unwrap();
    let mut header = Header::new(Algorithm::ES256);
    header.kid = Some("1".to_owned());
    let now = get_current_timestamp();
    let claims = json!({
        "iss": "https://id.example", "aud": "kafka", "sub": "alice", "iat": now, "exp": now + 3_600,
    });
    encode(&header, &claims, &key).unwrap()
}

/// Runs a client. Returns its exit code and output.
fn authenticate(
    client: &str,
    bootstrap: &str,
    topic: &str,
    settings: &[(&str, &str)],
) -> (i32, String) {
    let output = Command::new("timeout")
        .args([
            "90",
            &compat("run").display().to_string(),
            "login",
            client,
            bootstrap,
            topic,
        ])
        .envs(settings.iter().copied())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).trim().to_owned();
    (output.status.code().unwrap_or(-1), printed)
}

#[test]
fn real_clients_authenticate_or_report_the_cause_of_the_failure() {
    let _alone = lock_machine();
    let folder = tempfile::tempdir().unwrap();
    let keys = folder.path().join("jwks.json");
    let token = token(&keys);
    let url = format!(
        "--sasl-oauthbearer-jwks-endpoint-url=file://{}",
        keys.display()
    );
    let site = Site::start(
        1,
        &[
            &url,
            "--sasl-oauthbearer-expected-issuer=https://id.example",
            "--sasl-oauthbearer-expected-audience=kafka",
        ],
    );
    let other = folder.path().display().to_string();
    run(&["cert", "ca", "--out", &other]);
    let mut admin = site.admin();
    admin.add_users_by(1, &["alice".to_owned()]);
    admin.add_users_by(2, &["alice".to_owned()]);
    for operation in [READ, WRITE] {
        admin.add_acl("alice", "*", operation, ALLOW);
    }
    admin.allow_groups("alice");

    let (own, foreign) = (site.file("ca.pem"), format!("{other}/ca.pem"));
    let elsewhere = site.tls[0].replace("127.0.0.1", "localhost");
    let settings = |mechanism, authority, password| {
        let common = [
            ("LOGIN_PROTOCOL", "SASL_SSL"),
            ("LOGIN_CA", authority),
            ("LOGIN_MECHANISM", mechanism),
            ("LOGIN_USER", "alice"),
            ("LOGIN_PASSWORD", password),
        ];
        // A client uses any token that it is given, so pass one only for OAUTHBEARER.
        let token = (mechanism == "OAUTHBEARER").then_some(("LOGIN_TOKEN", &*token));
        common.into_iter().chain(token).collect::<Vec<_>>()
    };
    let mut faults = Vec::new();
    for (client, toolchain, reasons) in CLIENTS {
        if !install(toolchain) {
            continue;
        }
        let mut passed = Vec::new();
        for mechanism in MECHANISMS {
            let topic = format!("{client}-{}", mechanism.to_lowercase());
            admin.create(&topic, 1);
            match authenticate(
                client,
                &site.tls[0],
                &topic,
                &settings(mechanism, &own, PASSWORD),
            ) {
                (0, _) => passed.push(mechanism),
                (LACKING, _) => {}
                (_, printed) => faults.push(format!("{client}, {mechanism}: {printed}")),
            }
        }
        let wrong = [
            (
                "password",
                &site.tls[0],
                settings("SCRAM-SHA-512", &own, "a guess"),
            ),
            (
                "authority",
                &site.tls[0],
                settings("SCRAM-SHA-512", &foreign, PASSWORD),
            ),
            (
                "host",
                &elsewhere,
                settings("SCRAM-SHA-512", &own, PASSWORD),
            ),
        ];
        let mut reported = Vec::new();
        for ((what, bootstrap, settings), reason) in wrong.into_iter().zip(reasons) {
            let (ended, printed) =
                authenticate(client, bootstrap, &format!("{client}-plain"), &settings);
            if ended != 0 && printed.contains(reason) {
                reported.push(what);
            } else {
                faults.push(format!("{client}, wrong {what}: {ended}, {printed}"));
            }
        }
        print_line(&format!(
            "clients: {client} authenticates with {passed:?}, and names a wrong {reported:?}"
        ));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}
