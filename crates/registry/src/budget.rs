//! The registry's memory budgets.
//!
//! The stored state has its own limit. The memory for work on schemas is divided as follows:
//!
//! | Share | Use |
//! | --- | --- |
//! | 1/2 | One large job of the [parser](crate::parser) |
//! | 1/8 | Six small jobs, and the records that are [converted inline](crate::codec) |
//! | 1/8 | The [cache](crate::cache) of parsed schemas |
//! | 1/8 | What requests hold while they wait: see [`Lease`] |
//! | 1/8 | Left for the console: indented texts, and the schemas of an external registry |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::Serialize;

use crate::error::{ApiError, Result, TOO_LARGE, UNAVAILABLE};

/// A lease up to this size is always granted. The listener limits the number of requests.
const FREE_LEASE_BYTES_MAX: usize = 64 << 10;

/// The memory that a registry may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// For schemas, versions, configs and modes. Only writes are refused, so a larger log loads.
    pub stored_bytes: usize,
    /// For parsed schemas, decoded requests, and records that are being encoded or decoded.
    pub parsed_bytes: usize,
}

impl Default for Budgets {
    /// The budgets of the smallest broker.
    fn default() -> Budgets {
        Budgets {
            stored_bytes: 256 << 20,
            parsed_bytes: 256 << 20,
        }
    }
}

impl Budgets {
    pub(crate) fn large_job_bytes(self) -> usize {
        self.parsed_bytes / 2
    }

    pub(crate) fn small_job_bytes(self) -> usize {
        self.parsed_bytes / 64
    }

    pub(crate) fn cache_bytes(self) -> usize {
        self.parsed_bytes / 8
    }

    pub(crate) fn lease_bytes(self) -> usize {
        self.parsed_bytes / 8
    }
}

/// The budget of all leases.
pub(crate) struct Leases {
    pub(crate) bytes_max: usize,
    bytes: AtomicUsize,
}

/// Memory that a request holds across a wait. A request can hold several leases, so it is refused
/// instead of waiting for one.
pub(crate) struct Lease {
    leases: Arc<Leases>,
    bytes: usize,
}

impl Leases {
    pub(crate) fn new(budgets: Budgets) -> Arc<Leases> {
        Arc::new(Leases {
            bytes_max: budgets.lease_bytes(),
            bytes: AtomicUsize::new(0),
        })
    }

    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Result<Lease> {
        let leases = self.clone();
        let mut lease = Lease { leases, bytes: 0 };
        lease.grow_to(bytes).map(|()| lease)
    }
}

impl Lease {
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<()> {
        let limit = self.leases.bytes_max;
        if bytes <= self.bytes.max(FREE_LEASE_BYTES_MAX) {
            return Ok(());
        }
        if bytes > limit {
            let message = format!(
                "The request needs more than {limit} bytes of memory. Send less metadata or fewer \
                 rules, or raise memory.max.bytes on the brokers."
            );
            return Err(ApiError::new(TOO_LARGE, message));
        }
        let grown = |total: usize| Some(total + bytes - self.bytes).filter(|it| *it <= limit);
        let total = &self.leases.bytes;
        if (total.try_update(Ordering::Relaxed, Ordering::Relaxed, grown)).is_err() {
            let message = "Too many large requests are in progress. Retry the request.";
            return Err(ApiError::new(UNAVAILABLE, message));
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.leases.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Bounds the memory of the maps, lists and strings that this JSON decodes to.
pub(crate) fn decoded_bytes(json: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut is_escaped) = (json.len(), false, false);
    for byte in json {
        match (is_in_string, byte) {
            (true, _) if is_escaped => is_escaped = false,
            (true, b'\\') => is_escaped = true,
            (_, b'"') => is_in_string = !is_in_string,
            // The first node of a B-tree has space for 11 entries.
            (false, b'{') => bytes += 768,
            (false, b'[') => bytes += 320,
            (false, b',' | b':') => bytes += 96,
            _ => {}
        }
    }
    bytes
}

/// Bounds the memory of metadata, a rule set or a config.
pub(crate) fn heap_bytes(value: &impl Serialize) -> usize {
    decoded_bytes(&serde_json::to_vec(value).unwrap_or_default())
}
