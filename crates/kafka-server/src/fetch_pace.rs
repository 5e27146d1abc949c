//! Adapts the limit on the bytes that a connection's Fetch request reads from disk.
//!
//! A response is sent only when all of it has been read. With small responses, the disk, the broker
//! and a fast consumer work concurrently, and the bytes stay in the CPU cache. A slow or distant
//! consumer needs large responses instead. The limit therefore grows with the time between a
//! response and the next request.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Mutex;

use drave_base::limits::{FETCH_DISK_BYTES_MIN, FETCH_DISK_BYTES_PER_MS};
use drave_storage::Unpoisoned;
use tokio::time::Instant;

/// The last Fetch response of a connection.
#[derive(Debug, Default)]
pub struct FetchPace(Mutex<Last>);

#[derive(Clone, Copy, Debug, Default)]
struct Last {
    at: Option<Instant>,
    /// Hash of the first partition that was skipped because of the limit. Storing the topic name
    /// would keep the whole request in memory.
    skipped: Option<u64>,
}

fn hash_of(partition: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(partition)
}

impl FetchPace {
    /// Returns the disk read limit in bytes for a request that arrives at `now`.
    pub fn disk_bytes(&self, now: Instant) -> usize {
        let since = now - self.0.lock().unpoisoned().at.unwrap_or(now);
        let ms = usize::try_from(since.as_millis()).unwrap_or(usize::MAX);
        (ms.saturating_mul(FETCH_DISK_BYTES_PER_MS)).max(FETCH_DISK_BYTES_MIN)
    }

    /// Returns the position of the partition that the last response skipped. That partition is read
    /// first, so that no partition starves.
    pub fn skipped(&self, mut partitions: impl Iterator<Item: Hash>) -> Option<usize> {
        let skipped = self.0.lock().unpoisoned().skipped?;
        partitions.position(|partition| hash_of(partition) == skipped)
    }

    /// Records a response, and the first partition that it skipped because of the limit.
    pub fn responded(&self, now: Instant, skipped: Option<impl Hash>) {
        *self.0.lock().unpoisoned() = Last {
            at: Some(now),
            skipped: skipped.map(hash_of),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use drave_base::limits::FETCH_BYTES_MAX;

    use super::*;

    #[test]
    fn the_disk_read_limit_grows_with_the_time_since_the_last_fetch_response() {
        let (pace, now) = (FetchPace::default(), Instant::now());
        assert_eq!(pace.disk_bytes(now), FETCH_DISK_BYTES_MIN);
        pace.responded(now, None::<i32>);
        let after_ms = |ms| pace.disk_bytes(now + Duration::from_millis(ms));
        assert_eq!(after_ms(5), FETCH_DISK_BYTES_MIN);
        assert!(after_ms(80) > 4 * FETCH_DISK_BYTES_MIN);
        assert!(after_ms(1_000) > FETCH_BYTES_MAX);
    }
}
