//! The persisted state of a group with broker-side assignment: its members with their
//! subscriptions, assignments and epochs. A new leader resumes from this state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::kind::Kind;
use super::partitions::Partitions;
use super::topic_lists::{TopicList, TopicLists};
use crate::streams::client::StreamsClient;

/// Estimated memory of a member, excluding its strings and partitions.
const MEMBER_BYTES: usize = 512;

/// A consumer, share or streams group with broker-side assignment. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredAssignedGroup {
    /// Increases with every change, so that no change is applied twice or out of order; 0 if no
    /// member has ever joined.
    pub revision: u64,
    /// The assignment epoch: the group epoch for which the target assignment was computed.
    pub epoch: i32,
    /// Metadata index that the target assignment was computed from. An older image that lacks a
    /// topic does not prove that the topic was deleted.
    pub metadata_index: u64,
    /// Members by id. Changed only through `insert` and `remove`, which maintain the totals.
    pub members: BTreeMap<String, Member>,
    /// Revision of the last change that removed a member. A commit that was validated earlier may
    /// no longer be valid.
    pub removed_at: u64,
    /// Time of the last change, ms since 1970.
    pub stamp: i64,
    /// The group type. Persisted by the enclosing record.
    #[serde(skip)]
    pub kind: Kind,
    /// The group is persisted with [details](super::stored_details).
    #[serde(skip)]
    pub(crate) has_details: bool,
    #[serde(skip)]
    pub(crate) lists: TopicLists,
    /// Estimated memory of the members, without their topic lists.
    #[serde(skip)]
    pub(crate) members_bytes: usize,
}

/// A member of a consumer group. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack: Option<String>,
    /// Client id from the member's requests.
    pub client_id: String,
    /// Host of the member's connection.
    pub client_host: String,
    /// Time that the member may take to revoke partitions.
    pub rebalance_timeout_ms: i32,
    /// The topics that the member subscribes to.
    pub subscription: Subscription,
    /// The member's preferred assignor.
    pub assignor: Option<String>,
    /// The member epoch: the group epoch that its assignment has reached. [`AWAY`](super::AWAY)
    /// while a static member restarts.
    pub epoch: i32,
    /// The previous epoch, kept because the response with the current one may have been lost.
    pub previous_epoch: i32,
    /// Partitions that the member may read.
    pub assigned: Partitions,
    /// Partitions that the member must revoke, and may still read.
    pub revoking: Partitions,
    /// The member's target assignment.
    pub target: Partitions,
    /// Set while the member uses the classic protocol.
    pub classic: Option<ClassicMember>,
    /// The member's Streams client details. Set only in a streams group, which persists them
    /// separately.
    #[serde(skip)]
    pub streams: Option<StreamsClient>,
    /// The partitions in `assigned` and `revoking`, by the epoch in which the member received them.
    /// Persisted in the group's details, so this is incomplete for a member that was stored below
    /// feature level 11.
    #[serde(skip)]
    pub assigned_at: BTreeMap<i32, Partitions>,
}

/// The state specific to members that use the classic protocol. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClassicMember {
    /// Time without heartbeat after which the member is removed.
    pub session_timeout_ms: i32,
    /// Names of the member's assignors, preferred first.
    pub protocols: Vec<String>,
    /// Version of its embedded subscription. Persisted in the group's details.
    #[serde(skip)]
    pub embedded_version: i16,
}

/// A member's subscription. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subscription {
    /// Topic names, sorted.
    pub topics: TopicList,
    /// Regular expression for topic names; empty if the member subscribes without one.
    pub pattern: String,
}

/// Changes of a consumer group that are stored together. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Changes {
    pub revision: u64,
    /// Whether `members` is complete, and replaces all stored members.
    pub is_whole: bool,
    pub epoch: i32,
    pub metadata_index: u64,
    /// Members by member id; `None` for a member that has left the group.
    pub members: BTreeMap<String, Option<Member>>,
    /// The new group type, encoded in the command's tag. With `None`, an existing group keeps its
    /// type, and a new or fully replaced group (`is_whole`) becomes a consumer group.
    #[serde(skip)]
    pub kind: Option<Kind>,
    /// Whether the changes have [details](super::stored_details). Commands in old logs lack them.
    #[serde(skip)]
    pub has_details: bool,
    /// Ids of the members that keep their stored topic lists. Encoded in the details.
    #[serde(skip)]
    pub same_topics: BTreeSet<String>,
}

impl StoredAssignedGroup {
    /// Adds or replaces a member.
    pub(crate) fn insert(&mut self, id: String, mut member: Member) {
        self.lists.add(&mut member.subscription.topics);
        self.remove(&id);
        self.members_bytes += id.len() + member.bytes();
        self.members.insert(id, member);
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.lists.remove(&member.subscription.topics);
        self.members_bytes -= id.len() + member.bytes();
        Some(member)
    }

    pub(crate) fn take_members(&mut self) -> BTreeMap<String, Member> {
        (self.lists, self.members_bytes) = Default::default();
        std::mem::take(&mut self.members)
    }

    /// Computes the totals, which are not persisted.
    pub(crate) fn index_decoded(&mut self) {
        for (id, member) in self.take_members() {
            self.insert(id, member);
        }
    }

    /// Applies changes. Returns `false` if they do not follow the stored revision.
    pub(crate) fn apply(&mut self, changes: Changes, stamp: i64) -> bool {
        let follows = if changes.is_whole {
            changes.revision > self.revision
        } else {
            changes.revision == self.revision + 1
        };
        if !follows {
            return false;
        }
        if changes.is_whole {
            self.take_members();
            self.removed_at = changes.revision;
            // A group of another type may have had this id.
            self.kind = Kind::Consumer;
        }
        for (id, member) in changes.members {
            match member {
                Some(mut member) => {
                    if changes.same_topics.contains(&id)
                        && let Some(stored) = self.members.get(&id)
                    {
                        member.subscription.topics = stored.subscription.topics.clone();
                    }
                    self.insert(id, member);
                }
                #[cfg(test)]
                None if crate::invariant_tests::KEEP_LEFT_MEMBERS.get() => {}
                None => {
                    self.remove(&id);
                    self.removed_at = changes.revision;
                }
            }
        }
        self.revision = changes.revision;
        self.epoch = changes.epoch;
        self.metadata_index = changes.metadata_index;
        self.stamp = stamp;
        self.has_details |= changes.has_details;
        if let Some(kind) = changes.kind {
            self.kind = kind;
        }
        true
    }

    /// Returns the generation of the last member removal. Commits with a lower generation are
    /// stale.
    pub(crate) fn generation(&self) -> i32 {
        if self.exists() {
            generation(self.removed_at)
        } else {
            -1
        }
    }

    /// Whether any member has ever joined.
    pub fn exists(&self) -> bool {
        self.revision > 0
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.members_bytes + self.lists.bytes() + self.kind.bytes()
    }
}

/// Converts a revision into the generation stored with commits validated at that revision.
pub(crate) fn generation(revision: u64) -> i32 {
    i32::try_from(revision).unwrap_or(i32::MAX)
}

impl Member {
    /// Returns the epoch since which the member has continuously owned a partition.
    pub(crate) fn owned_since(&self, topic: Uuid, partition: i32) -> Option<i32> {
        let has = |partitions: &Partitions| partitions.contains(topic, partition);
        if !has(&self.assigned) && !has(&self.revoking) {
            return None;
        }
        let known = self
            .assigned_at
            .iter()
            .find(|(_, partitions)| has(partitions));
        Some(known.map_or(self.previous_epoch.max(1), |(epoch, _)| *epoch))
    }

    /// Estimated memory in bytes, without the shared topic list.
    pub fn bytes(&self) -> usize {
        MEMBER_BYTES
            + self.instance_id.as_ref().map_or(0, String::len)
            + self.rack.as_ref().map_or(0, String::len)
            + self.client_id.len()
            + self.chosen_bytes()
            + self.assigned.bytes()
            + self.revoking.bytes()
            + self
                .assigned_at
                .values()
                .map(Partitions::bytes)
                .sum::<usize>()
            + self.target.bytes()
            + self
                .classic
                .iter()
                .flat_map(|it| &it.protocols)
                .map(String::len)
                .sum::<usize>()
    }

    /// Bytes that count against the group's limit, besides the topic list.
    pub(crate) fn chosen_bytes(&self) -> usize {
        self.subscription.pattern.len() + self.streams.as_ref().map_or(0, StreamsClient::bytes)
    }
}
