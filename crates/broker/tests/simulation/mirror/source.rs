//! Serves the model over the Kafka protocol, as two brokers with in-memory connections. During
//! faults, responses are delayed or lost, and the source has outages.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_client::{Dial, EARLIEST, str_bytes, topic_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, BrokerId, DescribeConfigsResponse,
    DescribeShareGroupOffsetsResponse, FetchRequest, FetchResponse, FindCoordinatorResponse,
    GroupId, ListGroupsResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
    OffsetFetchRequest, OffsetFetchResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, decode_request_header_from_buffer,
};
use tokio::io::DuplexStream;
use tokio::time::sleep;
use uuid::Uuid;

use super::application::{BILLING, INVOICES, ORDERS, WORKERS};
use super::model::{GROUP, Model, Scenario, TOPICS};
use super::source_log::SourceLog;
use crate::cluster::{read_frame, write_frame};
use crate::trace::now_ms;

pub(super) const BOOTSTRAP: &str = "source.invalid:9092";
const HOST: &str = "source.invalid";
const PORT: i32 = 9092;
const BROKERS: i32 = 2;
const FETCH_POLL_MS: u64 = 50;
/// The replica id for which Kafka lists the log end offset.
const DEBUGGING_REPLICA: i32 = -2;
const VERSIONS: [(ApiKey, i16); 10] = [
    (ApiKey::ApiVersions, 3),
    (ApiKey::Metadata, 12),
    (ApiKey::DescribeConfigs, 4),
    (ApiKey::Fetch, 13),
    (ApiKey::ListOffsets, 7),
    (ApiKey::OffsetForLeaderEpoch, 4),
    (ApiKey::ListGroups, 4),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::DescribeShareGroupOffsets, 0),
];

pub(super) fn dial(scenario: Arc<Scenario>) -> Dial {
    // The thread-local function must not keep the brokers alive after the run.
    let scenario = Arc::downgrade(&scenario);
    Arc::new(move |_| {
        let scenario = scenario
            .upgrade()
            .filter(|it| now_ms() >= it.model().down_until_ms);
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(scenario.ok_or(ErrorKind::ConnectionRefused)?, server));
        Ok(client)
    })
}

async fn serve(scenario: Arc<Scenario>, mut connection: DuplexStream) -> anyhow::Result<()> {
    let cluster = &scenario.cluster;
    loop {
        let request = read_frame(&mut connection).await?;
        if cluster.fails(400) {
            let until_ms = &mut scenario.model().down_until_ms;
            *until_ms = (now_ms() + cluster.random(0..2_000)).max(*until_ms);
        }
        anyhow::ensure!(
            now_ms() >= scenario.model().down_until_ms,
            "the source is down"
        );
        let response = respond(&scenario, request).await.expect("a valid request");
        let delay_ms = if cluster.fails(40) {
            2_000
        } else {
            cluster.shape.latency_ms
        };
        sleep(cluster.random_ms(1, delay_ms)).await;
        anyhow::ensure!(!cluster.fails(40), "the connection is lost");
        write_frame(&mut connection, &response).await?;
    }
}

async fn respond(scenario: &Scenario, mut body: Bytes) -> anyhow::Result<BytesMut> {
    let header = &decode_request_header_from_buffer(&mut body)?;
    let version = header.request_api_version;
    match ApiKey::try_from(header.request_api_key).unwrap() {
        ApiKey::ApiVersions => {
            let keys = VERSIONS.map(|(key, max)| {
                ApiVersion::default()
                    .with_api_key(key as i16)
                    .with_max_version(max)
            });
            encode(
                header,
                &ApiVersionsResponse::default().with_api_keys(keys.into()),
            )
        }
        ApiKey::Metadata => encode(header, &scenario.model().metadata()),
        ApiKey::DescribeConfigs => encode(header, &scenario.model().configs()),
        ApiKey::Fetch => {
            let request = FetchRequest::decode(&mut body, version)?;
            encode(header, &long_poll(scenario, &request).await)
        }
        ApiKey::ListOffsets => {
            let request = ListOffsetsRequest::decode(&mut body, version)?;
            encode(header, &scenario.model().list_offsets(&request))
        }
        ApiKey::OffsetForLeaderEpoch => {
            let request = OffsetForLeaderEpochRequest::decode(&mut body, version)?;
            encode(header, &scenario.model().epoch_ends(&request))
        }
        ApiKey::ListGroups => {
            let groups = [
                (GROUP, "consumer"),
                (BILLING, "consumer"),
                (WORKERS, "share"),
            ];
            let groups = groups.map(|(group, protocol)| {
                ListedGroup::default()
                    .with_group_id(GroupId(str_bytes(group)))
                    .with_protocol_type(str_bytes(protocol))
            });
            encode(
                header,
                &ListGroupsResponse::default().with_groups(groups.into()),
            )
        }
        ApiKey::FindCoordinator => {
            let response = FindCoordinatorResponse::default().with_host(str_bytes(HOST));
            encode(header, &response.with_port(PORT))
        }
        ApiKey::OffsetFetch => {
            let (request, model) = (
                OffsetFetchRequest::decode(&mut body, version)?,
                scenario.model(),
            );
            let response = match request.group_id.as_str() {
                GROUP => model.group_offsets(),
                BILLING => model.billing_offsets(request.require_stable),
                _ => OffsetFetchResponse::default()
                    .with_error_code(ResponseError::GroupIdNotFound.code()),
            };
            encode(header, &response)
        }
        ApiKey::DescribeShareGroupOffsets => encode(header, &scenario.model().share_offsets()),
        key => anyhow::bail!("the source does not support {key:?}"),
    }
}

fn encode<R: Encodable + HeaderVersion>(
    request: &RequestHeader,
    response: &R,
) -> anyhow::Result<BytesMut> {
    let (mut frame, version) = (BytesMut::new(), request.request_api_version);
    let header = ResponseHeader::default().with_correlation_id(request.correlation_id);
    header.encode(&mut frame, R::header_version(version))?;
    response.encode(&mut frame, version)?;
    Ok(frame)
}

async fn long_poll(scenario: &Scenario, request: &FetchRequest) -> FetchResponse {
    let deadline_ms = now_ms() + request.max_wait_ms as u64;
    let bytes_max = if scenario.model().fills_responses {
        request.max_bytes as usize
    } else {
        scenario.cluster.random(1..8_000) as usize
    };
    loop {
        let response = scenario.model().fetch(request, bytes_max);
        let is_empty = (response.responses.iter().flat_map(|it| &it.partitions))
            .all(|it| it.error_code == 0 && it.records.as_ref().is_none_or(Bytes::is_empty));
        if !is_empty || now_ms() >= deadline_ms {
            return response;
        }
        sleep(Duration::from_millis(FETCH_POLL_MS)).await;
    }
}

impl Model {
    /// Each topic with one of its configs, in the order of the topic ids.
    fn topics(&self) -> Vec<(&'static str, (&'static str, &'static str))> {
        let bytes = if self.application.plan.has_retention {
            "8000"
        } else {
            "-1"
        };
        let own = [
            (ORDERS.0, ("retention.bytes", bytes)),
            (INVOICES.0, ("retention.ms", "-1")),
        ];
        TOPICS.into_iter().chain(own).collect()
    }

    fn partitions(&self, topic: &str) -> Vec<&SourceLog> {
        match (topic, 0) {
            ORDERS => vec![&self.application.orders],
            INVOICES => vec![&self.application.invoices],
            _ => (self.logs.iter())
                .filter(|(place, _)| place.0 == topic)
                .map(|(_, log)| log)
                .collect(),
        }
    }

    /// Fails with an error code if the partition has no leader or a newer one.
    fn led(&self, topic: &str, index: i32, epoch: i32) -> Result<&SourceLog, i16> {
        let log = self.partitions(topic)[index as usize];
        if log.offline_until_ms.is_some() {
            return Err(ResponseError::NotLeaderOrFollower.code());
        }
        (log.epoch() == epoch)
            .then_some(log)
            .ok_or(ResponseError::FencedLeaderEpoch.code())
    }

    fn configs(&self) -> DescribeConfigsResponse {
        let results = self.topics().into_iter().map(|(topic, config)| {
            let configs = [config, ("max.compaction.lag.ms", "1")].map(|(name, value)| {
                DescribeConfigsResourceResult::default()
                    .with_name(str_bytes(name))
                    .with_value(Some(str_bytes(value)))
            });
            DescribeConfigsResult::default()
                .with_resource_name(str_bytes(topic))
                .with_configs(configs.into())
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    fn metadata(&self) -> MetadataResponse {
        let brokers = (0..BROKERS).map(|id| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(id))
                .with_host(str_bytes(HOST))
                .with_port(PORT + id)
        });
        let topics = (1..).zip(self.topics()).map(|(id, (topic, _))| {
            let partitions = (0..).zip(self.partitions(topic)).map(|(index, log)| {
                let epoch = log.epoch();
                MetadataResponsePartition::default()
                    .with_partition_index(index)
                    .with_leader_id(BrokerId(
                        log.offline_until_ms.map_or(epoch % BROKERS, |_| -1),
                    ))
                    .with_leader_epoch(epoch)
            });
            MetadataResponseTopic::default()
                .with_name(Some(topic_name(topic)))
                .with_topic_id(Uuid::from_u128(id))
                .with_partitions(partitions.collect())
        });
        MetadataResponse::default()
            .with_cluster_id(Some(str_bytes("source")))
            .with_brokers(brokers.collect())
            .with_topics(topics.collect())
    }

    fn fetch(&self, request: &FetchRequest, bytes_max: usize) -> FetchResponse {
        let topics = request.topics.iter().map(|topic| {
            let name = self.topics()[topic.topic_id.as_u128() as usize - 1].0;
            let partitions = topic.partitions.iter().map(|it| {
                let data = PartitionData::default().with_partition_index(it.partition);
                match self.led(name, it.partition, it.current_leader_epoch) {
                    Ok(log) if (log.start..=log.end).contains(&it.fetch_offset) => data
                        .with_log_start_offset(log.start)
                        .with_last_stable_offset(log.stable())
                        .with_high_watermark(log.high_watermark())
                        .with_records(Some(log.read(it.fetch_offset, bytes_max))),
                    Ok(_) => data.with_error_code(ResponseError::OffsetOutOfRange.code()),
                    Err(code) => data.with_error_code(code),
                }
            });
            FetchableTopicResponse::default()
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }

    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                let listed = ListOffsetsPartitionResponse::default()
                    .with_partition_index(it.partition_index);
                match self.led(&topic.name, it.partition_index, it.current_leader_epoch) {
                    Ok(log) if it.timestamp == EARLIEST => listed.with_offset(log.start),
                    Ok(log) if *request.replica_id == DEBUGGING_REPLICA => {
                        listed.with_offset(log.end)
                    }
                    Ok(log) if request.isolation_level == 1 => listed.with_offset(log.stable()),
                    Ok(log) => listed.with_offset(log.high_watermark()),
                    Err(code) => listed.with_error_code(code),
                }
            });
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn epoch_ends(&self, request: &OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                let end = EpochEndOffset::default()
                    .with_partition(it.partition)
                    .with_leader_epoch(it.leader_epoch);
                match self.led(&topic.topic, it.partition, it.current_leader_epoch) {
                    Ok(log) => end.with_end_offset(log.end_of_epoch(it.leader_epoch)),
                    Err(code) => end.with_error_code(code),
                }
            });
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions.collect())
        });
        OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
    }

    fn billing_offsets(&self, require_stable: bool) -> OffsetFetchResponse {
        let (application, partition) = (&self.application, OffsetFetchResponsePartition::default());
        let partition = if require_stable && application.pending.is_some() {
            partition.with_error_code(ResponseError::UnstableOffsetCommit.code())
        } else {
            partition
                .with_committed_offset(application.orders.group_offset)
                .with_committed_leader_epoch(application.orders.epoch())
        };
        let topic = OffsetFetchResponseTopic::default()
            .with_name(topic_name(ORDERS.0))
            .with_partitions(vec![partition]);
        OffsetFetchResponse::default().with_topics(vec![topic])
    }

    fn share_offsets(&self) -> DescribeShareGroupOffsetsResponse {
        let partition = DescribeShareGroupOffsetsResponsePartition::default()
            .with_start_offset(self.application.share_start);
        let topic = DescribeShareGroupOffsetsResponseTopic::default()
            .with_topic_name(topic_name(ORDERS.0))
            .with_partitions(vec![partition]);
        let group = DescribeShareGroupOffsetsResponseGroup::default().with_topics(vec![topic]);
        DescribeShareGroupOffsetsResponse::default().with_groups(vec![group])
    }

    fn group_offsets(&self) -> OffsetFetchResponse {
        let topics = TOPICS.map(|(topic, _)| {
            let partitions = (0..).zip(self.partitions(topic)).map(|(index, log)| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(index)
                    .with_committed_offset(log.group_offset)
                    .with_committed_leader_epoch(log.epoch())
            });
            OffsetFetchResponseTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(partitions.collect())
        });
        OffsetFetchResponse::default().with_topics(topics.into())
    }
}
