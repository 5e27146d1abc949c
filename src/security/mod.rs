//! Authentication and authorization of clients and other brokers.
//!
//! [`tls`] serves TLS to clients and [`peers`] to other brokers, both with the policy of [`drave_tls`]. [`principal_rules`] maps a
//! certificate to a principal, and [`oauth`] a token. [`scram`] is the server side of RFC 5802, [`login`] the SASL state of a
//! connection, [`accounts`] the known credentials, and [`authorizer`] enforces ACLs.

pub(crate) mod accounts;
pub(crate) mod authority;
pub(crate) mod authorizer;
pub(crate) mod expiry;
mod failures;
pub(crate) mod files;
#[cfg(test)]
mod fuzz_tests;
pub(crate) mod login;
pub(crate) mod oauth;
pub(crate) mod peers;
pub(crate) mod principal_rules;
pub(crate) mod protocol;
pub(crate) mod scram;
pub(crate) mod tls;
