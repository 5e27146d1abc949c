//! Why a keystore, truststore or CRL file cannot be used. No message contains a secret.

use std::io;

use drave_primitives::text::TextError;

use crate::der::Malformed;
use crate::rejection::Refusal;

/// A store cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct StoreError {
    pub(crate) origin: String,
    pub(crate) problem: Problem,
}

impl StoreError {
    /// Whether the file could not be read, so that its content is unknown.
    pub fn is_unreadable(&self) -> bool {
        matches!(self.problem, Problem::Unreadable(_))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("{0}")]
    Unreadable(io::Error),
    #[error("the content is truncated or corrupt: export it again")]
    Malformed,
    #[error(
        "the format is not PEM, PKCS#12 or JKS: convert a Java store with `keytool \
         -importkeystore -deststoretype PKCS12`, or save a PEM file as UTF-8"
    )]
    UnknownFormat,
    #[error("{0}")]
    NotText(TextError),
    #[error("the PEM block {0} is truncated or corrupt: export it again")]
    MalformedPem(String),
    #[error("{0} is not supported: convert it with `{1}`")]
    Convert(&'static str, &'static str),
    #[error(
        "the encryption or MAC algorithm {0} is not supported: export it again with PBKDF2, \
         AES-256-CBC and HMAC-SHA256, the defaults of keytool and OpenSSL 3"
    )]
    Algorithm(String),
    /// A password error from a decoder, which does not know the name of the password's setting.
    #[error("the password is missing or wrong")]
    Password,
    #[error("the password is missing or wrong, or the store is corrupt: check {0}")]
    PasswordIn(&'static str),
    #[error("there is no private key: a keystore needs a private key and its certificate")]
    NoKey,
    #[error(
        "the private key is weak or unsupported: use RSA (2048 to 8192 bits), ECDSA (P-256, \
         P-384, P-521) or Ed25519"
    )]
    UnsupportedKey,
    #[error("there is no certificate in PEM, PKCS#12 or JKS format")]
    NoCertificate,
    #[error("no certificate matches the private key: the first one is \"{0}\"")]
    KeyMismatch(String),
    #[error("{0}")]
    Certificate(Refusal),
    #[error("there is no certificate revocation list (CRL) in PEM or DER format")]
    NoCrl,
    #[error("the CRL of \"{issuer}\" {what}, which is not supported: use the CA's complete CRL")]
    UnsupportedCrl { issuer: String, what: String },
    #[error(
        "the CRL of \"{0}\" has a wrong signature, or one with an unsupported algorithm such as \
         MD5: get a new CRL from that CA"
    )]
    CrlSignature(String),
}

impl From<TextError> for Problem {
    fn from(error: TextError) -> Problem {
        match error {
            // Every binary store contains NUL.
            TextError::Nul { .. } => Problem::UnknownFormat,
            TextError::Malformed { .. } => Problem::NotText(error),
        }
    }
}

impl From<Malformed> for Problem {
    fn from(Malformed: Malformed) -> Problem {
        Problem::Malformed
    }
}

impl Problem {
    pub(crate) fn with_password_in(self, setting: &'static str) -> Problem {
        match self {
            Problem::Password => Problem::PasswordIn(setting),
            other => other,
        }
    }
}
