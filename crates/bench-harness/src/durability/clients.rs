//! Clients of a scenario: producers, consumers, and clients that operate on topics and
//! committed offsets. They start and stop together.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::history::{Compaction, Doubt, Explains, History, LiveRead, Shares};
use crate::operation::Operation;
use anyhow::{Context, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::clock::Clock;
use super::operation_client::OperationClient;
use super::producers::{self, Counters, ProducerHistory, ProducerTask};
use super::share_consumers::{self, ShareConsumerTask, ShareGroup};
use super::{admins, committers, consumers, transactions, transformers};
use drave_client::Cluster;

/// Clients that create and delete topics.
const ADMINS: u32 = 2;
/// Clients that commit offsets.
const COMMITTERS: u32 = 3;
/// Configs of a topic that keeps all records of a scenario, whatever the cluster's defaults are.
const RETAINED: [(&str, &str); 3] = [
    ("cleanup.policy", "delete"),
    ("retention.ms", "604800000"),
    ("retention.bytes", "-1"),
];
/// Configs of a topic that is compacted as soon as it has new records.
const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("min.compaction.lag.ms", "0"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "3000"),
];
/// `delete.retention.ms` of [`COMPACTED`]. Tombstones expire during the scenario, but only after
/// consumers have read them.
const DELETE_RETENTION_MS: u64 = 3_000;
/// Highest rate of [`Load::light`], in records per second.
const LIGHT_RATE_MAX: u32 = 200;
/// `request.timeout.ms` of [`Load::light`].
const LIGHT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Number and settings of the producers and consumers.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Number of idempotent producers with `acks=all`.
    pub producers: u32,
    /// Number of non-idempotent producers with `acks=all`.
    pub plain_producers: u32,
    /// Number of non-idempotent producers with `acks=1`.
    pub acks1_producers: u32,
    /// Number of transactional producers.
    pub transactional_producers: u32,
    /// Number of members of a consumer group that transform records in transactions.
    pub transformers: u32,
    /// Number of members of a share group that read the topic.
    pub share_consumers: u32,
    /// Number of consumers; each reads all partitions.
    pub consumers: u32,
    /// Records per second, of all producers together.
    pub rate: u32,
    /// Size of a record's value.
    pub value_bytes: usize,
    /// Whether the topic is compacted. If so, records have keys, some are tombstones, and one
    /// consumer lags.
    pub compacted: bool,
    /// `request.timeout.ms` of the producers without transactions; `None`: 500 ms.
    pub request_timeout: Option<Duration>,
}

impl Load {
    /// Adapts the load to the cluster: without support for transactions, there are no
    /// transactional producers and the report gets a note. Otherwise waits until transactions
    /// are possible.
    pub(super) async fn prepare(
        &self,
        topic: &str,
        cluster: &Cluster,
    ) -> anyhow::Result<(Load, Option<String>)> {
        let mut load = self.clone();
        let none = load.transactional_producers + load.transformers == 0;
        if none || transactions::prepare(cluster, topic).await? {
            return Ok((load, None));
        }
        (load.transactional_producers, load.transformers) = (0, 0);
        ensure!(
            load.all_producers() > 0,
            "the load has only transactional producers, but the target does not support transactions"
        );
        let note = "no transactions were written: the target does not support transactions";
        Ok((load, Some(note.to_owned())))
    }

    /// The same load for a compacted topic. All producers are idempotent, because the last record
    /// sent for a key must be its newest.
    pub fn compacted(&self) -> Load {
        Load {
            producers: self.all_producers(),
            plain_producers: 0,
            acks1_producers: 0,
            transactional_producers: 0,
            transformers: 0,
            compacted: true,
            ..self.clone()
        }
    }

    /// The same load without transactions and groups, whose expected state after a restore is
    /// undefined.
    pub fn without_groups(&self) -> Load {
        Load {
            producers: self.producers + self.transactional_producers,
            transactional_producers: 0,
            transformers: 0,
            share_consumers: 0,
            ..self.clone()
        }
    }

    /// A load for slow disks and links. It uses little of their capacity, and its requests don't
    /// time out while they wait for a sync.
    pub(super) fn light(&self) -> Load {
        Load {
            rate: self.rate.min(LIGHT_RATE_MAX),
            request_timeout: Some(LIGHT_REQUEST_TIMEOUT),
            ..self.without_groups()
        }
    }

    pub(super) fn topic_configs(&self) -> &'static [(&'static str, &'static str)] {
        if self.compacted {
            &COMPACTED
        } else {
            &RETAINED
        }
    }

    /// An empty history.
    pub(super) fn history(&self) -> History {
        History {
            partitions: self.partitions,
            compaction: self.compacted.then_some(Compaction {
                delete_retention_ms: DELETE_RETENTION_MS,
            }),
            ..History::default()
        }
    }

    /// Number of producers of all kinds.
    pub fn all_producers(&self) -> u32 {
        self.producers + self.plain_producers + self.acks1_producers + self.transactional_producers
    }

    /// Settings of an idempotent producer with `acks=all`.
    fn producer_task(
        &self,
        cluster: Cluster,
        topic: &str,
        clock: Clock,
        counters: &Arc<Counters>,
    ) -> ProducerTask {
        ProducerTask {
            cluster,
            topic: topic.to_owned(),
            partitions: self.partitions,
            acks: -1,
            idempotent: true,
            rate: self.rate.div_ceil(self.all_producers()),
            value_bytes: self.value_bytes,
            keyed: self.compacted,
            request_timeout: self.request_timeout.unwrap_or(producers::REQUEST_TIMEOUT),
            clock,
            counters: counters.clone(),
        }
    }

    /// Settings of each producer, with a transactional id if it writes transactions.
    fn producer_tasks(
        &self,
        topic: &str,
        task: impl Fn(i16, bool) -> ProducerTask,
    ) -> Vec<(ProducerTask, Option<String>)> {
        let idempotent = (0..self.producers).map(|_| (task(-1, true), None));
        let plain = (0..self.plain_producers).map(|_| (task(-1, false), None));
        let acks1 = (0..self.acks1_producers).map(|_| (task(1, false), None));
        let transactional = (0..self.transactional_producers).map(|number| {
            let id = transactions::transactional_id(topic, number);
            (task(-1, true), Some(id))
        });
        (idempotent.chain(plain).chain(acks1).chain(transactional)).collect()
    }
}

pub(super) struct Clients {
    topic: String,
    admin: Cluster,
    counters: Arc<Counters>,
    share_group: ShareGroup,
    stop_producers: watch::Sender<bool>,
    stop_consumers: watch::Sender<bool>,
    producers: JoinSet<ProducerHistory>,
    consumers: JoinSet<Vec<LiveRead>>,
    share_consumers: JoinSet<Shares>,
    callers: JoinSet<Vec<Operation>>,
}

impl Clients {
    pub(super) fn start(
        load: &Load,
        share_group: ShareGroup,
        topic: &str,
        has_admins: bool,
        cluster: &dyn Fn() -> Cluster,
        clock: Clock,
        counters: &Arc<Counters>,
    ) -> Clients {
        let mut clients = Clients {
            topic: topic.to_owned(),
            admin: cluster(),
            counters: counters.clone(),
            share_group,
            stop_producers: watch::Sender::new(false),
            stop_consumers: watch::Sender::new(false),
            producers: JoinSet::new(),
            consumers: JoinSet::new(),
            share_consumers: JoinSet::new(),
            callers: JoinSet::new(),
        };
        let task = |acks, idempotent| ProducerTask {
            acks,
            idempotent,
            ..load.producer_task(cluster(), topic, clock, counters)
        };
        for (task, transactional_id) in load.producer_tasks(topic, task) {
            let stop = clients.stop_producers.subscribe();
            match transactional_id {
                Some(id) => clients
                    .producers
                    .spawn(transactions::produce(task, id, stop)),
                None => clients.producers.spawn(producers::produce(task, stop)),
            };
        }
        for number in 0..load.transformers {
            let stop = clients.stop_producers.subscribe();
            let member = transformers::transform(task(-1, true), number, stop);
            clients.producers.spawn(member);
        }
        for consumer in 0..load.consumers {
            let stop = clients.stop_consumers.subscribe();
            let lags = load.compacted && consumer == 0;
            clients.consumers.spawn(consumers::consume(
                cluster(),
                topic.to_owned(),
                (consumer, lags),
                clock,
                counters.clone(),
                stop,
            ));
        }
        for number in 0..share_group.members {
            let task = ShareConsumerTask {
                cluster: cluster(),
                topic: topic.to_owned(),
                clock,
                counters: counters.clone(),
                has_stopped: clients.stop_producers.subscribe(),
            };
            let stop = clients.stop_consumers.subscribe();
            clients
                .share_consumers
                .spawn(share_consumers::share(task, number, stop));
        }
        for client in (0..ADMINS + COMMITTERS).filter(|it| has_admins || *it >= ADMINS) {
            let stop = clients.stop_producers.subscribe();
            let caller =
                OperationClient::new(client, cluster(), clock, counters.clone(), load.rate, stop);
            let topic = topic.to_owned();
            if client < ADMINS {
                clients.callers.spawn(admins::administer(caller, topic));
            } else {
                clients.callers.spawn(committers::commit(caller, topic));
            }
        }
        clients
    }

    /// Starts an HTTP producer for each address.
    pub(super) fn start_http(&mut self, load: &Load, addresses: &[String], clock: Clock) {
        for first in 0..addresses.len() {
            let task = load.producer_task(self.admin.clone(), &self.topic, clock, &self.counters);
            let addresses = [&addresses[first..], &addresses[..first]].concat();
            let stop = self.stop_producers.subscribe();
            (self.producers).spawn(producers::http::produce(task, addresses, stop));
        }
    }

    /// Makes the producers send no new records.
    pub(super) fn stop_producing(&self) {
        self.stop_producers.send_replace(true);
    }

    /// Waits for the stopped producers, stops the consumers, and adds their records to the history.
    /// The consumers first get time to finish if the scenario `is_complete`.
    pub(super) async fn stop(
        mut self,
        clock: Clock,
        is_complete: bool,
        history: &mut History,
    ) -> anyhow::Result<()> {
        while let Some(ended) = self.producers.join_next().await {
            let produced = ended.context("a producer task failed")?;
            history.producers.extend(produced.kinds);
            history.writes.extend(produced.writes);
            history.transactions.extend(produced.transactions);
            history.transforms.append(produced.transforms);
            for (error, count) in produced.repeated {
                *history.repeated.entry(error).or_default() += count;
            }
        }
        history.producers.sort_by_key(|kind| kind.producer);
        history
            .writes
            .sort_by_key(|write| (write.sent_us, write.id));
        history.transactions.sort_by_key(|it| it.number);
        history.transforms.sort();
        if !history.transforms.polls.is_empty() {
            let partitions = history.partitions;
            match transformers::committed(&self.admin, &self.topic, partitions).await {
                Ok(committed) => history.transforms.committed = Some(committed),
                Err(error) => {
                    let reason = format!("the group's committed offsets cannot be read: {error}");
                    history.doubts.push(Doubt::new(&reason, Explains::Nothing));
                }
            }
        }
        while let Some(ended) = self.callers.join_next().await {
            let operations = ended.context("an admin or offset commit task failed")?;
            history.operations.extend(operations);
        }
        history
            .operations
            .sort_by_key(|operation| (operation.called_us, operation.client));
        if is_complete && !self.consumers.is_empty() {
            consumers::wait_read(&self.admin, &self.topic, &self.counters).await;
        }
        history.read_until_us = clock.now_us();
        let group = self.share_group;
        history.shares.had_time = is_complete
            && tokio::select! {
                had_time = group.wait_settled(&self.counters, clock) => had_time,
                () = share_consumers::reached_ends(&self.admin, &self.topic) => true,
            };
        if is_complete && !history.shares.had_time {
            let reason = "the share consumers still had a backlog; lower --rate";
            history.doubts.push(Doubt::new(reason, Explains::Nothing));
        }
        if self.counters.had_backlog.load(Ordering::Relaxed) {
            let reason = "the consumers were slower than the producers; lower --rate";
            (history.doubts).push(Doubt::new(reason, Explains::LateReads));
        }
        self.stop_consumers.send_replace(true);
        while let Some(ended) = self.consumers.join_next().await {
            history
                .live
                .extend(ended.context("a consumer task failed")?);
        }
        if group.members == 0 {
            return Ok(());
        }
        while let Some(ended) = self.share_consumers.join_next().await {
            history
                .shares
                .append(ended.context("a share consumer task failed")?);
        }
        history.shares.sort();
        history.shares.deliveries_max = group.deliveries_max;
        Ok(())
    }
}
