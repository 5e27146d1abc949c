//! Java's JKS format, version 2.
//!
//! All numbers are big-endian. The file has a magic number, the version and the number of entries,
//! 4 bytes each, then the entries and a SHA-1 digest keyed with the password. An entry has a tag,
//! an alias and a timestamp, followed by a protected key with its chain (tag 1) or by a trusted
//! certificate (tag 2).

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::{Contents, Problem, StoredKey};
use crate::der::Malformed;

pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const DIGEST_LENGTH: usize = 20;
/// The format hashes this phrase between the password and the content.
const PHRASE: &[u8] = b"Mighty Aphrodite";

pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<Contents, Problem> {
    let mut reader = Reader(bytes);
    reader.take(MAGIC.len())?;
    if reader.number(4)? != 2 {
        return Err(Problem::UnknownFormat);
    }
    let mut contents = Contents::default();
    for _ in 0..reader.number(4)? {
        let tag = reader.number(4)?;
        let (_alias, _timestamp) = (reader.sized(2)?, reader.take(8)?);
        let certificates = match tag {
            1 => {
                let key = reader.sized(4)?.to_vec();
                contents.keys.push(StoredKey::Encrypted(key));
                reader.number(4)?
            }
            2 => 1,
            _ => return Err(Problem::Malformed),
        };
        if tag == 1 {
            let start = contents.certificates.len();
            contents
                .chain
                .get_or_insert(start..start.saturating_add(certificates));
        }
        for position in 0..certificates {
            let (_kind, der) = (reader.sized(2)?, reader.sized(4)?);
            contents.certificates.push((der.to_vec(), position == 0));
        }
    }
    let content = &bytes[..bytes.len() - reader.0.len()];
    let stored = reader.take(DIGEST_LENGTH)?;
    if password.is_some_and(|it| sha1(&[&utf16(it), PHRASE, content]) != stored) {
        return Err(Problem::Password);
    }
    Ok(contents)
}

/// Decrypts a key: a salt, the key XORed with a chain of digests, and a digest of the plain key.
pub(super) fn decrypt(protected: &[u8], password: &str) -> Result<Vec<u8>, Problem> {
    let password = utf16(password);
    let (salt, rest) = protected
        .split_first_chunk::<DIGEST_LENGTH>()
        .ok_or(Malformed)?;
    let (encrypted, check) = rest.split_last_chunk::<DIGEST_LENGTH>().ok_or(Malformed)?;
    let (mut key, mut pad) = (Vec::new(), salt.to_vec());
    for chunk in encrypted.chunks(DIGEST_LENGTH) {
        pad = sha1(&[&password, &pad]);
        key.extend(chunk.iter().zip(&pad).map(|(byte, pad)| byte ^ pad));
    }
    if sha1(&[&password, &key]) != check {
        return Err(Problem::Password);
    }
    Ok(key)
}

/// Big-endian UTF-16, in which JKS and PKCS#12 hash a password.
pub(super) fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, &parts.concat())
        .as_ref()
        .to_vec()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..length).ok_or(Malformed)
    }

    fn number(&mut self, width: usize) -> Result<usize, Malformed> {
        let bytes = self.take(width)?.iter();
        Ok(bytes.fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    }

    /// Reads a byte string with a length prefix of `width` bytes.
    fn sized(&mut self, width: usize) -> Result<&'a [u8], Malformed> {
        let length = self.number(width)?;
        self.take(length)
    }
}
