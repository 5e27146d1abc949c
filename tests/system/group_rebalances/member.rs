//! A member of a group of any protocol, which sends requests only when the test tells it to.

use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::streams_group_heartbeat_request::{Subtopology, Topology};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;

use crate::cluster::groups::{at_coordinator, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, groups};

pub(super) const PROTOCOLS: [&str; 4] = ["classic", "consumer", "share", "streams"];
pub(super) const TOPIC: &str = "orders";
const MEMBER_ID_REQUIRED: i16 = 79;

/// Starts a cluster with [`TOPIC`] and one coordinator, whose groups have no initial delay.
pub(super) fn start(brokers: u16, flags: &[&str]) -> Cluster {
    let common = [
        "--coordinator-groups=1",
        "--group-streams-initial-rebalance-delay-ms=0",
    ];
    let cluster = Cluster::start_with(brokers, &[&common[..], flags].concat());
    wait_for_feature(&cluster.kafka(), "streams.version");
    cluster.kafka().create(TOPIC, 2, &[]);
    cluster
}

/// The member's group has the name of its protocol.
pub(super) struct Member {
    kafka: Kafka,
    protocol: &'static str,
    client_id: &'static str,
    pub id: String,
    pub epoch: i32,
    pub assignor: Option<&'static str>,
    /// The session timeout of a classic member.
    pub session_ms: i32,
}

/// Sends a request to the member's coordinator, and retries until the coordinator is available.
macro_rules! call {
    ($member:expr, $version:expr, $request:expr) => {
        eventually("the coordinator to respond", || {
            let (_, address) = groups::coordinator(&$member.kafka, $member.protocol)?;
            let mut wire = Wire::connect(&address).ok()?.named($member.client_id);
            let response = wire.call($version, &$request).ok()?;
            let unavailable = code::COORDINATOR_LOAD_IN_PROGRESS..=code::NOT_COORDINATOR;
            (!unavailable.contains(&response.error_code)).then_some(response)
        })
    };
}

impl Member {
    pub(super) fn new(cluster: &Cluster, protocol: &'static str, name: &'static str) -> Member {
        Member {
            kafka: cluster.kafka(),
            protocol,
            client_id: name,
            id: if protocol == "classic" { "" } else { name }.to_owned(),
            epoch: 0,
            assignor: None,
            session_ms: 300_000,
        }
    }

    /// Joins or rejoins, and returns the error code.
    pub(super) fn join(&mut self) -> i16 {
        let (group, topics) = (GroupId(text(self.protocol)), Some(vec![topic_name(TOPIC)]));
        let error;
        (error, self.epoch) = match self.protocol {
            "classic" => return self.join_classic(""),
            "consumer" => {
                let request = consumer_join(self.protocol, &self.id)
                    .with_subscribed_topic_names(topics)
                    .with_server_assignor(self.assignor.map(text));
                let response = call!(self, 1, request);
                (response.error_code, response.member_epoch)
            }
            "share" => {
                let request = ShareGroupHeartbeatRequest::default()
                    .with_group_id(group)
                    .with_member_id(text(&self.id))
                    .with_subscribed_topic_names(topics);
                let response = call!(self, 1, request);
                (response.error_code, response.member_epoch)
            }
            _ => {
                let response = call!(self, 1, self.streams_join());
                (response.error_code, response.member_epoch)
            }
        };
        error
    }

    fn streams_join(&self) -> StreamsGroupHeartbeatRequest {
        let subtopology = Subtopology::default()
            .with_subtopology_id(text("0"))
            .with_source_topics(vec![topic_name(TOPIC)]);
        StreamsGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(self.protocol)))
            .with_member_id(text(&self.id))
            .with_rebalance_timeout_ms(300_000)
            .with_process_id(Some(text(&self.id)))
            .with_topology(Some(
                Topology::default().with_subtopologies(vec![subtopology]),
            ))
            .with_active_tasks(Some(Vec::new()))
            .with_standby_tasks(Some(Vec::new()))
            .with_warmup_tasks(Some(Vec::new()))
    }

    pub(super) fn join_classic(&mut self, reason: &str) -> i16 {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff"[..].into());
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(self.protocol)))
            .with_member_id(text(&self.id))
            .with_session_timeout_ms(self.session_ms)
            .with_rebalance_timeout_ms(300_000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol])
            .with_reason(Some(text(reason)));
        // Version 3 needs no second request, before which a short session could expire.
        let response = call!(self, if reason.is_empty() { 3 } else { 9 }, request);
        (self.id, self.epoch) = (response.member_id.to_string(), response.generation_id);
        match response.error_code {
            MEMBER_ID_REQUIRED => self.join_classic(reason),
            error => error,
        }
    }

    /// Joins, and completes the rebalance. The only member of a classic group assigns both
    /// partitions to itself. Returns whether the member has partitions.
    pub(super) fn rebalance(&mut self) -> bool {
        assert_eq!(self.join(), code::NONE);
        if self.protocol != "classic" {
            let mut members = consumer_group(&self.kafka, self.protocol)
                .members
                .into_iter();
            let own = members.find(|it| it.member_id.as_str() == self.id);
            return own.is_some_and(|it| !it.assignment.topic_partitions.is_empty());
        }
        let both = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\0\0\0\0\x01\0\0\0\0";
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(text(&self.id))
            .with_assignment(both[..].into());
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(self.protocol)))
            .with_member_id(text(&self.id))
            .with_generation_id(self.epoch)
            .with_assignments(vec![assignment]);
        let response = call!(self, 3, request);
        assert_eq!(response.error_code, code::NONE);
        response.assignment == both[..]
    }

    pub(super) fn leave(&self, reason: &str) {
        let member = MemberIdentity::default()
            .with_member_id(text(&self.id))
            .with_reason(Some(text(reason)));
        let request = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(self.protocol)))
            .with_members(vec![member]);
        assert_eq!(call!(self, 5, request).members[0].error_code, code::NONE);
    }
}

/// The first heartbeat of a consumer, without its subscription.
pub(super) fn consumer_join(group: &str, id: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text(id))
        .with_rebalance_timeout_ms(300_000)
        .with_topic_partitions(Some(Vec::new()))
}

/// Waits until a consumer group exists, and describes it as a Kafka client does.
pub(super) fn consumer_group(kafka: &Kafka, group: &str) -> DescribedGroup {
    let request =
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
    eventually("the group to exist", || {
        let mut response =
            at_coordinator(kafka, group, |it| Ok((code::NONE, it.call(1, &request)?)));
        response
            .groups
            .pop()
            .filter(|it| it.error_code == code::NONE)
    })
}
