//! Share consumers that read the topic and record every delivery. They accept, release and reject
//! records. They also crash while holding records, or pause until their acquisition locks have
//! expired, and then resume.
//!
//! Each member fetches from all partitions, regardless of its assignment. A leader distributes its
//! records among all members that fetch, so a few members are enough to cause contention.

mod actions;
mod group;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_primitives::CollectTree;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::actions::{Action, ActionPicker};
pub(super) use self::group::{ShareGroup, group, reached_ends, remove_configs};
use super::clock::Clock;
use super::consumers;
use super::producers::{Counters, PAUSE};
use crate::history::{
    Acknowledged, Acknowledgement, Client, Delivery, DeliveryAction, LostFetch, SharedRecord,
    Shares,
};
use drave_client::{
    AcknowledgeType, Acknowledgements, Acquired, ClientError, Cluster, HEARTBEAT_INTERVAL,
    ShareFetchConfig, ShareFetched, ShareMember, ShareSession, leader_epochs,
};

/// Time limit for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The error code that proves that an acknowledgement had no effect.
pub(super) const INVALID_RECORD_STATE: i16 = 121;

/// Once the producers have stopped, a broker without records must not delay the others' backlog.
fn config(has_stopped: bool) -> ShareFetchConfig {
    ShareFetchConfig {
        wait: Duration::from_millis(if has_stopped { 20 } else { 100 }),
        timeout: RESPONSE_TIMEOUT,
        bytes_max: 1 << 20,
        records_max: 500,
    }
}

pub(super) struct ShareConsumerTask {
    pub(super) cluster: Cluster,
    pub(super) topic: String,
    pub(super) clock: Clock,
    pub(super) counters: Arc<Counters>,
    /// Set when the producers stop. From then on, the member is not interrupted and accepts records
    /// where possible.
    pub(super) has_stopped: watch::Receiver<bool>,
}

/// Runs a member until the scenario stops.
pub(super) async fn share(
    task: ShareConsumerTask,
    number: u32,
    stop: watch::Receiver<bool>,
) -> Shares {
    let mut consumer = ShareConsumer {
        number,
        chance: ActionPicker::new(number),
        member: ShareMember::new(&task.cluster, &group(&task.topic), &task.topic),
        cluster: task.cluster.with_own_connections(),
        sessions: BTreeMap::new(),
        leaders: BTreeMap::new(),
        beat_at: Instant::now(),
        shares: Shares::default(),
        task,
    };
    while !*stop.borrow() {
        if Instant::now() >= consumer.beat_at {
            consumer.beat().await;
        }
        if consumer.leaders.is_empty() {
            consumer.note_activity();
            sleep(PAUSE).await;
        }
        for (broker, partitions) in consumer.leaders.clone() {
            if consumer.leaders.is_empty() {
                // The member has left, and its replacement has not joined yet.
                break;
            }
            if consumer.take_turn(broker, &partitions).await.is_err() {
                consumer.note_activity();
                consumer.beat_at = Instant::now();
                sleep(PAUSE).await;
            }
        }
    }
    consumer.leave().await;
    consumer.shares
}

struct ShareConsumer {
    task: ShareConsumerTask,
    number: u32,
    chance: ActionPicker,
    member: ShareMember,
    /// Connections to the leaders, which are closed when the member crashes.
    cluster: Cluster,
    /// Share sessions by broker id.
    sessions: BTreeMap<i32, OpenSession>,
    /// Partitions by the broker that leads them; empty before the member has joined.
    leaders: BTreeMap<i32, BTreeSet<i32>>,
    /// When the next heartbeat is due.
    beat_at: Instant,
    shares: Shares,
}

/// A share session, and the last known leader epochs of the broker's partitions.
struct OpenSession {
    session: ShareSession,
    epochs: BTreeMap<i32, i32>,
}

/// Acquired records that are not acknowledged yet.
struct AcquiredRecords {
    /// Index of the first delivery in the history.
    first: usize,
    acknowledgements: BTreeMap<i32, Acknowledgements>,
    lock: Duration,
}

impl ShareConsumer {
    /// Sends a heartbeat and refreshes the partition leaders. Without a response, the member keeps
    /// its current state.
    async fn beat(&mut self) {
        self.beat_at = Instant::now() + HEARTBEAT_INTERVAL;
        timeout(RESPONSE_TIMEOUT, self.member.heartbeat())
            .await
            .ok();
        let Ok(leaders) = self.cluster.leaders(&self.task.topic, false).await else {
            return;
        };
        self.leaders.clear();
        let has_joined = !self.member.partitions().is_empty();
        let leaders = (0..).zip(leaders).filter(|(_, leader)| *leader >= 0);
        for (partition, leader) in leaders.filter(|_| has_joined) {
            self.leaders.entry(leader).or_default().insert(partition);
        }
        let leaders = &self.leaders;
        self.sessions
            .retain(|broker, _| leaders.contains_key(broker));
    }

    /// Fetches from a broker and acknowledges the records. An error ends the session.
    async fn take_turn(
        &mut self,
        broker: i32,
        partitions: &BTreeSet<i32>,
    ) -> Result<(), ClientError> {
        let mut open = match self.sessions.remove(&broker) {
            Some(open) => open,
            None => self.open(broker, partitions).await?,
        };
        if let Some(given) = self.fetch(broker, &mut open, partitions).await? {
            let has_stopped = *self.task.has_stopped.borrow();
            match self.chance.next(has_stopped) {
                Action::Works(time) => sleep(time).await,
                Action::Pauses(more) => sleep(given.lock + more).await,
                Action::Crashes => {
                    drop(open);
                    self.sessions.clear();
                    self.cluster = self.task.cluster.with_own_connections();
                    sleep(PAUSE).await;
                    return Ok(());
                }
                Action::Leaves => {
                    self.sessions.insert(broker, open);
                    self.leave().await;
                    return Ok(());
                }
            }
            self.acknowledge(&mut open.session, &given).await?;
        }
        self.sessions.insert(broker, open);
        Ok(())
    }

    async fn open(
        &self,
        broker: i32,
        partitions: &BTreeSet<i32>,
    ) -> Result<OpenSession, ClientError> {
        let session = self.member.session(self.cluster.broker(broker).await?);
        let epochs = self.epochs(&session, partitions).await?;
        Ok(OpenSession { session, epochs })
    }

    async fn epochs(
        &self,
        session: &ShareSession,
        partitions: &BTreeSet<i32>,
    ) -> Result<BTreeMap<i32, i32>, ClientError> {
        let partitions: Vec<i32> = partitions.iter().copied().collect();
        let topic = &self.task.topic;
        leader_epochs(session.leader(), topic, &partitions, RESPONSE_TIMEOUT).await
    }

    /// Fetches records and adds them to the history. Returns `None` if there were no records.
    async fn fetch(
        &mut self,
        broker: i32,
        open: &mut OpenSession,
        partitions: &BTreeSet<i32>,
    ) -> Result<Option<AcquiredRecords>, ClientError> {
        let sent_us = self.task.clock.now_us();
        let none = BTreeMap::new();
        let config = config(*self.task.has_stopped.borrow());
        let fetched = open.session.fetch(partitions, &none, &config).await;
        let arrived_us = self.task.clock.now_us();
        let ShareFetched { lock, acquired, .. } = match fetched {
            Ok(fetched) => fetched,
            Err(error) => {
                let failed = partitions.iter().map(|partition| (*partition, &error));
                self.note_failed(failed, sent_us);
                return Err(error);
            }
        };
        let failed = acquired.iter();
        let failed = failed.filter_map(|(partition, it)| Some((*partition, it.as_ref().err()?)));
        self.note_failed(failed, sent_us);
        if acquired.values().all(Result::is_err) {
            if !acquired.is_empty() {
                sleep(PAUSE).await;
            }
            return Ok(None);
        }
        self.note_activity();
        (self.task.counters.last_delivery_us).fetch_max(arrived_us, Ordering::Relaxed);
        // The acquired records are recorded even if the request for the leader epochs fails.
        let now = self.epochs(&open.session, partitions).await;
        let before = std::mem::replace(&mut open.epochs, now.unwrap_or_default());
        let mut given = AcquiredRecords {
            first: self.shares.deliveries.len(),
            acknowledgements: BTreeMap::new(),
            lock,
        };
        for (partition, acquired) in acquired {
            let Ok(acquired) = acquired else { continue };
            let (records, acknowledgements) = self.treat(&acquired);
            given.acknowledgements.insert(partition, acknowledgements);
            let client = Client::ShareConsumer(self.number);
            self.task
                .counters
                .responded(client, partition as u32, broker, arrived_us);
            let epoch = before.get(&partition).copied();
            self.shares.deliveries.push(Delivery {
                member: self.number,
                partition: partition as u32,
                leader_epoch: epoch.filter(|epoch| open.epochs.get(&partition) == Some(epoch)),
                sent_us,
                arrived_us,
                lock_us: lock.as_micros() as u64,
                records,
                acknowledgement: None,
            });
        }
        Ok(Some(given))
    }

    /// Chooses the acknowledgement type of each record.
    fn treat(&mut self, acquired: &Acquired) -> (Vec<SharedRecord>, Acknowledgements) {
        let has_stopped = *self.task.has_stopped.borrow();
        let gaps = acquired.gaps.iter();
        let mut acknowledgements: Acknowledgements = gaps
            .map(|offset| (*offset, AcknowledgeType::Gap))
            .collect_tree();
        let records = acquired.records.iter().map(|it| {
            let seen = consumers::seen(&it.record);
            let treatment = self.chance.treatment(&seen, has_stopped);
            let kind = match treatment {
                DeliveryAction::Accepted => AcknowledgeType::Accept,
                DeliveryAction::Released => AcknowledgeType::Release,
                DeliveryAction::Rejected => AcknowledgeType::Reject,
            };
            acknowledgements.insert(seen.offset, kind);
            SharedRecord {
                seen,
                delivery_count: it.delivery_count,
                treatment,
            }
        });
        let records = records.collect();
        (records, acknowledgements)
    }

    async fn acknowledge(
        &mut self,
        session: &mut ShareSession,
        given: &AcquiredRecords,
    ) -> Result<(), ClientError> {
        let sent_us = self.task.clock.now_us();
        let answered = session
            .acknowledge(&given.acknowledgements, RESPONSE_TIMEOUT)
            .await;
        let answered_us = self.task.clock.now_us();
        for delivery in &mut self.shares.deliveries[given.first..] {
            let outcome = match &answered {
                Ok(results) => outcome(results.get(&(delivery.partition as i32))),
                Err(error) => unknown(error),
            };
            delivery.acknowledgement = Some(Acknowledgement {
                sent_us,
                answered_us,
                outcome,
            });
        }
        answered.map(|_| ())
    }

    /// Closes the sessions, which releases the unacknowledged records, and replaces this member
    /// with a new one.
    async fn leave(&mut self) {
        for (_, open) in std::mem::take(&mut self.sessions) {
            open.session.end(RESPONSE_TIMEOUT).await.ok();
        }
        self.leaders.clear();
        self.beat_at = Instant::now();
        let topic = &self.task.topic;
        let next = ShareMember::new(&self.task.cluster, &group(topic), topic);
        let left = std::mem::replace(&mut self.member, next);
        timeout(RESPONSE_TIMEOUT, left.leave()).await.ok();
    }

    /// Records the partitions whose fetch failed. Unless the broker returned an error code, it may
    /// have delivered records that never arrived.
    fn note_failed<'e>(
        &mut self,
        failed: impl Iterator<Item = (i32, &'e ClientError)>,
        sent_us: u64,
    ) {
        let failed: Vec<_> = failed.collect();
        if failed.is_empty() {
            return;
        }
        self.note_activity();
        // The leaders may have changed.
        self.beat_at = Instant::now();
        let unanswered = failed.iter().filter(|(_, error)| error.code().is_none());
        let partitions: Vec<u32> = unanswered.map(|(partition, _)| *partition as u32).collect();
        if !partitions.is_empty() {
            let lost = LostFetch {
                partitions,
                sent_us,
            };
            self.shares.lost_fetches.push(lost);
        }
    }

    fn note_activity(&self) {
        let now_us = self.task.clock.now_us();
        let last_us = &self.task.counters.last_shared_us;
        last_us.fetch_max(now_us, Ordering::Relaxed);
    }
}

fn outcome(result: Option<&Result<(), ClientError>>) -> Acknowledged {
    match result {
        Some(Ok(())) => Acknowledged::Done,
        Some(Err(error)) if error.code() == Some(INVALID_RECORD_STATE) => Acknowledged::Refused,
        Some(Err(error)) => unknown(error),
        None => Acknowledged::Unknown {
            error: "the response has no result for the partition".to_owned(),
        },
    }
}

fn unknown(error: &ClientError) -> Acknowledged {
    let error = error.to_string();
    Acknowledged::Unknown { error }
}
