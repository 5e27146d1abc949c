//! The group epoch, and when a new target assignment is computed.
//!
//! The group epoch increases with each change of the members, their subscriptions or their topics.
//! The next heartbeat computes the target, at most once per assignment interval (KIP-1263), and the
//! assignment epoch then catches up. Members see only the assignment epoch, so only it is stored.

use drave_metadata::state::group_configs::{
    ASSIGNMENT_INTERVAL_MS, SHARE_ASSIGNMENT_INTERVAL_MS, STREAMS_ASSIGNMENT_INTERVAL_MS,
};

use super::kind::Kind;
use super::stored::Member;
use super::{AssignedGroup, target};
use crate::live_group::Millis;
use crate::rebalances::{Cause, Event, Reason};

/// How long a new leader waits for the permissions of members: two default heartbeat intervals.
pub(super) const PERMISSIONS_WAIT_MS: Millis = 10_000;

impl AssignedGroup {
    pub(crate) fn group_epoch(&self) -> i32 {
        self.group_epoch
    }

    pub(super) fn bump_epoch(&mut self, cause: Cause) {
        self.group_epoch = self.group_epoch.checked_add(1).unwrap_or(1);
        self.events.push(Event {
            cause,
            epoch: self.group_epoch,
            starts_rebalance: true,
        });
        self.topics_changed = false;
        self.needs_target = true;
    }

    /// Whether a change to a member bumps the group epoch. A pattern that no member has used yet
    /// bumps the epoch only if it changes the target assignment.
    pub(super) fn starts_epoch(&self, before: &Member, after: &Member) -> bool {
        if let Some(client) = &after.streams {
            let is_moved = before
                .streams
                .as_ref()
                .is_none_or(|it| !client.is_placed_as(it));
            let is_changed = before.streams != after.streams
                || before.rebalance_timeout_ms != after.rebalance_timeout_ms;
            return is_moved
                || before.rack != after.rack
                || is_changed && after.instance_id.is_none();
        }
        let (before, after) = (&before.subscription, &after.subscription);
        before.topics != after.topics
            || before.pattern != after.pattern
                && (after.pattern.is_empty() || self.index.patterns.contains_key(&after.pattern))
    }

    /// Computes the target assignment if it is due.
    pub(super) fn update_target(&mut self, now: Millis) {
        if self.state.members.is_empty() {
            return;
        }
        if self.topics_changed {
            self.bump_epoch(Reason::MetadataChanged.into());
        }
        self.streams.assigns_at.take_if(|at| *at <= now);
        let is_due = self.streams.assigns_at.is_none()
            && self
                .last_target_at
                .is_none_or(|at| now >= at + self.assignment_interval_ms())
            && !self.awaits_permissions(now);
        // An older image may lack topics that are assigned to members.
        if !self.needs_target || !is_due || !self.is_image_current() {
            return;
        }
        self.state.metadata_index = self.image.applied_index;
        let targets = match self.state.kind {
            Kind::Streams(_) => self.assign_tasks(),
            Kind::Consumer | Kind::Share => {
                let (_, assignor) = self.partition_assignor();
                target::assign(
                    &self.state,
                    assignor,
                    &self.patterns,
                    &self.permissions,
                    &self.image,
                )
            }
        };
        for (id, target) in targets {
            let member = &self.state.members[&id];
            if member.target != target {
                let member = Member {
                    target,
                    ..member.clone()
                };
                self.put(&id, Some(member));
                if self.group_epoch == self.state.epoch {
                    let cause = self.target_cause.take();
                    self.bump_epoch(cause.unwrap_or_else(|| Reason::MetadataChanged.into()));
                }
            }
        }
        (self.needs_target, self.target_cause) = (false, None);
        self.state.epoch = self.group_epoch;
        self.last_target_at = Some(now);
    }

    fn assignment_interval_ms(&self) -> Millis {
        let name = match self.state.kind {
            Kind::Consumer => ASSIGNMENT_INTERVAL_MS,
            Kind::Share => SHARE_ASSIGNMENT_INTERVAL_MS,
            Kind::Streams(_) => STREAMS_ASSIGNMENT_INTERVAL_MS,
        };
        Millis::from(self.settings.bounds.value(&self.image, &self.id, name))
    }

    /// A new leader learns from each member's first heartbeat which topics its pattern may match.
    /// Unless the group changes, the leader checks the stored target once, after the last of them.
    fn awaits_permissions(&self, now: Millis) -> bool {
        !self.awaited.is_empty()
            && self.group_epoch == self.state.epoch
            && now < self.restored_at + PERMISSIONS_WAIT_MS
    }

    /// Drops deleted, unsubscribed and unauthorized topics from a member's outdated target.
    pub(super) fn trim_target(&mut self, id: &str) {
        let is_outdated = self.needs_target && self.is_image_current();
        let member = self.state.members.get(id);
        let Some(member) = member.filter(|it| is_outdated && it.streams.is_none()) else {
            return;
        };
        let wanted = &member.subscription;
        let permissions = self.permissions.get(id);
        let may_match = |topic| {
            !wanted.pattern.is_empty()
                && permissions.is_none_or(|it| target::may_describe(it, topic))
        };
        let target = member.target.iter().filter(|(topic, _)| {
            let topic = self.image.topic_by_id(topic);
            topic.is_some_and(|it| wanted.topics.has(&it.name) || may_match(it))
        });
        let member = Member {
            target: target.collect(),
            ..member.clone()
        };
        self.put(id, Some(member));
    }
}
