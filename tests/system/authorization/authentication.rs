//! Cases of Kafka's own authentication tests.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kafka_protocol::messages::{
    ApiVersionsRequest, MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::Request;

use super::acls::{metadata, user};
use super::{PASSWORD, authenticate};
use crate::cluster::Cluster;
use crate::cluster::kafka::{code, eventually, text};
use crate::cluster::wire::{Wire, frame};

/// SASL_AUTHENTICATION_FAILED.
const FAILED: i16 = 58;

/// The client side of SCRAM (RFC 5802). `round_trip` sends a message and returns the response.
fn scram_exchange(
    mechanism: &str,
    (user, password): (&str, &str),
    mut round_trip: impl FnMut(Vec<u8>) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let (hash, mac, key) = match mechanism {
        "SCRAM-SHA-256" => (
            &digest::SHA256,
            hmac::HMAC_SHA256,
            pbkdf2::PBKDF2_HMAC_SHA256,
        ),
        _ => (
            &digest::SHA512,
            hmac::HMAC_SHA512,
            pbkdf2::PBKDF2_HMAC_SHA512,
        ),
    };
    let sign = |key: &[u8], text: &[u8]| hmac::sign(&hmac::Key::new(mac, key), text);
    let name = user.replace('=', "=3D").replace(',', "=2C");
    let first = format!("n={name},r=fyko+d2lbbFgONRv9qkxdawL");
    let response = round_trip(format!("n,,{first}").into_bytes())?;
    let response = String::from_utf8(response).map_err(io::Error::other)?;
    let fields: Vec<&str> = response.split(',').collect();
    let [nonce, salt, iterations] = fields[..] else {
        return Err(io::Error::other(response));
    };
    let salt = BASE64_STANDARD.decode(&salt[2..]).unwrap();
    let iterations = iterations[2..].parse().unwrap();
    let mut salted = vec![0; hash.output_len()];
    pbkdf2::derive(key, iterations, &salt, password.as_bytes(), &mut salted);
    let last = format!("c=biws,{nonce}");
    let signed = format!("{first},{response},{last}");
    let client_key = sign(&salted, b"Client Key");
    let stored = digest::digest(hash, client_key.as_ref());
    let signature = sign(stored.as_ref(), signed.as_bytes());
    let proof = client_key.as_ref().iter().zip(signature.as_ref());
    let proof = BASE64_STANDARD.encode(proof.map(|(one, other)| one ^ other).collect::<Vec<u8>>());
    let response = round_trip(format!("{last},p={proof}").into_bytes())?;
    let server_key = sign(&salted, b"Server Key");
    let expected = sign(server_key.as_ref(), signed.as_bytes());
    let expected = format!("v={}", BASE64_STANDARD.encode(expected));
    assert_eq!(
        String::from_utf8_lossy(&response),
        expected,
        "the broker knows the password too"
    );
    Ok(())
}

/// Authenticates a connection with SCRAM or PLAIN. Returns the session lifetime.
fn sasl_exchange(wire: &mut Wire, mechanism: &str, user: &str) -> io::Result<i64> {
    let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    assert_eq!(wire.call(1, &handshake)?.error_code, code::NONE);
    let mut lifetime = 0;
    let mut round_trip = |message: Vec<u8>| {
        let proof = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = wire.call(2, &proof)?;
        lifetime = response.session_lifetime_ms;
        match response.error_code {
            code::NONE => Ok(response.auth_bytes.to_vec()),
            FAILED => Err(io::ErrorKind::PermissionDenied.into()),
            error => Err(io::Error::other(format!("error {error}"))),
        }
    };
    if mechanism == "PLAIN" {
        round_trip(format!("\0{user}\0{PASSWORD}").into_bytes())?;
    } else {
        scram_exchange(mechanism, (user, PASSWORD), round_trip)?;
    }
    Ok(lifetime)
}

/// Starts a broker with a SASL_PLAINTEXT listener and additional flags.
fn with_logins(more: &[&str]) -> (Cluster, tempfile::NamedTempFile) {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, PASSWORD).unwrap();
    let file = format!("--sasl-admin-password-file={}", password.path().display());
    let flags = ["--listener-security-protocol=SASL_PLAINTEXT", &file];
    let mut cluster = Cluster::prepared(1, &[&flags, more].concat());
    cluster.node_mut(1).start();
    (cluster, password)
}

#[test]
fn a_client_can_reauthenticate_repeatedly_on_one_connection() {
    let (cluster, _password) = with_logins(&["--connections-max-reauth-ms=6000"]);
    let address = cluster.address(1);
    eventually("an admin", || authenticate(&address, "admin").ok());
    let mut clients = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].map(|mechanism| {
        let mut client = Wire::connect(&address).unwrap();
        assert_eq!(
            sasl_exchange(&mut client, mechanism, "admin").unwrap(),
            6_000
        );
        (mechanism, client)
    });
    // Together, the rounds outlast the first session.
    for _ in 0..3 {
        std::thread::sleep(Duration::from_millis(2_100));
        for (mechanism, client) in &mut clients {
            assert_eq!(sasl_exchange(client, mechanism, "admin").unwrap(), 6_000);
            metadata(client, "used");
        }
    }
    std::thread::sleep(Duration::from_millis(6_500));
    let ended = MetadataRequest::default().with_topics(Some(vec![]));
    for (mechanism, mut client) in clients {
        assert!(
            client.call(12, &ended).is_err(),
            "{mechanism}: the session has expired"
        );
    }
}

#[test]
fn scram_accepts_any_user_name_but_only_the_users_own_mechanism() {
    let (cluster, _password) = with_logins(&[]);
    let address = cluster.address(1);
    let mut admin = eventually("an admin", || authenticate(&address, "admin").ok());
    for name in ["alice", "special user= test,scram"] {
        user(&mut admin, &address, name);
        let by = |mechanism| sasl_exchange(&mut Wire::connect(&address).unwrap(), mechanism, name);
        by("SCRAM-SHA-256").unwrap();
        let other = by("SCRAM-SHA-512").unwrap_err();
        assert_eq!(other.kind(), io::ErrorKind::PermissionDenied, "{other}");
    }
}

/// Some clients, such as kafka-python before 2.1, do not support SaslAuthenticate.
#[test]
fn a_client_older_than_kafka_1_0_authenticates_with_raw_sasl_messages() {
    let (cluster, _password) = with_logins(&[]);
    let address = cluster.address(1);
    eventually("an admin", || authenticate(&address, "admin").ok());
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let begin = || {
            let stream = TcpStream::connect(&address).unwrap();
            (stream.set_read_timeout(Some(Duration::from_secs(10)))).unwrap();
            let mut wire = Wire::over(stream.try_clone().unwrap()).unwrap();
            let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
            assert_eq!(wire.call(0, &handshake).unwrap().error_code, 0);
            (wire, stream)
        };
        let sasl_exchange = |stream: &mut TcpStream, password: &str| {
            let mut round_trip = |message: Vec<u8>| {
                let length = (message.len() as u32).to_be_bytes();
                stream.write_all(&[&length, &message[..]].concat())?;
                let mut length = [0; 4];
                stream.read_exact(&mut length)?;
                let mut response = vec![0; u32::from_be_bytes(length) as usize];
                stream.read_exact(&mut response).map(|()| response)
            };
            if mechanism == "PLAIN" {
                let response = round_trip(format!("\0admin\0{password}").into_bytes())?;
                assert!(response.is_empty(), "an empty message means success");
                return Ok(());
            }
            scram_exchange(mechanism, ("admin", password), round_trip)
        };
        let (mut wire, mut stream) = begin();
        sasl_exchange(&mut stream, PASSWORD).unwrap();
        eventually("a topic", || {
            (metadata(&mut wire, "old") == 0).then_some(())
        });
        let (_, mut stream) = begin();
        let refused = sasl_exchange(&mut stream, "a guess");
        assert!(refused.is_err(), "{mechanism}: the connection is closed");
    }
}

#[test]
fn invalid_sasl_messages_close_only_their_own_connection() {
    let (cluster, _password) = with_logins(&[]);
    let address = cluster.address(1);
    eventually("an admin", || authenticate(&address, "admin").ok());
    let noise: Vec<u8> = (0..200_u8).map(|at| at.wrapping_mul(151) ^ 0x5a).collect();
    let framed = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    for begins in [false, true] {
        for bad in [
            framed(&noise),
            [0x7f, 0xff, 0xff, 0xff, 0, 0].to_vec(),
            frame(SaslHandshakeRequest::KEY, i16::MAX, 1, &[]),
        ] {
            let mut wire = Wire::connect(&address).unwrap();
            if begins {
                assert_eq!(wire.call(1, &handshake).unwrap().error_code, 0);
            }
            wire.send_bytes(&bad).unwrap();
            let response = wire.read_frame();
            assert!(!matches!(response, Ok(Some(_))), "{bad:?}: {response:?}");
            authenticate(&address, "admin").unwrap();
        }
    }
    // Any other request during the SASL exchange closes the connection.
    let versions = ApiVersionsRequest::default();
    let mut wire = Wire::connect(&address).unwrap();
    assert_eq!(wire.call(1, &handshake).unwrap().error_code, 0);
    assert!(wire.call(0, &versions).is_err(), "the connection is closed");
    // An invalid ApiVersions request before the handshake does not prevent authentication.
    let mut wire = Wire::connect(&address).unwrap();
    let nameless = wire.call(3, &versions).unwrap();
    assert_eq!(nameless.error_code, code::INVALID_REQUEST);
    sasl_exchange(&mut wire, "PLAIN", "admin").unwrap();
    // Newer clients send an unsupported ApiVersions version, and continue after the response.
    let mut wire = Wire::connect(&address).unwrap();
    wire.send_bytes(&frame(ApiVersionsRequest::KEY, i16::MAX, 1, &[]))
        .unwrap();
    assert!(wire.read_frame().unwrap().is_some());
    let other = SaslHandshakeRequest::default().with_mechanism(text("OAUTHBEARER"));
    assert_eq!(
        wire.call(1, &other).unwrap().error_code,
        33,
        "the broker cannot validate tokens"
    );
    assert_eq!(wire.call(1, &handshake).unwrap().error_code, 0);
    let proof = Bytes::from(format!("\0admin\0{PASSWORD}"));
    let proof = SaslAuthenticateRequest::default().with_auth_bytes(proof);
    assert_eq!(wire.call(2, &proof).unwrap().error_code, 0);
}
