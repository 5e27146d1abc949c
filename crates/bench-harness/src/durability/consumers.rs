//! Consumers that record everything they read during the faults. All use `read_committed`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::checker::READABLE_US_MAX;
use crate::history::{self, Client, LiveRead, Seen};
use crate::record;
use drave_primitives::CollectTree;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::clock::Clock;
use super::producers::Counters;
use drave_client::{
    ClientError, Cluster, Consumer, ConsumerConfig, Fetched, LATEST, Record, list_offsets, records,
    stable_offsets,
};

/// Pause before a failed consumer starts again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a lagging consumer reads, and how long it then pauses. The pause is long enough for a
/// compaction round, even on slow machines, and short enough that earlier tombstones are still
/// retained.
const READS_FOR: Duration = Duration::from_millis(300);
const LAGS_FOR: Duration = Duration::from_secs(2);
/// `max.partition.fetch.bytes`, which limits the size of a transaction.
const TRANSACTION_FETCH_BYTES: i32 = 64 << 10;
/// Time limit for consumers to reach the log end after the load stops. It exceeds the checker's
/// time limit for a record to become readable.
const READ_TO_END_TIMEOUT: Duration = Duration::from_micros(READABLE_US_MAX + 5_000_000);

/// Measures how long a consumer takes to reach an offset that it knows to be readable.
#[derive(Clone, Default)]
struct Backlog {
    offset: i64,
    reading_us: u64,
    last_us: u64,
}

impl Backlog {
    /// Whether the consumer's own lag could make records appear to be readable too late.
    fn is_long(&mut self, fetched: &Fetched, now_us: u64) -> bool {
        // A long wait for one response is an outage, not a backlog.
        self.reading_us += (now_us - self.last_us).min(READABLE_US_MAX / 10);
        self.last_us = now_us;
        // A restore can shorten the log.
        self.offset = self.offset.min(fetched.high_watermark);
        if fetched.next_offset >= self.offset {
            (self.offset, self.reading_us) = (fetched.high_watermark, 0);
        }
        self.reading_us > READABLE_US_MAX / 2
    }
}

/// Reads all partitions from offset 0 until the scenario stops, optionally with lag.
pub(super) async fn consume(
    cluster: Cluster,
    topic: String,
    (consumer, lags): (u32, bool),
    clock: Clock,
    counters: Arc<Counters>,
    mut stop: watch::Receiver<bool>,
) -> Vec<LiveRead> {
    let partitions = counters.read_to.len() as u32;
    let mut reads: Vec<LiveRead> = (0..partitions)
        .map(|partition| LiveRead {
            consumer,
            partition,
            seen: Vec::new(),
        })
        .collect();
    let mut positions: BTreeMap<i32, i64> = (0..partitions as i32).map(|p| (p, 0)).collect_tree();
    while !*stop.borrow() {
        let started = Consumer::start(cluster.clone(), &topic, &positions, config()).await;
        if let Ok(mut started) = started {
            let pause_at = Instant::now() + READS_FOR;
            let mut backlogs = vec![Backlog::default(); partitions as usize];
            loop {
                let next = tokio::select! {
                    next = started.next() => next,
                    () = sleep_until(pause_at), if lags => break,
                    _ = stop.changed() => break,
                };
                let Some(Ok(fetched)) = next else { break };
                let now_us = clock.now_us();
                if backlogs[fetched.partition as usize].is_long(&fetched, now_us) {
                    counters.had_backlog.store(true, Ordering::Relaxed);
                }
                let client = Client::Consumer(consumer);
                counters.responded(client, fetched.partition as u32, fetched.broker, now_us);
                counters.last_read_us.fetch_max(now_us, Ordering::Relaxed);
                let position = positions.entry(fetched.partition).or_default();
                let read = &mut reads[fetched.partition as usize];
                collect(&fetched, position, |seen| read.seen.push((now_us, seen)));
                let read_to = &counters.read_to[fetched.partition as usize];
                read_to.fetch_max(*position, Ordering::Relaxed);
            }
        }
        tokio::select! {
            () = sleep(if lags { LAGS_FOR } else { PAUSE }) => {}
            _ = stop.changed() => {}
        }
    }
    reads
}

pub(super) fn config() -> ConsumerConfig {
    ConsumerConfig {
        wait: Duration::from_millis(100),
        read_committed: true,
        ..ConsumerConfig::default()
    }
}

/// Starts the consumer of a transactional group member at the group's committed offsets. Also
/// returns these offsets.
pub(super) async fn resume(
    cluster: &Cluster,
    group: &str,
    topic: &str,
    partitions: &[i32],
) -> Result<(Consumer, BTreeMap<i32, i64>), ClientError> {
    let mut positions: BTreeMap<i32, i64> = partitions.iter().map(|it| (*it, 0)).collect_tree();
    if !partitions.is_empty() {
        positions.extend(stable_offsets(cluster, group, topic, partitions).await?);
    }
    let mut config = config();
    config.partition_bytes_max = TRANSACTION_FETCH_BYTES;
    let consumer = Consumer::start(cluster.clone(), topic, &positions, config).await?;
    Ok((consumer, positions))
}

/// Waits until a consumer has reached the end of every partition, or the checker's time limit has
/// passed.
pub(super) async fn wait_read(cluster: &Cluster, topic: &str, counters: &Counters) {
    let ends = async {
        let ends = list_offsets(cluster, topic, LATEST).await?;
        let behind = || {
            let mut read = (0..).zip(&counters.read_to);
            read.any(|(partition, read)| {
                ends.get(&partition).copied().unwrap_or(0) > read.load(Ordering::Relaxed)
            })
        };
        while behind() {
            sleep(PAUSE).await;
        }
        Ok::<_, ClientError>(())
    };
    // The checker reports the records that were not read in time.
    timeout(READ_TO_END_TIMEOUT, ends).await.ok();
}

/// Identifies a record.
pub(super) fn seen(fetched: &Record) -> Seen {
    let value = fetched.value.as_deref();
    Seen {
        offset: fetched.offset,
        record: match &fetched.key {
            Some(key) => history::decode(key, value),
            None => record::decode(value.unwrap_or_default()),
        },
    }
}

/// Calls `add` for each record at or after `position`, and advances `position`.
pub(super) fn collect(fetched: &Fetched, position: &mut i64, mut add: impl FnMut(Seen)) {
    for batch in &fetched.batches {
        let next = batch.last_offset + 1;
        if batch.is_control() {
            *position = next.max(*position);
            continue;
        }
        match records(batch) {
            Ok(records) => {
                for record in records {
                    if record.offset >= *position {
                        add(seen(&record));
                    }
                }
            }
            Err(error) => add(Seen {
                offset: batch.base_offset,
                record: Err(format!("{error:#}")),
            }),
        }
        *position = next.max(*position);
    }
    *position = fetched.next_offset.max(*position);
}

#[cfg(test)]
mod tests;
