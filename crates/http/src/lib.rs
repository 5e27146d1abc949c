//! The HTTP listeners of a broker.
//!
//! [`http_server`] serves operators. [`rest`] and [`schema_registry`] serve applications.

mod api_listener;
pub mod http_server;
mod limits;
pub mod rest;
pub mod schema_registry;
