//! Access to an object store. Keys are relative to the prefix in the store's URL.
//!
//! A [`Store`] gives every call a deadline and counts it. It does not verify contents.

mod cloud;
mod directory;
mod limits;
#[cfg(test)]
mod tests;
mod threads;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use drave_config::Config;
use drave_config::remote::Location;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt};

use self::cloud::Cloud;
use self::directory::Directory;
pub use self::limits::descriptors_max;
use self::threads::Threads;

/// The empty object that is written and deleted to check permissions.
pub const PROBE_KEY: &str = "probe";

/// Opens the store at `url`, without a request to it. Blocks on local files.
pub fn connect(url: &str, config: &Config) -> Result<Arc<dyn Backend>, StoreError> {
    let threads = Threads::of_store(config.remote_url() == Some(url));
    match Location::parse(url) {
        Ok(Location::Directory(root)) => Ok(Arc::new(Directory::new(root, threads))),
        Ok(Location::Bucket(bucket)) => Ok(Arc::new(Cloud::open(bucket, config, threads)?)),
        Err(error) => Err(StoreError::Invalid(format!("the URL {error}"))),
    }
}

/// Why a call failed. A failed write may have taken effect. No message contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// No object has this key.
    #[error("object {0} does not exist")]
    NotFound(String),
    /// The object with this key is shorter than the range, or longer than the limit.
    #[error("object {0} has an unexpected size")]
    WrongSize(String),
    /// The store has refused the credentials.
    #[error("the object store denies access: {0}")]
    Denied(String),
    /// A setting or the credentials file is unusable.
    #[error("{0}")]
    Invalid(String),
    /// The deadline has passed.
    #[error("the object store did not respond within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// Any other failure.
    #[error("the object store is unavailable: {0}")]
    Unavailable(String),
}

/// An entry of a listing, which may be stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The object's key.
    pub key: String,
    /// The object's size.
    pub bytes: u64,
}

/// A call in progress.
pub type Call<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// A real or simulated object store.
pub trait Backend: Send + Sync {
    /// Stores the concatenated `parts` durably and atomically. `crc` is their CRC-32C.
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>, crc: Option<u32>) -> Call<'a, ()>;
    /// Reads a whole object of at most `bytes_max`.
    fn get<'a>(&'a self, key: &'a str, bytes_max: usize) -> Call<'a, Bytes>;
    /// Reads a part of an object.
    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Call<'a, Bytes>;
    /// Reads adjacent ranges from `start` on, each into its own buffer.
    fn get_parts<'a>(
        &'a self,
        key: &'a str,
        mut start: u64,
        lengths: &'a [usize],
    ) -> Call<'a, Vec<Bytes>> {
        Box::pin(async move {
            let mut parts = Vec::new();
            for length in lengths {
                let end = start + *length as u64;
                parts.push(self.get_range(key, start..end).await?);
                start = end;
            }
            Ok(parts)
        })
    }
    /// Returns the size of an object.
    fn size<'a>(&'a self, key: &'a str) -> Call<'a, u64>;
    /// Deletes an object.
    fn delete<'a>(&'a self, key: &'a str) -> Call<'a, ()>;
    /// Lists all objects under the prefix `folder`, in any order.
    fn list<'a>(&'a self, folder: &'a str) -> BoxStream<'a, Result<Listed, StoreError>>;
}

/// Opens the store at a URL, as [`connect`] does.
pub type Connector =
    Arc<dyn Fn(&str, &Config) -> Result<Arc<dyn Backend>, StoreError> + Send + Sync>;

/// The totals of one kind of call.
#[derive(Debug, Default)]
pub struct Counters {
    /// All calls.
    pub calls: AtomicU64,
    /// Failed calls, except for missing objects.
    pub errors: AtomicU64,
    /// The bytes of successful calls.
    pub bytes: AtomicU64,
}

/// The totals of all stores of a broker.
#[derive(Debug, Default)]
pub struct Statistics {
    /// Uploads.
    pub put: Counters,
    /// Downloads.
    pub get: Counters,
    /// Size queries.
    pub head: Counters,
    /// Deletions.
    pub delete: Counters,
    /// Listings.
    pub list: Counters,
}

/// An open object store; cheap to clone.
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn Backend>,
    timeout: Duration,
    statistics: Arc<Statistics>,
}

impl Store {
    /// Wraps a backend with the deadline of `config`.
    pub fn new(backend: Arc<dyn Backend>, config: &Config, statistics: Arc<Statistics>) -> Store {
        let timeout = Duration::from_millis(config.remote_log_storage_timeout_ms.into());
        Store {
            backend,
            timeout,
            statistics,
        }
    }

    /// Stores an object, and verifies that it then exists with the correct size.
    pub async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), StoreError> {
        self.put_with_crc(key, parts, None).await
    }

    /// Like [`Store::put`], but takes a precomputed CRC-32C, which saves a pass over the content.
    pub async fn put_with_crc(
        &self,
        key: &str,
        parts: Vec<Bytes>,
        crc: Option<u32>,
    ) -> Result<(), StoreError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.call(&self.statistics.put, self.backend.put(key, parts, crc))
            .await?;
        self.statistics
            .put
            .bytes
            .fetch_add(bytes, Ordering::Relaxed);
        if self.size(key).await? != bytes {
            return Err(StoreError::WrongSize(key.to_owned()));
        }
        Ok(())
    }

    /// Reads a whole object of at most `bytes_max`.
    pub async fn get(&self, key: &str, bytes_max: usize) -> Result<Bytes, StoreError> {
        self.download(self.backend.get(key, bytes_max)).await
    }

    /// Reads a part of an object.
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.download(self.backend.get_range(key, range)).await
    }

    /// Reads adjacent ranges from `start` on, each into its own buffer.
    pub async fn get_parts(
        &self,
        key: &str,
        start: u64,
        lengths: &[usize],
    ) -> Result<Vec<Bytes>, StoreError> {
        let counters = &self.statistics.get;
        let parts = self
            .call(counters, self.backend.get_parts(key, start, lengths))
            .await?;
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        counters.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(parts)
    }

    /// Returns the size of an object.
    pub async fn size(&self, key: &str) -> Result<u64, StoreError> {
        self.call(&self.statistics.head, self.backend.size(key))
            .await
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        match self
            .call(&self.statistics.delete, self.backend.delete(key))
            .await
        {
            Err(StoreError::NotFound(_)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Visits all objects under the prefix `folder`. The timeout applies to each page of the
    /// listing.
    pub async fn list(
        &self,
        folder: &str,
        mut visit: impl FnMut(Listed),
    ) -> Result<(), StoreError> {
        let counters = &self.statistics.list;
        counters.calls.fetch_add(1, Ordering::Relaxed);
        let mut listing = self.backend.list(folder);
        while let Some(listed) = self
            .finish(counters, async { listing.next().await.transpose() })
            .await?
        {
            visit(listed);
        }
        Ok(())
    }

    async fn download(&self, call: Call<'_, Bytes>) -> Result<Bytes, StoreError> {
        let bytes = self.call(&self.statistics.get, call).await?;
        self.statistics
            .get
            .bytes
            .fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    async fn call<T>(&self, counters: &Counters, call: Call<'_, T>) -> Result<T, StoreError> {
        counters.calls.fetch_add(1, Ordering::Relaxed);
        self.finish(counters, call).await
    }

    async fn finish<T>(
        &self,
        counters: &Counters,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let outcome = tokio::time::timeout(self.timeout, call).await;
        let outcome = outcome.unwrap_or(Err(StoreError::TimedOut(self.timeout)));
        if !matches!(outcome, Ok(_) | Err(StoreError::NotFound(_))) {
            counters.errors.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }
}
