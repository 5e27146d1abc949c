//! Bounds the total memory of all client requests and responses.
//!
//! All connections share the budget. [`super::pool`] describes how requests are charged.

use std::sync::Arc;

use super::pool::{Charge, Pool};
use super::response_queue::UnsentBytes;
use super::shares::Shares;
use crate::limits::LOGIN_BYTES_MAX;

#[derive(Debug, Clone)]
pub(crate) struct Budget {
    pub(super) requests: Pool,
    /// Of clients that have still to log in, so that they can't keep others waiting.
    pub(super) logins: Pool,
    pub(super) unsent_responses: UnsentBytes,
    /// What each client may take of `requests`, where clients prove who they are.
    pub(super) shares: Option<Arc<Shares>>,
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
    pub(super) fn shared_out(self) -> Self {
        Self {
            shares: Some(Arc::new(Shares::of(self.requests.bytes_max))),
            ..self
        }
    }

    /// Bytes of requests that are being read or not yet answered.
    pub(crate) fn in_use(&self) -> usize {
        self.requests.in_use() + self.logins.in_use()
    }
}

/// What a request has taken: of the memory for all requests, and of its client's part.
#[derive(Debug)]
pub(crate) struct Charges {
    pub(super) of_all: Charge,
    /// Given back with the other.
    pub(super) _own: Option<Charge>,
}
