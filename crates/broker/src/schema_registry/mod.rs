//! Connects the schema registry ([`drave_registry`]) to the broker.
//!
//! - `log` stores the registry in the topic `__schemas`, and `leader` reads that topic on the
//!   partition's leader.
//! - `validation` checks the schema ids of produced batches.
//! - `status` checks the registry for `drave doctor`.

mod leader;
pub(crate) mod log;
pub(crate) mod status;
pub(crate) mod validation;
