//! The messages of streams groups (KIP-1071), which kafka-protocol lacks. They implement
//! kafka-protocol's traits, so they are used like all other messages.

use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange,
};

use crate::api_key::ApiKey;
use crate::message_codec::{decode, encode, structures};

structures! {
    /// The heartbeat of a streams group member. A null field is unchanged since the last heartbeat.
    StreamsGroupHeartbeatRequest {
        /// Id of the group.
        group_id: StrBytes;
        /// The id that the member has generated.
        member_id: StrBytes;
        /// 0 to join, -1 to leave, -2 if a static member will come back.
        member_epoch: i32;
        /// The epoch of the member's newest `partitions_by_user_endpoint`.
        endpoint_information_epoch: i32;
        /// `group.instance.id` of a static member.
        instance_id: Option<StrBytes>;
        /// Rack of the member.
        rack_id: Option<StrBytes>;
        /// The time allowed for revoking tasks; -1 if it is unchanged.
        rebalance_timeout_ms: i32;
        /// The topology, which only a joining member sends.
        topology: Option<Topology>;
        /// Active tasks that the member owns.
        active_tasks: Option<Vec<TaskIds>>;
        /// Standby tasks that the member owns.
        standby_tasks: Option<Vec<TaskIds>>;
        /// Warm-up tasks that the member owns.
        warmup_tasks: Option<Vec<TaskIds>>;
        /// The process id, which the members of one process share.
        process_id: Option<StrBytes>;
        /// `application.server`: the endpoint for interactive queries.
        user_endpoint: Option<Endpoint>;
        /// `client.tag.*`
        client_tags: Option<Vec<KeyValue>>;
        /// The changelog offsets of the member's local task state.
        task_offsets: Option<Vec<TaskOffset>>;
        /// The changelog end offsets of the same tasks.
        task_end_offsets: Option<Vec<TaskOffset>>;
        /// Requests that all members shut down.
        shutdown_application: bool;
    }

    /// The topology of a streams application.
    Topology {
        /// The topology epoch, which the application sets.
        epoch: i32;
        /// The subtopologies, each with its own tasks.
        subtopologies: Vec<Subtopology>;
    }

    /// A part of a topology.
    Subtopology {
        /// The subtopology id, which is unique within the topology.
        subtopology_id: StrBytes;
        /// Topics that the subtopology reads.
        source_topics: Vec<StrBytes>;
        /// Patterns of topics that the subtopology reads.
        source_topic_regex: Vec<StrBytes>;
        /// Changelog topics of the state stores.
        state_changelog_topics: Vec<TopicInfo>;
        /// Repartition topics that the subtopology writes.
        repartition_sink_topics: Vec<StrBytes>;
        /// Repartition topics that the subtopology reads.
        repartition_source_topics: Vec<TopicInfo>;
        /// Topics that need the same number of partitions.
        copartition_groups: Vec<CopartitionGroup>;
    }

    /// Co-partitioned topics, as indexes into the lists of their subtopology.
    CopartitionGroup {
        /// Indexes into `source_topics`.
        source_topics: Vec<i16>;
        /// Indexes into `source_topic_regex`.
        source_topic_regex: Vec<i16>;
        /// Indexes into `repartition_source_topics`.
        repartition_source_topics: Vec<i16>;
    }

    /// An internal topic.
    TopicInfo {
        /// Name of the topic.
        name: StrBytes;
        /// The partition count; 0 if it is derived from other topics.
        partitions: i32;
        /// The replication factor; 0 for the broker's default.
        replication_factor: i16;
        /// Configs of the topic.
        topic_configs: Vec<KeyValue>;
    }

    /// A name with its value.
    KeyValue {
        /// The name.
        key: StrBytes;
        /// The value.
        value: StrBytes;
    }

    /// An endpoint for interactive queries.
    Endpoint {
        /// Name or address.
        host: StrBytes;
        /// TCP port.
        port: u16;
    }

    /// The changelog offset of a task's state.
    TaskOffset {
        /// Id of the task's subtopology.
        subtopology_id: StrBytes;
        /// The task's partition index.
        partition: i32;
        /// Sum of the offsets in all changelogs.
        offset: i64;
    }

    /// Tasks of a subtopology.
    TaskIds {
        /// Id of the subtopology.
        subtopology_id: StrBytes;
        /// The tasks' partition indexes.
        partitions: Vec<i32>;
    }

    /// The response to a heartbeat. A null field is unchanged since the last response.
    StreamsGroupHeartbeatResponse {
        /// The throttle time due to a quota.
        throttle_time_ms: i32;
        /// 0 without an error.
        error_code: i16;
        /// Explains the error.
        error_message: Option<StrBytes>;
        /// The member id from the request.
        member_id: StrBytes;
        /// The member's new epoch.
        member_epoch: i32;
        /// When the next heartbeat is due.
        heartbeat_interval_ms: i32;
        /// `acceptable_recovery_lag` of version 0.
        acceptable_recovery_lag_legacy: i32 => ..=0;
        /// How often the member has to send `task_offsets`.
        task_offset_interval_ms: i32;
        /// The largest lag at which a warm-up task can become active.
        acceptable_recovery_lag: i64 => 1..;
        /// The group's problems.
        status: Option<Vec<Status>>;
        /// Active tasks of the member.
        active_tasks: Option<Vec<TaskIds>>;
        /// Standby tasks of the member.
        standby_tasks: Option<Vec<TaskIds>>;
        /// Warm-up tasks of the member.
        warmup_tasks: Option<Vec<TaskIds>>;
        /// Whether the coordinator requests a topology description.
        topology_description_required: bool => 1..;
        /// Increases when `partitions_by_user_endpoint` changes.
        endpoint_information_epoch: i32;
        /// The partitions of each process.
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>;
    }

    /// A problem of a group.
    Status {
        /// Kafka's status code.
        status_code: i8;
        /// A description of the problem.
        status_detail: StrBytes;
    }

    /// The partitions of a member's tasks.
    EndpointToPartitions {
        /// The member's endpoint for interactive queries.
        user_endpoint: Endpoint;
        /// The partitions of the member's active tasks.
        active_partitions: Vec<TopicPartition>;
        /// The partitions of the member's other tasks.
        standby_partitions: Vec<TopicPartition>;
    }

    /// Partitions of a topic.
    TopicPartition {
        /// Name of the topic.
        topic: StrBytes;
        /// Partition indexes.
        partitions: Vec<i32>;
    }

    /// A request to describe streams groups.
    StreamsGroupDescribeRequest {
        /// Ids of the groups.
        group_ids: Vec<StrBytes>;
        /// Whether to return `authorized_operations`.
        include_authorized_operations: bool;
        /// Whether to return topology descriptions.
        include_topology_description: bool => 1..;
    }

    /// The descriptions of streams groups.
    StreamsGroupDescribeResponse {
        /// The throttle time due to a quota.
        throttle_time_ms: i32;
        /// The groups, in request order.
        groups: Vec<DescribedGroup>;
    }

    /// A streams group.
    DescribedGroup {
        /// 0 without an error.
        error_code: i16;
        /// Explains the error.
        error_message: Option<StrBytes>;
        /// Id of the group.
        group_id: StrBytes;
        /// `Stable`, `Empty` and so on.
        group_state: StrBytes;
        /// Increases when the group's members or topics change.
        group_epoch: i32;
        /// Epoch of the target assignment.
        assignment_epoch: i32;
        /// The group's topology; `None` if there is an error.
        topology: Option<DescribedTopology>;
        /// Members of the group.
        members: Vec<DescribedMember>;
        /// The client's authorized operations, as a bit field.
        authorized_operations: i32;
        /// Always -1 (null), because drave does not store topology descriptions.
        topology_description: i8 => 1..;
        /// 0 if no description was requested, 1 if none is stored.
        topology_description_status: i8 => 1..;
        /// Assignor of the next target assignment.
        assignor_name: Option<StrBytes> => 1..;
    }

    /// The topology of a group.
    DescribedTopology {
        /// The topology epoch, which the application sets.
        epoch: i32;
        /// `None` while topics are missing.
        subtopologies: Option<Vec<DescribedSubtopology>>;
    }

    /// A subtopology with the partition counts of its internal topics resolved.
    DescribedSubtopology {
        /// The subtopology id, which is unique within the topology.
        subtopology_id: StrBytes;
        /// Topics that the subtopology reads.
        source_topics: Vec<StrBytes>;
        /// Repartition topics that the subtopology writes.
        repartition_sink_topics: Vec<StrBytes>;
        /// Changelog topics of the state stores.
        state_changelog_topics: Vec<TopicInfo>;
        /// Repartition topics that the subtopology reads.
        repartition_source_topics: Vec<TopicInfo>;
    }

    /// A member of a streams group.
    DescribedMember {
        /// Id of the member.
        member_id: StrBytes;
        /// The epoch of the member's current assignment.
        member_epoch: i32;
        /// `group.instance.id` of a static member.
        instance_id: Option<StrBytes>;
        /// Rack of the member.
        rack_id: Option<StrBytes>;
        /// The member's client id.
        client_id: StrBytes;
        /// The member's host.
        client_host: StrBytes;
        /// Epoch of the topology that the member runs.
        topology_epoch: i32;
        /// The process id, which the members of one process share.
        process_id: StrBytes;
        /// The member's endpoint for interactive queries.
        user_endpoint: Option<Endpoint>;
        /// `client.tag.*`
        client_tags: Vec<KeyValue>;
        /// The changelog offsets of the member's local task state.
        task_offsets: Vec<TaskOffset>;
        /// The changelog end offsets of the same tasks.
        task_end_offsets: Vec<TaskOffset>;
        /// The member's current tasks.
        assignment: DescribedAssignment;
        /// The member's target tasks.
        target_assignment: DescribedAssignment;
        /// Whether the member uses the classic protocol.
        is_classic: bool;
    }

    /// Tasks of a member.
    DescribedAssignment {
        /// Tasks that process records.
        active_tasks: Vec<TaskIds>;
        /// Tasks that keep a copy of the state.
        standby_tasks: Vec<TaskIds>;
        /// Tasks that are restoring state in order to become active.
        warmup_tasks: Vec<TaskIds>;
    }
}

/// Implements kafka-protocol's traits for a message.
macro_rules! message {
    ($message:ident, header $header:literal) => {
        impl Message for $message {
            const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
            const DEPRECATED_VERSIONS: Option<VersionRange> = None;
        }

        impl HeaderVersion for $message {
            fn header_version(_version: i16) -> i16 {
                $header
            }
        }

        impl Encodable for $message {
            fn encode<B: ByteBufMut>(&self, buffer: &mut B, version: i16) -> anyhow::Result<()> {
                buffer.put_slice(&encode(self, version));
                Ok(())
            }

            fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
                Ok(encode(self, version).len())
            }
        }

        impl Decodable for $message {
            fn decode<B: ByteBuf>(buffer: &mut B, version: i16) -> anyhow::Result<$message> {
                Ok(decode(buffer, version)?)
            }
        }
    };
}

message! { StreamsGroupHeartbeatRequest, header 2 }
message! { StreamsGroupHeartbeatResponse, header 1 }
message! { StreamsGroupDescribeRequest, header 2 }
message! { StreamsGroupDescribeResponse, header 1 }

impl StreamsGroupHeartbeatResponse {
    /// A response whose other fields have the defaults of Kafka's schema.
    pub fn new(error_code: i16, error_message: Option<StrBytes>) -> Self {
        StreamsGroupHeartbeatResponse {
            error_code,
            error_message,
            acceptable_recovery_lag: -1,
            status: Some(Vec::new()),
            ..Self::default()
        }
    }
}

impl Request for StreamsGroupHeartbeatRequest {
    const KEY: i16 = ApiKey::StreamsGroupHeartbeat as i16;
    type Response = StreamsGroupHeartbeatResponse;
}

impl Request for StreamsGroupDescribeRequest {
    const KEY: i16 = ApiKey::StreamsGroupDescribe as i16;
    type Response = StreamsGroupDescribeResponse;
}
