//! The schema registry's REST API.
//!
//! - [`respond`] serves a request with the principal's ACLs and the audit log.
//! - [`serve`] runs the listener `schema.registry.listen`.

mod caller;
mod listener;

pub use self::caller::respond;
pub use self::listener::serve;
