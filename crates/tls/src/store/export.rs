//! Converts stores of any format to PEM text that needs no password.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::{Keystore, Secret, Source, StoreError, Truststore};

fn block(label: &str, der: &[u8]) -> String {
    let body = BASE64_STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

impl Truststore {
    /// The trusted certificates and the CRLs, each once.
    pub fn to_pem(&self) -> Result<String, StoreError> {
        let (entries, crls) = self.read()?;
        let blocks: BTreeSet<_> = entries
            .iter()
            .map(|it| block("CERTIFICATE", &it.der))
            .chain(crls.iter().map(|it| block("X509 CRL", it)))
            .collect();
        Ok(blocks.into_iter().collect())
    }
}

impl Keystore {
    /// The decrypted private key, followed by its certificate chain.
    pub fn to_pem(&self) -> Result<Secret, StoreError> {
        let (identity, key) = self.open()?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let mut text = block(label, key.secret_der());
        text.extend(identity.chain().iter().map(|it| block("CERTIFICATE", it)));
        Ok(Secret(text))
    }
}

impl Source {
    /// The CRLs, of which there must be at least one.
    pub fn crls_to_pem(&self) -> Result<String, StoreError> {
        Ok(self
            .crls()?
            .iter()
            .map(|it| block("X509 CRL", it))
            .collect())
    }
}
