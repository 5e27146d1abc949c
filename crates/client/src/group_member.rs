//! A consumer group member that uses the consumer protocol if the cluster supports it, and the
//! classic protocol otherwise.

use std::collections::BTreeMap;

use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;

use super::cluster::Cluster;
use super::consumer_protocol::ConsumerMember;
use super::error::ClientError;
use super::group::{ByTopic, Member, MemberState};

/// Finalized feature: the version of the consumer protocol.
const GROUP_VERSION: &str = "group.version";

const UNSUPPORTED_VERSION: i16 = 35;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// A member with one of the two protocols. See [`Member`] for its methods.
pub struct GroupMember {
    cluster: Cluster,
    group: String,
    topics: Vec<String>,
    protocol: Protocol,
}

enum Protocol {
    Classic(Box<Member>),
    Consumer(Box<ConsumerMember>),
}

impl GroupMember {
    /// Creates a member that has not joined yet.
    pub async fn new(
        cluster: &Cluster,
        group: &str,
        topics: &[String],
    ) -> Result<GroupMember, ClientError> {
        let broker = cluster.any().await?;
        let has_consumer_protocol =
            broker.has::<ConsumerGroupHeartbeatRequest>() && broker.feature(GROUP_VERSION) > 0;
        let protocol = if has_consumer_protocol {
            Protocol::Consumer(Box::new(ConsumerMember::new(cluster, group, topics)))
        } else {
            Protocol::Classic(Box::new(Member::new(cluster, group, topics)))
        };
        Ok(GroupMember {
            cluster: cluster.clone(),
            group: group.to_owned(),
            topics: topics.to_vec(),
            protocol,
        })
    }

    /// Joins or rejoins the group and returns the assigned partitions.
    pub async fn join(&mut self) -> Result<ByTopic<Vec<i32>>, ClientError> {
        let refused = match &mut self.protocol {
            Protocol::Classic(member) => return member.join().await,
            Protocol::Consumer(member) => match member.join().await {
                Err(error) if needs_classic(&error) => error,
                joined => return joined,
            },
        };
        // The group's members use the classic protocol, and the cluster does not convert the group.
        let mut classic = Member::new(&self.cluster, &self.group, &self.topics);
        let joined = classic.join().await.map_err(|_| refused)?;
        self.protocol = Protocol::Classic(Box::new(classic));
        Ok(joined)
    }

    /// Sends a heartbeat and returns whether the assignment is still valid.
    pub async fn heartbeat(&mut self) -> Result<MemberState, ClientError> {
        match &mut self.protocol {
            Protocol::Classic(member) => member.heartbeat().await,
            Protocol::Consumer(member) => member.heartbeat().await,
        }
    }

    /// Whether the member must rejoin because partitions were added. With the consumer protocol,
    /// the coordinator handles that.
    pub async fn needs_rejoin(&self) -> bool {
        match &self.protocol {
            Protocol::Classic(member) => member.needs_rejoin().await,
            Protocol::Consumer(_) => false,
        }
    }

    /// Commits offsets. Retriable errors are ignored, since the next commit covers them.
    pub async fn commit(
        &mut self,
        offsets: &ByTopic<BTreeMap<i32, i64>>,
    ) -> Result<MemberState, ClientError> {
        match &mut self.protocol {
            Protocol::Classic(member) => member.commit(offsets).await,
            Protocol::Consumer(member) => member.commit(offsets).await,
        }
    }

    /// Commits offsets before the member leaves or rejoins, and retries retriable errors. Fails
    /// unless the offsets are stored.
    pub async fn commit_with_retry(
        &mut self,
        offsets: &ByTopic<BTreeMap<i32, i64>>,
    ) -> Result<(), ClientError> {
        match &mut self.protocol {
            Protocol::Classic(member) => member.commit_with_retry(offsets).await,
            Protocol::Consumer(member) => member.commit_with_retry(offsets).await,
        }
    }

    /// Leaves the group, so that its partitions are reassigned at once.
    pub async fn leave(self) -> Result<(), ClientError> {
        match self.protocol {
            Protocol::Classic(member) => member.leave().await,
            Protocol::Consumer(member) => member.leave().await,
        }
    }
}

fn needs_classic(error: &ClientError) -> bool {
    matches!(error.code(), Some(UNSUPPORTED_VERSION | GROUP_ID_NOT_FOUND))
}
