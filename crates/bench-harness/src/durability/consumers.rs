//! Consumers that record everything they read, during and after the faults. All use
//! `read_committed`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::checker::READABLE_US_MAX;
use crate::history::{self, FinalRead, LiveRead, Seen};
use crate::record;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::clock::Clock;
use super::producers::Counters;
use drave_client::{
    ClientError, Cluster, Consumer, ConsumerConfig, Fetched, LATEST, Record, available_offsets,
    last_stable_offsets, list_offsets, records,
};

/// Pause before a failed consumer starts again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a lagging consumer reads, and how long it then pauses. The pause is long enough for a
/// compaction round, even on slow machines, and short enough that earlier tombstones are still
/// retained.
const READS_FOR: Duration = Duration::from_millis(300);
const LAGS_FOR: Duration = Duration::from_secs(2);
/// Time limit for reading a partition after the last fault.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the log end to reach the last acknowledged record: a new leader learns its
/// high watermark from its followers.
const END_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for consumers to reach the log end after the load stops. It exceeds the checker's
/// time limit for a record to become readable.
const READ_TO_END_TIMEOUT: Duration = Duration::from_micros(READABLE_US_MAX + 5_000_000);

#[derive(Clone, Copy, Default)]
struct End {
    end: i64,
    /// Last stable offset: `read_committed` consumers stop here while a transaction is open.
    stable: i64,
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
    let mut positions: BTreeMap<i32, i64> = (0..partitions as i32).map(|p| (p, 0)).collect();
    while !*stop.borrow() {
        let started = Consumer::start(cluster.clone(), &topic, &positions, config()).await;
        if let Ok(mut started) = started {
            let pause_at = Instant::now() + READS_FOR;
            loop {
                let next = tokio::select! {
                    next = started.next() => next,
                    () = sleep_until(pause_at), if lags => break,
                    _ = stop.changed() => break,
                };
                let Some(Ok(fetched)) = next else { break };
                let now_us = clock.now_us();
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

/// Repeats [`read_back`] until the result is stable. During compaction, a reader may get a value
/// before one round and miss its tombstone after the next.
pub(super) async fn read_back_settled(
    cluster: &Cluster,
    topic: &str,
    from: &str,
    only_from: Option<u32>,
    expected: &[i64],
) -> Vec<FinalRead> {
    let deadline = Instant::now() + READ_TIMEOUT;
    let mut last = Vec::new();
    loop {
        let reads = read_back(cluster, topic, from, only_from, expected).await;
        if reads == last || Instant::now() > deadline {
            return reads;
        }
        last = reads;
    }
}

/// Reads every partition from start to end, from its leader or only from the broker
/// `only_from`. `expected` holds the offset after the last acknowledged record of each
/// partition.
pub(super) async fn read_back(
    cluster: &Cluster,
    topic: &str,
    from: &str,
    only_from: Option<u32>,
    expected: &[i64],
) -> Vec<FinalRead> {
    let ends = ends(cluster, topic, expected).await;
    let ends = &ends;
    // An offline partition must not hide data loss in the other partitions.
    let available = &match ends {
        Ok(_) => BTreeMap::new(),
        Err(_) => available_offsets(cluster, topic, LATEST)
            .await
            .unwrap_or_default(),
    };
    let reads = (0..expected.len()).map(async |partition| {
        let seen = match ends {
            Ok(ends) => {
                let End { end, stable } = ends[partition];
                if stable >= end {
                    read_partition(cluster, topic, partition as i32, end, only_from).await
                } else {
                    Err(format!(
                        "an open transaction blocks consumers at offset {stable} of {end}"
                    ))
                }
            }
            Err(error) => match available.get(&(partition as i32)) {
                Some(&end) => {
                    read_partition(cluster, topic, partition as i32, end, only_from).await
                }
                None => Err(error.clone()),
            },
        };
        FinalRead {
            from: from.to_owned(),
            partition: partition as u32,
            seen,
        }
    });
    // Concurrently, because an unavailable partition takes until the timeout.
    join_all(reads).await
}

/// Waits until the partitions reach their expected end offsets and have no open transactions.
async fn ends(cluster: &Cluster, topic: &str, expected: &[i64]) -> Result<Vec<End>, String> {
    let deadline = Instant::now() + END_TIMEOUT;
    loop {
        let found = ends_now(cluster, topic, expected.len()).await;
        let complete = found.as_ref().is_ok_and(|ends| {
            let mut ends = ends.iter().zip(expected);
            ends.all(|(found, expected)| found.end >= *expected && found.stable >= found.end)
        });
        if complete || Instant::now() > deadline {
            return found.map_err(|error| error.to_string());
        }
        sleep(PAUSE).await;
    }
}

async fn ends_now(
    cluster: &Cluster,
    topic: &str,
    partitions: usize,
) -> Result<Vec<End>, ClientError> {
    let ends = list_offsets(cluster, topic, LATEST).await?;
    // The last stable offsets are requested after the log end offsets, so that records that arrive
    // in between can't make them appear lower.
    let stable = last_stable_offsets(cluster, topic).await?;
    let of = |offsets: &BTreeMap<i32, i64>, partition| offsets.get(&partition).copied();
    let ends = (0..partitions as i32).map(|partition| End {
        end: of(&ends, partition).unwrap_or(0),
        stable: of(&stable, partition).unwrap_or(0),
    });
    Ok(ends.collect())
}

async fn read_partition(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    end: i64,
    only_from: Option<u32>,
) -> Result<Vec<Seen>, String> {
    let config = ConsumerConfig {
        only_from: only_from.map(|broker| broker as i32),
        ..config()
    };
    let mut all = Vec::new();
    let mut position = 0;
    let deadline = Instant::now() + READ_TIMEOUT;
    let mut last_error: Option<ClientError> = None;
    while position < end && Instant::now() < deadline {
        let from = BTreeMap::from([(partition, position)]);
        match Consumer::start(cluster.clone(), topic, &from, config.clone()).await {
            Ok(mut consumer) => {
                while position < end {
                    let left = deadline.saturating_duration_since(Instant::now());
                    match timeout(left, consumer.next()).await {
                        Ok(Some(Ok(fetched))) => {
                            collect(&fetched, &mut position, |seen| all.push(seen));
                        }
                        Ok(Some(Err(error))) => {
                            last_error = Some(error);
                            break;
                        }
                        Ok(None) | Err(_) => break,
                    }
                }
            }
            Err(error) => last_error = Some(error),
        }
        if position < end {
            sleep(PAUSE).await;
        }
    }
    if position < end {
        let why = last_error.map_or_else(
            || format!("no record arrived within {} s", READ_TIMEOUT.as_secs()),
            |error| error.to_string(),
        );
        return Err(format!("read up to offset {position} of {end}: {why}"));
    }
    Ok(all)
}
