//! A lenient PEM parser. It accepts blocks that are indented, on one line, or concatenated without
//! a line break.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::{Contents, Problem, StoredKey};
use crate::rejection::printable;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// Where a block may start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// At the start of a line, after optional white space, so that a commented-out block is not
    /// trusted.
    OfLine,
    /// At any position, because a value in a properties file has no line breaks.
    Anywhere,
}

/// Where files were concatenated, the byte order mark of a later file precedes its first block.
fn is_indentation(character: char) -> bool {
    character.is_whitespace() || character == '\u{feff}'
}

pub(super) fn read(text: &str, start: Start) -> Result<Contents, Problem> {
    let mut contents = Contents::default();
    let mut unsupported = None;
    let mut rest = text;
    while let Some((before, block)) = rest.split_once(BEGIN) {
        let prefix = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        if start == Start::OfLine && !prefix.chars().all(is_indentation) {
            rest = block.trim_start_matches(|it| it != '\n' && it != '\r');
            continue;
        }
        let (label, block) = block.split_once(DASHES).ok_or(Problem::Malformed)?;
        // Truncate the label for errors: without its closing dashes, it could include key material.
        let name = label.split(|it: char| it.is_control() || it == '-').next();
        let name = name.filter(|it| it.len() < 32).unwrap_or_default();
        let malformed = || Problem::MalformedPem(printable(name));
        let end = format!("-----END {label}{DASHES}");
        let (body, after) = block.split_once(&end).ok_or_else(malformed)?;
        rest = after;
        let der = || {
            let digits: String = body.split_whitespace().collect();
            BASE64_STANDARD.decode(digits).map_err(|_| malformed())
        };
        let plain = StoredKey::Plain;
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => contents.certificates.push((der()?, true)),
            "X509 CRL" => contents.crls.push(der()?),
            _ if body.contains("Proc-Type:") => contents.keys.push(StoredKey::Traditional),
            "PRIVATE KEY" => contents
                .keys
                .push(plain(PrivateKeyDer::Pkcs8(der()?.into()))),
            "RSA PRIVATE KEY" => contents
                .keys
                .push(plain(PrivateKeyDer::Pkcs1(der()?.into()))),
            "EC PRIVATE KEY" => contents
                .keys
                .push(plain(PrivateKeyDer::Sec1(der()?.into()))),
            "ENCRYPTED PRIVATE KEY" => contents.keys.push(StoredKey::Encrypted(der()?)),
            "PKCS7" => {
                let command = "openssl pkcs7 -print_certs -in FILE";
                unsupported = Some(Problem::Convert("a PKCS#7 bundle", command));
            }
            "TRUSTED CERTIFICATE" => {
                let command = "openssl x509 -in FILE";
                unsupported = Some(Problem::Convert("a TRUSTED CERTIFICATE block", command));
            }
            _ => {}
        }
    }
    contents.chain = Some(0..contents.certificates.len());
    match unsupported {
        Some(problem) if contents.certificates.is_empty() => Err(problem),
        _ => Ok(contents),
    }
}
