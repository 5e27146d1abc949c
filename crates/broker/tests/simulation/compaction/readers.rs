//! `read_committed` consumers that send each fetch to a random replica, and snapshots of whole
//! replicas.
//!
//! They read every member of a partition directly, however far it lags and even while its broker is
//! paused or down. That includes all replicas that a leader change or a follower fetch can select.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use drave_broker::simulated_broker::{CompactionState, SimulatedBroker};
use futures_util::future::try_join3;
use tokio::time::sleep;

use super::model::{DELETE_RETENTION_MS, PLACES, Reading, Scenario, Snapshot};
use crate::cluster::TopicPartition;
use crate::history::{ReadRecord, committed_records};
use crate::trace::now_ms;

/// A consumer needs several fetches for a compacted log.
const FETCH_BYTES: std::ops::Range<u64> = 1..3_000;
/// The longest pause between two fetches of a fast, a medium and a slow consumer. A slow one needs
/// about `delete.retention.ms`.
const PAUSES_MS_MAX: [u64; 3] = [5, 30, 150];
/// The longest pause between two consumers.
const IDLE_MS_MAX: u64 = 200;
const SNAPSHOT_PAUSE_MS_MAX: u64 = 80;

/// One read of one replica.
struct Fetched {
    records: Vec<ReadRecord>,
    next_offset: i64,
    stable_offset: i64,
    compaction: CompactionState,
}

/// Stores observations in the model until the run ends.
pub(super) async fn run(scenario: Arc<Scenario>) {
    let observed = try_join3(consume(&scenario), consume(&scenario), inspect(&scenario));
    if let Err(error) = observed.await {
        let what = format!("a replica has served invalid batches: {error:#}");
        scenario.cluster.oracle().violated(what);
    }
}

/// Runs one consumer after another.
async fn consume(scenario: &Scenario) -> Result<()> {
    let cluster = &scenario.cluster;
    loop {
        let place = PLACES[cluster.random(0..PLACES.len() as u64) as usize];
        let reading = read_to_end(scenario, place).await?;
        scenario.model().readings.push(reading);
        sleep(cluster.random_ms(1, IDLE_MS_MAX)).await;
    }
}

/// Reads from offset 0 to the end, or until `delete.retention.ms` has passed.
async fn read_to_end(scenario: &Scenario, place: TopicPartition) -> Result<Reading> {
    let cluster = &scenario.cluster;
    let pause_ms_max = PAUSES_MS_MAX[cluster.random(0..PAUSES_MS_MAX.len() as u64) as usize];
    let mut reading = Reading {
        place,
        begun_ms: now_ms(),
        records: Vec::new(),
        next_offset: 0,
        is_in_time: false,
    };
    // The end of a replica that lags is not the end of the log.
    let mut end_offset = 0;
    let mut visited = Vec::new();
    while now_ms() < reading.begun_ms + DELETE_RETENTION_MS {
        let node = cluster.random_node();
        let bytes_max = cluster.random(FETCH_BYTES) as usize;
        if let Some(fetched) = fetch(scenario, node, place, reading.next_offset, bytes_max)? {
            reading.records.extend(fetched.records);
            reading.next_offset = fetched.next_offset;
            visited.push(fetched.compaction);
            end_offset = end_offset.max(fetched.stable_offset);
            end_offset = end_offset.max(fetched.compaction.replacing_end);
            if reading.next_offset >= end_offset {
                // Rounds remove tombstones without waiting for the other replicas.
                reading.is_in_time = !scenario.has_rounds || visited[0].settled_permit > 0;
                break;
            }
        }
        sleep(cluster.random_ms(1, pause_ms_max)).await;
    }
    if reading.is_in_time && are_far_apart(&visited) {
        scenario.model().reached.insert("far-apart");
    }
    Ok(reading)
}

/// Whether one cleaner is more than twice `delete.retention.ms` behind another one.
fn are_far_apart(states: &[CompactionState]) -> bool {
    let compacted = states.iter().filter(|it| it.completed_permit > 0);
    let times = compacted.map(|it| it.completed_permit_ms);
    let range = times.clone().min().zip(times.max());
    range.is_some_and(|(oldest, newest)| newest.abs_diff(oldest) > 2 * DELETE_RETENTION_MS)
}

/// Takes snapshots of random replicas.
async fn inspect(scenario: &Scenario) -> Result<()> {
    let cluster = &scenario.cluster;
    loop {
        let node = cluster.random_node();
        let place = PLACES[cluster.random(0..PLACES.len() as u64) as usize];
        let snapshot = take_snapshot(scenario, node, place)?;
        scenario.model().snapshots.extend(snapshot);
        if let Some(broker) = cluster.broker(node) {
            note_lack_of_space(scenario, &broker, place);
        }
        sleep(cluster.random_ms(1, SNAPSHOT_PAUSE_MS_MAX)).await;
    }
}

fn note_lack_of_space(scenario: &Scenario, broker: &SimulatedBroker, place: TopicPartition) {
    let (topic, partition) = place;
    let is_refusing = broker.leads(topic, partition) && broker.refuses_producers();
    let events = [
        ("refused-producer", is_refusing),
        ("cut-off-follower", broker.refuses_entries(topic, partition)),
        ("postponement", broker.compaction_postponements() > 0),
    ];
    let reached = events.into_iter().filter(|it| it.1).map(|it| it.0);
    scenario.model().reached.extend(reached);
}

/// Reads a whole replica. Returns `None` if it is unavailable.
pub(super) fn take_snapshot(
    scenario: &Scenario,
    node: usize,
    place: TopicPartition,
) -> Result<Option<Snapshot>> {
    let fetched = fetch(scenario, node, place, 0, usize::MAX)?;
    Ok(fetched.map(|it| Snapshot {
        place,
        node,
        at_ms: now_ms(),
        compaction: it.compaction,
        records: it.records,
        next_offset: it.next_offset,
    }))
}

/// Reads a node's replica. Returns `None` if it is unavailable, or does not have `offset` yet.
fn fetch(
    scenario: &Scenario,
    node: usize,
    place: TopicPartition,
    offset: i64,
    bytes_max: usize,
) -> Result<Option<Fetched>> {
    let (topic, partition) = place;
    let broker = scenario.cluster.broker(node);
    let Some(broker) = broker.filter(|it| is_member(scenario, it, place)) else {
        return Ok(None);
    };
    let Ok(read) = broker.read_committed(topic, partition, offset, bytes_max) else {
        return Ok(None);
    };
    let mut records = committed_records(&read, offset)?;
    for record in &mut records {
        // The key would keep the whole response in memory.
        record.key = Bytes::copy_from_slice(&record.key);
    }
    let batches = drave_client::batches(read.chunks.concat().into())?;
    Ok(Some(Fetched {
        records,
        next_offset: batches.last().map_or(offset, |last| last.last_offset + 1),
        stable_offset: broker.last_stable_offset(topic, partition).unwrap(),
        compaction: broker.compaction(topic, partition).unwrap(),
    }))
}

/// Whether a broker's replica belongs to the newest known membership. A removed replica serves no
/// consumer, and the expiry of tombstones does not wait for it.
fn is_member(scenario: &Scenario, broker: &SimulatedBroker, place: TopicPartition) -> bool {
    let (topic, partition) = place;
    let brokers = scenario.cluster.brokers();
    let mut model = scenario.model();
    let current = brokers
        .iter()
        .filter_map(|it| it.membership(topic, partition));
    let all = current.chain(model.memberships.remove(&place));
    let Some(newest) = all.max_by_key(|it| it.applied) else {
        return false;
    };
    let own = broker.membership(topic, partition);
    let is_member = own.is_some_and(|own| newest.members.contains(&own.replica));
    model.memberships.insert(place, newest);
    is_member
}
