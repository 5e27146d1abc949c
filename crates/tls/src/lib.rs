//! The TLS policy of the broker and of drave's own clients.
//!
//! rustls runs the protocol and AWS-LC the cryptography. This crate decides which certificates to
//! trust, and reads the files that Kafka deployments have: PEM, PKCS#12 and JKS.
//!
//! AWS-LC also validates certificates ([`Trust`]). rustls's default verifier implements the rules
//! of the public web: it treats every truststore entry as a CA, and rejects certificates that are
//! common in Kafka deployments, such as those of X.509 version 1.

mod candidates;
mod certificate;
mod der;
mod handshake;
mod open_connections;
mod policy;
mod protocols;
mod rejection;
mod revocation;
mod signature;
mod store;
mod store_error;
mod subject;
#[cfg(test)]
mod tests;
mod trust;

pub use certificate::Certificate;
pub use drave_x509::Purpose;
pub use handshake::{ClientAuth, Connector, ServerCheck, explained, server_config};
pub use open_connections::{OpenConnections, Revocation};
pub use protocols::{Protocols, ProtocolsError};
pub use rejection::{Reason, Refusal};
pub use store::{Identity, Keystore, Secret, Source, Truststore};
pub use store_error::StoreError;
pub use trust::Trust;
