//! Requests to the source cluster about its partitions. This module does not retry them.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_api::mirror::Problem;
use drave_base::planted_bugs;
use drave_client::{Cluster, Connection, PinnedId, topic_name};
use drave_metadata::state::mirrors::Mirror;
use drave_primitives::CollectTree;
use drave_protocol::legacy;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest,
    OffsetForLeaderEpochRequest,
};
use uuid::Uuid;

use crate::{Mirroring, problems};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for a large response on a slow link.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the source waits for records, unless a fetcher is idle.
pub(crate) const FETCH_WAIT_MS: i32 = 500;
/// The first Fetch version that names topics by id, and so cannot read a recreated topic.
const FETCH_BY_ID: i16 = 13;
const CONSUMER: BrokerId = BrokerId(-1);
/// Kafka lists the log end offset for this replica id, with the same permissions as for a consumer.
const DEBUGGER: BrokerId = BrokerId(-2);

#[cfg(feature = "simulation")]
thread_local! {
    static DIAL: std::cell::RefCell<Option<drave_client::Dial>> = const { std::cell::RefCell::new(None) };
}

#[cfg(feature = "simulation")]
impl Mirroring {
    /// Connects all mirrors of this thread to a simulated source.
    pub fn simulate_source(dial: drave_client::Dial) {
        DIAL.set(Some(dial));
    }
}

impl Mirroring {
    /// Converts the messages in old formats.
    pub(crate) async fn convert(&self, data: &mut PartitionData) -> Result<(), Problem> {
        if let Some(records) = data.records.take_if(|it| legacy::is_in(it)) {
            let _one_at_a_time = self.converting.lock().await;
            let converted = self
                .partitions
                .run_blocking(move || Ok(legacy::convert(&records)))
                .await;
            data.records = Some(converted.map_err(problems::local)?.into());
        }
        Ok(())
    }

    /// Returns a client of a mirror's source. It connects on first use, and to no other cluster.
    pub(crate) async fn client(&self, name: &str, mirror: &Mirror) -> Result<Cluster, Problem> {
        let security = self.security(&mirror.settings, &mirror.credentials).await?;
        #[cfg(feature = "simulation")]
        let security =
            (DIAL.with_borrow(Clone::clone)).map_or(security, drave_client::Security::dialed);
        let (client_id, bootstrap) = (format!("drave-mirror-{name}"), &mirror.settings.bootstrap);
        let source = Cluster::secured(bootstrap, &client_id, REQUEST_TIMEOUT, security);
        Ok(source.with_pinned_id(mirror.source_id.clone().map(PinnedId::of)))
    }
}

/// The source's metadata.
#[derive(Default)]
pub(crate) struct Layout {
    pub cluster_id: String,
    pub brokers: Vec<i32>,
    /// The topics by name, each with its partitions in index order.
    pub topics: BTreeMap<String, MetadataResponseTopic>,
}

/// A source partition and its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remote {
    pub topic: String,
    pub topic_id: Uuid,
    pub index: i32,
    pub leader: i32,
    /// Requests include the leader epoch, so that every leader change causes an error.
    pub leader_epoch: i32,
}

impl Remote {
    pub(crate) fn check(&self, code: i16) -> Result<(), Problem> {
        problems::check(code, || format!("source topic {}", self.topic))
    }
}

impl Layout {
    /// Requests the metadata of the given topics, or of all topics.
    pub(crate) async fn read(source: &Cluster, topics: Option<&[&str]>) -> Result<Layout, Problem> {
        let response = source.metadata(topics, false).await.map_err(problems::of)?;
        let topics = response.topics.into_iter().filter_map(|mut topic| {
            topic.partitions.sort_by_key(|it| it.partition_index);
            Some((topic.name.as_ref()?.to_string(), topic))
        });
        Ok(Layout {
            cluster_id: response.cluster_id.unwrap_or_default().to_string(),
            brokers: response.brokers.iter().map(|it| *it.node_id).collect(),
            topics: topics.collect_tree(),
        })
    }

    /// Looks up a partition of the source topic `source_id`. `end` is the local log end offset.
    pub(crate) fn find(
        &self,
        topic: &str,
        source_id: Uuid,
        index: i32,
        end: i64,
    ) -> Result<Remote, Problem> {
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        let known = self.topics.get(topic).filter(|it| it.error_code != unknown);
        let known = known.ok_or_else(|| problems::source_deleted(end))?;
        problems::check(known.error_code, || format!("source topic {topic}"))?;
        if !is_same(known, source_id) {
            return Err(problems::diverged(format!(
                "the source topic was recreated, and the copy ends at offset {end}"
            )));
        }
        let partition = known.partitions.get(index as usize);
        let partition = partition.filter(|it| it.partition_index == index && *it.leader_id >= 0);
        let partition =
            partition.ok_or_else(|| problems::unavailable("the source partition has no leader"))?;
        Ok(Remote {
            topic: topic.to_owned(),
            topic_id: known.topic_id,
            index,
            leader: *partition.leader_id,
            leader_epoch: partition.leader_epoch,
        })
    }

    /// Whether no reachable broker knows the topic. One broker's metadata can be incomplete.
    pub(crate) async fn confirm_deletion(&self, source: &Cluster, topic: &str) -> bool {
        let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(false);
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        for id in &self.brokers {
            if let Ok(broker) = source.broker(*id).await
                && let Ok(response) = broker.call(&request, REQUEST_TIMEOUT).await
                && response
                    .topics
                    .iter()
                    .any(|it| it.name == Some(topic_name(topic)) && it.error_code != unknown)
            {
                return false;
            }
        }
        true
    }

    /// The topic with this name, unless it is unavailable or was recreated.
    pub(crate) fn original(&self, topic: &str, source_id: Uuid) -> Option<&MetadataResponseTopic> {
        (self.topics.get(topic)).filter(|it| it.error_code == 0 && is_same(it, source_id))
    }
}

fn is_same(topic: &MetadataResponseTopic, source_id: Uuid) -> bool {
    source_id.is_nil() || topic.topic_id == source_id
}

/// An offset of a source partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bound {
    Start,
    Stable,
    /// The high watermark.
    End,
    /// The log end offset. Records above the high watermark can be acknowledged with `acks=1`.
    LogEnd,
}

type Offsets = Vec<Result<i64, Problem>>;

/// Lists an offset of each partition, in order.
pub(crate) async fn offsets(
    leader: &Connection,
    remotes: &[&Remote],
    bound: Bound,
) -> Result<Offsets, Problem> {
    request_offsets(leader, remotes, bound).await?.await
}

/// Sends the request of [`offsets`]. Its timeout begins when the returned future is first polled.
pub(crate) async fn request_offsets(
    leader: &Connection,
    remotes: &[&Remote],
    bound: Bound,
) -> Result<impl Future<Output = Result<Offsets, Problem>> + use<>, Problem> {
    let timestamp = match bound {
        Bound::Start => drave_client::EARLIEST,
        Bound::Stable | Bound::End | Bound::LogEnd => drave_client::LATEST,
    };
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for remote in remotes {
        topics.entry(&remote.topic).or_default().push(
            ListOffsetsPartition::default()
                .with_partition_index(remote.index)
                .with_current_leader_epoch(remote.leader_epoch)
                .with_timestamp(timestamp),
        );
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        ListOffsetsTopic::default()
            .with_name(topic_name(name))
            .with_partitions(partitions)
    });
    let sees_all = bound == Bound::LogEnd && !planted_bugs::IGNORE_SOURCE_LOG_END.is_planted();
    let request = ListOffsetsRequest::default()
        .with_replica_id(if sees_all { DEBUGGER } else { CONSUMER })
        .with_isolation_level(i8::from(bound == Bound::Stable))
        .with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32)
        .with_topics(topics.collect());
    let sent = leader.send(&request).await.map_err(problems::of)?;
    let remotes = Vec::from_iter(remotes.iter().copied().cloned());
    Ok(async move {
        let response = sent.answer(REQUEST_TIMEOUT).await.map_err(problems::of)?;
        Ok(listed_offsets(&response, &remotes))
    })
}

fn listed_offsets(response: &ListOffsetsResponse, remotes: &[Remote]) -> Offsets {
    let mut listed = BTreeMap::new();
    for topic in &response.topics {
        listed.extend(
            topic
                .partitions
                .iter()
                .map(|it| ((topic.name.as_str(), it.partition_index), it)),
        );
    }
    let offsets = remotes.iter().map(|remote| {
        let missing = || problems::unavailable("the source has not listed the partition's offset");
        let partition = listed
            .get(&(&*remote.topic, remote.index))
            .ok_or_else(missing)?;
        remote.check(partition.error_code)?;
        Some(partition.offset)
            .filter(|it| *it >= 0)
            .ok_or_else(missing)
    });
    offsets.collect()
}

/// Like [`offsets`], but for one partition.
pub(crate) async fn offset(
    leader: &Connection,
    remote: &Remote,
    bound: Bound,
) -> Result<i64, Problem> {
    offsets(leader, &[remote], bound).await?.remove(0)
}

/// Returns the offset at which a leader epoch ends, if the source knows it.
pub(crate) async fn end_of_epoch(
    leader: &Connection,
    remote: &Remote,
    epoch: i32,
) -> Result<Option<i64>, Problem> {
    // Earlier versions of OffsetForLeaderEpoch are for brokers only.
    if epoch < 0
        || !leader
            .version::<OffsetForLeaderEpochRequest>()
            .is_ok_and(|it| it >= 3)
    {
        return Ok(None);
    }
    let partition = OffsetForLeaderPartition::default()
        .with_partition(remote.index)
        .with_current_leader_epoch(remote.leader_epoch)
        .with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name(&remote.topic))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(CONSUMER)
        .with_topics(vec![topic]);
    let response = leader
        .call(&request, REQUEST_TIMEOUT)
        .await
        .map_err(problems::of)?;
    let Some(end) = response.topics.first().and_then(|it| it.partitions.first()) else {
        return Ok(None);
    };
    remote.check(end.error_code)?;
    Ok(Some(end.end_offset).filter(|it| *it >= 0))
}

#[derive(Default)]
pub(crate) struct Fetched {
    /// The partitions in request order. A throttled response omits partitions.
    pub partitions: Vec<Option<PartitionData>>,
    pub bytes: usize,
    /// How long the source's quota forbids another request.
    pub throttle: Duration,
}

/// Fetches partitions from their offsets up to the high watermark, including open transactions.
pub(crate) async fn fetch(
    leader: &Connection,
    wanted: &[(&Remote, i64)],
    bytes_max: usize,
    wait_ms: i32,
) -> Result<Fetched, Problem> {
    let by_id = leader.supports::<FetchRequest>(FETCH_BY_ID)
        && wanted.iter().all(|(it, _)| !it.topic_id.is_nil());
    let version = if by_id {
        FETCH_BY_ID
    } else {
        leader.version::<FetchRequest>().map_err(problems::of)?
    };
    let each_max = (bytes_max / wanted.len().clamp(1, 4)) as i32;
    let topics = wanted.chunk_by(|a, b| a.0.topic == b.0.topic).map(|same| {
        let partitions = same.iter().map(|(remote, offset)| {
            FetchPartition::default()
                .with_partition(remote.index)
                .with_current_leader_epoch(remote.leader_epoch)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(each_max)
        });
        FetchTopic::default()
            .with_topic(topic_name(&same[0].0.topic))
            .with_topic_id(same[0].0.topic_id)
            .with_partitions(partitions.collect())
    });
    let request = FetchRequest::default()
        .with_max_wait_ms(wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(bytes_max as i32)
        .with_topics(topics.collect());
    let sent = leader
        .send_version(&request, version)
        .await
        .map_err(problems::of)?;
    let mut response = sent.answer(FETCH_TIMEOUT).await.map_err(problems::of)?;
    problems::check(response.error_code, || "Fetch from the source".to_owned())?;
    let (mut received, mut bytes) = (BTreeMap::new(), 0);
    for topic in &mut response.responses {
        for data in topic.partitions.drain(..) {
            bytes += data.records.as_ref().map_or(0, |it| it.len());
            received.insert(
                (topic.topic_id, topic.topic.as_str(), data.partition_index),
                data,
            );
        }
    }
    let partitions = wanted.iter().map(|(it, _)| {
        let (id, name) = if by_id {
            (it.topic_id, "")
        } else {
            (Uuid::nil(), &*it.topic)
        };
        received.remove(&(id, name, it.index))
    });
    Ok(Fetched {
        partitions: partitions.collect(),
        bytes,
        throttle: Duration::from_millis(response.throttle_time_ms.max(0) as u64),
    })
}
