//! Individual requests of a share group member, with fields that the test controls.

use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::cluster::groups::at_coordinator;
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::wire::Wire;

/// First offset, last offset and acknowledgement types.
pub(crate) type Acknowledgement<'a> = (i64, i64, &'a [i8]);

/// A member with a connection to the leader of a partition.
pub(crate) struct Caller {
    pub group: String,
    pub member: String,
    pub topic: Uuid,
    pub partition: i32,
    pub epoch: i32,
    pub records_max: i32,
    /// The leader id in the last ShareAcknowledge response.
    pub leader_hint: Option<i32>,
    wire: Wire,
}

impl Caller {
    pub(crate) fn new(kafka: &Kafka, group: &str, member: &str, topic: &str) -> Caller {
        Caller::at(kafka, group, member, topic, 0)
    }

    pub(super) fn at(
        kafka: &Kafka,
        group: &str,
        member: &str,
        topic: &str,
        partition: i32,
    ) -> Caller {
        Caller {
            group: group.to_owned(),
            member: member.to_owned(),
            topic: eventually("the topic", || {
                let found = kafka.metadata(&[topic]).ok()?.topics.remove(0);
                (found.error_code == code::NONE).then_some(found.topic_id)
            }),
            partition,
            epoch: 0,
            records_max: 500,
            leader_hint: None,
            wire: eventually("a leader", || kafka.leader(topic, partition).ok()),
        }
    }

    /// Sends a ShareFetch with the next session epoch; the first request names the partition.
    /// Returns the top-level error or the partition's data.
    pub(crate) fn fetch(&mut self, wait_ms: i32) -> Result<PartitionData, i16> {
        let partitions = self.fetch_from(&[self.partition], wait_ms)?;
        Ok(partitions.into_iter().next().unwrap_or_default())
    }

    pub(super) fn fetch_from(
        &mut self,
        partitions: &[i32],
        wait_ms: i32,
    ) -> Result<Vec<PartitionData>, i16> {
        let request = self.fetch_request(partitions, wait_ms);
        let response = self.wire.call(1, &request).expect("a response");
        if response.error_code != code::NONE {
            return Err(response.error_code);
        }
        self.epoch += 1;
        let partitions = response.responses.into_iter().flat_map(|it| it.partitions);
        Ok(partitions.collect())
    }

    fn fetch_request(&self, partitions: &[i32], wait_ms: i32) -> ShareFetchRequest {
        let partition = |index: &i32| FetchPartition::default().with_partition_index(*index);
        let topic = FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(partitions.iter().map(partition).collect());
        ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(&self.group))))
            .with_member_id(Some(text(&self.member)))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(self.records_max)
            .with_batch_size(5)
            .with_topics(if self.epoch == 0 {
                vec![topic]
            } else {
                Vec::new()
            })
    }

    /// Sends a ShareFetch and closes the sending direction, which a broker can't distinguish from a
    /// killed client. Then runs `event`, and waits until the broker closes the connection.
    pub(super) fn disconnect_during_fetch(mut self, event: impl FnOnce()) {
        let request = self.fetch_request(&[self.partition], 15_000);
        self.wire.send(1, &request).expect("a connection");
        self.wire.finish_sending().expect("a connection");
        event();
        while self.wire.read_frame().expect("a response").is_some() {}
    }

    /// Offsets and delivery counts of the records that a fetch gets.
    pub(crate) fn acquire(&mut self, wait_ms: i32) -> Vec<(i64, i64, i16)> {
        // The first fetch gets a retriable error if the leader does not serve yet, or if a broker
        // config changes while the leader chooses the group's start offset.
        let is_first = self.epoch == 0;
        let partition = eventually("the leader to serve the share group", || {
            let partition = self.fetch(wait_ms).expect("no error");
            let is_early = is_first && partition.error_code == code::NOT_LEADER_OR_FOLLOWER;
            (!is_early).then_some(partition)
        });
        assert_eq!(partition.error_code, code::NONE);
        let acquired = partition.acquired_records.iter();
        acquired
            .map(|it| (it.first_offset, it.last_offset, it.delivery_count))
            .collect()
    }

    /// Sends a ShareAcknowledge. Returns the error of the request, or else of the partition.
    pub(crate) fn acknowledge(&mut self, batches: &[Acknowledgement<'_>]) -> i16 {
        let batches = batches.iter().map(|(first, last, types)| {
            AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(types.to_vec())
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(&self.group))))
            .with_member_id(Some(text(&self.member)))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        let response = self.wire.call(1, &request).expect("a response");
        if response.error_code != code::NONE {
            return response.error_code;
        }
        self.epoch += 1;
        let partition = &response.responses[0].partitions[0];
        self.leader_hint = Some(partition.current_leader.leader_id);
        partition.error_code
    }
}

/// Returns the error if it is retriable because the coordinator is moving.
fn retriable(error: i16) -> i16 {
    let errors = [
        code::COORDINATOR_LOAD_IN_PROGRESS,
        code::COORDINATOR_NOT_AVAILABLE,
        code::NOT_COORDINATOR,
    ];
    if errors.contains(&error) { error } else { 0 }
}

#[derive(Debug)]
pub(super) struct HeartbeatResult {
    pub error: i16,
    pub epoch: i32,
    /// Number of partitions assigned to the member.
    pub partitions: usize,
}

pub(super) fn beat(
    kafka: &Kafka,
    group: &str,
    epoch: i32,
    change: impl Fn(&mut ShareGroupHeartbeatRequest),
) -> HeartbeatResult {
    let mut request = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text("member"))
        .with_member_epoch(epoch);
    change(&mut request);
    at_coordinator(kafka, group, |wire| {
        let response = wire.call(1, &request)?;
        let assigned = response.assignment.as_ref();
        let beaten = HeartbeatResult {
            error: response.error_code,
            epoch: response.member_epoch,
            partitions: assigned.map_or(0, |it| {
                let topics = it.topic_partitions.iter();
                topics.map(|topic| topic.partitions.len()).sum()
            }),
        };
        Ok((retriable(beaten.error), beaten))
    })
}

/// Joins with a subscription to a topic.
pub(super) fn join(kafka: &Kafka, group: &str, topic: &str) -> HeartbeatResult {
    beat(kafka, group, 0, |it| {
        it.subscribed_topic_names = Some(vec![topic_name(topic)]);
    })
}

/// Start offset of the group in partition 0; -1 if there is none.
pub(crate) fn start_offset(kafka: &Kafka, group: &str, topic: &str) -> i64 {
    use kafka_protocol::messages::describe_share_group_offsets_request::{
        DescribeShareGroupOffsetsRequestGroup as Group,
        DescribeShareGroupOffsetsRequestTopic as Topic,
    };
    let topic = Topic::default()
        .with_topic_name(topic_name(topic))
        .with_partitions(vec![0]);
    let asked = Group::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
    at_coordinator(kafka, group, |wire| {
        let response = wire.call(0, &request)?;
        let group = &response.groups[0];
        let offsets = group.topics.first().map(|it| it.partitions[0].start_offset);
        Ok((group.error_code, offsets.unwrap_or(-1)))
    })
}

/// Sets the start offset of partition 0. Returns the request's error, or else the partition's.
pub(crate) fn alter(kafka: &Kafka, group: &str, topic: &str, offset: i64) -> i16 {
    use kafka_protocol::messages::alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition as Partition,
        AlterShareGroupOffsetsRequestTopic as Topic,
    };
    let partition = Partition::default().with_start_offset(offset);
    let topic = Topic::default()
        .with_topic_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    at_coordinator(kafka, group, |wire| {
        let response = wire.call(0, &request)?;
        let of_partition = response
            .responses
            .first()
            .map_or(0, |it| it.partitions[0].error_code);
        let errors = [response.error_code, of_partition];
        let error = errors.into_iter().find(|it| *it != code::NONE);
        Ok((retriable(response.error_code), error.unwrap_or(code::NONE)))
    })
}

/// Deletes the group. Returns the error.
pub(super) fn delete(kafka: &Kafka, group: &str) -> i16 {
    let groups = vec![GroupId(text(group))];
    let request = DeleteGroupsRequest::default().with_groups_names(groups);
    at_coordinator(kafka, group, |wire| {
        let error = wire.call(2, &request)?.results[0].error_code;
        Ok((retriable(error), error))
    })
}

/// Deletes the group's offsets for a topic. Returns the request's error, or else the topic's.
pub(super) fn forget(kafka: &Kafka, group: &str, topic: &str) -> i16 {
    use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic as Topic;
    let topic = Topic::default().with_topic_name(topic_name(topic));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    at_coordinator(kafka, group, |wire| {
        let response = wire.call(0, &request)?;
        let of_topic = response.responses.first().map_or(0, |it| it.error_code);
        let errors = [response.error_code, of_topic];
        let error = errors.into_iter().find(|it| *it != code::NONE);
        Ok((retriable(response.error_code), error.unwrap_or(code::NONE)))
    })
}
