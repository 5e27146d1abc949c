//! The HTTP/1.1 client for object stores, identity providers and schema registries.
//!
//! It is hyper-util's client with drave's certificate validation. It follows no redirects, which
//! could lead anywhere, and uses a proxy if [`PROXY_VARIABLE`] is set.

mod client;
mod pool;
mod proxy;
#[cfg(test)]
mod proxy_tests;
mod site;
mod transport;

pub use client::{Client, RequestError};
pub use pool::Pool;
pub use proxy::{PROXY_VARIABLE, Proxies};
pub use site::{Site, exchange};
pub use transport::Transport;
