//! Limits for a client that runs inside a broker, and does not trust the cluster that it reads.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Smaller responses are not counted, so that they never wait behind records.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// Estimated memory of a decoded response for each integer that it contains.
const DECODED_BYTES_PER_INTEGER: usize = 32;

/// An address filter and a response memory budget, shared by several clients.
pub struct Restrictions {
    /// Checks every `HOST:PORT`, including those that the cluster advertises.
    pub(super) check_address: Box<CheckAddress>,
    bytes_max: usize,
    free_bytes: Arc<Semaphore>,
}

type CheckAddress = dyn Fn(&str) -> std::io::Result<()> + Send + Sync;

/// A response that counts against the budget until its last slice is dropped.
pub(super) struct Counted {
    pub bytes: Bytes,
    pub _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Restrictions {
    /// Limits the total size of the responses in memory to `bytes_max`. A response is not read from
    /// its socket until it fits.
    pub fn new(bytes_max: usize, check_address: Box<CheckAddress>) -> Arc<Restrictions> {
        Arc::new(Restrictions {
            check_address,
            bytes_max,
            free_bytes: Arc::new(Semaphore::new(bytes_max)),
        })
    }

    /// Returns restrictions with the same memory budget and an additional address filter.
    pub fn with_filter(self: &Arc<Self>, check_address: Box<CheckAddress>) -> Arc<Restrictions> {
        let shared = self.clone();
        Arc::new(Restrictions {
            check_address: Box::new(move |address| {
                (shared.check_address)(address)?;
                check_address(address)
            }),
            bytes_max: self.bytes_max,
            free_bytes: self.free_bytes.clone(),
        })
    }

    pub(super) fn integers_max(&self) -> usize {
        self.bytes_max / DECODED_BYTES_PER_INTEGER
    }

    pub(super) async fn admit(
        &self,
        bytes: usize,
    ) -> std::io::Result<Option<OwnedSemaphorePermit>> {
        if bytes <= UNCOUNTED_BYTES {
            return Ok(None);
        }
        if bytes > self.bytes_max {
            return Err(std::io::Error::other(format!(
                "a response of {bytes} bytes exceeds the memory budget of {} bytes",
                self.bytes_max
            )));
        }
        Ok(self
            .free_bytes
            .clone()
            .acquire_many_owned(bytes as u32)
            .await
            .ok())
    }
}
