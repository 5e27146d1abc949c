//! Reads all records back after the last fault, from the leaders and from every replica.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use drave_client::{
    ClientError, Cluster, Consumer, ConsumerConfig, LATEST, available_offsets, last_stable_offsets,
    list_offsets,
};
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep, timeout_at};

use super::consumers::{collect, config};
use super::deployment::Replaced;
use super::producers::PAUSE;
use super::testbed::Testbed;
use crate::history::{self, Doubt, Explains, FinalRead, History, Seen};

/// Time limit for the next records of a partition.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the log end to reach the last acknowledged record: a new leader learns its
/// high watermark from its followers.
const END_TIMEOUT: Duration = Duration::from_secs(30);
/// A follower that refuses fetches for this long does not serve consumers.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct End {
    end: i64,
    /// Last stable offset: `read_committed` consumers stop here while a transaction is open.
    stable: i64,
}

/// Adds the final reads to the history. If the scenario has not `completed`, only the data that
/// the leaders still serve is read.
pub(super) async fn read_back(
    testbed: &mut Testbed<'_>,
    history: &mut History,
    completed: anyhow::Result<()>,
    with_restarts: bool,
) -> anyhow::Result<()> {
    let all = async {
        completed?;
        testbed.wait_in_sync().await?;
        history.finals = read(testbed, history, "all brokers", None).await;
        if with_restarts {
            read_with_restarts(testbed, history).await?;
        }
        read_replicas(testbed, history).await?;
        // The reads may have failed because of an outage that the benchmark did not cause.
        if testbed.deployment().is_some() {
            testbed.wait_ready().await?;
            testbed.ensure_no_bystander()?;
        }
        anyhow::Ok(())
    };
    let Err(error) = all.await else {
        return Ok(());
    };
    if error.is::<Replaced>() {
        history.finals = Vec::from_iter((0..history.partitions).map(|partition| FinalRead {
            from: "the new cluster".to_owned(),
            partition,
            seen: Ok(Vec::new()),
        }));
        return Err(error);
    }
    if history.finals.is_empty() {
        history.finals = read(testbed, history, "what is left of the cluster", None).await;
    }
    (history.unread_replicas).push("the followers, because the scenario was aborted".to_owned());
    // A broker may still be recovering, or the client's network may be down.
    let doubt = Doubt::new("the scenario was aborted", Explains::FailedReads);
    history.doubts.push(doubt);
    history.shares.had_time = false;
    Err(error)
}

/// Reads each replica from its own broker, and lists the replicas that cannot be read that way.
async fn read_replicas(testbed: &Testbed<'_>, history: &mut History) -> anyhow::Result<()> {
    let replicas = testbed.replicas().await?;
    let reads = replicas.iter().map(async |(id, partitions)| {
        read(
            testbed,
            history,
            &format!("broker {id}"),
            Some((*id, partitions)),
        )
        .await
    });
    let reads = join_all(reads).await;
    let is_unmoved = testbed.replicas().await? == replicas;
    ensure!(is_unmoved, "a replica was reassigned during its final read");
    // A setting or an old version affects all followers. Otherwise the cause can be corruption.
    let all: usize = replicas.values().map(Vec::len).sum();
    if ![all, history.partitions as usize].contains(&reads.iter().map(Vec::len).sum()) {
        (history.doubts).push(Doubt::new(
            "some followers refused fetches",
            Explains::Nothing,
        ));
    }
    for ((id, mut unread), finals) in replicas.into_iter().zip(reads) {
        unread.retain(|index| !finals.iter().any(|it| it.partition == *index));
        history
            .unread_replicas
            .extend((!unread.is_empty()).then(|| {
                format!("partitions {unread:?} on broker {id}, which refuses fetches as a follower")
            }));
        history.finals.extend(finals);
    }
    Ok(())
}

/// Reads from the leaders with each local broker stopped in turn, so that every broker also
/// recovers its replicas from its disk.
async fn read_with_restarts(
    testbed: &mut Testbed<'_>,
    history: &mut History,
) -> anyhow::Result<()> {
    for id in testbed.replicas().await?.into_keys() {
        let from = format!("all but broker {id}");
        let mut corruptions_max = testbed.flipped.len();
        loop {
            if let Err(error) = testbed.local()?.stop(id).await {
                testbed.notes.push(format!("{error:#}"));
            }
            let finals = read(testbed, history, &from, None).await;
            testbed.local()?.start_process(id)?;
            let has_corruption = testbed.restart_corrupted()?;
            testbed.wait_ready().await?;
            testbed.wait_in_sync().await?;
            if !has_corruption {
                history.finals.extend(finals);
                break;
            }
            ensure!(
                corruptions_max > 0,
                "brokers detected more corruptions than were injected"
            );
            corruptions_max -= 1;
        }
    }
    Ok(())
}

/// Reads every partition from its leader, or `only` the given partitions from the given broker.
async fn read(
    testbed: &Testbed<'_>,
    history: &History,
    from: &str,
    only: Option<(u32, &[u32])>,
) -> Vec<FinalRead> {
    let (cluster, expected) = (
        testbed.cluster.with_own_connections(),
        expected_ends(history),
    );
    let deadline = Instant::now() + READ_TIMEOUT;
    let mut last = Vec::new();
    loop {
        let reads = read_once(&cluster, testbed.topic, from, only, &expected).await;
        // During compaction, a reader may get a value before one pass and miss its tombstone
        // after the next.
        if history.compaction.is_none() || reads == last || Instant::now() > deadline {
            return reads;
        }
        last = reads;
    }
}

/// `expected` holds the offset after the last acknowledged record of each partition.
pub(super) async fn read_once(
    cluster: &Cluster,
    topic: &str,
    from: &str,
    only: Option<(u32, &[u32])>,
    expected: &[i64],
) -> Vec<FinalRead> {
    let ends = &ends(cluster, topic, expected).await;
    // An offline partition must not hide data loss in the other partitions.
    let available = &match ends {
        Ok(_) => BTreeMap::new(),
        Err(_) => available_offsets(cluster, topic, LATEST)
            .await
            .unwrap_or_default(),
    };
    let is_wanted = |index: &u32| only.is_none_or(|(_, partitions)| partitions.contains(index));
    let reads = (0..expected.len() as u32)
        .filter(is_wanted)
        .map(async |partition| {
            let index = partition as i32;
            let end = match ends.as_ref().map(|ends| ends[partition as usize]) {
                Ok(End { end, stable }) if stable >= end => Ok(end),
                Ok(End { end, stable }) => Err(format!(
                    "an open transaction blocks consumers at offset {stable} of {end}"
                )),
                Err(error) => available.get(&index).copied().ok_or(error.clone()),
            };
            let seen = match end {
                Ok(end) => read_partition(cluster, topic, index, end, only.map(|it| it.0)).await?,
                Err(error) => Err(error),
            };
            Some(FinalRead {
                from: from.to_owned(),
                partition,
                seen,
            })
        });
    // Concurrently, because an unavailable partition takes until the timeout.
    join_all(reads).await.into_iter().flatten().collect()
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

/// Returns `None` if the broker `only_from` does not serve the partition.
async fn read_partition(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    end: i64,
    only_from: Option<u32>,
) -> Option<Result<Vec<Seen>, String>> {
    let config = ConsumerConfig {
        only_from: only_from.map(|broker| broker as i32),
        ..config()
    };
    let (mut all, mut position, mut progressed) = (Vec::new(), 0, Instant::now());
    let mut why = format!("no record arrived within {} s", READ_TIMEOUT.as_secs());
    while position < end && progressed.elapsed() < READ_TIMEOUT {
        let attempt = async {
            let from = BTreeMap::from([(partition, position)]);
            let mut consumer =
                Consumer::start(cluster.clone(), topic, &from, config.clone()).await?;
            while position < end
                && let Ok(Some(fetched)) =
                    timeout_at(progressed + READ_TIMEOUT, consumer.next()).await
            {
                let before = position;
                collect(&fetched?, &mut position, |seen| all.push(seen));
                if position > before {
                    progressed = Instant::now();
                }
            }
            Ok::<_, ClientError>(())
        };
        if let Err(error) = attempt.await {
            let is_refused = error.code() == Some(ResponseError::NotLeaderOrFollower.code());
            if is_refused
                && only_from.is_some()
                && position == 0
                && progressed.elapsed() > REFUSAL_TIMEOUT
            {
                return None;
            }
            why = error.to_string();
            sleep(PAUSE).await;
        }
    }
    let failure = || format!("read up to offset {position} of {end}: {why}");
    Some((position >= end).then_some(all).ok_or_else(failure))
}

/// For each partition, the offset after the last record that must exist: acknowledged with
/// `acks=all`, and not in a transaction that may have been aborted.
fn expected_ends(history: &History) -> Vec<i64> {
    let mut ends = vec![0; history.partitions as usize];
    let durable = |producer: u32| {
        let kind = history
            .producers
            .iter()
            .find(|kind| kind.producer == producer);
        kind.is_some_and(|kind| kind.acks == -1)
    };
    let committed = |number: u32| {
        let transactions = &history.transactions;
        let position = transactions.binary_search_by_key(&number, |it| it.number);
        position.is_ok_and(|position| {
            matches!(
                transactions[position].ending,
                history::Ending::Committed { .. }
            )
        })
    };
    for write in &history.writes {
        if let history::Outcome::Acknowledged {
            offset: Some(offset),
        } = write.outcome
            && durable(write.id.producer)
            && write.transaction.is_none_or(committed)
        {
            let end = &mut ends[write.partition as usize];
            *end = (*end).max(offset + 1);
        }
    }
    ends
}
