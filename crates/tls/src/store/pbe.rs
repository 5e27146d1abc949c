//! Password-based decryption: PBES2 (RFC 8018), and the older schemes of PKCS#12 (RFC 7292,
//! appendices B and C) that Java 8, OpenSSL 1 and Kafka's encrypted PEM keys use.
//!
//! RustCrypto's `pkcs5` and `pkcs12` implement the schemes. This module selects one and bounds its
//! cost.

use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::pbkdf2;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use des::TdesEde3;
use pkcs5::der::{Decode, ErrorKind};
use pkcs5::pbes2;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rc2::Rc2;
use sha1::Sha1;

use super::{Problem, jks};
use crate::der::{Element, Malformed, SEQUENCE};

/// Maximum key derivation iterations, as in Java.
const ITERATIONS_MAX: u32 = 5_000_000;
const PBKDF2: &str = "1.2.840.113549.1.5.12";
/// The block length of DES and RC2.
const IV_LENGTH_MIN: usize = 8;

/// Decrypts an EncryptedPrivateKeyInfo to PKCS#8.
pub(super) fn decrypt_key(info: &[u8], password: &str) -> Result<Vec<u8>, Problem> {
    let [algorithm, encrypted] = Element::parse(info)?.fields()?;
    decrypt(algorithm, &encrypted.octets()?, password)
}

/// Decrypts an ASN.1 sequence.
pub(super) fn decrypt(
    algorithm: Element<'_>,
    encrypted: &[u8],
    password: &str,
) -> Result<Vec<u8>, Problem> {
    let [scheme] = algorithm.fields()?;
    let parameters = || algorithm.fields().map(|[_, it]| it);
    let plain = match scheme.oid()?.as_str() {
        "1.3.6.1.4.1.42.2.17.1.1" => return jks::decrypt(encrypted, password),
        "1.2.840.113549.1.5.13" => modern(parameters()?, encrypted, password)?,
        "1.2.840.113549.1.12.1.3" => legacy::<TdesEde3>(24, parameters()?, encrypted, password)?,
        "1.2.840.113549.1.12.1.5" => legacy::<Rc2>(16, parameters()?, encrypted, password)?,
        "1.2.840.113549.1.12.1.6" => legacy::<Rc2>(5, parameters()?, encrypted, password)?,
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    // There is no authentication tag. A wrong password yields invalid padding or invalid ASN.1.
    let is_sequence = Element::parse(&plain).is_ok_and(|it| it.tag == SEQUENCE);
    is_sequence.then_some(plain).ok_or(Problem::Password)
}

fn modern(parameters: Element<'_>, encrypted: &[u8], password: &str) -> Result<Vec<u8>, Problem> {
    let [derivation, encryption] = parameters.fields()?;
    let ([function, inputs], [_, iv]) = (derivation.fields()?, encryption.fields()?);
    // scrypt would let the file choose how much memory to allocate.
    if function.oid()? != PBKDF2 {
        return Err(Problem::Algorithm(function.oid()?));
    }
    let [salt, count] = inputs.fields()?;
    iterations(count)?;
    if salt.content.len() > pbes2::Salt::MAX_LEN {
        return with_long_salt(inputs, encryption, encrypted, password);
    }
    // pkcs5 0.8 panics on a short IV for 3DES.
    if iv.content.len() < IV_LENGTH_MIN {
        return Err(Problem::Malformed);
    }
    let scheme =
        pbes2::Parameters::from_der(parameters.raw).map_err(|error| match error.kind() {
            ErrorKind::OidUnknown { oid } => Problem::Algorithm(oid.to_string()),
            _ => Problem::Malformed,
        })?;
    scheme
        .decrypt(password, encrypted)
        .map_err(|_| Problem::Password)
}

/// Decrypts PBES2 data whose salt is too long for the `pkcs5` crate.
fn with_long_salt(
    inputs: Element<'_>,
    encryption: Element<'_>,
    encrypted: &[u8],
    password: &str,
) -> Result<Vec<u8>, Problem> {
    let ([salt, count], [algorithm, iv]) = (inputs.fields()?, encryption.fields()?);
    let hash = inputs.children()?.into_iter().find(|it| it.tag == SEQUENCE);
    let hash = hash.map(|it| it.fields().and_then(|[hash]| hash.oid()));
    let hash = match hash.transpose()?.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(Problem::Algorithm(other.to_owned())),
    };
    let count = std::num::NonZeroU32::new(count.number()?).ok_or(Malformed)?;
    // Derive the longest key. PBKDF2's shorter keys are prefixes of it.
    let mut key = [0; 32];
    pbkdf2::derive(hash, count, salt.content, password.as_bytes(), &mut key);
    let (aes, key) = match algorithm.oid()?.as_str() {
        "2.16.840.1.101.3.4.1.2" => (&cipher::AES_128, &key[..16]),
        "2.16.840.1.101.3.4.1.22" => (&cipher::AES_192, &key[..24]),
        "2.16.840.1.101.3.4.1.42" => (&cipher::AES_256, &key[..]),
        "1.2.840.113549.3.7" => return decrypt_cbc::<TdesEde3>(&key[..24], iv.content, encrypted),
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    let key = UnboundCipherKey::new(aes, key).and_then(PaddedBlockDecryptingKey::cbc_pkcs7);
    let iv = DecryptionContext::Iv128(iv.content.try_into().map_err(|_| Malformed)?);
    let mut buffer = encrypted.to_vec();
    let plain = key.map_err(|_| Malformed)?.decrypt(&mut buffer, iv);
    plain.map(|it| it.to_vec()).map_err(|_| Problem::Password)
}

fn legacy<C: BlockCipherDecrypt + KeyInit>(
    key_length: usize,
    parameters: Element<'_>,
    encrypted: &[u8],
    password: &str,
) -> Result<Vec<u8>, Problem> {
    let [salt, count] = parameters.fields()?;
    let (password, count) = (terminated(password), iterations(count)?);
    let derive = |kind, length| {
        derive_key::<Sha1>(&password, salt.content, kind, count, length).map_err(|_| Malformed)
    };
    let key = derive(Pkcs12KeyType::EncryptionKey, key_length)?;
    let iv = derive(Pkcs12KeyType::Iv, IV_LENGTH_MIN)?;
    decrypt_cbc::<C>(&key, &iv, encrypted)
}

fn decrypt_cbc<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    encrypted: &[u8],
) -> Result<Vec<u8>, Problem> {
    let decryptor = cbc::Decryptor::<C>::new_from_slices(key, iv).map_err(|_| Malformed)?;
    let mut buffer = encrypted.to_vec();
    let plain = decryptor.decrypt_padded::<Pkcs7>(&mut buffer);
    plain.map(<[u8]>::to_vec).map_err(|_| Problem::Password)
}

pub(super) fn iterations(count: Element<'_>) -> Result<i32, Malformed> {
    match count.number()? {
        count @ 1..=ITERATIONS_MAX => Ok(count as i32),
        _ => Err(Malformed),
    }
}

/// Encodes a password as null-terminated UTF-16, the form that PKCS#12 hashes.
pub(super) fn terminated(password: &str) -> Vec<u8> {
    [jks::utf16(password), vec![0, 0]].concat()
}
