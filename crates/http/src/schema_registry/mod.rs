//! The schema registry's REST API.
//!
//! - [`respond`] serves a request with the principal's ACLs and the audit log.
//! - [`client`] makes such requests in process, and [`Decoder`] decodes records.
//! - [`serve`] runs the listener `schema.registry.listen`.

mod caller;
mod decoder;
mod in_process;
mod listener;

pub use self::caller::respond;
pub use self::decoder::Decoder;
pub use self::in_process::client;
pub use self::listener::serve;
