//! Tests of token validation. The tokens are signed with keys that the tests generate.

use std::fs;
use std::path::Path;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _,
};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, crypto, encode};
use serde_json::json;
use tokio::time::Instant;

use super::key::{Key, Unusable};
use super::keys::FETCH_PAUSE;
use super::*;

/// Size of the PKCS#8 header before the key that `from_rsa_der` takes.
const PKCS8_HEADER_BYTES: usize = 26;

/// A provider's private key.
struct Signer {
    id: &'static str,
    algorithm: Algorithm,
    key: EncodingKey,
}

impl Signer {
    fn ec(id: &'static str) -> Signer {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        Signer {
            id,
            algorithm: Algorithm::ES256,
            key: EncodingKey::from_ec_der(key.as_ref()),
        }
    }

    fn rsa(id: &'static str) -> Signer {
        let key = KeyPair::generate(KeySize::Rsa2048).unwrap();
        let der = key.as_der().unwrap();
        Signer {
            id,
            algorithm: Algorithm::RS256,
            key: EncodingKey::from_rsa_der(&der.as_ref()[PKCS8_HEADER_BYTES..]),
        }
    }

    fn public(&self) -> Value {
        let mut jwk = Jwk::from_encoding_key(&self.key, self.algorithm).unwrap();
        jwk.common.key_id = Some(self.id.to_owned());
        serde_json::to_value(jwk).unwrap()
    }

    fn header(&self) -> Header {
        let mut header = Header::new(self.algorithm);
        header.kid = Some(self.id.to_owned());
        header
    }

    fn sign(&self, claims: &Value) -> String {
        encode(&self.header(), claims, &self.key).unwrap()
    }

    /// Signs [`good`] with any header.
    fn sign_with(&self, header: &Value) -> String {
        let signed = unsigned(header);
        let signature = crypto::sign(signed.as_bytes(), &self.key, self.algorithm).unwrap();
        format!("{signed}.{signature}")
    }
}

fn unsigned(header: &Value) -> String {
    let parts = [header, &good()].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    parts.join(".")
}

/// Applies `changes` to the fields of a JSON object; null removes a field.
fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

/// The claims of a token that is valid for 1 minute.
fn good() -> Value {
    json!({
        "iss": "https://id.example",
        "aud": ["other", "kafka"],
        "sub": "alice",
        "exp": get_current_timestamp() + 60,
    })
}

/// [`good`] with one claim changed or removed.
fn with(name: &str, value: Value) -> Value {
    changed(good(), &json!({ name: value }))
}

fn publish(file: &Path, signers: &[&Signer]) {
    let keys: Vec<_> = signers.iter().map(|signer| signer.public()).collect();
    publish_json(file, &keys);
}

fn publish_json(file: &Path, keys: &[Value]) {
    fs::write(file, json!({ "keys": keys }).to_string()).unwrap();
}

async fn provider(file: &Path) -> Provider {
    provider_with(file, |_| {}).await
}

async fn provider_with(file: &Path, change: impl FnOnce(&mut Config)) -> Provider {
    let mut config = Config {
        sasl_oauthbearer_jwks_endpoint_url: Some(format!("file://{}", file.display())),
        sasl_oauthbearer_expected_issuer: Some("https://id.example".to_owned()),
        sasl_oauthbearer_expected_audience: Some("kafka, backup,".to_owned()),
        ..Config::default()
    };
    change(&mut config);
    Provider::load(&config).await.unwrap().unwrap()
}

async fn refused(provider: &Provider, token: &str) -> Refused {
    provider.check_token(token).await.unwrap_err()
}

#[tokio::test]
async fn a_signed_token_authenticates_its_user_until_it_expires() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (ec, rsa) = (Signer::ec("ec"), Signer::rsa("rsa"));
    publish(file.path(), &[&ec, &rsa]);
    let provider = provider(file.path()).await;
    for signer in [&ec, &rsa] {
        let (user, lifetime) = provider.check_token(&signer.sign(&good())).await.unwrap();
        assert_eq!(&*user.user, "alice");
        assert!(user.roles.is_empty());
        assert!((3..=60).contains(&lifetime.as_secs()), "{lifetime:?}");
    }
    // Clock skew is tolerated.
    let ended = with("exp", json!(get_current_timestamp() - 10));
    let (_, lifetime) = provider.check_token(&ec.sign(&ended)).await.unwrap();
    assert_eq!(lifetime, LIFETIME_MIN);
    let endless = with("exp", json!(u64::MAX / 2));
    let (_, lifetime) = provider.check_token(&ec.sign(&endless)).await.unwrap();
    assert_eq!(lifetime, LIFETIME_MAX);
}

#[tokio::test]
async fn the_roles_of_a_user_are_read_from_the_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let signer = Signer::ec("ec");
    publish(file.path(), &[&signer]);
    for (path, name, value, expected) in [
        (
            "groups",
            "groups",
            json!(["a", 7, "", "b c"]),
            &["Role:a", "Role:b c"][..],
        ),
        ("groups", "groups", json!("a b"), &["Role:a", "Role:b"]),
        (
            "realm.roles",
            "realm",
            json!({ "roles": ["a"] }),
            &["Role:a"],
        ),
        (
            "https://id.example/r",
            "https://id.example/r",
            json!(["a"]),
            &["Role:a"],
        ),
        ("groups", "others", json!(["a"]), &[]),
        ("groups", "groups", json!({ "a": true }), &[]),
    ] {
        let provider = provider_with(file.path(), |config| {
            config.sasl_oauthbearer_roles_claim_name = Some(path.to_owned());
        })
        .await;
        let (proof, _) = provider
            .check_token(&signer.sign(&with(name, value)))
            .await
            .unwrap();
        assert_eq!(&*proof.roles, expected, "{name}");
    }
}

#[test]
fn the_registered_claims_are_checked() {
    let expected = Expected::of(&Config {
        sasl_oauthbearer_expected_issuer: Some("id".to_owned()),
        sasl_oauthbearer_expected_audience: Some("kafka, backup,".to_owned()),
        sasl_oauthbearer_clock_skew_seconds: 5,
        // The expected audience overrides this opt-out.
        sasl_oauthbearer_allow_unverified_audience: true,
        ..Config::default()
    });
    let claim = |name: &str| Err(Refused::Claim(name.to_owned()));
    let audience = |text: &str| Err(Refused::Audience(text.to_owned()));
    for (changes, outcome) in [
        (json!({ "exp": 160.5, "nbf": 105, "aud": "backup" }), Ok(60)),
        (json!({ "exp": 95 }), Ok(0)),
        (json!({ "exp": 94 }), Err(Refused::Expired)),
        (json!({ "exp": -1 }), Err(Refused::Expired)),
        (json!({ "exp": "200" }), claim("exp")),
        (json!({ "exp": null }), claim("exp")),
        (json!({ "nbf": 106 }), Err(Refused::NotYetValid)),
        (json!({ "nbf": "0" }), claim("nbf")),
        (
            json!({ "iss": "id/" }),
            Err(Refused::Issuer(r#""id/""#.into())),
        ),
        (
            json!({ "iss": ["id"] }),
            Err(Refused::Issuer(r#"["id"]"#.into())),
        ),
        (json!({ "iss": null }), claim("iss")),
        (json!({ "aud": "billing" }), audience(r#""billing""#)),
        (json!({ "aud": "" }), audience(r#""""#)),
        (json!({ "aud": [] }), audience("[]")),
        (json!({ "aud": null }), claim("aud")),
    ] {
        let claims = changed(
            json!({ "iss": "id", "aud": ["x", "kafka"], "exp": 200 }),
            &changes,
        );
        let checked = expected.check(claims.as_object().unwrap(), 100);
        assert_eq!(checked.map(|it| it.as_secs()), outcome, "{changes}");
    }
}

#[test]
fn a_token_without_issuer_and_audience_needs_both_opt_outs() {
    for (any_issuer, any_audience) in [(false, false), (false, true), (true, false), (true, true)] {
        let expected = Expected::of(&Config {
            sasl_oauthbearer_allow_unverified_issuer: any_issuer,
            sasl_oauthbearer_allow_unverified_audience: any_audience,
            ..Config::default()
        });
        for claims in [
            json!({ "exp": 1 }),
            json!({ "exp": 1, "iss": "", "aud": "" }),
        ] {
            let checked = expected.check(claims.as_object().unwrap(), 0);
            assert_eq!(checked.is_ok(), any_issuer && any_audience);
        }
    }
}

#[tokio::test]
async fn a_token_without_a_user_name_is_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let signer = Signer::ec("ec");
    publish(file.path(), &[&signer]);
    let provider = provider(file.path()).await;
    for name in [Value::Null, json!(" "), json!(7)] {
        let token = signer.sign(&with("sub", name));
        assert_eq!(
            refused(&provider, &token).await,
            Refused::Claim("sub".into())
        );
    }
}

#[tokio::test]
async fn only_the_providers_keys_verify_a_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (signer, foreign) = (Signer::rsa("rsa"), Signer::rsa("rsa"));
    let secret = json!({ "kty": "oct", "kid": "secret", "k": "c2VjcmV0" });
    publish_json(file.path(), &[signer.public(), secret]);
    let provider = provider(file.path()).await;
    for (header, reason) in [
        (json!({ "alg": "RS256", "kid": "rsa" }), Refused::Signature),
        (
            json!({ "alg": "RS256", "jwk": foreign.public() }),
            Refused::Signature,
        ),
        (
            json!({ "alg": "RS256", "kid": "other" }),
            Refused::UnknownKey,
        ),
        (json!({ "alg": "PS256", "kid": "rsa" }), Refused::Algorithm),
        (json!({ "alg": "none" }), Refused::Algorithm),
    ] {
        assert_eq!(
            refused(&provider, &foreign.sign_with(&header)).await,
            reason
        );
    }
    let critical = signer.sign_with(&json!({ "alg": "RS256", "crit": ["b64"], "b64": false }));
    assert_eq!(refused(&provider, &critical).await, Refused::Critical);

    // Anyone can compute an HMAC with a value from the JWKS.
    let public = signer.public().to_string();
    for (id, secret, reason) in [
        ("rsa", &*public, Refused::Algorithm),
        ("secret", "secret", Refused::UnknownKey),
    ] {
        let (algorithm, key) = (
            Algorithm::HS256,
            EncodingKey::from_secret(secret.as_bytes()).unwrap(),
        );
        let token = Signer { id, algorithm, key }.sign(&good());
        assert_eq!(refused(&provider, &token).await, reason);
    }
    let token = signer.sign(&good());
    let (signed, _) = token.rsplit_once('.').unwrap();
    assert_eq!(
        refused(&provider, &format!("{signed}.")).await,
        Refused::Signature
    );
    for malformed in [signed, &format!("{token}.."), "", "..", "a.b.c"] {
        assert_eq!(refused(&provider, malformed).await, Refused::MalformedToken);
    }
}

#[tokio::test]
async fn the_token_header_selects_the_verification_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (first, second, rsa) = (Signer::ec("same"), Signer::ec("same"), Signer::rsa("same"));
    let named = changed(first.public(), &json!({ "x5t": "AA==" }));
    publish_json(file.path(), &[named, second.public(), rsa.public()]);
    let provider = provider(file.path()).await;
    for (signer, header) in [
        (
            &first,
            json!({ "alg": "ES256", "kid": "same", "ver": 1, "gty": ["a"], "typ": {} }),
        ),
        (&second, json!({ "alg": "ES256", "kid": "same" })),
        (&rsa, json!({ "alg": "RS256", "kid": "same" })),
        (&first, json!({ "alg": "ES256", "x5t": "AA" })),
        (&second, json!({ "alg": "ES256" })),
    ] {
        let checked = provider.check_token(&signer.sign_with(&header)).await;
        assert!(checked.is_ok(), "{header}: {checked:?}");
    }
    let other = first.sign_with(&json!({ "alg": "ES256", "x5t": "BB" }));
    assert_eq!(refused(&provider, &other).await, Refused::Signature);
}

#[test]
fn keys_are_read_in_every_encoding_that_providers_use() {
    let signer = Signer::rsa("rsa");
    let (public, token) = (signer.public(), signer.sign(&good()));
    let token = Token::parse(&token).unwrap();
    let n = BASE64_URL_SAFE_NO_PAD
        .decode(public["n"].as_str().unwrap())
        .unwrap();
    for (changes, outcome) in [
        (
            json!({ "n": BASE64_URL_SAFE_NO_PAD.encode([&[0], &n[..]].concat()) }),
            Ok(true),
        ),
        (json!({ "n": BASE64_URL_SAFE.encode(&n) }), Ok(true)),
        (json!({ "n": BASE64_STANDARD.encode(&n) }), Ok(true)),
        (
            json!({ "alg": null, "kid": null, "use": "sig", "key_ops": ["verify"] }),
            Ok(true),
        ),
        (json!({ "use": "enc" }), Err(Unusable::Purpose)),
        (json!({ "key_ops": ["encrypt"] }), Err(Unusable::Purpose)),
        (json!({ "alg": "RSA-OAEP" }), Err(Unusable::Unsupported)),
        (
            json!({ "n": BASE64_STANDARD.encode(&n[..128]) }),
            Err(Unusable::Size),
        ),
        (json!({ "e": null }), Err(Unusable::Malformed)),
    ] {
        let key = Key::parse(&changed(public.clone(), &changes));
        assert_eq!(key.map(|key| key.has_signed(&token)), outcome, "{changes}");
    }
}

#[test]
fn es512_signatures_are_verified() {
    let pair = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(66);
    let minimal = |bytes: &[u8]| BASE64_STANDARD.encode(bytes.strip_prefix(&[0]).unwrap_or(bytes));
    let jwk = json!({ "kty": "EC", "crv": "P-521", "x": minimal(x), "y": minimal(y) });
    let key = Key::parse(&jwk).unwrap();
    let signed = unsigned(&json!({ "alg": "ES512" }));
    for (message, is_valid) in [(&*signed, true), ("other", false)] {
        let signature = pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        let token = format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
        assert_eq!(key.has_signed(&Token::parse(&token).unwrap()), is_valid);
    }
}

#[tokio::test]
async fn a_rotated_key_is_fetched_after_the_minimum_fetch_interval() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (old, new, same_id) = (Signer::ec("old"), Signer::ec("new"), Signer::ec("new"));
    publish(file.path(), &[&old]);
    let provider = provider(file.path()).await;
    let next_fetch = async || provider.keys.next_fetch.lock().await;
    let accepts = async |signer: &Signer| provider.check_token(&signer.sign(&good())).await.is_ok();

    // A failed fetch keeps the cached keys and starts the pause.
    fs::write(file.path(), "{").unwrap();
    let before = Instant::now();
    assert!(!accepts(&new).await && accepts(&old).await);
    let until = *next_fetch().await;
    assert!((before + FETCH_PAUSE..=Instant::now() + FETCH_PAUSE).contains(&until));

    publish(file.path(), &[&new]);
    *next_fetch().await = Instant::now() + Duration::from_secs(3_600);
    assert!(!accepts(&new).await);
    *next_fetch().await = Instant::now();
    assert!(accepts(&new).await && !accepts(&old).await);

    publish(file.path(), &[&same_id]);
    *next_fetch().await = Instant::now();
    assert!(accepts(&same_id).await);

    // The provider withdraws its last key.
    publish(file.path(), &[]);
    assert!(provider.keys.refresh().await);
    assert!(!accepts(&same_id).await);
}

#[tokio::test]
async fn the_authorization_id_must_be_the_tokens_user() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let signer = Signer::ec("ec");
    publish(file.path(), &[&signer]);
    let provider = provider(file.path()).await;
    let token = signer.sign(&good());
    let message = |acts_as: &str| format!("n,{acts_as},\x01auth=Bearer {token}\x01\x01");
    provider.check(message("").as_bytes()).await.unwrap();
    provider.check(message("a=alice").as_bytes()).await.unwrap();
    let bob = provider.check(message("a=bob").as_bytes()).await;
    assert!(matches!(bob, Err(Refused::AuthorizationId)));
    let admin = signer.sign(&with("sub", json!("admin")));
    let admin = format!("n,,\x01auth=Bearer {admin}\x01\x01");
    let admin = provider.check(admin.as_bytes()).await;
    assert!(matches!(admin, Err(Refused::Admin)));
}

#[test]
fn the_token_is_parsed_from_the_key_value_pairs_of_a_message() {
    let token = |message: &'static str| parse(message.as_bytes());
    let java = "n,,\x01auth=Bearer a.b.c\x01traceId=7\x01\x01";
    assert_eq!(token(java), Some((None, "a.b.c")));
    let named = "n,a=a=2Cb,\x01id=x\x01auth=bearer a.b.c\x01\x01";
    assert_eq!(token(named), Some((Some("a,b".to_owned()), "a.b.c")));
    for bad in [
        "",
        "\x01",
        "\x01\x01",
        "n,,\x01\x01",
        "n,,\x01auth=a.b.c\x01\x01",
        "n,,\x01auth=Basic a.b.c\x01\x01",
        "n,,\x01auth=Bearer a.b.c",
        "n,b=c,\x01auth=Bearer a.b.c\x01\x01",
        "p=tls,,\x01auth=Bearer a.b.c\x01\x01",
    ] {
        assert_eq!(token(bad), None, "{bad:?}");
    }
}
