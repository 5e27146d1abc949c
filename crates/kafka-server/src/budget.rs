//! Bounds the total memory of all client requests and responses.
//!
//! All connections share the budget. [`super::pool`] describes how requests are charged.

use std::sync::Arc;

use drave_base::limits::LOGIN_BYTES_MAX;

use super::pool::{Charge, Pool};
use super::response_queue::UnsentBytes;
use super::shares::Shares;

#[derive(Debug, Clone)]
pub struct Budget {
    pub requests: Pool,
    /// Of clients that have still to log in, so that they can't keep others waiting.
    pub logins: Pool,
    pub(crate) unsent_responses: UnsentBytes,
    /// What each client may take of `requests`, where clients prove who they are.
    pub shares: Option<Arc<Shares>>,
}

impl Budget {
    /// For so many bytes of requests, and of responses that are not sent yet.
    pub(crate) fn new(bytes: usize, response_bytes: usize) -> Self {
        Self {
            requests: Pool::new(bytes),
            logins: Pool::new(LOGIN_BYTES_MAX),
            unsent_responses: UnsentBytes::new(response_bytes),
            shares: None,
        }
    }

    /// The same with a bound for each client.
    pub(crate) fn shared_out(self) -> Self {
        Self {
            shares: Some(Arc::new(Shares::of(self.requests.bytes_max))),
            ..self
        }
    }

    /// Bytes of requests that are being read or not yet answered.
    pub fn in_use(&self) -> usize {
        self.requests.in_use() + self.logins.in_use()
    }
}

/// What a request has taken: of the memory for all requests, and of its client's part.
#[derive(Debug)]
pub(crate) struct Charges {
    pub(crate) of_all: Charge,
    /// Given back with the other.
    pub(crate) _own: Option<Charge>,
}
