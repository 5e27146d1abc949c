//! Verifies handshake signatures, and defines the minimum strength of keys and signatures. The
//! minimum is the same as in rustls's crypto provider.

use std::sync::LazyLock;

use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};

use crate::der::{BIT_STRING, Element, Malformed, SEQUENCE};

/// The size of the DER encoding of a 2048-bit RSA public key with the smallest exponent.
const RSA_KEY_LENGTH_MIN: usize = 268;
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
/// SHA-256, SHA-384 and SHA-512.
const STRONG_DIGESTS: [&str; 3] = [
    "2.16.840.1.101.3.4.2.1",
    "2.16.840.1.101.3.4.2.2",
    "2.16.840.1.101.3.4.2.3",
];

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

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
    pub(crate) fn has_signed(
        &self,
        algorithms: impl IntoIterator<Item = &'static dyn SignatureVerificationAlgorithm>,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let algorithm = algorithms.into_iter().find(|it| self.fits(*it));
        self.is_supported()
            && algorithm
                .is_some_and(|it| it.verify_signature(&self.bits, message, signature).is_ok())
    }
}

/// Whether the signature algorithm of a certificate is strong enough. AWS-LC also accepts SHA-1.
pub(crate) fn is_strong(certificate: &[u8]) -> Result<bool, Malformed> {
    let [_, algorithm] = Element::parse(certificate)?.fields()?;
    let [id] = algorithm.fields()?;
    if id.oid()? != RSA_PSS {
        let mut known = ALGORITHMS.all.iter();
        return Ok(known.any(|it| it.signature_alg_id().as_ref().starts_with(id.raw)));
    }
    // The digest is the optional field [0], whose default is SHA-1.
    let digest = || {
        let [_, parameters] = algorithm.fields()?;
        let [first] = parameters.fields()?;
        let [digest] = Element::parse(first.expect(0xa0)?)?.fields()?;
        digest.oid()
    };
    Ok(digest().is_ok_and(|it| STRONG_DIGESTS.contains(&it.as_str())))
}

fn whole_bytes(bits: Element<'_>) -> Result<Vec<u8>, Malformed> {
    match bits.expect(BIT_STRING)? {
        [0, bytes @ ..] => Ok(bytes.to_vec()),
        _ => Err(Malformed),
    }
}
