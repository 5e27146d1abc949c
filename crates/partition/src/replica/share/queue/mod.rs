//! Queues: share-partitions whose records wait for a retry backoff, for an earlier record of their
//! key, or for their timestamp.
//!
//! Nothing about waiting is replicated. The leader reads the keys and timestamps of the unsettled
//! records ahead into a `backlog`, and a `schedule` selects the records for each fetch. A new
//! leader reads them again, and restarts each backoff from the stored delivery count. A waiting
//! record holds no lock. At the limit of waiting records, the leader stops reading ahead.
//!
//! This file connects the schedule to the clocks, the commits and the broker's `memory`. A group
//! without [`QueueRules`] has no queue.
//!
//! Lock order: a group's acquisitions, the partition's view, then the group's queue.

mod backlog;
mod memory;
mod rules;
mod schedule;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use drave_api::share::WaitingRecords;
use drave_metadata::state::image::Image;
use drave_protocol::batches::Batch;
use drave_protocol::record_page::RecordPage;
use drave_storage::Unpoisoned;
use siphasher::sip::SipHasher13;
use tokio::time::Instant;

use self::backlog::Now;
pub use self::memory::QueueMemory;
use self::memory::{Account, Source};
pub use self::rules::QueueRules;
pub use self::schedule::{Demand, Step};
use self::schedule::{Ledger, Schedule};
use super::acquisitions::AcquiredRange;
use super::{ShareError, Sharing, millis};
use crate::limits::SHARE_PAGE_RECORDS_MAX;
use crate::replica::Partition;
use crate::state::share::ranges::Span;

/// A queue without a fetch for this long is discarded if memory is scarce.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// The queue of one revision of a share-partition.
#[derive(Debug)]
pub(super) struct Queue {
    schedule: Schedule,
    account: Account,
    revision: u64,
    prefix_version: u64,
    fetched_at: Instant,
    /// The origin of the monotonic time.
    zero: Instant,
}

impl Sharing {
    /// Reports records whose locks have ended to the queue. Returns whether there is a queue. The
    /// caller holds the lock of the acquisitions.
    pub(super) fn unlocked(&self, spans: impl Iterator<Item = Span>) -> bool {
        let mut queue = self.queue.lock().unpoisoned();
        let Some(queue) = queue.as_mut() else {
            return false;
        };
        let now = millis(queue.zero.elapsed());
        spans.for_each(|span| queue.schedule.unlocked(span, now));
        true
    }

    pub(super) fn member_left(&self, member: &str) {
        if let Some(queue) = self.queue.lock().unpoisoned().as_mut() {
            queue.schedule.member_left(member);
        }
    }

    pub(super) fn discard_queue(&self) {
        *self.queue.lock().unpoisoned() = None;
    }
}

impl Partition {
    /// Runs a function on the group's up-to-date schedule; `None` if the group has no valid queue.
    fn with_schedule<T>(
        &self,
        sharing: &Sharing,
        call: impl FnOnce(&mut Schedule, &mut Ledger<'_>) -> T,
    ) -> Option<T> {
        let called = self.shares.with(sharing, |locks, stored| {
            let mut queue = sharing.queue.lock().unpoisoned();
            let queue = queue.as_mut().filter(|it| it.revision == stored.revision)?;
            let mut ledger = Ledger {
                locks,
                stored,
                spare_records: 0,
                window_bytes: queue.account.window_bytes(),
            };
            let now = Now {
                monotonic: self.shares.now(),
                timestamp: self.clock.now_ms(),
            };
            queue.schedule.advance(&ledger, now);
            queue.account.set_records(queue.schedule.backlog.count());
            ledger.spare_records = queue.account.spare_records();
            let result = call(&mut queue.schedule, &mut ledger);
            queue.account.set_records(queue.schedule.backlog.count());
            Some(result)
        });
        called.ok().flatten()
    }

    /// A share group's waiting records; `None` unless this replica leads and has the group's queue.
    pub(crate) fn waiting_records(&self, group: &str) -> Option<WaitingRecords> {
        let sharing = self.shares.get(group, self.serving_epoch()?)?;
        self.with_schedule(&sharing, |it, ledger| it.waiting(ledger.stored))
    }

    /// Frees the queues of earlier leader epochs, and of groups that were deleted, reset,
    /// reconfigured or abandoned. Returns the groups that are at the limit of waiting records.
    pub(crate) fn sweep_queues(&self, image: &Image) -> Vec<String> {
        let groups = Vec::from_iter(self.shares.led.lock().unpoisoned().groups.values().cloned());
        let mut limited = Vec::new();
        for sharing in groups {
            (sharing.queue.lock().unpoisoned())
                .take_if(|it| it.account.is_scarce() && it.fetched_at.elapsed() > IDLE_MAX);
            let rules = QueueRules::of(image, &sharing.group)
                .filter(|_| self.serving_epoch() == Some(sharing.leader_epoch));
            let is_limited = self.with_schedule(&sharing, |it, _| {
                (Some(it.backlog.rules) == rules).then(|| it.is_limit_reached())
            });
            match is_limited.flatten() {
                Some(true) => limited.push(sharing.group.clone()),
                Some(false) => {}
                None => sharing.discard_queue(),
            }
        }
        limited
    }
}

/// A fetch's access to a queue. The fetch must hold [`Sharing::reading`]. If the queue is discarded
/// meanwhile, the fetch gets no records and retries immediately.
pub struct QueueFetch<'a> {
    replica: &'a Partition,
    sharing: &'a Arc<Sharing>,
    memory: &'a QueueMemory,
    source: Source,
}

impl<'a> QueueFetch<'a> {
    /// Creates the group's queue, unless it exists and has these rules.
    pub fn begin(
        replica: &'a Partition,
        sharing: &'a Arc<Sharing>,
        memory: &'a Arc<QueueMemory>,
        rules: QueueRules,
    ) -> Result<QueueFetch<'a>, ShareError> {
        let (shares, prefix_version) = (&replica.shares, replica.log.prefix().version);
        shares.commits.with_tickets(|it| it.revoke(&sharing.group));
        let id = shares.with(sharing, |_, stored| {
            let mut queue = sharing.queue.lock().unpoisoned();
            queue
                .take_if(|it| it.revision != stored.revision || it.schedule.backlog.rules != rules);
            let queue = queue.get_or_insert_with(|| Queue {
                schedule: Schedule::new(rules, stored),
                account: Account::open(memory),
                revision: stored.revision,
                prefix_version,
                fetched_at: shares.zero,
                zero: shares.zero,
            });
            if queue.prefix_version != prefix_version {
                queue.prefix_version = prefix_version;
                queue.schedule.compacted();
            }
            queue.fetched_at = Instant::now();
            queue.account.id
        })?;
        Ok(QueueFetch {
            replica,
            sharing,
            memory,
            source: (id, prefix_version),
        })
    }

    /// Returns the next step of the fetch.
    pub fn plan(&self, demand: &Demand) -> Step {
        let step = (self.replica).with_schedule(self.sharing, |it, ledger| it.plan(ledger, demand));
        step.unwrap_or(Step::Wait(Some(Duration::ZERO)))
    }

    /// The time after which a fetch without records has to end, whatever its own deadline is.
    pub fn prefetch_wait(&self, demand: &Demand) -> Option<Duration> {
        (self.replica).with_schedule(self.sharing, |it, ledger| it.prefetch_wait(ledger, demand))?
    }

    /// Returns a cached page that covers `offset`.
    pub fn cached(&self, offset: i64) -> Option<Arc<RecordPage>> {
        self.memory.page(self.source, offset)
    }

    /// Caches a page of [`decode_page`].
    pub fn cache(&self, page: Arc<RecordPage>) {
        self.memory.cache(self.source, page);
    }

    /// Adds the records of a page from offset `start` on, and settles the offsets without records.
    pub fn add(&self, page: &RecordPage, start: i64) {
        let end = page.offsets().end;
        let unreadable = self.replica.with_schedule(self.sharing, |it, ledger| {
            it.record_bytes = page.memory_bytes() / page.records_from(0).len().max(1);
            let unreadable = it.add(ledger, Span { start, end }, page.records_from(start));
            (ledger.stored.revision, unreadable)
        });
        // The commit is not awaited. It wakes the waiting fetches.
        if let Some(unreadable) = unreadable {
            self.replica.shares.store(self.sharing, unreadable);
        }
    }

    /// Acquires records of [`Step::Deliver`], except those that are no longer available.
    pub fn acquire(&self, demand: &Demand, offsets: &[i64]) -> Vec<AcquiredRange> {
        let acquired = (self.replica).with_schedule(self.sharing, |it, ledger| {
            it.acquire(ledger, demand, offsets)
        });
        acquired.unwrap_or_default()
    }
}

/// Decodes the first records from offset `from` on; see [`RecordPage::decode`].
pub fn decode_page<'a>(batches: impl Iterator<Item = (Batch<'a>, bool)>, from: i64) -> RecordPage {
    // The hash needs no secret: a collision has the same effect as a record with the other key.
    RecordPage::decode(batches, from, SHARE_PAGE_RECORDS_MAX, &SipHasher13::new())
}
