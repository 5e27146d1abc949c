//! Signature verification with the algorithms of rustls's crypto provider.

use std::sync::LazyLock;

use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};

use crate::der::{BIT_STRING, Element, Malformed, SEQUENCE};

/// The size of the DER encoding of a 2048-bit RSA public key with the smallest exponent.
const RSA_KEY_LENGTH_MIN: usize = 268;

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignatureError {
    /// The signature was made with another key, or over other data.
    Mismatch,
    /// The algorithm or the key is too weak or unknown.
    Unsupported,
}

/// A SubjectPublicKeyInfo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    algorithm: Vec<u8>,
    bits: Vec<u8>,
}

impl PublicKey {
    pub(crate) fn parse(der: &[u8]) -> Result<PublicKey, Malformed> {
        let [algorithm, bits] = Element::parse(der)?.fields()?;
        Ok(PublicKey {
            algorithm: algorithm.expect(SEQUENCE)?.to_vec(),
            bits: whole_bytes(bits)?,
        })
    }

    pub(crate) fn is_supported(&self) -> bool {
        let is_rsa = self.algorithm == alg_id::RSA_ENCRYPTION.as_ref();
        let is_short = is_rsa && self.bits.len() < RSA_KEY_LENGTH_MIN;
        !is_short && ALGORITHMS.all.iter().any(|it| self.fits(*it))
    }

    fn fits(&self, algorithm: &dyn SignatureVerificationAlgorithm) -> bool {
        algorithm.public_key_alg_id().as_ref() == self.algorithm
    }

    /// Verifies with the first of `algorithms` that is for this type of key.
    pub(crate) fn verify(
        &self,
        algorithms: impl IntoIterator<Item = &'static dyn SignatureVerificationAlgorithm>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), SignatureError> {
        if !self.is_supported() {
            return Err(SignatureError::Unsupported);
        }
        let algorithm = algorithms.into_iter().find(|it| self.fits(*it));
        let algorithm = algorithm.ok_or(SignatureError::Mismatch)?;
        let verified = algorithm.verify_signature(&self.bits, message, signature);
        verified.map_err(|_| SignatureError::Mismatch)
    }
}

/// The envelope of a certificate or CRL.
#[derive(Clone, Debug)]
pub(crate) struct Signed {
    message: Vec<u8>,
    algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl Signed {
    pub(crate) fn parse(der: &[u8]) -> Result<Signed, Malformed> {
        let envelope = Element::parse(der)?;
        envelope.expect(SEQUENCE)?;
        let [message, algorithm, signature] = envelope.children()?[..] else {
            return Err(Malformed);
        };
        // The signed part repeats the algorithm, as its first sequence.
        let mut fields = message.children()?.into_iter();
        let inner = fields.find(|it| it.tag == SEQUENCE).ok_or(Malformed)?;
        if inner.raw != algorithm.raw {
            return Err(Malformed);
        }
        Ok(Signed {
            message: message.raw.to_vec(),
            algorithm: algorithm.content.to_vec(),
            signature: whole_bytes(signature)?,
        })
    }

    pub(crate) fn verify(&self, key: &PublicKey) -> Result<(), SignatureError> {
        let all = ALGORITHMS.all.iter().copied();
        let named = all.filter(|it| it.signature_alg_id().as_ref() == self.algorithm);
        let mut named = named.peekable();
        named.peek().ok_or(SignatureError::Unsupported)?;
        key.verify(named, &self.message, &self.signature)
    }
}

fn whole_bytes(bits: Element<'_>) -> Result<Vec<u8>, Malformed> {
    match bits.expect(BIT_STRING)? {
        [0, bytes @ ..] => Ok(bytes.to_vec()),
        _ => Err(Malformed),
    }
}
