//! Password-based decryption: PBES2 (RFC 8018), and the older schemes of PKCS#12 (RFC 7292,
//! appendices B and C) that Java 8, OpenSSL 1 and Kafka's encrypted PEM keys use.

use std::num::NonZero;

use aws_lc_rs::cipher::{self, DecryptingKey, DecryptionContext, UnboundCipherKey};
use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY};
use aws_lc_rs::pbkdf2;
use cbc::cipher::block_padding::NoPadding;
use cbc::cipher::{BlockCipher, BlockDecryptMut, KeyInit, KeyIvInit};
use des::TdesEde3;
use rc2::Rc2;

use super::{Problem, jks};
use crate::der::{Element, Malformed, OCTET_STRING, SEQUENCE};

/// Java's limit.
const ITERATIONS_MAX: u32 = 5_000_000;

#[derive(Clone, Copy)]
enum Cipher {
    Aes(&'static cipher::Algorithm),
    TripleDes,
    Rc2,
}

/// What the PKCS#12 key derivation is for, with its identifier.
#[derive(Clone, Copy)]
pub(super) enum KeyUse {
    Key = 1,
    Iv = 2,
    Mac = 3,
}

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
    let parameters = || algorithm.fields().and_then(|[_, it]| it.fields::<2>());
    let legacy = |cipher, key_length| {
        let [salt, count] = parameters()?;
        let (hash, count) = (&SHA1_FOR_LEGACY_USE_ONLY, iterations(count)?.get());
        let derive = |purpose, length| derive(hash, password, salt.content, count, purpose, length);
        Ok::<_, Malformed>((
            cipher,
            derive(KeyUse::Key, key_length),
            derive(KeyUse::Iv, 8),
        ))
    };
    let (cipher, key, iv) = match scheme.oid()?.as_str() {
        "1.3.6.1.4.1.42.2.17.1.1" => return jks::decrypt(encrypted, password),
        "1.2.840.113549.1.5.13" => pbes2(parameters()?, password)?,
        "1.2.840.113549.1.12.1.3" => legacy(Cipher::TripleDes, 24)?,
        "1.2.840.113549.1.12.1.5" => legacy(Cipher::Rc2, 16)?,
        "1.2.840.113549.1.12.1.6" => legacy(Cipher::Rc2, 5)?,
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    let mut plain = encrypted.to_vec();
    match cipher {
        Cipher::Aes(algorithm) => aes_cbc(algorithm, &key, &iv, &mut plain),
        Cipher::TripleDes => legacy_cbc::<TdesEde3>(&key, &iv, &mut plain),
        Cipher::Rc2 => legacy_cbc::<Rc2>(&key, &iv, &mut plain),
    }
    .ok_or(Malformed)?;
    // There is no authentication tag. A wrong password shows in the structure and the padding.
    let (sequence, padding) = Element::split(&plain).map_err(|_| Problem::Password)?;
    let is_padded =
        !padding.is_empty() && padding.iter().all(|it| usize::from(*it) == padding.len());
    if sequence.tag != SEQUENCE || !is_padded {
        return Err(Problem::Password);
    }
    Ok(sequence.raw.to_vec())
}

/// Returns the cipher, its key and its IV.
fn pbes2(
    [derivation, encryption]: [Element<'_>; 2],
    password: &str,
) -> Result<(Cipher, Vec<u8>, Vec<u8>), Problem> {
    let [cipher, iv] = encryption.fields()?;
    let (cipher, key_length) = match cipher.oid()?.as_str() {
        "2.16.840.1.101.3.4.1.2" => (Cipher::Aes(&cipher::AES_128), 16),
        "2.16.840.1.101.3.4.1.22" => (Cipher::Aes(&cipher::AES_192), 24),
        "2.16.840.1.101.3.4.1.42" => (Cipher::Aes(&cipher::AES_256), 32),
        "1.2.840.113549.3.7" => (Cipher::TripleDes, 24),
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    let [function, parameters] = derivation.fields()?;
    let function = function.oid()?;
    if function != "1.2.840.113549.1.5.12" {
        return Err(Problem::Algorithm(function));
    }
    let [salt, count] = parameters.fields()?;
    let hash = parameters
        .children()?
        .into_iter()
        .find(|it| it.tag == SEQUENCE);
    let hash = hash.map(|it| it.fields().and_then(|[hash]| hash.oid()));
    let hash = match hash.transpose()?.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(Problem::Algorithm(other.to_owned())),
    };
    let (salt, mut key) = (salt.expect(OCTET_STRING)?, vec![0; key_length]);
    pbkdf2::derive(
        hash,
        iterations(count)?,
        salt,
        password.as_bytes(),
        &mut key,
    );
    Ok((cipher, key, iv.expect(OCTET_STRING)?.to_vec()))
}

fn aes_cbc(aes: &'static cipher::Algorithm, key: &[u8], iv: &[u8], data: &mut [u8]) -> Option<()> {
    let key = DecryptingKey::cbc(UnboundCipherKey::new(aes, key).ok()?).ok()?;
    let iv = DecryptionContext::Iv128(iv.try_into().ok()?);
    key.decrypt(data, iv).ok().map(drop)
}

fn legacy_cbc<C: BlockCipher + BlockDecryptMut + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &mut [u8],
) -> Option<()> {
    let decryptor = cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?;
    decryptor
        .decrypt_padded_mut::<NoPadding>(data)
        .ok()
        .map(drop)
}

pub(super) fn iterations(count: Element<'_>) -> Result<NonZero<u32>, Malformed> {
    let count = NonZero::new(count.number()?);
    count
        .filter(|it| it.get() <= ITERATIONS_MAX)
        .ok_or(Malformed)
}

/// The key derivation of RFC 7292, appendix B.2.
pub(super) fn derive(
    hash: &'static digest::Algorithm,
    password: &str,
    salt: &[u8],
    iterations: u32,
    purpose: KeyUse,
    length: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let to_whole_blocks = |bytes: &[u8]| -> Vec<u8> {
        let repeated = bytes.iter().copied().cycle();
        repeated.take(bytes.len().next_multiple_of(block)).collect()
    };
    let password = [jks::utf16(password), vec![0, 0]].concat();
    let mut input = [to_whole_blocks(salt), to_whole_blocks(&password)].concat();
    let mut output = Vec::new();
    while output.len() < length {
        let mut hashed = digest::digest(hash, &[&vec![purpose as u8; block][..], &input].concat());
        for _ in 1..iterations {
            hashed = digest::digest(hash, hashed.as_ref());
        }
        output.extend_from_slice(hashed.as_ref());
        // Each block of the input, as a big-endian number, grows by the repeated digest plus 1.
        let addend = to_whole_blocks(hashed.as_ref());
        for chunk in input.chunks_mut(block) {
            let mut carry = 1;
            for (byte, add) in chunk.iter_mut().zip(&addend).rev() {
                let sum = u16::from(*byte) + u16::from(*add) + carry;
                (*byte, carry) = (sum as u8, sum >> 8);
            }
        }
    }
    output.truncate(length);
    output
}
