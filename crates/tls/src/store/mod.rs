//! Keystores, truststores and CRL files. The format is detected from the content: PEM, PKCS#12,
//! JKS, or a single certificate or CRL in DER.

mod export;
#[cfg(test)]
mod fuzz_tests;
mod jks;
mod pbe;
mod pem;
mod pkcs12;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use drave_primitives::text;
use rustls::SignatureAlgorithm;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tracing::warn;

use crate::certificate::Certificate;
use crate::der::{Element, SEQUENCE};
use crate::signature::PublicKey;
use crate::store_error::{Problem, StoreError};

/// A password or private key. It has no `Display`, and `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps the text.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The text. Never log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The location of keys, certificates or CRLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file. For a truststore it can also be a directory of files.
    File(PathBuf),
    /// PEM text in the setting with this name.
    Inline(&'static str, Secret),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File(path) => path.display().fmt(f),
            Source::Inline(setting, _) => f.write_str(setting),
        }
    }
}

enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// An EncryptedPrivateKeyInfo.
    Encrypted(Vec<u8>),
    /// A PEM key with the header `Proc-Type: 4,ENCRYPTED`.
    Traditional,
}

/// The contents of a store. Keys stay encrypted, because a truststore has no password for them.
#[derive(Default)]
struct Contents {
    keys: Vec<StoredKey>,
    /// Each certificate in DER, and whether it is trusted if the store is used as a truststore. The
    /// CAs in the chain of a key entry are not trusted.
    certificates: Vec<(Vec<u8>, bool)>,
    crls: Vec<Vec<u8>>,
    /// The indexes of the first key's certificate chain: the certificates of its JKS entry, or all
    /// certificates of a PEM file. PKCS#12 does not record chains.
    chain: Option<Range<usize>>,
}

impl Source {
    /// The path, if the source is a file.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Source::File(path) => Some(path),
            Source::Inline(..) => None,
        }
    }

    pub(crate) fn error(&self, problem: Problem) -> StoreError {
        StoreError {
            origin: self.to_string(),
            problem,
        }
    }

    fn read(&self, password: Option<&Secret>) -> Result<Contents, Problem> {
        match self {
            Source::File(path) => decode(&fs::read(path).map_err(Problem::Unreadable)?, password),
            // An environment variable often has `\n` in place of line breaks.
            Source::Inline(_, text) => {
                pem::read(&text.0.replace("\\n", "\n"), pem::Start::Anywhere)
            }
        }
    }

    /// Reads a file in a truststore directory, which may also contain files that are no stores.
    fn read_in_directory(&self) -> Option<Contents> {
        let contents = self.read(None);
        if let Err(Problem::NotText(error)) = &contents {
            warn!(file = %self, %error, "ignoring a file in the truststore");
        }
        contents.ok()
    }

    /// The CRLs in DER, of which there must be at least one.
    pub(crate) fn crls(&self) -> Result<Vec<Vec<u8>>, StoreError> {
        let crls = self.read(None).map_err(|it| self.error(it))?.crls;
        if crls.is_empty() {
            return Err(self.error(Problem::NoCrl));
        }
        Ok(crls)
    }
}

fn decode(bytes: &[u8], password: Option<&Secret>) -> Result<Contents, Problem> {
    let password = password.map(Secret::expose);
    if bytes.starts_with(&jks::MAGIC) {
        return jks::read(bytes, password);
    }
    // A binary store starts with a long-form ASN.1 length, whose first byte is not ASCII.
    if !matches!(bytes, [SEQUENCE, 0x80..=0x84, ..]) {
        return pem::read(&text::decode(bytes)?, pem::Start::OfLine);
    }
    let (outer, _) = Element::split(bytes)?;
    if pkcs12::is_pfx(outer) {
        return pkcs12::read(outer, password);
    }
    let mut contents = Contents::default();
    if Certificate::parse(bytes).is_ok() {
        contents.certificates.push((bytes.to_vec(), true));
    } else if drave_x509::Crl::parse(bytes).is_some() {
        contents.crls.push(bytes.to_vec());
    } else {
        return Err(Problem::UnknownFormat);
    }
    Ok(contents)
}

/// The location and password of the trusted certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truststore {
    /// The certificates.
    pub source: Source,
    /// The store's password. As in Java, the store's integrity is not checked without it.
    pub password: Option<Secret>,
}

impl Truststore {
    /// A file without a password.
    pub fn file(path: impl Into<PathBuf>) -> Truststore {
        Truststore {
            source: Source::File(path.into()),
            password: None,
        }
    }

    /// The trusted certificates, and the CRLs in DER.
    pub(crate) fn read(&self) -> Result<(Vec<Certificate>, Vec<Vec<u8>>), StoreError> {
        let error = |it: Problem| {
            self.source
                .error(it.with_password_in("ssl.truststore.password"))
        };
        let stores = match self.source.path().filter(|path| path.is_dir()) {
            Some(directory) => {
                let files = fs::read_dir(directory).map_err(|it| error(Problem::Unreadable(it)))?;
                let files = files.flatten().map(|file| Source::File(file.path()));
                files.filter_map(|file| file.read_in_directory()).collect()
            }
            None => vec![self.source.read(self.password.as_ref()).map_err(error)?],
        };
        let stored = stores.iter().flat_map(|it| &it.certificates);
        let mut entries = Vec::new();
        for (position, (der, _)) in (1..).zip(stored.filter(|(_, is_trusted)| *is_trusted)) {
            match Certificate::parse(der) {
                Ok(entry) => entries.push(entry),
                Err(_) => {
                    warn!(truststore = %self.source, position, "ignoring a malformed certificate");
                }
            }
        }
        if entries.is_empty() {
            return Err(error(Problem::NoCertificate));
        }
        Ok((entries, stores.into_iter().flat_map(|it| it.crls).collect()))
    }
}

/// The location and passwords of a private key and its certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keystore {
    /// The location of the key, and of the certificates unless `chain` is set.
    pub source: Source,
    /// The certificates, if they are stored apart from the key.
    pub chain: Option<Source>,
    /// The password of the store.
    pub password: Option<Secret>,
    /// The password of the key, if it differs from the store's password.
    pub key_password: Option<Secret>,
}

impl Keystore {
    /// A file without a password.
    pub fn file(path: impl Into<PathBuf>) -> Keystore {
        Keystore {
            source: Source::File(path.into()),
            chain: None,
            password: None,
            key_password: None,
        }
    }

    /// Reads the key and finds its certificate chain.
    pub fn load(&self) -> Result<Identity, StoreError> {
        self.open().map(|(identity, _)| identity)
    }

    /// Reads the keystore. Returns the identity and the decrypted key.
    fn open(&self) -> Result<(Identity, PrivateKeyDer<'static>), StoreError> {
        let read = |source: &Source| {
            let contents = source.read(self.password.as_ref());
            contents.map_err(|it| source.error(it.with_password_in("ssl.keystore.password")))
        };
        let mut contents = read(&self.source)?;
        if let Some(chain) = &self.chain {
            let certificates = read(chain)?.certificates;
            let added = certificates.len();
            contents.chain = contents.chain.map(|own| 0..own.end + added);
            contents.certificates.splice(..0, certificates);
        }
        if contents.keys.len() > 1 {
            warn!(keystore = %self.source, "the keystore has several private keys: using the first");
        }
        self.identity(&contents).map_err(|it| self.source.error(it))
    }

    fn identity(&self, contents: &Contents) -> Result<(Identity, PrivateKeyDer<'static>), Problem> {
        let password = self.key_password.as_ref().or(self.password.as_ref());
        let password = password.map_or("", Secret::expose);
        let (private, is_encrypted) = match contents.keys.first().ok_or(Problem::NoKey)? {
            StoredKey::Plain(key) => (key.clone_key(), false),
            StoredKey::Encrypted(info) => {
                let key = pbe::decrypt_key(info, password);
                let key = key.map_err(|it| it.with_password_in("ssl.key.password"))?;
                (PrivateKeyDer::Pkcs8(key.into()), !password.is_empty())
            }
            StoredKey::Traditional => {
                let what = "a PEM key with the traditional OpenSSL password encryption";
                return Err(Problem::Convert(what, "openssl pkcs8 -topk8 -in KEY"));
            }
        };
        let key = any_supported_type(&private).map_err(|_| Problem::UnsupportedKey)?;
        let public = PublicKey::parse(&key.public_key().ok_or(Problem::UnsupportedKey)?)?;
        let mut chain = chain_of(&public, contents)?;
        let mut ders: Vec<_> = chain.iter().map(|it| it.der.clone()).collect();
        ders.dedup();
        let identity = Identity {
            certificate: Arc::new(chain.swap_remove(0)),
            key: Arc::new(CertifiedKey::new(ders, key)),
            is_encrypted,
        };
        Ok((identity, private))
    }
}

/// Returns the certificate of `key`, followed by its CAs. Other entries of the store are used only
/// to complete the key's own chain, and currently valid entries are preferred.
fn chain_of(key: &PublicKey, contents: &Contents) -> Result<Vec<Certificate>, Problem> {
    let mut others = Vec::new();
    for (at, (der, _)) in contents.certificates.iter().enumerate() {
        let is_own = contents.chain.as_ref().is_some_and(|it| it.contains(&at));
        others.push((
            Certificate::parse(der).map_err(Problem::Certificate)?,
            is_own,
        ));
    }
    let first = others.first().ok_or(Problem::NoCertificate)?.0.label();
    let now = UnixTime::now();
    others.sort_by_key(|(it, is_own)| (!is_own, !is_own && it.check_validity(now).is_err()));
    let leaf = others.iter().position(|(it, _)| it.key == *key);
    let mut chain = vec![others.remove(leaf.ok_or(Problem::KeyMismatch(first))?).0];
    while let Some(last) = chain.last().filter(|it| !it.seems_issued_by(it))
        && let Some(issuer) = others.iter().position(|(it, _)| last.seems_issued_by(it))
    {
        chain.push(others.remove(issuer).0);
    }
    chain.extend(
        others
            .into_iter()
            .filter_map(|(it, is_own)| is_own.then_some(it)),
    );
    Ok(chain)
}

/// A private key with its certificate chain.
#[derive(Clone, Debug)]
pub struct Identity {
    certificate: Arc<Certificate>,
    key: Arc<CertifiedKey>,
    is_encrypted: bool,
}

impl Identity {
    /// The certificate of the key.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The key's certificate, followed by its CAs.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.key.cert
    }

    /// Whether a password protects the stored key.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    pub(crate) fn algorithm(&self) -> SignatureAlgorithm {
        self.key.key.algorithm()
    }

    pub(crate) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(Arc::clone(&self.key).into())
    }
}
