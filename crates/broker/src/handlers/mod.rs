//! The request handlers, by API.
//!
//! [`dispatch`] maps each API key to its handler. Most handlers have the form
//! `async fn(part, context, request) -> response` and use kafka-protocol's types. `part` is the
//! broker component that the handler needs, and [`context::Context`] identifies the client. Produce
//! and Fetch have their own codec; see [`records::record_calls`].

pub mod admin;
mod authorization;
mod bulk;
pub mod changes;
pub(crate) mod configs;
pub(crate) mod context;
pub(crate) mod control_calls;
mod disabled_protocols;
pub mod dispatch;
mod duplicates;
pub(crate) mod groups;
mod lookup;
mod outcome;
mod queries;
pub(crate) mod records;
mod round_trips;
pub(crate) mod security;
pub(crate) mod share;
pub mod throttling;
pub(crate) mod transactions;
mod unknown_leader;

pub use self::security::authentication::is_password;
