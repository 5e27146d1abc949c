//! Converts a group with members between the classic protocol and the consumer protocol.
//!
//! Invariant: a member keeps its id, its epoch and every partition that it may still read.

use std::collections::BTreeSet;

use drave_config::MigrationPolicy;
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;

use super::classic_members::CONSUMER;
use super::embedded::{
    identified, read_assignment, read_subscription, write_assignment, write_subscription,
};
use super::partitions::Partitions;
use super::stored::{ClassicMember, Member, StoredAssignedGroup, Subscription};
use super::topic_lists::TopicList;
use super::{AssignedGroup, Refused};
use crate::classic::ClassicGroup;
use crate::command::{GroupRecord, MemberRecord};

/// Kafka's reasons for refusing an upgrade.
const DISABLED: &str = "online upgrade is disabled";
const NOT_CONSUMERS: &str = "the group does not use the consumer embedded protocol";
const MALFORMED: &str = "the embedded consumer protocol is malformed";
const CUSTOM_ASSIGNOR: &str = "an unsupported custom assignor is in use. Please refer to the \
    documentation or switch to a default assignor before re-attempting the upgrade";

/// Converts the state of a classic group into that of a consumer group.
pub(crate) fn upgrade(
    id: &str,
    classic: &ClassicGroup,
    policy: MigrationPolicy,
    image: &Image,
) -> Result<StoredAssignedGroup, Refused> {
    let refused = |why: &str| {
        let message = format!("Cannot upgrade classic group {id} to consumer group because {why}.");
        Refused::new(ResponseError::GroupIdNotFound, message)
    };
    if !policy.upgrades() {
        return Err(refused(DISABLED));
    }
    if classic.protocol_type() != CONSUMER {
        return Err(refused(NOT_CONSUMERS));
    }
    // A client-side assignor may have assigned a partition twice.
    let mut taken = BTreeSet::new();
    let mut take = |named: &[(String, Vec<i32>)]| -> Partitions {
        let partitions = identified(named, image);
        partitions.iter().filter(|it| taken.insert(*it)).collect()
    };
    let assignments = classic
        .members()
        .map(|it| Some(take(&read_assignment(it.assignment.clone())?)));
    let assignments: Option<Vec<Partitions>> = assignments.collect();
    let assignments = assignments.ok_or_else(|| refused(CUSTOM_ASSIGNOR))?;
    let epoch = classic.generation().max(1);
    let mut group = StoredAssignedGroup {
        epoch,
        ..StoredAssignedGroup::default()
    };
    for (record, assigned) in classic.members().zip(assignments) {
        let metadata = record
            .protocols
            .first()
            .map(|(_, metadata)| metadata.clone());
        let subscription = metadata.and_then(read_subscription);
        let subscription = subscription.ok_or_else(|| refused(MALFORMED))?;
        // A cooperative member may read its reported partitions until it rejoins without them.
        let mut revoking = take(&subscription.owned);
        // A partition missing from a stale image keeps its owner, but is hidden from the assignor.
        revoking.extend(assigned.iter().filter(|(topic, index)| {
            let topic = image.topic_by_id(topic);
            !topic.is_some_and(|it| it.has_partition(*index))
        }));
        let assigned = assigned.without(&revoking);
        let member = Member {
            instance_id: record.instance_id.clone(),
            rack: subscription.rack,
            client_id: record.client_id.clone(),
            client_host: record.client_host.clone(),
            rebalance_timeout_ms: record.rebalance_timeout_ms,
            subscription: Subscription {
                topics: TopicList::new(subscription.topics),
                pattern: String::new(),
            },
            epoch,
            previous_epoch: epoch,
            target: assigned.clone(),
            assigned,
            revoking,
            classic: Some(ClassicMember {
                session_timeout_ms: record.session_timeout_ms,
                protocols: record
                    .protocols
                    .iter()
                    .map(|(name, _)| name.clone())
                    .collect(),
                embedded_version: subscription.version,
            }),
            ..Member::default()
        };
        group.insert(record.id.clone(), member);
    }
    Ok(group)
}

impl AssignedGroup {
    /// Returns the record that downgrades the group to the classic protocol, if that is possible.
    ///
    /// A classic group has one generation and one assignor, and does not record revocations. The
    /// downgrade waits until all members share an epoch and an assignor, and none is revoking.
    pub(crate) fn downgrade(&self) -> Option<GroupRecord> {
        let members = &self.state.members;
        let protocol = members
            .values()
            .next()?
            .classic
            .as_ref()?
            .protocols
            .first()?;
        let is_allowed = self.settings.migration_policy.downgrades();
        if !is_allowed || !self.is_saved() || !self.queue.is_empty() || !self.is_image_current() {
            return None;
        }
        let mut bytes = 0;
        for member in members.values() {
            let protocols = &member.classic.as_ref()?.protocols;
            bytes += member.bytes()
                + protocols.len() * (member.subscription.topics.bytes() + member.assigned.bytes());
            let is_current = member.epoch == self.state.epoch && member.revoking.is_empty();
            if !is_current || protocols.first() != Some(protocol) || bytes > self.settings.bytes_max
            {
                return None;
            }
        }
        let records = members.iter().map(|(id, member)| {
            let classic = member.classic.as_ref()?;
            let metadata =
                write_subscription(&member.subscription.topics, &member.assigned, &self.image);
            let protocols = classic.protocols.iter();
            Some(MemberRecord {
                id: id.clone(),
                instance_id: member.instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                session_timeout_ms: classic.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                protocols: protocols
                    .map(|name| (name.clone(), metadata.clone()))
                    .collect(),
                assignment: write_assignment(
                    classic.embedded_version,
                    &member.assigned,
                    &self.image,
                ),
            })
        });
        Some(GroupRecord {
            revision: self.state.revision,
            generation: self.state.epoch,
            protocol_type: CONSUMER.to_owned(),
            protocol: Some(protocol.clone()),
            leader: None,
            members: records.collect::<Option<_>>()?,
        })
    }
}
