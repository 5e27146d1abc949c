//! The queries of drave's own tools, and their answers: everything that Kafka's protocol cannot
//! express.
//!
//! A client sends a [`Query`] as JSON in one tagged field of a DescribeCluster request. The
//! response has either the answer in a field with the same tag, or an error code and a message.
//!
//! To add a query, define its type in a module of this crate, and add a line to the list in
//! `query.rs`. The compiler then requires its authorization, its audit events and its handler in
//! the broker. A client sends it with `drave_admin::query::ask`.
//!
//! Commands and brokers of different versions meet during an upgrade:
//!
//! - A broker rejects a query that it does not fully understand. A query type with fields therefore
//!   has `#[serde(deny_unknown_fields)]`.
//! - A client ignores the fields of an answer that it does not know. A field that is added to an
//!   answer needs `#[serde(default)]`.
//!
//! The few facts that an upgrade itself needs are in [`upgrade_fields`] instead.

pub mod broker;
pub mod erasure;
pub mod holds;
pub mod limits;
pub mod mirror;
pub mod partitions;
mod query;
pub mod rebalances;
pub mod remote;
pub mod restore;
pub mod role;
pub mod share;
pub mod upgrade_fields;
pub mod verify;

pub use self::query::{Query, Question, TAG};
