//! Reads partitions with `read_committed` and passes every response to the checker.
//!
//! The reader sends its own Fetch requests, because a consumer would hide the defects that the
//! checker looks for. A consumer skips to the log start offset, and retries empty responses
//! indefinitely.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use drave_client::{
    Cluster, EARLIEST, Record, batches, check, records, remove_aborted, topic_name,
};
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::ledger::{Pass, Read};
use super::state::{State, Topic};
use super::{STALL_LIMIT, admin};
use crate::checker::FindingKind;
use crate::poison::Unpoisoned;

/// ListOffsets timestamp for the local log start offset.
const EARLIEST_LOCAL: i64 = -4;
const FETCH_BYTES: i32 = 512 << 10;
const FETCH_WAIT_MS: i32 = 100;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two fetches of a partition during the run.
const AUDIT_INTERVAL: Duration = Duration::from_millis(400);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After this many consecutive empty responses before the end of the log, the records count as not
/// served. One empty response is valid, for example when the broker's fetch buffers are in use.
const EMPTY_RESPONSES_MAX: u32 = 4;

/// A position in one partition.
struct Cursor<'a> {
    state: &'a State,
    cluster: &'a Cluster,
    topic: &'a Topic,
    partition: usize,
    position: i64,
    empty_responses: u32,
}

/// Repeatedly reads a writer's current topic from its leaders, from start to end, until the task is
/// aborted. Most records are deleted long before the final reads, and are checked here.
pub(super) async fn audit(
    state: Arc<State>,
    cluster: Cluster,
    mut current: watch::Receiver<Arc<Topic>>,
) {
    loop {
        let topic = current.borrow_and_update().clone();
        let partitions = (0..topic.ledgers.len())
            .map(|partition| Cursor::new(&state, &cluster, &topic, partition).audit());
        tokio::select! {
            _ = join_all(partitions) => {}
            changed = current.changed() => if changed.is_err() {
                return;
            }
        }
    }
}

/// Makes `broker` the leader of a topic, and reads all partitions from that broker only.
pub(super) async fn read_replica(state: &State, cluster: &Cluster, topic: &Topic, broker: i32) {
    let partitions = topic.ledgers.len();
    if let Err(error) = admin::elect(cluster, &topic.name, partitions as u32, broker).await {
        let what = format!("the replicas of {} on broker {broker}", topic.name);
        return state.stalled(&what, &error.into());
    }
    for partition in 0..partitions {
        let mut cursor = Cursor::new(state, cluster, topic, partition);
        if topic.workload.keeps_remote_records()
            && let Err(error) = cursor.wait_for_remote_records(broker).await
        {
            let what = format!("tiering of {}-{partition} on broker {broker}", topic.name);
            state.stalled(&what, &error);
        }
        if let Err(error) = cursor.read_to_end(broker).await {
            let sample = || format!("{}-{partition} on broker {broker}: {error:#}", topic.name);
            state.violation(FindingKind::Unreadable, sample);
        }
    }
}

impl<'a> Cursor<'a> {
    fn new(state: &'a State, cluster: &'a Cluster, topic: &'a Topic, partition: usize) -> Self {
        Cursor {
            state,
            cluster,
            topic,
            partition,
            position: 0,
            empty_responses: 0,
        }
    }

    fn end(&self) -> i64 {
        self.topic.ledgers[self.partition].lock().unpoisoned().end()
    }

    async fn audit(mut self) {
        loop {
            sleep(AUDIT_INTERVAL).await;
            let Ok(leaders) = self.cluster.leaders(&self.topic.name, false).await else {
                continue;
            };
            let leader = leaders.get(self.partition).copied().unwrap_or(-1);
            // Leaders change, and each replica compacts by itself.
            let mut pass = Pass::new(self.state.clock.now_us());
            // Errors are expected during faults; the final reads report the permanent errors.
            if let Ok(served) = self.advance(leader, &mut pass).await {
                self.state.results.lock().unpoisoned().counts.seen_live += served;
            }
            if self.position >= self.end() {
                self.position = 0;
            }
        }
    }

    /// Waits until the first record is evicted from the broker's disk.
    async fn wait_for_remote_records(&self, broker: i32) -> anyhow::Result<()> {
        let deadline = Instant::now() + STALL_LIMIT;
        loop {
            match self.list_offset(broker, EARLIEST_LOCAL).await {
                Ok(1..) => return Ok(()),
                _ if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                start => bail!("the local log start offset is still {}", start?),
            }
        }
    }

    async fn read_to_end(&mut self, broker: i32) -> anyhow::Result<()> {
        let (end, mut pass) = (self.end(), Pass::new(self.state.clock.now_us()));
        let mut deadline = Instant::now() + STALL_LIMIT;
        while self.position < end {
            let before = self.position;
            match self.advance(broker, &mut pass).await {
                Ok(served) => self.state.results.lock().unpoisoned().counts.read_back += served,
                Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error.context(format!("at offset {before} of {end}"))),
            }
            if self.position > before {
                deadline = Instant::now() + STALL_LIMIT;
            }
        }
        Ok(())
    }

    /// Fetches once and checks the response. Returns the number of served records.
    async fn advance(&mut self, broker: i32, pass: &mut Pass) -> anyhow::Result<u64> {
        let (ledger, clock) = (&self.topic.ledgers[self.partition], self.state.clock);
        let end = self.end();
        let local_start = match self.topic.workload.local_retention {
            Some(_) => Some(self.list_offset(broker, EARLIEST_LOCAL).await?),
            None => None,
        };
        let mut data = self.fetch(broker).await?;
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            let start = self.list_offset(broker, EARLIEST).await?;
            ledger
                .lock()
                .unpoisoned()
                .observe_log_start(broker, start, clock.now_us());
            ensure!(
                start > self.position,
                "the offset is beyond the end of the log"
            );
            (self.position, self.empty_responses) = (start, 0);
            data = self.fetch(broker).await?;
        }
        check(data.error_code, || "Fetch".to_owned(), None)?;
        let (start, stable) = (data.log_start_offset, data.last_stable_offset);
        ledger
            .lock()
            .unpoisoned()
            .observe_log_start(broker, start, clock.now_us());
        self.position = self.position.max(start);
        if self.position >= end {
            return Ok(0);
        }
        let (served, next) = match decode(data) {
            Ok((served, next)) if next > self.position => (served, next),
            Ok(_) if stable <= self.position => bail!("the last stable offset is {stable}"),
            Ok(_) if self.empty_responses + 1 < EMPTY_RESPONSES_MAX => {
                self.empty_responses += 1;
                bail!("the response is empty");
            }
            Ok(_) => (Vec::new(), stable),
            Err(error) => {
                let name = ledger.lock().unpoisoned().name().to_owned();
                let sample = || format!("{name}, offset {}: {error:#}", self.position);
                self.state.violation(FindingKind::Corrupted, sample);
                self.position = end;
                return Ok(0);
            }
        };
        let read = Read {
            broker,
            at_us: clock.now_us(),
            offsets: self.position..next.min(end),
            records: &served,
        };
        (self.position, self.empty_responses) = (read.offsets.end, 0);
        if let Some(local_start) = local_start {
            let remote = read.offsets.start..read.offsets.end.min(local_start);
            let records = served.iter().filter(|it| remote.contains(&it.offset));
            let counts = &mut self.state.results.lock().unpoisoned().remote_reads;
            *counts.entry(self.topic.workload.name).or_default() += records.count() as u64;
        }
        let mut ledger = ledger.lock().unpoisoned();
        Ok(ledger.check_read(
            &read,
            pass,
            &mut self.state.results.lock().unpoisoned().findings,
        ))
    }

    async fn fetch(&self, broker: i32) -> anyhow::Result<PartitionData> {
        let partition = FetchPartition::default()
            .with_partition(self.partition as i32)
            .with_fetch_offset(self.position)
            .with_partition_max_bytes(FETCH_BYTES);
        let topic = FetchTopic::default()
            .with_topic(topic_name(&self.topic.name))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_isolation_level(1)
            .with_topics(vec![topic]);
        let connection = self.cluster.broker(broker).await?;
        let response = connection.call(&request, REQUEST_TIMEOUT).await?;
        check(response.error_code, || "Fetch".to_owned(), None)?;
        let mut partitions = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions);
        partitions
            .next()
            .context("the Fetch response has no partition")
    }

    async fn list_offset(&self, broker: i32, timestamp: i64) -> anyhow::Result<i64> {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.partition as i32)
            .with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(&self.topic.name))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![topic]);
        let connection = self.cluster.broker(broker).await?;
        let response = connection.call(&request, REQUEST_TIMEOUT).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let found = partitions
            .next()
            .context("the ListOffsets response has no partition")?;
        check(found.error_code, || "ListOffsets".to_owned(), None)?;
        Ok(found.offset)
    }
}

/// Returns a response's committed records, and the offset after its last batch or else -1.
fn decode(data: PartitionData) -> anyhow::Result<(Vec<Record>, i64)> {
    let mut fetched = batches(data.records.unwrap_or_default())?;
    let next = fetched.last().map_or(-1, |batch| batch.last_offset + 1);
    remove_aborted(&mut fetched, data.aborted_transactions.unwrap_or_default());
    let mut served = Vec::new();
    for batch in fetched.iter().filter(|batch| !batch.is_control()) {
        served.extend(records(batch)?);
    }
    Ok((served, next))
}
