//! A consumer without a group: reads all partitions of one topic from given offsets.
//!
//! One task per broker keeps a Fetch request in flight for the partitions which that broker
//! leads and queues the batches, so that fetching and processing overlap.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::{CollectTree, Unpoisoned};
use futures_util::future::BoxFuture;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::aborted::remove_aborted;
use super::batch::{Batch, batches};
use super::cluster::{Cluster, topic_name};
use super::error::{ClientError, check};
use super::offsets::{EARLIEST, list_offsets_of};
use super::waits::Wait;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REFRESH_PAUSE: Duration = Duration::from_millis(100);
const OFFSET_OUT_OF_RANGE: i16 = 1;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const KAFKA_STORAGE_ERROR: i16 = 56;
/// The version of Fetch that the followers of both drave and Kafka serve without a rack.
const FOLLOWER_VERSION: i16 = 11;

/// Fetch settings.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// `fetch.max.wait.ms`: how long a broker holds a Fetch when there are no new records.
    pub wait: Duration,
    /// `fetch.max.bytes`: maximum bytes in one response.
    pub bytes_max: i32,
    /// `max.partition.fetch.bytes`: maximum bytes of one partition in a response.
    pub partition_bytes_max: i32,
    /// `isolation.level=read_committed`: skips the records of aborted transactions and stops at
    /// the last stable offset.
    pub read_committed: bool,
    /// Fetches all partitions from this broker, whether it is their leader or a follower (KIP-392).
    /// NOT_LEADER_OR_FOLLOWER is then returned to the caller.
    pub only_from: Option<i32>,
    /// Delivers each jump to the log start offset, as a [`Fetched`] that [`Fetched::is_jump`].
    pub reports_jumps: bool,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        ConsumerConfig {
            wait: Duration::from_millis(500),
            bytes_max: 50 << 20,
            partition_bytes_max: 1 << 20,
            read_committed: false,
            only_from: None,
            reports_jumps: false,
        }
    }
}

/// Consecutive batches of one partition.
#[derive(Debug)]
pub struct Fetched {
    /// Partition index.
    pub partition: i32,
    /// The broker that responded.
    pub broker: i32,
    /// Requested offset. The first batch may begin before it.
    pub from_offset: i64,
    /// End of the readable records: the high watermark, or the last stable offset with
    /// `read_committed`.
    pub high_watermark: i64,
    /// Size of the fetched batches, including those of aborted transactions.
    pub bytes: usize,
    /// The batches, without those of aborted transactions if `read_committed` is set.
    pub batches: Vec<Batch>,
    /// Where to continue: the offset after the last fetched batch.
    pub next_offset: i64,
}

impl Fetched {
    /// Whether `from_offset` is not in the log, so that the consumer continues at the log start
    /// offset, which is `next_offset`. A jump has no batches and no known high watermark.
    pub fn is_jump(&self) -> bool {
        self.bytes == 0
    }
}

/// Reads all partitions of one topic; batches arrive through [`Consumer::next`].
pub struct Consumer {
    queue: mpsc::Receiver<Result<Fetched, ClientError>>,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    cluster: Cluster,
    topic: String,
    config: ConsumerConfig,
    positions: Mutex<BTreeMap<i32, Position>>,
    /// Partitions that have returned a storage error and no records since.
    unreadable: Mutex<BTreeMap<i32, Wait>>,
    /// Held while batches are queued and the position advances: after a change of leader, the
    /// tasks of both brokers may have fetched the same batches.
    delivery: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Position {
    offset: i64,
    leader: i32,
    /// Whether the last response ended at the high watermark. `false` once the broker has failed.
    at_end: bool,
}

impl Consumer {
    /// Starts to fetch the given partitions, each from its offset.
    pub async fn start(
        cluster: Cluster,
        topic: &str,
        offsets: &BTreeMap<i32, i64>,
        config: ConsumerConfig,
    ) -> Result<Consumer, ClientError> {
        let leaders = cluster.leaders_with_retry(topic).await?;
        let only_from = config.only_from;
        let position = |(partition, offset): (&i32, &i64)| {
            let leader = leaders.get(*partition as usize).copied().unwrap_or(-1);
            let leader = only_from.unwrap_or(leader);
            (
                *partition,
                Position {
                    offset: *offset,
                    leader,
                    at_end: false,
                },
            )
        };
        let shared = Arc::new(Shared {
            cluster,
            topic: topic.to_owned(),
            config,
            positions: Mutex::new(offsets.iter().map(position).collect_tree()),
            unreadable: Mutex::default(),
            delivery: tokio::sync::Mutex::new(()),
        });
        let (queue, fetched) = mpsc::channel(4);
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.clone().start(queue));
        Ok(Consumer {
            queue: fetched,
            shared,
            _tasks: tasks,
        })
    }

    /// Waits for the next batches of any partition. `None`: the consumer has stopped.
    pub async fn next(&mut self) -> Option<Result<Fetched, ClientError>> {
        self.queue.recv().await
    }

    /// Returns a partition that is not known to be fully read, because it has more records or its
    /// broker does not respond.
    pub fn unfinished(&self) -> Option<i32> {
        let positions = self.shared.positions.lock().unpoisoned();
        let mut unfinished = positions.iter().filter(|(_, position)| !position.at_end);
        unfinished.next().map(|(partition, _)| *partition)
    }

    /// Stops fetching the partitions that have reached their offset in `ends`, or have none there.
    /// Returns whether no partition and no queued batch is left.
    pub fn stop_at(&self, ends: &BTreeMap<i32, i64>) -> bool {
        let mut positions = self.shared.positions.lock().unpoisoned();
        positions.retain(|index, at| ends.get(index).is_some_and(|end| at.offset < *end));
        positions.is_empty() && self.queue.is_empty()
    }

    /// Like [`Consumer::next`], to poll several consumers at once.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Fetched, ClientError>>> {
        self.queue.poll_recv(context)
    }
}

impl Shared {
    fn start(
        self: Arc<Self>,
        queue: mpsc::Sender<Result<Fetched, ClientError>>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.run(queue))
    }

    /// Runs one fetch task for each leader, and refreshes the leaders when a task exits.
    async fn run(self: Arc<Self>, queue: mpsc::Sender<Result<Fetched, ClientError>>) {
        let mut fetchers: JoinSet<i32> = JoinSet::new();
        let mut running: HashMap<i32, tokio::task::AbortHandle> = HashMap::new();
        let mut unread: Option<Wait> = None;
        loop {
            let positions = self.positions.lock().unpoisoned().clone();
            let leaders: Vec<i32> = positions.values().map(|position| position.leader).collect();
            let without_leader = positions.iter().find(|(_, position)| position.leader < 0);
            let missing =
                without_leader.map(|(index, _)| self.cluster.no_leader(&self.topic, *index));
            self.show_wait(&mut unread, missing);
            for leader in leaders.iter().copied().filter(|leader| *leader >= 0) {
                running.entry(leader).or_insert_with(|| {
                    fetchers.spawn(self.clone().fetch_from(leader, queue.clone()))
                });
            }
            let leaderless = leaders.contains(&-1);
            tokio::select! {
                ended = fetchers.join_next(), if !fetchers.is_empty() => {
                    if let Some(Ok(broker)) = ended {
                        running.remove(&broker);
                    }
                }
                () = tokio::time::sleep(REFRESH_PAUSE), if leaderless => {}
                () = queue.closed() => return,
            }
            if queue.is_closed() {
                return;
            }
            tokio::time::sleep(REFRESH_PAUSE).await;
            match self.cluster.leaders(&self.topic, false).await {
                Ok(leaders) => {
                    for (partition, position) in self.positions.lock().unpoisoned().iter_mut() {
                        let leader = leaders.get(*partition as usize).copied().unwrap_or(-1);
                        position.leader = self.config.only_from.unwrap_or(leader);
                    }
                }
                Err(error) if error.is_retriable() => self.show_wait(&mut unread, Some(error)),
                Err(error) => return drop(queue.send(Err(error)).await),
            }
        }
    }

    /// Records a read error as a wait reason in [`Cluster::waits`]. `None` clears the reason.
    fn show_wait(&self, unread: &mut Option<Wait>, error: Option<ClientError>) {
        let Some(error) = error else {
            *unread = None;
            return;
        };
        match unread {
            Some(wait) => wait.because(error.clone()),
            None => *unread = Some(self.cluster.waits().begin(error.clone())),
        }
    }

    /// Fetches until the broker fails or no longer leads one of the partitions; returns the
    /// broker's id.
    async fn fetch_from(
        self: Arc<Self>,
        broker: i32,
        queue: mpsc::Sender<Result<Fetched, ClientError>>,
    ) -> i32 {
        loop {
            match self.fetch(broker).await {
                Ok((fetched, moved)) => {
                    for fetched in fetched {
                        if self.deliver(fetched, &queue).await.is_err() {
                            return broker;
                        }
                    }
                    if moved {
                        return broker;
                    }
                }
                Err(error) => {
                    for position in self.positions.lock().unpoisoned().values_mut() {
                        position.at_end &= position.leader != broker;
                    }
                    if !self.retries(&error) {
                        drop(queue.send(Err(error)).await);
                    }
                    return broker;
                }
            }
        }
    }

    fn retries(&self, error: &ClientError) -> bool {
        let is_refusal = error.code() == Some(NOT_LEADER_OR_FOLLOWER);
        error.is_retriable() && !(is_refusal && self.config.only_from.is_some())
    }

    /// Queues batches, unless another task has already queued them. `Err`: the consumer was
    /// dropped.
    async fn deliver(
        &self,
        fetched: Fetched,
        queue: &mpsc::Sender<Result<Fetched, ClientError>>,
    ) -> Result<(), ()> {
        let _order = self.delivery.lock().await;
        let (partition, from_offset) = (fetched.partition, fetched.from_offset);
        let (next, end) = (fetched.next_offset, fetched.high_watermark);
        let at = self
            .positions
            .lock()
            .unpoisoned()
            .get(&partition)
            .map(|position| position.offset);
        if at != Some(from_offset) {
            return Ok(());
        }
        queue.send(Ok(fetched)).await.map_err(|_| ())?;
        if let Some(position) = self.positions.lock().unpoisoned().get_mut(&partition) {
            position.offset = next;
            position.at_end = next >= end;
        }
        Ok(())
    }

    /// Sends one Fetch. The returned flag is set if the broker no longer leads one of the
    /// partitions.
    async fn fetch(&self, broker: i32) -> Result<(Vec<Fetched>, bool), ClientError> {
        let wanted: BTreeMap<i32, i64> = {
            let positions = self.positions.lock().unpoisoned();
            let led = positions
                .iter()
                .filter(|(_, position)| position.leader == broker);
            led.map(|(partition, position)| (*partition, position.offset))
                .collect_tree()
        };
        if wanted.is_empty() {
            return Ok((Vec::new(), true));
        }
        let partitions = wanted.iter().map(|(partition, offset)| {
            FetchPartition::default()
                .with_partition(*partition)
                .with_current_leader_epoch(-1)
                .with_fetch_offset(*offset)
                .with_last_fetched_epoch(-1)
                .with_log_start_offset(-1)
                .with_partition_max_bytes(self.config.partition_bytes_max)
        });
        let topic = FetchTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(partitions.collect());
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(self.config.wait.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(self.config.bytes_max)
            .with_isolation_level(i8::from(self.config.read_committed))
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        let connection = self.cluster.broker(broker).await?;
        let version_max = self.config.only_from.map_or(i16::MAX, |_| FOLLOWER_VERSION);
        let response = connection
            .call_up_to(&request, version_max, self.config.wait + REQUEST_TIMEOUT)
            .await?;
        check(
            response.error_code,
            || format!("fetch from broker {broker}"),
            None,
        )?;
        let mut fetched = Vec::new();
        let mut moved = false;
        for partition in response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
        {
            let index = partition.partition_index;
            let Some(from_offset) = wanted.get(&index).copied() else {
                continue;
            };
            let about = || format!("fetch of {}-{index} at {from_offset}", self.topic);
            match check(partition.error_code, about, None) {
                Ok(()) => {}
                Err(error) if error.code() == Some(OFFSET_OUT_OF_RANGE) => {
                    let log_start = self
                        .log_start(index, partition.log_start_offset, error)
                        .await?;
                    fetched.extend(self.jump(broker, index, from_offset, log_start));
                    continue;
                }
                Err(error) if self.retries(&error) => {
                    if error.code() == Some(KAFKA_STORAGE_ERROR) {
                        let begin = || self.cluster.waits().begin(error);
                        self.unreadable
                            .lock()
                            .unpoisoned()
                            .entry(index)
                            .or_insert_with(begin);
                    }
                    moved = true;
                    self.update_at_end(index, from_offset, i64::MAX);
                    continue;
                }
                Err(error) => return Err(error),
            }
            let end = if self.config.read_committed {
                partition.last_stable_offset
            } else {
                partition.high_watermark
            };
            let bytes = partition.records.unwrap_or_default();
            let size = bytes.len();
            if size > 0 || from_offset >= end {
                self.unreadable.lock().unpoisoned().remove(&index);
            }
            let mut batches = decode_batches(bytes, connection.address())?;
            let Some(last) = batches.last() else {
                self.update_at_end(index, from_offset, end);
                continue;
            };
            let next_offset = last.last_offset + 1;
            if self.config.read_committed {
                let aborted = partition.aborted_transactions.unwrap_or_default();
                remove_aborted(&mut batches, aborted);
            }
            fetched.push(Fetched {
                partition: index,
                broker,
                from_offset,
                high_watermark: end,
                bytes: size,
                batches,
                next_offset,
            });
        }
        Ok((fetched, moved))
    }

    /// Updates `at_end` of a partition, unless its position has moved on from `offset`.
    fn update_at_end(&self, partition: i32, offset: i64, end: i64) {
        if let Some(position) = self.positions.lock().unpoisoned().get_mut(&partition)
            && position.offset == offset
        {
            position.at_end = offset >= end;
        }
    }

    /// The log start offset after OFFSET_OUT_OF_RANGE. Some brokers omit it from that response.
    async fn log_start(
        &self,
        partition: i32,
        reported: i64,
        error: ClientError,
    ) -> Result<i64, ClientError> {
        if reported >= 0 {
            return Ok(reported);
        }
        let found = list_offsets_of(&self.cluster, &self.topic, &[partition], EARLIEST).await?;
        found.get(&partition).copied().ok_or(error)
    }

    /// Continues at the log start offset: at once, or when the returned jump is delivered.
    fn jump(
        &self,
        broker: i32,
        partition: i32,
        from_offset: i64,
        log_start: i64,
    ) -> Option<Fetched> {
        if self.config.reports_jumps {
            return Some(Fetched {
                partition,
                broker,
                from_offset,
                high_watermark: i64::MAX,
                bytes: 0,
                batches: Vec::new(),
                next_offset: log_start,
            });
        }
        if let Some(position) = self.positions.lock().unpoisoned().get_mut(&partition) {
            position.offset = log_start;
        }
        None
    }
}

fn decode_batches(bytes: Bytes, address: &str) -> Result<Vec<Batch>, ClientError> {
    batches(bytes).map_err(|error| ClientError::malformed(address, format!("{error:#}")))
}
