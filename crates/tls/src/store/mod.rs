//! Keystores, truststores and CRL files. The format is detected from the content: PEM, PKCS#12,
//! JKS, or a single certificate or CRL in DER.

mod export;
mod jks;
mod pbe;
mod pem;
mod pkcs12;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use rustls::SignatureAlgorithm;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tracing::warn;

use crate::certificate::Certificate;
use crate::der::{Element, SEQUENCE};
use crate::revocation::Crl;
use crate::signature::{PublicKey, SignatureError};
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

/// Where keys, certificates or CRLs are.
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

/// A private key as it is stored.
enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// An EncryptedPrivateKeyInfo.
    Encrypted(Vec<u8>),
    /// A PEM key with the header `Proc-Type: 4,ENCRYPTED`.
    Traditional,
}

/// What a store holds. Keys stay encrypted, because a truststore has no password for them.
#[derive(Default)]
struct Contents {
    keys: Vec<StoredKey>,
    /// Each in DER, with whether it is trusted when the store is a truststore. The CAs in the chain
    /// of a key entry are not.
    certificates: Vec<(Vec<u8>, bool)>,
    crls: Vec<Vec<u8>>,
    /// Whether all certificates are meant to be sent with the key, as in a PEM file.
    is_one_chain: bool,
}

impl Source {
    /// The file, if it is one.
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

    pub(crate) fn crls(&self) -> Result<Vec<Crl>, StoreError> {
        let read = || match &self.read(None)?.crls[..] {
            [] => Err(Problem::NoCrl),
            crls => crls.iter().map(|der| Crl::parse(der)).collect(),
        };
        read().map_err(|problem| self.error(problem))
    }
}

fn decode(bytes: &[u8], password: Option<&Secret>) -> Result<Contents, Problem> {
    let password = password.map(Secret::expose);
    if bytes.starts_with(&jks::MAGIC) {
        return jks::read(bytes, password);
    }
    // The length of any binary store has the long form, and such a byte is not ASCII.
    if !matches!(bytes, [SEQUENCE, 0x80..=0x84, ..]) {
        return pem::read(&pem::text(bytes)?, pem::Start::OfLine);
    }
    let (outer, _) = Element::split(bytes)?;
    if pkcs12::is_pfx(outer) {
        return pkcs12::read(outer, password);
    }
    let mut contents = Contents::default();
    if Certificate::parse(bytes).is_ok() {
        contents.certificates.push((bytes.to_vec(), true));
    } else if !matches!(Crl::parse(bytes), Err(Problem::Malformed)) {
        contents.crls.push(bytes.to_vec());
    } else {
        return Err(Problem::UnknownFormat);
    }
    Ok(contents)
}

/// Where the trusted certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truststore {
    /// The certificates.
    pub source: Source,
    /// As in Java, the integrity of a store is not checked without it.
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

    pub(crate) fn read(&self) -> Result<Vec<Certificate>, StoreError> {
        let error = |it: Problem| {
            self.source
                .error(it.with_password_in("ssl.truststore.password"))
        };
        let stored = match self.source.path().filter(|path| path.is_dir()) {
            Some(directory) => {
                let files = fs::read_dir(directory).map_err(|it| error(Problem::Unreadable(it)))?;
                let files = files.flatten().map(|file| Source::File(file.path()));
                let stores = files.filter_map(|file| file.read(None).ok());
                stores.flat_map(|store| store.certificates).collect()
            }
            None => {
                self.source
                    .read(self.password.as_ref())
                    .map_err(error)?
                    .certificates
            }
        };
        let mut entries = Vec::new();
        for (position, (der, _)) in (1..).zip(stored.iter().filter(|(_, is_trusted)| *is_trusted)) {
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
        Ok(entries)
    }
}

/// Where a private key and its certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keystore {
    /// The key, and the certificates unless `chain` has them.
    pub source: Source,
    /// The certificates, if they are stored apart from the key.
    pub chain: Option<Source>,
    /// The password of the store.
    pub password: Option<Secret>,
    /// The password of the key, if it differs.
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

    /// Also returns the decrypted key.
    fn open(&self) -> Result<(Identity, PrivateKeyDer<'static>), StoreError> {
        let read = |source: &Source| {
            let contents = source.read(self.password.as_ref());
            contents.map_err(|it| source.error(it.with_password_in("ssl.keystore.password")))
        };
        let mut contents = read(&self.source)?;
        if let Some(chain) = &self.chain {
            let certificates = read(chain)?.certificates;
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
        let all = contents
            .certificates
            .iter()
            .map(|(der, _)| Certificate::parse(der));
        let mut others = all
            .collect::<Result<Vec<_>, _>>()
            .map_err(Problem::Certificate)?;
        let first = others.first().ok_or(Problem::NoCertificate)?;
        let own = others.iter().position(|it| it.key == public);
        let own = own.ok_or_else(|| Problem::KeyMismatch(first.label()))?;
        let mut chain = vec![others.remove(own)];
        while let Some(last) = chain.last()
            && let Some(issuer) = others.iter().position(|it| has_issued(it, last))
        {
            chain.push(others.remove(issuer));
        }
        if contents.is_one_chain {
            chain.append(&mut others);
        }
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

/// A signature with an unsupported algorithm is left for the peer to judge.
fn has_issued(ca: &Certificate, certificate: &Certificate) -> bool {
    let mismatch = Err(SignatureError::Mismatch);
    ca.subject == certificate.issuer && certificate.signed.verify(&ca.key) != mismatch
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

    /// That certificate, followed by its CAs.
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
