//! The operator's replication throttles, as token buckets.
//!
//! A bucket belongs to one rate. A changed rate gets a new bucket and wakes all waiting replicas,
//! so no debt survives the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_storage::{GroupId, RateLimiter, Unpoisoned};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep_until};

/// A bucket accumulates tokens for at most this long.
const BURST: Duration = Duration::from_millis(100);
/// A throttled append holds at most the rate divided by this number.
const APPENDS_PER_SECOND: u64 = 4;

/// Rates for the replicas that catch up, in bytes per second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Throttle {
    /// The rate for all throttled replicas together.
    pub in_total: Option<u64>,
    /// The rate for the throttled replicas on each broker.
    pub by_broker: BTreeMap<u32, u64>,
    /// The throttled replicas: groups and brokers.
    pub replicas: BTreeSet<(GroupId, u32)>,
}

struct Bucket {
    rate: u64,
    /// Serves the waiting replicas in order.
    queue: Arc<tokio::sync::Mutex<()>>,
    limiter: Mutex<RateLimiter>,
}

impl Bucket {
    /// Reuses the `old` bucket if its rate is unchanged.
    fn with_rate(old: Option<&Arc<Bucket>>, rate: u64) -> Arc<Bucket> {
        let rate = rate.max(1);
        let kept = old.filter(|old| old.rate == rate).cloned();
        kept.unwrap_or_else(|| {
            let limiter = RateLimiter::new(rate as f64);
            Arc::new(Bucket {
                rate,
                queue: Arc::default(),
                limiter: Mutex::new(limiter.with_burst(BURST, Instant::now().into_std())),
            })
        })
    }

    /// When the debt will be paid off, if there is any.
    fn paid_at(&self) -> Option<Instant> {
        let paid_at = Instant::from_std(self.limiter.lock().unpoisoned().paid_at()?);
        (paid_at > Instant::now()).then_some(paid_at)
    }

    /// Waits until earlier callers are served and the token bucket is no longer in debt.
    async fn ready(&self) -> OwnedMutexGuard<()> {
        let turn = self.queue.clone().lock_owned().await;
        while let Some(paid_at) = self.paid_at() {
            sleep_until(paid_at).await;
        }
        turn
    }
}

#[derive(Default)]
struct Buckets {
    throttle: Throttle,
    in_total: Option<Arc<Bucket>>,
    by_broker: BTreeMap<u32, Arc<Bucket>>,
}

impl Buckets {
    fn of(&self, replica @ (_, broker): (GroupId, u32)) -> Vec<Arc<Bucket>> {
        if !self.throttle.replicas.contains(&replica) {
            return Vec::new();
        }
        let to_broker = self.by_broker.get(&broker).into_iter();
        to_broker.chain(&self.in_total).cloned().collect()
    }
}

/// The throttles of all groups that a node leads.
#[derive(Default)]
pub(crate) struct Throttles(watch::Sender<Buckets>);

impl Throttles {
    pub(crate) fn set(&self, throttle: Throttle) {
        self.0.send_if_modified(|old| {
            if old.throttle == throttle {
                return false;
            }
            // The debt of a finished or cancelled reassignment does not delay the next
            // reassignment.
            if old.throttle.replicas.is_disjoint(&throttle.replicas) {
                *old = Buckets::default();
            }
            let bucket = |broker, rate| Bucket::with_rate(old.by_broker.get(broker), rate);
            let rates = throttle.by_broker.iter();
            *old = Buckets {
                by_broker: rates
                    .map(|(id, rate)| (*id, bucket(id, *rate)))
                    .collect_tree(),
                in_total: (throttle.in_total)
                    .map(|it| Bucket::with_rate(old.in_total.as_ref(), it)),
                throttle,
            };
            true
        });
    }

    /// Whether appends wait for a rate that applies to the replica of a group on a broker.
    pub(crate) fn has_waiters(&self, replica: (GroupId, u32)) -> bool {
        let buckets = self.0.borrow().of(replica);
        buckets.iter().any(|it| it.queue.try_lock().is_err())
    }

    /// Waits until the replica may be sent an append of at most `bytes_max`.
    pub(crate) async fn admit(&self, replica: (GroupId, u32), bytes_max: usize) -> Tokens {
        let mut changes = self.0.subscribe();
        loop {
            let buckets = changes.borrow_and_update().of(replica);
            tokio::select! {
                biased;
                tokens = Tokens::take(buckets, bytes_max) => return tokens,
                _ = changes.changed() => {}
            }
        }
    }
}

/// Tokens that were taken in advance for one append.
pub(crate) struct Tokens {
    buckets: Vec<Arc<Bucket>>,
    pub(crate) bytes: usize,
}

impl Tokens {
    async fn take(buckets: Vec<Arc<Bucket>>, bytes_max: usize) -> Tokens {
        let (mut turns, mut bytes) = (Vec::new(), bytes_max as u64);
        for bucket in &buckets {
            turns.push(bucket.ready().await);
            bytes = bytes.min(bucket.rate.div_ceil(APPENDS_PER_SECOND));
        }
        let now = Instant::now().into_std();
        for bucket in &buckets {
            bucket.limiter.lock().unpoisoned().charge(bytes, now);
        }
        Tokens {
            buckets,
            bytes: bytes as usize,
        }
    }

    /// Adjusts the tokens taken to the actual size of the append.
    pub(crate) fn settle(self, bytes: usize) {
        for bucket in &self.buckets {
            (bucket.limiter.lock().unpoisoned()).settle(self.bytes as u64, bytes as u64);
        }
    }
}
