//! The TLS policy of the broker and of drave's own clients.
//!
//! rustls runs the protocol and AWS-LC the cryptography. This crate decides which certificates to
//! trust, and reads the files that Kafka deployments have: PEM, PKCS#12 and JKS.
//!
//! Certificate paths are validated here ([`Trust`]) and not by rustls's default verifier, which
//! implements the rules of the public web. That verifier treats every truststore entry as a CA,
//! applies only the first CRL with a matching issuer name, and rejects certificates that are common
//! in Kafka deployments, such as those of X.509 version 1.

mod certificate;
mod der;
mod handshake;
mod names;
mod protocols;
mod purpose;
mod refusal;
mod revocation;
mod signature;
mod store;
mod store_error;
mod subject;
#[cfg(test)]
mod tests;
mod trust;

pub use certificate::Certificate;
pub use handshake::{ClientAuth, Connector, ServerCheck, explained, server_config};
pub use protocols::{Protocols, ProtocolsError};
pub use purpose::Purpose;
pub use refusal::{Reason, Refusal};
pub use store::{Identity, Keystore, Secret, Source, Truststore};
pub use store_error::StoreError;
pub use trust::Trust;
