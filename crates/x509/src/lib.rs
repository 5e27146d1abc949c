//! Safe bindings to the X.509 parser and validator of AWS-LC. The policy is in `drave-tls`.
//!
//! This is the only crate of the broker that uses `unsafe`. Its invariants are:
//!
//! - [`Certificate`] and [`Crl`] own their object and never modify it after parsing. AWS-LC guards
//!   the caches that it fills later with locks, so threads can share them.
//! - A pointer into an object is used only while that object is borrowed.
//! - AWS-LC's error queue is never read. It is a ring of fixed size for each thread.

mod certificate;
mod crl;
mod ffi;
mod name;
mod validation;

pub use certificate::{AlternativeName, Certificate, Extension};
pub use crl::Crl;
pub use name::{Attribute, Name};
pub use validation::{Fault, Finding, Purpose, Validation};
