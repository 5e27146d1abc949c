//! Connects the schema registry ([`drave_registry`]) to the broker.
//!
//! - `log` stores the registry in the topic `__schemas`, and `leader` reads that topic on the
//!   partition's leader.
//! - `validation` checks the schema ids of produced batches.
//! - `status` checks the registry for `drave doctor`.
//! - [`respond`] serves a request with the principal's ACLs and the audit log.
//! - [`serve`] runs the listener `schema.registry.listen`.

mod caller;
mod leader;
mod listener;
pub(crate) mod log;
pub(crate) mod status;
pub(crate) mod validation;

pub use self::caller::respond;
pub use self::listener::serve;
