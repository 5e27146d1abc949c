//! The registry's [`Log`], which is the only partition of the topic `__schemas`.
//!
//! Every broker tails the log. A broker reads its local replica while the replica has unread
//! records, which needs no quorum. Otherwise the broker long-polls the partition leader, so it does
//! not depend on a missing or lagging replica. While the topic does not exist, a broker waits for a
//! metadata change and sends no requests.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use drave_metadata::broker::freshness::has_registration;
use drave_metadata::schemas_topic::{self, SCHEMAS_TOPIC};
use drave_metadata::state::image::Image;
use drave_metadata::{Metadata, peer_calls, schemas_state};
use drave_partition::Partitions;
use drave_protocol::batches::Batches;
use drave_protocol::new_batch::{NewBatch, NewRecord};
use drave_protocol::record_copy;
use drave_raft::{GroupId, RaftNode};
use drave_registry::{Appended, Fetched, Head, Log, Record, Unavailable};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::leader::{self, CONFIRM_TIMEOUT, Request, Slice, WAIT_MAX};
use crate::broker::Broker;
use crate::broker_records::Target;

/// The time for which an operation is retried, which covers an election.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The time for the leader to read and send the largest batch.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// The name under which `/health` reports failing reads.
const TASK: &str = "reading the schema registry";

/// The topic `__schemas`, as seen from this broker.
pub(crate) struct TopicLog {
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    partitions: Arc<Partitions>,
    never_blocks: bool,
    /// Set at the end of the startup, because the broker owns the registry.
    broker: OnceLock<Weak<Broker>>,
    /// The log id and the end offset that [`Log::head`] has last returned. The offset decreases
    /// when `drave recover` shortens the log.
    known_end: watch::Sender<(u128, i64)>,
}

impl Log for TopicLog {
    fn head(&self) -> BoxFuture<'_, Result<Head, Unavailable>> {
        Box::pin(self.read_head())
    }

    fn read(&self, log_id: u128, offset: i64) -> BoxFuture<'_, Result<Fetched, Unavailable>> {
        Box::pin(async move {
            let fetched = self.fetch(log_id, offset).await;
            self.raft.retries().report(TASK, None, &fetched);
            fetched
        })
    }

    fn never_blocks(&self) -> bool {
        self.never_blocks
    }

    fn append(
        &self,
        head: Head,
        records: Vec<Record>,
    ) -> BoxFuture<'_, Result<Appended, Unavailable>> {
        Box::pin(self.append_at(head, records))
    }
}

impl TopicLog {
    pub(crate) fn new(
        raft: Arc<RaftNode>,
        metadata: Arc<Metadata>,
        partitions: Arc<Partitions>,
        never_blocks: bool,
    ) -> Arc<TopicLog> {
        leader::serve(&raft, &partitions);
        Arc::new(TopicLog {
            raft,
            metadata,
            partitions,
            never_blocks,
            broker: OnceLock::new(),
            known_end: watch::Sender::new((0, 0)),
        })
    }

    /// Enables appends.
    pub(crate) fn attach(&self, broker: &Arc<Broker>) {
        self.broker.get_or_init(|| Arc::downgrade(broker));
    }

    async fn read_head(&self) -> Result<Head, Unavailable> {
        // The topic's absence, a restore and a mirror must all be current facts.
        let caught_up = self.metadata.catch_up(TIMEOUT).await;
        caught_up.map_err(|_| unavailable("no controller is reachable"))?;
        let image = self.metadata.image();
        if is_restoring_cluster(&image) {
            return Err(unavailable("the cluster is being restored"));
        }
        if is_restoring_registry(&image) {
            return Err(unavailable("the schema registry is being restored"));
        }
        let (log_id, end_offset) = match target(&image) {
            Some(target) => {
                let end_offset = self.end_offset(target).await?;
                self.check_leader_registered(&image, target)?;
                (target.topic.as_u128(), end_offset)
            }
            None => (0, 0),
        };
        note_end(&self.known_end, (log_id, end_offset));
        Ok(Head {
            log_id,
            end_offset,
            history: schemas_state::history(&image),
            is_mirrored: schemas_state::is_mirrored(&image),
        })
    }

    /// Fails unless the partition leader is registered. After `drave recover`, a broker can lead
    /// the truncated log before it has changed the schema history id in the metadata. The broker
    /// changes that id before it registers.
    fn check_leader_registered(&self, image: &Image, target: Target) -> Result<(), Unavailable> {
        let leadership = self.raft.need_leader(target.group);
        if leadership.is_some_and(|it| has_registration(image, &self.raft, it.leader.broker)) {
            return Ok(());
        }
        Err(Unavailable(format!(
            "{SCHEMAS_TOPIC} has no registered leader"
        )))
    }

    async fn end_offset(&self, target: Target) -> Result<i64, Unavailable> {
        let deadline = Instant::now() + TIMEOUT;
        let topic = target.topic;
        loop {
            let called = self.call(target, Request::End { topic }, 2 * CONFIRM_TIMEOUT);
            match called.await {
                Ok(slice) => return Ok(slice.next_offset),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends a request to the partition's leader, which may be this broker.
    async fn call(
        &self,
        target: Target,
        request: Request,
        timeout: Duration,
    ) -> Result<Slice, Unavailable> {
        let Some(leadership) = self.raft.need_leader(target.group) else {
            return Err(Unavailable(format!("{SCHEMAS_TOPIC} has no leader")));
        };
        let broker = leadership.leader.broker;
        let failed =
            |error: String| Unavailable(format!("{SCHEMAS_TOPIC} on broker {broker}: {error}"));
        match peer_calls::call(&self.raft, broker, &request, timeout).await {
            Ok(response) => response.map_err(|refused| failed(refused.to_string())),
            Err(error) => Err(failed(error.to_string())),
        }
    }

    async fn fetch(&self, log_id: u128, offset: i64) -> Result<Fetched, Unavailable> {
        let mut images = self.metadata.watch();
        let current = target(&self.metadata.image());
        let nothing = |log_id, next_offset| Fetched {
            log_id,
            records: Vec::new(),
            next_offset,
        };
        let current_id = current.map_or(0, |it| it.topic.as_u128());
        if current_id != log_id {
            return Ok(nothing(current_id, 0));
        }
        let replaced = async {
            let replaced = images.wait_for(|image| target(image) != current).await;
            replaced.map(drop).map_err(|_| stopping())
        };
        let Some(current) = current else {
            return replaced.await.map(|()| nothing(log_id, offset));
        };
        let slice = tokio::select! {
            biased;
            replaced = replaced => return replaced.map(|()| nothing(log_id, offset)),
            slice = self.next_slice(current, offset) => slice?,
        };
        let next_offset = slice.next_offset;
        let decoding = (self.partitions).run_cpu_bound(move || decode(&slice.batches, offset));
        let records = decoding.await.ok_or_else(stopping)?.map_err(|error| {
            Unavailable(format!(
                "{SCHEMAS_TOPIC} has an unreadable batch after offset {offset}: {error}"
            ))
        })?;
        Ok(Fetched {
            log_id,
            records,
            next_offset,
        })
    }

    /// Reads the local replica if it has records from `offset` on, and otherwise the leader.
    async fn next_slice(&self, target: Target, offset: i64) -> Result<Slice, Unavailable> {
        let mut deadline = None;
        loop {
            let local = leader::replica(&self.partitions, target.topic);
            if let Some(replica) = local.filter(|it| it.view.high_watermark() > offset) {
                match leader::read(&self.partitions, replica, offset).await {
                    Ok(slice) => return Ok(slice),
                    Err(error) => debug!(%error, "cannot read the local schema registry replica"),
                }
            }
            let error = match self.read_leader(target, offset).await {
                Ok(slice) => return Ok(slice),
                Err(error) => error,
            };
            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + TIMEOUT) {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn read_leader(&self, target: Target, offset: i64) -> Result<Slice, Unavailable> {
        let topic = target.topic;
        let read = |waits| Request::Read {
            topic,
            offset,
            waits,
        };
        let is_ahead = |known: &(u128, i64)| known.0 == topic.as_u128() && known.1 > offset;
        let mut known_end = self.known_end.subscribe();
        let is_behind = is_ahead(&known_end.borrow());
        // After a failure the read returns at once, so that `/health` reports the recovery.
        if !is_behind && !self.raft.retries().is_failing(TASK, None) {
            // A deposed leader that is cut off from its successor would never respond.
            let overtaken = async { known_end.wait_for(is_ahead).await.is_ok() };
            tokio::select! {
                biased;
                slice = self.call(target, read(true), WAIT_MAX + READ_TIMEOUT) => return slice,
                _ = overtaken => {}
            }
        }
        let slice = self.call(target, read(false), READ_TIMEOUT).await?;
        if is_behind && slice.next_offset <= offset {
            return Err(Unavailable(format!(
                "the known leader of {SCHEMAS_TOPIC} is outdated"
            )));
        }
        Ok(slice)
    }

    async fn append_at(&self, head: Head, records: Vec<Record>) -> Result<Appended, Unavailable> {
        let Some(target) = target(&self.metadata.image()) else {
            let created = self.metadata.create_schemas_topic().await;
            if created.is_ok() {
                let (topics, deadline) = ([SCHEMAS_TOPIC.to_owned()], Instant::now() + TIMEOUT);
                self.partitions.wait_for_leaders(&topics, deadline).await;
            }
            return created.map(|()| Appended::Conflict).map_err(|refusal| {
                Unavailable(format!(
                    "cannot create {SCHEMAS_TOPIC}: {}",
                    refusal.message
                ))
            });
        };
        if target.topic.as_u128() != head.log_id {
            return Ok(Appended::Conflict);
        }
        let now_ms = self.partitions.now_ms();
        let encoding = (self.partitions).run_cpu_bound(move || encode(&records, now_ms));
        let batch = encoding.await.ok_or_else(stopping)?;
        let batch = batch.ok_or_else(|| unavailable("the change has no records"))?;
        let broker = self.broker.get().and_then(Weak::upgrade);
        let broker = broker.ok_or_else(|| unavailable("the broker is starting or stopping"))?;
        // Never retried: the retry of a committed append would be reported as a conflict.
        match (broker.append_records_at(target, batch, head.end_offset)).await {
            Ok(true) => Ok(Appended::Committed),
            Ok(false) => Ok(Appended::Conflict),
            Err(error) => Err(Unavailable(format!(
                "cannot write to {SCHEMAS_TOPIC}: {error}"
            ))),
        }
    }
}

/// Sets the known log end, even if it decreases. Wakes waiting reads only if the value has changed.
fn note_end(known_end: &watch::Sender<(u128, i64)>, end: (u128, i64)) {
    known_end.send_if_modified(|known| std::mem::replace(known, end) != end);
}

fn unavailable(reason: &str) -> Unavailable {
    Unavailable(reason.to_owned())
}

fn stopping() -> Unavailable {
    unavailable("the broker is stopping")
}

fn is_restoring_cluster(image: &Image) -> bool {
    let restore = image.remote.active_restore();
    restore.is_some_and(|it| it.request.topic.is_none())
}

fn is_restoring_registry(image: &Image) -> bool {
    let restore = image.remote.active_restore();
    restore.is_some_and(|it| it.topics.contains_key(SCHEMAS_TOPIC))
}

/// The registry's partition. `None` during its restore, when the log is incomplete.
fn target(image: &Image) -> Option<Target> {
    let topic = schemas_topic::find(image)
        .filter(|_| !is_restoring_cluster(image) && !is_restoring_registry(image))?;
    Some(Target {
        topic: topic.id,
        partition: 0,
        group: GroupId(topic.partitions.first()?.group),
    })
}

/// Builds one batch; `None` if there are no records.
fn encode(records: &[Record], now_ms: i64) -> Option<Bytes> {
    let mut batch = NewBatch::default();
    for record in records {
        let record = NewRecord {
            key: Some(&record.key[..]),
            value: Some(&record.value[..]),
            headers: &[],
        };
        assert!(
            batch.push(&record, usize::MAX),
            "a batch without a size limit accepts every record"
        );
    }
    (batch.count() > 0).then(|| batch.finish(now_ms))
}

/// Copies the records from `offset` on, so that none keeps the batches in memory.
fn decode(batches: &[u8], offset: i64) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    let is_wanted = |at: i64| at >= offset;
    for batch in Batches::of(batches).filter(|it| !it.is_control()) {
        record_copy::copy(batch.bytes, i32::MAX as usize, is_wanted, |_, copy| {
            if let (Some(key), Some(value)) = (copy.key, copy.value) {
                let (key, value) = (Bytes::from(key), Bytes::from(value));
                records.push(Record { key, value });
            }
        })?;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use drave_config::Config;
    use drave_metadata::state::image::Topic;
    use drave_metadata::state::topic_configs::TopicSettings;
    use drave_registry::APPEND_BYTES_MAX;

    use super::*;

    fn record(key: &'static str, value: &'static str) -> Record {
        Record {
            key: Bytes::from(key),
            value: Bytes::from(value),
        }
    }

    #[test]
    fn a_read_returns_the_appended_records_from_its_offset_on() {
        let records = [record("a", "1"), record("b", ""), record("c", "3")];
        let batch = encode(&records, 5).unwrap();
        assert_eq!(decode(&batch, 0).unwrap(), records);
        assert_eq!(decode(&batch, 2).unwrap(), records[2..]);
        assert_eq!(encode(&[], 5), None);
    }

    /// With the previous end, the leader of a recovered log would count as outdated.
    #[test]
    fn the_known_end_offset_decreases_when_the_log_is_truncated() {
        let (known_end, changes) = watch::channel((7, 10));
        note_end(&known_end, (7, 10));
        assert!(!changes.has_changed().unwrap());
        note_end(&known_end, (7, 4));
        assert!(changes.has_changed().unwrap());
        assert_eq!(*changes.borrow(), (7, 4));
    }

    #[test]
    fn the_topic_accepts_the_largest_append_of_tiny_records() {
        let topic = Topic {
            id: uuid::Uuid::nil(),
            name: SCHEMAS_TOPIC.to_owned(),
            partitions: Vec::new(),
            configs: schemas_topic::configs().into_iter().collect(),
        };
        let settings = TopicSettings::of(&topic, &Image::default(), &Config::default());
        let records = vec![record("key", "value"); APPEND_BYTES_MAX / 8];
        assert!(encode(&records, 5).unwrap().len() <= settings.max_message_bytes);
    }
}
