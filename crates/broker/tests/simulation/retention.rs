//! Topics whose records are deleted while faults last: by DeleteRecords, by retention and by
//! compaction, under a `cleanup.policy` that keeps changing.
//!
//! Each topic has one client, which sends every batch until it is acknowledged. So the record with
//! id N is at offset N, and [`AgeingLog`] knows exactly which records a replica must have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use drave_broker::simulated_broker::ReplicaState;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use tokio::time::sleep;
use tracing::info;

use super::admin::{self, TOPIC_RESOURCE};
use super::client::{Client, To};
use super::cluster::{AGEING, Cluster, EXPIRING, TRIMMED, TopicPartition};
use super::consumer::{commit, commit_request, fetch};
use super::history::{ReadRecord, records_of};
use super::producer::{Outgoing, Producer};
use super::trace::now_ms;

/// Maximum number of batches written without a pause. They span more than one checkpoint interval.
const BURST_BATCHES_MAX: u64 = 12;
const VALUE_BYTES_MAX: u64 = 200;
/// Keys that are overwritten. Every third record has a key of its own.
const KEYS: u64 = 6;
/// Time in which a new topic is cleaned, unless a fault intervenes.
const FIRST_PASS: Duration = Duration::from_millis(1_000);
const POLL: Duration = Duration::from_millis(20);
const IDLE_MS_MAX: u64 = 1_200;
/// Number of groups per topic that commit large offset metadata, so that a coordinator's state
/// exceeds one frame.
const LARGE_GROUPS: usize = 20;
const METADATA_BYTES: usize = 4_000;
/// `retention.ms` while [`Operator::check_retention_by_time`] runs.
const RETENTION_MS: u64 = 3_000;
/// An expired record is deleted within this time.
const EXPIRY_MS_MAX: u64 = 1_800;
/// Duration of that check, without its requests.
pub(crate) const RETENTION_CHECK_MS: u64 = 2 * RETENTION_MS + EXPIRY_MS_MAX;
const NO_TIMESTAMP: i64 = -1;
/// The offset of a future timestamp. Less than `message.timestamp.after.max.ms`.
const FUTURE_MS: i64 = 30 * 60 * 1_000;

type Config = (&'static str, &'static str);

/// The records written to a topic, and the deletions that its client has requested.
#[derive(Default)]
pub(crate) struct AgeingLog {
    /// Keys by offset.
    keys: Vec<Bytes>,
    /// Greatest log start offset that a DeleteRecords response has reported.
    deleted_before: i64,
    /// Greatest offset in a DeleteRecords request.
    requested_before: i64,
}

impl AgeingLog {
    /// Greatest log start offset that the requests and configs allow.
    fn start_max(&self, place: TopicPartition) -> i64 {
        match place {
            EXPIRING => self.keys.len() as i64,
            _ => self.requested_before,
        }
    }

    /// Checks that `records` are the records at `from..to`. A record may be missing only if a later
    /// record before `compacted_end` has the same key.
    fn check_range(
        &self,
        records: &[ReadRecord],
        (from, to): (i64, i64),
        compacted_end: i64,
    ) -> Result<(), String> {
        let is_written = |read: &&ReadRecord| {
            read.id as i64 == read.offset && self.keys.get(read.id as usize) == Some(&read.key)
        };
        if let Some(wrong) = records.iter().find(|read| !is_written(read)) {
            return Err(format!("{wrong:?} was not written at that offset"));
        }
        if !records.is_sorted_by(|a, b| a.offset < b.offset) {
            return Err("offsets do not ascend".to_owned());
        }
        let newest: BTreeMap<&Bytes, i64> = self.keys.iter().zip(0..compacted_end).collect();
        let is_lost = |offset: &i64| {
            let newest = newest.get(&self.keys[*offset as usize]);
            let position = records.binary_search_by_key(offset, |read| read.offset);
            position.is_err() && newest.is_none_or(|newest| newest <= offset)
        };
        match (from..to).find(is_lost) {
            Some(offset) => Err(format!("the record at offset {offset} is lost")),
            None => Ok(()),
        }
    }

    /// Checks a replica after the last write, once it has completed the last permit.
    pub(crate) fn check(
        &self,
        place: TopicPartition,
        replica: &ReplicaState,
    ) -> Result<(), String> {
        let (start, end) = (replica.log_start_offset, replica.high_watermark);
        let (starts, written) = (self.deleted_before..=self.start_max(place), self.keys.len());
        if !starts.contains(&start) || end != written as i64 {
            return Err(format!(
                "{place:?} has offsets {start}..{end}, instead of {starts:?} up to {written}"
            ));
        }
        let batches = drave_client::batches(replica.batches.clone());
        let batches = batches.map_err(|error| format!("{place:?}: {error}"))?;
        let records: Vec<_> = batches.iter().flat_map(records_of).collect();
        let checked = self.check_range(&records, (start, end), replica.compaction.clean_offset);
        checked.map_err(|what| format!("{place:?} with offsets {start}..{end}: {what}"))
    }
}

/// The time of the brokers' simulated clock.
#[expect(clippy::disallowed_methods, reason = "the simulation replaces it")]
fn clock_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// The client of one topic.
struct Operator {
    cluster: Arc<Cluster>,
    client: Client,
    place: TopicPartition,
}

/// Writes, deletes and reads the records of `AGEING[topic]` while clients write. `driver` is the
/// number of this client.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize, topic: usize) {
    let mut operator = Operator {
        client: Client::new(&cluster),
        cluster: cluster.clone(),
        place: AGEING[topic],
    };
    if let Err(what) = operator.run(driver).await {
        let place = operator.place;
        cluster.oracle().violated(format!("{place:?}: {what}"));
    }
}

impl Operator {
    async fn run(&mut self, driver: usize) -> Result<(), String> {
        let producer = Producer::init(&mut self.client, None).await;
        let mut producer = producer.map_err(|error| format!("no producer id: {error}"))?;
        self.write(&mut producer).await?;
        // Further passes would hide bugs in a log that keeps an old compacted prefix.
        let is_compacted_once = self.place == TRIMMED && self.cluster.random(0..3) > 0;
        if is_compacted_once {
            sleep(FIRST_PASS).await;
            self.alter_configs(vec![("cleanup.policy", "delete")])
                .await?;
        }
        while self.cluster.is_writing() {
            let begun_ms = now_ms();
            match self.cluster.random(0..20) {
                0..7 => self.write(&mut producer).await?,
                7..12 => self.delete_records().await?,
                12..14 if !is_compacted_once => self.alter_configs(self.choose_configs()).await?,
                _ => self.read().await?,
            }
            self.cluster.oracle().progressed(driver, begun_ms);
            let pause_ms = match self.cluster.random(0..6) {
                0 => IDLE_MS_MAX,
                _ => self.cluster.shape.think_ms,
            };
            sleep(self.cluster.random_ms(0, pause_ms)).await;
        }
        while self.cluster.outage().is_none() {
            sleep(POLL).await;
        }
        self.outrun_stopped_broker(&mut producer).await
    }

    /// Moves the logs of the topic and of the coordinators past several checkpoints, so that the
    /// broker that is down needs snapshots.
    async fn outrun_stopped_broker(&mut self, producer: &mut Producer) -> Result<(), String> {
        self.commit_large_offsets().await?;
        if self.place == EXPIRING {
            self.check_retention_by_time(producer).await?;
        }
        for _ in 0..2 {
            self.write(producer).await?;
            self.write(producer).await?;
            self.delete_records().await?;
        }
        self.write(producer).await
    }

    /// Checks that a low-volume topic keeps each record for `retention.ms` and no longer, even
    /// after a record with a future timestamp was deleted, and for a record without a timestamp.
    async fn check_retention_by_time(&mut self, producer: &mut Producer) -> Result<(), String> {
        let configs = vec![
            ("cleanup.policy", "delete"),
            ("retention.bytes", "-1"),
            ("retention.ms", "3000"),
        ];
        self.alter_configs(configs).await?;
        if self.cluster.random(0..2) == 0 {
            self.write_one(producer, clock_ms() + FUTURE_MS).await?;
        }
        // Retry, because the leader may still have an earlier `cleanup.policy`.
        while self.with_log(|log| log.deleted_before) < self.end_offset() {
            self.delete_before(self.end_offset()).await?;
            sleep(POLL).await;
        }
        let older = self.write_one(producer, clock_ms()).await?;
        sleep(Duration::from_millis(RETENTION_MS)).await;
        let (sent_ms, has_timestamp) = (now_ms(), self.cluster.random(0..2) == 0);
        let timestamp = if has_timestamp {
            clock_ms()
        } else {
            NO_TIMESTAMP
        };
        let newer = self.write_one(producer, timestamp).await?;
        sleep(Duration::from_millis(EXPIRY_MS_MAX)).await;
        if self.is_retained(older).await {
            return Err(format!("offset {older} outlives retention.ms"));
        }
        if !self.is_retained(newer).await && now_ms() < sent_ms + RETENTION_MS {
            return Err(format!("offset {newer} is deleted before retention.ms"));
        }
        sleep(Duration::from_millis(RETENTION_MS)).await;
        if self.is_retained(newer).await {
            return Err(format!("offset {newer} outlives retention.ms"));
        }
        Ok(())
    }

    async fn is_retained(&mut self, offset: i64) -> bool {
        let fetched = fetch(&mut self.client, self.place, offset).await;
        !matches!(fetched, Err(ResponseError::OffsetOutOfRange))
    }

    /// Writes one small record. Returns its offset.
    async fn write_one(&mut self, producer: &mut Producer, timestamp: i64) -> Result<i64, String> {
        let offset = self.end_offset();
        let records = [Outgoing {
            id: offset as u64,
            key: Bytes::from(format!("only{offset}")),
            value: Some(Vec::new()),
        }];
        self.with_log(|log| log.keys.push(records[0].key.clone()));
        let sent = producer.send_dated(&mut self.client, self.place, &records, None, timestamp);
        match sent.await {
            Ok(_) => Ok(offset),
            Err(error) => Err(format!("the record for offset {offset} got {error}")),
        }
    }

    fn with_log<T>(&self, access: impl FnOnce(&mut AgeingLog) -> T) -> T {
        access(self.cluster.oracle().ageing.entry(self.place).or_default())
    }

    fn end_offset(&self) -> i64 {
        self.with_log(|log| log.keys.len() as i64)
    }

    async fn write(&mut self, producer: &mut Producer) -> Result<(), String> {
        for _ in 0..=self.cluster.random(0..BURST_BATCHES_MAX) {
            let (cluster, end) = (self.cluster.clone(), self.end_offset());
            let record = |id| Outgoing {
                id,
                key: Bytes::from(match cluster.random(0..3) {
                    0 => format!("only{id}"),
                    _ => format!("key{}", cluster.random(0..KEYS)),
                }),
                value: Some(vec![b'v'; cluster.random(0..VALUE_BYTES_MAX) as usize]),
            };
            let ids = (end as u64..).take(cluster.random(1..4) as usize);
            let records: Vec<_> = ids.map(record).collect();
            self.with_log(|log| log.keys.extend(records.iter().map(|it| it.key.clone())));
            let sent = producer.send(&mut self.client, self.place, &records, None);
            match sent.await {
                Ok(offset) if offset.is_none_or(|offset| offset == end) => {}
                other => return Err(format!("the batch for offset {end} got {other:?}")),
            }
        }
        Ok(())
    }

    /// Deletes all records, as Kafka Streams does, or some of them.
    async fn delete_records(&mut self) -> Result<(), String> {
        let (start, end) = (self.with_log(|log| log.deleted_before), self.end_offset());
        let offset = match self.cluster.random(0..2) {
            0 => end,
            _ => self.cluster.random(start as u64..end as u64 + 1) as i64,
        };
        self.delete_before(offset).await
    }

    async fn delete_before(&mut self, offset: i64) -> Result<(), String> {
        self.with_log(|log| log.requested_before = log.requested_before.max(offset));
        let (start, error) = admin::delete_records(&mut self.client, self.place, offset).await;
        info!(target: "simulation", place = ?self.place, offset, start, "deleted records");
        match error {
            None if start >= offset => self.with_log(|log| log.deleted_before = start),
            // The topic is only compacted.
            Some(ResponseError::PolicyViolation) => {}
            error => return Err(format!("DeleteRecords to {offset} got {error:?}, {start}")),
        }
        Ok(())
    }

    fn choose_configs(&self) -> Vec<Config> {
        let one_of =
            |values: &[&'static str]| values[self.cluster.random(0..values.len() as u64) as usize];
        let policies = ["delete", "delete", "compact,delete", "compact"];
        let mut configs = vec![("cleanup.policy", one_of(&policies))];
        if self.place == EXPIRING {
            configs.push(("retention.ms", one_of(&["-1", "300", "3000"])));
            configs.push(("retention.bytes", one_of(&["-1", "1", "3000"])));
        }
        configs
    }

    async fn alter_configs(&mut self, configs: Vec<Config>) -> Result<(), String> {
        info!(target: "simulation", place = ?self.place, ?configs, "alters configs");
        let request = admin::alter_request((TOPIC_RESOURCE, self.place.0), &configs);
        let reply = self.client.request(To::Any, 1, &request, admin::alter_code);
        match reply.await.error {
            None => Ok(()),
            Some(error) => Err(format!("a change of configs was refused: {error}")),
        }
    }

    /// Fetches from the leader at an offset that DeleteRecords has not deleted.
    async fn read(&mut self) -> Result<(), String> {
        let (start, end) = (self.with_log(|log| log.deleted_before), self.end_offset());
        if start == end {
            return Ok(());
        }
        let (place, offset) = (self.place, self.cluster.random(start as u64..end as u64));
        let offset = offset as i64;
        let fetched = fetch(&mut self.client, place, offset).await;
        let checked = self.with_log(|log| match fetched {
            Ok(fetched) if fetched.next_offset <= offset => Err("no records".to_owned()),
            Ok(fetched) => log.check_range(&fetched.records, (offset, fetched.next_offset), end),
            Err(ResponseError::OffsetOutOfRange) if offset < log.start_max(place) => Ok(()),
            Err(error) => Err(error.to_string()),
        });
        checked.map_err(|what| format!("a fetch at offset {offset} of {start}..{end}: {what}"))
    }

    async fn commit_large_offsets(&mut self) -> Result<(), String> {
        for number in 0..LARGE_GROUPS {
            let group = format!("{} {number}", self.place.0);
            let mut request = commit_request(&group, &[self.place], 0);
            let metadata = StrBytes::from_string("m".repeat(METADATA_BYTES));
            request.topics[0].partitions[0].committed_metadata = Some(metadata);
            if let Some(error) = commit(&mut self.client, &request).await.error {
                return Err(format!("a commit was refused: {error}"));
            }
        }
        Ok(())
    }
}
