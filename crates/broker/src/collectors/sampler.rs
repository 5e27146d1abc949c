//! Reads a value that may wait for the disk, so that a hung disk does not block a scrape.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Caches the last value read. At most one thread at a time reads a new value.
#[derive(Default)]
pub struct Sampler<T> {
    last: Arc<Mutex<T>>,
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl<T: Clone + Send + 'static> Sampler<T> {
    /// Returns the result of `read`, or the previous value if that takes too long.
    pub async fn sample(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let update = async {
            let (reading, last) = (self.reading.clone().lock_owned().await, self.last.clone());
            let read = spawn_blocking(move || {
                let value = read();
                *last.lock().unpoisoned() = value;
                drop(reading);
            });
            read.await
        };
        drop(timeout(TIMEOUT, update).await);
        self.last.lock().unpoisoned().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocked_sampler_returns_the_previous_value_and_uses_one_thread() {
        let (sampler, (release, released)) = (Sampler::default(), std::sync::mpsc::channel());
        while sampler.sample(|| 1).await != 1 {}
        assert_eq!(sampler.sample(move || released.recv().unwrap()).await, 1);
        assert_eq!(sampler.sample(|| 3).await, 1);
        release.send(2).unwrap();
        while sampler.sample(|| 4).await != 4 {}
    }
}
