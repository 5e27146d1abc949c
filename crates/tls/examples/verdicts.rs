//! Prints drave's verdict on each case of `tests/security/certificates/`.
//!
//! Each input line has `client` or `server`, a space, and a directory with `chain.pem`,
//! `trusted.pem` and optionally `crls.pem`.

use std::error::Error;
use std::path::Path;

use drave_tls::{Purpose, Source, Trust, Truststore};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

fn verify(line: &str) -> Result<(), Box<dyn Error>> {
    let (purpose, folder) = match line.split_once(' ') {
        Some(("client", folder)) => (Purpose::Client, Path::new(folder)),
        Some(("server", folder)) => (Purpose::Server, Path::new(folder)),
        _ => return Err("invalid line".into()),
    };
    let crls = Some(folder.join("crls.pem"))
        .filter(|it| it.exists())
        .map(Source::File);
    let trust = Trust::load(&Truststore::file(folder.join("trusted.pem")), crls.as_ref())?;
    let chain = CertificateDer::pem_file_iter(folder.join("chain.pem"))?;
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    let (leaf, others) = chain.split_first().ok_or("no certificate")?;
    let host = (purpose == Purpose::Server).then_some("x.a.test");
    Ok(trust.verify(leaf, others, purpose, host, UnixTime::now())?)
}

fn main() {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        match verify(&line) {
            Ok(()) => println!("ok"),
            Err(error) => println!("{error}"),
        }
    }
}
