//! The producers of the compaction scenario. Each learns the outcome of every record that it sends.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use kafka_protocol::ResponseError;
use tokio::time::sleep;
use tracing::info;

use super::model::{DELETE_RETENTION_MS, PLACES, Scenario};
use super::readers::take_snapshot;
use crate::admin;
use crate::client::Client;
use crate::cluster::{Cluster, STATE, TopicPartition};
use crate::consumer::fetch_offset;
use crate::history::ReadRecord;
use crate::producer::{Outgoing, Producer};
use crate::transactional_producer::{Offsets, Transactor, is_fencing_error};

/// The keys of each partition. Many tombstones expire before their key is written again.
const KEYS: u64 = 60;
/// One record in N is a tombstone, and one transaction in N is aborted.
const DELETED: u64 = 3;
const ABORTED: u64 = 3;
const VALUE_BYTES_MAX: u64 = 100;
const PAUSE_MS_MAX: u64 = 150;
/// Each transactional id is also the name of a group.
const TRANSACTIONAL_IDS: [&str; 2] = ["one", "two"];
/// The range of transaction timeouts.
const OPEN_MS: (u64, u64) = (1_500, 3_000);
/// The pause between the writes that let tombstones expire.
const EXPIRY_POLL: Duration = Duration::from_millis(500);

pub(super) async fn create_topic(cluster: Arc<Cluster>) {
    let retention_ms = DELETE_RETENTION_MS.to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("delete.retention.ms", retention_ms.as_str()),
    ];
    let request = admin::create_request(STATE, (PLACES.len() as i32, 3), &configs);
    let client = &mut Client::new(&cluster);
    admin::until_accepted(client, 5, &request, |it| it.topics[0].error_code).await;
}

/// Runs all producers while clients write. Afterwards the model has every committed record.
pub(super) async fn run(scenario: Arc<Scenario>) -> Result<()> {
    let plain = try_join_all(PLACES.map(|place| produce(&scenario, place)));
    let transactional = try_join_all(TRANSACTIONAL_IDS.map(|id| transact(&scenario, id)));
    try_join(plain, transactional).await.map(drop)
}

/// Writes values until no replica has a tombstone. Only a new permit lets tombstones expire, and
/// only new records make a permit due.
pub(super) async fn write_until_tombstones_expire(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let mut producer = Producer::init(client, None).await?;
    loop {
        for place in PLACES {
            let records = [padding(&scenario)];
            write(&scenario, client, &mut producer, place, &records).await?;
        }
        if have_tombstones_expired(&scenario)? {
            return Ok(());
        }
        sleep(EXPIRY_POLL).await;
    }
}

fn have_tombstones_expired(scenario: &Scenario) -> Result<bool> {
    for place in PLACES {
        for node in 0..scenario.cluster.shape.nodes {
            let snapshot = take_snapshot(scenario, node, place)?;
            if snapshot.is_none_or(|it| it.records.iter().any(|record| record.is_tombstone)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

async fn produce(scenario: &Scenario, place: TopicPartition) -> Result<()> {
    let cluster = &scenario.cluster;
    let client = &mut Client::new(cluster);
    let mut producer = Producer::init(client, None).await?;
    while cluster.is_writing() {
        let records = choose_records(scenario);
        write(scenario, client, &mut producer, place, &records).await?;
        sleep(cluster.random_ms(0, PAUSE_MS_MAX)).await;
    }
    Ok(())
}

/// Writes a batch outside of a transaction.
async fn write(
    scenario: &Scenario,
    client: &mut Client,
    producer: &mut Producer,
    place: TopicPartition,
    records: &[Outgoing],
) -> Result<()> {
    let sent = producer.send(client, place, records, None).await;
    let written = sent.and_then(|offset| with_offsets(records, offset));
    let written = written.with_context(|| format!("a write to {place:?}"))?;
    scenario.model().commit(place, written);
    Ok(())
}

/// A transaction commits its number as the offset of its group, which later shows its outcome.
struct Transaction {
    number: i64,
    /// The acknowledged batches.
    batches: Vec<(TopicPartition, Vec<ReadRecord>)>,
}

impl Transaction {
    fn commit_in_model(self, scenario: &Scenario) {
        for (place, records) in self.batches {
            scenario.model().commit(place, records);
        }
    }
}

async fn transact(scenario: &Scenario, id: &'static str) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let mut interrupted: Option<Transaction> = None;
    loop {
        // This call returns once the id's last transaction has ended.
        let mut transactor = Transactor::start(client, id, OPEN_MS).await?;
        if let Some(transaction) = interrupted.take() {
            let stored = fetch_offset(transactor.client, id, PLACES[0]).await?;
            if stored.committed_offset == transaction.number {
                transaction.commit_in_model(scenario);
            }
        }
        interrupted = transact_until_fenced(scenario, &mut transactor, id).await?;
        if interrupted.is_none() {
            return Ok(());
        }
    }
}

/// Runs transactions while clients write. Returns the transaction that a fencing has interrupted.
async fn transact_until_fenced(
    scenario: &Scenario,
    transactor: &mut Transactor<'_>,
    id: &'static str,
) -> Result<Option<Transaction>> {
    let cluster = &scenario.cluster;
    while cluster.is_writing() {
        let number = scenario.model().next_id() as i64;
        let mut transaction = Transaction {
            number,
            batches: Vec::new(),
        };
        let commits = cluster.random(0..ABORTED) > 0;
        let ended = run_transaction(scenario, transactor, id, &mut transaction, commits).await;
        info!(target: "simulation", id, number, commits, ?ended, "transaction");
        match ended {
            Ok(()) if commits => transaction.commit_in_model(scenario),
            Ok(()) => {}
            Err(error) if is_fencing_error(error) => return Ok(Some(transaction)),
            Err(error) => bail!("a transaction of {id} was refused: {error}"),
        }
    }
    Ok(None)
}

async fn run_transaction(
    scenario: &Scenario,
    transactor: &mut Transactor<'_>,
    group: &str,
    transaction: &mut Transaction,
    commits: bool,
) -> Result<(), ResponseError> {
    let cluster = &scenario.cluster;
    for _ in 0..cluster.random(1..4) {
        let place = PLACES[cluster.random(0..PLACES.len() as u64) as usize];
        let records = choose_records(scenario);
        let offset = transactor.send(place, &records).await?;
        transaction
            .batches
            .push((place, with_offsets(&records, offset)?));
        sleep(cluster.random_ms(0, PAUSE_MS_MAX)).await;
    }
    let offsets = Offsets::of(group, PLACES[0], transaction.number);
    transactor.commit_offsets(offsets).await?;
    transactor.end(commits).await.error.map_or(Ok(()), Err)
}

fn choose_records(scenario: &Scenario) -> Vec<Outgoing> {
    let cluster = &scenario.cluster;
    let mut records = Vec::new();
    for _ in 0..cluster.random(1..4) {
        let value = vec![b'v'; cluster.random(0..VALUE_BYTES_MAX) as usize];
        records.push(Outgoing {
            id: scenario.model().next_id(),
            key: format!("key{}", cluster.random(0..KEYS)).into(),
            value: (cluster.random(0..DELETED) > 0).then_some(value),
        });
    }
    records.push(padding(scenario));
    records
}

/// A record that takes space only until the next one replaces it.
fn padding(scenario: &Scenario) -> Outgoing {
    Outgoing {
        id: scenario.model().next_id(),
        key: Bytes::from_static(b"padding"),
        value: Some(vec![b'p'; scenario.padding_bytes]),
    }
}

/// Returns the records of an acknowledged batch as a consumer reads them. A broker knows the offset
/// of a producer's last batch, even after a retry.
fn with_offsets(
    records: &[Outgoing],
    base_offset: Option<i64>,
) -> Result<Vec<ReadRecord>, ResponseError> {
    let base_offset = base_offset.ok_or(ResponseError::DuplicateSequenceNumber)?;
    let written = records
        .iter()
        .zip(base_offset..)
        .map(|(record, offset)| ReadRecord {
            offset,
            id: record.id,
            key: record.key.clone(),
            is_tombstone: record.value.is_none(),
        });
    Ok(written.collect())
}
