//! The quotas that apply to the client of a connection, and the client's usage of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drave_storage::Unpoisoned;

use super::quota;
use super::rate::{BURST_SECONDS, Bucket, Rate};

/// Maximum throttle time for the request quota, as in Kafka.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);

/// The throttle time that a quota imposes on a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// Kafka's name of the quota.
    pub quota: &'static str,
    /// Zero if the client is not throttled.
    pub time: Duration,
}

impl Delay {
    /// Returns the longer of the two delays; `self` if they are equal.
    pub fn or_longer(self, other: Delay) -> Delay {
        if other.time > self.time { other } else { self }
    }
}

/// A quota, and the combined usage of all clients that share it.
#[derive(Debug)]
pub(super) struct Limited<U> {
    pub quota: f64,
    pub usage: Arc<Mutex<U>>,
}

impl Limited<Rate> {
    pub(super) fn add(&self, used: f64, now: Instant) -> Duration {
        let mut usage = self.usage.lock().unpoisoned();
        usage.add(used, self.quota, now)
    }
}

/// The quotas of a client, against which each request records its usage.
#[derive(Debug)]
pub struct Client {
    /// The user label for the throttling metrics.
    pub user: Arc<str>,
    pub(super) produced: Option<Limited<Rate>>,
    pub(super) fetched: Option<Limited<Rate>>,
    pub(super) worked: Option<Limited<Rate>>,
    pub(super) changed: Option<Limited<Bucket>>,
    /// The delay imposed by the handler of the connection's current request. Only Produce requests
    /// run concurrently, and their handler sets no delay.
    pub(super) decided: Mutex<Delay>,
}

impl Client {
    pub(super) fn is_limited(&self) -> bool {
        let rates = [&self.produced, &self.fetched, &self.worked];
        rates.into_iter().any(Option::is_some) || self.changed.is_some()
    }

    /// The value of the quota with this name; infinite if it is not set.
    pub fn quota(&self, name: &str) -> f64 {
        let value = match name {
            quota::PRODUCER => self.produced.as_ref().map(|it| it.quota),
            quota::CONSUMER => self.fetched.as_ref().map(|it| it.quota),
            quota::REQUEST => self.worked.as_ref().map(|it| it.quota),
            quota::MUTATION => self.changed.as_ref().map(|it| it.quota),
            _ => None,
        };
        value.unwrap_or(f64::INFINITY)
    }

    /// Records the size of a Produce request.
    pub fn produce(&self, bytes: usize, now: Instant) -> Delay {
        let wait = |limited: &Limited<Rate>| limited.add(bytes as f64, now);
        Delay {
            quota: quota::PRODUCER,
            time: self.produced.as_ref().map(wait).unwrap_or_default(),
        }
    }

    /// Records bytes that are sent regardless of the quota.
    pub fn send(&self, bytes: usize, now: Instant) -> Delay {
        let wait = |limited: &Limited<Rate>| limited.add(bytes as f64, now);
        Delay {
            quota: quota::CONSUMER,
            time: self.fetched.as_ref().map(wait).unwrap_or_default(),
        }
    }

    /// Records bytes to send, unless the quota is already exceeded: then the delay is not zero.
    /// Unlike [`Self::may_fetch`], this lets a caller find that out before it reads any records.
    pub fn try_send(&self, bytes: usize, now: Instant) -> Delay {
        let wait = |Limited { quota, usage }: &Limited<Rate>| {
            let mut usage = usage.lock().unpoisoned();
            let time = usage.add(0.0, *quota, now);
            if time.is_zero() {
                usage.add(bytes as f64, *quota, now);
            }
            time
        };
        Delay {
            quota: quota::CONSUMER,
            time: self.fetched.as_ref().map(wait).unwrap_or_default(),
        }
    }

    /// Records the thread time of a request.
    pub fn work(&self, time: Duration, now: Instant) -> Delay {
        let percent = time.as_secs_f64() * 100.0;
        let wait = |limited: &Limited<Rate>| limited.add(percent, now).min(REQUEST_WAIT_MAX);
        Delay {
            quota: quota::REQUEST,
            time: self.worked.as_ref().map(wait).unwrap_or_default(),
        }
    }

    /// The maximum record bytes that the quota can ever allow in one Fetch response.
    pub fn fetch_bytes_max(&self) -> usize {
        let fetched = self.fetched.as_ref();
        fetched.map_or(usize::MAX, |limited| {
            (limited.quota * BURST_SECONDS) as usize
        })
    }

    /// Whether a Fetch response may have this many record bytes. If not, the response has no
    /// records and the client is throttled.
    pub fn may_fetch(&self, bytes: usize, now: Instant) -> bool {
        let Some(Limited { quota, usage }) = &self.fetched else {
            return true;
        };
        let (mut usage, bytes) = (usage.lock().unpoisoned(), bytes as f64);
        let time = usage.add(bytes, *quota, now);
        // One batch can exceed the quota's burst. It is sent once the window has no other usage.
        if time.is_zero() || usage.total() <= bytes {
            return true;
        }
        usage.take_back(bytes);
        self.decide(quota::CONSUMER, time);
        false
    }

    /// Whether this many partitions may be created or deleted. A client that doesn't support the
    /// quota error is allowed, and throttled afterwards.
    pub fn may_change(&self, partitions: usize, supports_error: bool, now: Instant) -> bool {
        let Some(Limited { quota, usage }) = &self.changed else {
            return true;
        };
        let mut usage = usage.lock().unpoisoned();
        let mut time = usage.wait(*quota, now);
        let may = time.is_zero() || !supports_error;
        if may {
            usage.take(partitions as f64);
        }
        if !supports_error {
            time = usage.wait(*quota, now);
        }
        self.decide(quota::MUTATION, time);
        may
    }

    fn decide(&self, quota: &'static str, time: Duration) {
        let mut decided = self.decided.lock().unpoisoned();
        *decided = decided.or_longer(Delay { quota, time });
    }

    /// The delay that the handler of the current request has imposed.
    pub fn decided(&self) -> Delay {
        std::mem::take(&mut *self.decided.lock().unpoisoned())
    }
}

/// Caches the client of a connection's last request, until its quotas change.
#[derive(Debug, Default)]
pub struct Cached {
    is_limited: AtomicBool,
    found: Mutex<Option<Found>>,
}

#[derive(Debug)]
struct Found {
    version: u64,
    client_id: Box<str>,
    client: Arc<Client>,
}

impl Cached {
    /// Returns the client, or `None` if no quota applies to it.
    pub fn client(&self) -> Option<Arc<Client>> {
        if !self.is_limited.load(Ordering::Relaxed) {
            return None;
        }
        let found = self.found.lock().unpoisoned();
        found.as_ref().map(|found| found.client.clone())
    }

    /// Returns the cached client. Repeats the lookup first if the quota version, the user or the
    /// client id has changed.
    pub(super) fn client_of(
        &self,
        version: u64,
        (user, client_id): (&str, &str),
        look_up: impl FnOnce() -> Client,
    ) -> Option<Arc<Client>> {
        let mut found = self.found.lock().unpoisoned();
        let is_current = |found: &Found| {
            found.version == version
                && *found.client_id == *client_id
                && *found.client.user == *user
        };
        if !found.as_ref().is_some_and(is_current) {
            let client = Arc::new(look_up());
            (self.is_limited).store(client.is_limited(), Ordering::Relaxed);
            *found = Some(Found {
                version,
                client_id: client_id.into(),
                client,
            });
        }
        drop(found);
        self.client()
    }

    pub(super) fn forget(&self) {
        if self.is_limited.load(Ordering::Relaxed) {
            self.is_limited.store(false, Ordering::Relaxed);
            *self.found.lock().unpoisoned() = None;
        }
    }
}
