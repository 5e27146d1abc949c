//! The requests of `read_committed` consumers, for all scenarios. In the main scenario, one
//! consumer tails the log during the run, and one reads the final log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_client::{remove_aborted, str_bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponsePartition;
use kafka_protocol::messages::{
    BrokerId, FetchRequest, GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
};
use tokio::time::sleep;

use super::client::{Client, FinalResponse, To, topic_name};
use super::cluster::{COPIES, Cluster, LEDGER, PLACES, TopicPartition};
use super::copiers::COPIERS;
use super::history::{ReadRecord, records_of};
use super::members::READERS;
use super::share_consumers;
use super::transactions::group_of;

const FETCH_VERSION: i16 = 12;
const OFFSET_FETCH_VERSION: i16 = 7;
const POLL: Duration = Duration::from_millis(20);
/// The fetch size. It is smaller than a log, so that reading a log takes several fetches.
const FETCHED: i32 = 20_000;

pub(crate) struct Fetched {
    pub(crate) records: Vec<ReadRecord>,
    pub(crate) next_offset: i64,
    stable_offset: i64,
}

/// Reads from an offset on, if there are stable records.
pub(crate) async fn fetch(
    client: &mut Client,
    place: TopicPartition,
    offset: i64,
) -> Result<Fetched, ResponseError> {
    let partition = FetchPartition::default()
        .with_partition(place.1)
        .with_current_leader_epoch(-1)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(FETCHED);
    let topic = FetchTopic::default()
        .with_topic(topic_name(place.0))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(100)
        .with_min_bytes(1)
        .with_max_bytes(FETCHED)
        .with_isolation_level(1)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    let reply = client.request(To::Leader(place), FETCH_VERSION, &request, |it| {
        let partitions = it.responses.first().map(|topic| &topic.partitions[0]);
        partitions.map_or(it.error_code, |partition| partition.error_code)
    });
    let read = reply.await.into_result()?.responses[0].partitions[0].clone();
    let mut batches = drave_client::batches(read.records.unwrap_or_default()).expect("batches");
    let next_offset = batches.last().map_or(offset, |last| last.last_offset + 1);
    remove_aborted(&mut batches, read.aborted_transactions.unwrap_or_default());
    let mut records: Vec<_> = batches.iter().flat_map(records_of).collect();
    records.retain(|record| record.offset >= offset);
    Ok(Fetched {
        records,
        next_offset,
        stable_offset: read.last_stable_offset,
    })
}

/// Reads a partition from offset 0, until a fetch returns no batch.
pub(crate) async fn read_all(
    client: &mut Client,
    place: TopicPartition,
) -> Result<Vec<ReadRecord>, ResponseError> {
    let (mut records, mut offset) = (Vec::new(), 0);
    loop {
        let fetched = fetch(client, place, offset).await?;
        records.extend(fetched.records);
        if std::mem::replace(&mut offset, fetched.next_offset) == fetched.next_offset {
            return Ok(records);
        }
    }
}

/// Follows a partition that is not compacted, while clients write.
pub(crate) async fn run(cluster: Arc<Cluster>, place: TopicPartition) {
    let mut client = Client::new(&cluster);
    let mut offset = 0;
    while cluster.is_writing() {
        sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
        match fetch(&mut client, place, offset).await {
            Ok(fetched) => {
                offset = fetched.next_offset;
                let mut oracle = cluster.oracle();
                oracle.consumed(place, fetched.records, offset, fetched.stable_offset);
            }
            Err(error) => {
                let what =
                    format!("a consumer of {place:?} was refused at offset {offset}: {error}");
                cluster.oracle().violated(what);
                return;
            }
        }
    }
}

/// Waits until the cluster has settled, and reads all remaining records.
pub(crate) async fn read_the_rest(cluster: Arc<Cluster>, transactional_ids: &[&str]) {
    while !cluster.is_settled.load(Ordering::Relaxed) {
        sleep(POLL).await;
    }
    let mut client = Client::new(&cluster);
    for place in PLACES.into_iter().chain([COPIES]) {
        let (mut records, mut offset) = (Vec::new(), 0);
        loop {
            let fetched = match fetch(&mut client, place, offset).await {
                Ok(fetched) => fetched,
                Err(error) => {
                    let what = format!("{place:?} can't be read at offset {offset}: {error}");
                    return cluster.oracle().violated(what);
                }
            };
            records.extend(fetched.records);
            if fetched.next_offset == offset || fetched.next_offset >= fetched.stable_offset {
                break;
            }
            offset = fetched.next_offset;
        }
        cluster.oracle().left.insert(place, records);
    }
    for id in transactional_ids {
        let group = group_of(id);
        let offset = committed_offset(&mut client, &group, 0).await;
        cluster.oracle().offsets.insert(group, offset);
    }
    for group in [READERS, COPIERS] {
        for (_, partition) in PLACES.into_iter().filter(|(topic, _)| *topic == LEDGER) {
            let offset = committed_offset(&mut client, group, partition).await;
            cluster.oracle().left_by_group(group, partition, offset);
        }
    }
    share_consumers::accept_the_rest(&cluster).await;
    cluster.oracle().is_all_read = true;
}

/// Returns the committed offset of a ledger partition. An error is a violation.
pub(crate) async fn committed_offset(client: &mut Client, group: &str, partition: i32) -> i64 {
    match fetch_offset(client, group, (LEDGER, partition)).await {
        Ok(committed) => committed.committed_offset,
        Err(error) => {
            let what = format!("the offset of {group} can't be read: {error}");
            client.cluster.oracle().violated(what);
            -1
        }
    }
}

/// Fetches a committed offset, once no open transaction can change it.
pub(crate) async fn fetch_offset(
    client: &mut Client,
    group: &str,
    place: TopicPartition,
) -> Result<OffsetFetchResponsePartition, ResponseError> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(place.0))
        .with_partition_indexes(vec![place.1]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let to = To::GroupCoordinator(group.to_owned());
    let reply = client.request(to, OFFSET_FETCH_VERSION, &request, |it| {
        let partition = it.topics.first().map(|topic| &topic.partitions[0]);
        partition.map_or(it.error_code, |partition| partition.error_code)
    });
    Ok(reply.await.into_result()?.topics[0].partitions[0].clone())
}

/// Builds a request that commits the same offset for all `places`, without a member.
pub(crate) fn commit_request(
    group: &str,
    places: &[TopicPartition],
    offset: i64,
) -> OffsetCommitRequest {
    let topics = places.iter().map(|place| {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(place.1)
            .with_committed_offset(offset);
        OffsetCommitRequestTopic::default()
            .with_name(topic_name(place.0))
            .with_partitions(vec![partition])
    });
    OffsetCommitRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.collect())
}

pub(crate) async fn commit(
    client: &mut Client,
    request: &OffsetCommitRequest,
) -> FinalResponse<OffsetCommitResponse> {
    let to = To::GroupCoordinator(request.group_id.0.to_string());
    let reply = client.request(to, 7, request, |it| it.topics[0].partitions[0].error_code);
    reply.await
}
