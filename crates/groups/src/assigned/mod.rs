//! Groups with broker-side assignment, which use the heartbeat-driven protocol of KIP-848.
//!
//! Each is a [live group](super::live_group): a pure state machine on the coordinator's leader. The
//! group computes a [`target`] assignment when members, subscriptions or topics change. With each
//! heartbeat, a member takes one reconciliation [step](reconcile) towards its target. A partition
//! is revoked from its owner before it is assigned to another member. All of this state is
//! [`stored`], so a new leader resumes from it; only the session timers restart.
//!
//! A response is sent after the changes that it reflects are committed. Heartbeats that arrive in
//! the meantime are queued and handled as one batch.
//!
//! There are three [kinds](kind): consumer, share and streams groups. The members of a share group
//! share partitions, so no revocation is needed. The members of a streams group are assigned
//! [tasks](super::streams) instead of partitions.
//!
//! Invariants: at most one member of a consumer group may read a partition. A member may read its
//! `assigned` and its `revoking` partitions.

pub mod assignors;
pub(crate) mod classic_members;
mod commits;
pub(crate) mod conversion;
pub(crate) mod embedded;
mod epochs;
mod index;
#[cfg(any(test, feature = "simulation"))]
mod invariants;
pub mod kind;
mod live;
mod members;
pub mod partitions;
pub(crate) mod patterns;
mod reconcile;
mod requests;
pub mod stored;
pub(crate) mod stored_details;
pub(crate) mod stored_streams;
mod streams_members;
mod target;
#[cfg(test)]
mod tests;
pub mod topic_lists;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_auth::authorizer::Permissions;
use drave_config::{ConsumerAssignors, MigrationPolicy};
use drave_metadata::state::changes::TopicChange;
use drave_metadata::state::group_configs::{
    Bounds, SESSION_TIMEOUT_MS, SHARE_SESSION_TIMEOUT_MS, STREAMS_SESSION_TIMEOUT_MS,
};
use drave_metadata::state::image::{Image, Topic};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use self::assignors::{ASSIGNORS, Assignor, SHARE_ASSIGNOR};
use self::index::MemberIndex;
use self::kind::Kind;
use self::patterns::Patterns;
pub use self::requests::{Accepted, Heartbeat, MemberKind, Refused};
use self::stored::{Member, StoredAssignedGroup};
use self::streams_members::StreamsState;
use super::live_group::{Millis, Token, millis};
use super::rebalances::{Cause, Event, Reason};
use super::streams::assignor::STICKY;

/// The epoch that a member sends to leave the group.
pub const LEAVE: i32 = -1;
/// The epoch that a static member sends to leave temporarily.
pub const AWAY: i32 = -2;

/// Settings of all groups.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// `group.consumer.migration.policy`
    pub migration_policy: MigrationPolicy,
    /// Timeouts and intervals that a group can override.
    pub bounds: Bounds,
    /// `group.consumer.assignors`
    pub assignors: ConsumerAssignors,
    /// `group.consumer.max.size`
    pub members_max: usize,
    /// `group.share.max.size`
    pub share_members_max: usize,
    /// `group.streams.max.size`
    pub streams_members_max: usize,
    /// Maximum total size of the members' subscriptions.
    pub bytes_max: usize,
}

pub(crate) type Response = Result<Accepted, Refused>;
/// Responses that are sent once the changes are stored.
pub(crate) type Responses = Vec<(Token, Response)>;
type Effect = super::live_group::Effect<Response, Responses>;

/// A member's in-memory state on the coordinator's leader. Not persisted.
#[derive(Clone, Debug, Default, PartialEq)]
struct Session {
    /// Session deadline: the member is removed unless it sends a heartbeat by then.
    ends_at: Millis,
    /// Revocation deadline: the member is removed unless it has revoked its partitions by then.
    revoked_by: Option<Millis>,
    /// Id of the static member that this member has replaced.
    replaced: Option<String>,
    /// Whether the member's reported tasks differ from its assignment. If so, the coordinator
    /// resends the assignment once the target assignment is current.
    lacks_tasks: bool,
}

/// A group on its coordinator's leader.
pub(crate) struct AssignedGroup {
    id: String,
    settings: Settings,
    state: StoredAssignedGroup,
    sessions: BTreeMap<String, Session>,
    /// Member ids by `group.instance.id`.
    instances: BTreeMap<String, String>,
    index: MemberIndex,
    patterns: Patterns,
    /// Permissions of members with a pattern subscription, from their last heartbeats. A new leader
    /// starts without them.
    permissions: BTreeMap<String, Permissions>,
    /// The restored members with a pattern that have not sent a heartbeat to this leader yet.
    awaited: BTreeSet<String>,
    restored_at: Millis,
    /// The owner of each partition: the only member that may read it.
    owners: BTreeMap<(Uuid, i32), String>,
    /// Used only by streams groups.
    streams: StreamsState,
    /// The newest metadata that the group knows.
    image: Arc<Image>,
    /// Members, subscriptions or topics have changed since the last target assignment.
    needs_target: bool,
    /// A change that bumps the group epoch only if it changes the next target assignment.
    target_cause: Option<Cause>,
    group_epoch: i32,
    /// The metadata has changed in a way that bumps the group epoch.
    topics_changed: bool,
    /// When the last target assignment was computed, which starts the assignment interval.
    last_target_at: Option<Millis>,
    /// Heartbeats that are not handled yet.
    queue: Vec<(Token, Heartbeat)>,
    /// Estimated memory of `queue`.
    queue_bytes: usize,
    responses: Responses,
    /// Ids of the members that have changed since the last proposal.
    unsaved: BTreeSet<String>,
    /// The members in `unsaved` that are new or whose topic list has changed.
    resubscribed: BTreeSet<String>,
    /// The last record had no members, so the group may have been deleted since. The next record
    /// must not depend on the stored state.
    was_empty: bool,
    /// The stored state is unknown, so all members must be stored again.
    needs_full_write: bool,
    /// A proposal is in flight. The group does not change until it completes.
    is_storing: bool,
    /// When to retry a failed proposal.
    retry_at: Option<Millis>,
    effects: Vec<Effect>,
    events: Vec<Event>,
}

impl AssignedGroup {
    /// Restores a group from its stored state, or creates one. The members' session timers restart.
    pub(crate) fn restore(
        id: &str,
        settings: Settings,
        stored: &StoredAssignedGroup,
        image: Arc<Image>,
        now: Millis,
    ) -> AssignedGroup {
        let mut state = stored.clone();
        let members = state.take_members();
        // Epoch 0 is reserved for joining members.
        state.epoch = state.epoch.max(1);
        let mut group = AssignedGroup {
            id: id.to_owned(),
            settings,
            group_epoch: state.epoch,
            state,
            topics_changed: false,
            last_target_at: None,
            resubscribed: BTreeSet::new(),
            was_empty: members.is_empty(),
            sessions: BTreeMap::new(),
            instances: BTreeMap::new(),
            index: MemberIndex::default(),
            patterns: Patterns::default(),
            permissions: BTreeMap::new(),
            awaited: BTreeSet::new(),
            restored_at: now,
            owners: BTreeMap::new(),
            streams: StreamsState::default(),
            image,
            // Topics may have changed while the coordinator had no leader.
            needs_target: !stored.members.is_empty(),
            target_cause: Some(Reason::CoordinatorChanged.into()),
            queue: Vec::new(),
            queue_bytes: 0,
            responses: Vec::new(),
            unsaved: BTreeSet::new(),
            needs_full_write: false,
            is_storing: false,
            retry_at: None,
            effects: Vec::new(),
            events: Vec::new(),
        };
        for (id, member) in members {
            if !member.subscription.pattern.is_empty() {
                group.awaited.insert(id.clone());
            }
            group.put(&id, Some(member));
            group.begin_session(&id, now);
            group.watch_revocation(&id, now);
        }
        group.resubscribed.clear();
        group.unsaved.clear();
        let image = group.image.clone();
        group.follow_image(&image);
        group
    }

    /// Converts a classic group. The classic group is replaced once the new group is stored.
    pub(crate) fn replacing(
        id: &str,
        settings: Settings,
        converted: &StoredAssignedGroup,
        image: Arc<Image>,
        now: Millis,
    ) -> AssignedGroup {
        AssignedGroup {
            needs_full_write: !converted.members.is_empty(),
            ..AssignedGroup::restore(id, settings, converted, image, now)
        }
    }

    /// Replaces, adds or removes a member.
    fn put(&mut self, id: &str, member: Option<Member>) {
        if self.state.members.get(id) == member.as_ref() {
            return;
        }
        let before = self.state.remove(id);
        let topics = [&before, &member].map(|it| it.as_ref().map(|it| &it.subscription.topics));
        if topics[0] != topics[1] {
            self.resubscribed.insert(id.to_owned());
        }
        if let Some(before) = before {
            self.index.remove(id, &before);
            for partition in self.state.kind.exclusive(before.readable()) {
                let owner = self.owners.remove(&partition);
                assert_eq!(
                    owner.as_deref(),
                    Some(id),
                    "a member released a partition that it did not own"
                );
            }
            if let Some(instance) = &before.instance_id {
                self.instances.remove(instance);
            }
            let gives_up = |member: &Member| !member.revoking.is_empty();
            if gives_up(&before)
                && !member.as_ref().is_some_and(gives_up)
                && let Some(session) = self.sessions.get_mut(id)
            {
                session.revoked_by = None;
            }
        }
        match member {
            Some(member) => {
                for partition in self.state.kind.exclusive(member.readable()) {
                    let other = self.owners.insert(partition, id.to_owned());
                    assert_eq!(other, None, "a partition has two owners");
                }
                if let Some(instance) = &member.instance_id {
                    self.instances.insert(instance.clone(), id.to_owned());
                }
                self.index.insert(id, &member);
                self.state.insert(id.to_owned(), member);
            }
            None => {
                self.sessions.remove(id);
                self.permissions.remove(id);
                self.awaited.remove(id);
                self.streams.forget(id);
            }
        }
        self.unsaved.insert(id.to_owned());
    }

    /// Applies a newer metadata image, in which the group's topics or their ACLs may have changed.
    pub(crate) fn observe(&mut self, image: &Arc<Image>) {
        if image.applied_index > self.image.applied_index && !self.defer_image(image) {
            self.apply_image(image);
        }
    }

    fn apply_image(&mut self, image: &Arc<Image>) {
        if !self.topics_changed {
            let resized = image.topics_since(&self.image).filter(is_resized);
            let mut resized = resized.flat_map(|it| it.before.into_iter().chain(it.now));
            self.topics_changed =
                resized.any(|it| self.names_topic(&it.name) || self.patterns.match_topic(it.id));
            let are_others = !image.acls.is_unchanged_since(&self.image.acls);
            let sees_others =
                are_others && self.permissions.values().any(|it| !it.is_unrestricted());
            self.needs_target |= sees_others;
        }
        let before = std::mem::replace(&mut self.image, image.clone());
        self.follow_image(&before);
    }

    /// Whether any member is subscribed to the topic, or has a pattern that is not matched against
    /// the topic yet.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.names_topic(topic) || self.may_match(topic)
    }

    fn names_topic(&self, topic: &str) -> bool {
        match self.state.kind.topology() {
            Some(topology) => {
                !self.state.members.is_empty() && topology.topics().any(|name| name == topic)
            }
            None => self.state.lists.has(topic),
        }
    }

    /// Whether the image is at least as new as the one that the target was computed from.
    fn is_image_current(&self) -> bool {
        self.image.applied_index >= self.state.metadata_index
    }

    fn session_timeout_ms(&self, member: &str) -> Millis {
        if let Some(classic) = (self.state.members.get(member)).and_then(|it| it.classic.as_ref()) {
            return millis(classic.session_timeout_ms);
        }
        let name = match &self.state.kind {
            Kind::Consumer => SESSION_TIMEOUT_MS,
            Kind::Share => SHARE_SESSION_TIMEOUT_MS,
            Kind::Streams(_) => STREAMS_SESSION_TIMEOUT_MS,
        };
        self.settings
            .bounds
            .value(&self.image, &self.id, name)
            .into()
    }

    pub(crate) fn state(&self) -> &StoredAssignedGroup {
        &self.state
    }

    /// Kafka's name of the group's state.
    pub(crate) fn phase(&self) -> &'static str {
        let epoch = self.state.epoch;
        let mut members = self.state.members.values();
        match self.state.members.is_empty() {
            true => "Empty",
            false if self.state.kind.is_share() => "Stable",
            false if self.lacks_topics() => "NotReady",
            false if self.group_epoch != epoch => "Assigning",
            false if members.all(|member| reconcile::is_reconciled(member, epoch)) => "Stable",
            false => "Reconciling",
        }
    }

    /// Name of the assignor that the group uses.
    pub(crate) fn assignor(&self) -> &'static str {
        match self.state.kind {
            Kind::Streams(_) => STICKY,
            Kind::Consumer | Kind::Share => self.partition_assignor().0,
        }
    }

    /// The enabled assignor that most members prefer. Share groups have only one assignor.
    fn partition_assignor(&self) -> (&'static str, Assignor) {
        if self.state.kind.is_share() {
            return SHARE_ASSIGNOR;
        }
        // On a tie, `max_by_key` returns the last item.
        let enabled = self.settings.assignors.names().rev();
        let preferred = enabled.max_by_key(|name| self.index.assignors.get(*name));
        let found = ASSIGNORS.iter().find(|(name, _)| Some(*name) == preferred);
        *found.expect("only built-in assignors can be enabled")
    }

    /// Checks that a member, or a client without a member id, may fetch committed offsets.
    pub(crate) fn check_fetch(&self, id: Option<&str>, epoch: i32) -> Result<(), ResponseError> {
        if id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = self.state.members.get(id.unwrap_or_default());
        match member.ok_or(ResponseError::UnknownMemberId)? {
            member if member.epoch == epoch => Ok(()),
            member if member.classic.is_some() => Err(ResponseError::IllegalGeneration),
            _ => Err(ResponseError::StaleMemberEpoch),
        }
    }
}

/// Whether the topic was created or deleted, or has gained partitions.
fn is_resized(change: &TopicChange<'_>) -> bool {
    let size = |topic: &Arc<Topic>| (topic.id, topic.partitions.len());
    change.before.map(size) != change.now.map(size)
}

impl Member {
    /// Attributes a reason to the member with this id.
    fn cause(&self, reason: Reason, id: &str) -> Cause {
        let instance_id = self.instance_id.as_deref();
        Cause::of_member(reason, id, instance_id, &self.client_id, &self.client_host)
    }

    /// Partitions that the member may read.
    fn readable(&self) -> impl Iterator<Item = (Uuid, i32)> {
        self.assigned.iter().chain(self.revoking.iter())
    }
}
