//! A member of a share group (KIP-932). It consumes partitions of one topic together with other
//! members, and acknowledges each record.
//!
//! The caller must send a heartbeat at least every few seconds. It fetches the assigned partitions
//! through one [`ShareSession`] per leader.

use std::collections::BTreeSet;

use kafka_protocol::messages::{GroupId, ShareFetchRequest, ShareGroupHeartbeatRequest};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::cluster::{Cluster, str_bytes, topic_name};
use super::connection::Connection;
use super::error::ClientError;
use super::group_coordinator::GroupCoordinator;
use super::share_session::ShareSession;

/// Finalized feature: the version of share groups.
const SHARE_VERSION: &str = "share.version";
/// The member epochs for joining and leaving.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

const UNKNOWN_MEMBER_ID: i16 = 25;
const FENCED_MEMBER_EPOCH: i16 = 110;

/// A member of a share group.
pub struct ShareMember {
    coordinator: GroupCoordinator,
    group: String,
    topic: String,
    /// The nil UUID until the member has an assignment.
    topic_id: Uuid,
    id: StrBytes,
    epoch: i32,
    partitions: BTreeSet<i32>,
}

impl ShareMember {
    /// Whether the cluster supports share groups.
    pub async fn are_supported(cluster: &Cluster) -> Result<bool, ClientError> {
        let broker = cluster.any().await?;
        Ok(broker.has::<ShareFetchRequest>() && broker.feature(SHARE_VERSION) > 0)
    }

    /// Creates a member that joins with its first heartbeat.
    pub fn new(cluster: &Cluster, group: &str, topic: &str) -> ShareMember {
        ShareMember {
            coordinator: GroupCoordinator::new(cluster, group),
            group: group.to_owned(),
            topic: topic.to_owned(),
            topic_id: Uuid::nil(),
            id: str_bytes(&Uuid::new_v4().to_string()),
            epoch: JOIN,
            partitions: BTreeSet::new(),
        }
    }

    /// The assigned partitions. They don't change while the coordinator can't be reached.
    pub fn partitions(&self) -> &BTreeSet<i32> {
        &self.partitions
    }

    /// Sends a heartbeat, whose response may change the assignment. Rejoins if the coordinator has
    /// removed the member.
    pub async fn heartbeat(&mut self) -> Result<(), ClientError> {
        match self.beat().await {
            Err(error) if self.epoch != JOIN && is_removed(&error) => {
                self.epoch = JOIN;
                self.partitions.clear();
                self.beat().await
            }
            beaten => beaten,
        }
    }

    /// Leaves the group. Close the sessions first, so that the member's records are released
    /// immediately.
    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.epoch = LEAVE;
        match self.beat().await {
            Err(error) if is_removed(&error) => Ok(()),
            left => left,
        }
    }

    /// Begins a session with a partition leader. A fetch that waits for records delays other
    /// requests on the same connection.
    pub fn session(&self, leader: Connection) -> ShareSession {
        ShareSession::new(leader, &self.group, self.id.clone(), self.topic_id)
    }

    async fn beat(&mut self) -> Result<(), ClientError> {
        let topics = (self.epoch == JOIN).then(|| vec![topic_name(&self.topic)]);
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(str_bytes(&self.group)))
            .with_member_id(self.id.clone())
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(topics);
        let response = self.coordinator.call(&request).await?;
        let message = response.error_message.as_ref();
        self.coordinator.check(response.error_code, message)?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.partitions.clear();
            for topic in assignment.topic_partitions {
                self.topic_id = topic.topic_id;
                self.partitions.extend(topic.partitions);
            }
        }
        Ok(())
    }
}

fn is_removed(error: &ClientError) -> bool {
    matches!(error.code(), Some(UNKNOWN_MEMBER_ID | FENCED_MEMBER_EPOCH))
}
