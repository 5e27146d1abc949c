//! One public key of an identity provider (JWK, RFC 7517), and the algorithms that it may verify.
//!
//! The key determines the algorithms, never the token. Symmetric keys are not supported: a broker
//! that can verify a token must not be able to sign one.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use serde::Deserialize;
use serde_json::Value;

use super::token::{KeyName, Token};

const RSA_ALGORITHMS: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;

/// Why a key of the set is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unusable {
    #[error("it is not a signing key")]
    Purpose,
    #[error("its type, curve or algorithm is not supported")]
    Unsupported,
    #[error("an RSA key must have 2048 to 8192 bits")]
    Size,
    #[error("a field is missing or malformed")]
    Malformed,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    crv: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
}

#[derive(PartialEq, Eq)]
enum Public {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed point.
    Ec(Vec<u8>),
    Ed25519(Vec<u8>),
}

#[derive(PartialEq, Eq)]
pub(super) struct Key {
    pub(super) name: KeyName,
    algorithms: Vec<&'static str>,
    public: Public,
}

impl Key {
    pub(super) fn parse(json: &Value) -> Result<Key, Unusable> {
        let jwk = Jwk::deserialize(json).map_err(|_| Unusable::Malformed)?;
        let signs =
            |operations: &Vec<String>| operations.iter().any(|it| it == "verify" || it == "sign");
        if jwk.usage.is_some_and(|it| it != "sig") || !jwk.key_ops.as_ref().is_none_or(signs) {
            return Err(Unusable::Purpose);
        }
        let (algorithms, public): (&[&'static str], _) = match (&*jwk.kty, jwk.crv.as_deref()) {
            ("RSA", _) => (RSA_ALGORITHMS, rsa(json)?),
            ("EC", Some("P-256")) => (&["ES256"], point(json, 32)?),
            ("EC", Some("P-384")) => (&["ES384"], point(json, 48)?),
            ("EC", Some("P-521")) => (&["ES512"], point(json, 66)?),
            ("OKP", Some("Ed25519")) => (&["EdDSA", "Ed25519"], Public::Ed25519(bytes(json, "x")?)),
            _ => return Err(Unusable::Unsupported),
        };
        let mut algorithms = algorithms.to_vec();
        algorithms.retain(|it| jwk.alg.as_ref().is_none_or(|only| only == it));
        if algorithms.is_empty() {
            return Err(Unusable::Unsupported);
        }
        Ok(Key {
            name: KeyName::deserialize(json).map_err(|_| Unusable::Malformed)?,
            algorithms,
            public,
        })
    }

    pub(super) fn allows(&self, token: &Token<'_>) -> bool {
        self.algorithms.contains(&&*token.algorithm)
    }

    /// Whether this key signed the token, with an algorithm that the key allows.
    pub(super) fn has_signed(&self, token: &Token<'_>) -> bool {
        if !self.allows(token) {
            return false;
        }
        let signed = token.signed.as_bytes();
        let named = token.algorithm.parse().ok();
        let (key, algorithm) = match &self.public {
            // The JWT library lacks this algorithm.
            Public::Ec(point) if token.algorithm == "ES512" => {
                let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
                return key.verify(signed, &token.signature).is_ok();
            }
            Public::Ec(point) => (DecodingKey::from_ec_der(point), named),
            Public::Rsa { n, e } => (DecodingKey::from_rsa_raw_components(n, e), named),
            Public::Ed25519(x) => (DecodingKey::from_ed_der(x), Some(Algorithm::EdDSA)),
        };
        let signature = BASE64_URL_SAFE_NO_PAD.encode(&token.signature);
        algorithm.is_some_and(|it| crypto::verify(&signature, signed, &key, it).unwrap_or(false))
    }
}

fn rsa(json: &Value) -> Result<Public, Unusable> {
    let (n, e) = (number(json, "n")?, number(json, "e")?);
    let bits = n
        .first()
        .map_or(0, |it| n.len() * 8 - it.leading_zeros() as usize);
    if !RSA_BITS.contains(&bits) {
        return Err(Unusable::Size);
    }
    Ok(Public::Rsa { n, e })
}

fn point(json: &Value, coordinate_bytes: usize) -> Result<Public, Unusable> {
    let mut point = vec![4];
    for field in ["x", "y"] {
        let coordinate = number(json, field)?;
        let zeros = coordinate_bytes.checked_sub(coordinate.len());
        point.resize(point.len() + zeros.ok_or(Unusable::Malformed)?, 0);
        point.extend(coordinate);
    }
    Ok(Public::Ec(point))
}

/// Returns a big-endian number. Strips leading zeros, which Java's `BigInteger` sometimes adds.
fn number(json: &Value, field: &str) -> Result<Vec<u8>, Unusable> {
    let bytes = bytes(json, field)?.into_iter();
    Ok(bytes.skip_while(|byte| *byte == 0).collect())
}

/// Accepts both base64 alphabets, with or without padding, as Kafka does.
fn bytes(json: &Value, field: &str) -> Result<Vec<u8>, Unusable> {
    let text = json[field].as_str().ok_or(Unusable::Malformed)?;
    let text = text
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    (BASE64_URL_SAFE_NO_PAD.decode(text)).map_err(|_| Unusable::Malformed)
}
