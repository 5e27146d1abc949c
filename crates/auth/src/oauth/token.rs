//! A signed JWT in compact form (RFC 7515), and the reasons to refuse one.
//!
//! The header comes from an unauthenticated client. It only selects among the provider's keys: keys
//! and URLs in it (`jwk`, `jku`, `x5c`, `x5u`) are never used, and unknown fields are ignored.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::accounts::ADMIN;

/// Why a token is rejected, for the log. Messages quote only data that the provider signed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("malformed OAUTHBEARER message")]
    MalformedMessage,
    #[error("the token is not a signed JWT")]
    MalformedToken,
    #[error("the token requires an unsupported extension (crit)")]
    Critical,
    #[error("the token's signing key is not in the JWKS")]
    UnknownKey,
    #[error("the token's algorithm is not allowed for its signing key")]
    Algorithm,
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token's claim {0} is missing or has the wrong type")]
    Claim(String),
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet: compare the clocks of the broker and the provider")]
    NotYetValid,
    #[error("the token's issuer is {0:.200}, which is not sasl.oauthbearer.expected.issuer")]
    Issuer(String),
    #[error("the token's audience is {0:.200}, which is not in sasl.oauthbearer.expected.audience")]
    Audience(String),
    #[error("the token is for {ADMIN}, who can only authenticate with a password")]
    Admin,
    #[error("the client's authorization id differs from the token's user")]
    AuthorizationId,
}

/// The fields that identify a key, in a token's header and in a JWK.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct KeyName {
    pub(super) kid: Option<String>,
    x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    x5t_s256: Option<String>,
}

impl KeyName {
    /// Whether a token with this header can refer to `key`. A header without a `kid`, as from AD
    /// FS, matches every key whose certificate thumbprint does not contradict the header.
    pub(super) fn selects(&self, key: &KeyName) -> bool {
        if self.kid.is_some() {
            return self.kid == key.kid;
        }
        let pairs = [(&self.x5t, &key.x5t), (&self.x5t_s256, &key.x5t_s256)];
        pairs.into_iter().all(|pair| match pair {
            (Some(a), Some(b)) => a.trim_end_matches('=') == b.trim_end_matches('='),
            _ => true,
        })
    }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    crit: Option<Vec<String>>,
}

/// A token whose signature has not been verified yet.
pub(super) struct Token<'a> {
    pub(super) algorithm: String,
    pub(super) key: KeyName,
    /// The header and the payload, as the signature covers them.
    pub(super) signed: &'a str,
    pub(super) signature: Vec<u8>,
    payload: &'a str,
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Token<'a>, Refused> {
        let (signed, signature) = text.rsplit_once('.').ok_or(Refused::MalformedToken)?;
        let (header, payload) = signed.split_once('.').ok_or(Refused::MalformedToken)?;
        // An encrypted token (JWE) has five parts.
        if payload.contains('.') {
            return Err(Refused::MalformedToken);
        }
        let header = decode(header)?;
        let Header { alg, crit } = json(&header)?;
        if crit.is_some_and(|extensions| !extensions.is_empty()) {
            return Err(Refused::Critical);
        }
        Ok(Token {
            algorithm: alg,
            key: json(&header)?,
            signed,
            signature: decode(signature)?,
            payload,
        })
    }

    /// Parses the payload. Call this only after the signature was verified.
    pub(super) fn claims(&self) -> Result<Map<String, Value>, Refused> {
        json(&decode(self.payload)?)
    }
}

fn decode(part: &str) -> Result<Vec<u8>, Refused> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(part.trim_end_matches('='));
    bytes.map_err(|_| Refused::MalformedToken)
}

/// Parses JSON. Discards the parser's error, which can quote the token.
fn json<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Refused> {
    serde_json::from_slice(bytes).map_err(|_| Refused::MalformedToken)
}
