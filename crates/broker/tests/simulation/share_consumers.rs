//! Share consumers. They acquire records exclusively, and then accept or release them, crash, or
//! stall until their locks expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    GroupId, IncrementalAlterConfigsRequest, MetadataRequest, ShareAcknowledgeRequest,
    ShareFetchRequest,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::sleep;
use uuid::Uuid;

use super::client::{Client, To, topic_name};
use super::cluster::{Cluster, LEDGER, SHARE_LOCK_MS, TopicPartition};
use super::history::ReadRecord;
use super::trace::now_ms;

/// The partition that the share group reads.
pub(crate) const SHARED: TopicPartition = (LEDGER, 0);
pub(crate) const GROUP: &str = "sharers";
/// Kafka's config resource type of groups.
const GROUP_RESOURCE: i8 = 32;
pub(crate) const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const RECORDS_MAX: i32 = 20;
/// A member abandons its records after 1 in `FORGETTING` fetches, and releases them after 1 in
/// `RELEASING`.
const FORGETTING: u64 = 12;
const RELEASING: u64 = 6;
/// Number of empty fetches after which the group counts as drained. Pauses between the fetches let
/// record locks expire.
const EMPTY_MAX: usize = 3;

/// The records that the group's members have accepted, by offset.
#[derive(Default)]
pub(crate) struct ShareHistory {
    /// When each acceptance was confirmed.
    accepted: BTreeMap<i64, u64>,
    /// Acceptances whose response was lost or inconclusive.
    uncertain: BTreeSet<i64>,
}

impl ShareHistory {
    /// Checks a record that was acquired by a fetch that began at `begun_ms`.
    fn got(&self, offset: i64, begun_ms: u64) -> Result<(), String> {
        match self.accepted.get(&offset) {
            Some(accepted_ms) if *accepted_ms < begun_ms => Err(format!(
                "the record at {offset} came to a fetch of {begun_ms} ms, though it was accepted at {accepted_ms} ms"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the group has accepted every record of its partition, and nothing else.
    pub(crate) fn check_left(&self, log: &[ReadRecord]) -> Result<(), String> {
        let offsets: BTreeSet<i64> = log.iter().map(|record| record.offset).collect();
        let is_accepted = |offset: &&i64| self.accepted.contains_key(offset);
        let mut lost = offsets.iter().filter(|it| !is_accepted(it));
        if let Some(offset) = lost.find(|offset| !self.uncertain.contains(offset)) {
            return Err(format!("no member has got the record at {offset}"));
        }
        match self
            .accepted
            .keys()
            .find(|offset| !offsets.contains(offset))
        {
            Some(offset) => Err(format!("a member has got an aborted record at {offset}")),
            None => Ok(()),
        }
    }

    pub(crate) fn accepted_count(&self) -> usize {
        self.accepted.len()
    }
}

pub(crate) struct ShareConsumer {
    client: Client,
    member: StrBytes,
    topic: Uuid,
    /// The session epoch of the next request.
    epoch: i32,
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Configures the group to start at the earliest offset and to skip aborted records.
pub(crate) async fn configure(cluster: &Arc<Cluster>) {
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
    ];
    let configs = configs.map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP))
        .with_configs(configs.into());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let mut client = Client::new(cluster);
    // The request is rejected below the feature level of share groups.
    while (client
        .request(To::Any, 1, &request, |it| it.responses[0].error_code)
        .await)
        .error
        .is_some()
    {
        sleep(Duration::from_millis(50)).await;
    }
}

/// Consumes records while clients write. `driver` is the number of this client.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize) {
    let mut sharer = ShareConsumer::new(&cluster, &driver.to_string()).await;
    while cluster.is_writing() {
        sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
        let begun_ms = now_ms();
        let Some(acquired) = sharer.fetch().await.filter(|acquired| !acquired.is_empty()) else {
            continue;
        };
        // The pause sometimes exceeds the lock duration.
        sleep(cluster.random_ms(0, SHARE_LOCK_MS * 5 / 4)).await;
        let kind = match cluster.random(0..RELEASING) {
            0 => RELEASE,
            _ => ACCEPT,
        };
        if !cluster.fails(FORGETTING) && sharer.acknowledge(&acquired, kind).await {
            cluster.oracle().progressed(driver, begun_ms);
        }
    }
}

/// Accepts all remaining records.
pub(crate) async fn accept_the_rest(cluster: &Arc<Cluster>) {
    let mut sharer = ShareConsumer::new(cluster, "last").await;
    let mut empty = 0;
    while empty < EMPTY_MAX {
        match sharer.fetch().await {
            Some(acquired) if acquired.is_empty() => {
                empty += 1;
                sleep(Duration::from_millis(SHARE_LOCK_MS)).await;
            }
            Some(acquired) => {
                sharer.acknowledge(&acquired, ACCEPT).await;
                empty = 0;
            }
            None => sleep(Duration::from_millis(50)).await,
        }
    }
}

impl ShareConsumer {
    pub(crate) async fn new(cluster: &Arc<Cluster>, member: &str) -> ShareConsumer {
        let mut client = Client::new(cluster);
        let named = MetadataRequestTopic::default().with_name(Some(topic_name(SHARED.0)));
        let request = MetadataRequest::default().with_topics(Some(vec![named]));
        let reply = client.request(To::Any, 12, &request, |it| it.topics[0].error_code);
        let topic = reply.await.response.topics[0].topic_id;
        ShareConsumer {
            client,
            member: text(member),
            topic,
            epoch: 0,
        }
    }

    /// Acquires records, and returns their first and last offsets. Returns `None` on an error or
    /// without a response.
    pub(crate) async fn fetch(&mut self) -> Option<Vec<(i64, i64)>> {
        let partition = FetchPartition::default().with_partition_index(SHARED.1);
        let topic = FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(RECORDS_MAX)
            .with_batch_size(RECORDS_MAX)
            .with_topics(vec![topic]);
        let begun_ms = now_ms();
        let response = self.client.try_once(&To::Leader(SHARED), 1, &request).await;
        let response = response.filter(|response| response.error_code == 0);
        let Some(response) = response else {
            self.epoch = 0;
            return None;
        };
        self.epoch += 1;
        let partitions = response.responses.into_iter().flat_map(|it| it.partitions);
        let partition: PartitionData = partitions.into_iter().next().unwrap_or_default();
        if partition.error_code != 0 {
            self.client.forget(&To::Leader(SHARED));
            self.epoch = 0;
            return None;
        }
        let acquired = partition.acquired_records.iter();
        let acquired: Vec<_> = acquired
            .map(|it| (it.first_offset, it.last_offset))
            .collect();
        let mut oracle = self.client.cluster.oracle();
        for offset in acquired.iter().flat_map(|(first, last)| *first..=*last) {
            if let Err(what) = oracle.shared.got(offset, begun_ms) {
                oracle.violated(what);
            }
        }
        drop(oracle);
        Some(acquired)
    }

    /// Accepts or releases records. Returns whether the broker has confirmed it.
    pub(crate) async fn acknowledge(&mut self, acquired: &[(i64, i64)], kind: i8) -> bool {
        let batches = acquired.iter().map(|(first, last)| {
            AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(vec![kind])
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(SHARED.1)
            .with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        let response = self.client.try_once(&To::Leader(SHARED), 1, &request).await;
        let code = response.map(|it| match it.responses.first() {
            Some(topic) if it.error_code == 0 => topic.partitions[0].error_code,
            _ => it.error_code,
        });
        self.epoch = match code {
            Some(0) => self.epoch + 1,
            _ => 0,
        };
        let is_refused = |error| {
            matches!(
                error,
                ResponseError::InvalidRecordState
                    | ResponseError::InvalidRequest
                    | ResponseError::ShareSessionNotFound
                    | ResponseError::InvalidShareSessionEpoch
                    | ResponseError::UnknownTopicOrPartition
            )
        };
        let refused = code
            .and_then(ResponseError::try_from_code)
            .is_some_and(is_refused);
        if kind == ACCEPT && !refused {
            let offsets = acquired.iter().flat_map(|(first, last)| *first..=*last);
            let shared = &mut self.client.cluster.oracle().shared;
            for offset in offsets {
                match code {
                    Some(0) => drop(shared.accepted.entry(offset).or_insert_with(now_ms)),
                    _ => drop(shared.uncertain.insert(offset)),
                }
            }
        }
        code == Some(0)
    }
}
