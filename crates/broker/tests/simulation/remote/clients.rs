//! The producers and consumers, which check every response against the model.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::{LocalBoxFuture, try_join_all};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};
use tokio::time::sleep;

use super::claims::Commit;
use super::model::{BUSY, BY_SIZE, COMPACTED, LEDGER, PLACES, PURGED, QUIET, Scenario, Sent};
use crate::client::{Client, To, topic_name};
use crate::cluster::TopicPartition;
use crate::consumer::{self, fetch};
use crate::history::ReadRecord;
use crate::producer::{Outgoing, Producer, TransactionContext};
use crate::trace::now_ms;
use crate::transactional_producer::{Offsets, Transactor, is_fencing_error};

pub(super) const GROUP: &str = "readers";
/// Each transactional id commits offsets for the group of the same name.
pub(super) const TRANSACTORS: [&str; 2] = ["short", "long"];
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
/// An upper bound on the size of a record header plus a batch header.
const OVERHEAD_BYTES: u64 = 100;
/// Long enough that no transaction times out.
const TRANSACTION_TIMEOUT_MS: u64 = 900_000;

/// Runs all clients until writing ends.
pub(super) async fn run(scenario: Arc<Scenario>) -> turmoil::Result {
    let mut clients: Vec<LocalBoxFuture<'static, Result<()>>> = vec![
        Box::pin(transact(scenario.clone(), TRANSACTORS[0], 300)),
        Box::pin(transact(scenario.clone(), TRANSACTORS[1], 3_000)),
        Box::pin(consume(scenario.clone())),
        Box::pin(commit_offsets(scenario.clone())),
    ];
    for place in PLACES {
        clients.push(Box::pin(produce(scenario.clone(), place)));
    }
    for client in clients {
        let cluster = scenario.cluster.clone();
        cluster.busy.fetch_add(1, Ordering::Relaxed);
        tokio::task::spawn_local(async move {
            if let Err(error) = client.await {
                cluster.oracle().violated(format!("{error:#}"));
            }
            cluster.busy.fetch_sub(1, Ordering::Relaxed);
        });
    }
    std::future::pending().await
}

/// Sends a batch until it is acknowledged.
async fn write(
    scenario: &Scenario,
    client: &mut Client,
    producer: &mut Producer,
    place: TopicPartition,
    transaction: Option<(u64, TransactionContext)>,
) -> Result<(), ResponseError> {
    let (cluster, timestamp) = (&scenario.cluster, now_ms());
    let value_bytes_max = match place {
        QUIET => 20,
        LEDGER => 400,
        _ => 1_200,
    };
    let record = |_| {
        let mut model = scenario.model();
        model.next_id += 1;
        let (id, bytes) = (model.next_id, cluster.random(0..value_bytes_max));
        let log = model.log(place);
        // Most keys fall out of use, so that no later record hides a lost tombstone. Hot keys are
        // never deleted, and compaction leaves them only at the end of the log.
        let is_hot = cluster.random(0..4) == 0;
        let key = if is_hot {
            format!("hot{}", cluster.random(0..3))
        } else {
            format!("key{}", log.sent.len() as u64 / 2 + cluster.random(0..16))
        };
        let is_tombstone = place == COMPACTED && !is_hot && cluster.random(0..3) == 0;
        let sent = Sent {
            key: key.clone().into(),
            is_tombstone,
            bytes: bytes + OVERHEAD_BYTES,
            timestamp,
            transaction: transaction.map(|it| it.0),
            acknowledged_ms: None,
        };
        log.sent.insert(id, sent);
        Outgoing {
            id,
            key: key.into(),
            value: (!is_tombstone).then(|| vec![id as u8; bytes as usize]),
        }
    };
    let records: Vec<_> = (0..cluster.random(1..4)).map(record).collect();
    let base_offset = producer
        .send(client, place, &records, transaction.map(|it| it.1))
        .await?;
    let base_offset = base_offset.ok_or(ResponseError::DuplicateSequenceNumber)?;
    let mut model = scenario.model();
    let log = model.log(place);
    for (offset, record) in (base_offset..).zip(records) {
        log.sent.get_mut(&record.id).unwrap().acknowledged_ms = Some(now_ms());
        assert!(
            log.offsets.insert(offset, record.id).is_none(),
            "offset {offset} of {place:?} is acknowledged twice"
        );
    }
    Ok(())
}

/// Writes enough batches to fill an index page.
pub(super) async fn fill(scenario: Arc<Scenario>, place: TopicPartition) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let mut producer = Producer::init(client, None).await?;
    for _ in 0..16 {
        write(&scenario, client, &mut producer, place, None).await?;
    }
    Ok(())
}

async fn produce(scenario: Arc<Scenario>, place: TopicPartition) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    let mut producer = Producer::init(client, None).await?;
    let pause_ms_max = match place {
        BUSY | COMPACTED => 400,
        BY_SIZE => 900,
        _ => 1_800,
    };
    while cluster.is_writing() {
        write(&scenario, client, &mut producer, place, None)
            .await
            .with_context(|| format!("a producer of {place:?}"))?;
        sleep(cluster.random_ms(0, pause_ms_max)).await;
    }
    Ok(())
}

async fn transact(scenario: Arc<Scenario>, id: &'static str, open_ms_max: u64) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    'producers: while cluster.is_writing() {
        let mut transactor =
            Transactor::start(client, id, (TRANSACTION_TIMEOUT_MS, TRANSACTION_TIMEOUT_MS)).await?;
        let within = transactor.within();
        // With the older protocol, a delayed request can end the next transaction.
        while within.version >= 12 && cluster.is_writing() {
            let number = scenario.model().next_id;
            for place in [LEDGER, scenario.choose(&[COMPACTED, PURGED]), LEDGER] {
                match write(
                    &scenario,
                    transactor.client,
                    &mut transactor.producer,
                    place,
                    Some((number, within)),
                )
                .await
                {
                    // A delayed InitProducerId has aborted the transaction.
                    Err(error) if is_fencing_error(error) => continue 'producers,
                    written => written.with_context(|| format!("a transaction on {place:?}"))?,
                }
                sleep(cluster.random_ms(0, open_ms_max / 3)).await;
            }
            let offset = scenario.model().log(LEDGER).end();
            let offsets = Offsets::of(id, LEDGER, offset);
            match transactor.commit_offsets(offsets).await {
                Err(error) if is_fencing_error(error) => continue 'producers,
                committed => committed.context("TxnOffsetCommit")?,
            }
            let commits = cluster.random(0..3) > 0;
            scenario.model().committed.extend(commits.then_some(number));
            let commit = |acknowledged_ms| {
                commits.then_some((
                    number,
                    Commit {
                        group: id,
                        offset,
                        acknowledged_ms,
                    },
                ))
            };
            scenario.model().commits.extend(commit(None));
            let ended = transactor.end(commits).await;
            ensure!(ended.error.is_none(), "a transaction ended with {ended:?}");
            scenario.model().commits.extend(commit(Some(now_ms())));
            sleep(cluster.random_ms(0, 2_000)).await;
        }
    }
    Ok(())
}

/// Fetches at random offsets.
async fn consume(scenario: Arc<Scenario>) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    while cluster.is_writing() {
        sleep(cluster.random_ms(0, 400)).await;
        let place = scenario.choose(&PLACES);
        let log_range = {
            let log = &scenario.model().logs[&place];
            let start = log.newest.as_ref().map_or(0, |it| it.manifest.start_offset);
            start as u64..log.end().max(start + 1) as u64
        };
        let offset = cluster.random(log_range) as i64;
        let fetched = fetch(client, place, offset).await;
        let model = scenario.model();
        match fetched {
            Ok(fetched) => {
                model.check_valid(place, &fetched.records)?;
                if place != COMPACTED {
                    model.check_complete(
                        place,
                        &fetched.records,
                        offset..fetched.next_offset,
                        i64::MAX,
                    )?;
                }
            }
            Err(ResponseError::OffsetOutOfRange) => model.check_start(place, offset + 1)?,
            Err(error) => bail!("a fetch of {place:?} at offset {offset} got {error}"),
        }
    }
    Ok(())
}

async fn commit_offsets(scenario: Arc<Scenario>) -> Result<()> {
    let (cluster, client) = (&scenario.cluster, &mut Client::new(&scenario.cluster));
    while cluster.is_writing() {
        let offset = scenario.model().log(LEDGER).end();
        commit(client, GROUP, &[LEDGER], offset).await?;
        scenario.model().group_offsets.push((now_ms(), offset));
        sleep(cluster.random_ms(500, 1_500)).await;
    }
    Ok(())
}

pub(super) async fn commit(
    client: &mut Client,
    group: &str,
    places: &[TopicPartition],
    offset: i64,
) -> Result<()> {
    let request = consumer::commit_request(group, places, offset);
    let reply = consumer::commit(client, &request).await;
    reply.into_result().map(drop).context("OffsetCommit")
}

pub(super) async fn list_offset(
    client: &mut Client,
    place: TopicPartition,
    timestamp: i64,
) -> Result<i64> {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(place.1)
        .with_current_leader_epoch(-1)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(place.0))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topic]);
    let reply = client.request(To::Leader(place), 7, &request, |it| {
        it.topics[0].partitions[0].error_code
    });
    let response = reply.await.into_result().context("ListOffsets")?;
    Ok(response.topics[0].partitions[0].offset)
}

/// Returns the log start offset and the committed records. Waits for open transactions.
pub(super) async fn read_log(
    client: &mut Client,
    place: TopicPartition,
) -> Result<(i64, Vec<ReadRecord>)> {
    let end = list_offset(client, place, LATEST).await?;
    'log: loop {
        let start = list_offset(client, place, EARLIEST).await?;
        let (mut offset, mut records) = (start, Vec::new());
        while offset < end {
            let fetched = match fetch(client, place, offset).await {
                Err(ResponseError::OffsetOutOfRange) => continue 'log,
                fetched => {
                    fetched.with_context(|| format!("a fetch of {place:?} at offset {offset}"))?
                }
            };
            records.extend(fetched.records);
            offset = fetched.next_offset;
        }
        return Ok((start, records));
    }
}

/// Reads all partitions after the last write, and searches one by timestamp.
pub(super) async fn read_everything(scenario: Arc<Scenario>) -> Result<()> {
    let scenario = &scenario;
    let places: Vec<TopicPartition> = scenario.model().logs.keys().copied().collect();
    try_join_all(places.into_iter().map(|place| async move {
        let (start, records) = read_log(&mut Client::new(&scenario.cluster), place).await?;
        scenario
            .model()
            .check_backup(place, &records, start, u64::MAX)
    }))
    .await?;
    let (client, log) = (
        &mut Client::new(&scenario.cluster),
        scenario.model().log(BUSY).clone(),
    );
    for _ in 0..4 {
        let timestamp = scenario.cluster.random(0..now_ms());
        let expected = log
            .offsets
            .iter()
            .find(|it| log.sent[it.1].timestamp >= timestamp)
            .map_or(-1, |it| *it.0);
        let found = list_offset(client, BUSY, timestamp as i64).await?;
        ensure!(
            found == expected,
            "timestamp {timestamp} is at offset {expected}, not {found}"
        );
    }
    Ok(())
}
