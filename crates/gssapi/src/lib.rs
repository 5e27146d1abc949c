//! The SASL mechanism GSSAPI (RFC 4752) for brokers and clients, without a security layer, as in
//! Kafka.
//!
//! MIT Kerberos does all cryptography. Its library is loaded on first use, so that the binary runs
//! without it. Every function can block on files, and the client's also on DNS and the KDC.

mod bindings;
mod error;
mod library;
mod sasl;

pub use bindings::default_realm;
pub use error::Error;
pub use sasl::{ClientExchange, ClientKeys, ServerExchange, ServerKeys, ServerStep};
