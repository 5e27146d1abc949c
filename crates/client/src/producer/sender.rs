//! Closes batches, sends them and reports their results, all in one task.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_primitives::Unpoisoned;
use kafka_protocol::messages::ProduceResponse;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::accumulator::{Batch, Open};
use super::worker::{Event, Worker};
use super::{BatchReport, Report, Shared};
use crate::cluster::Cluster;
use crate::error::{ClientError, check};
use crate::transactions::ProducerEpoch;
use crate::waits::Wait;

const REFRESH_PAUSE: Duration = Duration::from_millis(50);
const OUT_OF_ORDER_SEQUENCE: i16 = 45;
const DUPLICATE_SEQUENCE: i16 = 46;

pub(super) struct Broker {
    pub(super) requests: mpsc::Sender<Vec<Batch>>,
    pub(super) in_flight: usize,
}

pub(super) struct Sender {
    pub(super) shared: Arc<Shared>,
    pub(super) cluster: Cluster,
    pub(super) topic: Arc<str>,
    /// The producer id and epoch, if the producer is not transactional.
    pub(super) identity: ProducerEpoch,
    pub(super) numbering: Vec<Numbering>,
    pub(super) report: Report,
    pub(super) brokers: HashMap<i32, Broker>,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) refreshing: bool,
    /// Partition at which the next pass begins; it rotates so that no partition starves.
    pub(super) start: usize,
    /// Partitions whose records wait for a leader or a retry, with the reason.
    pub(super) stalled: HashMap<usize, Wait>,
}

/// Sequence numbers of a partition's batches: they begin at 0 with each producer epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbering {
    epoch: Option<ProducerEpoch>,
    /// [`Batch::order`] of the first batch with this epoch.
    first: u64,
}

impl Numbering {
    /// Returns the base sequence of the next batch.
    fn next(&mut self, epoch: ProducerEpoch, order: u64) -> i32 {
        if self.epoch != Some(epoch) {
            *self = Numbering {
                epoch: Some(epoch),
                first: order,
            };
        }
        // Sequences wrap to 0 after 2^31 - 1.
        ((order - self.first) & 0x7fff_ffff) as i32
    }
}

impl Sender {
    /// Not generic and not async, so that the task is compiled in this crate only.
    pub(super) fn spawn(self, inbox: mpsc::Receiver<Event>) -> JoinHandle<()> {
        tokio::spawn(self.run(inbox))
    }

    async fn run(mut self, mut inbox: mpsc::Receiver<Event>) {
        loop {
            let wake_at = self.send_ready();
            let sleep = async {
                match wake_at {
                    Some(time) => tokio::time::sleep_until(time).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                event = inbox.recv() => {
                    let Some(event) = event else { return };
                    self.handle(event);
                    while let Ok(event) = inbox.try_recv() {
                        self.handle(event);
                    }
                }
                () = self.shared.work.notified() => {}
                () = sleep => {}
            }
        }
    }

    /// Sends all batches that may be sent now; returns when to check again.
    fn send_ready(&mut self) -> Option<Instant> {
        let shared = self.shared.clone();
        let config = &shared.config;
        let now = Instant::now();
        let linger = if shared.flushing.load(Ordering::Acquire) {
            Duration::ZERO
        } else {
            config.linger
        };
        let in_turn = !linger.is_zero();
        loop {
            let mut wake_at: Option<Instant> = None;
            let mut leaderless = false;
            let mut requests: BTreeMap<i32, (usize, Vec<Batch>)> = BTreeMap::new();
            let mut to_close = Vec::new();
            let mut overdue = None;
            let deadline = now.checked_sub(config.delivery_timeout);
            {
                let mut state = shared.state.lock().unpoisoned();
                if state.failed.is_some() {
                    return None;
                }
                let buffer_full = state.buffered >= config.buffer_bytes;
                let linger = if buffer_full { Duration::ZERO } else { linger };
                let count = state.partitions.len();
                self.start = (self.start + 1) % count;
                for position in 0..count {
                    let partition = (self.start + position) % count;
                    let accumulator = &mut state.partitions[partition];
                    if deadline.is_some_and(|deadline| accumulator.waits_since(deadline)) {
                        overdue = Some(partition);
                    }
                    match accumulator.ready(now, linger, in_turn) {
                        Ok(()) => {}
                        Err(due) => {
                            wake_at = wake_at.into_iter().chain(due).min();
                            leaderless |= accumulator.leader < 0;
                            continue;
                        }
                    }
                    let leader = accumulator.leader;
                    let in_flight = self
                        .brokers
                        .get(&leader)
                        .map_or(0, |broker| broker.in_flight);
                    let (bytes, batches) = requests.entry(leader).or_default();
                    if in_flight >= config.in_flight_max || *bytes >= config.request_bytes {
                        continue;
                    }
                    accumulator.in_flight_to = leader;
                    if let Some((order, batch)) = accumulator.retry.pop_first() {
                        accumulator.in_flight.insert(order);
                        *bytes += batch.bytes.len();
                        batches.push(batch);
                        continue;
                    }
                    let next = accumulator
                        .full
                        .pop_front()
                        .or_else(|| accumulator.open.take());
                    if let Some(open) = next {
                        *bytes += open.builder.bytes();
                        accumulator.last_bytes = open.builder.bytes();
                        let order = accumulator.sent;
                        accumulator.begin(order);
                        accumulator.sent += open.builder.records() as u64;
                        to_close.push((leader, partition, order, open));
                    }
                }
            }
            if let Some(partition) = overdue {
                let seconds = config.delivery_timeout.as_secs_f64();
                let reason = self.cluster.no_leader(&self.topic, partition as i32);
                let reason = format!("delivery timed out after {seconds} s: {reason}");
                self.fail(ClientError::Undelivered(reason));
            }
            for (leader, partition, order, open) in to_close {
                match self.close(partition, order, open) {
                    Ok(batch) => requests.entry(leader).or_default().1.push(batch),
                    Err(error) => self.fail(ClientError::Undelivered(format!("{error:#}"))),
                }
            }
            if leaderless {
                self.refresh();
            }
            let mut sent = false;
            for (leader, (_, batches)) in requests {
                if !batches.is_empty() {
                    sent = true;
                    self.dispatch(leader, batches);
                }
            }
            if !sent {
                return wake_at;
            }
        }
    }

    fn close(&mut self, partition: usize, order: u64, mut open: Open) -> anyhow::Result<Batch> {
        let buffered = open.buffered;
        let config = &self.shared.config;
        let producer = match &config.transactional {
            Some(identity) => {
                open.builder.set_transactional();
                identity.begin()
            }
            None => self.identity,
        };
        let sequence = match producer.id {
            -1 => -1,
            _ => self.numbering[partition].next(producer, order),
        };
        let compression = config.compression;
        let bytes = (open.builder).finish(compression, producer.id, producer.epoch, sequence)?;
        Ok(Batch {
            partition,
            order,
            buffered,
            bytes,
            appended_at: open.appended_at,
        })
    }

    fn dispatch(&mut self, leader: i32, batches: Vec<Batch>) {
        let broker = self.brokers.entry(leader).or_insert_with(|| {
            let (requests, queue) = mpsc::channel(self.shared.config.in_flight_max.max(1));
            let worker = Worker {
                broker: leader,
                cluster: self.cluster.clone(),
                topic: self.topic.clone(),
                config: self.shared.config.clone(),
                events: self.events.clone(),
            };
            tokio::spawn(worker.run(queue));
            Broker {
                requests,
                in_flight: 0,
            }
        });
        broker.in_flight += 1;
        // The queue's capacity is the maximum number of in-flight requests, so it is never full.
        if broker.requests.try_send(batches).is_err() {
            self.fail(ClientError::Undelivered(
                "the task that sends requests to the broker has stopped".to_owned(),
            ));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Leaders(outcome) => {
                self.refreshing = false;
                if let Ok(leaders) = outcome {
                    let mut state = self.shared.state.lock().unpoisoned();
                    let partitions = state.partitions.iter_mut().zip(leaders);
                    for (partition, (accumulator, leader)) in partitions.enumerate() {
                        accumulator.leader = leader;
                        if leader < 0 && !accumulator.is_empty() {
                            let error = self.cluster.no_leader(&self.topic, partition as i32);
                            show_stalled(&mut self.stalled, &self.cluster, partition, &error);
                        }
                    }
                }
            }
            Event::Responded {
                broker,
                batches,
                response,
            } => {
                if let Some(known) = self.brokers.get_mut(&broker) {
                    known.in_flight -= 1;
                }
                self.settle(broker, batches, response);
            }
        }
    }

    fn settle(
        &mut self,
        responder: i32,
        batches: Vec<Batch>,
        response: Result<Option<ProduceResponse>, ClientError>,
    ) {
        let mut named = HashMap::new();
        let outcomes: HashMap<i32, Result<i64, ClientError>> = match &response {
            Ok(Some(response)) => {
                let partitions = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses);
                let outcome = |code: i16, offset, message: Option<&str>| match code {
                    DUPLICATE_SEQUENCE => Ok(-1),
                    code => check(code, || self.topic.to_string(), message).map(|()| offset),
                };
                let outcomes = partitions.map(|partition| {
                    let leader = &partition.current_leader;
                    named.insert(partition.index, (leader.leader_id.0, leader.leader_epoch));
                    let message = partition.error_message.as_ref().map(|text| text.as_str());
                    (
                        partition.index,
                        outcome(partition.error_code, partition.base_offset, message),
                    )
                });
                outcomes.collect()
            }
            _ => HashMap::new(),
        };
        for batch in batches {
            let outcome = match (&response, outcomes.get(&(batch.partition as i32))) {
                (Err(error), _) => Err(error.clone()),
                (Ok(None), _) => Ok(-1),
                (Ok(Some(_)), Some(outcome)) => outcome.clone(),
                (Ok(Some(_)), None) => Err(ClientError::Undelivered(
                    "the Produce response has no result for the partition".to_owned(),
                )),
            };
            let named = named.get(&(batch.partition as i32)).copied();
            self.settle_batch(batch, outcome, (responder, named.unwrap_or((-1, -1))));
        }
    }

    /// Handles the result of a batch. `responder` is the broker, and `named` is its hint of the
    /// current leader and epoch.
    fn settle_batch(
        &mut self,
        batch: Batch,
        outcome: Result<i64, ClientError>,
        (responder, named): (i32, (i32, i32)),
    ) {
        let shared = self.shared.clone();
        let mut state = shared.state.lock().unpoisoned();
        let accumulator = &mut state.partitions[batch.partition];
        accumulator.in_flight.remove(&batch.order);
        let error = match outcome {
            Ok(offset) => {
                accumulator.known_to_leader = true;
                drop(state);
                self.stalled.remove(&batch.partition);
                return self.report(batch, responder, Ok(offset));
            }
            Err(error) => error,
        };
        // The broker rejected this batch because an earlier batch is missing. The earlier batch
        // will be retried.
        let follows = error.code() == Some(OUT_OF_ORDER_SEQUENCE)
            && accumulator.follows_unacknowledged(batch.order);
        let age = batch.appended_at[0].elapsed();
        if (error.is_retriable() || follows) && age < shared.config.delivery_timeout {
            if accumulator.follow(responder, named) {
                accumulator.retry(batch);
                *state.retries.entry(error.kind()).or_default() += 1;
                return;
            }
            accumulator.retry_at = Some(Instant::now() + REFRESH_PAUSE);
            // Wait for new metadata before sending to the same leader again.
            accumulator.leader = -1;
            show_stalled(&mut self.stalled, &self.cluster, batch.partition, &error);
            accumulator.retry(batch);
            *state.retries.entry(error.kind()).or_default() += 1;
            drop(state);
            self.refresh();
            return;
        }
        drop(state);
        // Later batches would leave a gap in the sequence, so the whole producer fails.
        self.fail(error.clone());
        self.report(batch, responder, Err(error));
    }

    /// Reports the result before it frees buffer space, so that `flush` waits for every report.
    fn report(&self, batch: Batch, broker: i32, outcome: Result<i64, ClientError>) {
        let buffered = batch.buffered;
        (self.report)(into_report(batch, broker, outcome));
        self.shared.state.lock().unpoisoned().buffered -= buffered;
        self.shared.progress.notify_waiters();
    }

    fn fail(&self, error: ClientError) {
        self.shared
            .state
            .lock()
            .unpoisoned()
            .failed
            .get_or_insert(error);
        self.shared.progress.notify_waiters();
    }

    fn refresh(&mut self) {
        if std::mem::replace(&mut self.refreshing, true) {
            return;
        }
        let (cluster, topic, events) = (
            self.cluster.clone(),
            self.topic.clone(),
            self.events.clone(),
        );
        tokio::spawn(async move {
            tokio::time::sleep(REFRESH_PAUSE).await;
            let leaders = cluster.leaders(&topic, false).await;
            drop(events.send(Event::Leaders(leaders)).await);
        });
    }
}

/// Shows in [`Cluster::waits`] why a partition's records are not written yet.
fn show_stalled(
    stalled: &mut HashMap<usize, Wait>,
    cluster: &Cluster,
    partition: usize,
    error: &ClientError,
) {
    match stalled.get(&partition) {
        Some(wait) => wait.because(error.clone()),
        None => drop(stalled.insert(partition, cluster.waits().begin(error.clone()))),
    }
}

fn into_report(batch: Batch, broker: i32, outcome: Result<i64, ClientError>) -> BatchReport {
    BatchReport {
        partition: batch.partition as i32,
        broker,
        first: batch.order,
        bytes: batch.bytes.len(),
        appended_at: batch.appended_at,
        outcome,
    }
}
