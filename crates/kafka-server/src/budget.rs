//! Bounds the total memory of all client requests and responses.
//!
//! All connections share the budget. [`super::pool`] describes how requests are charged.

use std::sync::Arc;

use drave_base::limits::LOGIN_BYTES_MAX;
use drave_base::request_charge::RequestCharge;

use super::pool::{Charge, Pool};
use super::principal_shares::Shares;
use super::response_queue::UnsentBytes;

#[derive(Debug, Clone)]
pub struct Budget {
    pub requests: Pool,
    /// A separate pool for unauthenticated clients, so that they can't delay other clients.
    pub logins: Pool,
    pub(crate) unsent_responses: UnsentBytes,
    /// Per-principal limits on `requests`, if a listener authenticates clients.
    pub shares: Option<Arc<Shares>>,
}

impl Budget {
    /// Creates a budget of `bytes` for requests and `response_bytes` for unsent responses.
    pub(crate) fn new(bytes: usize, response_bytes: usize) -> Self {
        Self {
            requests: Pool::new(bytes),
            logins: Pool::new(LOGIN_BYTES_MAX),
            unsent_responses: UnsentBytes::new(response_bytes),
            shares: None,
        }
    }

    /// Adds a limit for each principal.
    pub(crate) fn with_principal_limits(self) -> Self {
        Self {
            shares: Some(Arc::new(Shares::of(self.requests.bytes_max))),
            ..self
        }
    }

    /// Bytes of requests that are being read or handled.
    pub fn in_use(&self) -> usize {
        self.requests.in_use() + self.logins.in_use()
    }
}

/// A request's charges to the global pool and to its principal's share.
#[derive(Debug)]
pub(crate) struct Charges {
    pub(crate) of_all: Charge,
    /// Released together with `of_all`.
    pub(crate) own: Option<Charge>,
}

impl RequestCharge for Charges {
    fn is_scarce(&self) -> bool {
        self.of_all.is_scarce() || self.own.as_ref().is_some_and(Charge::is_scarce)
    }
}
