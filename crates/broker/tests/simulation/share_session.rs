//! A member's share session with the leader of one partition.

use drave_client::str_bytes;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::AcquiredRecords;
use kafka_protocol::messages::{GroupId, ShareAcknowledgeRequest, ShareFetchRequest};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::client::{Client, To, metadata_request};
use super::cluster::TopicPartition;

pub(crate) const ACCEPT: i8 = 1;
pub(crate) const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;

pub(crate) struct ShareSession {
    pub(crate) client: Client,
    group: GroupId,
    member: StrBytes,
    leader: To,
    topic: Uuid,
    partition: i32,
    /// The session epoch of the next request. Epoch 0 opens a new session.
    pub(crate) epoch: i32,
}

impl ShareSession {
    pub(crate) async fn new(
        mut client: Client,
        group: &str,
        member: &str,
        place: TopicPartition,
    ) -> ShareSession {
        let request = metadata_request(place.0);
        let reply = client.request(To::Any, 12, &request, |it| it.topics[0].error_code);
        let topic = reply.await.response.topics[0].topic_id;
        ShareSession {
            client,
            group: GroupId(str_bytes(group)),
            member: str_bytes(member),
            leader: To::Leader(place),
            topic,
            partition: place.1,
            epoch: 0,
        }
    }

    /// Acquires records, and returns their first and last offsets. Returns `None` on an error or
    /// without a response.
    pub(crate) async fn fetch(&mut self, records_max: i32) -> Option<Vec<(i64, i64)>> {
        let acquired = self.acquire(records_max).await?.into_iter();
        let ranges = acquired.map(|it| (it.first_offset, it.last_offset));
        Some(ranges.collect())
    }

    /// Like [`ShareSession::fetch`], but also returns the delivery counts.
    pub(crate) async fn acquire(&mut self, records_max: i32) -> Option<Vec<AcquiredRecords>> {
        let partition = FetchPartition::default().with_partition_index(self.partition);
        let topic = FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(records_max)
            .with_batch_size(records_max)
            .with_topics(vec![topic]);
        let response = self.client.try_once(&self.leader, 1, &request).await;
        let response = response.filter(|response| response.error_code == 0);
        let Some(response) = response else {
            self.epoch = 0;
            return None;
        };
        self.epoch += 1;
        let mut partitions = response.responses.into_iter().flat_map(|it| it.partitions);
        let partition = partitions.next().unwrap_or_default();
        if partition.error_code != 0 {
            self.client.forget(&self.leader);
            self.epoch = 0;
            return None;
        }
        Some(partition.acquired_records)
    }

    /// Accepts or releases records. Returns the error code, or `None` without a response.
    pub(crate) async fn acknowledge(&mut self, acquired: &[(i64, i64)], kind: i8) -> Option<i16> {
        let batches = acquired.iter().map(|(first, last)| {
            AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(vec![kind])
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        let response = self.client.try_once(&self.leader, 1, &request).await;
        let code = response.map(|it| match it.responses.first() {
            Some(topic) if it.error_code == 0 => topic.partitions[0].error_code,
            _ => it.error_code,
        });
        self.epoch = match code {
            Some(0) => self.epoch + 1,
            _ => 0,
        };
        code
    }
}
