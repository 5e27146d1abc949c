//! The partitions of a fetch session or of a request without one, and which of them must be read.
//!
//! A fetch skips a partition only while it is *idle*: its last read had no error and found the
//! consumer at the end of the log, and nothing that affects the result has changed since.
//!
//! | Change | Detected by |
//! | --- | --- |
//! | Records, high watermark, last stable offset, log start offset, release of withheld records, a restored checkpoint, a closed replica | The partition's waiters |
//! | Fetch offset, leader epoch or size limit of the partition | The request, which lists it |
//! | Loss of leadership or quorum, a new leader epoch | [`Conditions`] |
//! | Deletion, reassignment, configs, ACLs, roles | [`Conditions`] |
//! | Connection, re-authentication, isolation level, API version | [`Conditions`] |
//! | Read leases and preferred read replicas, which depend on time | [`Consumer::scan_interval`] |
//! | An error, a redirect, or records that were returned or left out | The partition is not idle |
//! | A response that was cancelled or suppressed by a quota | The next request reads everything |
//!
//! Skipping only omits a partition from a response. Records and offsets are sent only after a read,
//! with all its checks. All partitions are read at each scan interval, so a missed change could
//! delay a consumer, but not stall it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_metadata::state::acls::Subject;
use drave_metadata::state::image::Image;
use drave_protocol::fetch::{FetchPartition, FetchRequest};
use drave_protocol::wire::TopicRef;
use tokio::time::Instant;

use crate::replica::Partition;
use crate::replica::readers::LastFetch;
use crate::requests::Partitions;
use crate::requests::registry::Registry;
use crate::state::isolation::Isolation;
use crate::state::view::Offsets;
pub use crate::state::waiters::Revision;
use crate::state::waiters::Waiter;

/// A partition to fetch.
#[derive(Debug)]
pub struct SessionPartition {
    /// The topic as the request identifies it.
    pub topic: TopicRef,
    /// The partition's fetch parameters.
    pub partition: FetchPartition,
    /// Offsets in the last response of this session. The partition is left out of responses while
    /// they stay the same and there are no records.
    pub last_sent: Option<Offsets>,
    /// Weak, because an abandoned session must not keep a closed replica in memory.
    watched: Weak<Partition>,
}

/// The properties of a request that affect the result of every partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Identifies the connection, and with it the listener and the client's address.
    pub connection: u64,
    /// The API version.
    pub version: i16,
    /// The isolation level.
    pub isolation: Isolation,
    /// The client, unless its permissions are unrestricted.
    pub subject: Option<Subject>,
    /// The longest time for which an idle partition is skipped.
    pub scan_interval: Duration,
}

/// The state that affects many partitions at once. After any change, all partitions are read.
pub struct Conditions {
    consumer: Consumer,
    /// Compared by address, which the weak reference keeps from being reused.
    registry: Weak<Registry>,
    /// Authorization uses the newest image, which can be ahead of the registry.
    image: Weak<Image>,
    leaderships_lost: u64,
}

impl Conditions {
    /// Must be called before the partitions are looked up.
    pub fn of(partitions: &Partitions, consumer: &Consumer) -> Conditions {
        Conditions {
            consumer: consumer.clone(),
            registry: Arc::downgrade(&partitions.registry.load()),
            image: Arc::downgrade(&partitions.image()),
            leaderships_lost: partitions.raft.leaderships_lost(),
        }
    }
}

impl PartialEq for Conditions {
    fn eq(&self, other: &Conditions) -> bool {
        self.consumer == other.consumer
            && self.registry.ptr_eq(&other.registry)
            && self.image.ptr_eq(&other.image)
            && self.leaderships_lost == other.leaderships_lost
    }
}

/// The partitions of a fetch, like Kafka's `FetchContext`. Each partition has a slot index
/// (`place`), which is stable until the client removes the partition from its session.
#[derive(Default)]
pub struct FetchContext {
    /// The partitions, indexed by slot.
    partitions: Vec<Option<SessionPartition>>,
    free_places: Vec<usize>,
    /// The slot of each partition. Empty without a session.
    places: HashMap<(TopicRef, i32), usize>,
    /// The slots to read next, in addition to the dirty slots of `waiter`.
    due: Vec<usize>,
    waiter: Arc<Waiter>,
    /// The conditions and the time of the last read of all partitions.
    scanned: Option<(Conditions, Instant)>,
    /// Whether the last request is still without a response.
    is_unfinished: bool,
    /// The idle partitions report this as the consumer's last fetch. Each scan replaces it.
    last_fetch: Option<LastFetch>,
    /// The slot at which reading begins, so that no partition starves.
    pub first: usize,
}

fn listed(request: &FetchRequest) -> impl Iterator<Item = (&TopicRef, &FetchPartition)> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| topic.partitions.iter().map(|it| (&topic.topic, it)))
}

impl SessionPartition {
    fn new(topic: TopicRef, partition: &FetchPartition) -> SessionPartition {
        SessionPartition {
            topic,
            partition: partition.clone(),
            last_sent: None,
            watched: Weak::new(),
        }
    }
}

impl FetchContext {
    pub(crate) fn without_session(request: &FetchRequest) -> FetchContext {
        let new = |(topic, it): (&TopicRef, _)| Some(SessionPartition::new(topic.clone(), it));
        let mut context = FetchContext::default();
        context.partitions = listed(request).map(new).collect();
        context
    }

    /// Applies the next request of a session. If the previous request has not finished, its reads
    /// may not have reached the client, so all partitions are read again.
    pub(crate) fn begin(&mut self, request: &FetchRequest) {
        if std::mem::replace(&mut self.is_unfinished, true) {
            self.scanned = None;
        }
        for topic in &request.topics {
            let (mut key, mut copy) = ((topic.topic.clone(), 0), None);
            for partition in &topic.partitions {
                key.1 = partition.index;
                let place = self.places.get(&key).copied().unwrap_or_else(|| {
                    let topic = copy.get_or_insert_with(|| topic.topic.without_frame());
                    self.add(SessionPartition::new(topic.clone(), partition))
                });
                self.partition_mut(place).partition = partition.clone();
                self.due.push(place);
            }
        }
        for topic in &request.forgotten_topics {
            let mut key = (topic.topic.clone(), 0);
            for index in &topic.partitions {
                key.1 = *index;
                if let Some(place) = self.places.remove(&key) {
                    self.unwatch(place);
                    self.partitions[place] = None;
                    self.free_places.push(place);
                }
            }
        }
    }

    fn add(&mut self, partition: SessionPartition) -> usize {
        let place = self.free_places.pop().unwrap_or_else(|| {
            self.partitions.push(None);
            self.partitions.len() - 1
        });
        (self.places).insert((partition.topic.clone(), partition.partition.index), place);
        self.partitions[place] = Some(partition);
        place
    }

    /// The number of partitions.
    pub fn len(&self) -> usize {
        self.partitions.len() - self.free_places.len()
    }

    /// Whether there are no partitions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of slots, including the free ones.
    pub(crate) fn capacity(&self) -> usize {
        self.partitions.len()
    }

    /// The partition in a slot that [`FetchContext::take_due`] has returned.
    pub fn partition(&self, place: usize) -> &SessionPartition {
        self.partitions[place].as_ref().expect("a used place")
    }

    /// Like [`FetchContext::partition`], but returns a mutable reference.
    pub fn partition_mut(&mut self, place: usize) -> &mut SessionPartition {
        self.partitions[place].as_mut().expect("a used place")
    }

    /// Returns the slots to read now, in ascending order. The caller passes each slot to
    /// [`FetchContext::keep_due`], or to [`FetchContext::watch`] if its partition is idle.
    pub fn take_due(&mut self, conditions: Conditions, now: Instant) -> Vec<usize> {
        let mut due = std::mem::take(&mut self.due);
        self.waiter.take_changed(&mut due);
        let is_current = self.scanned.as_ref().is_some_and(|(before, at)| {
            *before == conditions && now < *at + conditions.consumer.scan_interval
        });
        if is_current {
            due.sort_unstable();
            due.dedup();
        } else {
            due = (0..self.partitions.len()).collect();
            (self.scanned, self.last_fetch) = (Some((conditions, now)), None);
        }
        due.retain(|place| self.partitions[*place].is_some());
        due
    }

    /// Includes a slot in the next result of [`FetchContext::take_due`].
    pub fn keep_due(&mut self, place: usize) {
        self.due.push(place);
    }

    /// Schedules a slot for reading as soon as `replica` has changed since `revision`.
    pub fn watch(&mut self, place: usize, replica: &Arc<Partition>, revision: Revision) {
        if self.partition(place).watched.as_ptr() != Arc::as_ptr(replica) {
            self.unwatch(place);
            self.partition_mut(place).watched = Arc::downgrade(replica);
        }
        let waiters = &replica.view.waiters;
        waiters.add(&self.waiter, place);
        if waiters.revision() != revision {
            self.waiter.mark(place);
        }
    }

    fn unwatch(&mut self, place: usize) {
        let watched = std::mem::take(&mut self.partition_mut(place).watched);
        if watched.ptr_eq(&Weak::new()) {
            return;
        }
        if let Some(replica) = watched.upgrade() {
            replica.view.waiters.remove(&self.waiter);
            if let Some(last_fetch) = &self.last_fetch {
                replica.readers.unfollow(last_fetch);
            }
        }
        self.waiter.unregistered(place);
    }

    /// Returns when the watched partitions have `bytes` of new data, or have changed since they
    /// were read.
    pub async fn wait(&self, isolation: Isolation, bytes: i64) {
        self.waiter.begin_wait(isolation, bytes);
        self.waiter.woken().await;
    }

    /// Counts the session's requests that skip an idle partition as fetches by the client.
    pub fn note_idle_reader(&mut self, replica: &Partition, client: (&str, IpAddr), now_ms: i64) {
        let last_fetch = self.last_fetch.get_or_insert_default();
        (replica.readers).follow(client.0, client.1, now_ms, last_fetch);
    }

    /// Ends a request whose response is complete.
    pub fn finish(&mut self, now_ms: i64) {
        self.is_unfinished = false;
        if let Some(last_fetch) = &self.last_fetch {
            last_fetch.set(now_ms);
        }
    }
}

impl Drop for FetchContext {
    fn drop(&mut self) {
        let partitions = self.partitions.iter().flatten();
        for replica in partitions.filter_map(|it| it.watched.upgrade()) {
            replica.view.waiters.remove(&self.waiter);
        }
    }
}

#[cfg(test)]
impl FetchContext {
    pub(crate) fn all(&self) -> impl Iterator<Item = &SessionPartition> {
        self.partitions.iter().flatten()
    }
}
