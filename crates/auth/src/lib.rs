//! Authentication and authorization of clients and other brokers.
//!
//! [`tls`] serves TLS to clients and [`peers`] to other brokers, both with the policy of [`drave_tls`]. [`principal_rules`] maps a
//! certificate to a principal, and [`oauth`] a token. [`scram`] is the server side of RFC 5802, [`login`] the SASL state of a
//! connection, [`accounts`] the known credentials, and [`authorizer`] enforces ACLs.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod accounts;
pub mod audit;
pub mod authority;
pub mod authorizer;
#[cfg(test)]
#[path = "../../../tests/corpus/mod.rs"]
mod corpus;
pub mod expiry;
mod failures;
pub mod files;
#[cfg(test)]
mod fuzz_tests;
pub mod login;
pub mod oauth;
pub mod peers;
pub mod quotas;
pub mod scram;
pub mod tls;
